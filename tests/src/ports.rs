//! Ports that stay a member's own while it is stopped.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    os::unix::net,
    sync::Mutex,
};

use crate::slot::try_lock;

/// Below the ports that the kernel assigns to clients, and below those of the Python suites.
const PORTS: std::ops::Range<u16> = 12_000..20_000;

/// Ports that one lock reserves.
const BLOCK: u16 = 100;

/// The locks of this process, and the ports of the last one that are left.
static RESERVED: Mutex<(Vec<net::UnixListener>, std::ops::Range<u16>)> = Mutex::new((Vec::new(), 0..0));

/// A loopback address that is free for TCP and UDP, and that no other test gets while this process runs.
///
/// A port that the kernel assigned could go to any other socket between a member's end and its restart.
#[must_use]
pub fn reserved_address() -> SocketAddr {
    let (locks, left) = &mut *RESERVED.lock().expect("no test panics while it reserves a port");
    let is_free =
        |address: &SocketAddr| TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok();
    loop {
        if let Some(address) = left.map(|port| (Ipv4Addr::LOCALHOST, port).into()).find(is_free) {
            return address;
        }
        let lock = |first: u16| Some((try_lock(&format!("ports-{first}"))?, first));
        let (lock, first) = PORTS.step_by(BLOCK.into()).find_map(lock).expect("a block of ports is free");
        locks.push(lock);
        *left = first..first + BLOCK;
    }
}
