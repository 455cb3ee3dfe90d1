//! Connection limits. Unauthenticated connections are limited per address, in total and in lifetime; authenticated ones
//! per user, per address and in total. At a limit, a new connection evicts the oldest of the heaviest client, so no
//! client can starve others. The API authenticates.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use skein_kube::authorize::RequestUser;
use skein_primitives::fair_pool::{ExceededLimit, FairPool};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The maximum number of open connections, for authenticated TLS and for the socket each. At the limit, a new TLS
/// connection evicts another; a new socket connection is closed.
pub const CONNECTIONS_LIMIT: usize = 2000;
/// The maximum number of open connections that have not yet carried an authenticated request.
pub const UNAUTHENTICATED_LIMIT: usize = 1024;
/// The maximum number of unauthenticated connections from one address.
pub const UNAUTHENTICATED_OF_ADDRESS_LIMIT: usize = 256;
/// How long a connection accepts requests without an authenticated one.
pub const UNAUTHENTICATED_LIFETIME: Duration = Duration::from_secs(30);
/// How long its open requests may then continue. A browser loads the dashboard's files and logs in on such a connection.
const UNAUTHENTICATED_GRACE: Duration = Duration::from_secs(30);
/// How many connections of authenticated clients one address may have. A thousand watches from one machine are no
/// attack, and others must find room within [`CONNECTIONS_LIMIT`].
pub const CONNECTIONS_OF_ADDRESS_LIMIT: usize = 1500;
/// How many connections one user may have who is no administrator.
pub const CONNECTIONS_OF_USER_LIMIT: usize = CONNECTIONS_LIMIT / 4;

/// All connections over the network.
#[derive(Debug)]
pub struct ConnectionLimits(Mutex<ConnectionsState>);

#[derive(Debug)]
struct ConnectionsState {
    places: FairPool<IpAddr, u64>,
    unauthenticated: BTreeMap<u64, Arc<SharedState>>,
    /// Authenticated connections, oldest first.
    authenticated: BTreeMap<u64, AuthenticatedConnection>,
    next: u64,
}

#[derive(Debug)]
struct AuthenticatedConnection {
    user: Arc<str>,
    is_master: bool,
    address: IpAddr,
    open: Arc<SharedState>,
}

/// State shared with the task that serves a connection.
#[derive(Debug, Default)]
struct SharedState {
    /// Cancelled on eviction.
    out: CancellationToken,
    reason: OnceLock<&'static str>,
    /// How many requests are being answered, watches among them.
    busy: AtomicUsize,
    /// The client's port.
    port: AtomicU16,
}

/// A connection's permit, released on drop.
#[derive(Debug)]
pub struct ConnectionPermit {
    limits: Arc<ConnectionLimits>,
    id: u64,
    address: IpAddr,
    open: Arc<SharedState>,
    accepted_at: Instant,
    is_authenticated: AtomicBool,
}

/// Marks a request as in flight until dropped.
#[derive(Debug)]
pub struct InFlight(Arc<SharedState>);

/// The connection limit is reached for this client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooManyConnections;

impl ConnectionLimits {
    /// Without connections.
    pub fn new() -> Arc<Self> {
        let places = FairPool::new(UNAUTHENTICATED_OF_ADDRESS_LIMIT, UNAUTHENTICATED_LIMIT);
        Arc::new(Self(Mutex::new(ConnectionsState {
            places,
            unauthenticated: BTreeMap::new(),
            authenticated: BTreeMap::new(),
            next: 0,
        })))
    }

    /// Admits a connection.
    pub fn enter(self: &Arc<Self>, address: IpAddr) -> Arc<ConnectionPermit> {
        let mut state = self.0.lock();
        let (id, open) = (state.next, Arc::<SharedState>::default());
        state.next += 1;
        state.unauthenticated.insert(id, open.clone());
        if let Some((gone, reason)) = state.places.insert(id, address)
            && let Some(gone) = state.unauthenticated.remove(&gone)
        {
            gone.evict(if reason == ExceededLimit::All { "guests" } else { "guests-of-address" });
        }
        Arc::new(ConnectionPermit {
            limits: self.clone(),
            id,
            address,
            open,
            accepted_at: Instant::now(),
            is_authenticated: AtomicBool::new(false),
        })
    }

    /// The authenticated clients that have a request in flight, such as a watch. The oldest connection comes first.
    pub fn busy_clients(&self) -> Vec<SocketAddr> {
        let state = self.0.lock();
        let busy = state.authenticated.values().filter(|connection| !connection.is_idle());
        busy.map(|connection| SocketAddr::new(connection.address, connection.open.port.load(Ordering::Relaxed)))
            .collect()
    }
}

impl ConnectionsState {
    /// Evicts connections as needed to fit one more for this user.
    fn make_room(&mut self, user: &RequestUser, address: IpAddr) -> Result<(), TooManyConnections> {
        let own = |connection: &AuthenticatedConnection| *connection.user == *user.name;
        if !user.is_master() && self.count(own) >= CONNECTIONS_OF_USER_LIMIT {
            // The user's own oldest connection is evicted even if busy.
            let gone = self.oldest(own).ok_or(TooManyConnections)?;
            self.send_away(gone, "connections-of-user");
        }
        let here = |connection: &AuthenticatedConnection| connection.address == address;
        if self.count(here) >= CONNECTIONS_OF_ADDRESS_LIMIT {
            let gone = self.spare(user, here).ok_or(TooManyConnections)?;
            self.send_away(gone, "connections-of-address");
        }
        if self.authenticated.len() >= CONNECTIONS_LIMIT {
            let gone = self.spare(user, |_| true).ok_or(TooManyConnections)?;
            self.send_away(gone, "connections");
        }
        Ok(())
    }

    fn count(&self, which: impl Fn(&AuthenticatedConnection) -> bool) -> usize {
        self.authenticated.values().filter(|connection| which(connection)).count()
    }

    /// The oldest idle matching connection, or else the oldest matching one.
    fn oldest(&self, which: impl Fn(&AuthenticatedConnection) -> bool) -> Option<u64> {
        let mut of = self.authenticated.iter().filter(|(_, connection)| which(connection));
        let first = of.clone().next();
        of.find(|(_, connection)| connection.is_idle()).or(first).map(|(id, _)| *id)
    }

    /// Picks a connection to evict for `user`: the oldest of the user with the most. Spares busy connections of
    /// administrators, and of users who have no more than `user` would then have.
    fn spare(&self, user: &RequestUser, which: impl Fn(&AuthenticatedConnection) -> bool) -> Option<u64> {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for connection in self.authenticated.values().filter(|connection| which(connection)) {
            *counts.entry(&connection.user).or_default() += 1;
        }
        let own = counts.get(user.name.as_str()).copied().unwrap_or(0);
        let count_of = |connection: &AuthenticatedConnection| counts.get(&*connection.user).copied().unwrap_or(0);
        let may_go = |connection: &AuthenticatedConnection| {
            which(connection) && (connection.is_idle() || !connection.is_master && count_of(connection) > own + 1)
        };
        let most = self
            .authenticated
            .values()
            .filter(|connection| may_go(connection))
            .max_by_key(|connection| count_of(connection))?;
        self.oldest(|connection| connection.user == most.user && may_go(connection))
    }

    fn send_away(&mut self, id: u64, reason: &'static str) {
        if let Some(gone) = self.authenticated.remove(&id) {
            gone.open.evict(reason);
        }
    }
}

impl AuthenticatedConnection {
    fn is_idle(&self) -> bool {
        self.open.busy.load(Ordering::Relaxed) == 0
    }
}

impl SharedState {
    fn evict(&self, reason: &'static str) {
        // The first reason wins.
        let _ = self.reason.set(reason);
        self.out.cancel();
    }
}

impl ConnectionPermit {
    /// Records the client's port.
    pub fn set_port(&self, port: u16) {
        self.open.port.store(port, Ordering::Relaxed);
    }

    /// Marks the connection as authenticated. It no longer times out, but can still be evicted.
    ///
    /// # Errors
    /// When the limit is reached; the connection then stays unauthenticated.
    pub fn mark_authenticated(&self, user: &RequestUser) -> Result<(), TooManyConnections> {
        if self.is_authenticated.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut state = self.limits.0.lock();
        // Another request on the same connection may have been faster.
        if self.is_authenticated.load(Ordering::Relaxed) {
            return Ok(());
        }
        state.make_room(user, self.address)?;
        self.is_authenticated.store(true, Ordering::Relaxed);
        state.places.remove(&self.id);
        state.unauthenticated.remove(&self.id);
        let (name, is_master) = (user.name.as_str().into(), user.is_master());
        let connection =
            AuthenticatedConnection { user: name, is_master, address: self.address, open: self.open.clone() };
        state.authenticated.insert(self.id, connection);
        Ok(())
    }

    /// A request is being answered until what this returns is dropped.
    pub fn busy(&self) -> InFlight {
        self.open.busy.fetch_add(1, Ordering::Relaxed);
        InFlight(self.open.clone())
    }

    /// Waits until the connection must stop accepting requests. Clients then send further ones on a new connection.
    pub async fn expired(&self) {
        self.unauthenticated_for(UNAUTHENTICATED_LIFETIME).await;
    }

    /// Waits until the connection must close at once. Returns the reason as a metric label.
    pub async fn evicted(&self) -> &'static str {
        tokio::select! {
            () = self.open.out.cancelled() => self.open.reason.get().copied().unwrap_or("connections"),
            () = self.unauthenticated_for(UNAUTHENTICATED_LIFETIME + UNAUTHENTICATED_GRACE) => "guest-stayed",
        }
    }

    /// Never returns if the connection is authenticated by that age.
    async fn unauthenticated_for(&self, age: Duration) {
        tokio::time::sleep_until(self.accepted_at + age).await;
        if self.is_authenticated.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut state = self.limits.0.lock();
        state.places.remove(&self.id);
        state.unauthenticated.remove(&self.id);
        state.authenticated.remove(&self.id);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.busy.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use futures::FutureExt as _;
    use skein_kube::authorize::MASTERS;

    fn address(n: usize) -> IpAddr {
        [10, 0, 0, u8::try_from(n).unwrap()].into()
    }

    fn user(name: &str) -> RequestUser {
        RequestUser::new(name, [])
    }

    fn admin() -> RequestUser {
        RequestUser::new("admin", [MASTERS.to_owned()])
    }

    fn enter(limits: &Arc<ConnectionLimits>, from: usize, user: &RequestUser) -> Option<Arc<ConnectionPermit>> {
        let permit = limits.enter(address(from));
        permit.mark_authenticated(user).ok().map(|()| permit)
    }

    fn staying(permits: &[Arc<ConnectionPermit>]) -> usize {
        permits.iter().filter(|permit| !permit.open.out.is_cancelled()).count()
    }

    #[test]
    fn one_node_may_hold_a_thousand_watches_and_ask_beside_them_and_others_have_room() {
        let limits = ConnectionLimits::new();
        let watches: Vec<_> = (0..1000).map(|_| enter(&limits, 1, &admin()).unwrap()).collect();
        let busy: Vec<_> = watches.iter().map(|permit| permit.busy()).collect();
        // More connections of the same machine than it may have: those go that answer nothing.
        let requests: Vec<_> = (0..1000).map(|_| enter(&limits, 1, &admin()).unwrap()).collect();
        assert_eq!((staying(&watches), staying(&requests)), (1000, CONNECTIONS_OF_ADDRESS_LIMIT - 1000));
        assert!(enter(&limits, 1, &user("alice")).is_some());
        assert_eq!(staying(&watches), 1000);
        const { assert!(CONNECTIONS_LIMIT - CONNECTIONS_OF_ADDRESS_LIMIT >= 500) };
        drop(busy);
    }

    #[test]
    fn one_user_has_a_share_of_the_connections_wherever_they_come_from() {
        let limits = ConnectionLimits::new();
        let first = enter(&limits, 1, &user("pod")).unwrap();
        let responded = first.busy();
        let held: Vec<_> = (0..2 * CONNECTIONS_LIMIT).map(|n| enter(&limits, n % 200, &user("pod")).unwrap()).collect();
        assert_eq!(staying(&held) + 1, CONNECTIONS_OF_USER_LIMIT, "its own oldest make room, idle ones first");
        assert!(!first.open.out.is_cancelled());
        assert_eq!(limits.0.lock().authenticated.len(), CONNECTIONS_OF_USER_LIMIT);
        drop(responded);
    }

    #[test]
    fn users_who_hold_all_connections_keep_nobody_out() {
        let limits = ConnectionLimits::new();
        let (mut held, mut busy) = (Vec::new(), Vec::new());
        for n in 0..CONNECTIONS_LIMIT {
            let permit = enter(&limits, n % 200, &user(&format!("pod-{}", n % 4))).unwrap();
            busy.push(permit.busy());
            held.push(permit);
        }
        // Nothing is idle, and still there is room for a user with fewer connections.
        let alice: Vec<_> = (0..100).map(|_| enter(&limits, 7, &user("alice")).unwrap()).collect();
        let root: Vec<_> = (0..100).map(|_| enter(&limits, 7, &admin()).unwrap()).collect();
        assert_eq!((staying(&alice), staying(&root), staying(&held)), (100, 100, CONNECTIONS_LIMIT - 200));
        assert_eq!(limits.0.lock().authenticated.len(), CONNECTIONS_LIMIT);
        drop((held, busy, alice, root));
        assert_eq!(limits.0.lock().authenticated.len(), 0);
    }

    #[test]
    fn those_who_have_alike_do_not_push_each_other_out_while_they_are_answered() {
        let limits = ConnectionLimits::new();
        let mut held = Vec::new();
        for n in 0..CONNECTIONS_LIMIT {
            let permit = enter(&limits, n % 200, &user(&format!("user-{n}"))).unwrap();
            held.push((permit.busy(), permit));
        }
        let late = limits.enter(address(1));
        assert_eq!(late.mark_authenticated(&user("late")), Err(TooManyConnections));
        drop(held.pop());
        assert_eq!(late.mark_authenticated(&user("late")), Ok(()));
    }

    #[tokio::test]
    async fn an_unauthenticated_connection_expires_before_it_is_closed() {
        let limits = ConnectionLimits::new();
        let aged = |age: Duration| {
            let mut permit = Arc::into_inner(limits.enter(address(1))).unwrap();
            permit.accepted_at -= age;
            permit
        };
        let expiring = aged(UNAUTHENTICATED_LIFETIME);
        expiring.expired().await;
        assert_eq!(expiring.evicted().now_or_never(), None);
        let overdue = aged(UNAUTHENTICATED_LIFETIME + UNAUTHENTICATED_GRACE);
        assert_eq!(overdue.evicted().await, "guest-stayed");
        overdue.mark_authenticated(&user("alice")).unwrap();
        assert_eq!((overdue.expired().now_or_never(), overdue.evicted().now_or_never()), (None, None));
    }

    #[tokio::test]
    async fn the_oldest_of_an_address_makes_room_and_who_is_known_stays() {
        let limits = ConnectionLimits::new();
        let permit = enter(&limits, 1, &user("alice")).unwrap();
        let first = limits.enter(address(1));
        let others: Vec<_> = (0..UNAUTHENTICATED_OF_ADDRESS_LIMIT).map(|_| limits.enter(address(1))).collect();
        assert_eq!(first.evicted().await, "guests-of-address");
        assert_eq!(staying(&others), others.len());
        assert!(!permit.open.out.is_cancelled());
    }

    #[tokio::test]
    async fn when_all_places_are_taken_a_newcomer_gets_that_of_the_oldest_of_who_has_most() {
        let limits = ConnectionLimits::new();
        let from = |n: usize| address(if n.is_multiple_of(3) { 1 } else { n % 50 });
        let held: Vec<_> = (0..UNAUTHENTICATED_LIMIT).map(|n| limits.enter(from(n))).collect();
        // Of the address that has most, places were given up before all were taken.
        let newcomer: Vec<_> = (0..150).map(|_| limits.enter(address(99))).collect();
        assert_eq!(staying(&newcomer), newcomer.len());
        let gone: Vec<_> = held.iter().filter(|permit| permit.open.out.is_cancelled()).collect();
        assert!(!gone.is_empty() && gone.iter().all(|permit| permit.address == address(1)));
        assert!(limits.0.lock().places.len() <= UNAUTHENTICATED_LIMIT);
    }
}
