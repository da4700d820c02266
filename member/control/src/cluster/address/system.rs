//! Reads the machine's interfaces and routes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use if_addrs::IfAddr;
use lineside_gateway::Network;

use super::choice::{Interface, Kind};

/// Name prefixes of interfaces for containers and virtual machines.
const BRIDGES: [&str; 9] = ["docker", "veth", "virbr", "cni", "lxc", "lxd", "podman", "flannel", "vboxnet"];
/// Name prefixes of VPN interfaces, which are not always flagged as point-to-point.
const TUNNELS: [&str; 5] = ["tun", "tap", "wg", "tailscale", "zt"];

/// Reserved for documentation (RFC 5737, RFC 3849), so only a default route leads there.
const DEFAULT_ROUTE_PROBES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// Returns the addresses at which other machines might reach a socket of this family, in the system's order.
pub(crate) fn interfaces(with_v6: bool) -> Vec<Interface> {
    let mut found = if_addrs::get_if_addrs().unwrap_or_default();
    found.retain(|interface| match interface.ip() {
        ip if ip.is_loopback() => false,
        IpAddr::V4(_) => true,
        // A link-local address is unusable without the remote machine's interface name.
        IpAddr::V6(ip) => with_v6 && !ip.is_unicast_link_local(),
    });
    let routed: Vec<_> =
        DEFAULT_ROUTE_PROBES.into_iter().filter(|_| found.len() > 1).filter_map(source_for).collect();
    let described = found.iter().map(|interface| Interface {
        ip: interface.ip(),
        kind: kind(&interface.name, interface.is_p2p),
        // The kernel's IFF_RUNNING. It is also set for a driver that cannot tell.
        has_carrier: interface.is_oper_up(),
        has_default_route: routed.contains(&interface.ip()),
    });
    described.collect()
}

/// Returns the address to bind: `[::]` instead of `0.0.0.0` on a machine whose network has only IPv6. That includes
/// IPv4, should it come later.
pub fn bind_address(configured: SocketAddr) -> SocketAddr {
    let is_ipv6_only = || {
        let mut usable = interfaces(true).into_iter().filter(|one| one.kind != Kind::Bridge).peekable();
        usable.peek().is_some() && usable.all(|one| one.ip.is_ipv6())
    };
    if configured.ip() == Ipv4Addr::UNSPECIFIED && is_ipv6_only() {
        SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), configured.port())
    } else {
        configured
    }
}

/// Returns whether a non-loopback interface has this address, and its link is up.
pub fn has_carrier(ip: IpAddr) -> bool {
    // A failure to list interfaces, as when file descriptors run out, does not mean that the link is down.
    !ip.is_loopback()
        && if_addrs::get_if_addrs()
            .map_or(true, |cards| cards.iter().any(|card| card.ip() == ip && card.is_oper_up()))
}

/// Returns whether an interface has this address, and its link is down.
pub fn lacks_carrier(ip: IpAddr) -> bool {
    if_addrs::get_if_addrs().is_ok_and(|cards| cards.iter().any(|card| card.ip() == ip && !card.is_oper_up()))
}

/// Returns the name and address of each interface that has another address in the subnet of `ip`.
pub fn cards_for(ip: IpAddr) -> Vec<(String, IpAddr)> {
    let found = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
    let in_subnet = found.filter(|card| {
        let prefix = match &card.addr {
            IfAddr::V4(own) => own.prefixlen,
            IfAddr::V6(own) => own.prefixlen,
        };
        let subnet = format!("{}/{prefix}", card.ip()).parse::<Network>();
        card.ip() != ip && subnet.is_ok_and(|subnet| subnet.contains(ip))
    });
    // An address with a label is listed as `eth0:1`.
    in_subnet.map(|card| (card.name.split(':').next().unwrap_or_default().to_owned(), card.ip())).collect()
}

/// Returns the source address for packets to `peer`. Connecting a UDP socket sends nothing.
pub(crate) fn source_for(peer: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(SocketAddr::new(peer, 1)).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

fn kind(name: &str, is_point_to_point: bool) -> Kind {
    let is_one_of = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    // Docker names a network's bridge after its id. Others, such as OpenWrt's `br-lan`, are the LAN.
    let is_network_id = |id: &str| id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    if is_one_of(&BRIDGES) || name.strip_prefix("br-").is_some_and(is_network_id) {
        Kind::Bridge
    } else if is_point_to_point || is_one_of(&TUNNELS) {
        Kind::Tunnel
    } else {
        Kind::Card
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dockers_bridges_are_taken_for_a_network_of_containers() {
        let kinds = ["br-3f2a9c81d07e", "docker0", "br-lan", "br0"].map(|name| kind(name, false));
        assert_eq!(kinds, [Kind::Bridge, Kind::Bridge, Kind::Card, Kind::Card]);
    }
}
