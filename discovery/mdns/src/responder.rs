//! Advertises this member by mDNS and browses for peers.
//!
//! Seeds and the member file work without mDNS, so no error here is fatal: a failed daemon is restarted later. The
//! daemon has its own thread and sockets.

use std::{net::SocketAddr, time::Duration};

use lineside_wire::{ClusterId, MemberState, NodeId};
use mdns_sd::{DaemonEvent, Error, Receiver, ResolvedService, ServiceDaemon, ServiceEvent, ServiceInfo};
use tokio::time::{Instant, sleep_until, timeout};

use crate::{
    MdnsConfig,
    browser::{self, Networks},
    hint::{self, HintKind, SERVICE},
};

/// Delay before restarting a failed daemon.
const RESTART_DELAY: Duration = Duration::from_secs(30);

/// Time for a departed member to confirm its record before it is flushed.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for withdrawing our record and stopping the daemon.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);

/// A received record, or a change in the daemon's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MdnsEvent {
    /// A member of our cluster may be at these addresses.
    #[expect(missing_docs, reason = "the variant's text names them")]
    Hint { node: NodeId, addresses: Vec<SocketAddr> },
    /// A member's record expired or was withdrawn.
    HintRemoved(NodeId),
    /// A record with our node id. `addresses` holds those that are not ours, which may belong to a duplicate.
    #[expect(missing_docs, reason = "the variant's text names them")]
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
pub struct Mdns {
    config: MdnsConfig,
    cluster: ClusterId,
    own: NodeId,
    /// The advertised addresses. Never empty, and all have the same port.
    addresses: Vec<SocketAddr>,
    name: String,
    /// The address of this member's gateway.
    http: Option<SocketAddr>,
    state: State,
    warned: bool,
    networks: Networks,
}

impl Mdns {
    /// Announces this member, and begins to browse.
    #[must_use]
    pub fn start(config: MdnsConfig, cluster: ClusterId, own: &MemberState) -> Self {
        let mut mdns = Self {
            config,
            cluster,
            own: own.node,
            addresses: own.all_addresses().collect(),
            name: own.name.clone(),
            http: own.http,
            state: State::Stopped,
            warned: false,
            networks: Networks::new(config),
        };
        mdns.start_daemon();
        mdns
    }

    /// Whether the daemon works.
    #[must_use]
    pub const fn is_running(&self) -> bool {
        matches!(self.state, State::Running(_))
    }

    /// Waits for the next event. Cancel-safe.
    pub async fn next(&mut self) -> MdnsEvent {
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
    pub fn announce(&mut self, own: &MemberState) {
        if own.all_addresses().ne(self.addresses.iter().copied()) || own.http != self.http {
            (self.addresses, self.http) = (own.all_addresses().collect(), own.http);
            self.register();
        }
    }

    fn register(&mut self) {
        let announced = match &self.state {
            State::Running(running) => self.register_at(&running.daemon),
            State::Failed(_) | State::Backoff { .. } | State::Stopped => Ok(()),
        };
        if let Err(error) = announced {
            self.state = State::Failed(error.to_string());
        }
    }

    /// Reconfirms a departed member's record. A killed member sends no goodbye, so its record would stay cached for two
    /// minutes.
    pub fn verify(&self, node: NodeId) {
        if let State::Running(running) = &self.state
            && let Err(error) = running.daemon.verify(hint::fullname(node), VERIFY_TIMEOUT)
        {
            tracing::debug!(%node, %error, "failed to verify a departed member's mDNS record");
        }
    }

    /// Withdraws our record and stops the daemon.
    pub async fn leave(&mut self) {
        let State::Running(running) = std::mem::replace(&mut self.state, State::Stopped) else { return };
        let goodbye = async {
            let http =
                self.http_service().and_then(Result::ok).map(|service| service.get_fullname().to_owned());
            for name in http.into_iter().chain([hint::fullname(self.own)]) {
                if let Ok(done) = running.daemon.unregister(&name) {
                    let _ = done.recv_async().await;
                }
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
        let daemon = browser::daemon(self.config)?;
        let monitor = daemon.monitor()?;
        self.register_at(&daemon)?;
        let events = daemon.browse(SERVICE)?;
        Ok(Daemon { daemon, events, monitor: Some(monitor) })
    }

    fn register_at(&self, daemon: &ServiceDaemon) -> Result<(), Error> {
        daemon.register(self.service()?)?;
        self.http_service().transpose()?.map_or(Ok(()), |service| daemon.register(service))
    }

    /// Builds the record by which standard browsers list a gateway, unless only this machine can call it.
    fn http_service(&self) -> Option<Result<ServiceInfo, Error>> {
        let http = self.http.filter(|http| http.ip().is_loopback() == self.config.loopback)?;
        let (name, host) =
            (hint::http_instance(&self.name, self.own), format!("lineside-{}.local.", self.own.short()));
        let properties =
            [("path", "/".to_owned()), ("product", "lineside".to_owned()), ("c", self.cluster.short())];
        Some(ServiceInfo::new(hint::HTTP_SERVICE, &name, &host, http.ip(), http.port(), &properties[..]))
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
        let record = browser::record_of(service);
        match hint::classify(&record, self.cluster, self.own) {
            HintKind::Foreign => {
                let is_other = record.cluster.is_some_and(|cluster| cluster != self.cluster.short());
                let node = hint::parse_node(record.fullname).filter(|_| is_other);
                MdnsEvent::Foreign(node.zip(self.networks.addresses_of(service).first().copied()))
            }
            HintKind::Invalid => MdnsEvent::Invalid,
            HintKind::Own => {
                let mut addresses = self.networks.addresses_of(service);
                addresses.retain(|address| !self.addresses.contains(address));
                MdnsEvent::OwnRecord { addresses }
            }
            HintKind::Member(node) => {
                let addresses = self.networks.addresses_of(service);
                if addresses.is_empty() { MdnsEvent::Invalid } else { MdnsEvent::Hint { node, addresses } }
            }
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

#[cfg(test)]
mod tests;
