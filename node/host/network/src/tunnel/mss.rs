//! Lowers the segment size that TCP connections to far peers agree on.
//!
//! Pods keep their MTU. They would learn the route's from ICMP, but a visitor from outside may never get that.

use crate::plan::FAR_MTU;

/// What is left of a packet after the headers of IPv4 and TCP.
const MSS: u16 = FAR_MTU as u16 - 40;
const TCP: u8 = 6;
const SYN: u8 = 0x02;
/// TCP's options: the end of the list, padding, and the maximum segment size.
const END: u8 = 0;
const PADDING: u8 = 1;
const SEGMENT_SIZE: u8 = 2;
/// Places in TCP's header.
const CHECKSUM_AT: usize = 16;
const OPTIONS_AT: usize = 20;

/// Changes an IPv4 packet if it opens a TCP connection and offers more than fits.
pub(super) fn clamp(packet: &mut [u8]) {
    let Some(header) = header_of_syn(packet) else { return };
    let Some(at) = find_size(header) else { return };
    let word = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    let (offered, checksum) = (word(at), word(CHECKSUM_AT));
    if offered <= MSS {
        return;
    }
    // RFC 1624. A value at an odd place lies across two of the words that are summed.
    let summed = |value: u16| if at.is_multiple_of(2) { value } else { value.swap_bytes() };
    let checksum = !add(add(!checksum, !summed(offered)), summed(MSS));
    header[at..at + 2].copy_from_slice(&MSS.to_be_bytes());
    header[CHECKSUM_AT..CHECKSUM_AT + 2].copy_from_slice(&checksum.to_be_bytes());
}

fn header_of_syn(packet: &mut [u8]) -> Option<&mut [u8]> {
    let ip = *packet.first_chunk::<20>()?;
    let is_first_fragment = u16::from_be_bytes([ip[6], ip[7]]) & 0x1fff == 0;
    let tcp = packet.get_mut(usize::from(ip[0] & 0x0f) * 4..).filter(|_| ip[9] == TCP && is_first_fragment)?;
    let (length, flags) = (usize::from(*tcp.get(12)? >> 4) * 4, *tcp.get(13)?);
    tcp.get_mut(..length).filter(|_| flags & SYN != 0)
}

/// Where the two bytes of the segment size are.
fn find_size(header: &[u8]) -> Option<usize> {
    let mut at = OPTIONS_AT;
    loop {
        match *header.get(at..)? {
            [SEGMENT_SIZE, 4, _, _, ..] => return Some(at + 2),
            [PADDING, ..] => at += 1,
            [kind, length @ 2..=u8::MAX, ..] if kind != END => at += usize::from(length),
            _ => return None,
        }
    }
}

/// The sum in ones' complement.
fn add(one: u16, other: u16) -> u16 {
    let (sum, carried) = one.overflowing_add(other);
    sum + u16::from(carried)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(flags: u8, options: [u8; 8]) -> Vec<u8> {
        let mut packet = vec![0; 40];
        (packet[0], packet[9], packet[32], packet[33], packet[36]) = (0x45, TCP, 0x70, flags, 0x5a);
        packet.extend(options);
        packet
    }

    fn sum(packet: &[u8]) -> u16 {
        packet.chunks(2).map(|word| u16::from_be_bytes([word[0], word[1]])).fold(0, add)
    }

    #[test]
    fn a_large_offer_is_lowered_at_any_place_and_the_checksum_stays_right() {
        for (options, at) in [([2, 4, 5, 100, 1, 1, 1, 1], 42), ([3, 3, 7, 2, 4, 5, 100, 0], 45)] {
            let mut packet = segment(SYN, options);
            let before = sum(&packet);
            clamp(&mut packet);
            assert_eq!((u16::from_be_bytes([packet[at], packet[at + 1]]), sum(&packet)), (1240, before));
        }
    }

    #[test]
    fn other_packets_stay_as_they_are() {
        let (large, small, endless) =
            ([2, 4, 5, 100, 0, 0, 0, 0], [2, 4, 2, 0, 0, 0, 0, 0], [3, 0, 2, 4, 5, 100, 0, 0]);
        let cut_short = segment(SYN, large)[..43].to_vec();
        for packet in [segment(0x10, large), segment(SYN, small), segment(SYN, endless), cut_short, Vec::new()] {
            let mut after = packet.clone();
            clamp(&mut after);
            assert_eq!(after, packet);
        }
    }
}
