//! The cluster's registry below `/v2/`. The API authenticates and authorizes; `skein-images` answers.
//!
//! A layer is large and may be slow, so these requests have neither the limit on bodies nor that on time. The registry ends one that
//! falls silent. Its clients send the token as a password.

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, Request, header};
use futures::{StreamExt as _, TryStreamExt as _};
use skein_kube::authorize::User;
use skein_kube::status::Status;
use skein_pki::token::API_AUDIENCE;

use crate::access::{self, authenticate};
use crate::answer::Answer;
use crate::shell::Shell;

/// How long a request may take until the response headers, if it never falls silent.
pub(crate) const REQUEST_LIMIT: Duration = Duration::from_secs(24 * 3600);

pub(crate) fn is_its(path: &str) -> bool {
    path == "/v2" || path.starts_with("/v2/")
}

/// Makes a password the bearer token.
pub(crate) fn read_password(headers: &mut HeaderMap) {
    let bearer = skein_images::password_of(headers).map(|token| HeaderValue::from_str(&format!("Bearer {token}")));
    if let Some(Ok(bearer)) = bearer {
        headers.insert(header::AUTHORIZATION, bearer);
    }
}

/// Asks for a password. A bearer challenge would have to name a service for tokens.
pub(crate) fn challenge(answer: &mut Answer) {
    answer.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(skein_images::CHALLENGE));
}

/// One right covers all images, since layers are shared between repositories: `get` or `put` on the URL `/v2/`.
async fn permit(shell: &Shell, user: &User, writes: bool) -> Result<(), Status> {
    let method = if writes { Method::PUT } else { Method::GET };
    access::permit(shell, user, &access::path_action(&method, "/v2/")).await
}

/// Whether a token may read images, or write them.
pub async fn admits(shell: &Shell, token: &str, writes: bool) -> bool {
    match authenticate::verify(shell, token, &[API_AUDIENCE]).await {
        Ok(Ok(verified)) => permit(shell, &verified.user, writes).await.is_ok(),
        Ok(Err(_)) | Err(_) => false,
    }
}

pub(crate) async fn serve(shell: &Shell, user: &User, request: Request<Body>) -> Result<Answer, Status> {
    let writes = !matches!(*request.method(), Method::GET | Method::HEAD);
    permit(shell, user, writes).await?;
    let images = shell.backend.images().ok_or_else(Status::no_such_resource)?;
    let answering = images.answer(request.map(|body| body.into_data_stream().map_err(io::Error::other).boxed()));
    Ok(answering.await.map(Body::from_stream))
}
