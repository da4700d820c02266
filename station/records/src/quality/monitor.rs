//! The models and stations of one gateway, for all its threads.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use lineside_wire::{ModelName, PartCounts};
use parking_lot::{Mutex, MutexGuard, RwLock};
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};
use tokio::time::Instant;

use crate::quality::{
    Baseline, COUNTED, Finding, Part, Settings, Verdict, Warning,
    metrics::{self, Snapshot},
    minutes,
    source::Source,
};

/// Models that are followed. The one whose last verdict is oldest makes room.
const MODELS_MAX: usize = 256;

/// Counts parts and keeps the warnings about them. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Quality(Arc<State>);

/// Counts the parts of one station, which is forgotten when this is dropped.
#[derive(Debug)]
pub struct StationQuality {
    quality: Quality,
    /// One for each of its models, since each product has its own share of bad parts.
    entries: Vec<Arc<Entry>>,
}

#[derive(Debug, Default)]
struct State {
    /// When minute 0 began.
    start: OnceLock<Instant>,
    models: RwLock<BTreeMap<String, Arc<Entry>>>,
    /// Bounded by the settings' limits of stations and recipes.
    stations: Mutex<BTreeMap<String, Vec<Weak<Entry>>>>,
    /// Stations of the last run that have not started yet.
    restored: Mutex<Vec<Arc<Entry>>>,
}

#[derive(Debug)]
struct Entry {
    model: String,
    station: Option<String>,
    source: Mutex<Source>,
}

impl Quality {
    /// Counts a part that came by no station. An error of a model that has given no verdict yet is ignored: it may have
    /// none, or not exist.
    pub fn observe(&self, model: &str, part: Part, now: Instant) {
        if part.verdict == Verdict::None {
            return;
        }
        let minute = self.minute(now);
        if let Some(entry) = self.0.models.read().get(model) {
            return entry.lock().add(part, minute, now);
        }
        if part.verdict == Verdict::Error {
            return;
        }
        let mut models = self.0.models.write();
        if models.len() >= MODELS_MAX
            && let Some(oldest) = models.values().min_by_key(|entry| entry.lock().judged_at).cloned()
        {
            models.remove(&oldest.model);
        }
        let entry = models.entry(model.to_owned()).or_insert_with(|| Entry::new(model, None));
        entry.lock().add(part, minute, now);
    }

    /// Starts to follow a station, in place of an earlier one with its name.
    #[must_use]
    pub fn station(&self, name: &str, models: &[&str]) -> StationQuality {
        let mut restored = self.0.restored.lock();
        let entry = |model: &&str| {
            let at = restored
                .iter()
                .position(|entry| entry.station.as_deref() == Some(name) && entry.model == *model);
            at.map_or_else(|| Entry::new(model, Some(name)), |at| restored.swap_remove(at))
        };
        let entries: Vec<_> = models.iter().map(entry).collect();
        let mut stations = self.0.stations.lock();
        stations.retain(|_, entries| entries.iter().any(|entry| entry.strong_count() > 0));
        stations.insert(name.to_owned(), entries.iter().map(Arc::downgrade).collect());
        StationQuality { quality: self.clone(), entries }
    }

    /// Puts the settings in force, and returns the warnings. The metrics and [`Self::recent`] show those of the last call.
    pub fn check(&self, settings: &Settings, now: Instant) -> Vec<Warning> {
        let mut warnings = Vec::new();
        for entry in self.entries() {
            let Entry { model, station, .. } = &*entry;
            let mut source = entry.lock();
            source.accepted = settings.accepted(model, station.as_deref());
            source.check(settings.silent_after, now);
            let warning = |finding| Warning { model: model.clone(), station: station.clone(), finding };
            warnings.extend(source.findings().map(warning));
        }
        warnings
    }

    /// What [`Self::restore`] needs after a restart.
    #[must_use]
    pub fn baselines(&self, now: Instant) -> Vec<Baseline> {
        let mut entries = self.entries();
        let restored = self.0.restored.lock();
        // A station that does not start within its idle time is gone.
        entries.extend(restored.iter().filter(|entry| !entry.lock().is_idle(now)).cloned());
        let baseline =
            |entry: &Arc<Entry>| entry.lock().baseline(entry.model.clone(), entry.station.clone(), now);
        entries.iter().map(baseline).collect()
    }

    /// Continues from baselines that were saved `ago`. To be called before the first part.
    pub fn restore(&self, baselines: Vec<Baseline>, ago: Duration, now: Instant) {
        let mut models = self.0.models.write();
        let mut stations = self.0.restored.lock();
        for baseline in baselines {
            let entry = Entry::new(&baseline.model, baseline.station.as_deref());
            *entry.lock() = Source::restored(baseline, ago, now);
            if entry.station.is_some() {
                stations.push(entry);
            } else {
                models.insert(entry.model.clone(), entry);
            }
        }
    }

    /// Whether any part was found OK or NOK since then.
    #[must_use]
    pub fn has_judged_since(&self, then: Instant) -> bool {
        self.entries().iter().any(|entry| entry.lock().judged_at >= Some(then))
    }

    /// The last hour of each station, and of each model that had parts, those of its stations included.
    #[must_use]
    pub fn recent(&self, now: Instant) -> Vec<PartCounts> {
        let present = self.minute(now);
        let mut all = Vec::new();
        for entry in self.entries() {
            let Ok(model) = entry.model.parse::<ModelName>() else { continue };
            let source = entry.lock();
            let [ok, nok, unsure, error] = COUNTED.map(|verdict| source.minutes.row(verdict, present));
            let warning = source.findings().next().map(|finding| finding.kind().to_owned());
            let has_parts = [&ok, &nok, &unsure, &error].into_iter().flatten().any(|count| *count > 0);
            let mut row =
                PartCounts { model, station: entry.station.clone(), ok, nok, unsure, error, warning };
            if row.station.is_some() {
                row.clone().add_to(&mut all);
                (row.station, row.warning) = (None, None);
            }
            if has_parts {
                row.add_to(&mut all);
            }
        }
        all
    }

    fn minute(&self, now: Instant) -> u64 {
        minutes::number(*self.0.start.get_or_init(|| now), now)
    }

    fn entries(&self) -> Vec<Arc<Entry>> {
        let mut entries: Vec<_> = self.0.models.read().values().cloned().collect();
        let stations = self.0.stations.lock();
        entries.extend(stations.values().flatten().filter_map(Weak::upgrade));
        entries
    }
}

impl StationQuality {
    /// The same station with these models. One that stays keeps its counts and its baseline.
    #[must_use]
    pub fn with_models(&self, name: &str, models: &[&str]) -> Self {
        let kept = self.entries.iter().filter(|entry| models.contains(&entry.model.as_str())).cloned();
        self.quality.0.restored.lock().extend(kept);
        self.quality.station(name, models)
    }

    /// Forgets the station's pace: a standby gets no parts, and is not silent for that.
    pub fn stand_by(&self) {
        if let Some(first) = self.entries.first() {
            first.lock().silence = Default::default();
        }
    }

    /// Counts an inspection, whatever its result. One that found no model counts for the first.
    pub fn observe(&self, model: &str, part: Part, now: Instant) {
        let Some(first) = self.entries.first() else { return };
        // A station that goes on with another product is not silent.
        first.lock().silence.add(now);
        let entry = self.entries.iter().find(|entry| entry.model == model).unwrap_or(first);
        entry.lock().add(part, self.quality.minute(now), now);
    }
}

impl Collector for Quality {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let snapshot = |entry: &Arc<Entry>| {
            let source = entry.lock();
            let findings: Vec<Finding> = source.findings().collect();
            let (model, station) = (entry.model.clone(), entry.station.clone().unwrap_or_default());
            Snapshot { model, station, versions: source.versions.clone(), findings }
        };
        metrics::encode(&self.entries().iter().map(snapshot).collect::<Vec<_>>(), encoder)
    }
}

impl Entry {
    fn new(model: &str, station: Option<&str>) -> Arc<Self> {
        let (model, station) = (model.to_owned(), station.map(str::to_owned));
        Arc::new(Self { model, station, source: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, Source> {
        self.source.lock()
    }
}
