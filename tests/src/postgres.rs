//! The few messages of PostgreSQL's protocol that a client needs if the server asks for no password.

/// The server's port.
pub const PORT: u16 = 5432;
/// A part of the response to the insertion of one row.
pub const INSERTED: &str = "INSERT 0 1";

/// Opens a session of the user `postgres`.
pub fn startup() -> Vec<u8> {
    message(b"", b"\0\x03\0\0user\0postgres\0\0")
}

/// Runs a query, and ends the session.
pub fn last_query(sql: &str) -> Vec<u8> {
    [message(b"Q", format!("{sql}\0").as_bytes()), message(b"X", b"")].concat()
}

fn message(kind: &[u8], body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + 4).unwrap_or(u32::MAX);
    [kind, &length.to_be_bytes(), body].concat()
}
