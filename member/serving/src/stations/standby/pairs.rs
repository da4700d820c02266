//! Drives this member's side of each pair: polls the other member, and passes the decisions to the station.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_gateway::{stations::OF_STANDBY, time::unix_ms};
use lineside_member_config::Config;
use lineside_station::{Counts, PairStatus, StationConfig, StationHandle, Status, TriggerConfig};
use lineside_wire::{ModelName, ModelVersion, wall_clock};
use serde_json::{Value, json};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::{
    hash::Hasher,
    takeover::{Condition, Heartbeat, INTERVAL, Mode, Order, Takeover},
};
use crate::stations::{
    Directory,
    metrics::{PairMetrics, Tally},
    placement::place,
};

/// How long a PLC's last request to a Modbus server counts. Its connection outlasts a virtual IP that has moved.
const PLC_SILENCE_MAX: Duration = Duration::from_secs(2);

/// Longest problem in a heartbeat, in characters: it can quote a camera.
const PROBLEM_CHARS_MAX: usize = 200;

/// This member's side of a station with a standby. It outlasts the station's restart for new settings.
pub(crate) struct Pair {
    pub(super) takeover: Takeover,
    handle: StationHandle,
    tally: Arc<Tally>,
    hasher: Hasher,
}

impl Pair {
    /// Whether the station can go on with these settings, which are this member's side of them.
    fn fits(&self, config: &StationConfig) -> bool {
        config.members().eq(self.takeover.names.iter().map(String::as_str))
            && mode(config) == self.takeover.mode()
    }

    /// Whether the station stays available without this member.
    pub(crate) fn is_dispensable(&self) -> bool {
        !self.takeover.own.is_active || self.obstacle().is_none()
    }

    /// Why the standby is not ready. That is the other member, unless it is the active one.
    fn obstacle(&self) -> Option<String> {
        let own = &self.takeover.own;
        let Some(peer) = self.takeover.peer() else { return Some("it does not respond".to_owned()) };
        let (active, standby) = if peer.is_active && !own.is_active { (peer, own) } else { (own, peer) };
        standby.failover_obstacle(active.condition.hash)
    }

    /// Makes this member's status that of the pair.
    pub(crate) fn complete(&self, status: &mut Status) {
        let Takeover { own, names: [_, other], .. } = &self.takeover;
        let [triggers, ok, nok, errors, missed] = self.takeover.counts(counts(status.counts));
        status.counts = Counts { triggers, ok, nok, errors, missed };
        if own.is_active {
            let warning = |why: String| format!("{OF_STANDBY}{other} is not ready, since {why}");
            status.warnings.extend(self.obstacle().map(warning));
        } else if self.takeover.is_served() {
            // The active member reports them, as a warning.
            status.problems.clear();
        } else {
            let why = match self.takeover.peer() {
                peer if self.takeover.mode() == Mode::Plc
                    && peer.is_none_or(|peer| peer.condition.hash == own.condition.hash) =>
                {
                    "the PLC selects neither: check that it runs the redundant program".to_owned()
                }
                Some(_) => {
                    "the two do not have the same models and settings: see `lineside models`".to_owned()
                }
                None => format!("this one may have missed a change: start {other}, or disconnect it"),
            };
            status.problems.push(format!(
                "no member is active, since {why}; to confirm a member's models and settings, run `lineside stations \
                 switch {} --force --to MEMBER`",
                status.name
            ));
        }
    }

    /// Adds the pair's fields to a row of `stations.list`.
    pub(crate) fn describe(&self, fields: &mut Value) {
        let (Takeover { own, names: [_, other], .. }, reason) = (&self.takeover, self.obstacle());
        fields["active"] = own.is_active.into();
        fields["term"] = own.term.into();
        fields["standby"] = json!({"member": other, "ready": reason.is_none(), "reason": reason});
        fields["switches"] = json!(own.switches);
    }

    pub(crate) fn metrics(&self) -> PairMetrics {
        PairMetrics {
            is_active: self.takeover.own.is_active,
            is_standby_ready: self.obstacle().is_none(),
            takeovers: self.takeover.takeovers,
        }
    }
}

impl Directory {
    /// Whoever needs both locks takes that of the stations first.
    pub(crate) fn pairs(&self) -> MutexGuard<'_, BTreeMap<String, Pair>> {
        self.pairs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the pairs that are not among these settings.
    pub(crate) fn keep_pairs(&self, wanted: &[StationConfig]) {
        self.pairs()
            .retain(|name, pair| wanted.iter().any(|config| config.name == *name && pair.fits(config)));
    }

    /// Takes on a station that has just started, if it has a standby.
    pub(crate) fn add_pair(&self, handle: StationHandle, tally: Arc<Tally>) {
        let config = handle.config();
        let Some(other) = config.standby.clone() else { return };
        let (name, names) = (config.name.clone(), [config.member.clone(), other]);
        let mut pairs = self.pairs();
        let (takeover, hasher) = match pairs.remove(&name) {
            Some(before) => (before.takeover, before.hasher),
            None => (Takeover::new(mode(&config), names, Instant::now()), Hasher::default()),
        };
        let mut pair = Pair { takeover, handle, tally, hasher };
        self.step(&mut pair);
        pairs.insert(name, pair);
    }

    /// The hash that a station's next settings will have here, or 0.
    pub(crate) fn next_hash(&self, next: &Config, name: &str) -> u32 {
        let Some(station) = next.stations.iter().find(|station| station.name == name) else { return 0 };
        Hasher::default()
            .update(next.judging(station), |model| self.fingerprints(station, model))
            .0
            .unwrap_or(0)
    }

    /// This member's heartbeat, after an order.
    pub(crate) fn heartbeat_here(&self, station: &str, order: Option<Order>) -> Option<Heartbeat> {
        let mut pairs = self.pairs();
        let pair = pairs.get_mut(station)?;
        self.step(pair);
        if let Some(order) = order {
            tracing::info!(station, ?order, "an operator switches a station");
            pair.takeover.order(order, Instant::now());
            self.step(pair);
        }
        Some(pair.takeover.own.clone())
    }

    /// Polls the other member of each pair, with one poll at a time. Never returns.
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
                    self.step(pair);
                    if polled.insert(name.clone()) {
                        polls.push(self.poll(name.clone(), pair.takeover.names[1].clone()));
                    }
                }
                continue;
            };
            let Poll { station, asked, beat } = response;
            polled.remove(&station);
            if let (Some(pair), Some(beat)) = (pairs.get_mut(&station), beat) {
                pair.takeover.hear(beat, asked, Instant::now());
                self.step(pair);
            }
        }
    }

    async fn poll(&self, station: String, member: String) -> Poll {
        let asked = Instant::now();
        // One member can be named twice, by its name and by its id.
        let beat =
            if self.is_here(&member) { None } else { self.heartbeat_of(&member, &station, None).await };
        Poll { station, asked, beat }
    }

    /// Whether keepalived may give this machine the virtual IP, which a PLC uses to reach a pair of Modbus servers.
    pub(crate) fn check_virtual_ip(&self) -> Option<Result<(), String>> {
        let (config, roster, pairs) = (self.config(), self.cluster_state.roster(), self.pairs());
        let is_behind = |it: &&StationConfig| {
            it.standby.is_some() && matches!(it.trigger, TriggerConfig::ModbusServer(_))
        };
        // It fails only in favour of another member: otherwise HTTP would lose the address, too.
        let check = |station: &StationConfig| {
            let is_present = |member: &str| !self.is_here(member) && place(member, roster.rows()).is_ok();
            let gives_way =
                match pairs.get(&station.name).map(|pair| (&pair.takeover.own, pair.takeover.peer())) {
                    Some((own, _)) if own.is_active || own.condition.is_inspecting || own.is_ready() => false,
                    Some((_, Some(peer))) => peer.is_active,
                    Some((_, None)) | None => station.members().any(is_present),
                };
            if gives_way {
                Err(format!("the station {} is served by another member", station.name))
            } else {
                Ok(())
            }
        };
        config.stations.iter().filter(is_behind).map(check).reduce(Result::and)
    }

    fn step(&self, pair: &mut Pair) {
        let Pair { takeover, handle, tally, hasher } = pair;
        let (config, own, status, now) = (self.config(), handle.config(), handle.status(), Instant::now());
        let (hash, of_models) = hasher.update(config.judging(&own), |model| self.fingerprints(&own, model));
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
            time_ms: unix_ms(wall_clock()),
        };
        takeover.step(condition, now);
        handle.update_pair(|input| {
            (input.hash, input.problem) = (hash.unwrap_or(0), of_models);
            // Without a PLC that selects, the other takes over first, and this one finishes its part unless it is outdated.
            input.hand_over =
                if is_selected_by_plc { takeover.own.is_handing_over } else { takeover.own.is_current };
            input.is_confirmed = takeover.is_confirming();
            input.may_be_active = takeover.own.is_active;
        });
        if !takeover.own.is_active {
            tally.stand_by();
        }
    }

    /// What this member's own node would judge by. Another node may be lost with the active member.
    fn fingerprints(&self, station: &StationConfig, model: &str) -> Result<String, String> {
        let recipes = station.all_recipes().into_values().filter(|recipe| recipe.model == model);
        let mut versions = BTreeSet::from_iter(recipes.map(|recipe| recipe.version));
        // A route's target is in no recipe.
        if versions.is_empty() {
            versions.insert(None);
        }
        versions.into_iter().map(|version| self.fingerprint(model, version)).collect()
    }

    pub(crate) fn fingerprint(&self, model: &str, version: Option<u64>) -> Result<String, String> {
        let node = self.node.as_ref().ok_or("it runs no models")?;
        let name = model.parse::<ModelName>().map_err(|error| error.to_string())?;
        node.fingerprint(&name, version.map(ModelVersion)).map_err(|fault| fault.message)
    }
}

/// A finished poll.
struct Poll {
    station: String,
    asked: Instant,
    beat: Option<Heartbeat>,
}

pub(super) fn mode(config: &StationConfig) -> Mode {
    if matches!(config.trigger, TriggerConfig::PlcClient(_)) { Mode::Plc } else { Mode::Heartbeat }
}

fn counts(Counts { triggers, ok, nok, errors, missed }: Counts) -> [u64; 5] {
    [triggers, ok, nok, errors, missed]
}
