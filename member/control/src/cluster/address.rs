//! This member's addresses: those that it announces, and the file that local commands read.

pub(crate) mod choice;
pub mod saved;
pub(crate) mod system;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use lineside_member_config::Config;
use lineside_wire::{MEMBER_ADDRESSES_MAX, MemberState, NodeId};
use serde::{Deserialize, Serialize};

use self::choice::{Choice, Interface, PeerCounts};
pub use self::system::{bind_address, cards_for, has_carrier, lacks_carrier};

/// Maximum number of addresses in a join token. They are tried in turn, and the token must stay short enough to copy.
const REACHABLE_MAX: usize = 4;

/// Returns the addresses at which other machines can reach a member with these settings.
///
/// The advertised address comes first, then those of the other usable interfaces. Loopback is included only if the
/// member listens there alone. The list is empty without a network, or while the port is unknown.
pub fn reachable(config: &Config) -> Vec<SocketAddr> {
    let sockets = Sockets::of(config, bind_address(config.member.listen), None);
    sockets.reachable(&Choice::default().update(&sockets.interfaces(), &PeerCounts::new()))
}

/// A member's bound addresses, and its configured advertised address.
///
/// The methods take the machine's addresses as `offered`, best first.
#[derive(Clone, Copy, Debug)]
pub struct Sockets {
    pub advertise: Option<SocketAddr>,
    pub members: SocketAddr,
    pub http: Option<SocketAddr>,
    /// Never offered: it may lead to another machine at any moment.
    virtual_ip: Option<IpAddr>,
}

impl Sockets {
    pub const fn of(config: &Config, members: SocketAddr, http: Option<SocketAddr>) -> Self {
        Self { advertise: config.member.advertise, members, http, virtual_ip: config.gateway.virtual_ip }
    }

    /// Returns whether the address is chosen automatically, because none is configured or bound explicitly.
    pub(crate) const fn is_automatic(&self) -> bool {
        self.advertise.is_none() && self.members.ip().is_unspecified()
    }

    /// Returns the interfaces to choose from.
    pub(crate) fn interfaces(&self) -> Vec<Interface> {
        let mut interfaces = system::interfaces(self.members.is_ipv6());
        interfaces.retain(|interface| Some(interface.ip) != self.virtual_ip);
        interfaces
    }

    /// Returns the address to announce; `None` when only this machine could reach it.
    pub fn announced(&self, offered: &[IpAddr]) -> Option<SocketAddr> {
        let Some(set) = self.advertise else { return self.listening(offered).into_iter().next() };
        Some(SocketAddr::new(set.ip(), if set.port() == 0 { self.members.port() } else { set.port() }))
    }

    /// Writes the addresses into a member's state.
    pub fn describe(&self, state: &mut MemberState, offered: &[IpAddr]) {
        state.address = self.announced(offered).unwrap_or_else(|| dialable(self.members));
        let listening = self.listening(offered);
        // One of the machine's own addresses, if configured, is the operator's choice of network. Any other is that of a
        // router, behind which neighbours need the inner addresses.
        let is_own = |ip: IpAddr| ip.is_loopback() || listening.iter().any(|own| own.ip() == ip);
        let is_chosen = self.advertise.is_some_and(|set| is_own(set.ip()));
        let further = listening.into_iter().filter(|own| !is_chosen && *own != state.address);
        state.addresses = further.take(MEMBER_ADDRESSES_MAX - 1).collect();
        state.http = self.http.map(|bound| {
            // Clients get the same address as members, unless that is loopback.
            let ips = std::iter::once(state.address.ip()).filter(|ip| !ip.is_loopback());
            let mut ips = ips.chain(offered.iter().copied()).filter(|ip| ip.is_ipv4() || bound.is_ipv6());
            match ips.next().filter(|_| bound.ip().is_unspecified()) {
                Some(ip) => SocketAddr::new(ip, bound.port()),
                None => dialable(bound),
            }
        });
    }

    /// Returns the addresses for a join token, each once.
    pub fn reachable(&self, offered: &[IpAddr]) -> Vec<SocketAddr> {
        let announced = self.announced(offered);
        let others = self.listening(offered).into_iter().filter(|address| Some(*address) != announced);
        announced
            .into_iter()
            .chain(others)
            .filter(|address| address.port() != 0)
            .take(REACHABLE_MAX)
            .collect()
    }

    fn listening(&self, offered: &[IpAddr]) -> Vec<SocketAddr> {
        if self.members.ip().is_unspecified() {
            offered.iter().map(|ip| SocketAddr::new(*ip, self.members.port())).collect()
        } else {
            vec![self.members]
        }
    }
}

/// Replaces an unspecified IP with loopback, so that a local program can dial the address.
pub(crate) fn dialable(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

/// The file through which local commands find a running member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressFile {
    /// The member's process id.
    pub pid: u32,
    /// The member's id.
    pub node: NodeId,
    /// The UDP address for members and clients.
    pub members: SocketAddr,
    /// The HTTP address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<SocketAddr>,
    /// The address of the dedicated gRPC listener.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grpc: Option<SocketAddr>,
    /// The addresses for other machines, which go into join tokens created here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reachable: Vec<SocketAddr>,
    /// The model repository, which may have been set by a flag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub models: Option<std::path::PathBuf>,
}

impl AddressFile {
    /// Describes this process and its bound sockets.
    pub fn new(
        config: &Config,
        node: NodeId,
        sockets: Sockets,
        grpc: Option<SocketAddr>,
        reachable: Vec<SocketAddr>,
    ) -> Self {
        Self {
            pid: std::process::id(),
            node,
            members: dialable(sockets.members),
            http: sockets.http.map(dialable),
            grpc: grpc.map(dialable),
            reachable,
            // JSON cannot hold a path that is not UTF-8.
            models: std::path::absolute(config.models_dir()).ok().filter(|path| path.to_str().is_some()),
        }
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::Role;

    use super::*;

    const OFFERED: [IpAddr; 2] =
        [IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7)), IpAddr::V4(Ipv4Addr::new(192, 168, 1, 7))];

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    fn sockets(advertise: Option<&str>, members: &str, http: &str) -> Sockets {
        let unset = Sockets::of(&Config::default(), address(members), Some(address(http)));
        Sockets { advertise: advertise.map(address), ..unset }
    }

    /// Returns the announced mesh addresses, followed by the HTTP address.
    fn advertised(sockets: Sockets, offered: &[IpAddr]) -> Vec<String> {
        let mut state = MemberState::new(NodeId::from_bytes([1; 16]), Role::Node, sockets.members);
        sockets.describe(&mut state, offered);
        state.all_addresses().chain(state.http).map(|address| address.to_string()).collect()
    }

    #[test]
    fn members_are_offered_every_address_and_clients_the_announced_one() {
        let any = sockets(None, "0.0.0.0:7443", "0.0.0.0:8080");
        assert_eq!(advertised(any, &OFFERED), ["10.0.0.7:7443", "192.168.1.7:7443", "10.0.0.7:8080"]);
        assert_eq!(advertised(any, &[]), ["127.0.0.1:7443", "127.0.0.1:8080"], "a machine without a network");
    }

    #[test]
    fn an_address_that_is_set_or_bound_to_wins_for_members_and_clients() {
        let set = sockets(Some("192.0.2.7:0"), "0.0.0.0:50123", "0.0.0.0:8080");
        assert_eq!(advertised(set, &OFFERED[..1]), ["192.0.2.7:50123", "10.0.0.7:50123", "192.0.2.7:8080"]);
        let chosen = sockets(Some("192.168.1.7:7443"), "0.0.0.0:7443", "0.0.0.0:8080");
        assert_eq!(advertised(chosen, &OFFERED), ["192.168.1.7:7443", "192.168.1.7:8080"]);
        let bound = sockets(None, "192.168.1.7:7443", "0.0.0.0:8080");
        assert_eq!(advertised(bound, &OFFERED), ["192.168.1.7:7443", "192.168.1.7:8080"]);
        let local_members = sockets(None, "127.0.0.1:7443", "0.0.0.0:8080");
        assert_eq!(advertised(local_members, &OFFERED), ["127.0.0.1:7443", "10.0.0.7:8080"]);
        let local_http = sockets(Some("[fd00::7]:7443"), "[::]:7443", "127.0.0.1:8080");
        assert_eq!(advertised(local_http, &[]), ["[fd00::7]:7443", "127.0.0.1:8080"]);
    }

    #[test]
    fn a_token_has_the_advertised_address_first_and_each_address_once() {
        let set = sockets(Some("192.168.1.7:7443"), "0.0.0.0:7443", "0.0.0.0:8080");
        assert_eq!(set.reachable(&OFFERED), [address("192.168.1.7:7443"), address("10.0.0.7:7443")]);
        let many: Vec<IpAddr> = (1..=9).map(|last| [10, 0, 1, last].into()).collect();
        assert_eq!(set.reachable(&many).len(), REACHABLE_MAX);
    }

    #[test]
    fn a_member_on_loopback_is_reached_there_and_one_without_a_port_nowhere() {
        let reachable = |members| sockets(None, members, "0.0.0.0:8080").reachable(&OFFERED);
        assert_eq!(reachable("127.0.0.1:50123"), [address("127.0.0.1:50123")]);
        assert_eq!(reachable("127.0.0.1:0"), []);
    }

    #[test]
    fn nobody_dials_an_unspecified_address() {
        assert_eq!(dialable(address("0.0.0.0:80")), address("127.0.0.1:80"));
        assert_eq!(dialable(address("[::]:80")), address("[::1]:80"));
        assert_eq!(dialable(address("10.1.2.3:80")), address("10.1.2.3:80"));
    }
}
