//! The CA worker, which handles joins and renewals sequentially.
//!
//! It has its own thread, because each response waits for the disk. Twice a second it also polls for changes by local
//! commands (a token, a revocation, a rotation), and passes any new trust list to the trust agent. On a member without
//! the CA key, it sleeps until the key is installed.

use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel},
    },
    thread,
    time::{Duration, SystemTime},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use futures_util::future::BoxFuture;
use lineside_certs::{
    Authority, AuthorityError, CA_HELD, Clock, Credentials, Identity, JoinCertificates, JoinRefusal,
    PeerIdentity, RenewRefusal, Subject, Token, TokenOrder, TrustError,
};
use lineside_member_config::Config;
use lineside_mesh::Enrolment;
use lineside_wire::{
    Enrolled, Fault, FaultCode, JoinParams, NodeId, RenewExpiredParams, RenewParams, SignedTrust, WebParams,
};
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

use super::ca_key::{LocalCa, superseded, unreadable};
use super::passphrase_guard::PassphraseGuard;
use crate::error::{FailureKind, MemberError, OrFail as _};

/// Queue capacity. Each job takes a few disk syncs, so further callers retry later or at another CA host.
const JOBS_MAX: usize = 8;

/// The retry delay suggested to a caller when the queue is full.
const BUSY_RETRY_MS: u64 = 500;

/// How often the worker polls for changes by other local processes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Retry interval for merging another CA host's trust list after a failed write.
const MERGE_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// How often the certificates presented to joining machines are reissued. They are valid for a day.
const REISSUE_INTERVAL: Duration = Duration::from_secs(3600);

/// A request to the worker.
enum Job {
    Join {
        params: JoinParams,
        exporter: [u8; 32],
        remote: SocketAddr,
        reply: ReplySender,
    },
    RenewExpired {
        params: RenewExpiredParams,
        exporter: [u8; 32],
        remote: SocketAddr,
        reply: ReplySender,
    },
    Renew {
        peer: Box<PeerIdentity>,
        params: RenewParams,
        reply: ReplySender,
        _slot: QueueSlot,
    },
    Web {
        peer: Box<PeerIdentity>,
        params: WebParams,
        reply: ReplySender,
        _slot: QueueSlot,
    },
    Merge {
        list: Box<SignedTrust>,
    },
    Resume {
        newest: Box<SignedTrust>,
    },
    /// Stores and opens a CA, which replaces the current one.
    Install {
        work: Install,
        reply: ReplySender<(bool, Option<String>)>,
    },
    /// Creates a join token for one machine, and returns it with its expiry time.
    Invite {
        order: TokenOrder,
        reply: ReplySender<(Token, SystemTime)>,
    },
    /// Issues admin credentials with this name, for a single command.
    Admin {
        name: String,
        reply: ReplySender<Credentials>,
    },
    /// Runs a closure, which sends its own response.
    Run(Work),
}

type Work = Box<dyn FnOnce(&Authority, SystemTime) + Send>;

type Install = Box<dyn FnOnce(SystemTime) -> Result<LocalCa, Fault> + Send>;

type ReplySender<T = Enrolled> = oneshot::Sender<Result<T, Fault>>;

/// The nodes with a queued renewal. Each gets one slot, so that no node can starve the others.
type WaitingNodes = Arc<Mutex<BTreeSet<NodeId>>>;

/// A node's slot in the queue, released on drop. The lock is held only for a lookup.
struct QueueSlot {
    node: NodeId,
    waiting: WaitingNodes,
}

impl QueueSlot {
    fn take(waiting: &WaitingNodes, node: NodeId) -> Option<Self> {
        let is_free = waiting.lock().insert(node);
        is_free.then(|| Self { node, waiting: Arc::clone(waiting) })
    }
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        self.waiting.lock().remove(&self.node);
    }
}

/// The state that the worker shares with its handles.
#[derive(Default)]
struct CaState {
    is_open: AtomicBool,
    is_held: AtomicBool,
    /// Set while the machine that a restored CA would revoke may still run.
    stays_held: AtomicBool,
    /// Why the CA cannot be used. Logged once, and reported for as long as it lasts.
    problem: ArcSwapOption<String>,
    /// Why the CA cannot follow the cluster's trust list.
    conflict: ArcSwapOption<String>,
}

/// Submits jobs to the CA worker. Cheap to clone. The thread exits when the last handle is dropped.
#[derive(Clone)]
pub struct CaHandle {
    jobs: SyncSender<Job>,
    waiting: WaitingNodes,
    /// Separate slots for HTTPS certificates, because a node may request both kinds at once.
    waiting_web: WaitingNodes,
    certificates: Arc<ArcSwap<JoinCertificates>>,
    lists: watch::Receiver<Option<SignedTrust>>,
    state: Arc<CaState>,
    config: Arc<Config>,
    pub guard: PassphraseGuard,
}

impl CaHandle {
    /// Starts the worker for the member with these credentials.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(ca: LocalCa, credentials: &Credentials, config: &Config) -> Result<Self, MemberError> {
        let node = credentials.identity().node();
        let opened = Self::open(ca, node, credentials.clock().clone(), config);
        opened.or_fail(
            FailureKind::Failed,
            "cannot start",
            "cannot create a thread: raise the system's limits",
        )
    }

    fn open(ca: LocalCa, node: NodeId, clock: Clock, config: &Config) -> io::Result<Self> {
        let (handle, mut worker, jobs) = Self::new(ca, node, clock, config);
        thread::Builder::new().name("lineside-authority".to_owned()).spawn(move || worker.run(&jobs))?;
        Ok(handle)
    }

    fn new(ca: LocalCa, node: NodeId, clock: Clock, config: &Config) -> (Self, CaWorker, Receiver<Job>) {
        let (jobs, jobs_out) = sync_channel(JOBS_MAX);
        let (lists_in, lists) = watch::channel(None);
        let handle = Self {
            jobs,
            waiting: WaitingNodes::default(),
            waiting_web: WaitingNodes::default(),
            certificates: Arc::default(),
            lists,
            state: Arc::default(),
            config: Arc::new(config.clone()),
            guard: PassphraseGuard::new(config),
        };
        let mut worker = CaWorker {
            authority: None,
            node,
            clock,
            lists: lists_in,
            certificates: Arc::clone(&handle.certificates),
            version: None,
            refresh_at: Instant::now(),
            state: Arc::clone(&handle.state),
            pending_merge: None,
        };
        // Initialise before the first join request can arrive.
        worker.adopt(ca);
        (handle, worker, jobs_out)
    }

    /// Subscribes to the trust lists that the CA signs. Also notifies when the CA opens or closes.
    pub(crate) fn lists(&self) -> watch::Receiver<Option<SignedTrust>> {
        self.lists.clone()
    }

    /// Whether this member holds the cluster's current signing key.
    pub fn is_open(&self) -> bool {
        self.state.is_open.load(Ordering::SeqCst) && self.lists.has_changed().is_ok()
    }

    /// Whether the CA was restored, and has not resumed yet.
    pub fn is_held(&self) -> bool {
        self.state.is_held.load(Ordering::SeqCst)
    }

    /// Returns the reason why the local CA cannot work, if any.
    pub fn problem(&self) -> Option<String> {
        let problem = self.state.problem.load_full().or_else(|| self.state.conflict.load_full());
        problem.as_deref().cloned().or_else(|| self.is_held().then(|| CA_HELD.to_owned()))
    }

    /// Releases the hold on a restored CA. The request is dropped if the queue is full, so the caller must repeat it.
    pub(crate) fn resume(&self, newest: SignedTrust) {
        if !self.state.stays_held.load(Ordering::SeqCst) {
            let _full = self.jobs.try_send(Job::Resume { newest: Box::new(newest) });
        }
    }

    /// Sets whether a restored CA is prevented from resuming automatically.
    pub fn keep_held(&self, stays_held: bool) {
        self.state.stays_held.store(stays_held, Ordering::SeqCst);
    }

    /// Switches to the CA that `work` stores and opens. Returns whether that CA is open, and its problem.
    pub(super) fn install(
        &self,
        work: impl FnOnce(&Config, SystemTime) -> Result<LocalCa, Fault> + Send + 'static,
    ) -> BoxFuture<'static, Result<(bool, Option<String>), Fault>> {
        let config = Arc::clone(&self.config);
        self.submit(|reply| Job::Install { work: Box::new(move |now| work(&config, now)), reply })
    }

    /// Runs `work` on the CA on behalf of `node`, using that node's queue slot.
    pub(super) fn run_for<T: Send + 'static>(
        &self,
        node: NodeId,
        work: impl FnOnce(&Authority, SystemTime) -> Result<T, Fault> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Fault>> {
        let Some(slot) = QueueSlot::take(&self.waiting, node) else {
            return Box::pin(std::future::ready(Err(busy())));
        };
        self.submit(|reply| {
            Job::Run(Box::new(move |authority, now| {
                let result = work(authority, now);
                drop(slot);
                let _gone = reply.send(result);
            }))
        })
    }

    /// Renews the certificate of a peer, or our own.
    pub fn renew(
        &self,
        peer: PeerIdentity,
        params: RenewParams,
    ) -> BoxFuture<'static, Result<Enrolled, Fault>> {
        match QueueSlot::take(&self.waiting, peer.node) {
            Some(_slot) => self.submit(|reply| Job::Renew { peer: Box::new(peer), params, reply, _slot }),
            None => Box::pin(std::future::ready(Err(busy()))),
        }
    }

    /// Issues an HTTPS certificate to a peer, or to this member.
    pub fn web(&self, peer: PeerIdentity, params: WebParams) -> BoxFuture<'static, Result<Enrolled, Fault>> {
        match QueueSlot::take(&self.waiting_web, peer.node) {
            Some(_slot) => self.submit(|reply| Job::Web { peer: Box::new(peer), params, reply, _slot }),
            None => Box::pin(std::future::ready(Err(busy()))),
        }
    }

    /// Queues the merge of another member's trust list. Returns false if the queue is full, so the caller must retry.
    pub fn merge(&self, list: SignedTrust) -> bool {
        self.jobs.try_send(Job::Merge { list: Box::new(list) }).is_ok()
    }

    /// Creates a join token for one machine. The token has no addresses yet.
    pub fn invite(&self, order: TokenOrder) -> BoxFuture<'static, Result<(Token, SystemTime), Fault>> {
        self.submit(|reply| Job::Invite { order, reply })
    }

    /// Issues admin credentials that exist only in memory.
    pub fn admin(&self, name: String) -> BoxFuture<'static, Result<Credentials, Fault>> {
        self.submit(|reply| Job::Admin { name, reply })
    }

    /// Runs an operator's `work` on the CA, unless the caller cancels while it is queued.
    pub fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Authority, SystemTime) -> Result<T, AuthorityError> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Fault>> {
        self.submit(|reply| {
            Job::Run(Box::new(move |authority, now| {
                if !reply.is_closed() {
                    let _gone = reply.send(work(authority, now).map_err(|error| command_fault(&error)));
                }
            }))
        })
    }

    fn submit<T: Send + 'static>(
        &self,
        job: impl FnOnce(ReplySender<T>) -> Job,
    ) -> BoxFuture<'static, Result<T, Fault>> {
        let (reply, response) = oneshot::channel();
        let rejection = match self.jobs.try_send(job(reply)) {
            Ok(()) => None,
            Err(TrySendError::Full(_)) => Some(busy()),
            Err(TrySendError::Disconnected(_)) => Some(closed()),
        };
        Box::pin(async move {
            match rejection {
                Some(fault) => Err(fault),
                None => response.await.unwrap_or_else(|_| Err(closed())),
            }
        })
    }
}

impl Enrolment for CaHandle {
    fn certificates(&self) -> JoinCertificates {
        JoinCertificates::clone(&self.certificates.load())
    }

    fn join(
        &self,
        params: JoinParams,
        exporter: [u8; 32],
        remote: SocketAddr,
    ) -> BoxFuture<'static, Result<Enrolled, Fault>> {
        self.submit(|reply| Job::Join { params, exporter, remote, reply })
    }

    fn renew_expired(
        &self,
        params: RenewExpiredParams,
        exporter: [u8; 32],
        remote: SocketAddr,
    ) -> BoxFuture<'static, Result<Enrolled, Fault>> {
        self.submit(|reply| Job::RenewExpired { params, exporter, remote, reply })
    }
}

fn busy() -> Fault {
    Fault::new(FaultCode::Busy, "the CA is busy; try again").retry_after_ms(BUSY_RETRY_MS)
}

fn closed() -> Fault {
    Fault::new(FaultCode::Unreachable, "this member does not have the CA key; try a CA host")
}

/// The state of the signing thread.
struct CaWorker {
    /// `None` while this member lacks the current signing key.
    authority: Option<Authority>,
    node: NodeId,
    clock: Clock,
    lists: watch::Sender<Option<SignedTrust>>,
    certificates: Arc<ArcSwap<JoinCertificates>>,
    /// The CA's on-disk version at the last refresh.
    version: Option<u64>,
    refresh_at: Instant,
    state: Arc<CaState>,
    /// Another CA host's trust list that could not be written, and when to retry.
    pending_merge: Option<(Box<SignedTrust>, Instant)>,
}

impl CaWorker {
    fn run(&mut self, jobs: &Receiver<Job>) {
        loop {
            let job = match self.authority {
                Some(_) => jobs.recv_timeout(POLL_INTERVAL),
                None => jobs.recv().map_err(RecvTimeoutError::from),
            };
            match job {
                Ok(job) => self.work(job),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            self.retry_merge();
            self.poll();
        }
    }

    /// Replaces the current CA, possibly with none.
    fn adopt(&mut self, LocalCa { authority, problem }: LocalCa) {
        (self.authority, self.version) = (authority, None);
        self.state.problem.store(problem.map(Arc::new));
        self.state.conflict.store(None);
        self.poll();
    }

    fn work(&mut self, job: Job) {
        let now = self.clock.now();
        if let Job::Install { work, reply } = job {
            let installed = work(now).map(|ca| {
                self.adopt(ca);
                (self.authority.is_some(), self.state.problem.load_full().as_deref().cloned())
            });
            let _gone = reply.send(installed);
            return;
        }
        // Dropping a job fails it with the fault from `closed`.
        let Some(authority) = &self.authority else { return };
        match job {
            // Skip jobs whose caller has timed out, as after a disk stall, so that no token or certificate is wasted. A
            // later timeout is harmless, because a repeated join gets the same result.
            Job::Join { reply, .. }
            | Job::RenewExpired { reply, .. }
            | Job::Renew { reply, .. }
            | Job::Web { reply, .. }
                if reply.is_closed() => {}
            Job::Join { params, exporter, remote, reply } => {
                let joined = authority.join(&params, &exporter, &remote.ip().to_string(), now);
                let _gone = reply.send(joined.map_err(|refusal| join_fault(&refusal)));
            }
            Job::RenewExpired { params, exporter, remote, reply } => {
                let from = remote.ip().to_string();
                let renewed = authority.renew_expired(&params, &exporter, &from, now);
                let _gone = reply.send(renewed.map_err(|refusal| renew_fault(&refusal)));
            }
            Job::Renew { peer, params, reply, _slot } => {
                let renewed = authority.renew(&peer, &params, now);
                let _gone = reply.send(renewed.map_err(|refusal| renew_fault(&refusal)));
            }
            Job::Web { peer, params, reply, _slot } => {
                let issued = authority.web(&peer, &params, now);
                let _gone = reply.send(issued.map_err(|refusal| renew_fault(&refusal)));
            }
            Job::Merge { list } => self.merge(list),
            Job::Resume { newest } => {
                let conflict = authority.resume(Some(&newest), now).err();
                let conflict = conflict.map(|error| format!("its restored CA cannot resume: {error}"));
                self.state.conflict.store(conflict.map(Arc::new));
            }
            Job::Install { .. } => unreachable!("it was handled above"),
            Job::Run(work) => work(authority, now),
            Job::Invite { reply, .. } if reply.is_closed() => {}
            Job::Invite { order, reply } => {
                let token = authority.create_token(&order, now);
                let expires_at = now + order.lifetime;
                let _gone =
                    reply.send(token.map(|token| (token, expires_at)).map_err(|error| command_fault(&error)));
            }
            Job::Admin { reply, .. } if reply.is_closed() => {}
            Job::Admin { name, reply } => {
                let _gone = reply.send(self.admin(authority, name, now));
            }
        }
    }

    fn admin(&self, authority: &Authority, name: String, now: SystemTime) -> Result<Credentials, Fault> {
        let issued = authority.issue(&Subject::local_admin(self.node, name), now);
        let issued = issued.map_err(|error| command_fault(&error))?;
        let identity = Identity::of(&issued);
        let broken = |_| Fault::new(FaultCode::Internal, "the CA issued a certificate that cannot be used");
        Ok(Credentials::new(Arc::new(identity.map_err(broken)?), self.clock.clone()))
    }

    fn merge(&mut self, list: Box<SignedTrust>) {
        // List numbers only grow, so a later list supersedes the pending one.
        self.pending_merge = None;
        let Some(authority) = &self.authority else { return };
        match authority.merge(&list, self.clock.now()) {
            Ok(true) => tracing::info!("merged changes from another CA host"),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "a trust list from another CA host was not accepted");
                if let AuthorityError::Trust(TrustError::OtherAuthority(_)) = error {
                    self.state.conflict.store(Some(Arc::new(error.to_string())));
                }
                if let AuthorityError::File { .. } | AuthorityError::Busy(_) = error {
                    self.pending_merge = Some((list, Instant::now() + MERGE_RETRY_INTERVAL));
                }
            }
        }
    }

    fn retry_merge(&mut self) {
        if let Some((list, _)) = self.pending_merge.take_if(|(_, at)| *at <= Instant::now()) {
            self.merge(list);
        }
    }

    /// Polls the disk for changes, and notifies the trust agent if the CA has opened or closed.
    fn poll(&mut self) {
        self.refresh();
        if self.authority.take_if(|authority| !authority.is_current()).is_some() {
            self.state.problem.store(Some(Arc::new(superseded())));
        }
        let is_open = self.authority.is_some();
        self.state.is_held.store(self.authority.as_ref().is_some_and(Authority::is_held), Ordering::SeqCst);
        if self.state.is_open.swap(is_open, Ordering::SeqCst) != is_open {
            self.lists.send_modify(|_| {});
        }
    }

    fn refresh(&mut self) {
        let Some(authority) = &self.authority else { return };
        let version = authority.disk_version();
        let now = Instant::now();
        if self.version == Some(version) && now < self.refresh_at {
            return;
        }
        match self.publish(authority) {
            Ok(()) => {
                self.version = Some(version);
                self.refresh_at = now + REISSUE_INTERVAL;
                if self.state.problem.swap(None).is_some() {
                    tracing::info!("the CA on this machine can be read again");
                }
            }
            Err(error) => {
                if self.state.problem.swap(Some(Arc::new(unreadable(&error)))).is_none() {
                    tracing::warn!(%error, "the CA on this machine cannot be read, trying again");
                }
            }
        }
    }

    fn publish(&self, authority: &Authority) -> Result<(), AuthorityError> {
        let list = authority.trust()?;
        let certificates = authority.join_certificates(self.node, self.clock.now())?;
        self.certificates.store(Arc::new(certificates));
        self.lists.send_if_modified(|published| {
            let is_new = published.as_ref() != Some(&list);
            if is_new {
                *published = Some(list);
            }
            is_new
        });
        Ok(())
    }
}

/// Converts a rejected join into a fault. All token errors share one message: only the audit log reveals the reason.
fn join_fault(refusal: &JoinRefusal) -> Fault {
    match refusal {
        JoinRefusal::Unknown | JoinRefusal::Expired | JoinRefusal::Used | JoinRefusal::OtherRole(_) => {
            Fault::new(
                FaultCode::PermissionDenied,
                "the token is invalid: it is unknown, used, expired, or for another role",
            )
        }
        JoinRefusal::Request(_) => Fault::new(FaultCode::InvalidParams, refusal.to_string()),
        JoinRefusal::Authority(error) => retryable_fault(error),
    }
}

pub(super) fn renew_fault(refusal: &RenewRefusal) -> Fault {
    match refusal {
        RenewRefusal::Revoked
        | RenewRefusal::InDoubt
        | RenewRefusal::Unknown
        | RenewRefusal::TooLate { .. }
        | RenewRefusal::Role(_) => Fault::new(FaultCode::PermissionDenied, refusal.to_string()),
        RenewRefusal::TooOften { within } => Fault::new(FaultCode::RateLimited, refusal.to_string())
            .retry_after_ms(u64::try_from(within.as_millis()).unwrap_or(u64::MAX)),
        RenewRefusal::Request(_) => Fault::new(FaultCode::InvalidParams, refusal.to_string()),
        RenewRefusal::Authority(error) => retryable_fault(error),
    }
}

/// Converts the failure of an operator's command, such as an invalid name, into a fault.
fn command_fault(error: &AuthorityError) -> Fault {
    match error {
        AuthorityError::Held => Fault::new(FaultCode::InvalidRequest, CA_HELD),
        AuthorityError::File { .. } | AuthorityError::Busy(_) => retryable_fault(error),
        error => Fault::new(FaultCode::InvalidParams, error.to_string()),
    }
}

/// Logs a CA failure, such as a full disk, and returns a retryable fault without the details.
fn retryable_fault(error: &AuthorityError) -> Fault {
    if let AuthorityError::Busy(_) = error {
        return busy();
    }
    tracing::warn!(%error, "the CA cannot issue a certificate now");
    Fault::new(FaultCode::Unreachable, "the CA cannot issue a certificate now; its log says why")
}

#[cfg(test)]
mod tests;
