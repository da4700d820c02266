//! The agent's event loop. It starts fetches, renewals and writes as tasks, and applies their results.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use lineside_certs::{Identity, Issued, Trust, TrustError};
use lineside_disk::{FileWorkError, FileWorker};
use lineside_mesh::Destination;
use lineside_wire::{NodeId, SignedTrust};
use rand::{
    SeedableRng as _,
    rngs::StdRng,
    seq::{IteratorRandom as _, SliceRandom as _},
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    ExpiredAnswer, Host, LocalAuthority, NotRenewed, Parts, Peer,
    expired::{Backoff, renew_expired},
    list_sync::{FetchOutcome, ListSync, has_caught_up},
    log,
    offers::Offers,
    persist::WriteQueue,
    rpc,
    rpc::TrustCallError,
    schedule::Schedule,
    successor::{successor, with_newer_trust},
};

/// Maximum number of CA hosts that one renewal attempt calls.
const CA_HOSTS_MAX: usize = 4;

/// Time after startup during which a missing CA host does not count as a failed renewal.
const START_GRACE: Duration = Duration::from_secs(10);

/// Timeout for checking whether another process has already stored a new certificate. Renewal proceeds without it.
const STORE_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before a merge is retried when the local CA's queue is full, and before the end of its hold is.
const MERGE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum sleep, so that the loop notices steps of the system clock and raises expiry alarms.
const SLEEP_MAX: Duration = Duration::from_secs(60);
/// Minimum sleep. Prevents a busy loop when work is due but cannot start.
const SLEEP_MIN: Duration = Duration::from_millis(50);

/// The result of a background task.
enum TaskOutput {
    Fetch { node: NodeId, list: Result<SignedTrust, TrustCallError> },
    Offer(Result<(), TrustCallError>),
    Renewal(Result<RenewedIdentity, TrustCallError>),
    Recovery(Result<ExpiredAnswer, NotRenewed>),
    Write(Result<(), FileWorkError>),
}

/// Where a renewed certificate comes from.
enum RenewedIdentity {
    Issued(Issued),
    /// Another process that shares the store has already renewed the certificate.
    Stored(Box<Identity>),
}

/// Keeps the certificate and the trust list of one process up to date.
pub struct Agent<H> {
    parts: Parts<H>,
    schedule: Schedule,
    /// Backoff for *recovery*: the renewal of a certificate that has expired, or that peers reject.
    recovery_backoff: Backoff,
    /// The addresses of the latest recovery attempt.
    recovery_addresses: Vec<SocketAddr>,
    list_sync: ListSync,
    writes: WriteQueue,
    files: FileWorker,
    tasks: JoinSet<TaskOutput>,
    is_renewing: bool,
    /// Whether a renewal was due while no CA host was available.
    awaits_ca_host: bool,
    /// Whether a failure to renew the current certificate was logged.
    failure_logged: bool,
    /// Whether the CA's refusal to renew the expired certificate was logged.
    rejection_logged: bool,
    /// A trust list that did not fit into the local CA's queue.
    pending_merge: Option<SignedTrust>,
    offers: Offers,
    /// Earliest time to tell a held local CA to resume.
    resume_at: Instant,
    /// Whether the local CA was open when the mesh and the host were last told.
    was_ca_open: Option<bool>,
    started: Instant,
    rng: StdRng,
}

impl<H: Host> Agent<H> {
    /// Creates an agent, which does nothing until [`Agent::run`] is awaited.
    #[must_use]
    pub fn new(parts: Parts<H>) -> Self {
        let mut rng = StdRng::from_rng(&mut rand::rng());
        let identity = parts.credentials.identity();
        let now = Instant::now();
        let schedule = schedule(&identity, parts.credentials.clock().now(), &mut rng);
        Self {
            parts,
            schedule,
            recovery_backoff: Backoff::new(now),
            recovery_addresses: Vec::new(),
            list_sync: ListSync::default(),
            writes: WriteQueue::new(now),
            files: FileWorker::default(),
            tasks: JoinSet::new(),
            is_renewing: false,
            awaits_ca_host: false,
            failure_logged: false,
            rejection_logged: false,
            pending_merge: None,
            offers: Offers::new(now),
            resume_at: now,
            was_ca_open: None,
            started: now,
            rng,
        }
    }

    /// Runs until discovery stops or a task panics, and returns the name of the component that failed.
    pub async fn run(mut self) -> &'static str {
        let mut local_lists = self.parts.authority.as_ref().map(|authority| authority.lists());
        loop {
            self.start_due_work();
            self.check_expiry();
            let wake = self.next_wake();
            let refusals = self.parts.refusals.clone();
            tokio::select! {
                is_running = self.parts.host.changed() => if !is_running {
                    return "discovery";
                },
                () = refusals.changed() => {}
                Some(result) = self.tasks.join_next() => match result {
                    Ok(output) => self.on_task_finished(output),
                    Err(_) => return "the trust agent",
                },
                list = next_local_list(&mut local_lists) => {
                    match list {
                        Some(list) => self.on_local_list(&list),
                        None => local_lists = None,
                    }
                    self.follow_local_ca();
                }
                () = sleep(wake) => {}
            }
        }
    }

    /// Starts the fetches, renewal, writes and merge that are due.
    fn start_due_work(&mut self) {
        let peers = self.parts.host.peers();
        let own = self.identity().trust().stamp();
        let is_ca_host = self.local_ca().is_some();
        while let Some(peer) =
            self.list_sync.start_fetch(own, is_ca_host, &peers, Instant::now(), &mut self.rng)
        {
            let mesh = self.parts.mesh.clone();
            self.tasks.spawn(async move {
                let list = rpc::fetch_trust_list(&mesh, peer.destination()).await;
                TaskOutput::Fetch { node: peer.node, list }
            });
        }
        if self.parts.renews {
            self.start_renewal(peers.iter().filter(|peer| peer.has_key).map(Peer::destination).collect());
        }
        self.start_writes();
        if let Some(list) = self.pending_merge.take() {
            self.merge(&list);
        }
        self.start_offer(&peers);
        let now = Instant::now();
        if self.resume_at <= now
            && let Some(held) = self.local_ca().filter(|authority| authority.is_held()).cloned()
            && has_caught_up(own, &peers)
            && let Some(newest) = self.identity().trust().signed().cloned()
        {
            held.resume(newest);
            self.resume_at = now + MERGE_RETRY_INTERVAL;
        }
    }

    fn start_offer(&mut self, peers: &[Peer]) {
        if let Some(host) = peers.iter().filter(|peer| peer.has_key).choose(&mut self.rng)
            && let Some(list) = self.offers.start(Instant::now())
        {
            let (mesh, to) = (self.parts.mesh.clone(), host.destination());
            self.tasks.spawn(async move { TaskOutput::Offer(rpc::offer(&mesh, to, &list).await) });
        }
    }

    /// Keeps the list that was in effect if its successor lacks one of its revocations. A CA host merges by itself.
    fn keep_superseded(&mut self, previous: &Trust) {
        let identity = self.identity();
        if identity.role().is_member()
            && self.local_ca().is_none()
            && previous.stamp() != identity.trust().stamp()
            && identity.trust().lacks_revocations_of(previous)
            && let Some(list) = previous.signed()
        {
            self.offers.add(list.clone());
        }
    }

    /// Tells the mesh and the host if the local CA has opened or closed.
    fn follow_local_ca(&mut self) {
        let enrolment = self.local_ca().map(|authority| authority.enrolment());
        if self.was_ca_open.replace(enrolment.is_some()) != Some(enrolment.is_some()) {
            self.parts.mesh.set_enrolment(enrolment);
            self.notify_host();
        }
    }

    fn start_writes(&mut self) {
        while let Some(write) = self.writes.start_write(Instant::now()) {
            let store = Arc::clone(&self.parts.store);
            let clock = self.parts.credentials.clock().clone();
            let writing = write.run(store, self.identity(), clock, self.files.clone());
            self.tasks.spawn(async move { TaskOutput::Write(writing.await) });
        }
    }

    /// Starts a renewal if one is due and a CA is available. At most one renewal or recovery runs at a time.
    fn start_renewal(&mut self, mut ca_hosts: Vec<Destination>) {
        let now = self.now();
        self.schedule.clamp_to_clock(now);
        if self.is_renewing || self.start_recovery(&ca_hosts, now) {
            return;
        }
        let local_ca = self.local_ca().cloned();
        let is_ca_available = local_ca.is_some() || !ca_hosts.is_empty();
        if self.awaits_ca_host && is_ca_available {
            self.awaits_ca_host = false;
            self.schedule.on_ca_available(now, &mut self.rng);
        }
        if !self.schedule.is_due(now) {
            return;
        }
        if !is_ca_available {
            if self.started.elapsed() >= START_GRACE {
                self.awaits_ca_host = true;
                self.on_renewal_failed("no CA host is available");
            }
            return;
        }
        self.is_renewing = true;
        ca_hosts.shuffle(&mut self.rng);
        ca_hosts.truncate(CA_HOSTS_MAX);
        let current = self.identity();
        let store = Arc::clone(&self.parts.store);
        let files = self.files.clone();
        let mesh = self.parts.mesh.clone();
        self.tasks.spawn(async move {
            let old = Arc::clone(&current);
            let read =
                timeout(STORE_READ_TIMEOUT, files.run(move || Ok(store.renewed_by_another(&old)))).await;
            if let Ok(Ok(Some(stored))) = read {
                return TaskOutput::Renewal(Ok(RenewedIdentity::Stored(Box::new(stored))));
            }
            let issued = rpc::renew(&current, local_ca.as_deref(), &mesh, &ca_hosts).await;
            TaskOutput::Renewal(issued.map(RenewedIdentity::Issued))
        });
    }

    /// Starts a recovery attempt if one is needed and due. Returns whether regular renewal must be skipped, because an
    /// attempt has started or the certificate has expired.
    fn start_recovery(&mut self, ca_hosts: &[Destination], now: SystemTime) -> bool {
        // The local CA needs no handshake, so regular renewal still works. But only another CA host has the list that
        // revokes this member.
        if self.local_ca().is_some() && !self.parts.mesh.is_rejected_as_revoked() {
            return false;
        }
        let current = self.identity();
        let instant = Instant::now();
        let is_expired = current.not_after() <= now;
        if self.parts.refusals.take_new_address_flag() && is_expired {
            self.recovery_backoff.on_new_address(instant);
        }
        let mut addresses = self.parts.refusals.candidates(is_expired);
        if is_expired {
            // A process whose certificate expired while it was running still knows the CA hosts.
            addresses.extend(ca_hosts.iter().map(|host| host.address));
            addresses.sort_unstable();
            addresses.dedup();
        }
        if addresses.is_empty() || instant < self.recovery_backoff.due() {
            return is_expired;
        }
        // Members that start together should not all try the same address first.
        addresses.shuffle(&mut self.rng);
        self.recovery_addresses.clone_from(&addresses);
        self.is_renewing = true;
        self.tasks.spawn(async move { TaskOutput::Recovery(renew_expired(&current, &addresses).await) });
        true
    }

    fn on_task_finished(&mut self, output: TaskOutput) {
        match output {
            TaskOutput::Fetch { node, list } => self.on_fetch_finished(node, list),
            TaskOutput::Offer(outcome) => {
                if self.offers.finish(outcome.is_ok(), Instant::now())
                    && let Err(reason) = outcome
                {
                    tracing::warn!(
                        %reason,
                        "no CA host has merged a superseded trust list: check its revocations"
                    );
                }
            }
            TaskOutput::Renewal(renewed) => {
                self.is_renewing = false;
                match renewed {
                    Ok(RenewedIdentity::Issued(issued)) => self.on_certificate_issued(issued),
                    Ok(RenewedIdentity::Stored(identity)) => {
                        tracing::info!("another process that shares this identity has renewed it");
                        self.apply_certificate(&identity, None);
                    }
                    Err(reason) => self.on_renewal_failed(&reason.to_string()),
                }
            }
            TaskOutput::Recovery(response) => {
                self.is_renewing = false;
                self.on_recovery_finished(response);
            }
            TaskOutput::Write(written) => {
                let report = self.writes.finish_write(written.is_ok(), Instant::now());
                let reason = written.err().map(|error| error.to_string()).unwrap_or_default();
                log::write_finished(report, &reason);
            }
        }
    }

    fn on_recovery_finished(&mut self, response: Result<ExpiredAnswer, NotRenewed>) {
        let instant = Instant::now();
        let was_expired = self.is_expired();
        match response {
            Ok(ExpiredAnswer::Renewed { issued, now }) => {
                self.recovery_backoff.on_response(was_expired, instant);
                self.parts.refusals.clear();
                self.on_certificate_issued(issued);
                // If a new certificate appears expired, the local clock is ahead or the CA's is behind. In both cases,
                // using the CA's time lets this member work with its peers.
                if self.is_expired() {
                    tracing::warn!(
                        "a newly issued certificate has already expired by this machine's clock: the CA's \
                         time is used instead; set the clock"
                    );
                    self.parts.credentials.clock().correct(now);
                }
            }
            Ok(ExpiredAnswer::Revoked(list)) => {
                self.recovery_backoff.on_response(false, instant);
                if let Err(error) = self.accept_list(&list) {
                    tracing::warn!(%error, "the CA says that this member was revoked, but its trust list was \
                                            rejected");
                }
            }
            Err(NotRenewed { reason, retry_after, is_refused }) => {
                self.recovery_backoff.on_failure(retry_after, instant, &mut self.rng);
                if was_expired && is_refused && !std::mem::replace(&mut self.rejection_logged, true) {
                    self.parts.host.tried(false);
                    tracing::error!(reason, "the certificate has expired, and the CA does not renew it");
                } else if was_expired {
                    self.parts.host.tried(false);
                    self.log_renewal_failure(&reason);
                } else {
                    // The rejecting peer may be an ordinary member with a wrong clock. Its next rejection records its
                    // address again.
                    self.parts.refusals.remove(&self.recovery_addresses);
                    tracing::debug!(reason, "no member that rejects this member's certificate can renew it");
                }
            }
        }
    }

    fn on_fetch_finished(&mut self, node: NodeId, list: Result<SignedTrust, TrustCallError>) {
        let (outcome, reason) = match list {
            Ok(list) => match self.accept_list(&list) {
                Ok(outcome) => (outcome, String::new()),
                Err(error) => (FetchOutcome::Rejected, error.to_string()),
            },
            Err(reason) => (FetchOutcome::NoUpdate, reason.to_string()),
        };
        let is_first_rejection = self.list_sync.finish_fetch(node, outcome, Instant::now());
        match outcome {
            FetchOutcome::Rejected if is_first_rejection => {
                tracing::warn!(%node, reason, "rejected a trust list from a peer");
            }
            FetchOutcome::Rejected | FetchOutcome::NoUpdate => {
                tracing::debug!(%node, reason, "could not fetch a newer trust list from a peer");
            }
            FetchOutcome::Accepted => {}
        }
    }

    /// Verifies a trust list from a peer, applies it if it is newer, and passes it to the local CA.
    fn accept_list(&mut self, list: &SignedTrust) -> Result<FetchOutcome, TrustError> {
        match self.identity().trust().succeed(list) {
            Ok(trust) => {
                self.apply_trust(&trust);
                self.merge(list);
                Ok(FetchOutcome::Accepted)
            }
            // Another CA host signed a list with the same version.
            Err(TrustError::SameNumber(_)) if self.local_ca().is_some() => {
                self.merge(list);
                Ok(FetchOutcome::Accepted)
            }
            Err(TrustError::SameNumber(_) | TrustError::Older { .. }) => Ok(FetchOutcome::NoUpdate),
            Err(error) => Err(error),
        }
    }

    /// Passes another CA host's list to the local CA, if there is one. Retries later if its queue is full.
    fn merge(&mut self, list: &SignedTrust) {
        if self.local_ca().is_some_and(|authority| !authority.merge(list.clone())) {
            self.pending_merge = Some(list.clone());
        }
    }

    /// Applies a trust list that the local CA has signed.
    fn on_local_list(&mut self, list: &SignedTrust) {
        let identity = self.identity();
        match identity.trust().succeed(list) {
            Ok(trust) => {
                // The local CA is an old copy that was changed in isolation: its version is higher, but it lacks some
                // of the cluster's revocations.
                if trust.lacks_revocations()
                    && let Some(previous) = identity.trust().signed()
                {
                    tracing::warn!("the CA on this machine is behind the cluster and is being updated");
                    self.merge(previous);
                }
                self.apply_trust(&trust);
            }
            // A CA that has just opened may not know the list in effect. Only then: later, two hosts would answer each
            // other's merges for ever.
            Err(TrustError::SameNumber(_)) => {
                let is_new = self.was_ca_open != Some(true);
                if let Some(other) = identity.trust().signed().filter(|other| is_new && *other != list) {
                    self.merge(other);
                }
            }
            Err(error) => {
                // The local CA is an old copy, and the cluster has a newer list.
                tracing::warn!(%error, "the CA on this machine lags behind the cluster and is being updated");
                if let Some(newer) = identity.trust().signed() {
                    self.merge(newer);
                }
            }
        }
    }

    /// Applies a trust list before it is written, so that revocations do not wait for the disk.
    fn apply_trust(&mut self, trust: &Trust) {
        let previous = self.identity();
        self.parts.credentials.change(|current| with_newer_trust(current, trust));
        self.keep_superseded(previous.trust());
        log::trust_list(&self.identity());
        self.writes.on_identity_changed(None, Instant::now());
        self.notify_host();
        let now = self.now();
        self.schedule.set_issuing_generation(trust.issuing(), now, &mut self.rng);
    }

    fn on_certificate_issued(&mut self, issued: Issued) {
        match Identity::of(&issued) {
            Ok(renewed) => self.apply_certificate(&renewed, Some(issued)),
            Err(error) => self.on_renewal_failed(&error.to_string()),
        }
    }

    /// Applies a renewed certificate, with the newer of the two trust lists. `issued` is `None` if it is already
    /// stored.
    fn apply_certificate(&mut self, renewed: &Identity, issued: Option<Issued>) {
        let previous = self.identity();
        let now = self.now();
        if renewed.expires_in(now).is_none() && previous.expires_in(now).is_some() {
            return self
                .on_renewal_failed("the new certificate has already expired: check the CA host's clock");
        }
        let list = renewed.trust().signed().cloned();
        self.parts.credentials.change(|current| successor(current, renewed, now));
        self.keep_superseded(previous.trust());
        let identity = self.identity();
        self.schedule = schedule(&identity, now, &mut self.rng).with_min_interval(now);
        (self.failure_logged, self.rejection_logged) = (false, false);
        self.parts.host.tried(true);
        let valid_for = identity.expires_in(now).unwrap_or_default();
        log::renewed(&identity, valid_for, previous.expires_in(now).is_none());
        if previous.trust().stamp().number < identity.trust().stamp().number {
            log::trust_list(&identity);
            if let Some(list) = list {
                self.merge(&list);
            }
        }
        self.writes.on_identity_changed(issued, Instant::now());
        self.notify_host();
    }

    fn on_renewal_failed(&mut self, reason: &str) {
        let now = self.now();
        self.schedule.on_failure(now, &mut self.rng);
        self.parts.host.tried(false);
        self.log_renewal_failure(reason);
    }

    /// Warns of the first failure to renew a certificate, and logs later ones at debug level.
    fn log_renewal_failure(&mut self, reason: &str) {
        if std::mem::replace(&mut self.failure_logged, true) {
            tracing::debug!(reason, "the certificate was not renewed");
        } else if self.is_expired() {
            tracing::warn!(reason, "the expired certificate was not renewed; retrying");
        } else {
            tracing::warn!(reason, "the certificate was not renewed, but is still valid; retrying");
        }
    }

    fn check_expiry(&mut self) {
        let now = self.now();
        let left = self.identity().expires_in(now).unwrap_or_default();
        if let Some(alarm) = self.schedule.alarm(now).filter(|_| self.parts.renews) {
            log::expiry_alarm(alarm, left);
        }
    }

    /// Returns how long the loop may sleep.
    fn next_wake(&self) -> Duration {
        let now = Instant::now();
        let wall = self.now();
        let grace = self.started + START_GRACE;
        // The renewal schedule does not apply to an expired certificate: a recorded rejection or the recovery backoff
        // wakes the loop.
        let is_expired = self.local_ca().is_none() && self.identity().not_after() <= wall;
        let renewal = if self.is_renewing || !self.parts.renews || is_expired {
            SLEEP_MAX
        } else if self.schedule.is_due(wall) && now < grace {
            // Renewal is due, but no CA host has been discovered yet.
            grace - now
        } else {
            self.schedule.due().duration_since(wall).unwrap_or_default()
        };
        let merge = self.pending_merge.as_ref().map(|_| now + MERGE_RETRY_INTERVAL);
        let recovery =
            (!self.is_renewing && now < self.recovery_backoff.due()).then(|| self.recovery_backoff.due());
        let retry = [self.offers.due(), self.resume_at].into_iter().filter(|at| now < *at).min();
        let times = [self.writes.next_wake(), self.list_sync.next_wake(now), merge, recovery, retry];
        let soonest = times.into_iter().flatten().map(|time| time.saturating_duration_since(now)).min();
        soonest.map_or(renewal, |soonest| soonest.min(renewal)).clamp(SLEEP_MIN, SLEEP_MAX)
    }

    fn notify_host(&self) {
        self.parts.host.adopted(&self.identity(), self.local_ca().is_some());
    }

    fn is_expired(&self) -> bool {
        self.identity().not_after() <= self.now()
    }

    fn identity(&self) -> Arc<Identity> {
        self.parts.credentials.identity()
    }

    fn local_ca(&self) -> Option<&Arc<dyn LocalAuthority>> {
        self.parts.authority.as_ref().filter(|authority| authority.is_open())
    }

    /// Returns the time against which certificates are validated.
    fn now(&self) -> SystemTime {
        self.parts.credentials.clock().now()
    }
}

fn schedule(identity: &Identity, now: SystemTime, rng: &mut StdRng) -> Schedule {
    Schedule::new(identity.renewal(), identity.holder().generation, identity.trust().issuing(), now, rng)
}

/// Waits for the local CA's next trust list. Returns `None` when its worker has ended, and never completes without a CA.
async fn next_local_list(lists: &mut Option<watch::Receiver<Option<SignedTrust>>>) -> Option<SignedTrust> {
    let Some(lists) = lists else { return std::future::pending().await };
    loop {
        lists.changed().await.ok()?;
        if let Some(list) = lists.borrow_and_update().clone() {
            return Some(list);
        }
    }
}
