//! Two [`Takeover`]s in a simulated plant, with seeded faults, changes and confirmations. `SEEDS=7..8` replays one.
//!
//! The plant tracks which changes were reported as confirmed, and checks that no part passes under a revision that they
//! replaced. The exceptions are the limits in docs/guides/standby.md, which the plant derives from its own events.

use std::ops::Range;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    super::{
        changes::would_miss_change,
        isolation::{Connectivity, FORCE_DELAY},
        revision::tests::revision,
        switch::choose,
    },
    *,
};

const NAMES: [&str; 2] = ["press", "weld"];
const EVENTS: usize = 30;

/// The wait that the guide requires between pulling an uplink and `--force`.
const DISCONNECTED_FOR: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Trigger {
    Call,
    ModbusServer,
    PlcClient,
}

/// A defect that is injected on purpose, to show that the simulation detects it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Defect {
    IgnoresIsolation,
    IgnoresCamera,
    ForcesAtOnce,
    ReportsUnconfirmed,
    StoresNothing,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Kill,
    Stop,
    Restart,
    Freeze,
    Unplug {
        keeps_carrier: bool,
    },
    /// A link outage that is short enough for a surviving member to resume automatically.
    Blip,
    /// During a partition, an operator pulls this member's cable, confirms and changes its peer, and plugs the cable in
    /// again.
    Replace {
        keeps_carrier: bool,
    },
    Partition,
    FillDisk,
    Repair,
    Change {
        is_undo: bool,
    },
    Force,
    Switch,
}

/// A push of the settings or of the model. The highest one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Push {
    counter: u64,
    content: u32,
    replaces: u32,
    is_undo: bool,
}

const FIRST: [Push; 2] = [Push { counter: 1, content: 1, replaces: 1, is_undo: false }; 2];

struct Machine {
    side: Option<Takeover>,
    disk: Stored,
    is_disk_full: bool,
    /// Since when the machine has been frozen, or off after an orderly stop.
    paused: Option<Instant>,
    /// Since when the machine has been running without its network.
    unplugged: Option<Instant>,
    seen: Connectivity,
    knows: [Push; 2],
    runs: [Push; 2],
    /// When the machine last received a heartbeat.
    heard: Instant,
    /// Whether a documented limit exempts the machine from the check, until the next contact.
    is_excused: bool,
}

/// A model of the selection logic in the redundant PLC programs. tests/plc runs the programs themselves.
#[derive(Default)]
struct Plc {
    selected: usize,
    hash: u32,
    blocks: [PairInput; 2],
    silent_ticks: [u32; 2],
}

struct Plant {
    trigger: Trigger,
    defect: Option<Defect>,
    random: StdRng,
    now: Instant,
    machines: [Machine; 2],
    is_partitioned: bool,
    /// Whether each member accepts changes that the other misses. That limit applies until both run the same revision
    /// again.
    are_both_confirmed: bool,
    /// Whether polls can be lost. Six consecutive losses are a fault.
    is_lossy: bool,
    plc: Plc,
    contents: u32,
    pushes: [Vec<Push>; 2],
    /// The pushes that await confirmation: the member, the target (0 for settings, 1 for the model), the push and its
    /// deadline.
    waiting: Vec<(usize, usize, Push, Instant)>,
    confirmed: [Push; 2],
    parts: u64,
    events: Vec<String>,
}

impl Machine {
    fn running(&self) -> Option<&Takeover> {
        self.side.as_ref().filter(|_| self.paused.is_none())
    }

    fn connected(&self) -> Option<&Takeover> {
        self.running().filter(|_| self.unplugged.is_none())
    }
}

impl Plc {
    fn scan(&mut self) {
        let (selected, other) = (&self.blocks[self.selected], &self.blocks[1 - self.selected]);
        if selected.hash != 0 {
            self.hash = selected.hash;
        }
        let is_trusted = other.hash == self.hash || other.is_confirmed && !other.hand_over;
        let is_eligible = self.silent_ticks[1 - self.selected] < 7 && other.problem.is_none() && is_trusted;
        let has_failed = self.silent_ticks[self.selected] >= 7 || selected.problem.is_some();
        if is_eligible && (has_failed || selected.hand_over && !other.hand_over) {
            self.selected = 1 - self.selected;
        }
    }
}

impl Plant {
    fn new(seed: u64, trigger: Trigger, defect: Option<Defect>) -> Self {
        let now = Instant::now();
        let machine = |_| Machine {
            side: None,
            disk: Stored::default(),
            is_disk_full: false,
            paused: None,
            unplugged: None,
            seen: Connectivity::default(),
            knows: FIRST,
            runs: FIRST,
            heard: now,
            is_excused: false,
        };
        Self {
            trigger,
            defect,
            random: StdRng::seed_from_u64(seed),
            now,
            machines: NAMES.map(machine),
            is_partitioned: false,
            are_both_confirmed: false,
            is_lossy: true,
            plc: Plc::default(),
            contents: 1,
            pushes: FIRST.map(|push| vec![push]),
            waiting: Vec::new(),
            confirmed: FIRST,
            parts: 0,
            events: Vec::new(),
        }
    }

    fn run(&mut self) -> Result<(), &'static str> {
        self.recover()?;
        for _ in 0..EVENTS {
            let (at, flag) = (self.random.random_range(0..2), self.random.random());
            let event = match self.random.random_range(0..24) {
                0 => Event::Kill,
                1 => Event::Stop,
                2 => Event::Restart,
                3 => Event::Freeze,
                4 | 5 => Event::Unplug { keeps_carrier: flag },
                6 => Event::Partition,
                7 => Event::FillDisk,
                8 => Event::Switch,
                9..12 => Event::Force,
                12..17 => Event::Change { is_undo: flag },
                17 => Event::Blip,
                18 => Event::Replace { keeps_carrier: flag },
                _ => Event::Repair,
            };
            let longest = [3, 10, 10, 70, 70, 70, 200][self.random.random_range(0..7)];
            let ticks = self.random.random_range(1..longest);
            self.events.push(format!("{} {event:?}, then {ticks} ticks", NAMES[at]));
            self.apply(at, event)?;
            self.advance(ticks)?;
        }
        self.recover()
    }

    /// Clears all faults. The line must then run without an operator's help.
    fn recover(&mut self) -> Result<(), &'static str> {
        (self.is_partitioned, self.is_lossy) = (false, false);
        (0..2).try_for_each(|at| self.apply(at, Event::Repair))?;
        self.advance(150)?;
        let parts = self.parts;
        self.advance(10)?;
        self.is_lossy = true;
        if self.parts == parts + 10 { Ok(()) } else { Err("the line does not run on one member") }
    }

    fn apply(&mut self, at: usize, event: Event) -> Result<(), &'static str> {
        let (now, machine) = (self.now, &mut self.machines[at]);
        match event {
            Event::Kill if machine.side.is_some() => (machine.side, machine.paused) = (None, None),
            Event::Unplug { keeps_carrier } => {
                machine.unplugged.get_or_insert(now);
                machine.seen.is_link_down |= !keeps_carrier;
            }
            Event::Partition => self.is_partitioned ^= true,
            Event::FillDisk => machine.is_disk_full = true,
            Event::Repair => {
                machine.is_disk_full = false;
                self.plug(at);
                self.start(at);
            }
            _ if machine.running().is_none() => {}
            Event::Kill => {}
            Event::Freeze => machine.paused = Some(now),
            Event::Stop => self.stop(at)?,
            Event::Restart => self.restart(at)?,
            Event::Change { is_undo } => self.change(at, is_undo),
            Event::Blip => self.blip(at)?,
            Event::Replace { keeps_carrier } => self.replace(at, keeps_carrier)?,
            Event::Force => self.force(at)?,
            Event::Switch => _ = self.switch(at, false),
        }
        Ok(())
    }

    fn start(&mut self, at: usize) {
        let (now, machine) = (self.now, &mut self.machines[at]);
        let is_brief = machine.paused.take().is_some_and(|since| now <= since + ABSENCE_MAX);
        if machine.side.is_none() {
            let alone = machine.disk.alone.take().filter(|_| is_brief);
            let mode = if self.trigger == Trigger::PlcClient { Mode::Plc } else { Mode::Heartbeat };
            let names = [NAMES[at], NAMES[1 - at]].map(str::to_owned);
            machine.side = Some(Takeover::new(mode, names, Stored { alone, ..machine.disk.clone() }, now));
            machine.unplugged = machine.unplugged.map(|_| now);
        }
    }

    fn stop(&mut self, at: usize) -> Result<(), &'static str> {
        self.machines[at].side.as_mut().unwrap().own.is_leaving = true;
        self.advance(5)?;
        let machine = &mut self.machines[at];
        (machine.side, machine.paused) = (None, (!machine.is_disk_full).then_some(self.now));
        Ok(())
    }

    /// Restarts a member in an orderly way, as for a push that is unrelated to the station.
    fn restart(&mut self, at: usize) -> Result<(), &'static str> {
        let machine = &self.machines[at];
        let is_survivor = self.machines[1 - at].side.is_none() && machine.heard + TIMEOUT < self.now;
        let must_resume =
            is_survivor && self.inspects(at) && !machine.is_disk_full && machine.runs == machine.knows;
        self.stop(at)?;
        self.advance(10)?;
        self.start(at);
        self.advance(10)?;
        if must_resume && !self.inspects(at) { Err("the survivor does not resume") } else { Ok(()) }
    }

    fn blip(&mut self, at: usize) -> Result<(), &'static str> {
        if self.machines[at].unplugged.is_some() {
            return Ok(());
        }
        let machine = &self.machines[at];
        let is_survivor = self.machines[1 - at].side.is_none() && machine.heard + TIMEOUT < self.now;
        // The member must see a frame after losing its peer, or the camera counts as lost together with the peer.
        let is_settled = machine.heard + TIMEOUT + 2 * INTERVAL < self.now && !machine.seen.is_camera_down;
        let must_resume = is_survivor && is_settled && self.inspects(at) && machine.runs == machine.knows;
        self.apply(at, Event::Unplug { keeps_carrier: false })?;
        let ticks = self.random.random_range(1..=50);
        self.advance(ticks)?;
        self.plug(at);
        self.advance(10)?;
        if must_resume && !self.inspects(at) { Err("a short loss of link needs a person") } else { Ok(()) }
    }

    fn replace(&mut self, at: usize, keeps_carrier: bool) -> Result<(), &'static str> {
        self.is_partitioned = true;
        self.advance(10)?;
        self.apply(at, Event::Unplug { keeps_carrier })?;
        if keeps_carrier {
            self.advance(DISCONNECTED_FOR.div_duration_f32(INTERVAL).round() as u32)?;
        }
        self.apply(1 - at, Event::Force)?;
        self.apply(1 - at, Event::Change { is_undo: false })?;
        self.advance(10)?;
        self.plug(at);
        Ok(())
    }

    fn plug(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        (machine.unplugged, machine.seen.is_link_down) = (None, false);
    }

    fn change(&mut self, at: usize, is_undo: bool) {
        let is_rejected =
            self.trigger != Trigger::PlcClient && would_miss_change(&self.heartbeats(at)).is_some();
        if is_rejected || self.machines[at].is_disk_full {
            return;
        }
        let of = self.random.random_range(0..2);
        let known = (0..2).filter(|it| self.reached(at, *it).is_some()).map(|it| self.machines[it].knows[of]);
        let last = known.max().unwrap();
        self.contents += 1;
        let content = if is_undo { last.replaces } else { self.contents };
        let push = Push { counter: last.counter + 1, content, replaces: last.content, is_undo };
        self.events.push(format!("  {of}: {push:?}"));
        self.machines[at].knows[of] = push;
        self.pushes[of].push(push);
        self.waiting.push((at, of, push, self.now + 300 * INTERVAL));
    }

    /// Forces a switch as the guide describes, with the peer off or disconnected. The operator may be wrong about the
    /// models.
    fn force(&mut self, at: usize) -> Result<(), &'static str> {
        let (own, other) = (&self.machines[at], &self.machines[1 - at]);
        let is_cut =
            other.seen.is_link_down || other.unplugged.is_some_and(|it| it + DISCONNECTED_FOR <= self.now);
        let is_away = other.running().is_none() || is_cut;
        if own.connected().is_none() || !(is_away || self.is_linked()) {
            return Ok(());
        }
        if is_away && self.trigger != Trigger::PlcClient && self.defect != Some(Defect::ForcesAtOnce) {
            self.advance(FORCE_DELAY.div_duration_f32(INTERVAL).round() as u32)?;
        }
        if !self.switch(at, true) {
            return Ok(());
        }
        // Limit: an operator confirms a member that has not received a change.
        for (confirmed, runs) in self.confirmed.iter_mut().zip(self.machines[at].runs) {
            *confirmed = runs.min(*confirmed);
        }
        // Limit: the peer continued alone, and is only briefly off or frozen.
        let other = &self.machines[1 - at];
        let is_brief = |since: Instant| other.heard + TIMEOUT <= since && self.now <= since + ABSENCE_MAX;
        let resumes = self.trigger != Trigger::PlcClient && other.paused.is_some_and(is_brief);
        let was_confirmed = other.side.as_ref().map_or_else(
            || other.disk.alone.as_ref().is_some_and(|it| it.is_forced),
            |side| side.own.is_confirmed,
        );
        // Limit: the peer was confirmed too, and only its network switch is disconnected.
        let has_carrier = other.unplugged.is_some() && !other.seen.is_link_down;
        let resumes = resumes || self.trigger != Trigger::PlcClient && was_confirmed && has_carrier;
        self.machines[1 - at].is_excused |= resumes;
        self.are_both_confirmed |= resumes && was_confirmed;
        Ok(())
    }

    fn switch(&mut self, at: usize, force: bool) -> bool {
        let beats = self.heartbeats(at);
        let is_chosen = choose(NAMES, &beats, Some(NAMES[at]), force).is_ok();
        let is_other_active = beats[1 - at].as_ref().is_some_and(|beat| beat.is_active);
        for (to, order, is_due) in [(at, Order::Confirm, force), (1 - at, Order::HandOver, is_other_active)] {
            if is_chosen && is_due {
                self.events.push(format!("  {order:?}"));
                self.machines[to].side.as_mut().unwrap().order(order, self.now);
            }
        }
        is_chosen
    }

    fn is_linked(&self) -> bool {
        !self.is_partitioned && self.machines.iter().all(|machine| machine.connected().is_some())
    }

    fn reached(&self, from: usize, to: usize) -> Option<&Takeover> {
        self.machines[to].running().filter(|_| from == to || self.is_linked())
    }

    fn heartbeats(&self, from: usize) -> [Option<Heartbeat>; 2] {
        [0, 1].map(|to| Some(self.reached(from, to)?.own.clone()))
    }

    fn inspects(&self, at: usize) -> bool {
        let is_reached = self.trigger == Trigger::Call || self.plc.selected == at;
        is_reached
            && self.machines[at].connected().is_some_and(|side| side.own.is_active && side.veto().is_none())
    }

    /// Whether the content is neither the confirmed one, nor from a later push such as an undo.
    fn is_replaced(&self, runs: [Push; 2]) -> bool {
        let allows = |of: usize, push: &Push| {
            self.confirmed[of].counter <= push.counter && push.content == runs[of].content
        };
        (0..2).any(|of| !self.pushes[of].iter().any(|push| allows(of, push)))
    }

    fn advance(&mut self, ticks: u32) -> Result<(), &'static str> {
        for _ in 0..ticks {
            self.now += INTERVAL;
            let first = self.random.random_range(0..2);
            for at in [first, 1 - first] {
                self.plc.silent_ticks[at] += 1;
                self.fetch(at);
                self.step(at);
            }
            self.poll(first);
            self.poll(1 - first);
            self.select();
            self.confirm();
            let [press, weld] = &self.machines;
            let has_met = press.heard == self.now && weld.heard == self.now;
            self.are_both_confirmed &= !(has_met && press.runs == weld.runs);
            for at in 0..2 {
                let machine = &self.machines[at];
                let is_excused = machine.is_excused || self.are_both_confirmed;
                if self.inspects(at) && self.is_replaced(machine.runs) && !is_excused {
                    return Err("a part passes by a replaced revision");
                }
                self.parts += u64::from(self.inspects(at));
            }
        }
        Ok(())
    }

    /// Relays and loads pushes, each after a random delay.
    fn fetch(&mut self, at: usize) {
        for of in 0..2 {
            let relayed =
                (self.is_linked() && self.random.random_bool(0.3)).then(|| self.machines[1 - at].knows[of]);
            let machine = &mut self.machines[at];
            machine.knows[of] = relayed.map_or(machine.knows[of], |push| push.max(machine.knows[of]));
            if machine.running().is_some() && !machine.is_disk_full && self.random.random_bool(0.2) {
                machine.runs[of] = machine.knows[of];
            }
        }
    }

    fn step(&mut self, at: usize) {
        let (now, Machine { side, paused, unplugged, seen, knows, runs, disk, is_disk_full, .. }) =
            (self.now, &mut self.machines[at]);
        let Some(side) = side.as_mut().filter(|_| paused.is_none()) else { return };
        seen.is_camera_down = unplugged.is_some_and(|since| since + 10 * INTERVAL <= now);
        seen.frames += u64::from(unplugged.is_none());
        let is_selected = self.plc.selected == at && !seen.is_camera_down;
        let condition = Condition {
            is_primary: at == 0,
            is_inspecting: if side.mode == Mode::Plc { is_selected } else { side.own.is_active },
            has_plc: self.trigger == Trigger::ModbusServer && is_selected,
            hash: Some(runs[0].content << 16 | runs[1].content),
            problem: seen.is_camera_down.then(|| "no camera".to_owned()),
            revision: revision(
                [0, 1].map(|of| (runs[of].content, if runs[of] == knows[of] { runs[of].counter } else { 0 })),
            ),
            cannot_record: *is_disk_full,
            write_error: is_disk_full.then(|| "no space left".to_owned()),
            connectivity: match self.defect {
                Some(Defect::IgnoresIsolation) => Connectivity::default(),
                Some(Defect::IgnoresCamera) => Connectivity { is_camera_down: false, ..*seen },
                _ => *seen,
            },
            ..Condition::default()
        };
        if side.needs_peer_hash() && unplugged.is_none() && !is_selected {
            side.see_peer_hash(self.plc.blocks[1 - at].hash, now);
        }
        side.step(condition, now);
        // The switch history is only displayed, and copying it would dominate the run time.
        side.own.switches.clear();
        if unplugged.is_none() {
            (self.plc.blocks[at], self.plc.silent_ticks[at]) = (side.input(None), 0);
        }
        if !*is_disk_full && self.defect != Some(Defect::StoresNothing) {
            *disk = side.stored();
        }
    }

    fn poll(&mut self, at: usize) {
        let Some(beat) = self.reached(at, 1 - at).map(|side| side.own.clone()) else { return };
        if self.random.random_bool(0.9) || !self.is_lossy {
            let machine = &mut self.machines[at];
            machine.side.as_mut().unwrap().record_response(beat, self.now, self.now);
            (machine.heard, machine.is_excused) = (self.now, false);
            self.step(at);
        }
    }

    /// The PLC selects a client, or keepalived a server.
    fn select(&mut self) {
        let rank =
            |at: usize| self.machines[at].connected().map(|side| side.own.is_active || side.own.is_ready());
        if self.trigger == Trigger::PlcClient {
            self.plc.scan();
        } else if rank(self.plc.selected) < rank(1 - self.plc.selected) {
            self.plc.selected = 1 - self.plc.selected;
        }
    }

    fn confirm(&mut self) {
        for (at, of, push, until) in std::mem::take(&mut self.waiting) {
            let sides = (0..2).filter_map(|it| Some((it, self.reached(at, it)?)));
            let Some((listed, side)) = sides.max_by_key(|(_, side)| (side.own.is_active, side.own.term))
            else {
                continue;
            };
            let Machine { runs, knows, .. } = self.machines[listed];
            let confirms = side.confirms_revision() || self.defect == Some(Defect::ReportsUnconfirmed);
            if confirms && runs[of] == knows[of] && push.counter <= runs[of].counter {
                // Limit: an undo does not reach a member that has the undone change.
                let is_unheard = self.trigger == Trigger::PlcClient && side.peer().is_none();
                self.machines[1 - listed].is_excused |= is_unheard && runs[of].is_undo;
                self.confirmed[of] = self.confirmed[of].max(runs[of]);
                self.events.push(format!("  {} confirms {of}: {}", NAMES[listed], push.counter));
            } else if self.now < until {
                self.waiting.push((at, of, push, until));
            }
        }
    }
}

/// Runs these seeds, and returns each failure with its events.
fn failures(seeds: Range<u64>, defect: Option<Defect>) -> impl Iterator<Item = String> {
    seeds.filter_map(move |seed| {
        let trigger = [Trigger::Call, Trigger::ModbusServer, Trigger::PlcClient][(seed % 3) as usize];
        let mut plant = Plant::new(seed, trigger, defect);
        let why = plant.run().err()?;
        let runs = plant.machines.each_ref().map(|machine| machine.runs.map(|push| push.counter));
        Some(format!("{why}: seed {seed}, {trigger:?}, running {runs:?}\n{}", plant.events.join("\n")))
    })
}

#[test]
fn no_part_passes_by_a_replaced_revision_and_the_line_runs_again() {
    let seeds = std::env::var("SEEDS").unwrap_or_else(|_| "0..60".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    let mut found = Vec::from_iter(failures(first.parse().unwrap()..end.parse().unwrap(), None));
    found.sort_by_key(String::len);
    assert!(
        found.is_empty(),
        "{} fail, the shortest:\n{}",
        found.len(),
        found[..found.len().min(4)].join("\n\n")
    );
}

#[test]
fn defects_that_are_put_back_are_found() {
    for (defect, symptom) in [
        (Defect::IgnoresIsolation, "a part passes"),
        (Defect::IgnoresCamera, "a part passes"),
        (Defect::ForcesAtOnce, "a part passes"),
        (Defect::ReportsUnconfirmed, "a part passes"),
        (Defect::StoresNothing, "the survivor"),
    ] {
        assert!(failures(0..500, Some(defect)).any(|why| why.starts_with(symptom)), "{defect:?}");
    }
}
