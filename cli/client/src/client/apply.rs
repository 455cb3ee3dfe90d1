//! Server-side apply.

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Method, header};
use serde_json::Value;

use super::{Client, ClientError, JSON, refused};

impl Client {
    /// Creates an object or makes it as written, and returns the daemon's warnings. A dry run changes nothing.
    ///
    /// # Errors
    /// As [`Client::post`].
    pub async fn apply(&self, path: &str, object: &Value, is_dry: bool) -> Result<Vec<String>, ClientError> {
        let uri = format!("{path}?fieldManager=skein-compose&force=true{}", if is_dry { "&dryRun=All" } else { "" });
        let request = self.request().method(Method::PATCH).uri(uri).header(header::ACCEPT, JSON);
        let request = request.header(header::CONTENT_TYPE, "application/apply-patch+yaml");
        let request = request.body(Full::new(Bytes::from(object.to_string())));
        let answer = self.send(request.map_err(|error| ClientError::Broken(format!("{path}: {error}")))?).await?;
        let status = answer.status();
        let warnings: Vec<String> =
            answer.headers().get_all(header::WARNING).iter().map(|value| warning(value.as_bytes())).collect();
        let bytes = self.read(answer.into_body()).await?;
        if status.is_success() { Ok(warnings) } else { Err(refused(status.as_u16(), &bytes)) }
    }
}

/// The text of a header such as `299 - "text"`.
fn warning(header: &[u8]) -> String {
    let header = String::from_utf8_lossy(header).into_owned();
    let quoted = header.split_once('"').and_then(|(_, rest)| rest.strip_suffix('"'));
    quoted.unwrap_or(header.as_str()).replace("\\\"", "\"")
}
