//! Validates mDNS records and turns them into hints: addresses at which a member may be found. Does no I/O.
//!
//! ```text
//!   <node id>._lineside._udp.local.   SRV  port, host     TXT  txtvers=1 c=<cluster> n=<node id> v=<protocol>
//! ```
//!
//! Any host on the LAN can forge a record, so a hint only selects an address to dial and the member expected there. `c`
//! holds the first eight digits of the random cluster id. It filters out other clusters and is not a secret.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};

use lineside_wire::{ClusterId, NodeId, PROTOCOL_VERSION};

/// The most addresses of one hint.
pub const HINT_ADDRESSES_MAX: usize = lineside_wire::MEMBER_ADDRESSES_MAX;

/// The DNS-SD service type.
pub(crate) const SERVICE: &str = "_lineside._udp.local.";

/// The service type of a gateway's HTTP port.
pub(crate) const HTTP_SERVICE: &str = "_http._tcp.local.";

/// Version of the TXT record's layout.
const TXT_VERSION: &str = "1";

/// The name and TXT properties of a resolved service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServiceRecord<'a> {
    pub(crate) fullname: &'a str,
    pub(crate) txtvers: Option<&'a str>,
    pub(crate) cluster: Option<&'a str>,
    pub(crate) node: Option<&'a str>,
    pub(crate) protocol: Option<&'a str>,
}

/// The classification of a [`ServiceRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HintKind {
    /// The record claims to be from this peer.
    Member(NodeId),
    /// The record has our own node id.
    Own,
    /// The record belongs to another cluster or version.
    Foreign,
    /// The record is malformed or inconsistent.
    Invalid,
}

/// Returns a member's TXT properties.
pub(crate) fn properties(cluster: ClusterId, node: NodeId) -> [(&'static str, String); 4] {
    let txtvers = TXT_VERSION.to_owned();
    [
        ("txtvers", txtvers),
        ("c", cluster.short()),
        ("n", node.to_string()),
        ("v", PROTOCOL_VERSION.to_string()),
    ]
}

/// Returns a member's service instance name.
pub(crate) fn fullname(node: NodeId) -> String {
    format!("{node}.{SERVICE}")
}

/// Returns the name under which browsers list a gateway. The id keeps two gateways of one name apart.
pub(crate) fn http_instance(name: &str, node: NodeId) -> String {
    // A label has 63 bytes, and a dot would end it.
    format!("Lineside {} ({})", name[..name.floor_char_boundary(43)].replace(['.', '\\'], "-"), node.short())
}

/// Parses the node id at the start of an instance name. Conflict resolution may have appended a suffix.
pub(crate) fn parse_node(fullname: &str) -> Option<NodeId> {
    fullname.get(..32)?.parse().ok()
}

/// Classifies a record for the member `own` of `cluster`.
pub(crate) fn classify(record: &ServiceRecord<'_>, cluster: ClusterId, own: NodeId) -> HintKind {
    let ServiceRecord { fullname, txtvers, cluster: record_cluster, node, protocol } = *record;
    if txtvers != Some(TXT_VERSION)
        || record_cluster.is_some_and(|record_cluster| record_cluster != cluster.short())
    {
        return HintKind::Foreign;
    }
    let (Some(_), Some(node), Some(protocol)) = (record_cluster, node.and_then(|n| n.parse().ok()), protocol)
    else {
        return HintKind::Invalid;
    };
    match includes(protocol, PROTOCOL_VERSION) {
        _ if parse_node(fullname) != Some(node) => HintKind::Invalid,
        None => HintKind::Invalid,
        Some(false) => HintKind::Foreign,
        Some(true) if node == own => HintKind::Own,
        Some(true) => HintKind::Member(node),
    }
}

/// Returns whether `protocol`, a version or a range such as `1-3`, includes `version`, or `None` if it is malformed.
fn includes(protocol: &str, version: u16) -> Option<bool> {
    let (from, to) = protocol.split_once('-').unwrap_or((protocol, protocol));
    let from = from.parse::<u16>().ok()?;
    let to = to.parse::<u16>().ok()?;
    Some((from..=to).contains(&version))
}

/// An address of one of our interfaces, with the length of its network's prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Network {
    pub(crate) ip: IpAddr,
    pub(crate) prefix: u8,
}

impl Network {
    fn contains(self, ip: IpAddr) -> bool {
        let same_prefix = |own: u128, other: u128, bits: u8| {
            let host_bits = u32::from(bits.saturating_sub(self.prefix));
            // A zero-length prefix would match every address, and is not a real subnet.
            self.prefix != 0 && own.checked_shr(host_bits) == other.checked_shr(host_bits)
        };
        match (self.ip, ip) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                same_prefix(own.to_bits().into(), other.to_bits().into(), 32)
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => same_prefix(own.to_bits(), other.to_bits(), 128),
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => false,
        }
    }
}

/// Returns whether a hint may point to `ip`. Only on-link addresses qualify, so that a forged record cannot direct
/// packets across routers. With `loopback_only`, only loopback addresses do.
pub(crate) fn is_on_link(ip: IpAddr, loopback_only: bool, networks: &[Network]) -> bool {
    if loopback_only || ip.is_loopback() {
        return loopback_only && ip.is_loopback();
    }
    let link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    link_local || networks.iter().any(|network| network.contains(ip))
}

/// Returns up to [`HINT_ADDRESSES_MAX`] addresses to dial. Each advertised IP comes with the index of the receiving
/// interface, which becomes the scope of a link-local IPv6 address.
pub(crate) fn on_link_addresses(
    advertised: impl IntoIterator<Item = (IpAddr, u32)>,
    port: u16,
    loopback_only: bool,
    networks: &[Network],
) -> Vec<SocketAddr> {
    let on_link = advertised.into_iter().filter(|(ip, _)| is_on_link(*ip, loopback_only, networks));
    let mut addresses: Vec<SocketAddr> = on_link
        .map(|(ip, interface)| match ip {
            IpAddr::V6(ip) if ip.is_unicast_link_local() => SocketAddrV6::new(ip, port, 0, interface).into(),
            ip => SocketAddr::new(ip, port),
        })
        .collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses.truncate(HINT_ADDRESSES_MAX);
    addresses
}

/// Returns whether mDNS should use an interface. Container and VM bridges reach no other machine, and tunnels leave the
/// LAN.
pub(crate) fn is_usable(name: &str, is_loopback: bool, loopback_only: bool) -> bool {
    const VIRTUAL: [&str; 6] = ["docker", "br-", "veth", "virbr", "tun", "wg"];
    is_loopback == loopback_only && (loopback_only || !VIRTUAL.iter().any(|prefix| name.starts_with(prefix)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CLUSTER: ClusterId = ClusterId::from_bytes([0xc1; 16]);
    const OWN: NodeId = NodeId::from_bytes([1; 16]);
    const WELD: NodeId = NodeId::from_bytes([2; 16]);

    fn classified(change: impl FnOnce(&mut ServiceRecord<'_>)) -> HintKind {
        let name = fullname(WELD);
        let node = WELD.to_string();
        let mut record = ServiceRecord {
            fullname: &name,
            txtvers: Some("1"),
            cluster: Some("c1c1c1c1"),
            node: Some(&node),
            protocol: Some("1"),
        };
        change(&mut record);
        classify(&record, CLUSTER, OWN)
    }

    #[test]
    fn a_member_of_our_cluster_is_a_hint() {
        assert_eq!(classified(|_| {}), HintKind::Member(WELD));
        assert_eq!(classified(|a| a.protocol = Some("1-4")), HintKind::Member(WELD));
        // A name taken twice has a suffix.
        let renamed = format!("{WELD} (2).{SERVICE}");
        let node = WELD.to_string();
        let protocol = "1";
        let record = ServiceRecord {
            fullname: &renamed,
            txtvers: Some("1"),
            cluster: Some("c1c1c1c1"),
            node: Some(&node),
            protocol: Some(protocol),
        };
        assert_eq!(classify(&record, CLUSTER, OWN), HintKind::Member(WELD));
        assert_eq!(classify(&record, CLUSTER, WELD), HintKind::Own);
    }

    #[test]
    fn another_cluster_or_version_is_left_alone() {
        assert_eq!(classified(|a| a.cluster = Some("c1c1c1c2")), HintKind::Foreign);
        assert_eq!(classified(|a| a.cluster = Some("C1C1C1C1")), HintKind::Foreign);
        assert_eq!(classified(|a| a.txtvers = Some("2")), HintKind::Foreign);
        assert_eq!(classified(|a| a.txtvers = None), HintKind::Foreign);
        assert_eq!(classified(|a| a.protocol = Some("2-4")), HintKind::Foreign);
    }

    #[test]
    fn a_record_that_contradicts_itself_is_no_hint() {
        assert_eq!(classified(|a| a.cluster = None), HintKind::Invalid);
        assert_eq!(classified(|a| a.node = None), HintKind::Invalid);
        assert_eq!(classified(|a| a.node = Some("press")), HintKind::Invalid);
        assert_eq!(classified(|a| a.node = Some("01010101010101010101010101010101")), HintKind::Invalid);
        assert_eq!(classified(|a| a.protocol = Some("newest")), HintKind::Invalid);
        assert_eq!(classified(|a| a.fullname = "press._lineside._udp.local."), HintKind::Invalid);
    }

    #[test]
    fn our_own_record_is_small_and_judged_as_ours() {
        let txt = properties(CLUSTER, OWN);
        let bytes: usize = txt.iter().map(|(key, value)| 2 + key.len() + value.len()).sum();
        assert!(bytes <= 128, "{bytes} bytes");
        assert_eq!(txt[0].0, "txtvers");
        let value = |key: &str| txt.iter().find(|(k, _)| *k == key).map(|(_, v)| v.as_str());
        let record = ServiceRecord {
            fullname: &fullname(OWN),
            txtvers: value("txtvers"),
            cluster: value("c"),
            node: value("n"),
            protocol: value("v"),
        };
        assert_eq!(classify(&record, CLUSTER, OWN), HintKind::Own);
    }

    #[test]
    fn only_neighbours_are_dialled() {
        let networks = [
            Network { ip: "192.168.1.20".parse().unwrap(), prefix: 24 },
            Network { ip: "fd00:1::20".parse().unwrap(), prefix: 64 },
            Network { ip: "10.9.9.9".parse().unwrap(), prefix: 0 },
        ];
        let on_link = |ip: &str| is_on_link(ip.parse().unwrap(), false, &networks);
        for ip in ["192.168.1.7", "fd00:1::7", "169.254.3.4", "fe80::1"] {
            assert!(on_link(ip), "{ip} is a neighbour");
        }
        for ip in ["192.168.2.7", "8.8.8.8", "fd00:2::7", "127.0.0.1", "::1", "10.9.9.8"] {
            assert!(!on_link(ip), "{ip} is no neighbour");
        }
        assert!(is_on_link("127.0.0.1".parse().unwrap(), true, &[]));
        assert!(!is_on_link("192.168.1.7".parse().unwrap(), true, &networks));
    }

    #[test]
    fn many_addresses_are_cut_to_a_few() {
        let advertised = (0..=255_u8).map(|n| (IpAddr::from([127, 0, 0, n]), 1));
        assert_eq!(on_link_addresses(advertised, 7443, true, &[]).len(), HINT_ADDRESSES_MAX);
        let link_local = on_link_addresses([("fe80::1".parse().unwrap(), 4)], 7443, false, &[]);
        assert_eq!(link_local, ["[fe80::1%4]:7443".parse().unwrap()]);
    }

    #[test]
    fn bridges_and_tunnels_are_not_used() {
        for (name, is_loopback, usable) in [
            ("eth0", false, true),
            ("wlan0", false, true),
            ("docker0", false, false),
            ("br-3f2a", false, false),
            ("veth12", false, false),
            ("virbr0", false, false),
            ("tun0", false, false),
            ("wg0", false, false),
            ("lo", true, false),
        ] {
            assert_eq!(is_usable(name, is_loopback, false), usable, "{name}");
        }
        assert!(is_usable("lo", true, true));
        assert!(!is_usable("eth0", false, true));
    }

    proptest! {
        #[test]
        fn no_record_can_make_the_judge_panic(
            name in ".*", texts in prop::collection::vec(prop::option::of(".{0,40}"), 4),
        ) {
            let record = ServiceRecord {
                fullname: &name,
                txtvers: texts[0].as_deref(),
                cluster: texts[1].as_deref(),
                node: texts[2].as_deref(),
                protocol: texts[3].as_deref(),
            };
            classify(&record, CLUSTER, OWN);
            parse_node(&name);
        }

        #[test]
        fn every_address_is_in_its_own_network(ip in any::<[u8; 16]>(), prefix in 1..=128_u8) {
            let ip = IpAddr::from(ip);
            let network = Network { ip, prefix };
            prop_assert!(network.contains(ip));
        }
    }
}
