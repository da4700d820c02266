//! Finds a client's address behind trusted proxies.

use std::net::IpAddr;

use http::{HeaderMap, HeaderName};

use crate::config::{GatewayConfig, network::Network};

/// The header in which proxies list the addresses that they forward for, the nearest last.
pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Maximum number of `X-Forwarded-For` entries that are read, from the end. No plant chains this many proxies, and a
/// client's own entries precede theirs.
const HOPS_MAX: usize = 16;

/// Returns the client's address: the peer itself unless it is a trusted proxy, else the last address in
/// `X-Forwarded-For` that is not a trusted proxy.
///
/// A malformed entry ends the search, since nothing before it can be trusted. The proxy that forwarded it then counts
/// as the client.
pub fn client(peer: IpAddr, headers: &HeaderMap, trusted: &[Network]) -> IpAddr {
    let is_trusted = |address| trusted.iter().any(|network| network.contains(address));
    let mut known = peer;
    if !is_trusted(peer) {
        return known;
    }
    let lines = headers.get_all(FORWARDED_FOR).iter().rev();
    let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    for entry in entries.take(HOPS_MAX) {
        let Some(address) = hop(entry) else { return known };
        known = address;
        if !is_trusted(address) {
            return known;
        }
    }
    known
}

/// Parses one address, with or without a port.
fn hop(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry).ok()?.trim();
    let with_port = || text.parse::<std::net::SocketAddr>().ok().map(|address| address.ip());
    let in_brackets = || text.strip_circumfix('[', ']')?.parse().ok();
    let address: Option<IpAddr> = text.parse().ok().or_else(with_port).or_else(in_brackets);
    address.map(|address| address.to_canonical())
}

/// Returns the client that the last proxy names, whether or not that proxy is trusted.
pub(crate) fn last_hop(headers: &HeaderMap) -> Option<IpAddr> {
    hop(headers.get_all(FORWARDED_FOR).iter().next_back()?.as_bytes().rsplit(|byte| *byte == b',').next()?)
}

/// Whether the peer sends its own request, and not one of its clients'.
///
/// A forwarder that adds no header and is not in `trusted` cannot be told from a client.
pub(crate) fn is_direct(peer: IpAddr, headers: &HeaderMap, trusted: &[Network]) -> bool {
    let is_of_proxy = |name: &str| {
        name.starts_with("x-forwarded-")
            || matches!(name, "forwarded" | "via" | "x-real-ip" | "true-client-ip" | "cf-connecting-ip")
    };
    !trusted.iter().any(|network| network.contains(peer))
        && !headers.keys().any(|name| is_of_proxy(name.as_str()))
}

/// Whether a request comes directly from a program on the gateway's machine.
pub(crate) fn is_from_here(config: &GatewayConfig, peer: IpAddr, headers: &HeaderMap) -> bool {
    let peer = peer.to_canonical();
    (peer.is_loopback() || peer == config.http.ip()) && is_direct(peer, headers, &config.trusted_proxies)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use proptest::prelude::*;

    use super::*;

    fn networks(texts: &[&str]) -> Vec<Network> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn seen(peer: &str, lines: &[&str], trusted: &[&str]) -> String {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(FORWARDED_FOR, HeaderValue::from_str(line).unwrap());
        }
        client(peer.parse().unwrap(), &headers, &networks(trusted)).to_string()
    }

    #[test]
    fn a_network_holds_the_addresses_with_its_first_bits() {
        for (network, inside, outside) in [
            ("10.0.0.0/8", "10.255.1.2", "11.0.0.0"),
            ("10.0.0.0/8", "::ffff:10.1.1.1", "::ffff:11.1.1.1"),
            ("10.0.0.7", "10.0.0.7", "10.0.0.6"),
            ("::ffff:10.0.0.0/104", "10.9.9.9", "11.9.9.9"),
            ("0.0.0.0/0", "203.0.113.9", "fd00::1"),
            ("fd00:1::/32", "fd00:1:ffff::9", "fd00:2::"),
            ("::/0", "fd00::1", "10.0.0.1"),
            ("fd00::1", "fd00::1", "fd00::2"),
            ("10.0.0.192/26", "10.0.0.255", "10.0.0.191"),
        ] {
            let network: Network = network.parse().unwrap();
            assert!(network.contains(inside.parse().unwrap()), "{network:?} {inside}");
            assert!(!network.contains(outside.parse().unwrap()), "{network:?} {outside}");
        }
    }

    #[test]
    fn what_names_no_network_is_refused_with_an_example() {
        for wrong in
            ["", "line", "10.0.0.0/33", "10.0.0.0/", "10.0.0.0/-1", "10.0.0.0/+8", "fd00::/129", "10.0.0/8"]
        {
            let error = wrong.parse::<Network>().unwrap_err();
            assert!(error.to_string().contains("10.0.0.0/8"), "{wrong}");
        }
        assert!("::ffff:10.0.0.0/95".parse::<Network>().is_err());
    }

    #[test]
    fn only_a_trusted_proxy_says_who_asks() {
        let trusted = &["10.0.0.0/8", "fd00::/16"];
        assert_eq!(seen("192.0.2.1", &["203.0.113.9"], trusted), "192.0.2.1");
        assert_eq!(seen("10.0.0.1", &["203.0.113.9"], trusted), "203.0.113.9");
        assert_eq!(seen("::ffff:10.0.0.1", &["203.0.113.9"], trusted), "203.0.113.9");
        assert_eq!(seen("10.0.0.1", &[], trusted), "10.0.0.1");
        assert_eq!(seen("10.0.0.1", &["203.0.113.9"], &[]), "10.0.0.1");
        // The client's own entries precede those of the proxies.
        assert_eq!(seen("10.0.0.1", &["1.1.1.1, 203.0.113.9, 10.0.0.2"], trusted), "203.0.113.9");
        assert_eq!(seen("10.0.0.1", &["1.1.1.1", "203.0.113.9", "10.0.0.2"], trusted), "203.0.113.9");
        assert_eq!(seen("10.0.0.1", &["[2001:db8::1]:4711"], trusted), "2001:db8::1");
        assert_eq!(seen("10.0.0.1", &["203.0.113.9:4711, fd00::1, [fd00::2]"], trusted), "203.0.113.9");
    }

    #[test]
    fn what_cannot_be_read_makes_nobody_someone_else() {
        let trusted = &["10.0.0.0/8"];
        for garbage in ["unknown", "1.1.1.1, nobody", "1.1.1.1,", "1.1.1.1 2.2.2.2", "\"1.1.1.1\""] {
            assert_eq!(seen("10.0.0.1", &[garbage], trusted), "10.0.0.1", "{garbage}");
        }
        assert_eq!(seen("10.0.0.1", &["1.1.1.1, _hidden, 10.0.0.2"], trusted), "10.0.0.2");
        let long = format!("1.1.1.1{}", ", 10.0.0.2".repeat(HOPS_MAX));
        assert_eq!(seen("10.0.0.1", &[&long], trusted), "10.0.0.2");
    }

    proptest! {
        #[test]
        fn no_header_panics(line in "[ -~]{0,200}") {
            seen("10.0.0.1", &[&line], &["10.0.0.0/8", "::/0"]);
        }
    }
}
