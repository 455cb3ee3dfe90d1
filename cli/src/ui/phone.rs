//! The link that signs a phone in, and its QR code.

use std::io::{self, IsTerminal as _};
use std::net::SocketAddr;
use std::time::Duration;

use qrcode::render::unicode::Dense1x2;
use qrcode::{EcLevel, QrCode};
use serde::Deserialize;
use serde_json::json;
use skein_web::files::ROOT;
use skein_web::phone::{CODE_TTL_S, LAN_NAME};
use skein_web::status::Status;

use crate::client::{Client, ClientError, Remote, encode};
use crate::screen::printable;
use crate::units;

/// How long the code may take. The page on this computer waits for it.
const OFFER_LIMIT: Duration = Duration::from_secs(5);
/// Black on white whatever the terminal's colours, since not every camera reads the reverse.
const INK: &str = "\x1b[38;5;16;48;5;231m";
const PLAIN: &str = "\x1b[0m";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Offer {
    code: String,
    ttl_seconds: u64,
}

/// What to print for a phone: how it signs in, or why it cannot.
pub(super) async fn invitation(remote: &Remote, status: &Status) -> String {
    let own = status.machines.iter().find(|machine| machine.name == status.machine);
    let address = own.and_then(|machine| machine.api.parse::<SocketAddr>().ok());
    let Some(address) = address.filter(|address| !address.ip().is_loopback()) else {
        return "A phone cannot open it: the API listens on loopback only.\n".to_owned();
    };
    let Offer { code, ttl_seconds } = match offer(remote).await {
        Ok(offer) => offer,
        Err(error) => return format!("A phone cannot sign in now: {}\n", printable(&error.to_string())),
    };
    let mut rest = format!("{ROOT}#code={}", encode(&code));
    if !remote.namespace().is_empty() {
        rest.push_str(&format!("&namespace={}", encode(remote.namespace())));
    }
    let link = format!("https://{LAN_NAME}.local:{}{rest}", address.port());
    let picture = if io::stdout().is_terminal() { picture(&link) } else { String::new() };
    let [within, life] = [CODE_TTL_S.min(ttl_seconds), ttl_seconds].map(|s| units::short(Duration::from_secs(s)));
    let user = printable(&status.user);
    format!(
        "\n{picture}{link}\nThis signs one phone in, within {within}. It acts as {user} for {life}, or until: skein revoke {user}\n\
         If it does not find that name: https://{address}{rest}\n"
    )
}

async fn offer(remote: &Remote) -> Result<Offer, ClientError> {
    let client = Client::over(remote.clone()).within(OFFER_LIMIT);
    let answer = client.post("/skein/v1/page/phone", &json!({})).await?;
    serde_json::from_value(answer).map_err(|error| ClientError::Broken(error.to_string()))
}

/// Nothing for a link too long for a QR code; it is printed as text anyway.
fn picture(link: &str) -> String {
    let Ok(code) = QrCode::with_error_correction_level(link, EcLevel::L) else { return String::new() };
    let rows = code.render::<Dense1x2>().build();
    rows.lines().flat_map(|row| [INK, row, PLAIN, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_qr_code_fits_a_small_terminal() {
        let drawn = picture(&format!("https://skein.local:7443/ui/#code={}&namespace=shop", "f".repeat(32)));
        let widths = Vec::from_iter(drawn.lines().map(|row| row.chars().count() - INK.len() - PLAIN.len()));
        assert!((15..=24).contains(&widths.len()) && widths.iter().all(|width| *width <= 80), "{drawn}");
    }
}
