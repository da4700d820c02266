//! The relay's sockets and timers. [`FaultSource`] decides what happens to each packet.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap},
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use tokio::{
    net::UdpSocket,
    sync::mpsc,
    task::{AbortHandle, JoinSet},
    time::{Instant, interval, sleep, sleep_until},
};

use super::{
    Shared,
    link_faults::{FaultSource, LinkFaults, Outcome},
};

/// The longest UDP packet.
const PACKET_BYTES_MAX: usize = 65_536;

/// The maximum number of senders, each with a socket. Beyond that, the least recently seen one is evicted.
const SENDERS_MAX: usize = 256;

/// The idle time after which a sender is evicted. Connections between members carry a packet twice a second.
const SENDER_IDLE_MAX: Duration = Duration::from_secs(30);
/// How often idle senders are evicted.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The maximum number of delayed packets in one relay: a second of delay at a few thousand packets a second. Further
/// ones are dropped, as in a router.
const DELAYED_MAX: usize = 8192;

/// The maximum number of queued packets from the member. Its sockets buffer more.
const REPLIES_MAX: usize = 256;

/// The pause after a socket error, so that a persistent error causes no busy loop.
const ERROR_BACKOFF: Duration = Duration::from_millis(10);

/// A packet's direction, relative to the member.
#[derive(Clone, Copy)]
enum Direction {
    Towards,
    Back,
}

/// A packet from the member, and its destination.
struct Reply {
    to: SocketAddr,
    packet: Vec<u8>,
}

/// A packet that waits for its delivery time.
struct DelayedPacket {
    due: Instant,
    /// Keeps packets with the same delivery time in order.
    number: u64,
    direction: Direction,
    sender: SocketAddr,
    packet: Vec<u8>,
}

impl DelayedPacket {
    const fn sort_key(&self) -> (Instant, u64) {
        (self.due, self.number)
    }
}

impl PartialEq for DelayedPacket {
    fn eq(&self, other: &Self) -> bool {
        self.sort_key() == other.sort_key()
    }
}

impl Eq for DelayedPacket {}

impl PartialOrd for DelayedPacket {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for DelayedPacket {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.sort_key().cmp(&other.sort_key())
    }
}

/// A peer that sends to the member.
struct Sender {
    socket: Arc<UdpSocket>,
    last_seen: Instant,
    reader: AbortHandle,
}

struct Driver {
    shared: Arc<Shared>,
    outside: UdpSocket,
    senders: HashMap<SocketAddr, Sender>,
    readers: JoinSet<()>,
    replies: mpsc::Sender<Reply>,
    delayed: BinaryHeap<Reverse<DelayedPacket>>,
    delayed_count: u64,
    towards: FaultSource,
    back: FaultSource,
}

/// Forwards packets until it is dropped.
pub(super) async fn run(outside: UdpSocket, shared: Arc<Shared>, seed: u64) {
    let (replies, mut reply_queue) = mpsc::channel(REPLIES_MAX);
    let mut driver = Driver {
        shared,
        outside,
        senders: HashMap::new(),
        readers: JoinSet::new(),
        replies,
        delayed: BinaryHeap::new(),
        delayed_count: 0,
        // Separate generators, so that one direction's draws do not depend on the traffic in the other.
        towards: FaultSource::new(seed),
        back: FaultSource::new(!seed),
    };
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    let mut sweep = interval(SWEEP_INTERVAL);
    loop {
        let due = driver.delayed.peek().map(|Reverse(next)| next.due);
        let next_due = async {
            match due {
                Some(due) => sleep_until(due).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            received = driver.outside.recv_from(&mut buffer) => match received {
                Ok((bytes, from)) => {
                    driver.touch_sender(from).await;
                    driver.forward(Direction::Towards, from, buffer[..bytes].to_vec()).await;
                }
                Err(_) => sleep(ERROR_BACKOFF).await,
            },
            Some(Reply { to, packet }) = reply_queue.recv() => driver.forward(Direction::Back, to, packet).await,
            () = next_due => driver.deliver_due(Instant::now()).await,
            _ = sweep.tick() => driver.sweep(Instant::now()),
        }
    }
}

impl Driver {
    /// Records a packet from a sender, and opens a socket for a new sender.
    async fn touch_sender(&mut self, from: SocketAddr) {
        let now = Instant::now();
        if let Some(sender) = self.senders.get_mut(&from) {
            sender.last_seen = now;
            return;
        }
        if self.senders.len() >= SENDERS_MAX {
            let oldest =
                self.senders.iter().min_by_key(|(_, sender)| sender.last_seen).map(|(address, _)| *address);
            oldest.iter().for_each(|address| self.evict(address));
        }
        // Without a socket the packet is lost. The sender's next packet triggers another attempt.
        let Ok(socket) = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await else { return };
        let socket = Arc::new(socket);
        let reader = read(Arc::clone(&socket), from, Arc::clone(&self.shared), self.replies.clone());
        let reader = self.readers.spawn(reader);
        self.senders.insert(from, Sender { socket, last_seen: now, reader });
    }

    fn evict(&mut self, address: &SocketAddr) {
        if let Some(sender) = self.senders.remove(address) {
            sender.reader.abort();
        }
    }

    fn sweep(&mut self, now: Instant) {
        let is_idle = |sender: &Sender| now.saturating_duration_since(sender.last_seen) > SENDER_IDLE_MAX;
        let idle: Vec<_> = self.senders.iter().filter(|(_, s)| is_idle(s)).map(|(a, _)| *a).collect();
        idle.iter().for_each(|address| self.evict(address));
        while self.readers.try_join_next().is_some() {}
    }

    /// Applies the impairments to a packet, and schedules its delivery.
    async fn forward(&mut self, direction: Direction, sender: SocketAddr, mut packet: Vec<u8>) {
        let outcome = self.draw(direction, sender, packet.len());
        let Outcome::Arrives { after, again_after, damage } = outcome else { return };
        if let Some(damage) = damage {
            damage.apply(&mut packet);
        }
        if let Some(again_after) = again_after {
            self.schedule(direction, sender, packet.clone(), again_after).await;
        }
        self.schedule(direction, sender, packet, after).await;
    }

    fn draw(&mut self, direction: Direction, sender: SocketAddr, bytes: usize) -> Outcome {
        let mut state = self.shared.lock();
        let (towards, back) =
            state.sender_faults.get(&sender).copied().unwrap_or((LinkFaults::FAIR, LinkFaults::FAIR));
        let outcome = match direction {
            Direction::Towards => self.towards.draw(&towards.and(state.towards), bytes),
            Direction::Back => self.back.draw(&state.back.and(back), bytes),
        };
        let counts = &mut state.counts;
        match outcome {
            Outcome::Lost => counts.lost += 1,
            Outcome::TooLong => counts.too_long += 1,
            Outcome::Arrives { again_after, damage, .. } => {
                counts.passed += 1;
                counts.doubled += u64::from(again_after.is_some());
                counts.damaged += u64::from(damage.is_some());
            }
        }
        outcome
    }

    async fn schedule(&mut self, direction: Direction, sender: SocketAddr, packet: Vec<u8>, after: Duration) {
        if after.is_zero() {
            return self.deliver(direction, sender, &packet).await;
        }
        if self.delayed.len() >= DELAYED_MAX {
            self.shared.lock().counts.lost += 1;
            return;
        }
        self.delayed_count += 1;
        let due = Instant::now() + after;
        self.delayed.push(Reverse(DelayedPacket {
            due,
            number: self.delayed_count,
            direction,
            sender,
            packet,
        }));
    }

    /// Delivers the delayed packets that are due.
    async fn deliver_due(&mut self, now: Instant) {
        while self.delayed.peek().is_some_and(|Reverse(next)| next.due <= now) {
            let Some(Reverse(DelayedPacket { direction, sender, packet, .. })) = self.delayed.pop() else {
                return;
            };
            self.deliver(direction, sender, &packet).await;
        }
    }

    /// Sends a packet. If the send fails, the packet is lost, as on any network.
    async fn deliver(&self, direction: Direction, sender: SocketAddr, packet: &[u8]) {
        match direction {
            Direction::Towards => {
                let member = self.shared.lock().member;
                if let (Some(member), Some(sender)) = (member, self.senders.get(&sender)) {
                    drop(sender.socket.send_to(packet, member).await);
                }
            }
            Direction::Back => drop(self.outside.send_to(packet, sender).await),
        }
    }
}

/// Receives the packets that the member sends to one sender.
async fn read(socket: Arc<UdpSocket>, sender: SocketAddr, shared: Arc<Shared>, replies: mpsc::Sender<Reply>) {
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    loop {
        match socket.recv_from(&mut buffer).await {
            Ok((bytes, from)) if shared.lock().member == Some(from) => {
                let packet = buffer[..bytes].to_vec();
                if replies.send(Reply { to: sender, packet }).await.is_err() {
                    return;
                }
            }
            Ok(_) => {}
            Err(_) => sleep(ERROR_BACKOFF).await,
        }
    }
}
