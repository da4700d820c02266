//! The jobs of one gateway: their store, replicator, brokers and webhook secret.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use arc_swap::ArcSwap;
use lineside_brokers::{BrokerStatus, Brokers};
use lineside_http::HttpClient;
use lineside_jobs::{
    Clock, Job, JobId, JobStore, Limits, NatsConfig, Owner, Page, ReplicationStatus, Replicator, SqliteStore,
    StoreError, now,
};
use lineside_wire::{ClusterId, NodeId};
use tokio::{
    sync::{
        SetOnce,
        broadcast::{
            Receiver,
            error::{RecvError, TryRecvError},
        },
    },
    time::Instant,
};

use crate::{settings::JobsConfig, webhook};

/// The jobs that this gateway has taken.
pub struct Jobs {
    pub(crate) store: Arc<dyn JobStore>,
    /// The same one, for whoever keeps copies of its jobs.
    disk: Arc<SqliteStore>,
    /// Keeps these copies, once the settings name servers for them.
    pub(crate) replicator: SetOnce<Replicator>,
    cluster: ClusterId,
    pub(crate) member: NodeId,
    pub(crate) clock: Clock,
    pub(crate) config: ArcSwap<JobsConfig>,
    /// Names of requests that are being stored just now.
    storing: Mutex<BTreeSet<(Owner, String)>>,
    /// Changes that were counted, and those that were not.
    counted: Mutex<(u64, Receiver<Arc<Job>>)>,
    /// What webhooks are signed with.
    pub(crate) secret: webhook::Secret,
    pub(crate) webhook_client: HttpClient,
    webhook_failures: Mutex<webhook::failures::Failures>,
    /// Where requests come from beside HTTP.
    pub(crate) brokers: Brokers,
}

impl Jobs {
    /// Opens the jobs that this member has kept in a directory of their own.
    ///
    /// # Errors
    /// The directory cannot be used.
    pub fn open(
        directory: &Path,
        (cluster, member): (ClusterId, NodeId),
        config: JobsConfig,
        brokers: Brokers,
    ) -> Result<Arc<Self>, StoreError> {
        let limits = Limits {
            jobs_max: config.count_max.into(),
            bytes_max: config.bytes_max,
            free_percent: config.disk_free_percent.into(),
            results_for: config.keep_results,
            failures_for: config.keep_failures,
        };
        let clock = Clock::open(directory);
        let store = Arc::new(SqliteStore::open(directory, member, limits, now())?);
        let key = config.webhook_key.clone().unwrap_or_else(|| directory.join("webhook.key"));
        let secret = webhook::Secret::open(&key)
            .map_err(|error| StoreError::Broken(format!("{}: {error}", key.display())))?;
        let replicator = SetOnce::new();
        if let Some(nats) = config.copied_to() {
            // Servers that members run and that never had a job may never have worked: nothing is rejected for want of them.
            let have_worked = nats.members.is_empty() || store.was_copied();
            let named = Replicator::new(Arc::clone(&store), cluster, nats);
            if have_worked {
                named.begin();
            }
            drop(replicator.set(named));
        }
        Ok(Arc::new(Self {
            counted: Mutex::new((0, store.changes())),
            store: Arc::clone(&store) as Arc<dyn JobStore>,
            disk: store,
            replicator,
            cluster,
            member,
            clock,
            config: ArcSwap::from_pointee(config),
            storing: Mutex::default(),
            secret,
            webhook_client: HttpClient::default(),
            webhook_failures: Mutex::default(),
            brokers,
        }))
    }

    /// Puts those settings in force that can change while jobs run.
    pub fn reload(&self, config: JobsConfig) {
        if !config.is_copied()
            && self.config.load().is_copied()
            && let Some(replicator) = self.replicator.get()
        {
            replicator.let_go();
            tracing::warn!(
                "jobs.engine is now empty: job replication is off, and jobs that waited for its servers now \
                 run"
            );
        }
        if !self.replicator.initialized()
            && let Some(servers) = config.copied_to()
        {
            self.copy_to(servers);
        }
        self.config.store(Arc::new(config));
    }

    /// Copies jobs to these servers: from their first response on, where there were none before. Those that wait are copied,
    /// too.
    pub fn copy_to(&self, servers: NatsConfig) {
        if let Some(replicator) = self.replicator.get() {
            return replicator.change(servers);
        }
        let replicator = Replicator::new(Arc::clone(&self.disk), self.cluster, servers);
        // Settings are put in force by one after the other.
        drop(self.replicator.set(replicator));
    }

    pub fn store(&self) -> &Arc<dyn JobStore> {
        &self.store
    }

    /// How it stands with each broker.
    pub fn brokers(&self) -> Vec<BrokerStatus> {
        self.brokers.status()
    }

    /// How it stands with the servers that keep copies of jobs, where the settings name some.
    pub fn engine(&self) -> Option<ReplicationStatus> {
        // One that nobody needs any more is there until the next start.
        self.replicator.get().filter(|_| self.config.load().is_copied()).map(Replicator::status)
    }

    /// Whether there are jobs or results here that no other machine has. A store that fails may have some.
    pub async fn has_unreplicated(&self) -> bool {
        if self.engine().is_some_and(|engine| engine.is_up && engine.copies > 1) {
            return false;
        }
        !self.store.list(Page { count: 1, ..Page::default() }).await.is_ok_and(|jobs| jobs.is_empty())
    }

    /// Returns the models for which jobs are waiting.
    ///
    /// # Errors
    /// The store fails.
    pub async fn waiting_models(&self) -> Result<Vec<String>, StoreError> {
        Ok(self.store.models().await?.into_iter().map(|(model, _)| model).collect())
    }

    /// Leaves the disk's reserve free, instead of [`JobsConfig::disk_free_percent`].
    pub fn use_disk_reserve(&self) {
        self.disk.use_disk_reserve();
    }

    /// Returns the share of the disk that jobs leave free, or `None` if they leave its reserve.
    pub fn disk_free_percent(&self) -> Option<u64> {
        (!self.disk.uses_disk_reserve()).then(|| self.config.load().disk_free_percent.into())
    }

    /// Returns how full the store is, in percent of its limits.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn fill_percent(&self) -> Result<u64, StoreError> {
        self.disk.fill_percent().await
    }

    /// Returns a message for each receiver whose webhooks are rejected, keep failing or were given up.
    pub fn failing_webhooks(&self) -> Vec<String> {
        self.webhook_failures().current(Instant::now())
    }

    pub(crate) fn webhook_failures(&self) -> std::sync::MutexGuard<'_, webhook::failures::Failures> {
        self.webhook_failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Grows with every change of a job that is kept here.
    pub fn changes(&self) -> u64 {
        let mut counted = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        let (count, changes) = &mut *counted;
        loop {
            match changes.try_recv() {
                Ok(_) => *count += 1,
                Err(TryRecvError::Lagged(missed)) => *count += missed,
                Err(TryRecvError::Empty | TryRecvError::Closed) => return *count,
            }
        }
    }

    /// Waits until a job is as it is wanted, until the deadline at most. Gives it as it is then; `None` where there is none.
    pub(crate) async fn wait(
        &self,
        id: JobId,
        deadline: Instant,
        is_wanted: impl Fn(&Job) -> bool,
    ) -> Result<Option<Job>, StoreError> {
        let mut changes = self.store.changes();
        loop {
            let Some(job) = self.store.get(id).await? else { return Ok(None) };
            if is_wanted(&job) {
                return Ok(Some(job));
            }
            loop {
                match tokio::time::timeout_at(deadline, changes.recv()).await {
                    Err(_) | Ok(Err(RecvError::Closed)) => return Ok(Some(job)),
                    Ok(Ok(changed)) if changed.id != id => {}
                    // It is read anew: what was missed is in it.
                    Ok(Ok(_) | Err(RecvError::Lagged(_))) => break,
                }
            }
        }
    }

    /// Keeps others from using the same name until the request that has it is stored.
    pub(crate) fn begin(&self, owner: Owner, key: &str) -> Option<Storing<'_>> {
        let name = (owner, key.to_owned());
        let is_new = self.storing().insert(name.clone());
        is_new.then_some(Storing { jobs: self, name })
    }

    fn storing(&self) -> std::sync::MutexGuard<'_, BTreeSet<(Owner, String)>> {
        self.storing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request whose name nobody else can use.
pub(crate) struct Storing<'a> {
    jobs: &'a Jobs,
    name: (Owner, String),
}

impl Drop for Storing<'_> {
    fn drop(&mut self) {
        self.jobs.storing().remove(&self.name);
    }
}
