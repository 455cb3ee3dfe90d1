//! Keeps HTTP/1.1 connections to backends for further requests.
//!
//! hyper-util's client does this too, but by URI and with a race of futures for each request, which the proxy's benchmark shows.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddrV4;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::service::Service as _;
use hyper::{Request, Response, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::service::TowerToHyperService;
use tokio::time::sleep;

use crate::body::Upload;

const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// How long a backend's machine may acknowledge nothing before its connection counts as broken.
const SILENCE_LIMIT: Duration = Duration::from_secs(30);
/// How long an idle connection is kept at most. Less than the 5 s after which Node.js and Apache close theirs, because a
/// request that meets a closing connection cannot always be repeated.
pub(crate) const IDLE_LIMIT: Duration = Duration::from_secs(4);
/// The most idle connections of a thread to one endpoint; more are closed.
const MAX_IDLE: usize = 256;

/// Why a request has no response.
#[derive(Debug)]
pub(crate) struct Failure {
    /// Whether the backend may have seen it.
    pub(crate) was_sent: bool,
    pub(crate) error: io::Error,
}

/// The idle connections.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    idle: Mutex<BTreeMap<SocketAddrV4, Idle>>,
}

/// Those to one endpoint, the last used last.
#[derive(Debug, Default)]
struct Idle {
    senders: Vec<SendRequest<Upload>>,
    /// How many at the front were there at the last sweep already.
    unused: usize,
}

impl Pool {
    /// Sends a request over an idle connection, or else a new one.
    pub(crate) async fn send(
        self: &Arc<Self>,
        endpoint: SocketAddrV4,
        mut request: Request<Upload>,
    ) -> Result<Response<Incoming>, Failure> {
        loop {
            let (mut sender, is_new) = match self.take(endpoint) {
                Some(sender) => (sender, false),
                None => (Box::pin(connect(endpoint)).await.map_err(|error| Failure { was_sent: false, error })?, true),
            };
            let mut failed = match sender.try_send_request(request).await {
                Ok(response) => {
                    self.keep_when_idle(endpoint, sender);
                    return Ok(response);
                }
                Err(failed) => failed,
            };
            request = match failed.take_message() {
                // The backend had closed it meanwhile.
                Some(unsent) if !is_new => unsent,
                unsent => {
                    return Err(Failure { was_sent: unsent.is_none(), error: io::Error::other(failed.into_error()) });
                }
            };
        }
    }

    /// Closes the connections that stay idle. It never ends.
    pub(crate) async fn sweep(self: Arc<Self>) {
        loop {
            sleep(IDLE_LIMIT / 2).await;
            self.idle().retain(|_, idle| {
                idle.senders.drain(..idle.unused);
                idle.unused = idle.senders.len();
                idle.unused > 0
            });
        }
    }

    fn take(&self, endpoint: SocketAddrV4) -> Option<SendRequest<Upload>> {
        let mut all = self.idle();
        let idle = all.get_mut(&endpoint)?;
        let sender = idle.senders.pop();
        idle.unused = idle.unused.min(idle.senders.len());
        sender
    }

    /// A connection is idle once both bodies have passed, which a short one has already.
    fn keep_when_idle(self: &Arc<Self>, endpoint: SocketAddrV4, mut sender: SendRequest<Upload>) {
        if sender.is_ready() {
            return self.keep(endpoint, sender);
        }
        let pool = self.clone();
        tokio::spawn(async move {
            if sender.ready().await.is_ok() {
                pool.keep(endpoint, sender);
            }
        });
    }

    fn keep(&self, endpoint: SocketAddrV4, sender: SendRequest<Upload>) {
        let mut all = self.idle();
        let senders = &mut all.entry(endpoint).or_default().senders;
        if senders.len() < MAX_IDLE {
            senders.push(sender);
        }
    }

    fn idle(&self) -> MutexGuard<'_, BTreeMap<SocketAddrV4, Idle>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Opens connections to backends, for HTTP/2 too.
pub(crate) fn connector() -> HttpConnector {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_LIMIT));
    connector.set_keepalive(Some(SILENCE_LIMIT));
    connector.set_tcp_user_timeout(Some(SILENCE_LIMIT));
    connector
}

async fn connect(endpoint: SocketAddrV4) -> io::Result<SendRequest<Upload>> {
    let uri = Uri::try_from(format!("http://{endpoint}")).map_err(io::Error::other)?;
    let stream = TowerToHyperService::new(connector()).call(uri).await.map_err(io::Error::other)?;
    // Copying into one buffer costs less than a vectored write.
    let (sender, connection) = http1::Builder::new().writev(false).handshake(stream).await.map_err(io::Error::other)?;
    // Its errors reach the request or the body that they concern.
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use hyper_util::rt::TokioIo;

    use super::*;

    #[tokio::test]
    async fn only_so_many_idle_connections_are_kept_for_each_endpoint() {
        let (pool, [busy, other]) =
            (Pool::default(), [1, 2].map(|port| SocketAddrV4::new([127, 0, 0, 1].into(), port)));
        for endpoint in std::iter::repeat_n(busy, MAX_IDLE + 10).chain([other]) {
            pool.keep(endpoint, http1::handshake(TokioIo::new(tokio::io::empty())).await.unwrap().0);
        }
        assert_eq!([busy, other].map(|endpoint| std::iter::from_fn(|| pool.take(endpoint)).count()), [MAX_IDLE, 1]);
    }
}
