//! Advertises this member by mDNS and browses for peers.
//!
//! Seeds and the member file work without mDNS, so no error here is fatal: a failed daemon is restarted later. The
//! daemon has its own thread and sockets.

use std::{net::SocketAddr, time::Duration};

use lineside_wire::{ClusterId, MemberState, NodeId};
use mdns_sd::{
    DaemonEvent, Error, IfKind, IfPredicate, Receiver, ResolvedService, ScopedIp, ServiceDaemon,
    ServiceEvent, ServiceInfo,
};
use tokio::time::{Instant, sleep_until, timeout};

use crate::hint::{self, HintKind, Network, SERVICE, ServiceRecord};

/// Delay before restarting a failed daemon.
const RESTART_DELAY: Duration = Duration::from_secs(30);

/// Time for a departed member to confirm its record before it is flushed.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for withdrawing our record and stopping the daemon.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the list of local subnets is cached.
const NETWORKS_TTL: Duration = Duration::from_secs(5);

/// The mDNS options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MdnsConfig {
    /// Restricts mDNS to the loopback interface and its addresses, for several members on one machine.
    pub loopback: bool,
}

/// A received record, or a change in the daemon's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MdnsEvent {
    /// A member of our cluster may be at these addresses.
    Hint { node: NodeId, addresses: Vec<SocketAddr> },
    /// A member's record expired or was withdrawn.
    HintRemoved(NodeId),
    /// A record with our node id. `addresses` holds those that are not ours, which may belong to a duplicate.
    OwnRecord { addresses: Vec<SocketAddr> },
    /// A record of another cluster or version, with its member and that member's address if they are valid.
    Foreign(Option<(NodeId, SocketAddr)>),
    /// A record that is malformed, inconsistent or without an on-link address.
    Invalid,
    /// The daemon failed to start or stopped.
    Failed,
}

/// A running daemon and its channels.
struct Daemon {
    daemon: ServiceDaemon,
    events: Receiver<ServiceEvent>,
    monitor: Option<Receiver<DaemonEvent>>,
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // The daemon's thread would outlive its last handle.
        drop(self.daemon.shutdown());
    }
}

enum State {
    Running(Daemon),
    /// A failure that [`Mdns::next`] has yet to report.
    Failed(String),
    Backoff {
        until: Instant,
    },
    Stopped,
}

/// The mDNS responder and browser.
pub(crate) struct Mdns {
    config: MdnsConfig,
    cluster: ClusterId,
    own: NodeId,
    /// The advertised addresses. Never empty, and all have the same port.
    addresses: Vec<SocketAddr>,
    state: State,
    warned: bool,
    networks: Vec<Network>,
    networks_read: Option<Instant>,
}

impl Mdns {
    pub(crate) fn start(config: MdnsConfig, cluster: ClusterId, own: &MemberState) -> Self {
        let mut mdns = Self {
            config,
            cluster,
            own: own.node,
            addresses: own.all_addresses().collect(),
            state: State::Stopped,
            warned: false,
            networks: Vec::new(),
            networks_read: None,
        };
        mdns.start_daemon();
        mdns
    }

    pub(crate) fn is_running(&self) -> bool {
        matches!(self.state, State::Running(_))
    }

    /// Waits for the next event. Cancel-safe.
    pub(crate) async fn next(&mut self) -> MdnsEvent {
        loop {
            match &mut self.state {
                State::Running(running) => match running.next().await {
                    BrowseResult::Event(event) => {
                        if let Some(event) = self.on_service_event(&event) {
                            return event;
                        }
                    }
                    // The daemon announces a service only on the interfaces that existed at its registration.
                    BrowseResult::NewInterface => self.register(),
                    BrowseResult::Flooded => {
                        let reason = "too many mDNS records arrived; discovery restarts shortly";
                        self.state = State::Failed(reason.to_owned());
                    }
                },
                State::Failed(reason) => {
                    let reason = std::mem::take(reason);
                    self.state = State::Backoff { until: Instant::now() + RESTART_DELAY };
                    self.warn(&reason);
                    return MdnsEvent::Failed;
                }
                State::Backoff { until } => {
                    sleep_until(*until).await;
                    self.start_daemon();
                }
                State::Stopped => std::future::pending().await,
            }
        }
    }

    /// Updates the advertised addresses.
    pub(crate) fn announce(&mut self, own: &MemberState) {
        if own.all_addresses().ne(self.addresses.iter().copied()) {
            self.addresses = own.all_addresses().collect();
            self.register();
        }
    }

    fn register(&mut self) {
        let announced = match &self.state {
            State::Running(running) => self.service().and_then(|service| running.daemon.register(service)),
            State::Failed(_) | State::Backoff { .. } | State::Stopped => Ok(()),
        };
        if let Err(error) = announced {
            self.state = State::Failed(error.to_string());
        }
    }

    /// Reconfirms a departed member's record. A killed member sends no goodbye, so its record would stay cached for two
    /// minutes.
    pub(crate) fn verify(&self, node: NodeId) {
        if let State::Running(running) = &self.state
            && let Err(error) = running.daemon.verify(hint::fullname(node), VERIFY_TIMEOUT)
        {
            tracing::debug!(%node, %error, "failed to verify a departed member's mDNS record");
        }
    }

    /// Withdraws our record and stops the daemon.
    pub(crate) async fn leave(&mut self) {
        let State::Running(running) = std::mem::replace(&mut self.state, State::Stopped) else { return };
        let goodbye = async {
            if let Ok(done) = running.daemon.unregister(&hint::fullname(self.own)) {
                let _ = done.recv_async().await;
            }
            if let Ok(done) = running.daemon.shutdown() {
                let _ = done.recv_async().await;
            }
        };
        if timeout(GOODBYE_TIMEOUT, goodbye).await.is_err() {
            tracing::debug!("timed out stopping the mDNS daemon");
        }
    }

    fn start_daemon(&mut self) {
        self.state = match self.try_start_daemon() {
            Ok(running) => State::Running(running),
            Err(error) => State::Failed(error.to_string()),
        };
    }

    fn try_start_daemon(&self) -> Result<Daemon, Error> {
        let daemon = ServiceDaemon::new()?;
        let loopback = self.config.loopback;
        let unusable = IfPredicate::new(move |interface| {
            !hint::is_usable(&interface.name, interface.is_loopback(), loopback)
        });
        daemon.disable_interface(IfKind::Predicate(unusable))?;
        let monitor = daemon.monitor()?;
        daemon.register(self.service()?)?;
        let events = daemon.browse(SERVICE)?;
        Ok(Daemon { daemon, events, monitor: Some(monitor) })
    }

    /// Builds our service record. On each interface, the daemon announces only the addresses of that network.
    fn service(&self) -> Result<ServiceInfo, Error> {
        let host = format!("lineside-{}.local.", self.own);
        let properties = hint::properties(self.cluster, self.own);
        let name = self.own.to_string();
        let ips: Vec<_> = self.addresses.iter().map(SocketAddr::ip).collect();
        let port = self.addresses.first().map_or(0, SocketAddr::port);
        ServiceInfo::new(SERVICE, &name, &host, &ips[..], port, &properties[..])
    }

    fn warn(&mut self, reason: &str) {
        if self.warned {
            tracing::debug!(%reason, "mDNS still does not work");
        } else {
            self.warned = true;
            tracing::warn!(
                %reason,
                "mDNS does not work here: only seeds and the saved member list are used for discovery"
            );
        }
    }

    fn on_service_event(&mut self, event: &ServiceEvent) -> Option<MdnsEvent> {
        match event {
            ServiceEvent::ServiceResolved(service) => Some(self.on_resolved(service)),
            ServiceEvent::ServiceRemoved(_, fullname) => {
                hint::parse_node(fullname).filter(|node| *node != self.own).map(MdnsEvent::HintRemoved)
            }
            // Search progress and unresolved services need no action.
            _ => None,
        }
    }

    fn on_resolved(&mut self, service: &ResolvedService) -> MdnsEvent {
        let record = ServiceRecord {
            fullname: &service.fullname,
            txtvers: service.get_property_val_str("txtvers"),
            cluster: service.get_property_val_str("c"),
            node: service.get_property_val_str("n"),
            protocol: service.get_property_val_str("v"),
        };
        match hint::classify(&record, self.cluster, self.own) {
            HintKind::Foreign => {
                let is_other = record.cluster.is_some_and(|cluster| cluster != self.cluster.short());
                let node = hint::parse_node(record.fullname).filter(|_| is_other);
                MdnsEvent::Foreign(node.zip(self.addresses_of(service).first().copied()))
            }
            HintKind::Invalid => MdnsEvent::Invalid,
            HintKind::Own => {
                let mut addresses = self.addresses_of(service);
                addresses.retain(|address| !self.addresses.contains(address));
                MdnsEvent::OwnRecord { addresses }
            }
            HintKind::Member(node) => {
                let addresses = self.addresses_of(service);
                if addresses.is_empty() { MdnsEvent::Invalid } else { MdnsEvent::Hint { node, addresses } }
            }
        }
    }

    fn addresses_of(&mut self, service: &ResolvedService) -> Vec<SocketAddr> {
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

enum BrowseResult {
    Event(ServiceEvent),
    NewInterface,
    /// The daemon holds so many records that it hides new members, for up to 75 minutes. Any host can cause that.
    Flooded,
}

impl Daemon {
    async fn next(&mut self) -> BrowseResult {
        loop {
            let monitor = async {
                match &self.monitor {
                    Some(monitor) => monitor.recv_async().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                event = self.events.recv_async() => return match event {
                    // The daemon closes a subscription with 1,000 unread events. Subscribing again would not help: it
                    // replays the cache, and overflows in the same way.
                    Ok(ServiceEvent::CacheFull(_)) | Err(_) => BrowseResult::Flooded,
                    Ok(event) => BrowseResult::Event(event),
                },
                event = monitor => match event {
                    Ok(DaemonEvent::IpAdd(_)) => return BrowseResult::NewInterface,
                    Ok(event) => log_daemon_event(&event),
                    Err(_) => self.monitor = None,
                },
            }
        }
    }
}

fn log_daemon_event(event: &DaemonEvent) {
    match event {
        DaemonEvent::Error(error) => tracing::debug!(%error, "mDNS daemon error"),
        DaemonEvent::NameChange(change) => tracing::warn!(
            was = %change.original,
            is = %change.new_name,
            "another host announces this member's name by mDNS: two machines may have one node id"
        ),
        _ => {}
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

#[cfg(test)]
mod tests;
