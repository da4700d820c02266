//! The simulated machines and the messages between them.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use foca::{Header, Member, Message, State};
use lineside_wire::{MemberState, NodeId, Standing};
use rand::{SeedableRng, rngs::StdRng};
use tokio::time::Instant;

use super::{BACKLOG_MAX, BacklogItem, CLUSTER, LinkFaults, Machine, Transmission, node, state_of};
use crate::{
    Pace,
    codec::{Codec, Packet},
    dial_schedule::{Dial, DialOutcome, DialResponse, DialSchedule},
    gossip::{Gossip, Input, Output},
    identity::{ClusterTag, Identity},
    timers::Timers,
    view::ClusterView,
};

/// One-way latency of dials and fetches.
const LATENCY: Duration = Duration::from_millis(2);
/// Time until a dial without a response fails.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Time until a fetch from an unreachable member fails.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Time until a circuit is open: the head start of the direct dial, and the handshake.
const CIRCUIT_SETUP: Duration = Duration::from_millis(300);
/// Time for which packets are sent into a circuit whose hub is dead.
const CIRCUIT_SILENCE_MAX: Duration = Duration::from_secs(2);

/// A relayed connection.
struct Circuit {
    hub: u8,
    /// When the first packet was lost.
    silent_since: Option<Instant>,
}

/// Machines in virtual time. The same calls with the same seed give the same cluster.
pub struct TestCluster<F> {
    pub(crate) now: Instant,
    /// The machines by number. The number determines the node id, except for a machine with a cloned disk.
    pub(crate) machines: BTreeMap<u8, Machine>,
    pub(crate) pace: Pace,
    pub(crate) seed: u64,
    pub(crate) link_faults: F,
    start: Instant,
    in_flight: Timers<Transmission>,
    /// Established connections, newest last. A packet uses a connection to its node id whatever its address, and the
    /// address only chooses among several.
    links: Vec<(u8, u8)>,
    /// By their two ends, the lower number first.
    circuits: BTreeMap<(u8, u8), Circuit>,
}

impl<F: LinkFaults> TestCluster<F> {
    /// Creates a cluster without machines.
    pub fn with_link_faults(seed: u64, pace: Pace, link_faults: F, now: Instant) -> Self {
        Self {
            now,
            machines: BTreeMap::new(),
            pace,
            seed,
            link_faults,
            start: now,
            in_flight: Timers::new(),
            links: Vec::new(),
            circuits: BTreeMap::new(),
        }
    }

    /// Starts machine `n` with the id, address and epoch of `own`, replacing its previous process.
    pub fn start_with(&mut self, n: u8, own: MemberState, seeds: &[u8]) {
        self.start_process(n, own, seeds, &[]);
    }

    fn start_process(&mut self, n: u8, own: MemberState, seeds: &[u8], remembered: &[Arc<crate::Member>]) {
        let seed = self.seed ^ (u64::from(n) << 32) ^ own.epoch;
        let mut gossip = Gossip::new(CLUSTER, self.pace, own.clone(), self.now, StdRng::seed_from_u64(seed));
        let mut schedule = DialSchedule::new(own.node, own.address, StdRng::seed_from_u64(!seed));
        let seeds: Vec<SocketAddr> = seeds.iter().map(|n| state_of(*n, 1).address).collect();
        schedule.add_seeds(&seeds, self.now);
        schedule.set_remembered(remembered.iter().map(|member| (member.node, member.address)), self.now);
        let expected = remembered.iter().filter(|member| member.standing != Standing::Left);
        let expected = expected.filter_map(|member| {
            let state = member.state.as_ref()?;
            let name = state.name.clone();
            Some(MemberState { name, ..MemberState::new(member.node, state.role, member.address) })
        });
        gossip.expect_members(expected.collect(), self.now);
        let view = Arc::new(ClusterView { own: own.node, cluster: CLUSTER, members: BTreeMap::new() });
        let process = self.machines.get(&n).map_or(0, |before| before.process + 1);
        let machine = Machine {
            gossip,
            schedule,
            own,
            view,
            left: false,
            has_epoch_conflict: false,
            duplicates: Vec::new(),
            renewals: 0,
            dials: 0,
            declared_down: Vec::new(),
            running: true,
            paused: false,
            backlog: Vec::new(),
            process,
            wake: None,
        };
        self.machines.insert(n, machine);
        self.links.retain(|(a, b)| ![*a, *b].contains(&n));
        self.circuits.retain(|(a, b), circuit| ![*a, *b, circuit.hub].contains(&n));
        self.handle(n, Input::Wake);
    }

    /// Restarts a machine in its next epoch, with its remembered members and no seeds.
    pub fn start_by_memory(&mut self, n: u8) {
        let before = &self.machines[&n];
        let own = MemberState { epoch: before.own.epoch + 1, draining: false, ..before.own.clone() };
        let others = before.view.members.values().filter(|member| member.node != own.node);
        let remembered: Vec<_> = others.cloned().collect();
        self.start_process(n, own, &[], &remembered);
    }

    /// Kills a machine's process without a leave notice.
    pub fn kill(&mut self, n: u8) {
        let machine = self.machine(n);
        machine.running = false;
        machine.backlog.clear();
    }

    /// Pauses a machine, as SIGSTOP does.
    pub fn pause(&mut self, n: u8) {
        self.machine(n).paused = true;
    }

    /// Resumes a machine. It handles its due timers first, then its backlog.
    pub fn resume(&mut self, n: u8) {
        let machine = self.machine(n);
        machine.paused = false;
        let backlog = std::mem::take(&mut machine.backlog);
        self.handle(n, Input::Wake);
        for item in backlog {
            match item {
                BacklogItem::Transmission(transmission) => self.deliver_or_queue(transmission),
                BacklogItem::Input(input) => self.handle(n, input),
            }
        }
    }

    /// Starts a graceful leave.
    pub fn leave(&mut self, n: u8) {
        self.handle(n, Input::Leave);
    }

    /// Returns whether a machine's leave is complete.
    #[must_use]
    pub fn has_left(&self, n: u8) -> bool {
        self.machines[&n].left
    }

    /// Connects two machines and exchanges their greetings, as a dial does.
    pub fn greet(&mut self, from: u8, to: u8) {
        let caller = self.machine(from).own.clone();
        let responder = self.machine(to).own.clone();
        self.connect(from, to);
        self.handle(to, Input::Greeting(Box::new(caller)));
        self.handle(from, Input::Greeting(Box::new(responder)));
    }

    /// Modifies a machine's own state.
    pub fn change(&mut self, n: u8, change: impl FnOnce(&mut MemberState)) {
        let own = &mut self.machine(n).own;
        change(own);
        own.revision += 1;
        let own = Box::new(own.clone());
        self.machine(n).schedule.set_own_address(own.address);
        self.handle(n, Input::OwnState(own));
    }

    /// Returns a machine's own state.
    #[must_use]
    pub fn own(&self, n: u8) -> &MemberState {
        &self.machines[&n].own
    }

    /// Returns a machine's view.
    #[must_use]
    pub fn view(&self, n: u8) -> &Arc<ClusterView> {
        &self.machines[&n].view
    }

    /// Returns the status of machine `of` in the view of `seen_by`.
    #[must_use]
    pub fn standing(&self, of: u8, seen_by: u8) -> Option<Standing> {
        self.machines[&seen_by].view.member(node(of)).map(|member| member.standing)
    }

    /// Sends a false report that machine `about` is down, over the connection between `by` and `to`.
    pub fn slander(&mut self, by: u8, to: u8, about: u8) {
        let tag = ClusterTag::of(CLUSTER);
        let identity = |own: &MemberState| Identity::new(tag, own.node, own.address, own.epoch);
        let dead = Member::new(identity(self.own(about)), 9, State::Down);
        let src = identity(self.own(by));
        let dst = identity(self.own(to));
        let header = Header { src, src_incarnation: 0, dst, message: Message::Gossip };
        let packet = Packet { header, members: vec![dead], tail: &[] };
        if let Ok(bytes) = packet.write(Codec::new(tag)) {
            self.transmit(by, node(to), self.own(to).address, Some(bytes.into()));
        }
    }

    /// Returns the virtual time since the cluster was created.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.now - self.start
    }

    /// Returns when [`Self::advance`] is due.
    #[must_use]
    pub fn next_wake(&self) -> Option<Instant> {
        let wakes = self.machines.values().filter(|machine| machine.is_runnable()).filter_map(|m| m.wake);
        wakes.chain(self.in_flight.next()).min()
    }

    /// Runs all events up to `now`.
    pub fn advance(&mut self, now: Instant) {
        while self.next_wake().is_some_and(|next| next <= now) {
            self.step(now);
        }
        self.now = self.now.max(now);
    }

    pub(crate) fn machine(&mut self, n: u8) -> &mut Machine {
        self.machines.get_mut(&n).expect("the machine was started")
    }

    #[cfg(test)]
    pub(crate) fn running(&self) -> impl Iterator<Item = &Machine> {
        self.machines.values().filter(|machine| machine.running)
    }

    /// Advances to the next event, or to `end` if that is earlier.
    pub(crate) fn step(&mut self, end: Instant) {
        let next = self.next_wake().unwrap_or(end).min(end);
        self.now = self.now.max(next);
        for transmission in self.in_flight.take_due(self.now) {
            self.deliver_or_queue(transmission);
        }
        let now = self.now;
        let due = |machine: &Machine| machine.is_runnable() && machine.wake.is_some_and(|wake| wake <= now);
        let due = self.machines.iter().filter(|(_, machine)| due(machine)).map(|(n, _)| *n);
        for machine in due.collect::<Vec<_>>() {
            self.handle(machine, Input::Wake);
        }
    }

    /// Returns whether this process of machine `n` was killed or replaced.
    fn has_exited(&self, n: u8, process: u32) -> bool {
        self.machines.get(&n).is_none_or(|machine| !machine.running || machine.process != process)
    }

    /// Delivers a transmission, or queues it if the receiver is paused.
    fn deliver_or_queue(&mut self, transmission: Transmission) {
        let (n, process) = match &transmission {
            Transmission::Packet { to, process, .. } | Transmission::FetchResponse { to, process, .. } => {
                (*to, *process)
            }
            Transmission::DialResult { from, process, .. } => (*from, *process),
            Transmission::FetchRequest { .. } | Transmission::Dial { .. } => {
                return self.deliver(transmission);
            }
        };
        if self.has_exited(n, process) {
            return;
        }
        let machine = self.machine(n);
        match machine.paused {
            true if machine.backlog.len() < BACKLOG_MAX => {
                machine.backlog.push(BacklogItem::Transmission(transmission));
            }
            true => {}
            false => self.deliver(transmission),
        }
    }

    fn deliver(&mut self, transmission: Transmission) {
        match transmission {
            Transmission::Packet { from, to, bytes, .. } => self.handle(to, Input::Packet { from, bytes }),
            Transmission::FetchRequest { from, to, about } => {
                let responder = self.machines.get(&to).filter(|machine| machine.is_runnable());
                let reached = responder.filter(|_| !self.link_faults.is_cut(from, to));
                let state = reached.map(|machine| Box::new(machine.own.clone()));
                let process = self.machines[&from].process;
                self.in_flight
                    .set(self.now + LATENCY, Transmission::FetchResponse { to: from, process, about, state });
            }
            Transmission::FetchResponse { to, about, state, .. } => {
                self.handle(to, Input::FetchResult { node: about, state });
            }
            Transmission::Dial { from, process, dial } => self.on_dial(from, process, dial),
            Transmission::DialResult { from, dial, state, .. } => self.on_dial_result(from, dial, state),
        }
    }

    /// Completes a handshake. Packet loss does not apply, because handshakes are retransmitted.
    fn on_dial(&mut self, from: u8, process: u32, dial: Dial) {
        let listener = self.machine_at(dial.address).filter(|to| self.can_dial(from, *to));
        let listener = listener.filter(|to| !self.machines[to].paused);
        let (Some(to), false) = (listener, self.has_exited(from, process)) else {
            return self
                .in_flight
                .set(self.now + DIAL_TIMEOUT, Transmission::DialResult { from, process, dial, state: None });
        };
        if !self.links.contains(&(from, to)) {
            // Only a new connection delivers a greeting.
            self.connect(from, to);
            let caller = Box::new(self.machines[&from].own.clone());
            self.handle(to, Input::Greeting(caller));
        }
        let state = Some(Box::new(self.machines[&to].own.clone()));
        self.in_flight.set(self.now + LATENCY, Transmission::DialResult { from, process, dial, state });
    }

    /// Mirrors the driver's method of the same name.
    fn on_dial_result(&mut self, from: u8, dial: Dial, state: Option<Box<MemberState>>) {
        let now = self.now;
        let machine = self.machine(from);
        let response = match &state {
            Some(state) if machine.gossip.is_duplicate(state, now) => DialResponse::Duplicate,
            Some(state) => DialResponse::Member(state.node),
            None => DialResponse::Unreachable,
        };
        let outcome = machine.schedule.finish_dial(dial, response, now);
        match (outcome, state) {
            (DialOutcome::Reached | DialOutcome::Duplicate, Some(state)) => {
                self.handle(from, Input::Greeting(state));
            }
            _ if dial.expect == Some(machine.own.node) => {
                self.handle(from, Input::NoDuplicateAt(dial.address));
            }
            _ => self.handle(from, Input::Wake),
        }
    }

    /// Runs one turn of machine `to`, or queues the input if it is paused.
    pub(crate) fn handle(&mut self, to: u8, input: Input) {
        let now = self.now;
        let Some(machine) = self.machines.get_mut(&to).filter(|machine| machine.running) else { return };
        if machine.paused {
            if machine.backlog.len() < BACKLOG_MAX {
                machine.backlog.push(BacklogItem::Input(input));
            }
            return;
        }
        machine.gossip.handle(input, now);
        let mut sent = Vec::new();
        let declared_before = machine.declared_down.len();
        while let Some(output) = machine.gossip.poll_output() {
            match output {
                Output::NewEpoch { epoch } => {
                    machine.own.epoch = epoch;
                    machine.renewals += 1;
                }
                Output::Send { to, address, packet } => sent.push((to, address, Some(packet))),
                Output::Fetch { node, address } => sent.push((node, address, None)),
                Output::View(view) => machine.view = view,
                Output::MemberGone(node) => machine.declared_down.push(node),
                Output::MemberMissing { .. } => {}
                Output::EpochConflict => machine.has_epoch_conflict = true,
                Output::Duplicate { node, other, .. } => machine.duplicates.push((node, other, now)),
                Output::CheckDuplicate(address) => machine.schedule.check_duplicates(&[address], now),
                Output::Left => machine.left = true,
            }
        }
        if machine.schedule.set_alone(machine.gossip.is_alone())
            || declared_before < machine.declared_down.len()
        {
            let last = machine.view.members.values().map(|member| (member.node, member.address));
            machine.schedule.set_remembered(last, now);
        }
        let gossip = &machine.gossip;
        let process = machine.process;
        while let Some(dial) = machine.schedule.next_dial(|node| gossip.is_active(node), now) {
            machine.dials += 1;
            self.in_flight.set(now + LATENCY, Transmission::Dial { from: to, process, dial });
        }
        machine.wake = machine.next_wake(now);
        for (target, address, packet) in sent {
            self.transmit(to, target, address, packet);
        }
    }

    /// Returns the running machine that listens at `address`.
    fn machine_at(&self, address: SocketAddr) -> Option<u8> {
        let mut running = self.machines.iter().filter(|(_, machine)| machine.running);
        running.find(|(_, machine)| machine.own.address == address).map(|(n, _)| *n)
    }

    /// Returns the machine that receives packets for `node`, connecting to `address` if there is no connection.
    fn route(&mut self, from: u8, node: NodeId, address: SocketAddr) -> Option<u8> {
        let has_id = |to: &u8| self.machines.get(to).is_some_and(|machine| machine.own.node == node);
        let linked: Vec<u8> =
            self.links.iter().filter(|(a, to)| *a == from && has_id(to)).map(|l| l.1).collect();
        let listener = self
            .machine_at(address)
            .filter(|to| has_id(to) && (linked.contains(to) || self.can_dial(from, *to)));
        let known = listener.filter(|to| linked.contains(to)).or_else(|| linked.last().copied());
        if known.is_some() {
            return known;
        }
        self.connect(from, listener?);
        listener
    }

    fn can_dial(&self, from: u8, to: u8) -> bool {
        !self.link_faults.is_cut(from, to) && self.link_faults.may_dial(from, to)
    }

    /// Returns the machine with the id `node` if a hub leads there, and the time until their circuit is open.
    fn relay(&mut self, from: u8, node: NodeId) -> Option<(u8, Duration)> {
        let running = || self.machines.iter().filter(|(_, machine)| machine.running);
        let (&to, _) =
            running().find(|(_, machine)| self.link_faults.relays() && machine.own.node == node)?;
        let (ends, now) = ((from.min(to), from.max(to)), self.now);
        if let Some(circuit) = self.circuits.get_mut(&ends) {
            if self.machines[&circuit.hub].running {
                return Some((to, Duration::ZERO));
            }
            if now < *circuit.silent_since.get_or_insert(now) + CIRCUIT_SILENCE_MAX {
                return None;
            }
        }
        let is_hub = |hub: &u8| [from, to].iter().all(|end| self.links.contains(&(*hub, *end)));
        let hub = running().map(|(n, _)| *n).find(is_hub)?;
        self.circuits.insert(ends, Circuit { hub, silent_since: None });
        Some((to, CIRCUIT_SETUP))
    }

    fn connect(&mut self, a: u8, b: u8) {
        self.links.retain(|link| ![(a, b), (b, a)].contains(link));
        self.links.extend([(a, b), (b, a)]);
    }

    /// Sends `packet`, or a fetch request if it is `None`.
    fn transmit(&mut self, from: u8, target: NodeId, address: SocketAddr, packet: Option<Bytes>) {
        let direct = self.route(from, target, address);
        let relayed = if direct.is_none() { self.relay(from, target) } else { None };
        let to = direct.or(relayed.map(|(to, _)| to));
        match (packet, to) {
            (None, Some(to)) => {
                self.in_flight
                    .set(self.now + LATENCY, Transmission::FetchRequest { from, to, about: target });
            }
            (None, None) => {
                let process = self.machines[&from].process;
                let response = Transmission::FetchResponse { to: from, process, about: target, state: None };
                self.in_flight.set(self.now + FETCH_TIMEOUT, response);
            }
            (Some(_), None) => {}
            (Some(bytes), Some(to)) => {
                let sender = self.machines[&from].own.node;
                let process = self.machines[&to].process;
                let times = match relayed {
                    // A circuit is a stream, which retransmits.
                    Some((_, setup)) => vec![setup + 2 * LATENCY],
                    None => self.link_faults.fly(from, to),
                };
                for time in times {
                    let packet = Transmission::Packet { from: sender, to, process, bytes: bytes.clone() };
                    self.in_flight.set(self.now + time, packet);
                }
            }
        }
    }
}
