//! The loop that begins whatever is to be done about certificate and trust list.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use lineside_certs::{Identity, Issued, Trust, TrustError};
use lineside_disk::{FileWorkError, FileWorker};
use lineside_mesh::Destination;
use lineside_wire::{NodeId, SignedTrust};
use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use tokio::{
    sync::watch,
    task::{JoinError, JoinSet},
    time::{Instant, sleep, timeout},
};

use crate::{
    ExpiredAnswer, Host, LocalAuthority, NotRenewed, Parts, Peer,
    ask::{fetch, renew},
    expired::{Retry, renew_expired, shuffled},
    lists::{Lists, Worth},
    saving::Saving,
    schedule::Schedule,
    successor::{successor, trusting},
    tell,
};

/// Members with the key that are asked in one try.
const HOLDERS_MAX: usize = 4;

/// How long a process that has just started waits to see a member with the authority's key, before that is a failure.
const START_GRACE: Duration = Duration::from_secs(10);

/// Longest wait for a look at the disk, where another process may have renewed the certificate: it is not needed to go
/// on.
const LOOK_WITHIN: Duration = Duration::from_secs(10);

/// How often an authority that was full is asked again to take in a list.
const MERGE_EVERY: Duration = Duration::from_secs(1);

/// Longest sleep: the system's clock may be set at any time, and certificates come near their end.
const SLEEP_MAX: Duration = Duration::from_secs(60);
/// Shortest sleep, so that nothing that is due and cannot be done makes a busy loop.
const SLEEP_MIN: Duration = Duration::from_millis(50);

/// The end of something that was begun.
enum Done {
    List { node: NodeId, list: Result<SignedTrust, String> },
    Renewed(Result<RenewedIdentity, String>),
    Expired(Result<ExpiredAnswer, NotRenewed>),
    Written(Result<(), FileWorkError>),
}

/// Where a renewed certificate comes from.
enum RenewedIdentity {
    Issued(Issued),
    /// Another process with the same files had renewed it.
    Kept(Box<Identity>),
}

/// Keeps the certificate and the trust list of one process up to date.
pub struct Agent<H> {
    parts: Parts<H>,
    schedule: Schedule,
    /// When to ask those who refuse the certificate for another.
    retry: Retry,
    /// Whom it asked last.
    asked: Vec<SocketAddr>,
    lists: Lists,
    saving: Saving,
    files: FileWorker,
    jobs: JoinSet<Done>,
    renewing: bool,
    /// Nobody with the key was there when a renewal was due.
    waits: bool,
    /// A failure of this certificate's renewal was told.
    told: bool,
    /// The authority does not renew a certificate that is over, which was told.
    is_refused: bool,
    /// A list that the authority here had no room for.
    unmerged: Option<SignedTrust>,
    started: Instant,
    rng: StdRng,
}

impl<H: Host> Agent<H> {
    /// An agent for these parts. Nothing happens before [`Agent::run`].
    #[must_use]
    pub fn new(parts: Parts<H>) -> Self {
        let mut rng = StdRng::from_rng(&mut rand::rng());
        let identity = parts.credentials.identity();
        let now = Instant::now();
        let schedule = schedule(&identity, parts.credentials.clock().now(), &mut rng);
        Self {
            parts,
            schedule,
            retry: Retry::new(now),
            asked: Vec::new(),
            lists: Lists::default(),
            saving: Saving::new(now),
            files: FileWorker::default(),
            jobs: JoinSet::new(),
            renewing: false,
            waits: false,
            told: false,
            is_refused: false,
            unmerged: None,
            started: now,
            rng,
        }
    }

    /// Runs until it is dropped, or something that it needs ends, which is named.
    pub async fn run(mut self) -> &'static str {
        let mut signed = self.parts.authority.as_ref().map(|authority| authority.lists());
        loop {
            self.begin();
            self.alarm();
            let wake = self.next_wake();
            let refusals = self.parts.refusals.clone();
            tokio::select! {
                goes_on = self.parts.host.changed() => if !goes_on {
                    return "discovery";
                },
                () = refusals.noted() => {}
                Some(done) = self.jobs.join_next() => if self.take(done).is_err() {
                    return "the trust agent";
                },
                list = next_signed(&mut signed) => match list {
                    Some(list) => self.take_signed_here(&list),
                    None => {
                        signed = None;
                        self.parts.mesh.set_enrolment(None);
                        self.adopted();
                    }
                },
                () = sleep(wake) => {}
            }
        }
    }

    /// Begins whatever is to be done with the cluster as it is now.
    fn begin(&mut self) {
        let peers = self.parts.host.peers();
        let own = self.identity().trust().stamp();
        let merges = self.authority().is_some();
        while let Some(peer) = self.lists.next(own, merges, &peers, Instant::now(), &mut self.rng) {
            let mesh = self.parts.mesh.clone();
            self.jobs.spawn(async move {
                let list = fetch(&mesh, peer.destination()).await;
                Done::List { node: peer.node, list }
            });
        }
        if self.parts.renews {
            self.begin_renewal(peers.iter().filter(|peer| peer.has_key).map(Peer::destination).collect());
        }
        self.begin_writing();
        if let Some(list) = self.unmerged.take() {
            self.merge(&list);
        }
    }

    fn begin_writing(&mut self) {
        while let Some(write) = self.saving.next(Instant::now()) {
            let store = Arc::clone(&self.parts.store);
            let clock = self.parts.credentials.clock().clone();
            let writing = write.to(store, self.identity(), clock, self.files.clone());
            self.jobs.spawn(async move { Done::Written(writing.await) });
        }
    }

    fn begin_renewal(&mut self, mut holders: Vec<Destination>) {
        let now = self.now();
        self.schedule.look(now);
        if self.renewing || self.begin_for_expired(&holders, now) {
            return;
        }
        let authority = self.authority().cloned();
        let somebody = authority.is_some() || !holders.is_empty();
        if self.waits && somebody {
            self.waits = false;
            self.schedule.found(now, &mut self.rng);
        }
        if !self.schedule.is_due(now) {
            return;
        }
        if !somebody {
            if self.started.elapsed() >= START_GRACE {
                self.waits = true;
                self.not_renewed("no CA host is available");
            }
            return;
        }
        self.renewing = true;
        holders.shuffle(&mut self.rng);
        holders.truncate(HOLDERS_MAX);
        let present = self.identity();
        let store = Arc::clone(&self.parts.store);
        let files = self.files.clone();
        let mesh = self.parts.mesh.clone();
        self.jobs.spawn(async move {
            let old = Arc::clone(&present);
            let look = timeout(LOOK_WITHIN, files.run(move || Ok(store.renewed_by_another(&old)))).await;
            if let Ok(Ok(Some(kept))) = look {
                return Done::Renewed(Ok(RenewedIdentity::Kept(Box::new(kept))));
            }
            Done::Renewed(
                renew(&present, authority.as_deref(), &mesh, &holders).await.map(RenewedIdentity::Issued),
            )
        });
    }

    /// Asks for a certificate in the place of one that opens no connection, if that is so. False when there is nothing
    /// to ask for so, as where the authority is in this process, which asks it in any case.
    fn begin_for_expired(&mut self, holders: &[Destination], now: SystemTime) -> bool {
        let present = self.identity();
        let at = Instant::now();
        let is_over = present.not_after() <= now;
        if self.authority().is_some() {
            return false;
        }
        if self.parts.refusals.has_news() && is_over {
            self.retry.has_news(at);
        }
        let mut addresses = self.parts.refusals.to_ask(is_over);
        if is_over {
            // Who had the key when the time ended, of a process that ran on.
            addresses.extend(holders.iter().map(|holder| holder.address));
            addresses.sort_unstable();
            addresses.dedup();
        }
        if addresses.is_empty() || at < self.retry.next() {
            return is_over;
        }
        let addresses = shuffled(addresses, &mut self.rng);
        self.asked.clone_from(&addresses);
        self.renewing = true;
        self.jobs.spawn(async move { Done::Expired(renew_expired(&present, &addresses).await) });
        true
    }

    fn take(&mut self, done: Result<Done, JoinError>) -> Result<(), JoinError> {
        match done? {
            Done::List { node, list } => self.take_list(node, list),
            Done::Renewed(renewed) => {
                self.renewing = false;
                match renewed {
                    Ok(RenewedIdentity::Issued(issued)) => self.take_certificate(issued),
                    Ok(RenewedIdentity::Kept(identity)) => {
                        tracing::info!("another process that shares this identity has renewed it");
                        self.put_in_force(&identity, None);
                    }
                    Err(reason) => self.not_renewed(&reason),
                }
            }
            Done::Expired(answer) => {
                self.renewing = false;
                self.take_answer(answer);
            }
            Done::Written(written) => {
                let told = self.saving.ended(written.is_ok(), Instant::now());
                let reason = written.err().map(|error| error.to_string()).unwrap_or_default();
                tell::written(told, &reason);
            }
        }
        Ok(())
    }

    /// Takes what the authority said to a proof of the old key.
    fn take_answer(&mut self, answer: Result<ExpiredAnswer, NotRenewed>) {
        let at = Instant::now();
        let was_over = self.identity().not_after() <= self.now();
        match answer {
            Ok(ExpiredAnswer::Renewed { issued, now }) => {
                self.retry.answered(was_over, at);
                self.parts.refusals.forget();
                self.take_certificate(issued);
                // What was signed just now cannot be over: this machine's clock is ahead, or the authority's behind.
                // Either way, by the authority's time this member works with the others.
                if self.identity().not_after() <= self.now() {
                    tracing::warn!(
                        "a newly issued certificate has already expired by this machine's clock: the CA's \
                         time is used instead; set the clock"
                    );
                    self.parts.credentials.clock().correct(now);
                }
            }
            Ok(ExpiredAnswer::Revoked(list)) => {
                self.retry.answered(false, at);
                if let Err(error) = self.judge_list(&list) {
                    tracing::warn!(%error, "the CA says that this member was revoked, but its trust list was \
                                            rejected");
                }
            }
            Err(NotRenewed { reason, retry_after, is_refused }) => {
                self.retry.failed(retry_after, at, &mut self.rng);
                if was_over && is_refused && !std::mem::replace(&mut self.is_refused, true) {
                    self.parts.host.tried(false);
                    tracing::error!(reason, "the certificate has expired, and the CA does not renew it");
                } else if was_over {
                    self.parts.host.tried(false);
                    self.tell_not_renewed(&reason);
                } else {
                    // A member without the key whose own clock is wrong, say. If it goes on refusing, that is noted
                    // again.
                    self.parts.refusals.forget_asked(&self.asked);
                    tracing::debug!(reason, "no member that rejects this member's certificate can renew it");
                }
            }
        }
    }

    /// Takes what a member answered that was asked for its list.
    fn take_list(&mut self, node: NodeId, list: Result<SignedTrust, String>) {
        let (worth, reason) = match list {
            Ok(list) => match self.judge_list(&list) {
                Ok(worth) => (worth, String::new()),
                Err(error) => (Worth::Bad, error.to_string()),
            },
            Err(reason) => (Worth::Nothing, reason),
        };
        let is_news = self.lists.answered(node, worth, Instant::now());
        match worth {
            Worth::Bad if is_news => {
                tracing::warn!(%node, reason, "this member sent a trust list that was rejected");
            }
            Worth::Bad | Worth::Nothing => tracing::debug!(%node, reason, "no trust list from this member"),
            Worth::Taken => {}
        }
    }

    fn judge_list(&mut self, list: &SignedTrust) -> Result<Worth, TrustError> {
        match self.identity().trust().succeed(list) {
            Ok(trust) => {
                self.adopt(&trust);
                self.merge(list);
                Ok(Worth::Taken)
            }
            // Of a second holder of the key.
            Err(TrustError::SameNumber(_)) if self.authority().is_some() => {
                self.merge(list);
                Ok(Worth::Taken)
            }
            Err(TrustError::SameNumber(_) | TrustError::Older { .. }) => Ok(Worth::Nothing),
            Err(error) => Err(error),
        }
    }

    /// Lets the authority here, if it is, take in what another one signed; later, when it has too much to do now.
    fn merge(&mut self, list: &SignedTrust) {
        if self.authority().is_some_and(|authority| !authority.merge(list.clone())) {
            self.unmerged = Some(list.clone());
        }
    }

    /// Takes a list that the authority in this process signed.
    fn take_signed_here(&mut self, list: &SignedTrust) {
        let identity = self.identity();
        match identity.trust().succeed(list) {
            Ok(trust) => {
                // A copy of its directory that was kept for a while, and made changes alone: its numbers are higher.
                if trust.lacks_revocations()
                    && let Some(before) = identity.trust().signed()
                {
                    tracing::warn!("the CA on this machine is behind the cluster and is being updated");
                    self.merge(before);
                }
                self.adopt(&trust);
            }
            Err(TrustError::SameNumber(_)) => {}
            Err(error) => {
                // The cluster is ahead of the authority here: a copy of its directory that was kept for a while.
                tracing::warn!(%error, "the CA on this machine lags behind the cluster and is being updated");
                if let Some(newer) = identity.trust().signed() {
                    self.merge(newer);
                }
            }
        }
    }

    /// Puts a list in force at once: whom it shuts out is not to stay for as long as a disk takes.
    fn adopt(&mut self, trust: &Trust) {
        self.parts.credentials.change(|present| trusting(present, trust));
        tell::trust(&self.identity());
        self.saving.changed(None, Instant::now());
        self.adopted();
        let now = self.now();
        self.schedule.issues(trust.issuing(), now, &mut self.rng);
    }

    fn take_certificate(&mut self, issued: Issued) {
        match Identity::of(&issued) {
            Ok(renewed) => self.put_in_force(&renewed, Some(issued)),
            Err(error) => self.not_renewed(&error.to_string()),
        }
    }

    /// Puts a renewed certificate in force, with the newer of both trust lists.
    fn put_in_force(&mut self, renewed: &Identity, issued: Option<Issued>) {
        let before = self.identity();
        let now = self.now();
        if renewed.expires_in(now).is_none() && before.expires_in(now).is_some() {
            return self.not_renewed("the new certificate has already expired: check the CA host's clock");
        }
        let list = renewed.trust().signed().cloned();
        self.parts.credentials.change(|present| successor(present, renewed, now));
        let identity = self.identity();
        self.schedule = schedule(&identity, now, &mut self.rng).after_another(now);
        (self.told, self.is_refused) = (false, false);
        self.parts.host.tried(true);
        let good_for = identity.expires_in(now).unwrap_or_default();
        tell::renewed(&identity, good_for, before.expires_in(now).is_none());
        if before.trust().stamp().number < identity.trust().stamp().number {
            tell::trust(&identity);
            if let Some(list) = list {
                self.merge(&list);
            }
        }
        self.saving.changed(issued, Instant::now());
        self.adopted();
    }

    fn not_renewed(&mut self, reason: &str) {
        let now = self.now();
        self.schedule.failed(now, &mut self.rng);
        self.parts.host.tried(false);
        self.tell_not_renewed(reason);
    }

    fn tell_not_renewed(&mut self, reason: &str) {
        if std::mem::replace(&mut self.told, true) {
            tracing::debug!(reason, "the certificate was not renewed");
        } else if self.identity().not_after() <= self.now() {
            tracing::warn!(reason, "the expired certificate was not renewed; retrying");
        } else {
            tracing::warn!(reason, "the certificate was not renewed, but is still valid; retrying");
        }
    }

    fn alarm(&mut self) {
        let now = self.now();
        let left = self.identity().expires_in(now).unwrap_or_default();
        if let Some(alarm) = self.schedule.alarm(now).filter(|_| self.parts.renews) {
            tell::alarm(alarm, left);
        }
    }

    fn next_wake(&self) -> Duration {
        let now = Instant::now();
        let wall = self.now();
        let grace = self.started + START_GRACE;
        // One that is over waits for somebody to ask, who rings, and for the next try.
        let is_over = self.authority().is_none() && self.identity().not_after() <= wall;
        let renewal = if self.renewing || !self.parts.renews || is_over {
            SLEEP_MAX
        } else if self.schedule.is_due(wall) && now < grace {
            // Due, and nobody to ask yet.
            grace - now
        } else {
            self.schedule.due().duration_since(wall).unwrap_or_default()
        };
        let merge = self.unmerged.as_ref().map(|_| now + MERGE_EVERY);
        let retry = (!self.renewing && now < self.retry.next()).then(|| self.retry.next());
        let times = [self.saving.next_wake(), self.lists.next_wake(now), merge, retry];
        let soonest = times.into_iter().flatten().map(|time| time.saturating_duration_since(now)).min();
        soonest.map_or(renewal, |soonest| soonest.min(renewal)).clamp(SLEEP_MIN, SLEEP_MAX)
    }

    /// Tells the process what is in force.
    fn adopted(&self) {
        self.parts.host.adopted(&self.identity(), self.authority().is_some());
    }

    fn identity(&self) -> Arc<Identity> {
        self.parts.credentials.identity()
    }

    fn authority(&self) -> Option<&Arc<dyn LocalAuthority>> {
        self.parts.authority.as_ref().filter(|authority| authority.is_open())
    }

    /// The time by which certificates are judged.
    fn now(&self) -> SystemTime {
        self.parts.credentials.clock().now()
    }
}

fn schedule(identity: &Identity, now: SystemTime, rng: &mut StdRng) -> Schedule {
    Schedule::new(identity.renewal(), identity.holder().generation, identity.trust().issuing(), now, rng)
}

/// The next list that is signed in this process; `None` once, when none will be any more.
async fn next_signed(lists: &mut Option<watch::Receiver<Option<SignedTrust>>>) -> Option<SignedTrust> {
    let Some(lists) = lists else { return std::future::pending().await };
    loop {
        lists.changed().await.ok()?;
        if let Some(list) = lists.borrow_and_update().clone() {
            return Some(list);
        }
    }
}
