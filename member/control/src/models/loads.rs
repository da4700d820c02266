//! Measures each model's load on this machine, and derives its desired replica count.

use std::{collections::BTreeMap, time::Duration};

use lineside_distribution::{ListedMember, ModelLoad, Scaler, Spread};
use lineside_node::{ModelUsage, VersionFiles};
use lineside_wire::{ContentHash, ModelName, ModelVersion, NodeId};
use tokio::time::Instant;

/// Shortest time over which a load is measured.
const SAMPLE_PERIOD_MIN: Duration = Duration::from_secs(5);

/// If at least one in this many calls is rejected for lack of capacity, the queue time counts as excessive.
const CALLS_PER_REJECTION: u64 = 20;

/// The loads of this machine's models.
#[derive(Default)]
pub(super) struct ModelLoads {
    last: Option<(Instant, Vec<ModelUsage>)>,
    scalers: BTreeMap<ModelName, Scaler>,
    /// The highest replica count that peers requested in the last pass, by manifest hash.
    requested: BTreeMap<ContentHash, u16>,
}

/// A version that serves here, with its settings.
pub(super) struct ServingVersion<'a> {
    pub(super) files: &'a VersionFiles,
    pub(super) manifest: ContentHash,
}

impl ModelLoads {
    /// Updates the scalers from the cumulative `usage` of `slots` sessions. `is_settled` is whether a long time has
    /// passed since any member was missing.
    pub(super) fn update(
        &mut self,
        (usage, slots): (Vec<ModelUsage>, u32),
        serving: &[ServingVersion<'_>],
        members: &[ListedMember<'_>],
        (own, is_settled, now): (NodeId, bool, Instant),
    ) {
        self.inherit(serving, members, own);
        let Some((at, before)) = &self.last else {
            self.last = Some((now, usage));
            return;
        };
        let elapsed = now.saturating_duration_since(*at);
        if elapsed < SAMPLE_PERIOD_MIN {
            return;
        }
        let capacity = elapsed.as_secs_f64() * f64::from(slots.max(1));
        let mut loads: BTreeMap<&ModelName, ModelLoad> = BTreeMap::new();
        let mut machine = 0.0;
        for now in &usage {
            let then = before.iter().find(|then| then.name == now.name && then.version == now.version);
            let busy = now.busy.saturating_sub(then.map_or(Duration::ZERO, |then| then.busy));
            let calls = now.calls.saturating_sub(then.map_or(0, |then| then.calls));
            let refused = now.refused.saturating_sub(then.map_or(0, |then| then.refused));
            let waited = now.waited.saturating_sub(then.map_or(Duration::ZERO, |then| then.waited));
            let mean = waited.checked_div(u32::try_from(calls).unwrap_or(u32::MAX)).unwrap_or_default();
            let is_refused = refused > 0 && calls <= refused.saturating_mul(CALLS_PER_REJECTION);
            let wait = if is_refused { Duration::MAX } else { mean };
            let share = busy.as_secs_f64() / capacity;
            machine += share;
            let load = loads.entry(&now.name).or_default();
            load.own += share;
            load.wait = load.wait.max(wait);
        }
        self.scalers.retain(|name, _| serving.iter().any(|serving| serving.files.name == *name));
        for ServingVersion { files, manifest } in serving {
            let load = ModelLoad { machine, ..loads.get(&files.name).copied().unwrap_or_default() };
            let spread = spread(files, *manifest, members, own);
            let spread = Spread { is_settled, ..spread };
            self.scalers.entry(files.name.clone()).or_default().look(load, spread, now);
        }
        self.last = Some((now, usage));
    }

    /// Inherits a raised replica count that a peer has stopped requesting. Runs on every pass, because surplus replicas
    /// are dropped immediately.
    fn inherit(&mut self, serving: &[ServingVersion<'_>], members: &[ListedMember<'_>], own: NodeId) {
        let mut requested = BTreeMap::new();
        // A count of 0 means every machine, which cannot be scaled up.
        for ServingVersion { files, manifest } in serving.iter().filter(|serving| serving.files.copies > 0) {
            let before = self.requested.get(manifest).copied().unwrap_or_default();
            let now = spread(files, *manifest, members, own).asked;
            if now < before && files.copies < before {
                self.scalers.entry(files.name.clone()).or_default().inherit(before);
            }
            requested.insert(*manifest, now);
        }
        self.requested = requested;
    }

    /// Returns a model's desired replica count, and the reason if it exceeds the count in its `settings`.
    pub(super) fn copies(&self, name: &ModelName, settings: u16) -> (u16, String) {
        let Some(scaler) = self.scalers.get(name) else { return (settings, String::new()) };
        (scaler.copies(settings), scaler.reason(settings).unwrap_or_default().to_owned())
    }
}

/// Summarises how a version is replicated across the cluster.
fn spread(files: &VersionFiles, manifest: ContentHash, members: &[ListedMember<'_>], own: NodeId) -> Spread {
    let others = || members.iter().filter(|member| member.is_present && member.node != own);
    let is_same_version = |name: &ModelName, version: ModelVersion, other: ContentHash| {
        *name == files.name && version == files.version && other == manifest
    };
    let theirs = || others().flat_map(|member| &member.shared.copies);
    let theirs =
        || theirs().filter(|copy| copy.serves && is_same_version(&copy.name, copy.version, copy.manifest));
    let count = |count: usize| u16::try_from(count).unwrap_or(u16::MAX);
    Spread {
        settings: files.copies,
        asked: theirs().map(|copy| copy.copies).max().unwrap_or_default(),
        serving: count(theirs().count() + 1),
        machines: count(others().count() + 1),
        is_settled: false,
    }
}
