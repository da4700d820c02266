//! Canary rollouts: a new version is compared with the previous one on live traffic.
//!
//! ```text
//!   loader: a version with `rollout` in its settings is loaded ─► begin: both serve
//!   a call that names no version ─► route ─► stable or canary ─► reply: record the outcome ─► decision
//!   loader: a decision, here or on another node ─► the loser is unloaded
//! ```
//!
//! Each node decides from its own calls and reports the result, which applies to all nodes with the same files and
//! settings. So there is no coordinator, a single node works on its own, and a version that fails on one node is rolled
//! back on all moments later. Decisions persist across restarts, and the cluster's desired state
//! keeps them for nodes that were away.

mod commands;
pub(crate) mod decision;
mod nok_share;
pub(crate) mod verdicts;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use arc_swap::ArcSwap;
use crossbeam_channel::Sender;
use lineside_disk::StateFile;
use lineside_node_repository::{
    VersionId,
    settings::{NokDifference, RolloutSteps},
};
use lineside_wire::{
    ModelInfo, ModelName, ModelVersion, RolloutInfo, RolloutState, Tensor, Withheld, versions::RolloutOutcome,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::{info, warn};

use self::decision::{Decision, Rollout};
use crate::statistics::now_ms;

pub(crate) use decision::{Route, Side};
use parking_lot::{Mutex, MutexGuard};
use verdicts::VerdictLabels;

/// Maximum number of recorded rollouts. A node has a few models, and only the last few versions of each matter.
const KNOWN_MAX: usize = 256;

/// The timestamp of an automatic promotion. It is minimal, so that a rollback on any node takes precedence. An
/// operator's command overrides both.
const PROMOTED_AT_MS: u64 = 1;

/// Maximum size of the state file: twice that of a full list.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Another node's report on a rollout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolloutWord {
    /// The reporting node's display name.
    pub member: String,
    /// The model.
    pub name: ModelName,
    /// The new version.
    pub version: ModelVersion,
    /// The rollout's state on the reporting node.
    pub info: RolloutInfo,
}

/// The record of a current or past rollout on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownRollout {
    pub(crate) name: ModelName,
    pub(crate) version: ModelVersion,
    /// A digest of the version's file stamps, to recognise it after a restart.
    pub(crate) files: String,
    /// The content that the canary would have without its rollout settings: deleting those does not repair it.
    #[serde(default)]
    plain_content: String,
    pub(crate) info: RolloutInfo,
}

impl KnownRollout {
    /// Returns whether the version took over without a baseline, so that only other nodes can evaluate it. Such a
    /// record is not reported.
    fn is_untried(&self) -> bool {
        self.info.state == RolloutState::Proved && self.info.at_ms == 0
    }
}

/// The parameters of a new rollout.
pub(crate) struct NewRollout<'a> {
    pub(crate) id: &'a VersionId,
    pub(crate) from: ModelVersion,
    pub(crate) steps: &'a RolloutSteps,
    /// Any limit on the NOK share difference, and the verdict labels of the old and the new version.
    pub(crate) nok: Option<(Option<NokDifference>, [VerdictLabels; 2])>,
    pub(crate) files: String,
    pub(crate) content: String,
    pub(crate) plain_content: String,
}

/// A rollout in progress.
#[derive(Debug)]
pub(crate) struct RunningRollout {
    pub(crate) id: VersionId,
    pub(crate) from: ModelVersion,
    rollout: Mutex<Rollout>,
    /// The verdict labels of the old and the new version; `None` if the model gives no verdict.
    labels: Option<[VerdictLabels; 2]>,
    pub(crate) decision: OnceLock<Decision>,
    changed: Sender<()>,
}

impl RunningRollout {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Rollout> {
        self.rollout.lock()
    }

    /// Applies `event` to the rollout, and evaluates it.
    pub(crate) fn update(&self, event: impl FnOnce(&mut Rollout)) {
        let decision = {
            let mut rollout = self.lock();
            event(&mut rollout);
            rollout.poll(Instant::now())
        };
        if let Some(decision) = decision {
            self.end(decision);
        }
    }

    /// Counts the verdicts of a response before it is recorded. `outputs` is called only if verdicts are compared.
    pub(crate) fn count_verdicts<T: AsRef<[Tensor]>>(&self, side: Side, outputs: impl FnOnce() -> T) {
        let Some([stable, candidate]) = &self.labels else { return };
        let counts = if side == Side::Stable { stable } else { candidate }.count(outputs().as_ref());
        self.lock().record_verdicts(side, counts);
    }

    /// Rolls back because the new version can no longer serve here. The previous version takes all calls.
    pub(crate) fn stopped(&self, reason: String) {
        self.end(Decision::RollBack(reason));
    }

    fn end(&self, decision: Decision) {
        // The first decision wins, and the loader applies it.
        if self.decision.set(decision).is_ok() {
            let _full = self.changed.try_send(());
        }
    }
}

/// All rollouts of a node.
pub(crate) struct Rollouts {
    running: ArcSwap<BTreeMap<ModelName, Arc<RunningRollout>>>,
    known: Mutex<Known>,
    changed: Sender<()>,
    /// The state file; `None` disables persistence.
    file: Option<PathBuf>,
}

#[derive(Default)]
struct Known {
    rollouts: Vec<KnownRollout>,
    /// The other nodes' current reports; `None` before the first update.
    peer_reports: Option<Vec<RolloutWord>>,
    /// The decisions in the cluster's desired state.
    outcomes: Vec<RolloutWord>,
}

impl Known {
    fn of(&mut self, id: &VersionId) -> Option<&mut KnownRollout> {
        self.rollouts.iter_mut().find(|known| known.name == id.name && known.version == id.version)
    }

    /// Replaces a version's record. If the list is full, evicts an untried record, or else the oldest.
    fn put(&mut self, new: KnownRollout) {
        self.rollouts.retain(|other| other.name != new.name || other.version != new.version);
        if self.rollouts.len() >= KNOWN_MAX {
            let least = self.rollouts.iter().position(KnownRollout::is_untried).unwrap_or_default();
            self.rollouts.remove(least);
        }
        self.rollouts.push(new);
    }

    /// Returns the other nodes' latest decision on a version with this `content`.
    fn latest_decision(&self, id: &VersionId, content: &str) -> Option<&RolloutWord> {
        let reports = self.peer_reports.iter().flatten().chain(&self.outcomes).filter(|report| {
            report.name == id.name
                && report.version == id.version
                && report.info.content == content
                && report.info.state != RolloutState::Running
        });
        reports.max_by_key(|report| report.info.rank())
    }
}

impl Rollouts {
    /// Reads the persisted rollouts. `changed` wakes the loader after a decision.
    pub(crate) fn open(file: Option<PathBuf>, changed: Sender<()>) -> Arc<Self> {
        let read = |file: &PathBuf| match StateFile::new(file, FILE_BYTES_MAX).read() {
            Ok(rollouts) => rollouts,
            Err(error) => {
                warn!(file = %file.display(), %error, "the list of rolled back versions cannot be read");
                None
            }
        };
        let rollouts = file.as_ref().and_then(read).unwrap_or_default();
        Arc::new(Self {
            running: ArcSwap::default(),
            known: Mutex::new(Known { rollouts, ..Known::default() }),
            changed,
            file,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    fn save(&self, known: &Known) {
        let Some(file) = &self.file else { return };

        if let Err(error) = StateFile::new(file, FILE_BYTES_MAX).write(&known.rollouts) {
            warn!(file = %file.display(), %error, "the list of rolled back versions cannot be saved for the \
                next start");
        }
    }

    /// The rollout of a model, if it has one now.
    pub(crate) fn running(&self, name: &ModelName) -> Option<Arc<RunningRollout>> {
        self.running.load().get(name).cloned()
    }

    pub(crate) fn is_any_running(&self) -> bool {
        !self.running.load().is_empty()
    }

    /// Returns the model and canary version of each rollout in progress.
    pub(crate) fn all_running(&self) -> Vec<(ModelName, ModelVersion)> {
        self.running.load().iter().map(|(name, running)| (name.clone(), running.id.version)).collect()
    }

    /// Returns whether a version is either side of a rollout in progress.
    pub(crate) fn compares(&self, id: &VersionId) -> bool {
        let running = self.running(&id.name);
        running.is_some_and(|running| [running.from, running.id.version].contains(&id.version))
    }

    /// Returns the records of all current and past rollouts.
    pub(crate) fn known(&self) -> Vec<KnownRollout> {
        self.lock().rollouts.clone()
    }

    /// Returns whether a version was promoted here with these `files`, or on another node with this `content`.
    pub(crate) fn is_promoted(&self, id: &VersionId, files: &str, content: &str) -> bool {
        let mut known = self.lock();
        if let Some(own) = known.of(id).filter(|own| own.files == files && !own.is_untried()) {
            return own.info.state == RolloutState::Proved;
        }
        known.latest_decision(id, content).is_some_and(|report| report.info.state == RolloutState::Proved)
    }

    /// Returns whether this `content` has failed as this version, here or elsewhere, and if so records it for `files`.
    pub(crate) fn has_failed(&self, id: &VersionId, files: String, content: &str) -> bool {
        let mut known = self.lock();
        let own = known.of(id).filter(|own| own.info.content == content || own.plain_content == content);
        let (own, plain_content) =
            own.map(|own| (Some(own.info.clone()), own.plain_content.clone())).unwrap_or_default();
        let elsewhere = known.latest_decision(id, content).map(|report| report.info.clone());
        let latest = elsewhere.into_iter().chain(own).max_by_key(RolloutInfo::rank);
        let Some(info) = latest.filter(|info| info.state == RolloutState::Back) else { return false };
        known.put(KnownRollout { name: id.name.clone(), version: id.version, files, plain_content, info });
        self.save(&known);
        true
    }

    /// Fails the canary below a newer version, and returns its record. It was never promoted, so neither an abort nor
    /// a rollback may bring it back.
    pub(crate) fn supersede(&self, newer: &VersionId) -> Option<KnownRollout> {
        let mut known = self.lock();
        let canary = known.rollouts.iter_mut().find(|other| {
            other.name == newer.name
                && other.version < newer.version
                && other.info.state == RolloutState::Running
        })?;
        // The timestamp stays 0, so that a promotion which this node has missed takes precedence.
        (canary.info.state, canary.info.reason) =
            (RolloutState::Back, Some(Withheld::Superseded.reason().to_owned()));
        let canary = canary.clone();
        self.save(&known);
        Some(canary)
    }

    /// Fails a canary that a newer version superseded before it was loaded. Returns `false` if it has a record, or
    /// another node's decision.
    pub(crate) fn supersede_unstarted(&self, id: &VersionId, from: ModelVersion, files: String) -> bool {
        let mut known = self.lock();
        let is_promoted = |report: &RolloutWord| {
            (&report.name, report.version, report.info.state) == (&id.name, id.version, RolloutState::Proved)
        };
        if known.of(id).is_some() || known.outcomes.iter().any(is_promoted) {
            return false;
        }
        // Only a load tells its content. With a timestamp of 0, any other node's decision takes precedence.
        let (state, reason) = (RolloutState::Back, Some(Withheld::Superseded.reason().to_owned()));
        let info = RolloutInfo { state, from, content: String::new(), at_ms: 0, reason };
        let VersionId { name, version } = id.clone();
        known.put(KnownRollout { name, version, files, plain_content: String::new(), info });
        self.save(&known);
        true
    }

    /// Keeps the calls from the canaries that are withdrawn, until the loader has ended them.
    pub(crate) fn set_withdrawn(&self, is_withdrawn: &impl Fn(&VersionId) -> bool) {
        for running in self.running.load().values() {
            running.lock().is_withdrawn = is_withdrawn(&running.id);
        }
    }

    /// Returns the decisions that this node has made or adopted.
    pub(crate) fn outcomes(&self) -> Vec<RolloutOutcome> {
        let decided =
            self.known().into_iter().filter(|it| it.info.state != RolloutState::Running && !it.is_untried());
        decided.map(|it| RolloutOutcome::new(it.name, it.version, it.info)).collect()
    }

    /// Applies the decisions in the cluster's desired state.
    pub(crate) fn apply_outcomes(&self, outcomes: Vec<RolloutOutcome>) {
        let report = |RolloutOutcome { name, version, rollout, .. }| RolloutWord {
            member: "the desired state".to_owned(),
            name,
            version,
            info: rollout,
        };
        let reports = Vec::from_iter(outcomes.into_iter().map(report));
        self.lock().outcomes.clone_from(&reports);
        reports.iter().for_each(|report| self.adopt(report));
    }

    /// Starts a rollout, and replaces any earlier record of the version.
    pub(crate) fn begin(
        &self,
        NewRollout { id, from, steps, nok, files, content, plain_content }: NewRollout<'_>,
    ) {
        let (limit, labels) = nok.unzip();
        let mut known = self.lock();
        let lacking = known.peer_reports.is_none().then(Vec::new);
        let running = Arc::new(RunningRollout {
            id: id.clone(),
            from,
            rollout: Mutex::new(Rollout::new(steps, lacking, Instant::now()).with_verdicts(limit)),
            labels,
            decision: OnceLock::new(),
            changed: self.changed.clone(),
        });
        let report = known.latest_decision(id, &content).cloned();
        // With a timestamp of 0, any other node's decision takes precedence.
        let info = RolloutInfo { state: RolloutState::Running, from, content, at_ms: 0, reason: None };
        known.rollouts.retain(|other| other.name != id.name || other.info.state != RolloutState::Running);
        let VersionId { name, version } = id.clone();
        known.put(KnownRollout { name, version, files, plain_content, info });
        self.save(&known);
        drop(known);
        self.running.rcu(|all| {
            let mut all = BTreeMap::clone(all);
            all.insert(id.name.clone(), Arc::clone(&running));
            all
        });
        info!(model = %id.name, version = %id.version, %from, "canary started");
        if let Some(report) = report {
            self.adopt(&report);
        }
    }

    /// Records that a version took over without a baseline. Another node's rollback still applies to it.
    pub(crate) fn took_over(&self, id: &VersionId, files: String, content: String) {
        let mut known = self.lock();
        let report = known.latest_decision(id, &content).cloned();
        let VersionId { name, version } = id.clone();
        // There is no previous version for `from`; another node's report supplies its own.
        let info =
            RolloutInfo { state: RolloutState::Proved, from: version, content, at_ms: 0, reason: None };
        known.put(KnownRollout { name, version, files, plain_content: String::new(), info });
        drop(known);
        if let Some(report) = report {
            self.adopt(&report);
        }
    }

    /// Promotes a canary without a comparison, because the previous version no longer serves.
    pub(crate) fn promote_without_baseline(&self, id: &VersionId) {
        let mut known = self.lock();
        let Some(own) = known.of(id).filter(|own| own.info.state == RolloutState::Running) else { return };
        own.info.state = RolloutState::Proved;
        info!(model = %id.name, version = %id.version, "canary promoted: the previous version is no longer served");
        self.save(&known);
    }

    /// Deletes the record of a version that took over without a rollout, or was removed.
    pub(crate) fn forget(&self, id: &VersionId) {
        let mut known = self.lock();
        let before = known.rollouts.len();
        known.rollouts.retain(|other| other.name != id.name || other.version != id.version);
        if known.rollouts.len() < before {
            self.save(&known);
        }
    }

    /// Removes and returns a model's rollout in progress.
    pub(crate) fn remove(&self, name: &ModelName) -> Option<Arc<RunningRollout>> {
        let before = self.running.rcu(|all| {
            let mut all = BTreeMap::clone(all);
            all.remove(name);
            all
        });
        before.get(name).cloned()
    }

    /// Advances the rollouts' timers, and persists new decisions.
    pub(crate) fn poll(&self) {
        for running in self.running.load().values() {
            running.update(|_| ());
            let Some(decision) = running.decision.get() else { continue };
            let mut known = self.lock();
            let Some(own) = known.of(&running.id).filter(|own| own.info.state == RolloutState::Running)
            else {
                continue;
            };
            let VersionId { name, version } = &running.id;
            let (state, reason, at_ms) = match decision {
                Decision::Promote => (RolloutState::Proved, None, PROMOTED_AT_MS),
                Decision::RollBack(reason) => (RolloutState::Back, Some(reason.clone()), now_ms()),
            };
            match &reason {
                Some(reason) => warn!(model = %name, %version, from = %running.from, reason, "rolled back"),
                None => info!(model = %name, %version, from = %running.from, "canary promoted"),
            }
            own.info = RolloutInfo { state, reason, at_ms, ..own.info.clone() };
            self.save(&known);
        }
    }

    /// Applies the other nodes' current reports. `lacking` names the nodes that have yet to load each canary.
    pub(crate) fn apply_reports(&self, reports: &[RolloutWord], lacking: &[(ModelName, Vec<String>)]) {
        self.lock().peer_reports = Some(reports.to_vec());
        for running in self.running.load().values() {
            let of_model = lacking.iter().find(|(name, _)| *name == running.id.name);
            running.update(|rollout| {
                rollout.set_lacking(of_model.map(|(_, names)| names.clone()).unwrap_or_default());
            });
        }
        reports
            .iter()
            .filter(|report| report.info.state != RolloutState::Running)
            .for_each(|report| self.adopt(report));
    }

    /// Adopts another node's decision if it is newer than the local record.
    fn adopt(&self, report: &RolloutWord) {
        let id = VersionId { name: report.name.clone(), version: report.version };
        let mut known = self.lock();
        let is_later = |own: &&mut KnownRollout| {
            (own.info.content == report.info.content || own.info.content.is_empty())
                && own.info.rank() < report.info.rank()
        };
        let Some(own) = known.of(&id).filter(is_later) else { return };
        info!(model = %id.name, version = %id.version, by = report.member, state = report.info.state.as_str(), "follows");
        own.info = report.info.clone();
        self.decided(&id, &report.info);
        self.save(&known);
    }

    /// Routes calls according to a decision, and wakes the loader to apply it.
    fn decided(&self, id: &VersionId, info: &RolloutInfo) {
        let decision = match info.state {
            RolloutState::Running => return,
            RolloutState::Proved => Decision::Promote,
            RolloutState::Back => Decision::RollBack(info.reason.clone().unwrap_or_default()),
        };
        if let Some(running) = self.running(&id.name).filter(|running| running.id == *id) {
            running.end(decision);
        }
        let _full = self.changed.try_send(());
    }

    /// Returns the reason to list for a rolled-back version.
    pub(crate) fn reason(&self, id: &VersionId) -> Option<String> {
        self.lock().of(id).map(|known| rollback_reason(id, &known.info))
    }

    /// Adds the rollout state to a listed version, for operators and the other nodes.
    pub(crate) fn describe(&self, listed: &mut ModelInfo) {
        let id = VersionId { name: listed.name.clone(), version: listed.version };
        if let Some(known) = self.lock().of(&id).filter(|known| !known.is_untried()) {
            if known.info.state == RolloutState::Back && listed.withheld() == Some(Withheld::Withdrawn) {
                listed.reason = Some(rollback_reason(&id, &known.info));
            }
            listed.engine.get_or_insert_default().set_rollout(known.info.clone());
        }
    }
}

fn rollback_reason(VersionId { name, version }: &VersionId, info: &RolloutInfo) -> String {
    let reason = info.reason.as_deref().unwrap_or(Withheld::Aborted.reason());
    match Withheld::parse(reason) {
        Some(Withheld::Aborted | Withheld::Superseded) => reason.to_owned(),
        _ => format!(
            "failed as a canary beside version {}: {reason}. `lineside rollout promote {name} --version {version}` \
             promotes it anyway",
            info.from
        ),
    }
}
