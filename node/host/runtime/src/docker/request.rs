//! Plain HTTP requests to the engine, for what bollard cannot send or read.

use std::io;

use bollard::errors::Error;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::http::request::Builder;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

use super::connection::Address;

/// The most that is read of an engine's refusal, in bytes.
const REFUSAL_LIMIT: usize = 64 << 10;

/// Sends a request on a connection of its own. The caller sets the timeout.
pub(super) async fn send(address: &Address, head: Builder, body: Bytes) -> io::Result<Response<Incoming>> {
    let request = head.header("host", "engine").body(Full::new(body)).map_err(io::Error::other)?;
    match address {
        Address::Unix(socket) => exchange(UnixStream::connect(socket).await?, request).await,
        Address::Tcp(host) => exchange(TcpStream::connect(host).await?, request).await,
    }
}

async fn exchange<S>(stream: S, request: Request<Full<Bytes>>) -> io::Result<Response<Incoming>>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(io::Error::other)?;
    // It ends when the connection is upgraded or the response is dropped.
    tokio::spawn(connection.with_upgrades());
    sender.send_request(request).await.map_err(io::Error::other)
}

/// The error that a response stands for.
pub(super) async fn refusal(response: Response<Incoming>) -> Error {
    #[derive(serde::Deserialize)]
    struct Refusal {
        message: String,
    }
    let status = response.status();
    // Without a readable body the status is all that there is to say.
    let body = Limited::new(response.into_body(), REFUSAL_LIMIT).collect().await.ok();
    let said = body.and_then(|body| serde_json::from_slice::<Refusal>(&body.to_bytes()).ok());
    let message = said.map_or_else(|| format!("the engine answered {status}"), |said| said.message);
    Error::DockerResponseServerError { status_code: status.as_u16(), message }
}
