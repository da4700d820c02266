//! The jobs of one gateway: their store, replicator, brokers and webhook secret.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use arc_swap::ArcSwap;
use lineside_brokers::{BrokerStatus, Brokers};
use lineside_http::HttpClient;
use lineside_jobs::{
    Answer, Clock, Delivered, Job, JobId, JobStore, Limits, NatsConfig, Owner, Page, ReplicationStatus,
    Replicator, SqliteStore, Status, StoreError, now,
};
use lineside_wire::{ClusterId, NodeId};
use parking_lot::{Mutex, MutexGuard};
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

/// The jobs that this gateway has accepted.
pub struct Jobs {
    pub(crate) store: Arc<dyn JobStore>,
    /// The same store with its concrete type, which the replicator needs.
    disk: Arc<SqliteStore>,
    /// Set once the settings name replication servers.
    pub(crate) replicator: SetOnce<Replicator>,
    cluster: ClusterId,
    pub(crate) member: NodeId,
    pub(crate) clock: Clock,
    pub(crate) config: ArcSwap<JobsConfig>,
    /// The idempotency keys of the requests that are being stored.
    locked_keys: Mutex<BTreeSet<(Owner, String)>>,
    /// The number of changes so far, and a subscription to those not yet counted.
    change_counter: Mutex<(u64, Receiver<Arc<Job>>)>,
    /// The key that signs webhooks.
    pub(crate) secret: webhook::Secret,
    pub(crate) webhook_client: HttpClient,
    webhook_failures: Mutex<webhook::failures::Failures>,
    /// The brokers and watched folders that jobs also come from.
    pub(crate) brokers: Brokers,
}

impl Jobs {
    /// Opens this member's job store, which has a separate directory.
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
        if let Some(nats) = config.replication_servers() {
            // Member-run servers that never received a job may never have worked, so jobs are not rejected while they
            // are unavailable.
            let have_worked = nats.members.is_empty() || store.was_replicated();
            let new_replicator = Replicator::new(Arc::clone(&store), cluster, nats);
            if have_worked {
                new_replicator.begin();
            }
            drop(replicator.set(new_replicator));
        }
        Ok(Arc::new(Self {
            change_counter: Mutex::new((0, store.changes())),
            store: Arc::clone(&store) as Arc<dyn JobStore>,
            disk: store,
            replicator,
            cluster,
            member,
            clock,
            config: ArcSwap::from_pointee(config),
            locked_keys: Mutex::default(),
            secret,
            webhook_client: HttpClient::default(),
            webhook_failures: Mutex::default(),
            brokers,
        }))
    }

    /// Applies the settings that can change while jobs run.
    pub fn reload(&self, config: JobsConfig) {
        if !config.is_replicated()
            && self.config.load().is_replicated()
            && let Some(replicator) = self.replicator.get()
        {
            replicator.let_go();
            tracing::warn!(
                "jobs.engine is now empty: job replication is off, and jobs that waited for its servers now \
                 run"
            );
        }
        if !self.replicator.initialized()
            && let Some(servers) = config.replication_servers()
        {
            self.replicate_to(servers);
        }
        self.config.store(Arc::new(config));
    }

    /// Replicates jobs to these servers, including the jobs that are already queued. If replication was off, it begins
    /// when they first respond.
    pub fn replicate_to(&self, servers: NatsConfig) {
        if let Some(replicator) = self.replicator.get() {
            return replicator.change(servers);
        }
        let replicator = Replicator::new(Arc::clone(&self.disk), self.cluster, servers);
        // Settings are applied one at a time, so no other call can have set it.
        drop(self.replicator.set(replicator));
    }

    pub fn store(&self) -> &Arc<dyn JobStore> {
        &self.store
    }

    /// Returns the status of each broker.
    pub fn brokers(&self) -> Vec<BrokerStatus> {
        self.brokers.status()
    }

    /// Returns the replication status, if replication is configured.
    pub fn replication(&self) -> Option<ReplicationStatus> {
        // A replicator that is no longer configured remains until the next start.
        self.replicator.get().filter(|_| self.config.load().is_replicated()).map(Replicator::status)
    }

    /// Returns whether this gateway has jobs or results that no other machine has. A failing store is assumed to have
    /// some.
    pub async fn has_unreplicated(&self) -> bool {
        if self.replication().is_some_and(|replication| replication.is_up && replication.copies > 1) {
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

    pub(crate) fn webhook_failures(&self) -> MutexGuard<'_, webhook::failures::Failures> {
        self.webhook_failures.lock()
    }

    /// Returns a counter that increases with every change to a local job.
    pub fn changes(&self) -> u64 {
        let mut change_counter = self.change_counter.lock();
        let (count, changes) = &mut *change_counter;
        loop {
            match changes.try_recv() {
                Ok(_) => *count += 1,
                Err(TryRecvError::Lagged(missed)) => *count += missed,
                Err(TryRecvError::Empty | TryRecvError::Closed) => return *count,
            }
        }
    }

    /// Waits until a job satisfies `is_wanted`, or until the deadline. Returns the job's state at that time, or `None`
    /// if there is no such job.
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
                    // Reread the job, which also covers any missed changes.
                    Ok(Ok(_) | Err(RecvError::Lagged(_))) => break,
                }
            }
        }
    }

    /// Returns a job's response for its reader, and starts its retention.
    pub(crate) async fn deliver(&self, job: &mut Job) -> Result<Option<Answer>, StoreError> {
        let answer = self.store.answer(job.id).await?;
        self.mark_delivered(job).await;
        Ok(answer)
    }

    /// Starts the retention of a job's result. If the store fails, the result is only kept longer.
    pub(crate) async fn mark_delivered(&self, job: &mut Job) {
        let retention = u64::try_from(self.config.load().keep_results.as_millis()).unwrap_or(u64::MAX);
        if job.status == Status::Succeeded
            && job.custom_id.is_none()
            && job.expires_at > Some(now().saturating_add(retention))
            && let Ok(expires_at) = self.store.mark_delivered(Delivered::Job(job.id), now()).await
        {
            job.expires_at = Some(expires_at);
        }
    }

    /// Returns whether a request with this idempotency key is being stored.
    pub(crate) fn is_locked(&self, owner: Owner, key: &str) -> bool {
        self.locked_keys().contains(&(owner, key.to_owned()))
    }

    /// Locks an idempotency key until its request is stored. Returns `None` if the key is already locked.
    pub(crate) fn lock_key(&self, owner: Owner, key: &str) -> Option<KeyGuard<'_>> {
        let owner_and_key = (owner, key.to_owned());
        let is_new = self.locked_keys().insert(owner_and_key.clone());
        // Built only on success: dropping a guard would release the other request's lock.
        is_new.then(|| KeyGuard { jobs: self, owner_and_key })
    }

    fn locked_keys(&self) -> MutexGuard<'_, BTreeSet<(Owner, String)>> {
        self.locked_keys.lock()
    }
}

/// Holds the lock on an idempotency key until it is dropped.
pub(crate) struct KeyGuard<'a> {
    jobs: &'a Jobs,
    owner_and_key: (Owner, String),
}

impl Drop for KeyGuard<'_> {
    fn drop(&mut self) {
        self.jobs.locked_keys().remove(&self.owner_and_key);
    }
}
