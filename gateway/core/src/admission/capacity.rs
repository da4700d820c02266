//! Limits the concurrent requests and connections of a gateway.

use std::{
    collections::{HashMap, hash_map::RandomState},
    hash::BuildHasher as _,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use arc_swap::ArcSwap;
use lineside_wire::{Fault, FaultCode, Priority};
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;

use super::{
    auth::KeyRing,
    limit::{Client, ClientKey, Overload, Shares, address_key, network_key},
    rejections::RejectionCounters,
};
use crate::{config::LiveConfig, errors::with_jitter};

/// Retry-After while all permits are taken: most requests take less, so some are free by then.
const OVERLOAD_RETRY_MS: u64 = 500;

/// Permits beyond `in_flight_max` for the models in `line_models`.
const LINE_PERMITS: usize = 16;

/// Clients of high priority have further permits: one for so many of `in_flight_max`.
const HIGH_PERMITS_DIVISOR: usize = 4;

/// The open requests and connections, for the metrics.
#[derive(Clone, Default)]
pub struct CapacityGauges {
    pub in_flight: Gauge,
    pub connections: Gauge,
}

/// Hands out permits for requests and connections.
pub struct Capacity {
    config: LiveConfig,
    in_flight: Shares,
    /// How many of the [`LINE_PERMITS`] are in use.
    line_in_flight: AtomicUsize,
    /// The permits that clients of high priority get when they are denied an ordinary one.
    high_in_flight: Shares,
    keys: Arc<ArcSwap<KeyRing>>,
    connections: AtomicUsize,
    /// Connections by address: at most one entry per connection. Locked when one opens or closes.
    by_address: Mutex<HashMap<u128, usize>>,
    /// Random per process, so that clients cannot choose which share they use.
    secret: RandomState,
    gauges: CapacityGauges,
    rejections: Arc<RejectionCounters>,
}

impl Capacity {
    pub(crate) fn new(
        config: LiveConfig,
        keys: Arc<ArcSwap<KeyRing>>,
        gauges: CapacityGauges,
        rejections: Arc<RejectionCounters>,
    ) -> Arc<Self> {
        let in_flight = Shares::new(config.get().in_flight_max);
        Arc::new(Self {
            high_in_flight: Shares::new(config.get().in_flight_max.div_ceil(HIGH_PERMITS_DIVISOR)),
            keys,
            config,
            in_flight,
            line_in_flight: AtomicUsize::new(0),
            connections: AtomicUsize::new(0),
            by_address: Mutex::default(),
            secret: RandomState::new(),
            gauges,
            rejections,
        })
    }

    /// Takes a permit for one request of this client.
    ///
    /// # Errors
    /// `BUSY`, without waiting, if no permit is available.
    pub fn enter(self: &Arc<Self>, client: ClientKey) -> Result<Permit, Fault> {
        self.enter_for(client, || None)
    }

    /// Like [`Self::enter`], for a request whose `model` may have line priority. The model is looked up only when no
    /// ordinary permit is left.
    pub(crate) fn enter_for<'a>(
        self: &Arc<Self>,
        client: ClientKey,
        model: impl FnOnce() -> Option<&'a str>,
    ) -> Result<Permit, Fault> {
        let share = self.share_key(client);
        let kind = match self.in_flight.try_acquire(share) {
            Ok(()) => PermitKind::Ordinary(share),
            Err(_) if self.is_line(model()) && take(&self.line_in_flight, LINE_PERMITS) => PermitKind::Line,
            Err(_) if self.is_high(client) && self.high_in_flight.try_acquire(share).is_ok() => {
                PermitKind::High(share)
            }
            Err(overload) => return Err(self.overload(overload)),
        };
        self.gauges.in_flight.inc();
        Ok(Permit { capacity: Arc::clone(self), kind })
    }

    fn is_high(&self, client: ClientKey) -> bool {
        self.keys.load().priority(client) == Priority::High
    }

    /// Whether the settings give this model line priority.
    pub(crate) fn is_line(&self, model: Option<&str>) -> bool {
        model.is_some_and(|model| self.config.get().line_models.iter().any(|name| name == model))
    }

    fn release(&self, kind: PermitKind) {
        match kind {
            PermitKind::Ordinary(client) => self.in_flight.release(client),
            PermitKind::High(client) => self.high_in_flight.release(client),
            PermitKind::Line => _ = self.line_in_flight.fetch_sub(1, Ordering::Relaxed),
        }
        self.gauges.in_flight.dec();
    }

    /// Checks that a permit is available, so that no body is read in vain. Takes none, so a slow body blocks no other
    /// request.
    pub fn has_room(&self, client: ClientKey) -> Result<(), Fault> {
        self.has_room_for(client, || None)
    }

    /// Like [`Self::has_room`], for a request whose `model` may have line priority.
    pub(crate) fn has_room_for<'a>(
        &self,
        client: ClientKey,
        model: impl FnOnce() -> Option<&'a str>,
    ) -> Result<(), Fault> {
        if self.in_flight.is_uncontended() || self.is_line(model()) {
            return Ok(());
        }
        let share = self.share_key(client);
        match self.in_flight.has_room(share) {
            Err(_) if self.is_high(client) && self.high_in_flight.has_room(share).is_ok() => Ok(()),
            room => room.map_err(|overload| self.overload(overload)),
        }
    }

    /// The client whose share of the permits a request uses. An unverified client also counts for its network.
    fn share_key(&self, client: ClientKey) -> Client {
        let own = self.secret.hash_one(client);
        let group = match client {
            ClientKey::Address(address) if network_key(address) == address => own,
            ClientKey::Name { address, .. } | ClientKey::Address(address) => {
                self.secret.hash_one(ClientKey::Address(network_key(address)))
            }
            _ => own,
        };
        Client::of(own, group)
    }

    fn overload(&self, overload: Overload) -> Fault {
        self.rejections.overload(overload);
        let max = self.config.get().in_flight_max;
        let text = match overload {
            Overload::Full => {
                format!(
                    "the gateway is at its limit of {max} concurrent requests (in_flight_max); try again \
                     shortly"
                )
            }
            Overload::Share(own) => format!(
                "the gateway has {own} requests of yours in flight, and reserves the rest of its {max} slots \
                 (in_flight_max) for other clients; wait for responses before you send more"
            ),
        };
        Fault::new(FaultCode::Busy, text).retry_after_ms(with_jitter(OVERLOAD_RETRY_MS, rand::random()))
    }

    /// Takes a permit for one connection from this address.
    ///
    /// # Errors
    /// A connection limit is reached. The message names the setting.
    pub fn connect(self: &Arc<Self>, from: IpAddr) -> Result<Connection, &'static str> {
        let from = address_key(from);
        let mut by_address = self.by_address.lock();
        let of_address = by_address.get(&from).copied().unwrap_or_default();
        let config = self.config.get();
        if config.connections_per_address_max <= of_address {
            return Err("your address has reached its connection limit (connections_per_address_max)");
        }
        if !take(&self.connections, config.connections_max) {
            return Err("the gateway has reached its connection limit (connections_max)");
        }
        by_address.insert(from, of_address + 1);
        self.gauges.connections.inc();
        Ok(Connection { capacity: Arc::clone(self), from: Some(from) })
    }

    /// Returns a permit beyond the limits, for a health check. The caller bounds their number and duration.
    pub fn connect_probe(self: &Arc<Self>) -> Connection {
        Connection { capacity: Arc::clone(self), from: None }
    }

    fn disconnect(&self, from: u128) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
        self.gauges.connections.dec();
        let mut by_address = self.by_address.lock();
        if let Some(count) = by_address.get_mut(&from) {
            *count -= 1;
            if *count == 0 {
                by_address.remove(&from);
            }
        }
    }
}

fn take(taken: &AtomicUsize, max: usize) -> bool {
    let add = |count: usize| (count < max).then_some(count + 1);
    taken.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
}

/// One of the gateway's `in_flight_max` requests, released when dropped.
pub struct Permit {
    capacity: Arc<Capacity>,
    kind: PermitKind,
}

#[derive(Clone, Copy)]
enum PermitKind {
    Ordinary(Client),
    High(Client),
    /// One of the [`LINE_PERMITS`].
    Line,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.capacity.release(self.kind);
    }
}

/// The permit for one connection, released when dropped.
pub struct Connection {
    capacity: Arc<Capacity>,
    /// The client's address key, or `None` if the connection is not counted.
    from: Option<u128>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(from) = self.from {
            self.capacity.disconnect(from);
        }
    }
}
