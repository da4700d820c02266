//! Opens the record store when the settings enable recording, and feeds it. Inference continues if the store fails.

use std::{
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use lineside_certs::AuditLog;
use lineside_diagnosis::{capacity, subject};
use lineside_discovery::Discovery;
use lineside_disk::FileWorker;
use lineside_gateway::observe::{Observation, PredictionObserver};
use lineside_member_config::Config;
use lineside_member_control::{cluster::local_member::LocalMember, data_dir::state_directory};
use lineside_records::{Member, NewRecord, Settings, Store};
use lineside_station::{Inspection, StationConfig};
use lineside_wire::{Diagnostic, NodeId, Severity, time::since_epoch, wall_clock};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::{sync::watch, time::sleep};

use super::{add_owner, entries, metrics::Snapshot};

/// The store's directory, below the data directory.
const DIRECTORY: &str = "records";

/// The interval between checks for problems, and between retries to open the store.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub struct Recorder {
    directory: PathBuf,
    member: Member,
    node: NodeId,
    pub(super) audit_log: AuditLog,
    /// The node ids that have owned the store. Set once the store is open.
    owners: OnceLock<Vec<NodeId>>,
    config: watch::Receiver<Arc<Config>>,
    /// The settings in effect. New ones apply only after the attempt to open the store for them.
    settings: ArcSwap<Settings>,
    /// Whether a store existed at startup.
    has_earlier_records: bool,
    store: OnceLock<Store>,
    /// Why the store could not be opened.
    failure: Mutex<Option<String>>,
    /// Opens the store, one attempt at a time.
    worker: FileWorker,
    /// The records that were dropped while the store was not open.
    lost: AtomicU64,
    /// See [`Store::set_reserve_percent`].
    reserve_percent: AtomicU64,
}

impl Recorder {
    /// Opens the store at once if it is needed, so that the first request is recorded.
    pub fn new(local: &LocalMember, config: watch::Receiver<Arc<Config>>) -> Arc<Self> {
        let state = local.state();
        let directory = config.borrow().data_dir().join(DIRECTORY);
        let audit_log = AuditLog::new(state_directory(&config.borrow()));
        let recorder = Self {
            audit_log,
            has_earlier_records: Store::exists(&directory),
            directory,
            member: Member { id: state.node.to_string(), name: state.name.clone() },
            node: state.node,
            owners: OnceLock::new(),
            config,
            settings: ArcSwap::default(),
            store: OnceLock::new(),
            failure: Mutex::default(),
            worker: FileWorker::default(),
            lost: AtomicU64::new(0),
            reserve_percent: AtomicU64::new(0),
        };
        recorder.open();
        recorder.update_settings();
        Arc::new(recorder)
    }

    /// Sets the percentage of the disk that stored images must leave free, as for jobs.
    pub fn set_reserve_percent(&self, percent: u64) {
        self.reserve_percent.store(percent, Ordering::Relaxed);
        self.update_settings();
    }

    /// Applies changes of the settings, and reports problems. Never returns.
    pub async fn run(self: Arc<Self>, local: Arc<LocalMember>, discovery: Discovery) -> &'static str {
        let mut config = self.config.clone();
        let mut reported = [None, None];
        loop {
            let found = [self.problem().as_deref().map(Self::diagnostic), self.retention_warning()];
            if found != reported {
                for (about, diagnostic) in
                    [subject::RECORDS, subject::RETENTION].into_iter().zip(found.clone())
                {
                    if let Some(state) = local.set_diagnostics(about, Vec::from_iter(diagnostic)) {
                        discovery.own(state);
                    }
                }
                reported = found;
            }
            tokio::select! {
                () = sleep(CHECK_INTERVAL) => {}
                Ok(()) = config.changed() => {}
            }
            self.apply().await;
        }
    }

    /// Applies the current settings, and opens the store first if they need it.
    pub(crate) async fn apply(self: &Arc<Self>) {
        if self.needs_opening() {
            let recorder = Arc::clone(self);
            let open = move || {
                recorder.open();
                Ok(())
            };
            if let Err(error) = self.worker.run(open).await {
                *self.failure.lock() = Some(error.to_string());
            }
        } else {
            *self.failure.lock() = None;
        }
        self.update_settings();
    }

    /// Whether the settings enable recording on this member.
    pub(super) fn is_recording(&self) -> bool {
        let is_here = |station: &StationConfig| {
            station.members().any(|member| member == self.member.name || member == self.member.id)
        };
        let config = self.config.borrow();
        !config.records.models.is_empty()
            || config.stations.iter().any(|station| station.record && is_here(station))
    }

    /// Whether this member keeps records, even if its store cannot be opened.
    pub(crate) fn has_store(&self) -> bool {
        self.has_earlier_records || !matches!(self.store(), Ok(None))
    }

    /// Returns the ids whose records are in the open store.
    pub(super) fn owners(&self) -> &[NodeId] {
        self.owners.get().map(Vec::as_slice).unwrap_or_default()
    }

    fn needs_opening(&self) -> bool {
        // Earlier records stay searchable, and expire, after recording is switched off.
        self.store.get().is_none() && (self.has_earlier_records || self.is_recording())
    }

    fn update_settings(&self) {
        let settings = Arc::new(self.config.borrow().records.clone());
        let before = self.settings.swap(Arc::clone(&settings));
        let Some(store) = self.store.get() else { return };
        store.set_reserve_percent(self.reserve_percent.load(Ordering::Relaxed));
        if before != settings {
            store.configure(&settings);
        }
    }

    /// Opens the store if it is needed. Does blocking I/O.
    fn open(&self) {
        if !self.needs_opening() {
            return;
        }
        let settings = self.config.borrow().records.clone();
        let outcome = Store::open(&self.directory, self.member.clone(), &settings);
        if outcome.is_ok() {
            match add_owner(&self.directory, self.node) {
                Ok(owners) => drop(self.owners.set(owners)),
                Err(error) => tracing::warn!(%error, "cannot note whose records these are"),
            }
        }
        let failure = outcome.map(|store| drop(self.store.set(store))).err().map(|error| error.to_string());
        let before = std::mem::replace(&mut *self.failure.lock(), failure.clone());
        if let Some(error) = failure.filter(|error| before.as_ref() != Some(error)) {
            tracing::error!(error, "cannot open the record store: nothing is recorded");
        }
    }

    /// Returns the store, or `None` if this member has never recorded.
    ///
    /// # Errors
    /// The reason why the store cannot be opened.
    pub(super) fn store(&self) -> Result<Option<&Store>, String> {
        match self.store.get() {
            Some(store) => Ok(Some(store)),
            None => self.failure.lock().clone().map_or(Ok(None), Err),
        }
    }

    /// Records a station's result, if recording is enabled for the station or for its model.
    pub(crate) fn record_inspection(&self, station: &StationConfig, inspection: &Inspection) {
        if station.record || self.settings.load().includes(&inspection.model) {
            self.submit(entries::of_inspection(inspection, station.ok_images_kept));
        }
    }

    /// Whether a station's results should be recorded, but records or images are being lost.
    pub(crate) fn is_failing_for(&self, station: &StationConfig) -> bool {
        let is_recorded =
            station.record || station.models().iter().any(|model| self.settings.load().includes(model));
        is_recorded && self.problem().is_some()
    }

    fn submit(&self, record: NewRecord) {
        match self.store.get() {
            Some(store) => store.submit(record),
            None => _ = self.lost.fetch_add(1, Ordering::Relaxed),
        }
    }

    fn problem(&self) -> Option<String> {
        match self.store() {
            Ok(store) => store?.health().problem,
            Err(failure) => Some(format!("nothing is recorded: {failure}")),
        }
    }

    fn retention_warning(&self) -> Option<Diagnostic> {
        let store = self.store.get().filter(|_| self.is_recording())?;
        let (health, retention) = (store.health(), store.retention());
        let kept = [retention.ok_images_kept, retention.other_images_kept];
        capacity::retention(health.bytes, retention.capacity, health.bytes_max, kept, retention.rows_kept)
    }

    fn diagnostic(problem: &str) -> Diagnostic {
        let message = format!("records: {problem}");
        Diagnostic { severity: Severity::Problem, about: subject::RECORDS.to_owned(), model: None, message }
    }

    pub(super) fn register_metrics(&self, registry: &mut Registry) {
        if !matches!(self.store(), Ok(None)) {
            let health = self.store.get().map(Store::health);
            let retention = self.store.get().map(Store::retention).unwrap_or_default();
            let lost = self.lost.load(Ordering::Relaxed);
            registry.register_collector(Box::new(Snapshot { health, retention, lost }));
        }
    }

    /// Flushes the queued records, and closes the store.
    pub async fn close(&self) {
        if let Some(store) = self.store.get() {
            store.close().await;
        }
    }
}

impl PredictionObserver for Recorder {
    fn observe(&self, prediction: &Observation<'_>) {
        if self.settings.load().includes(prediction.model.as_str()) {
            let now = since_epoch(wall_clock());
            self.submit(entries::of_prediction(
                prediction,
                u64::try_from(now.as_millis()).unwrap_or(u64::MAX),
            ));
        }
    }
}
