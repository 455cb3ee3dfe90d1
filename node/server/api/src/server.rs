//! The API server's listeners: TLS on the API address, and the Unix socket in the data directory.
//!
//! This is where a request enters. The listeners accept connections within their limits until the daemon stops.
//! Requests of the Kubernetes API go on to `routes`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{Request, Response};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use skein_pki::ServerIdentity;
use skein_pki::client::{CertificateSubject, ClientCertificate};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::audit::AuditHandle;
use super::state::ApiState;
use super::table::RouteTable;
use super::unread::{UNREAD_LIMIT, WriteTimeout};
use super::{custom, events, services, token_secrets};
use crate::caller::RequestOrigin;
use crate::clock::now_ms;
use crate::fairness::connections::ConnectionPermit;
use crate::{api_service_probes, stored_templates};

pub use crate::fairness::connections::CONNECTIONS_LIMIT;
pub use skein_wire::SOCKET_FILE;

/// Where the socket is made. The path of a socket must be short: this one is no longer than that of the socket itself.
const MAKING_DIRECTORY: &str = ".making";
/// How many requests one HTTP/2 connection may have open at once. A client's watches share one connection.
const STREAMS_LIMIT: u32 = 500;
/// The most headers of a request, and their size in bytes.
const HEADERS_LIMIT: usize = 100;
const HEADER_BYTES_LIMIT: usize = 64 << 10;
/// How long a client may take for its handshake, and for a request's head.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);
const HEAD_LIMIT: Duration = Duration::from_secs(30);
/// How often an idle HTTP/2 connection is probed, and how long the answer may take.
const PROBE_EVERY: Duration = Duration::from_secs(30);
const PROBE_LIMIT: Duration = Duration::from_secs(20);
/// How long open requests may continue after shutdown begins.
const STOP_LIMIT: Duration = Duration::from_secs(3);
/// How many connections may wait to be accepted.
const BACKLOG: u32 = 1024;
/// How often events of clients that are too old are looked for.
const SWEEP_EVERY: Duration = Duration::from_secs(60);
/// How long to wait after the system refused to accept a connection (too many open files).
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The API could not be opened. Nothing listens.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The address cannot be used.
    #[error("the API address {address} cannot be used: {source}; is another daemon running? Choose another with --api")]
    Address {
        address: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// The socket cannot be made.
    #[error("the socket {path} cannot be made: {source}", path = path.display())]
    Socket {
        /// The socket.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The audit log cannot be opened.
    #[error("the audit log in {dir} cannot be written: {source}", dir = dir.display())]
    Audit {
        /// The data directory.
        dir: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// Another daemon uses this data directory.
    #[error("a daemon answers on {path} already; stop it first, or use another --data-dir", path = path.display())]
    Running {
        /// The socket.
        path: PathBuf,
    },
    /// TLS cannot be set up.
    #[error("TLS cannot be set up: {0}")]
    Tls(#[from] rustls::Error),
}

/// The API while it listens.
#[derive(Debug)]
pub struct ApiServer {
    address: SocketAddr,
    socket: PathBuf,
    stop: CancellationToken,
    tasks: TaskTracker,
    api: Arc<ApiState>,
    /// The features in it hold the shell, which so cannot own it.
    _table: Arc<RouteTable>,
}

/// Opens the API on a TLS address (port 0: any) and on the socket in `data_dir`.
///
/// # Errors
/// When either cannot be opened; then neither is.
pub fn listen(
    api_state: Arc<ApiState>,
    table: RouteTable,
    api: SocketAddr,
    data_dir: &Path,
) -> BoxFuture<'_, Result<ApiServer, ListenError>> {
    Box::pin(async move {
        let tls = Arc::new(TlsConfig::from_identity(api_state.identity.clone())?);
        let listen_error = |source| ListenError::Address { address: api, source };
        let tcp = bind_tcp(api).map_err(listen_error)?;
        let address = tcp.local_addr().map_err(listen_error)?;
        let socket = data_dir.join(SOCKET_FILE);
        let unix = bind_socket(&socket).await?;
        let audit = AuditHandle::start(data_dir, api_state.metrics.clone());
        let audit = audit.map_err(|source| ListenError::Audit { dir: data_dir.to_owned(), source })?;
        // A shell that is already listening keeps its log.
        let _ = api_state.audit.set(audit);
        let table = Arc::new(table);
        api_state.set_table(&table);
        let (stop, tasks) = (api_state.stop.clone(), TaskTracker::new());
        tasks.spawn(accept_tls(tcp, tls, api_state.clone(), tasks.clone()));
        tasks.spawn(accept_unix(unix, api_state.clone(), tasks.clone()));
        tasks.spawn(feed(api_state.clone()));
        tasks.spawn(api_state.stop.clone().run_until_cancelled_owned(follow(api_state.clone())));
        tasks.spawn(api_state.stop.clone().run_until_cancelled_owned(custom::settle::run(api_state.clone())));
        tasks.close();
        Ok(ApiServer { address, socket, stop, tasks, api: api_state, _table: table })
    })
}

impl ApiServer {
    /// The TLS listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Ends the watches and sessions, lets other requests end for a moment, closes everything, completes the audit log and removes the
    /// socket.
    pub async fn shutdown(self) {
        self.stop.cancel();
        self.api.watch_cache.close();
        self.api.session_tasks.close();
        let all = async { tokio::join!(self.tasks.wait(), self.api.session_tasks.wait()) };
        if tokio::time::timeout(STOP_LIMIT, all).await.is_err() {
            tracing::warn!("API requests were aborted: they did not end in {} s", STOP_LIMIT.as_secs());
        }
        if let Some(audit) = self.api.audit.get() {
            audit.flush().await;
        }
        let _ = std::fs::remove_file(&self.socket);
    }
}

/// The TLS configuration, following the epochs known when a connection opens.
struct TlsConfig {
    identity: Arc<ServerIdentity>,
    made: Mutex<(u64, rustls::ServerConfig)>,
}

impl TlsConfig {
    fn from_identity(identity: Arc<ServerIdentity>) -> Result<Self, rustls::Error> {
        let generation = identity.generation();
        let config = identity.tls()?;
        Ok(TlsConfig { identity, made: Mutex::new((generation, config)) })
    }

    fn acceptor(&self, destination: IpAddr) -> TlsAcceptor {
        let mut cached = self.made.lock();
        let generation = self.identity.generation();
        if cached.0 != generation {
            match self.identity.tls() {
                Ok(config) => *cached = (generation, config),
                Err(error) => tracing::error!(%error, "TLS cannot be reconfigured and keeps its old settings"),
            }
        }
        let mut config = cached.1.clone();
        config.cert_resolver = self.identity.resolver(destination);
        TlsAcceptor::from(Arc::new(config))
    }

    /// The subject of a connection's client certificate, and the epoch that signed it.
    fn client_certificate(
        &self,
        stream: &tokio_rustls::server::TlsStream<TcpStream>,
    ) -> Option<Arc<ClientCertificate>> {
        let certificate = stream.get_ref().1.peer_certificates()?.first()?;
        let epoch = self.identity.signer_of(certificate)?;
        Some(Arc::new(ClientCertificate { subject: CertificateSubject::from_der(certificate)?, epoch }))
    }
}

/// Accepted connections inherit keep-alive: a client that vanished does not hold its watch for ever.
fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.set_keepalive(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// A socket that only its owner may open. One that a dead daemon left behind is replaced.
async fn bind_socket(path: &Path) -> Result<UnixListener, ListenError> {
    let failed = |source| ListenError::Socket { path: path.to_owned(), source };
    if UnixStream::connect(path).await.is_ok() {
        return Err(ListenError::Running { path: path.to_owned() });
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    let beside = path.with_file_name(MAKING_DIRECTORY);
    let _ = skein_fs::remove_tree(&beside, skein_fs::RemovalReason::Scratch);
    let bound = bind_privately(&beside, path).map_err(failed);
    let _ = std::fs::remove_dir(&beside);
    bound
}

/// Binds in a private directory, restricts the socket and then moves it, so that other users can never open it,
/// whatever the data directory and umask.
fn bind_privately(beside: &Path, path: &Path) -> io::Result<UnixListener> {
    std::fs::DirBuilder::new().mode(0o700).create(beside)?;
    let socket = beside.join("s");
    let listener = UnixListener::bind(&socket)?;
    std::fs::set_permissions(&socket, std::fs::Permissions::from_mode(0o600))?;
    std::fs::rename(&socket, path)?;
    Ok(listener)
}

/// Runs the controllers that see every change and seldom act. They share a task, so that a write wakes one task and not one for each.
async fn follow(api: Arc<ApiState>) {
    let followers = [
        services::name_in_certificate(api.clone()).boxed(),
        api_service_probes::follow(api.clone()),
        token_secrets::follow(api.clone()),
        stored_templates::follow(api),
    ];
    // The panic hook logs a defect in one, and the others go on.
    join_all(followers.map(|follower| AssertUnwindSafe(follower).catch_unwind())).await;
}

/// Background tasks: the watch log, and the expiry of caches and events.
async fn feed(api: Arc<ApiState>) {
    let changes = api.backend.changes();
    let mut changed = api.backend.changes();
    let mut sweep = tokio::time::interval(SWEEP_EVERY);
    let log = api.watch_cache.run(changes);
    tokio::pin!(log);
    loop {
        tokio::select! {
            () = api.stop.cancelled() => return,
            () = &mut log => return,
            _ = changed.recv() => {
                api.rbac_cache.settle();
                api.extensions.settle();
                api.definitions.settle();
                api.verdicts.settle();
                api.namespaces.settle();
            }
            _ = sweep.tick() => {
                api.watch_cache.sweep();
                api.texts.sweep(std::time::Instant::now());
                events::sweep(&api, now_ms()).await;
            }
        }
    }
}

async fn accept_tls(listener: TcpListener, tls: Arc<TlsConfig>, api: Arc<ApiState>, tasks: TaskTracker) {
    loop {
        let accepted = tokio::select! {
            () = api.stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let address = from.ip().to_canonical();
        let is_local = || stream.local_addr().is_ok_and(|own| own.ip().to_canonical() == address);
        if api.is_guarded.load(Ordering::Relaxed) && api.homes.borrow().is_internet(address) && !is_local() {
            // Under one name, since the internet has more addresses than a log has room.
            api.reject(&"the internet", "guarded");
            continue;
        }
        if api.is_removed.load(Ordering::Relaxed) {
            // Its state and keys are stale. A client that fails to connect tries the other nodes, and sends this one no password.
            api.reject(&address, "removed");
            continue;
        }
        let connection_permit = api.connections.enter(address);
        connection_permit.set_port(from.port());
        let (api, tls) = (api.clone(), tls.clone());
        tasks.spawn(async move {
            tokio::select! {
                () = serve_tls(stream, from, &tls, &connection_permit, &api) => {}
                reason = connection_permit.evicted() => {
                    api.metrics.api_connections_refused.increment();
                    api.reject(&address, reason);
                }
            }
        });
    }
}

async fn serve_tls(
    stream: TcpStream,
    from: SocketAddr,
    tls: &TlsConfig,
    connection_permit: &Arc<ConnectionPermit>,
    api: &Arc<ApiState>,
) {
    match handshake(stream, tls).await {
        Ok(Some(stream)) => {
            let certificate = tls.client_certificate(&stream);
            serve_connection(
                stream,
                RequestOrigin::Network(from),
                certificate,
                Some(connection_permit.clone()),
                api.clone(),
            )
            .await;
            crate::attribution::end_connection(api, from);
        }
        // The client has sent no request.
        Ok(None) => {}
        Err(error) => {
            api.metrics.api_connections_refused.increment();
            api.reject(&from.ip().to_canonical(), "tls-handshake");
            tracing::debug!(%from, %error, "a TLS handshake failed");
        }
    }
}

/// Runs the TLS handshake. `None`: only a TCP health check, as load balancers and the pod network send constantly.
async fn handshake(
    stream: TcpStream,
    tls: &TlsConfig,
) -> io::Result<Option<tokio_rustls::server::TlsStream<TcpStream>>> {
    let deadline = tokio::time::Instant::now() + HANDSHAKE_LIMIT;
    if let Ok(Ok(0) | Err(_)) = tokio::time::timeout_at(deadline, stream.peek(&mut [0])).await {
        return Ok(None);
    }
    let acceptor = tls.acceptor(destination(&stream)?);
    stream.set_nodelay(true)?;
    match tokio::time::timeout_at(deadline, acceptor.accept(stream)).await {
        Ok(result) => result.map(Some),
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// The address to which the client has connected. This node's rules translate a virtual IP before the socket sees it.
fn destination(stream: &TcpStream) -> io::Result<IpAddr> {
    let original = socket2::SockRef::from(stream).original_dst_v4().ok().and_then(|address| address.as_socket());
    original.map_or_else(|| stream.local_addr(), Ok).map(|address| address.ip())
}

async fn accept_unix(listener: UnixListener, api: Arc<ApiState>, tasks: TaskTracker) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_LIMIT));
    loop {
        let accepted = tokio::select! {
            () = api.stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match (accepted, permits.clone().try_acquire_owned()) {
            (Ok((stream, _)), Ok(permit)) => {
                let api = api.clone();
                tasks.spawn(async move {
                    let _permit = permit;
                    serve_connection(stream, RequestOrigin::Socket, None, None, api).await;
                });
            }
            (Ok(_), Err(_)) => api.metrics.api_connections_refused.increment(),
            (Err(error), _) => {
                tracing::warn!(%error, "a connection on the socket could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// A response body with a guard that is held until the body is sent.
struct GuardedBody<T> {
    body: Body,
    _held: T,
}

impl<T: Unpin> HttpBody for GuardedBody<T> {
    type Data = bytes::Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<hyper::body::Frame<Self::Data>, Self::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> hyper::body::SizeHint {
        self.body.size_hint()
    }
}

async fn serve_connection<S>(
    stream: S,
    origin: RequestOrigin,
    certificate: Option<Arc<ClientCertificate>>,
    connection_permit: Option<Arc<ConnectionPermit>>,
    api: Arc<ApiState>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let _open = api.metrics.api_connections.hold();
    let stream = WriteTimeout::new(stream, UNREAD_LIMIT, api.metrics.clone());
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_LIMIT).max_headers(HEADERS_LIMIT);
    builder.http1().max_buf_size(HEADER_BYTES_LIMIT);
    builder.http2().timer(TokioTimer::new()).max_concurrent_streams(STREAMS_LIMIT);
    builder.http2().max_header_list_size(u32::try_from(HEADER_BYTES_LIMIT).unwrap_or(u32::MAX));
    builder.http2().keep_alive_interval(PROBE_EVERY).keep_alive_timeout(PROBE_LIMIT);
    let service = service_fn(|request: Request<Incoming>| {
        let (api, certificate, connection_permit) = (api.clone(), certificate.clone(), connection_permit.clone());
        async move {
            let mut request = request.map(Body::new);
            let busy = connection_permit.as_ref().map(|connection_permit| connection_permit.busy());
            if let Some(connection_permit) = connection_permit {
                request.extensions_mut().insert(connection_permit);
            }
            let response: Response<Body> = api.respond(origin, certificate.as_deref(), request).await;
            Ok::<_, std::convert::Infallible>(response.map(|body| GuardedBody { body, _held: busy }))
        }
    });
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let serve = async {
        tokio::select! {
            result = connection.as_mut() => return result,
            () = expired(connection_permit.as_deref()) => connection.as_mut().graceful_shutdown(),
        }
        connection.as_mut().await
    };
    let mut result = api.stop.run_until_cancelled(serve).await;
    if result.is_none() {
        connection.as_mut().graceful_shutdown();
        result = tokio::time::timeout(STOP_LIMIT, connection).await.ok();
    }
    if let Some(Err(error)) = result {
        tracing::debug!(%error, "an API connection broke");
    }
}

/// A connection on the Unix socket has no permit, and never expires.
async fn expired(connection_permit: Option<&ConnectionPermit>) {
    match connection_permit {
        Some(connection_permit) => connection_permit.expired().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[tokio::test]
    async fn the_socket_is_made_where_nobody_else_may_enter() {
        let dir = tempfile::tempdir().unwrap();
        let (beside, nowhere) = (dir.path().join("beside"), dir.path().join("nowhere/skein.sock"));
        assert!(bind_privately(&beside, &nowhere).is_err(), "it cannot be moved there, and stays where it was made");
        let mode = |of: &Path| std::fs::symlink_metadata(of).unwrap().mode() & 0o777;
        assert_eq!((mode(&beside), mode(&beside.join("s"))), (0o700, 0o600));
        let socket = dir.path().join(SOCKET_FILE);
        // A dead daemon's leftovers do not block startup.
        std::fs::rename(&beside, dir.path().join(MAKING_DIRECTORY)).unwrap();
        let _listener = bind_socket(&socket).await.unwrap();
        assert_eq!(mode(&socket), 0o600);
        assert!(UnixStream::connect(&socket).await.is_ok() && !dir.path().join(MAKING_DIRECTORY).exists());
    }
}
