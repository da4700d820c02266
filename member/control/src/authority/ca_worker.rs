//! The worker of the cluster's certificate authority: joins and renewals, one after the other.
//!
//! A thread of its own, because each response waits for the disk. It also looks twice a second whether a command on this
//! machine changed the authority (a token, a revocation, a rotation), and tells the trust agent of the new list. On a member
//! without the key it sleeps until that arrives.

use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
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
    Enrolled, Fault, FaultCode, JoinParams, NodeId, RenewExpiredParams, RenewParams, Role, SignedTrust,
    WebParams,
};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

use super::ca_key::{LocalCa, superseded, unreadable};
use super::passphrase_guard::PassphraseGuard;
use crate::error::{FailureKind, MemberError, OrFail as _};

/// Jobs that wait. Each takes a few syncs of the disk; beyond, the caller asks again or elsewhere.
const JOBS_MAX: usize = 8;

/// When a caller that found the queue full is to come again.
const BUSY_FOR_MS: u64 = 500;

/// How often the worker looks for changes that others made on this machine.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// How often a list of another holder is taken in again that could not be written.
const MERGE_EVERY: Duration = Duration::from_secs(30);

/// How often the certificates that joiners are shown are made anew; they last a day.
const CERTIFICATES_EVERY: Duration = Duration::from_secs(3600);

/// What the worker is asked for.
enum Job {
    Join {
        params: JoinParams,
        exporter: [u8; 32],
        remote: SocketAddr,
        answer: Answer,
    },
    RenewExpired {
        params: RenewExpiredParams,
        exporter: [u8; 32],
        remote: SocketAddr,
        answer: Answer,
    },
    Renew {
        peer: Box<PeerIdentity>,
        params: RenewParams,
        answer: Answer,
        _place: QueueSlot,
    },
    Web {
        peer: Box<PeerIdentity>,
        params: WebParams,
        answer: Answer,
        _place: QueueSlot,
    },
    Merge {
        seen: Box<SignedTrust>,
    },
    Resume {
        newest: Box<SignedTrust>,
    },
    /// Work that stores and opens a CA, which takes the place of the present one.
    Install {
        work: Install,
        answer: Answer<(bool, Option<String>)>,
    },
    /// A token for one machine, and when it ends.
    Invite {
        order: TokenOrder,
        answer: Answer<(Token, SystemTime)>,
    },
    /// An administrator of this name, for one order.
    Admin {
        name: String,
        answer: Answer<Credentials>,
    },
    /// Work that responds by itself.
    Run(Work),
}

type Work = Box<dyn FnOnce(&Authority, SystemTime) + Send>;

type Install = Box<dyn FnOnce(SystemTime) -> Result<LocalCa, Fault> + Send>;

type Answer<T = Enrolled> = oneshot::Sender<Result<T, Fault>>;

/// Nodes whose renewal waits: each has one place, so that one that asks without end keeps nobody else away.
type WaitingNodes = Arc<Mutex<BTreeSet<NodeId>>>;

/// The place of one, until it is dropped. The lock is held for a look-up.
struct QueueSlot {
    node: NodeId,
    waiting: WaitingNodes,
}

impl QueueSlot {
    fn take(waiting: &WaitingNodes, node: NodeId) -> Option<Self> {
        let is_free = waiting.lock().unwrap_or_else(PoisonError::into_inner).insert(node);
        is_free.then(|| Self { node, waiting: Arc::clone(waiting) })
    }
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.node);
    }
}

/// What the worker tells its handles.
#[derive(Default)]
struct CaState {
    is_open: AtomicBool,
    is_held: AtomicBool,
    /// Set while the machine that a restored CA would revoke may still run.
    stays_held: AtomicBool,
    /// Why the CA cannot be used: told once in the log, and to others for as long as it is so.
    problem: ArcSwapOption<String>,
    /// Why it cannot follow the cluster's trust list.
    conflict: ArcSwapOption<String>,
}

/// Hands jobs to the worker; cheap to clone. The thread ends with the last one.
#[derive(Clone)]
pub struct CaHandle {
    jobs: SyncSender<Job>,
    waiting: WaitingNodes,
    /// Of those that wait for a certificate for HTTPS: a node may wait for both.
    waiting_web: WaitingNodes,
    certificates: Arc<ArcSwap<JoinCertificates>>,
    lists: watch::Receiver<Option<SignedTrust>>,
    state: Arc<CaState>,
    config: Arc<Config>,
    pub guard: PassphraseGuard,
}

impl CaHandle {
    /// Begins to serve for the member that has these credentials.
    ///
    /// # Errors
    /// The system gives no thread.
    pub fn start(
        ca: impl Into<LocalCa>,
        credentials: &Credentials,
        config: &Config,
    ) -> Result<Self, MemberError> {
        let node = credentials.identity().node();
        let opened = Self::open(ca.into(), node, credentials.clock().clone(), config);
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
            missed: None,
        };
        // Before the first joiner can come.
        worker.adopt(ca);
        (handle, worker, jobs_out)
    }

    /// Told of every list that the authority signed, and of the last one again when it opens or closes.
    pub(crate) fn lists(&self) -> watch::Receiver<Option<SignedTrust>> {
        self.lists.clone()
    }

    /// Whether the key is here that signs for the cluster.
    pub fn is_open(&self) -> bool {
        self.state.is_open.load(Ordering::SeqCst) && self.lists.has_changed().is_ok()
    }

    /// Whether the CA was restored, and has not resumed yet.
    pub fn is_held(&self) -> bool {
        self.state.is_held.load(Ordering::SeqCst)
    }

    /// What keeps the CA on this machine from its work.
    pub fn problem(&self) -> Option<String> {
        let problem = self.state.problem.load_full().or_else(|| self.state.conflict.load_full());
        problem.as_deref().cloned().or_else(|| self.is_held().then(|| CA_HELD.to_owned()))
    }

    /// Ends the hold of a restored CA. Lost when the queue is full: it is told again.
    pub(crate) fn resume(&self, newest: SignedTrust) {
        if !self.state.stays_held.load(Ordering::SeqCst) {
            let _full = self.jobs.try_send(Job::Resume { newest: Box::new(newest) });
        }
    }

    /// Keeps a restored CA from resuming by itself, or lets it.
    pub fn keep_held(&self, stays_held: bool) {
        self.state.stays_held.store(stays_held, Ordering::SeqCst);
    }

    /// Serves with the CA that `work` stores and opens. Responds whether that is open, and with its problem.
    pub(super) fn install(
        &self,
        work: impl FnOnce(&Config, SystemTime) -> Result<LocalCa, Fault> + Send + 'static,
    ) -> BoxFuture<'static, Result<(bool, Option<String>), Fault>> {
        let config = Arc::clone(&self.config);
        self.ask(|answer| Job::Install { work: Box::new(move |now| work(&config, now)), answer })
    }

    /// Does a member's work with the authority, in the one place that the member has in the queue.
    pub(super) fn run_for<T: Send + 'static>(
        &self,
        node: NodeId,
        work: impl FnOnce(&Authority, SystemTime) -> Result<T, Fault> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Fault>> {
        let Some(place) = QueueSlot::take(&self.waiting, node) else {
            return Box::pin(std::future::ready(Err(busy())));
        };
        self.ask(|answer| {
            Job::Run(Box::new(move |authority, now| {
                let result = work(authority, now);
                drop(place);
                let _gone = answer.send(result);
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
            Some(_place) => self.ask(|answer| Job::Renew { peer: Box::new(peer), params, answer, _place }),
            None => Box::pin(std::future::ready(Err(busy()))),
        }
    }

    /// Issues a certificate for HTTPS to a peer, or to ourselves.
    pub fn web(&self, peer: PeerIdentity, params: WebParams) -> BoxFuture<'static, Result<Enrolled, Fault>> {
        match QueueSlot::take(&self.waiting_web, peer.node) {
            Some(_place) => self.ask(|answer| Job::Web { peer: Box::new(peer), params, answer, _place }),
            None => Box::pin(std::future::ready(Err(busy()))),
        }
    }

    /// Takes in a list that came from elsewhere. Lost when the queue is full: it is told again.
    pub fn merge(&self, seen: SignedTrust) -> bool {
        self.jobs.try_send(Job::Merge { seen: Box::new(seen) }).is_ok()
    }

    /// Makes a token for one machine; it says nothing yet of where the machine goes.
    pub fn invite(&self, order: TokenOrder) -> BoxFuture<'static, Result<(Token, SystemTime), Fault>> {
        self.ask(|answer| Job::Invite { order, answer })
    }

    /// Makes an administrator, whose certificate is on no disk.
    pub fn admin(&self, name: String) -> BoxFuture<'static, Result<Credentials, Fault>> {
        self.ask(|answer| Job::Admin { name, answer })
    }

    /// Does an operator's work with the authority, unless the caller has gone by its turn.
    pub fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Authority, SystemTime) -> Result<T, AuthorityError> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Fault>> {
        self.ask(|answer| {
            Job::Run(Box::new(move |authority, now| {
                if !answer.is_closed() {
                    let _gone = answer.send(work(authority, now).map_err(|error| order_fault(&error)));
                }
            }))
        })
    }

    fn ask<T: Send + 'static>(
        &self,
        job: impl FnOnce(Answer<T>) -> Job,
    ) -> BoxFuture<'static, Result<T, Fault>> {
        let (answer, answered) = oneshot::channel();
        let refused = match self.jobs.try_send(job(answer)) {
            Ok(()) => None,
            Err(TrySendError::Full(_)) => Some(busy()),
            Err(TrySendError::Disconnected(_)) => Some(closed()),
        };
        Box::pin(async move {
            match refused {
                Some(fault) => Err(fault),
                None => answered.await.unwrap_or_else(|_| Err(closed())),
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
        self.ask(|answer| Job::Join { params, exporter, remote, answer })
    }

    fn renew_expired(
        &self,
        params: RenewExpiredParams,
        exporter: [u8; 32],
        remote: SocketAddr,
    ) -> BoxFuture<'static, Result<Enrolled, Fault>> {
        self.ask(|answer| Job::RenewExpired { params, exporter, remote, answer })
    }
}

fn busy() -> Fault {
    Fault::new(FaultCode::Busy, "the CA is busy; try again").retry_after_ms(BUSY_FOR_MS)
}

fn closed() -> Fault {
    Fault::new(FaultCode::Unreachable, "this member does not have the CA key; try a CA host")
}

/// Signs, on a thread of its own.
struct CaWorker {
    /// `None` while the key that signs is not here.
    authority: Option<Authority>,
    node: NodeId,
    clock: Clock,
    lists: watch::Sender<Option<SignedTrust>>,
    certificates: Arc<ArcSwap<JoinCertificates>>,
    /// Of what is on the disk, when it was last looked at.
    version: Option<u64>,
    refresh_at: Instant,
    state: Arc<CaState>,
    /// A list of another holder that could not be written, and when to try again.
    missed: Option<(Box<SignedTrust>, Instant)>,
}

impl CaWorker {
    fn run(&mut self, jobs: &Receiver<Job>) {
        loop {
            let job = match self.authority {
                Some(_) => jobs.recv_timeout(LOOK_EVERY),
                None => jobs.recv().map_err(RecvTimeoutError::from),
            };
            match job {
                Ok(job) => self.work(job),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            self.merge_missed();
            self.look();
        }
    }

    /// Serves with this CA from now on, or with none.
    fn adopt(&mut self, LocalCa { authority, problem }: LocalCa) {
        (self.authority, self.version) = (authority, None);
        self.state.problem.store(problem.map(Arc::new));
        self.state.conflict.store(None);
        self.look();
    }

    fn work(&mut self, job: Job) {
        let now = self.clock.now();
        if let Job::Install { work, answer } = job {
            let installed = work(now).map(|ca| {
                self.adopt(ca);
                (self.authority.is_some(), self.state.problem.load_full().as_deref().cloned())
            });
            let _gone = answer.send(installed);
            return;
        }
        // Dropping a job tells its caller that the key is not here.
        let Some(authority) = &self.authority else { return };
        match job {
            // Whoever waited too long has gone, after a disk that hung, say: no token is used up and no certificate
            // made for nobody. Who goes later has lost nothing: a joiner that comes again gets the same.
            Job::Join { answer, .. }
            | Job::RenewExpired { answer, .. }
            | Job::Renew { answer, .. }
            | Job::Web { answer, .. }
                if answer.is_closed() => {}
            Job::Join { params, exporter, remote, answer } => {
                let joined = authority.join(&params, &exporter, &remote.ip().to_string(), now);
                let _gone = answer.send(joined.map_err(|refusal| join_fault(&refusal)));
            }
            Job::RenewExpired { params, exporter, remote, answer } => {
                let from = remote.ip().to_string();
                let renewed = authority.renew_expired(&params, &exporter, &from, now);
                let _gone = answer.send(renewed.map_err(|refusal| renew_fault(&refusal)));
            }
            Job::Renew { peer, params, answer, _place } => {
                let renewed = authority.renew(&peer, &params, now);
                let _gone = answer.send(renewed.map_err(|refusal| renew_fault(&refusal)));
            }
            Job::Web { peer, params, answer, _place } => {
                let issued = authority.web(&peer, &params, now);
                let _gone = answer.send(issued.map_err(|refusal| renew_fault(&refusal)));
            }
            Job::Merge { seen } => self.merge(seen),
            Job::Resume { newest } => {
                let conflict = authority.resume(Some(&newest), now).err();
                let conflict = conflict.map(|error| format!("its restored CA cannot resume: {error}"));
                self.state.conflict.store(conflict.map(Arc::new));
            }
            Job::Install { .. } => unreachable!("it was handled above"),
            Job::Run(work) => work(authority, now),
            Job::Invite { answer, .. } if answer.is_closed() => {}
            Job::Invite { order, answer } => {
                let token = authority.create_token(&order, now);
                let ends = now + order.lifetime;
                let _gone =
                    answer.send(token.map(|token| (token, ends)).map_err(|error| order_fault(&error)));
            }
            Job::Admin { answer, .. } if answer.is_closed() => {}
            Job::Admin { name, answer } => {
                let _gone = answer.send(self.admin(authority, name, now));
            }
        }
    }

    fn admin(&self, authority: &Authority, name: String, now: SystemTime) -> Result<Credentials, Fault> {
        let issued = authority.issue(&Subject::new(Role::Admin, name), now);
        let issued = issued.map_err(|error| order_fault(&error))?;
        let identity = Identity::of(&issued);
        let broken = |_| Fault::new(FaultCode::Internal, "the CA issued a certificate that cannot be used");
        Ok(Credentials::new(Arc::new(identity.map_err(broken)?), self.clock.clone()))
    }

    fn merge(&mut self, seen: Box<SignedTrust>) {
        // One that comes later holds what this one did: their numbers grow.
        self.missed = None;
        let Some(authority) = &self.authority else { return };
        match authority.merge(&seen, self.clock.now()) {
            Ok(true) => tracing::info!("merged changes from another CA host"),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "a trust list from another CA host was not accepted");
                if let AuthorityError::Trust(TrustError::OtherAuthority(_)) = error {
                    self.state.conflict.store(Some(Arc::new(error.to_string())));
                }
                if let AuthorityError::File { .. } | AuthorityError::Busy(_) = error {
                    self.missed = Some((seen, Instant::now() + MERGE_EVERY));
                }
            }
        }
    }

    fn merge_missed(&mut self) {
        if let Some((seen, _)) = self.missed.take_if(|(_, at)| *at <= Instant::now()) {
            self.merge(seen);
        }
    }

    /// Looks for changes on the disk, and tells the trust agent if the CA has opened or closed.
    fn look(&mut self) {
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
                self.refresh_at = now + CERTIFICATES_EVERY;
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
        self.lists.send_if_modified(|told| {
            let is_new = told.as_ref() != Some(&list);
            if is_new {
                *told = Some(list);
            }
            is_new
        });
        Ok(())
    }
}

/// One text for whatever is wrong with a token: the true reason is in the audit log, and is nobody's business outside.
fn join_fault(refusal: &JoinRefusal) -> Fault {
    match refusal {
        JoinRefusal::Unknown | JoinRefusal::Expired | JoinRefusal::Used | JoinRefusal::OtherRole(_) => {
            Fault::new(
                FaultCode::PermissionDenied,
                "the token is invalid: it is unknown, used, expired, or for another role",
            )
        }
        JoinRefusal::Request(_) => Fault::new(FaultCode::InvalidParams, refusal.to_string()),
        JoinRefusal::Authority(error) => cannot(error),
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
        RenewRefusal::Authority(error) => cannot(error),
    }
}

/// What an operator has asked for, and did not get. It may be a name that cannot be used.
fn order_fault(error: &AuthorityError) -> Fault {
    match error {
        error if error.is_held() => Fault::new(FaultCode::InvalidRequest, CA_HELD),
        AuthorityError::File { .. } | AuthorityError::Busy(_) => cannot(error),
        error => Fault::new(FaultCode::InvalidParams, error.to_string()),
    }
}

/// A full disk, say: told here in full, and to the caller that another attempt can help.
fn cannot(error: &AuthorityError) -> Fault {
    if let AuthorityError::Busy(_) = error {
        return busy();
    }
    tracing::warn!(%error, "the CA cannot issue a certificate now");
    Fault::new(FaultCode::Unreachable, "the CA cannot issue a certificate now; its log says why")
}

#[cfg(test)]
mod tests;
