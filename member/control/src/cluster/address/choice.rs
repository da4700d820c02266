//! Selects the address that a member announces, and orders its alternatives. Pure.

use std::{cmp::Reverse, collections::BTreeMap, net::IpAddr};

/// Consecutive polls for which another address must be better before it replaces one that still exists. Meanwhile,
/// peers probe the announced address.
const SETTLE_POLLS: u8 = 3;

/// One address of a network interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Interface {
    pub ip: IpAddr,
    pub kind: Kind,
    pub(crate) has_carrier: bool,
    pub(crate) has_default_route: bool,
}

/// The type of an interface, ordered from least to most likely to reach a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// A bridge to local containers or virtual machines. Its address is the same on every machine.
    Bridge,
    /// A VPN. It may hold the default route, and is still not the LAN.
    Tunnel,
    Card,
}

/// How many peers are connected through each local address.
pub(crate) type PeerCounts = BTreeMap<IpAddr, usize>;

/// The announced address, and its history.
#[derive(Debug, Default)]
pub(crate) struct Choice {
    current: Option<IpAddr>,
    /// The last announced address that had peers.
    proven: Option<IpAddr>,
    /// An address that is better than the current one, and for how many polls it has been.
    challenger: Option<(IpAddr, u8)>,
}

impl Interface {
    /// Ranks the interface by kind and state. Higher is better.
    fn rank(&self) -> impl Ord + use<> {
        let is_link_local = matches!(self.ip, IpAddr::V4(ip) if ip.is_link_local());
        // IPv4 before the default route: a peer that listens on 0.0.0.0 cannot dial IPv6.
        (self.kind, !is_link_local, self.has_carrier, self.ip.is_ipv4(), self.has_default_route)
    }
}

/// Returns the best interface, disregarding peers. Ties go to the first in the system's order.
pub(crate) fn preferred(interfaces: &[Interface]) -> Option<&Interface> {
    interfaces.iter().min_by_key(|interface| Reverse(interface.rank()))
}

impl Choice {
    /// Begins with the address that had peers in the last run.
    pub(crate) fn new(proven: Option<IpAddr>) -> Self {
        Self { proven, ..Self::default() }
    }

    pub(crate) const fn proven(&self) -> Option<IpAddr> {
        self.proven
    }

    /// Returns whether another address would be announced if peers reached it as well.
    pub(crate) fn is_second_best(&self, interfaces: &[Interface]) -> bool {
        let current = interfaces.iter().find(|interface| Some(interface.ip) == self.current);
        current.zip(preferred(interfaces)).is_some_and(|(current, best)| current.rank() < best.rank())
    }

    /// Returns the addresses to offer, the announced one first.
    pub(crate) fn update(&mut self, interfaces: &[Interface], peers: &PeerCounts) -> Vec<IpAddr> {
        let peers_of = |ip: IpAddr| peers.get(&ip).copied().unwrap_or_default();
        let is_alone = interfaces.iter().all(|interface| peers_of(interface.ip) == 0);
        // Peers that are switched off for the night are no reason to move.
        let was_used = |ip: IpAddr| is_alone && self.proven == Some(ip);
        let mut usable: Vec<_> = interfaces
            .iter()
            .filter(|one| one.kind != Kind::Bridge || peers_of(one.ip) > 0 || was_used(one.ip))
            .collect();
        usable.sort_by_key(|one| {
            Reverse((peers_of(one.ip), was_used(one.ip), one.rank(), self.current == Some(one.ip)))
        });
        let mut offered: Vec<IpAddr> = usable.iter().map(|interface| interface.ip).collect();
        let Some(&best) = offered.first() else { return offered };

        let polls = self.challenger.filter(|(ip, _)| *ip == best).map_or(1, |(_, polls)| polls + 1);
        let kept = self.current.filter(|ip| *ip != best && offered.contains(ip) && polls < SETTLE_POLLS);
        self.challenger = kept.map(|_| (best, polls));
        let current = *self.current.insert(kept.unwrap_or(best));
        if peers_of(current) > 0 {
            self.proven = Some(current);
        }
        offered.sort_by_key(|ip| *ip != current);
        offered
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const fn interface(ip: [u8; 4], kind: Kind) -> Interface {
        let ip = IpAddr::V4(Ipv4Addr::new(ip[0], ip[1], ip[2], ip[3]));
        Interface { ip, kind, has_carrier: true, has_default_route: false }
    }

    const fn routed(interface: Interface) -> Interface {
        Interface { has_default_route: true, ..interface }
    }

    const CAMERA: Interface = interface([192, 168, 10, 1], Kind::Card);
    const LAN: Interface = interface([10, 0, 0, 7], Kind::Card);
    const DOCKER: Interface = interface([172, 17, 0, 1], Kind::Bridge);
    const VPN: Interface = interface([10, 8, 0, 7], Kind::Tunnel);

    /// Returns the announced address after each of `SETTLE_POLLS` polls.
    fn announced(choice: &mut Choice, interfaces: &[Interface], peers: &[(Interface, usize)]) -> Vec<IpAddr> {
        let peers = peers.iter().map(|(interface, count)| (interface.ip, *count)).collect();
        (0..SETTLE_POLLS).map(|_| choice.update(interfaces, &peers)[0]).collect()
    }

    #[test]
    fn without_peers_the_card_with_the_default_route_is_announced() {
        let offered = |interfaces: &[Interface]| Choice::default().update(interfaces, &PeerCounts::new());
        assert_eq!(offered(&[DOCKER, VPN, CAMERA, routed(LAN)]), [LAN.ip, CAMERA.ip, VPN.ip]);
        assert_eq!(offered(&[routed(VPN), LAN]), [LAN.ip, VPN.ip]);
        assert_eq!(offered(&[Interface { has_carrier: false, ..CAMERA }, LAN]), [LAN.ip, CAMERA.ip]);
        assert_eq!(offered(&[interface([169, 254, 3, 4], Kind::Card), LAN])[0], LAN.ip);
        assert!(offered(&[DOCKER]).is_empty());
    }

    #[test]
    fn the_address_that_peers_reach_wins_and_stays_while_they_are_away() {
        let interfaces = [routed(CAMERA), LAN];
        let mut choice = Choice::default();
        assert_eq!(announced(&mut choice, &interfaces, &[]), [CAMERA.ip; 3]);
        assert_eq!(announced(&mut choice, &interfaces, &[(LAN, 1)]), [CAMERA.ip, CAMERA.ip, LAN.ip]);
        assert_eq!(announced(&mut choice, &interfaces, &[]), [LAN.ip; 3]);
        assert_eq!(announced(&mut Choice::new(choice.proven()), &interfaces, &[]), [LAN.ip; 3]);
    }

    #[test]
    fn a_member_returns_from_the_vpn_when_peers_reach_its_lan_again() {
        let interfaces = [LAN, VPN, DOCKER];
        let mut choice = Choice::default();
        assert_eq!(announced(&mut choice, &interfaces, &[(LAN, 2), (DOCKER, 1)]), [LAN.ip; 3]);
        assert_eq!(announced(&mut choice, &interfaces, &[(VPN, 2)])[2], VPN.ip);
        assert!(choice.is_second_best(&interfaces));
        assert_eq!(announced(&mut choice, &interfaces, &[(VPN, 2), (LAN, 2)])[2], LAN.ip);
        assert!(!choice.is_second_best(&interfaces));
    }

    #[test]
    fn an_address_that_is_gone_is_replaced_at_once_and_an_equal_one_never() {
        let mut choice = Choice::default();
        assert_eq!(announced(&mut choice, &[LAN], &[]), [LAN.ip; 3]);
        assert_eq!(announced(&mut choice, &[CAMERA, LAN], &[]), [LAN.ip; 3]);
        assert_eq!(announced(&mut choice, &[CAMERA], &[(LAN, 1)]), [CAMERA.ip; 3]);
    }
}
