//! Clients without a key or a certificate: which are admitted, and how they are told apart. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use aws_lc_rs::digest::{Context, SHA256};
use http::{HeaderMap, StatusCode, header};
use lineside_jobs::Owner;
use lineside_wire::{Fault, FaultCode};

use super::UNAUTHENTICATED;
use crate::{
    config::{GatewayConfig, KeysMode},
    errors::{Rejection, shown_name},
    transport::{host, proxies},
};

/// The sender of a request, as far as its connection and the proxies' headers tell.
#[derive(Clone, Copy, Debug)]
pub(super) enum Sender {
    /// The connection's peer, for itself.
    Direct(IpAddr),
    /// The client that a trusted proxy names.
    Forwarded(IpAddr),
    /// A proxy that is not trusted, or names no client.
    Proxy(IpAddr),
}

impl Sender {
    pub(super) fn of(peer: IpAddr, headers: &HeaderMap, config: &GatewayConfig) -> Self {
        match proxies::client(peer, headers, &config.trusted_proxies) {
            client if client != peer => Self::Forwarded(client),
            _ if proxies::is_direct(peer, headers, &config.trusted_proxies) => Self::Direct(peer),
            _ => Self::Proxy(peer),
        }
    }

    pub(super) const fn address(self) -> IpAddr {
        let (Self::Direct(address) | Self::Forwarded(address) | Self::Proxy(address)) = self;
        address
    }

    /// Checks that the sender needs no key.
    ///
    /// # Errors
    /// 401 if the settings require a key of it. 403 if it names a host that could be DNS rebinding.
    pub(super) fn admit(self, headers: &HeaderMap, config: &GatewayConfig) -> Result<(), Rejection> {
        let is_listed = |address| config.keyless_networks.iter().any(|network| network.contains(address));
        let is_admitted = match (config.keys, self) {
            (KeysMode::Optional, _) => true,
            (KeysMode::Remote, Self::Direct(address)) if address.to_canonical().is_loopback() => true,
            (_, Self::Direct(address) | Self::Forwarded(address)) => is_listed(address),
            (_, Self::Proxy(_)) => false,
        };
        if !is_admitted {
            return Err(self.missing_key(config.keys));
        }
        if !host::is_known(headers, &config.allowed_origins) {
            return Err(unknown_host(headers));
        }
        Ok(())
    }

    /// Returns the owner of what the sender stores. `name` is an API key that the cluster did not issue. It only
    /// distinguishes the programs at one address, since unrelated machines send the same placeholder.
    pub(super) fn owner(self, name: Option<&[u8]>, headers: &HeaderMap) -> Owner {
        // `localhost` resolves to either address.
        let address = match self.address().to_canonical() {
            IpAddr::V6(Ipv6Addr::LOCALHOST) => Ipv4Addr::LOCALHOST.into(),
            address => address,
        };
        let is_localhost = address == Ipv4Addr::LOCALHOST;
        let client = match self {
            Self::Direct(_) if is_localhost && name.is_none() => return Owner::Loopback,
            Self::Direct(_) => address.to_string(),
            Self::Forwarded(_) if !is_localhost => address.to_string(),
            // What a proxy claims can separate its clients, but never makes one of them a client elsewhere.
            Self::Forwarded(_) | Self::Proxy(_) => {
                let claimed = proxies::last_hop(headers).map(|claimed| claimed.to_string());
                format!("{address} for {}", claimed.unwrap_or_default())
            }
        };
        let mut hash = Context::new(&SHA256);
        for part in [client.as_bytes(), b"\n", name.unwrap_or_default()] {
            hash.update(part);
        }
        Owner::keyless(*hash.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }

    #[cold]
    fn missing_key(self, mode: KeysMode) -> Rejection {
        let place = match (mode, self) {
            (KeysMode::Remote, Self::Direct(_)) => "from another machine",
            (KeysMode::Remote, _) => "through a proxy",
            (KeysMode::Optional | KeysMode::Required, _) => "here",
        };
        let text = format!(
            "an API key is needed {place}: send one as X-Api-Key or as Authorization: Bearer; on the CA host, \
             `lineside keys create --name NAME` makes one"
        );
        Rejection::new(StatusCode::UNAUTHORIZED, UNAUTHENTICATED, text)
    }
}

#[cold]
fn unknown_host(headers: &HeaderMap) -> Rejection {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let text = format!(
        "the host name {:?} could be used for DNS rebinding: if it is this gateway's, list it in \
         gateway.allowed_origins. Or send an API key; on the CA host, `lineside keys create --name NAME` makes one",
        shown_name(host)
    );
    Fault::new(FaultCode::PermissionDenied, text).into()
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};
    use proptest::{option, prelude::*, sample::select};

    use super::*;

    const PROXY: &str = "10.0.0.10";
    const LISTED: &str = "10.9.0.4";

    /// A request: its peer, its forwarding header, and its unverified name.
    type Request = (&'static str, Option<(&'static str, &'static str)>, Option<&'static str>);

    fn requests() -> impl Strategy<Value = Request> {
        let addresses = || select(&["127.0.0.1", "::1", "::ffff:127.0.0.1", "10.0.0.8", LISTED, PROXY][..]);
        let header = select(&["x-forwarded-for", "x-forwarded-proto", "forwarded", "via", "x-real-ip"][..]);
        (addresses(), option::of((header, addresses())), option::of(select(&["a", "b"][..])))
    }

    fn config(keys: KeysMode, trusts_loopback: bool) -> GatewayConfig {
        let proxies = [PROXY].into_iter().chain(["127.0.0.1", "::1"].into_iter().filter(|_| trusts_loopback));
        GatewayConfig {
            keys,
            trusted_proxies: proxies.map(|proxy| proxy.parse().unwrap()).collect(),
            keyless_networks: vec!["10.9.0.0/16".parse().unwrap()],
            allowed_origins: vec!["https://vision.example.com".to_owned(), "vscode-webview://*".to_owned()],
            ..GatewayConfig::default()
        }
    }

    fn sender((peer, header, _): Request, config: &GatewayConfig) -> (Sender, HeaderMap) {
        let header =
            header.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let headers = HeaderMap::from_iter(header);
        (Sender::of(peer.parse().unwrap(), &headers, config), headers)
    }

    fn is_loopback(address: &str) -> bool {
        !address.starts_with("10.")
    }

    proptest! {
        #[test]
        fn a_request_is_admitted_as_the_manual_says(
            request in requests(),
            keys in select(&[KeysMode::Optional, KeysMode::Remote, KeysMode::Required][..]),
            trusts_loopback: bool,
            (host, is_known) in select(&[
                ("localhost:8080", true), ("10.0.0.7", true), ("[::1]:8080", true), ("press", true),
                ("press.plant.lan.", true), ("vision.example.com", true), ("www.example.com:8080", false),
                ("localhost.example.com", false), ("127.0.0.1.example.com", false), ("localhost@example.com", false),
            ][..]),
        ) {
            let (peer, header, _) = request;
            let is_proxy = peer == PROXY || trusts_loopback && is_loopback(peer);
            let is_direct = !is_proxy && header.is_none();
            let is_listed = is_direct && peer == LISTED || is_proxy && header == Some(("x-forwarded-for", LISTED));
            let is_local = is_direct && is_loopback(peer);
            let needs_key = !is_listed && (keys == KeysMode::Required || keys == KeysMode::Remote && !is_local);
            let expected = if needs_key { Some(401) } else { (!is_known).then_some(403) };

            let config = config(keys, trusts_loopback);
            let (sender, mut headers) = sender(request, &config);
            headers.insert(header::HOST, HeaderValue::from_static(host));
            prop_assert_eq!(sender.admit(&headers, &config).err().map(|error| error.status.as_u16()), expected);
        }

        #[test]
        fn no_header_makes_a_request_that_of_a_direct_client(first in requests(), second in requests()) {
            let config = config(KeysMode::Optional, false);
            let owner = |request: Request| {
                let (sender, headers) = sender(request, &config);
                sender.owner(request.2.map(str::as_bytes), &headers)
            };
            let client = |(peer, header, name): Request| {
                let address = match header {
                    None if peer != PROXY => if is_loopback(peer) { "localhost" } else { peer },
                    Some(("x-forwarded-for", client)) if peer == PROXY && client != PROXY && !is_loopback(client) => client,
                    _ => return None,
                };
                Some((address, name))
            };
            if client(first).is_some() {
                prop_assert_eq!(owner(first) == owner(second), client(first) == client(second));
            }
            prop_assert_eq!(owner(first) == Owner::Loopback, client(first) == Some(("localhost", None)));
        }
    }

    #[test]
    fn the_clients_of_a_proxy_that_is_not_trusted_are_still_apart() {
        let owner = |client| {
            let (sender, headers) =
                sender(("127.0.0.1", Some(("x-forwarded-for", client)), None), &GatewayConfig::default());
            sender.owner(None, &headers)
        };
        assert_ne!(owner("10.0.0.8"), owner("10.0.0.9"));
        assert_eq!(owner("10.0.0.8"), owner("10.0.0.9, 10.0.0.8:4711"));
    }
}
