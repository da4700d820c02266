//! Reads ICMP "port unreachable" reports from a socket's error queue.
//!
//! A report is valid only if it quotes the connection id of a packet sent to that address (RFC 9000, 14.2.1), so an
//! off-path attacker cannot forge one.

use std::{
    hash::{BuildHasher as _, RandomState},
    io::{self, ErrorKind},
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use rustix::net::{RecvFlags, recvfrom};

use crate::address::canonical;

/// Length of the prefix of a short-header packet: one byte of flags, and the destination connection id.
const HEADER_BYTES: usize = 9;

/// Size of the table of recent sends. A report follows its packet within one RTT, so a collision rarely loses one.
const RECENT_SEND_SLOTS: usize = 256;

#[derive(Debug)]
pub(crate) struct ErrorQueue {
    key: RandomState,
    /// Hashes of a destination and a connection id.
    sent: Box<[AtomicU64]>,
    /// Whether the last socket error was "connection refused". The kernel returns it from whichever system call is
    /// next.
    is_refused: AtomicBool,
}

impl ErrorQueue {
    /// Enables the socket's error queue, which the caller must then drain.
    pub(crate) fn enable(socket: &UdpSocket) -> io::Result<Self> {
        // `UdpSocketState::new` enables timestamps, which do not fit quinn's control buffer, so it gets a scratch
        // socket.
        let scratch = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        quinn_udp::UdpSocketState::new((&scratch).into())?.enable_transport_errors(socket.into())?;
        let sent = std::iter::repeat_with(AtomicU64::default).take(RECENT_SEND_SLOTS).collect();
        Ok(Self { key: RandomState::new(), sent, is_refused: AtomicBool::new(false) })
    }

    pub(crate) fn record_sent(&self, destination: SocketAddr, packet: &[u8]) {
        if let Some((slot, hash)) = self.slot(destination, packet) {
            slot.store(hash, Ordering::Relaxed);
        }
    }

    /// Records an error returned by a system call on the socket.
    pub(crate) fn record_error(&self, error: &io::Error) {
        self.is_refused.store(error.kind() == ErrorKind::ConnectionRefused, Ordering::Relaxed);
    }

    /// Dequeues one error. Returns the closed address if the error is a valid "port unreachable" report.
    ///
    /// # Errors
    /// `WouldBlock` if the queue is empty.
    pub(crate) fn read(&self, socket: &UdpSocket) -> io::Result<Option<SocketAddr>> {
        // The kind of an entry is also in its control message, which only unsafe code can read.
        socket.take_error()?.inspect(|error| self.record_error(error));
        let mut quoted = [0; HEADER_BYTES];
        let (length, _, address) = recvfrom(socket, &mut quoted, RecvFlags::ERRQUEUE | RecvFlags::DONTWAIT)?;
        let address = address.and_then(|address| SocketAddr::try_from(address).ok());
        let was_sent = |address: &SocketAddr| {
            self.slot(*address, &quoted[..length])
                .is_some_and(|(slot, hash)| slot.load(Ordering::Relaxed) == hash)
        };
        let is_refused = self.is_refused.swap(false, Ordering::Relaxed);
        Ok(address.filter(|address| is_refused && was_sent(address)).map(canonical))
    }

    fn slot(&self, destination: SocketAddr, packet: &[u8]) -> Option<(&AtomicU64, u64)> {
        let hash = self.key.hash_one((canonical(destination), packet.get(1..HEADER_BYTES)?));
        Some((&self.sent[hash as usize % RECENT_SEND_SLOTS], hash))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_counts_only_for_a_packet_that_was_sent() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let errors = ErrorQueue::enable(&socket).unwrap();
        // A connected socket keeps its port, and is closed to everybody else.
        let holder = UdpSocket::bind("127.0.0.1:0").unwrap();
        let closed = holder.local_addr().unwrap();
        holder.connect(closed).unwrap();
        let report = |packet: &[u8]| {
            socket.send_to(packet, closed).unwrap();
            std::iter::repeat_with(|| errors.read(&socket)).find_map(Result::ok).unwrap()
        };
        errors.record_sent(closed, b"@conn id1 and a payload");
        assert_eq!(report(b"Aconn id1 and another payload"), Some(closed));
        // Only now: with one hash key in 256, this send takes the slot of the first.
        errors.record_sent(socket.local_addr().unwrap(), b"@conn id2");
        assert_eq!(report(b"@conn id2"), None, "that id belongs to another address");
        assert_eq!(report(b"@conn id3"), None);
        assert_eq!(report(b"@"), None);
    }
}
