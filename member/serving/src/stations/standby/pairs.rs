//! Drives this member's side of each pair: polls the other member, and passes the decisions to the station.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_member_config::Config;
use lineside_member_control::cluster::address::{has_carrier, lacks_carrier};
use lineside_station::{Counts, PairStatus, StationConfig, StationHandle, TriggerConfig};
use lineside_wire::{ModelName, ModelVersion, time::unix_ms, wall_clock};
use parking_lot::MutexGuard;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::{
    PairError,
    confirmation::Running,
    hash::Hasher,
    heartbeat::{Condition, Heartbeat, Order},
    isolation::Connectivity,
    sources::pins,
    takeover::{INTERVAL, Mode, Takeover},
    virtual_ip,
};
use crate::stations::{Directory, metrics::Tally};

/// How long after its last request a PLC counts as using a Modbus server. An open connection proves nothing, since it
/// remains after the virtual IP has moved.
const PLC_SILENCE_MAX: Duration = Duration::from_secs(2);

/// The maximum length of a problem in a heartbeat, in characters. The text can quote a camera.
const PROBLEM_CHARS_MAX: usize = 200;

/// This member's side of a station with a standby. It survives the station's restart for new settings.
pub(crate) struct Pair {
    pub(super) takeover: Takeover,
    pub(super) handle: StationHandle,
    tally: Arc<Tally>,
    hasher: Hasher,
    pub(super) running: Running,
    /// Whether this member knows of a push that it does not run.
    pub(super) is_behind: bool,
    pub(super) warnings: Vec<String>,
    pub(crate) cannot_record: bool,
    /// The local address at which the peer was last in contact, and whether that interface has lost its carrier.
    link: Option<(IpAddr, bool)>,
}

impl Pair {
    /// Whether this state remains valid under `config`, which is this member's side of the station's settings.
    fn fits(&self, config: &StationConfig) -> bool {
        config.members().eq(self.takeover.names.iter().map(String::as_str))
            && mode(config) == self.takeover.mode()
    }

    /// Returns why this member must judge no part, even if its PLC triggers one.
    pub(crate) fn veto(&self) -> Option<String> {
        self.takeover.veto()
    }

    fn check_link(&mut self, own: IpAddr) {
        if self.takeover.mode() == Mode::Plc {
            return;
        }
        // A member whose cable is pulled moves to another network interface, if it has one.
        let may_move = self.link.is_none() || self.takeover.peer().is_some();
        self.link = if may_move && has_carrier(own) {
            Some((own, false))
        } else if self.link.is_none() {
            // The member started without its cable, or advertises an address that is on no interface.
            lacks_carrier(own).then_some((own, true))
        } else {
            self.link.map(|(ip, _)| (ip, !has_carrier(ip)))
        };
    }
}

impl Directory {
    /// Locks the pairs. Lock order: a caller that also needs the stations' lock takes that first.
    pub(crate) fn pairs(&self) -> MutexGuard<'_, BTreeMap<String, Pair>> {
        self.pairs.lock()
    }

    /// Drops the pairs that `wanted` no longer has, or whose members or mode have changed.
    pub(crate) fn keep_pairs(&self, wanted: &[StationConfig]) {
        self.pairs()
            .retain(|name, pair| wanted.iter().any(|config| config.name == *name && pair.fits(config)));
    }

    /// Registers a station that has just started, if it has a standby.
    pub(crate) fn add_pair(&self, handle: StationHandle, tally: Arc<Tally>) {
        let config = handle.config();
        let Some(other) = config.standby.clone() else { return };
        let (name, names) = (config.name.clone(), [config.member.clone(), other]);
        let mut pairs = self.pairs();
        let mut pair = if let Some(before) = pairs.remove(&name) {
            Pair { handle, tally, ..before }
        } else {
            let stored = self.store().loaded.remove(&name).filter(|stored| stored.members == names);
            let takeover = Takeover::new(mode(&config), names, stored.unwrap_or_default(), Instant::now());
            let (hasher, running, warnings) = Default::default();
            Pair {
                takeover,
                handle,
                tally,
                hasher,
                running,
                warnings,
                is_behind: false,
                cannot_record: false,
                link: None,
            }
        };
        pair.check_link(self.local.state().address.ip());
        self.step(&mut pair);
        pairs.insert(name, pair);
    }

    /// Returns the hash that a station will have on this member under the `next` settings, or 0 if it has none.
    pub(crate) fn next_hash(&self, next: &Config, name: &str) -> u32 {
        let Some(station) = next.stations.iter().find(|station| station.name == name) else { return 0 };
        Hasher::default()
            .update(next.judging(station), true, |model| self.fingerprints(station, model))
            .0
            .unwrap_or(0)
    }

    /// Applies `order`, if any, and returns this member's heartbeat.
    pub(crate) fn heartbeat_here(&self, station: &str, order: Option<Order>) -> Option<Heartbeat> {
        let rank =
            if self.virtual_ip(|address| address.may_hold(Instant::now())) { self.address_rank() } else { 0 };
        let mut pairs = self.pairs();
        let pair = pairs.get_mut(station)?;
        self.step(pair);
        if let Some(order) = order {
            tracing::info!(station, ?order, "an operator switches a station");
            pair.takeover.order(order, Instant::now());
            self.step(pair);
        }
        Some(Heartbeat { address_rank: rank, ..pair.takeover.own.clone() })
    }

    /// Polls the peer of each pair, with at most one poll in flight per pair. Never returns.
    pub(crate) async fn exchange_heartbeats(&self) {
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut polls, mut polled) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let response = tokio::select! {
                _ = ticks.tick() => None,
                Some(response) = polls.next() => Some(response),
            };
            let mut pairs = self.pairs();
            let Some(response) = response else {
                for (name, pair) in &mut *pairs {
                    pair.check_link(self.local.state().address.ip());
                    self.step(pair);
                    if polled.insert(name.clone()) {
                        polls.push(self.poll(name.clone(), pair.takeover.names[1].clone()));
                    }
                }
                continue;
            };
            let Poll { station, sent_at, beat } = response;
            polled.remove(&station);
            if let (Some(pair), Some(beat)) = (pairs.get_mut(&station), beat) {
                pair.takeover.record_response(beat, sent_at, Instant::now());
                self.step(pair);
            }
        }
    }

    async fn poll(&self, station: String, member: String) -> Poll {
        let sent_at = Instant::now();
        // One member can be named twice, by its name and by its id.
        let beat =
            if self.is_here(&member) { None } else { self.heartbeat_of(&member, &station, None).await };
        Poll { station, sent_at, beat }
    }

    fn step(&self, pair: &mut Pair) {
        let Pair { takeover, handle, tally, hasher, .. } = pair;
        let (config, own, status, now) = (self.config(), handle.config(), handle.status(), Instant::now());
        let (judging, is_loading) = (config.judging(&own), !self.local.is_loaded());
        let (revision, in_use) = self.revision(&config, &own, &judging);
        let (hash, of_models) = hasher.update(judging, is_loading, |model| self.fingerprints(&own, model));
        (pair.is_behind, pair.running) = (self.is_behind(&in_use), in_use);
        let unsaved = self
            .store()
            .failure
            .as_ref()
            .map(|why| format!("{} cannot store the pair's state: {why}", own.member));
        let write_error = self.store().write_error();
        pair.warnings = unsaved.into_iter().chain(virtual_ip::address_warning(&config, &own)).collect();
        if let Some((hash, read)) = handle.peer_hash(takeover.needs_peer_hash()) {
            takeover.see_peer_hash(hash, read);
        }
        let running =
            handle.pair().filter(|side| side.has_changed().is_ok()).map(|side| side.borrow().clone());
        let PairStatus { is_active, problem, cause } = running.unwrap_or_else(|| PairStatus {
            is_active: false,
            problem: Some("it is restarting".to_owned()),
            cause: None,
        });
        let shorten = |text: String| text.chars().take(PROBLEM_CHARS_MAX).collect::<String>();
        let is_selected_by_plc = takeover.mode() == Mode::Plc;
        let condition = Condition {
            is_primary: config.stations.iter().any(|it| it.name == own.name && it.member == own.member),
            is_inspecting: is_active,
            has_plc: status.plc.and_then(|plc| plc.last_request).is_some_and(|at| now < at + PLC_SILENCE_MAX),
            hash,
            problem: problem.or_else(|| of_models.clone()).map(shorten),
            deselection: cause.filter(|_| is_selected_by_plc).map(shorten),
            counts: counts(status.counts),
            counts_since_ms: Some(tally.since_ms),
            time_ms: unix_ms(wall_clock()),
            revision,
            errors_in_a_row: tally.errors_in_a_row(),
            cannot_record: pair.cannot_record,
            write_error: write_error.map(shorten),
            awaits_address: is_active
                && virtual_ip::uses_virtual_ip(&own)
                && self.virtual_ip(|address| address.is_checked(now)),
            connectivity: Connectivity {
                is_link_down: pair.link.is_some_and(|(_, is_down)| is_down),
                is_camera_down: matches!(status.camera.state, "down" | "stalled"),
                frames: status.camera.frames,
                triggers: status.counts.triggers,
            },
        };
        takeover.step(condition, now);
        handle.update_pair(|input| *input = takeover.input(of_models));
        if !takeover.own.is_active {
            tally.stand_by();
        }
    }

    /// Returns the fingerprints of the model's versions on this member's own node. Other nodes do not count, since they
    /// may fail together with the active member.
    fn fingerprints(&self, station: &StationConfig, model: &str) -> Result<String, PairError> {
        pins(station, model).into_iter().map(|version| self.fingerprint(model, version)).collect()
    }

    pub(crate) fn fingerprint(&self, model: &str, version: Option<u64>) -> Result<String, PairError> {
        let node = self.node.as_ref().ok_or_else(|| PairError::Model("it runs no models".to_owned()))?;
        let name = model.parse::<ModelName>().map_err(|error| PairError::Model(error.to_string()))?;
        node.fingerprint(&name, version.map(ModelVersion)).map_err(|fault| PairError::Model(fault.message))
    }
}

/// A finished poll.
struct Poll {
    station: String,
    sent_at: Instant,
    beat: Option<Heartbeat>,
}

pub(super) fn mode(config: &StationConfig) -> Mode {
    if matches!(config.trigger, TriggerConfig::PlcClient(_)) { Mode::Plc } else { Mode::Heartbeat }
}

pub(super) fn counts(Counts { triggers, ok, nok, errors, missed }: Counts) -> [u64; 5] {
    [triggers, ok, nok, errors, missed]
}
