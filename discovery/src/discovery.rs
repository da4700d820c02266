//! The public handle to the gossip thread.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use lineside_disk as disk;
use lineside_wire::{ClusterId, MemberState, NodeId, wall_clock};
use parking_lot::{Mutex, MutexGuard};
use rand::{SeedableRng as _, rngs::StdRng};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout},
};

use crate::{
    Carrier, ClusterView, Counters, DiscoveryError, MdnsConfig, PACKET_BYTES_MAX, Pace, driver,
    epoch::EpochFile,
    identity::is_dialable,
    member_file::MemberFile,
    view::Roster,
    watchdog::{CHECK_INTERVAL, Watchdog},
};

/// Capacity of the packet queue, about 1 MB. In a cluster of 256, a member receives a few dozen packets per second.
const PACKETS_MAX: usize = 1024;

/// Maximum queued packets per sender. A flooding peer must not crowd out the others, which would then be declared down.
const PACKETS_PER_MEMBER_MAX: u32 = 64;

/// Capacity of the greeting queue. Greetings can be large, because they list a member's models.
const GREETINGS_MAX: usize = 64;

/// Timeout for a graceful leave, which takes up to a second each for gossip and mDNS.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(2500);

/// Long after each member of the previous run is listed, as alive or as down.
const AWAITED_FOR: Duration = Duration::from_secs(60);

/// The configuration of [`Discovery`].
#[derive(Clone, Debug)]
pub struct DiscoveryConfig {
    /// The id of this member's cluster.
    pub cluster: ClusterId,
    /// The failure detector's timing.
    pub pace: Pace,
    /// Configured addresses to dial. Any member of the cluster is accepted there.
    pub seeds: Vec<SocketAddr>,
    /// The mDNS options, or `None` to disable mDNS.
    pub mdns: Option<MdnsConfig>,
    /// The directory for the epoch and the member file. Only one process may use it at a time.
    pub state_dir: PathBuf,
}

/// Discovery before its thread starts: the state directory is loaded and a new epoch is persisted.
#[derive(Debug)]
pub struct Opened {
    config: DiscoveryConfig,
    epoch: EpochFile,
    member_file: MemberFile,
}

impl Opened {
    /// Returns the epoch of this start, which the member's state must carry.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch.epoch()
    }

    /// Returns whether there is any source of peers: the member file, seeds or mDNS.
    #[must_use]
    pub fn looks_for_others(&self) -> bool {
        let DiscoveryConfig { seeds, mdns, .. } = &self.config;
        mdns.is_some() || !seeds.is_empty() || self.member_file.addresses().next().is_some()
    }

    /// Starts the gossip thread. Overwrites the epoch of `own` with [`Self::epoch`].
    ///
    /// # Errors
    /// The address in `own` is not dialable, or the thread cannot be created.
    pub fn start(self, own: MemberState, carrier: Arc<dyn Carrier>) -> Result<Discovery, DiscoveryError> {
        if !is_dialable(own.address) {
            return Err(DiscoveryError::Address { address: own.address });
        }
        let own = MemberState { epoch: self.epoch(), ..own };
        let first_view = Roster::new(self.config.cluster, &own, Instant::now()).snapshot();
        let (view_tx, view) = watch::channel(first_view);
        let (packets, packets_rx) = mpsc::channel(PACKETS_MAX);
        let (greetings, greetings_rx) = mpsc::channel(GREETINGS_MAX);
        let (down, down_rx) = mpsc::channel(1);
        let (own_tx, own_rx) = watch::channel(own.clone());
        let (leave, leave_rx) = watch::channel(false);
        let (exit_guard, exited) = watch::channel(());
        let shared = Arc::new(Shared::new(own.epoch));
        let inputs = driver::InputChannels {
            packets: packets_rx,
            greetings: greetings_rx,
            down: down_rx,
            own: own_rx,
            leave: leave_rx,
        };
        let remembered = self.member_file.expected();
        let parts = driver::DriverParts {
            config: self.config,
            own,
            epoch: self.epoch,
            member_file: self.member_file,
            carrier,
            view: view_tx,
            shared: Arc::clone(&shared),
            rng: StdRng::from_rng(&mut rand::rng()),
        };
        driver::spawn(parts, inputs, exit_guard).map_err(DiscoveryError::Thread)?;
        let started = Instant::now();
        let handle = Handle {
            view,
            packets,
            greetings,
            down,
            own: own_tx,
            leave,
            exited,
            shared,
            started,
            remembered,
        };
        Ok(Discovery(Arc::new(handle)))
    }
}

/// A handle to the gossip thread, cheap to clone. The thread exits when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct Discovery(Arc<Handle>);

#[derive(Debug)]
struct Handle {
    view: watch::Receiver<Arc<ClusterView>>,
    packets: mpsc::Sender<(NodeId, Bytes)>,
    greetings: mpsc::Sender<MemberState>,
    down: mpsc::Sender<Vec<MemberState>>,
    own: watch::Sender<MemberState>,
    leave: watch::Sender<bool>,
    exited: watch::Receiver<()>,
    shared: Arc<Shared>,
    started: Instant,
    remembered: Vec<MemberState>,
}

impl Discovery {
    /// Opens the state directory and increments the epoch, which is on disk before this returns.
    ///
    /// # Errors
    /// The pace is invalid, the directory cannot be created, or the epoch file cannot be read or written.
    pub fn open(config: DiscoveryConfig) -> Result<Opened, DiscoveryError> {
        config.pace.check()?;
        disk::make_private_subdirectory(&config.state_dir)
            .map_err(|source| DiscoveryError::Directory { path: config.state_dir.clone(), source })?;
        let epoch = EpochFile::increment(&config.state_dir, wall_clock())?;
        let member_file = MemberFile::open(&config.state_dir);
        Ok(Opened { config, epoch, member_file })
    }

    /// Subscribes to the local view of the cluster. The channel closes when the gossip thread exits.
    #[must_use]
    pub fn view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.0.view.clone()
    }

    /// Returns the addresses of other clusters' members on this network. Anybody can forge them.
    #[must_use]
    pub fn foreign_members(&self) -> Vec<SocketAddr> {
        self.0.shared.foreign().values().copied().collect()
    }

    /// Returns the members of the previous run, with the names of their models, for as long as a view may lack them.
    #[must_use]
    pub fn awaited(&self) -> &[MemberState] {
        if self.0.started.elapsed() < AWAITED_FOR { &self.0.remembered } else { &[] }
    }

    /// Queues a gossip packet from the authenticated peer `from`. Never blocks: if the packet is oversized, or the
    /// queue or the sender's share of it is full, the packet is dropped and counted, which gossip tolerates like any
    /// packet loss.
    pub fn packet(&self, from: NodeId, packet: Bytes) {
        let shared = &self.0.shared;
        if packet.len() > PACKET_BYTES_MAX || !shared.try_reserve(from) {
            return shared.count_dropped();
        }
        if self.0.packets.try_send((from, packet)).is_err() {
            shared.release(from);
            shared.count_dropped();
        }
    }

    /// Queues the state from a peer's greeting. Never blocks, like [`Self::packet`].
    ///
    /// The caller must have verified that the state's node id matches the peer's certificate.
    pub fn met(&self, state: MemberState) {
        if self.0.greetings.try_send(state).is_err() {
            self.0.shared.count_dropped();
        }
    }

    /// Lists as down those of a peer's down members that are unknown here. Gossip tells a newcomer only of live ones.
    pub async fn learn_down(&self, members: Vec<MemberState>) {
        let _exited = self.0.down.send(members).await;
    }

    /// Sets this member's state. Only the latest value is used, and its node id and epoch are ignored.
    pub fn own(&self, state: MemberState) {
        self.0.own.send_replace(state);
    }

    /// Returns this member's current epoch, which any state sent to peers must carry. It increases when peers declare
    /// this member down or have a higher epoch for it, and when it gains an address.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.0.shared.epoch.load(Ordering::Relaxed)
    }

    /// Returns the time since the last turn of the gossip thread's event loop, or since the start if there was none. It
    /// is at most about a second for a healthy thread.
    #[must_use]
    pub fn last_turn(&self) -> Duration {
        let last_turn = self.0.shared.counters().last_turn.unwrap_or(self.0.started);
        Instant::now().saturating_duration_since(last_turn)
    }

    /// Waits until the gossip thread has made no progress for five seconds, and logs an error. Time in which this task
    /// did not run either is not counted.
    ///
    /// Only restarting the process recovers from that. Never completes while the thread is healthy, or after it has
    /// exited, which closes the view instead.
    pub async fn stuck(&self) {
        let mut watchdog = Watchdog::new(self.turns(), Instant::now());
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.0.exited.has_changed().is_err() {
                std::future::pending::<()>().await;
            }
            if watchdog.check(self.turns(), Instant::now()) {
                let silent_for = self.last_turn();
                tracing::error!(
                    ?silent_for,
                    "the gossip thread is stuck: this member no longer follows its cluster and must be restarted"
                );
                return;
            }
        }
    }

    fn turns(&self) -> u64 {
        self.0.shared.turns.load(Ordering::Relaxed)
    }

    /// Returns a snapshot of the counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        let dropped = self.0.shared.dropped.load(Ordering::Relaxed);
        Counters { dropped, ..*self.0.shared.counters() }
    }

    /// Leaves the cluster gracefully, withdraws the mDNS record and stops the gossip thread. Waits a few seconds at
    /// most. Dropping the future does not cancel the leave.
    pub async fn leave(&self) {
        self.0.leave.send_replace(true);
        let mut exited = self.0.exited.clone();
        let exit = async { while exited.changed().await.is_ok() {} };
        if timeout(LEAVE_TIMEOUT, exit).await.is_err() {
            tracing::warn!("the cluster was not notified in time that this member is leaving");
        }
    }
}

/// State shared by the gossip thread and the handles.
#[derive(Debug)]
pub(crate) struct Shared {
    counters: Mutex<Counters>,
    /// The members of other clusters that announce themselves by mDNS.
    foreign: Mutex<BTreeMap<NodeId, SocketAddr>>,
    /// The number of queued packets per sender. Bounded by the queue's capacity.
    queued: Mutex<BTreeMap<NodeId, u32>>,
    dropped: AtomicU64,
    /// Completed turns of the event loop.
    pub(crate) turns: AtomicU64,
    pub(crate) epoch: AtomicU64,
}

impl Shared {
    fn new(epoch: u64) -> Self {
        let queued = Mutex::default();
        let [dropped, turns] = [AtomicU64::new(0), AtomicU64::new(0)];
        Self {
            counters: Mutex::default(),
            foreign: Mutex::default(),
            queued,
            dropped,
            turns,
            epoch: AtomicU64::new(epoch),
        }
    }

    /// Locks the counters. Hold the guard only to copy them.
    pub(crate) fn counters(&self) -> MutexGuard<'_, Counters> {
        self.counters.lock()
    }

    pub(crate) fn foreign(&self) -> MutexGuard<'_, BTreeMap<NodeId, SocketAddr>> {
        self.foreign.lock()
    }

    /// Reserves a queue slot for a packet. Returns `false` if the sender is at its limit.
    fn try_reserve(&self, from: NodeId) -> bool {
        let mut queued = self.queued.lock();
        let count = queued.entry(from).or_default();
        let admitted = *count < PACKETS_PER_MEMBER_MAX;
        *count += u32::from(admitted);
        admitted
    }

    /// Releases a slot from [`Self::try_reserve`].
    pub(crate) fn release(&self, from: NodeId) {
        let mut queued = self.queued.lock();
        if let Some(count) = queued.get_mut(&from) {
            *count -= 1;
            if *count == 0 {
                queued.remove(&from);
            }
        }
    }

    fn count_dropped(&self) {
        self.dropped.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_floods_leaves_room_for_the_others() {
        let shared = Shared::new(1);
        let [loud, quiet] = [1, 2].map(|n| NodeId::from_bytes([n; 16]));
        let admitted = (0..PACKETS_MAX).filter(|_| shared.try_reserve(loud)).count();
        assert_eq!(u32::try_from(admitted), Ok(PACKETS_PER_MEMBER_MAX));
        assert!(shared.try_reserve(quiet));
        shared.release(loud);
        assert!(shared.try_reserve(loud) && !shared.try_reserve(loud));
        (0..PACKETS_PER_MEMBER_MAX).for_each(|_| shared.release(loud));
        shared.release(quiet);
        assert!(shared.queued.lock().is_empty());
    }
}
