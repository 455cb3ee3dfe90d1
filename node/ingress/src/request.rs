//! Reads what a request is routed by, and rewrites its headers for the next hop (RFC 9110, section 7.6).

use std::borrow::Cow;
use std::net::IpAddr;

use hyper::header::{self, Entry, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use percent_encoding::percent_decode_str;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The other end of a connection.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    address: HeaderValue,
    pub(crate) is_tls: bool,
}

impl Client {
    pub(crate) fn new(address: IpAddr, is_tls: bool) -> Self {
        let address = HeaderValue::try_from(address.to_canonical().to_string()).expect("an address is ASCII");
        Client { address, is_tls }
    }
}

/// The host and port that a request names; empty if it names none. `None`: it names several.
pub(crate) fn authority(head: &Parts) -> Option<HeaderValue> {
    if let Some(authority) = head.uri.authority() {
        return HeaderValue::from_str(authority.as_str()).ok();
    }
    let mut hosts = head.headers.get_all(header::HOST).iter();
    let host = hosts.next().cloned().unwrap_or(HeaderValue::from_static(""));
    hosts.next().is_none().then_some(host)
}

/// An authority's host as rules name it. `None`: it is no host.
pub(crate) fn host(authority: &HeaderValue) -> Option<Cow<'_, str>> {
    let text = authority.to_str().ok()?;
    if !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte)) {
        return None;
    }
    let host = text.rsplit_once(':').filter(|(_, port)| !port.contains(']')).map_or(text, |(host, _)| host);
    let host = host.trim_end_matches('.');
    Some(if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        host.to_ascii_lowercase().into()
    } else {
        host.into()
    })
}

/// A path as rules name it. `None`: it has a `..`, by which a backend would leave the path that its rule publishes.
pub(crate) fn path(raw: &str) -> Option<Cow<'_, str>> {
    if !raw.starts_with('/') {
        return None;
    }
    let decoded = percent_decode_str(raw).decode_utf8_lossy();
    // Some servers take a backslash for a slash, and end a segment at a semicolon.
    if decoded.split(['/', '\\', ';']).any(|segment| segment == "..") {
        return None;
    }
    if !decoded.contains("//") && !decoded.contains("/./") {
        return Some(decoded);
    }
    let segments = decoded.split('/').filter(|segment| !["", "."].contains(segment));
    let mut merged: String = segments.flat_map(|segment| ["/", segment]).collect();
    if decoded.ends_with('/') {
        merged.push('/');
    }
    Some(merged.into())
}

/// The protocol that a request asks to switch to. Never `h2c`: all later requests would pass the rules unseen.
pub(crate) fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let is_h2c = |protocol: &&HeaderValue| protocol.to_str().map_or(true, |text| text.to_lowercase().contains("h2c"));
    headers.get(header::UPGRADE).filter(|protocol| !is_h2c(protocol)).cloned()
}

/// Whether a request is gRPC, which needs HTTP/2 to the backend whatever the Service says.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let rest = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"));
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

/// Removes the headers that concern only one connection.
pub(crate) fn strip_connection_headers(headers: &mut HeaderMap) {
    if let Entry::Occupied(connection) = headers.entry(header::CONNECTION) {
        let lists: Vec<HeaderValue> = connection.remove_entry_mult().1.collect();
        for name in lists.iter().filter_map(|list| list.to_str().ok()).flat_map(|list| list.split(',')) {
            headers.remove(name.trim());
        }
    }
    headers.remove(header::TRANSFER_ENCODING);
    headers.remove(header::UPGRADE);
    headers.remove(HeaderName::from_static("keep-alive"));
}

/// Makes a client's headers those for a backend. What the client claims about earlier proxies is dropped.
pub(crate) fn prepare(headers: &mut HeaderMap, authority: HeaderValue, client: &Client, is_http2: bool) {
    let takes_trailers = headers.remove(header::TE).is_some_and(|te| te == "trailers");
    strip_connection_headers(headers);
    // CGI programs read `X_Forwarded_For` as `X-Forwarded-For`, and `Proxy` as their own proxy.
    let is_claim = |name: &&HeaderName| {
        let name = name.as_str();
        let is = |prefix: &str| name.get(..prefix.len()).is_some_and(|start| start.replace('_', "-") == prefix);
        matches!(name, "forwarded" | "proxy" | "proxy-connection")
            || (name.starts_with('x') && (is("x-forwarded-") || is("x-real-ip")))
    };
    for claim in headers.keys().filter(is_claim).cloned().collect::<Vec<_>>() {
        headers.remove(claim);
    }
    headers.insert(FORWARDED_FOR, client.address.clone());
    headers.insert(REAL_IP, client.address.clone());
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(if client.is_tls { "https" } else { "http" }));
    headers.insert(FORWARDED_HOST, authority.clone());
    if is_http2 {
        headers.remove(header::HOST);
        headers.extend(takes_trailers.then(|| (header::TE, HeaderValue::from_static("trailers"))));
    } else {
        headers.insert(header::HOST, authority);
        join_cookies(headers);
    }
}

/// HTTP/2 may send each cookie apart, and HTTP/1.1 takes only one header (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(header::COOKIE).iter().nth(1).is_none() {
        return;
    }
    let cookies: Vec<&[u8]> = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
        headers.insert(header::COOKIE, joined);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_read_without_port_case_and_final_dot() {
        let read = |text| host(&HeaderValue::from_static(text)).map(Cow::into_owned);
        for (text, expected) in [("Shop.Test.:8080", "shop.test"), ("[::1]", "[::1]"), ("[::1]:80", "[::1]"), ("", "")]
        {
            assert_eq!(read(text).as_deref(), Some(expected));
        }
        assert_eq!((read("a.test/x"), read("user@a.test")), (None, None));
    }

    #[test]
    fn a_path_is_matched_as_a_backend_would_read_it() {
        for (raw, expected) in [("/%61pi", "/api"), ("//api/./x/", "/api/x/"), ("/a..b", "/a..b"), ("//", "/")] {
            assert_eq!(path(raw).as_deref(), Some(expected));
        }
        for raw in ["/a/../b", "/a/%2e%2E/b", "/a/..%2fb", "/a/..;/b", "/a/..%5cb", "/a/..", "*"] {
            assert_eq!(path(raw), None, "{raw}");
        }
    }
}
