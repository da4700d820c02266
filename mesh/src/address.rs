//! Normalises remote addresses, and derives the key for per-address limits.

use std::net::{IpAddr, SocketAddr};

/// Converts an IPv4-mapped address, as reported by a dual-stack socket, back to IPv4.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// The key of per-address limits: an IPv4 address, or an IPv6 /64 prefix, since one host can use all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Origin {
    V4([u8; 4]),
    V6([u8; 8]),
}

impl From<IpAddr> for Origin {
    fn from(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V4(address) => Self::V4(address.octets()),
            IpAddr::V6(address) => {
                Self::V6(*address.octets().first_chunk().expect("16 bytes have a first half"))
            }
        }
    }
}
