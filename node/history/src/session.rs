//! Decides which of a person's writes are one operation. The node that takes a request decides, and each change carries the result.
//!
//! 1. Requests with one `Kubectl-Session` header are one operation, at whichever nodes they arrive.
//! 2. Without it, those of one user and tool at one node are, while they follow each other within [`GAP_MS`].
//! 3. Helm waits for pods between its writes, but keeps one connection. So for Helm the same connection will do, too.

use std::collections::BTreeMap;
use std::fmt;

use sha2::{Digest, Sha256};
use skein_gossip::NodeId;

/// The longest pause within an operation without a header, in milliseconds.
const GAP_MS: u64 = 3000;
/// The same on one connection of Helm's.
const HELM_GAP_MS: u64 = 3_600_000;
/// The most clients that are remembered. Beyond it, the one that has been silent longest begins a new operation.
const MAX_CLIENTS: usize = 1024;
/// The length of an id and of a node's prefix, in hexadecimal digits.
const DIGITS: usize = 8;

/// What a change says about its operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// The operation's id.
    pub id: String,
    /// The start of the id of the node that took the request. The change's author may be a coordinator.
    pub node: String,
    /// The operation that it undoes.
    pub undoes: Option<String>,
}

impl Session {
    /// The session of the operation that `seed` stands for.
    #[must_use]
    pub fn new(seed: &str, node: &NodeId) -> Self {
        Session { id: id_of(seed.as_bytes()), node: hex::encode(&node.0[..DIGITS / 2]), undoes: None }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let part = |n: usize| text.get(n * DIGITS..(n + 1) * DIGITS).map(str::to_owned);
        Some(Session { id: part(0)?, node: part(1)?, undoes: part(2) })
    }
}

impl fmt::Display for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.id, self.node, self.undoes.as_deref().unwrap_or(""))
    }
}

pub(crate) fn id_of(seed: &[u8]) -> String {
    hex::encode(&Sha256::digest(seed)[..DIGITS / 2])
}

/// Who makes a request.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    /// The user.
    pub user: &'a str,
    /// The `User-Agent` header.
    pub agent: &'a str,
    /// The `Kubectl-Session` header.
    pub header: Option<&'a str>,
    /// The client's port, which tells its connections apart.
    pub port: Option<u16>,
}

#[derive(Debug)]
struct Open {
    session: Session,
    last_ms: u64,
    port: Option<u16>,
}

/// The operations without a header that may still go on at this node.
#[derive(Debug, Default)]
pub struct Sessions(BTreeMap<String, Open>);

impl Sessions {
    /// The session of a write. `None` for one that no person makes.
    pub fn of(&mut self, node: &NodeId, client: Client<'_>, wall_ms: u64) -> Option<Session> {
        let Client { user, agent, header, port } = client;
        if user.starts_with("system:") {
            return None;
        }
        if let Some(header) = header {
            return Some(Session::new(&format!("{user}\n{header}"), node));
        }
        let who = id_of(format!("{user}\n{agent}").as_bytes());
        let is_helms = |open: &Open| agent.starts_with("Helm/") && port.is_some() && open.port == port;
        let goes_on =
            |open: &Open| wall_ms.saturating_sub(open.last_ms) < if is_helms(open) { HELM_GAP_MS } else { GAP_MS };
        let open = self.0.remove(&who).filter(goes_on);
        let session = open.map_or_else(|| Session::new(&format!("{who}{node}{wall_ms}"), node), |open| open.session);
        if self.0.len() >= MAX_CLIENTS
            && let Some(oldest) = self.0.iter().min_by_key(|(_, open)| open.last_ms).map(|(who, _)| who.clone())
        {
            self.0.remove(&oldest);
        }
        self.0.insert(who, Open { session: session.clone(), last_ms: wall_ms, port });
        Some(session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_one(first: Client<'_>, second: Client<'_>, pause_ms: u64) -> bool {
        let (mut sessions, node) = (Sessions::default(), NodeId([1; 32]));
        sessions.of(&node, first, 0) == sessions.of(&node, second, pause_ms)
    }

    #[test]
    fn writes_are_one_operation_by_their_header_their_pauses_or_helms_connection() {
        let curl = Client { user: "ann", agent: "curl", header: None, port: Some(1) };
        let (kubectl, helm) = (Client { header: Some("a"), ..curl }, Client { agent: "Helm/4.0", ..curl });
        assert!(are_one(kubectl, kubectl, 60_000) && !are_one(kubectl, Client { header: Some("b"), ..curl }, 1));
        assert!(!are_one(kubectl, Client { user: "bob", ..kubectl }, 1));
        assert!(are_one(curl, curl, 2999) && !are_one(curl, curl, 3000) && !are_one(curl, helm, 1));
        assert!(are_one(helm, helm, 60_000) && !are_one(helm, Client { port: Some(2), ..helm }, 60_000));
    }

    #[test]
    fn a_service_account_makes_no_operation() {
        let robot = Client { user: "system:serviceaccount:a:b", agent: "", header: Some("a"), port: None };
        assert_eq!(Sessions::default().of(&NodeId([1; 32]), robot, 0), None);
    }
}
