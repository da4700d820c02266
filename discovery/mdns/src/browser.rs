//! Reads the records that a daemon has resolved, and asks the network once for the members of a cluster.

use std::{net::SocketAddr, time::Duration};

use lineside_wire::{ClusterId, NodeId};
use mdns_sd::{Error, IfKind, IfPredicate, ResolvedService, ScopedIp, ServiceDaemon, ServiceEvent};
use tokio::time::{Instant, timeout_at};

use crate::{
    MdnsConfig,
    hint::{self, HintKind, Network, SERVICE, ServiceRecord},
};

/// How long [`find`] listens. It covers the second query, which follows a second after the first.
const FIND_TIME: Duration = Duration::from_millis(1500);

/// The most addresses that [`find`] returns, so that forged records do not cause a network scan.
const FOUND_MAX: usize = 64;

/// How long the list of local subnets is cached.
const NETWORKS_TTL: Duration = Duration::from_secs(5);

/// Returns the addresses at which members of `cluster` are announced, for the client `own`. None if mDNS does not work.
pub async fn find(config: MdnsConfig, cluster: ClusterId, own: NodeId) -> Vec<SocketAddr> {
    /// The daemon's thread would outlive its last handle.
    struct Stop(ServiceDaemon);
    impl Drop for Stop {
        fn drop(&mut self) {
            drop(self.0.shutdown());
        }
    }
    let started = daemon(config).map(Stop).and_then(|daemon| Ok((daemon.0.browse(SERVICE)?, daemon)));
    let Ok((events, _daemon)) =
        started.inspect_err(|error| tracing::debug!(%error, "mDNS does not work here"))
    else {
        return Vec::new();
    };
    let (mut found, mut networks, until) = (Vec::new(), Networks::new(config), Instant::now() + FIND_TIME);
    while let Ok(Ok(event)) = timeout_at(until, events.recv_async()).await
        && found.len() < FOUND_MAX
    {
        if let ServiceEvent::ServiceResolved(service) = event
            && let HintKind::Member(_) = hint::classify(&record_of(&service), cluster, own)
        {
            found.extend(networks.addresses_of(&service));
        }
    }
    found.truncate(FOUND_MAX);
    found
}

/// Starts a daemon on the interfaces that reach other members.
pub(crate) fn daemon(MdnsConfig { loopback }: MdnsConfig) -> Result<ServiceDaemon, Error> {
    let daemon = ServiceDaemon::new()?;
    let unusable = IfPredicate::new(move |interface| {
        !hint::is_usable(&interface.name, interface.is_loopback(), loopback)
    });
    daemon.disable_interface(IfKind::Predicate(unusable))?;
    Ok(daemon)
}

pub(crate) fn record_of(service: &ResolvedService) -> ServiceRecord<'_> {
    ServiceRecord {
        fullname: &service.fullname,
        txtvers: service.get_property_val_str("txtvers"),
        cluster: service.get_property_val_str("c"),
        node: service.get_property_val_str("n"),
        protocol: service.get_property_val_str("v"),
    }
}

/// The subnets of this machine.
pub(crate) struct Networks {
    config: MdnsConfig,
    networks: Vec<Network>,
    networks_read: Option<Instant>,
}

impl Networks {
    pub(crate) const fn new(config: MdnsConfig) -> Self {
        Self { config, networks: Vec::new(), networks_read: None }
    }

    /// Returns the addresses of a service that are in one of the subnets.
    pub(crate) fn addresses_of(&mut self, service: &ResolvedService) -> Vec<SocketAddr> {
        self.refresh_networks(Instant::now());
        let advertised = service.addresses.iter().map(|ip| (ip.to_ip_addr(), interface_of(ip)));
        hint::on_link_addresses(advertised, service.port, self.config.loopback, &self.networks)
    }

    /// Rereads the local subnets if the cached list has expired.
    fn refresh_networks(&mut self, now: Instant) {
        if self.config.loopback || self.networks_read.is_some_and(|read| now < read + NETWORKS_TTL) {
            return;
        }
        self.networks_read = Some(now);
        match if_addrs::get_if_addrs() {
            Ok(interfaces) => {
                let usable =
                    interfaces.into_iter().filter(|i| hint::is_usable(&i.name, i.is_loopback(), false));
                self.networks = usable.map(|i| network_of(&i.addr)).collect();
            }
            Err(error) => tracing::debug!(%error, "failed to list network interfaces"),
        }
    }
}

fn interface_of(ip: &ScopedIp) -> u32 {
    match ip {
        ScopedIp::V6(ip) => ip.scope_id().index,
        _ => 0,
    }
}

fn network_of(address: &if_addrs::IfAddr) -> Network {
    match address {
        if_addrs::IfAddr::V4(v4) => Network { ip: v4.ip.into(), prefix: v4.prefixlen },
        if_addrs::IfAddr::V6(v6) => Network { ip: v6.ip.into(), prefix: v6.prefixlen },
    }
}
