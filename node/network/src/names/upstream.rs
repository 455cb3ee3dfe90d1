//! Queries to the host's upstream DNS servers.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::answer::UpstreamResult;

/// How long one server may take. Clients ask again after 5 seconds.
const SERVER_LIMIT: Duration = Duration::from_secs(2);
/// How many servers are asked for one question; a single one is asked as often.
const TRIES: usize = 2;

/// Forwards a query unchanged and returns the response; `None` if no server answers.
pub(super) async fn forward(servers: &[SocketAddr], question: &[u8], by_tcp: bool) -> Option<Vec<u8>> {
    for server in servers.iter().cycle().take(TRIES.min(servers.len() * TRIES)) {
        let answer =
            async { if by_tcp { ask_by_tcp(*server, question).await } else { ask_by_udp(*server, question).await } };
        if let Ok(Some(answer)) = timeout(SERVER_LIMIT, answer).await {
            return Some(answer);
        }
    }
    None
}

/// Asks for a name.
pub(super) async fn resolve(servers: &[SocketAddr], name: &Name, kind: RecordType) -> UpstreamResult {
    let mut question = Message::query();
    question.metadata.recursion_desired = true;
    question.add_query(Query::query(name.clone(), kind));
    let Ok(bytes) = question.to_vec() else { return UpstreamResult::Missing };
    let mut answer = forward(servers, &bytes, false).await.and_then(|answer| Message::from_vec(&answer).ok());
    if answer.as_ref().is_some_and(|answer| answer.metadata.truncation) {
        answer = forward(servers, &bytes, true).await.and_then(|answer| Message::from_vec(&answer).ok());
    }
    match answer {
        Some(answer) if answer.metadata.response_code == ResponseCode::NoError => {
            UpstreamResult::Records(answer.answers)
        }
        Some(answer) if answer.metadata.response_code == ResponseCode::NXDomain => UpstreamResult::Missing,
        _ => UpstreamResult::NoResponse,
    }
}

async fn ask_by_udp(server: SocketAddr, question: &[u8]) -> Option<Vec<u8>> {
    let any = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // A fresh, unpredictable source port per query.
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await.ok()?;
    socket.connect(server).await.ok()?;
    socket.send(question).await.ok()?;
    let mut room = vec![0; 65_535];
    loop {
        let length = socket.recv(&mut room).await.ok()?;
        if answers(question, &room[..length]) {
            room.truncate(length);
            return Some(room);
        }
    }
}

async fn ask_by_tcp(server: SocketAddr, question: &[u8]) -> Option<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await.ok()?;
    let length = u16::try_from(question.len()).ok()?;
    stream.write_all(&[&length.to_be_bytes()[..], question].concat()).await.ok()?;
    let mut room = vec![0; stream.read_u16().await.ok()?.into()];
    stream.read_exact(&mut room).await.ok()?;
    answers(question, &room).then_some(room)
}

/// Whether a packet answers a query: it has the same id and question section.
fn answers(question: &[u8], answer: &[u8]) -> bool {
    let is_answer = answer.get(2).is_some_and(|flags| flags & 0x80 != 0) && answer.get(..2) == question.get(..2);
    // A name ends with an empty label, and its type and class come after it.
    let name = question.get(12..).and_then(|rest| Some(rest.iter().position(|byte| *byte == 0)? + 5));
    // A server that refuses may leave the question out.
    let [asked, repeated] = [question, answer].map(|packet| packet.get(12..12 + name?));
    is_answer
        && (answer.get(4..6) == Some(&[0, 0])
            || matches!((asked, repeated), (Some(a), Some(b)) if a.eq_ignore_ascii_case(b)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_answer_to_a_question_counts() {
        let question = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x03deb\x06debian\x03org\0\0\x01\0\x01";
        let answer = |id: &[u8], flags: u8, name: &[u8]| {
            [id, &[flags, 0, 0, 1, 0, 0, 0, 0, 0, 0], name, b"\0\0\x01\0\x01"].concat()
        };
        assert!(answers(question, &answer(b"\x12\x34", 0x81, b"\x03deb\x06debian\x03org")));
        assert!(answers(question, &answer(b"\x12\x34", 0x81, b"\x03DEB\x06Debian\x03org")));
        assert!(!answers(question, &answer(b"\x12\x35", 0x81, b"\x03deb\x06debian\x03org")));
        assert!(!answers(question, &answer(b"\x12\x34", 0x01, b"\x03deb\x06debian\x03org")));
        assert!(!answers(question, &answer(b"\x12\x34", 0x81, b"\x03bad\x06debian\x03org")));
        for short in [&b""[..], b"\x12", b"\x12\x34\x81"] {
            assert!(!answers(question, short));
        }
    }
}
