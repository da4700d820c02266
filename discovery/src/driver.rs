//! The gossip thread, which does the I/O for [`Gossip`] and [`DialSchedule`].
//!
//! It has its own runtime so that other work cannot starve it: a member that acks too late is declared down.

mod tasks;
mod turn;

use std::{io, panic, sync::Arc, thread, time::Duration};

use bytes::Bytes;
use lineside_mdns::{Mdns, MdnsEvent};
use lineside_wire::{MemberState, NodeId};
use rand::{SeedableRng, rngs::StdRng};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep_until, timeout},
};

use self::tasks::{TaskResult, Tasks};
use crate::{
    Carrier, ClusterView, Counters, DiscoveryConfig, MdnsState, dial_schedule::DialSchedule,
    discovery::Shared, epoch::EpochFile, gossip::Gossip, member_file::MemberFile,
};

/// Maximum sleep, so that the watchdog can distinguish an idle thread from a stuck one.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Minimum sleep, so that the thread does not spin if a deadline stays in the past.
const SLEEP_MIN: Duration = Duration::from_millis(1);

/// Minimum interval between reads of our own state. Its load can change with every call, and only the latest matters.
const OWN_STATE_INTERVAL: Duration = Duration::from_millis(20);

/// Timeout for saving the member file at shutdown. The mDNS goodbye has to follow it.
const FINAL_WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Time without any hint or peer after which a warning is logged.
const NO_PEERS_WARNING_DELAY: Duration = Duration::from_secs(30);

/// The receiving ends of the channels from the handles.
pub(crate) struct InputChannels {
    pub(crate) packets: mpsc::Receiver<(NodeId, Bytes)>,
    pub(crate) greetings: mpsc::Receiver<MemberState>,
    pub(crate) down: mpsc::Receiver<Vec<MemberState>>,
    pub(crate) own: watch::Receiver<MemberState>,
    pub(crate) leave: watch::Receiver<bool>,
}

/// The values that move to the gossip thread to build its [`Driver`].
pub(crate) struct DriverParts {
    pub(crate) config: DiscoveryConfig,
    pub(crate) own: MemberState,
    pub(crate) epoch: EpochFile,
    pub(crate) member_file: MemberFile,
    pub(crate) carrier: Arc<dyn Carrier>,
    pub(crate) view: watch::Sender<Arc<ClusterView>>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) rng: StdRng,
}

/// Everything that can wake the thread.
#[derive(Debug)]
enum Event {
    /// A packet arrived on the connection with `from`.
    Packet { from: NodeId, bytes: Bytes },
    /// A peer connected and sent its state.
    Greeting(MemberState),
    /// A peer lists these members as down.
    Down(Vec<MemberState>),
    /// Our own state changed.
    OwnState(MemberState),
    /// A background task completed.
    Task(TaskResult),
    /// The mDNS daemon reported a record or a change of status.
    Mdns(MdnsEvent),
    /// A graceful leave was requested.
    Leave,
    /// The last handle was dropped.
    HandlesDropped,
    /// A deadline passed.
    Wake,
}

/// Starts the gossip thread. It drops `exit_guard` last, also after a panic.
///
/// # Errors
/// The thread or its runtime cannot be created.
pub(crate) fn spawn(
    parts: DriverParts,
    inputs: InputChannels,
    exit_guard: watch::Sender<()>,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let body = move || {
        // Unwinding drops the driver, so its partly updated state cannot be observed.
        let run = panic::AssertUnwindSafe(move || runtime.block_on(Driver::new(parts).run(inputs)));
        if panic::catch_unwind(run).is_err() {
            tracing::error!(
                "the gossip thread panicked: this member no longer follows its cluster; restart it"
            );
        }
        drop(exit_guard);
    };
    thread::Builder::new().name("lineside-gossip".to_owned()).spawn(body).map(drop)
}

struct Driver {
    own: NodeId,
    gossip: Gossip,
    schedule: DialSchedule,
    mdns: Option<Mdns>,
    mdns_received: bool,
    tasks: Tasks,
    epoch: EpochFile,
    member_file: MemberFile,
    carrier: Arc<dyn Carrier>,
    view: watch::Sender<Arc<ClusterView>>,
    shared: Arc<Shared>,
    counters: Counters,
    seeds: usize,
    /// The earliest time to read our own state again.
    next_own_poll: Instant,
    /// When to warn that no peer was found. Cleared by a hint, a peer or the warning itself.
    warn_no_peers_at: Option<Instant>,
    leaving: bool,
    stopped: bool,
}

impl Driver {
    /// Builds the driver. Must run on the gossip thread, because [`Gossip`] is not `Send`.
    fn new(parts: DriverParts) -> Self {
        let DriverParts { config, own, epoch, member_file, carrier, view, shared, mut rng } = parts;
        let now = Instant::now();
        let mut schedule = DialSchedule::new(own.node, own.address, StdRng::from_rng(&mut rng));
        schedule.set_remembered(member_file.addresses_from(own.address), now);
        schedule.add_seeds(&config.seeds, now);
        let mdns = config.mdns.map(|mdns| Mdns::start(mdns, config.cluster, &own));
        let warn_no_peers_at = mdns.is_some().then_some(now + NO_PEERS_WARNING_DELAY);
        let mut gossip = Gossip::new(config.cluster, config.pace, own.clone(), now, rng);
        gossip.expect_members(member_file.expected(), now);
        Self {
            own: own.node,
            gossip,
            schedule,
            mdns,
            mdns_received: false,
            tasks: Tasks::default(),
            epoch,
            member_file,
            carrier,
            view,
            shared,
            counters: Counters::default(),
            seeds: config.seeds.len(),
            next_own_poll: now,
            warn_no_peers_at,
            leaving: false,
            stopped: false,
        }
    }

    async fn run(mut self, mut inputs: InputChannels) {
        let mut event = Event::Wake; // Start the first dials immediately.
        loop {
            self.turn(event, Instant::now());
            if self.stopped {
                break;
            }
            event = self.next_event(&mut inputs).await;
        }
        if timeout(FINAL_WRITE_TIMEOUT, self.flush_member_file()).await.is_err() {
            tracing::warn!("the member list could not be saved: the disk does not respond");
        }
        if let Some(mdns) = &mut self.mdns {
            mdns.leave().await;
        }
    }

    /// Waits for the write in progress, then writes any remaining changes.
    async fn flush_member_file(&mut self) {
        while self.member_file.is_writing() {
            match self.tasks.next().await {
                Some(TaskResult::Write(result)) => self.member_file.finish_write(result),
                Some(TaskResult::Dial { .. } | TaskResult::Fetch { .. }) => {}
                None => return,
            }
        }
        if let Some(write) = self.member_file.begin_write(true, Instant::now()) {
            self.member_file.finish_write(tasks::write_file(&self.tasks.files, write).await);
        }
    }

    /// Waits for the next event.
    ///
    /// Packets have the lowest priority of all inputs, so that a flood delays neither a leave nor a task's result.
    /// Timers cannot starve, because every turn checks them.
    async fn next_event(&mut self, inputs: &mut InputChannels) -> Event {
        let wake = self.next_wake(Instant::now());
        let mdns_event = async {
            match &mut self.mdns {
                Some(mdns) => mdns.next().await,
                None => std::future::pending().await,
            }
        };
        let next_own_poll = self.next_own_poll;
        let own = async {
            sleep_until(next_own_poll).await;
            inputs.own.changed().await
        };
        tokio::select! {
            biased;
            request = inputs.leave.changed(), if !self.leaving => match request {
                Ok(()) => Event::Leave,
                Err(_) => Event::HandlesDropped,
            },
            Ok(()) = own => {
                self.next_own_poll = Instant::now() + OWN_STATE_INTERVAL;
                Event::OwnState(inputs.own.borrow_and_update().clone())
            }
            Some(result) = self.tasks.next() => Event::Task(result),
            Some(state) = inputs.greetings.recv() => Event::Greeting(state),
            Some(members) = inputs.down.recv() => Event::Down(members),
            event = mdns_event => Event::Mdns(event),
            Some((from, bytes)) = inputs.packets.recv() => Event::Packet { from, bytes },
            () = sleep_until(wake) => Event::Wake,
        }
    }

    fn next_wake(&self, now: Instant) -> Instant {
        let gossip = self.gossip.next_wake(now);
        let dial =
            if self.leaving { None } else { self.schedule.next_wake(|node| self.gossip.is_active(node)) };
        let save = self.member_file.next_write(now);
        let wakes = [gossip, dial, save, self.warn_no_peers_at].into_iter().flatten();
        wakes.min().unwrap_or(now + SLEEP_MAX).clamp(now + SLEEP_MIN, now + SLEEP_MAX)
    }

    fn mdns_state(&self) -> MdnsState {
        match &self.mdns {
            None => MdnsState::Off,
            Some(mdns) if !mdns.is_running() => MdnsState::Failed,
            Some(_) if self.mdns_received => MdnsState::Working,
            Some(_) => MdnsState::Silent,
        }
    }
}
