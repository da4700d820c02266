//! Reserves ports, so that a member keeps them while it is stopped.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    ops::Range,
};

use parking_lot::Mutex;

/// Below the ports that the kernel assigns to clients, and below those of the Python suites.
const PORTS: Range<u16> = 12_000..20_000;

/// The number of ports that one lock reserves. The lock is a listener on the first of them.
const BLOCK: u16 = 100;

/// This process's locks, and the unused ports of the last one.
static RESERVED: Mutex<(Vec<TcpListener>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));

/// A loopback address that is free for TCP and UDP, and that no other local cluster gets while this process runs. Its
/// port is 0 if all are taken.
///
/// A port that the kernel assigned could go to any other socket between a member's exit and its restart.
#[must_use]
pub fn reserved_address() -> SocketAddr {
    let (locks, left) = &mut *RESERVED.lock();
    let loopback = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let is_free =
        |address: &SocketAddr| TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok();
    loop {
        if let Some(address) = left.map(loopback).find(is_free) {
            return address;
        }
        let lock = |first: u16| Some((TcpListener::bind(loopback(first)).ok()?, first));
        let Some((lock, first)) = PORTS.step_by(BLOCK.into()).find_map(lock) else { return loopback(0) };
        locks.push(lock);
        *left = first + 1..first + BLOCK;
    }
}
