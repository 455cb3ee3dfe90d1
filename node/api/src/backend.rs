//! The API's interface to the node: one trait, so that every route can be tested without a cluster.
//!
//! How requests become these calls does not live here; the daemon implements [`Backend`] over its core, its network and
//! its runtime.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skein_crdt_state::{Edit, Kind, ObjectKey};
use skein_gossip::NodeId;
pub use skein_kube::apply::Authored;
use skein_model::consistency::{AccountConsistency, Consistency};
use skein_model::custom::Stored;
use skein_model::release::Features;
pub use skein_model::rendered::{ApiRef, ProjectedChange, Rendered};
pub use skein_model::request::TokenRole;
use skein_model::request::{WriteError, WriteOp, WriteReply, WriteRequest};
use skein_model::state_limit::StateFull;
pub use skein_netplan::address::Refusal;
use skein_netplan::endpoints::NameIn;
use skein_status::drill::Forecast;
use skein_status::{Backups, Checkup, FailingTarget, MergedValue, SiteFacts};
pub use skein_streams::{Duplex, PeerStream};
pub use skein_wire::{LeaderInfo, PeerInfo};
use tokio::sync::broadcast;

use crate::invitation::InvitationStatus;
use crate::metrics::Metrics;
use crate::shell::Shell;
use crate::usage::graphs;
pub use skein_runtime::meter::{ContainerUsage, NodeUsage, Used};

/// The daemon is stopping and answers no more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this node is stopping; ask another peer")]
pub struct Stopped;

/// An admin command failed. The message is for the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct AdminError(pub String);

/// A node that was removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// Its name.
    pub name: String,
    /// Whether it had been removed before.
    pub again: bool,
    /// Whether it knows the current keys: there was no rotation since its removal.
    pub knows_keys: bool,
    /// Warnings for the user, such as that only one disk holds the change so far.
    pub warnings: Vec<String>,
}

/// A rotation of the cluster's keys that was made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotated {
    /// The id of the new epoch.
    pub epoch: String,
    /// When earlier credentials expire, in milliseconds since the Unix epoch.
    pub lapse_ms: u64,
    /// Warnings for the user, such as that only one disk holds the change so far.
    pub warnings: Vec<String>,
}

/// Options for a new token or invitation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenOptions {
    /// How often it may be used.
    pub uses: u32,
    /// Its lifetime.
    pub ttl: Duration,
    /// The role that it admits.
    pub role: TokenRole,
    /// The role that a client is given; `None`: `view`.
    pub grant: Option<String>,
    /// The address of a joiner that this node is to dial, because it cannot dial any member.
    pub call: Option<std::net::SocketAddr>,
}

/// A token as `skein token list` shows it: nothing of its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenInfo {
    /// Its id.
    pub id: String,
    /// `member`, `observer` or `client`.
    pub role: String,
    /// How often it was used, as far as is known here.
    pub used: i64,
    /// How often it may be used.
    pub uses: i64,
    /// Seconds until it expires; negative once it has.
    pub seconds_left: i64,
}

/// What `/skein/v1/status` needs beyond objects.
#[derive(Debug, Clone, Default)]
pub struct Overview {
    /// This node's name.
    pub name: String,
    /// Each node's API address, by name.
    pub api_addresses: BTreeMap<String, String>,
    /// Each field in conflict: its object, its path and its values.
    pub conflicts: Vec<(ApiRef, String, Vec<MergedValue>)>,
    /// The custom kinds that have objects, with or without a definition; also that of definitions.
    pub custom_kinds: Vec<Kind>,
    /// What is wrong with Ingresses on every node alike: the reason of its event, and its message.
    pub ingress_problems: Vec<(ApiRef, &'static str, String)>,
    /// The Ingresses that no other controller serves.
    pub served_ingresses: BTreeSet<NameIn>,
    /// What the live nodes have found out, by name.
    pub checkups: BTreeMap<String, Checkup>,
    /// How backups are doing, if there are any.
    pub backups: Option<Backups>,
    /// The targets of notifications that keep failing.
    pub failing_targets: Vec<FailingTarget>,
    /// Where the nodes are.
    pub sites: SiteFacts,
    /// The ServiceAccounts that need a majority.
    pub strict_accounts: Vec<(ApiRef, Consistency)>,
    /// Whether this node refuses them now.
    pub lacks_majority: bool,
}

/// Which lines of which container to read. Also travels to the peer that runs the pod.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogRequest {
    /// The pod's uid.
    pub uid: String,
    /// The container's name.
    pub container: String,
    /// The container's attempt number, from 0.
    pub attempt: u32,
    /// Go on until the container ends.
    pub follow: bool,
    /// Only so many lines from the end.
    pub tail_lines: Option<u64>,
    /// Only lines from then on, in milliseconds since the Unix epoch.
    pub since_ms: Option<u64>,
    /// Begin each line with its time.
    pub timestamps: bool,
}

/// An object with its stored fields and their authors.
pub type Known = (Arc<Rendered>, Authored);

/// A custom object as it is shown, and as it is stored.
pub type Custom = (Arc<Rendered>, Stored);

/// This node's objects and trash, and the peers to ask for more of the trash, with their names.
pub type Past = (skein_history::Snapshot, Vec<(NodeId, String)>);

/// A log's chunks, until the container exits or the reader disconnects.
pub type LogStream = BoxStream<'static, std::io::Result<Bytes>>;

/// Why a log is unavailable. The message is for the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// There is no such container, or no such start of it.
    #[error("{0}")]
    NotFound(String),
    /// The node that has it cannot be reached, or its engine does not answer.
    #[error("{0}")]
    Unavailable(String),
}

/// Opens logs on this node.
pub trait LogSource: Send + Sync + 'static {
    /// Begins to read one container's log.
    fn open(&self, request: LogRequest) -> BoxFuture<'_, Result<LogStream, LogError>>;
}

/// Reports this node's resource usage.
pub trait UsageSource: Send + Sync + 'static {
    /// The current usage of the node and its containers. May take a second or two.
    fn usage(&self) -> BoxFuture<'_, NodeUsage>;
}

/// The node, as the API sees it. Only [`Backend::write`] (bounded by its durability setting) and [`Backend::open_peer`]
/// wait for other nodes.
pub trait Backend: LogSource + UsageSource {
    /// This node.
    fn me(&self) -> NodeId;

    /// One object now. A read after a write's reply at this node sees the write.
    fn get(&self, object: ApiRef) -> BoxFuture<'_, Result<Option<Arc<Rendered>>, Stopped>>;

    /// One object with its stored fields and their authors; derived objects have none.
    fn authored(&self, object: ApiRef) -> BoxFuture<'_, Result<Option<Known>, Stopped>>;

    /// One custom object. What is stored is ahead of what is shown while values are on their way or unsettled.
    fn custom(&self, object: ApiRef) -> BoxFuture<'_, Result<Option<Custom>, Stopped>> {
        drop(object);
        Box::pin(std::future::ready(Ok(None)))
    }

    /// The custom objects with concurrent bodies that this node coordinates.
    fn unsettled(&self) -> BoxFuture<'_, Result<Vec<Stored>, Stopped>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// How a ServiceAccount is served here now.
    fn consistency(&self, namespace: String, name: String) -> BoxFuture<'_, Result<AccountConsistency, Stopped>> {
        drop((namespace, name));
        Box::pin(std::future::ready(Ok(AccountConsistency::default())))
    }

    /// Whether the state has room for a write.
    fn admit_size<'a>(&'a self, _op: &'a WriteOp) -> BoxFuture<'a, Result<Result<(), StateFull>, Stopped>> {
        Box::pin(std::future::ready(Ok(Ok(()))))
    }

    /// What the history is read from.
    fn history(&self) -> BoxFuture<'_, Result<Option<Past>, Stopped>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// The key that an object in a namespace would get if it were created now; `None` without that namespace.
    fn next_key(&self, object: ApiRef) -> BoxFuture<'_, Result<Option<ObjectKey>, Stopped>> {
        drop(object);
        Box::pin(std::future::ready(Ok(None)))
    }

    /// The uid that an object would get if it were created now; `None` without its namespace.
    fn next_uid(&self, object: ApiRef) -> BoxFuture<'_, Result<Option<String>, Stopped>> {
        drop(object);
        Box::pin(std::future::ready(Ok(None)))
    }

    /// The names of the members that run an earlier release than this node.
    fn outdated_members(&self) -> BoxFuture<'_, Result<Vec<String>, Stopped>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// All objects of a kind, in one namespace or in all, in the order of namespace and name.
    fn list(&self, kind: Kind, namespace: Option<Arc<str>>) -> BoxFuture<'_, Result<Vec<Arc<Rendered>>, Stopped>>;

    /// The first `count` of that list whose namespace and name come after `after`.
    fn list_after(
        &self,
        kind: Kind,
        namespace: Option<Arc<str>>,
        after: NameIn,
        count: usize,
    ) -> BoxFuture<'_, Result<Vec<Arc<Rendered>>, Stopped>> {
        let all = self.list(kind, namespace);
        Box::pin(async move {
            let all = all.await?;
            let from = all.partition_point(|object| object.place() <= (&*after.0, &*after.1));
            Ok(all.into_iter().skip(from).take(count).collect())
        })
    }

    /// The length of that list.
    fn count(&self, kind: Kind, namespace: Option<Arc<str>>) -> BoxFuture<'_, Result<usize, Stopped>> {
        let all = self.list(kind, namespace);
        Box::pin(async move { Ok(all.await?.len()) })
    }

    /// Objects of a kind with an unresolved conflict in a field below this path.
    fn contested(&self, kind: Kind, below: &'static str) -> BoxFuture<'_, Result<Vec<ApiRef>, Stopped>>;

    /// The leaf edits between two versions of a stored object. Both are what clients may set: neither has status or
    /// metadata that the system keeps. A key that is not stored yet has no leaves; the text of an error is for the
    /// client.
    fn edits(
        &self,
        key: Option<ObjectKey>,
        kind: Kind,
        old: Value,
        new: Value,
    ) -> BoxFuture<'_, Result<Result<Vec<Edit>, String>, Stopped>>;

    /// Allocates the address and node ports of a new or updated Service, and validates requested ones. `before` is its previous
    /// version. Without a pod network it is returned unchanged.
    fn give_address(
        &self,
        name: ApiRef,
        before: Option<Arc<Value>>,
        service: Value,
    ) -> BoxFuture<'_, Result<Result<Value, Vec<Refusal>>, Stopped>> {
        drop((name, before));
        Box::pin(std::future::ready(Ok(Ok(service))))
    }

    /// What the author of a Service, an Ingress or a pod should know of the ports and the address that it asks for.
    fn port_warnings(&self, name: ApiRef, object: Value) -> BoxFuture<'_, Result<Vec<String>, Stopped>> {
        drop((name, object));
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Writes, and returns once the write has the requested durability.
    fn write(&self, request: WriteRequest) -> BoxFuture<'_, Result<Result<WriteReply, WriteError>, Stopped>>;

    /// Subscribes to client-visible changes. A read made after a change was sent sees it.
    fn changes(&self) -> broadcast::Receiver<Arc<Vec<ProjectedChange>>>;

    /// A byte stream of its own to a peer, which reads `header` first. For a session with a pod the peer may be this node
    /// itself.
    fn open_peer(&self, peer: NodeId, header: Bytes) -> BoxFuture<'_, Result<PeerStream, LogError>>;

    /// A join token.
    fn create_token(&self, ask: TokenOptions) -> BoxFuture<'_, Result<String, AdminError>>;

    /// All tokens, including expired ones.
    fn tokens(&self) -> BoxFuture<'_, Result<Vec<TokenInfo>, AdminError>>;

    /// Revokes a token by id or id prefix. Returns the full id.
    fn revoke_token(&self, id: String) -> BoxFuture<'_, Result<String, AdminError>>;

    /// Creates an invitation and returns its code, which only this node knows.
    fn invite(&self, ask: TokenOptions) -> BoxFuture<'_, Result<String, AdminError>>;

    /// The status of this node's invitation with that number; `None` once it is forgotten.
    fn invitation(&self, number: u8) -> BoxFuture<'_, Result<Option<InvitationStatus>, AdminError>>;

    /// All members, those that left included.
    fn peers(&self) -> BoxFuture<'_, Result<Vec<PeerInfo>, AdminError>>;

    /// The leader that this node follows, if there is one now.
    fn leader(&self) -> BoxFuture<'_, Result<Option<LeaderInfo>, AdminError>>;

    /// The devices of the machines that are up, each with its machine's name.
    fn devices(&self) -> BoxFuture<'_, Result<Vec<(String, skein_model::devices::Listed)>, Stopped>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// See [`Overview`].
    fn overview(&self) -> BoxFuture<'_, Result<Overview, Stopped>> {
        Box::pin(std::future::ready(Ok(Overview::default())))
    }

    /// Answers a request of `skein notify`, and makes its writes through `shell`. It may wait for a target's answer.
    fn notify(&self, shell: Arc<Shell>, request: Vec<u8>) -> BoxFuture<'_, Result<Value, AdminError>> {
        drop((shell, request));
        Box::pin(std::future::ready(Err(AdminError("this node sends no notifications".to_owned()))))
    }

    /// What would stop without each machine and each site; it may take many seconds. `is_brief`: only what the status may mention,
    /// within half a second.
    fn forecasts(&self, is_brief: bool) -> BoxFuture<'_, Result<Vec<Forecast>, AdminError>> {
        let _ = is_brief;
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Answers a [request](skein_status::drill::Request) of `skein drill --for`. It waits for other nodes.
    fn drill(&self, request: Vec<u8>) -> BoxFuture<'_, Result<Value, AdminError>> {
        drop(request);
        Box::pin(std::future::ready(Err(AdminError("this node leads no drills".to_owned()))))
    }

    /// The node's registry, if it has one.
    fn images(&self) -> Option<Arc<skein_images::Images>> {
        None
    }

    /// The data of deleted claims, if this node can find it.
    fn claim_data(&self) -> Option<Arc<dyn crate::claim_data::ClaimData>> {
        None
    }

    /// How far each member is with what this node has now. Returns once all their disks have it, or after `limit`.
    fn sync(&self, _limit: Duration) -> BoxFuture<'_, Result<Vec<crate::sync::MemberSync>, AdminError>> {
        Box::pin(std::future::ready(Err(AdminError("this node cannot ask its peers".to_owned()))))
    }

    /// A day's graphs, from the node that keeps them.
    fn graphs(&self, _subject: graphs::Subject) -> BoxFuture<'_, Result<graphs::Graphs, AdminError>> {
        Box::pin(std::future::ready(Err(AdminError("this node keeps no graphs".to_owned()))))
    }

    /// Whether this node can have a pod network, so that a cluster that has none yet is about to get one.
    fn expects_network(&self) -> BoxFuture<'_, Result<bool, Stopped>> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Leaves the cluster; the daemon stops after the answer. Returns what is still running and how to stop it, if anything.
    fn leave(&self) -> BoxFuture<'_, Result<Option<String>, AdminError>>;

    /// Permanently removes a member, by name or id. Idempotent.
    fn remove(&self, peer: String) -> BoxFuture<'_, Result<Removal, AdminError>>;

    /// Makes new keys for the cluster: its authority, its tokens' key, the administrator's token, the key of its data.
    /// Earlier credentials stay valid for the grace period.
    fn rotate(&self, grace: Duration) -> BoxFuture<'_, Result<Rotated, AdminError>>;

    /// Explains an object's state, line by line: a pod by its name, anything else as `KIND/NAME`.
    fn why(&self, namespace: String, object: String) -> BoxFuture<'_, Result<Vec<String>, AdminError>>;

    /// The features that all members support.
    fn features(&self) -> BoxFuture<'_, Result<Features, Stopped>> {
        Box::pin(std::future::ready(Ok(Features::SUPPORTED)))
    }

    /// The hash of everything that is replicated, in hexadecimal.
    fn state_hash(&self) -> BoxFuture<'_, Result<String, AdminError>>;

    /// Refreshes the metrics that come from the node: membership, leadership and network.
    fn measure<'a>(&'a self, metrics: &'a Metrics) -> BoxFuture<'a, ()>;

    /// Whether this node has the cluster state: false from a disk loss until the resync. Clients would mistake empty
    /// lists for deletions.
    fn has_state(&self) -> BoxFuture<'_, bool>;

    /// Whether this node takes requests: its state is loaded and its core runs.
    fn ready(&self) -> BoxFuture<'_, bool>;
}
