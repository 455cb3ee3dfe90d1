//! Where messages go, and the requests of `skein notify`. Whoever knows a URL can post there, so nothing that holds one
//! is `Debug`, and no error repeats it.
//!
//! Outside the Secret, only a URL's scheme and host are shown. The list of targets, which only administrators get, adds the port and
//! the end of the path. HTTPS is verified against the node's root certificates.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use url::Url;

/// The most targets; a further one is rejected.
pub const MAX_TARGETS: usize = 5;
/// The HTTP status with which a target is rejected because its test message has failed.
pub const TEST_FAILED_CODE: u16 = 424;
/// The longest URL.
pub const MAX_URL_BYTES: usize = 2048;
/// The most characters of a path that are shown, and how many times as long the path must be. The rest stays secret.
const MAX_HINT_CHARS: usize = 4;
const PATH_CHARS_PER_HINT_CHAR: usize = 4;

/// The body of `POST /skein/v1/notify`. The answer is a list of [`TargetSummary`]: the targets concerned.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AddTargetRequest {
    /// Adds a target.
    Add {
        url: String,
        /// Its format; by default the one that its host suggests.
        format: Option<TargetFormat>,
        /// Whether it must take a test message first.
        test: bool,
    },
    /// Lists the targets.
    List,
    /// Removes the target with this id.
    Remove(String),
    /// Sends a test message to the target with this id, or to all.
    Test(Option<String>),
}

/// A target without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetSummary {
    pub id: String,
    /// Its scheme and host.
    pub host: String,
    /// What tells it from other targets on that host, such as `:8123/…x7Qa`.
    #[serde(default)]
    pub hint: String,
    /// `ntfy` or `json`.
    pub format: String,
    /// Why it keeps failing, or why the test failed.
    pub failure: Option<String>,
}

/// What a target takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TargetFormat {
    /// Plain text, with the title in a header.
    Ntfy,
    /// One JSON object with the fields of Slack and of Discord, and plain ones for others.
    Json,
}

impl TargetFormat {
    /// Its name on the command line.
    pub fn as_str(self) -> &'static str {
        if self == TargetFormat::Ntfy { "ntfy" } else { "json" }
    }
}

impl FromStr for TargetFormat {
    type Err = TargetError;

    fn from_str(text: &str) -> Result<Self, TargetError> {
        [TargetFormat::Ntfy, TargetFormat::Json]
            .into_iter()
            .find(|format| format.as_str() == text)
            .ok_or(TargetError::Format)
    }
}

/// Why something is no target.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    /// It is too long.
    #[error("the URL is longer than {MAX_URL_BYTES} bytes; give the URL alone")]
    Long,
    /// It is several words or lines.
    #[error("the URL has a space or a line break in it; give one URL, and write a space as %20")]
    Space,
    /// It has no scheme, or another.
    #[error("the URL does not begin with https:// or http://; write it like https://ntfy.sh/TOPIC")]
    Scheme,
    /// Its host or port is wrong.
    #[error("the URL is malformed ({0}); copy it again from the service")]
    Malformed(url::ParseError),
    /// ntfy's root takes another format.
    #[error("the URL has no ntfy topic; write it like https://ntfy.sh/TOPIC")]
    NoTopic,
    /// There is no such format.
    #[error("the format is neither ntfy nor json")]
    Format,
}

/// A checked URL and its format. It is displayed as its scheme and host.
#[derive(Clone, PartialEq, Eq)]
pub struct NotifyTarget {
    url: Url,
    /// What it takes.
    pub format: TargetFormat,
}

impl NotifyTarget {
    /// Without a format, a host whose name begins with `ntfy.` takes ntfy's, and any other JSON.
    ///
    /// # Errors
    /// When no message could be posted there.
    pub fn new(url: &str, format: Option<TargetFormat>) -> Result<Self, TargetError> {
        let text = url.trim();
        if text.len() > MAX_URL_BYTES {
            return Err(TargetError::Long);
        }
        if text.contains(|letter: char| letter.is_whitespace() || letter.is_control()) {
            return Err(TargetError::Space);
        }
        if !["https://", "http://"].iter().any(|scheme| text.to_ascii_lowercase().starts_with(*scheme)) {
            return Err(TargetError::Scheme);
        }
        let url = Url::parse(text).map_err(TargetError::Malformed)?;
        let is_ntfy = url.host_str().is_some_and(|host| host.starts_with("ntfy."));
        let format = format.unwrap_or(if is_ntfy { TargetFormat::Ntfy } else { TargetFormat::Json });
        if format == TargetFormat::Ntfy && url.path() == "/" {
            return Err(TargetError::NoTopic);
        }
        Ok(NotifyTarget { url, format })
    }

    /// See [`TargetSummary::hint`].
    pub fn hint(&self) -> String {
        let port = self.url.port().map_or_else(String::new, |port| format!(":{port}"));
        // A parsed path is ASCII.
        let path = self.url.path().trim_matches('/');
        let shown = (path.len() / PATH_CHARS_PER_HINT_CHAR).min(MAX_HINT_CHARS);
        format!("{port}/…{}", &path[path.len() - shown..])
    }

    /// The whole URL, which is a secret.
    pub fn secret_url(&self) -> &str {
        self.url.as_str()
    }

    /// What is stored, and parsed again: `FORMAT URL`.
    pub fn secret_text(&self) -> String {
        format!("{} {}", self.format.as_str(), self.url)
    }
}

impl FromStr for NotifyTarget {
    type Err = TargetError;

    fn from_str(text: &str) -> Result<Self, TargetError> {
        let (format, url) = text.split_once(' ').ok_or(TargetError::Format)?;
        NotifyTarget::new(url, Some(format.parse()?))
    }
}

impl fmt::Display for NotifyTarget {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}://{}", self.url.scheme(), self.url.host_str().unwrap_or("?"))
    }
}
