//! Schedules when each fault is injected and repaired. Pure: the same seed gives the same schedule.
//!
//! At most two faults are active at a time. Two of the four nodes and one of the two gateways always stay healthy.
//! After a fault, a member gets some seconds to recover before it is chosen again. A crashing input overlaps no other
//! fault, because it may hit any node. At the end, everything is repaired.

use std::{fmt, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use serde::{Serialize, Serializer};

/// The machines that run models.
pub(super) const NODES: [&str; 4] = ["press", "weld", "paint", "drill"];
pub(super) const GATEWAYS: [&str; 2] = ["north", "south"];

/// The maximum number of concurrent faults.
pub(super) const FAULTS_AT_ONCE_MAX: usize = 2;
/// The maximum number of gateways with a fault at one time: the other one must carry the load.
const GATEWAYS_BROKEN_MAX: usize = GATEWAYS.len() - 1;

/// The duration of load before the first fault, as a baseline.
const LEAD_IN: Duration = Duration::from_secs(3);
/// The duration of load after the last fault.
const LEAD_OUT: Duration = Duration::from_secs(5);
/// The time that a repaired member gets to recover.
const RECOVERY_TIME: Duration = Duration::from_secs(6);
/// The range of the gap between two faults of one lane.
const GAP: [Duration; 2] = [Duration::from_millis(800), Duration::from_secs(4)];

/// The type of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// SIGKILL, then a restart.
    Kill,
    /// SIGSTOP, then SIGCONT.
    Pause,
    /// SIGTERM, then a restart: one step of a rolling restart.
    Restart,
    /// An operator cordons the node, and later uncordons it.
    Cordon,
    /// Packets are lost, duplicated and reordered, in both directions.
    Lossy,
    /// Packets are delayed.
    Slow,
    /// On connections that others opened, packets to the member are dropped. Its own still go out.
    Deaf,
    /// On connections that others opened, packets from the member are dropped.
    Mute,
    /// On connections that others opened, packets are dropped in both directions.
    Cut,
    /// Three times the load.
    Burst,
    /// Clients disconnect in the middle of their requests.
    HangUps,
    /// An input crashes its node, which is restarted. The same input is then sent repeatedly.
    DeadlyInput,
}

impl Kind {
    /// Every kind.
    pub(super) const ALL: [Self; 12] = [
        Self::Kill,
        Self::Pause,
        Self::Restart,
        Self::Cordon,
        Self::Lossy,
        Self::Slow,
        Self::Deaf,
        Self::Mute,
        Self::Cut,
        Self::Burst,
        Self::HangUps,
        Self::DeadlyInput,
    ];

    /// Returns the kind's name in the report.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Restart => "restart",
            Self::Cordon => "cordon",
            Self::Lossy => "lossy",
            Self::Slow => "slow",
            Self::Deaf => "deaf",
            Self::Mute => "mute",
            Self::Cut => "cut",
            Self::Burst => "burst",
            Self::HangUps => "hang-ups",
            Self::DeadlyInput => "deadly-input",
        }
    }

    /// Returns the shortest and the longest duration, in milliseconds.
    const fn lasts_ms(self) -> [u64; 2] {
        match self {
            // The time until the restart.
            Self::Kill | Self::DeadlyInput => [200, 4_000],
            Self::Pause => [500, 10_000],
            // The member exits by itself. This is the earliest time of its restart.
            Self::Restart => [3_000, 4_000],
            Self::Cordon => [1_000, 5_000],
            Self::Lossy | Self::Slow | Self::Deaf | Self::Mute | Self::Cut => [1_000, 8_000],
            Self::Burst => [3_000, 6_000],
            Self::HangUps => [2_000, 6_000],
        }
    }

    /// Returns which members this kind of fault can hit.
    const fn victims(self) -> Victims {
        match self {
            Self::Burst | Self::HangUps | Self::DeadlyInput => Victims::Nobody,
            Self::Cordon => Victims::Nodes,
            Self::Kill
            | Self::Pause
            | Self::Restart
            | Self::Lossy
            | Self::Slow
            | Self::Deaf
            | Self::Mute
            | Self::Cut => Victims::Members,
        }
    }
}

/// The members that a kind of fault can target.
enum Victims {
    Nobody,
    Nodes,
    Members,
}

/// One scheduled fault.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Fault {
    /// The start time, since the first request.
    #[serde(rename = "at_ms", serialize_with = "millis")]
    pub at: Duration,
    /// The time until the fault is repaired.
    #[serde(rename = "lasts_ms", serialize_with = "millis")]
    pub lasts: Duration,
    /// The type of the fault.
    pub kind: Kind,
    /// The affected member, if the fault targets one.
    pub member: Option<&'static str>,
    /// The severity: percent of packets lost, or milliseconds of delay.
    pub strength: u32,
}

fn millis<S: Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u128(time.as_millis())
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind.as_str())?;
        if let Some(member) = self.member {
            write!(f, " {member}")?;
        }
        match self.kind {
            Kind::Lossy => write!(f, " ({} % lost)", self.strength),
            Kind::Slow => write!(f, " ({} ms late)", self.strength),
            _ => Ok(()),
        }
    }
}

impl Fault {
    const fn end(&self) -> Duration {
        self.at.saturating_add(self.lasts)
    }

    /// Whether this fault or its recovery time lasts beyond `then`.
    fn lasts_beyond(&self, then: Duration) -> bool {
        then < self.end() + RECOVERY_TIME
    }
}

/// The faults of a run.
#[derive(Clone, Debug, PartialEq)]
pub struct Schedule {
    /// The faults, sorted by start time.
    pub faults: Vec<Fault>,
    /// The duration of the load.
    pub length: Duration,
}

/// One action of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Inject the fault with this index.
    Inject(usize),
    /// Repair the fault with this index.
    Repair(usize),
}

impl Schedule {
    /// Generates the faults of a run.
    #[must_use]
    pub fn draw(seed: u64, length: Duration) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let last = length.saturating_sub(LEAD_OUT);
        let mut faults: Vec<Fault> = Vec::new();
        // Each kind is drawn once before any is drawn twice.
        let mut deck: Vec<Kind> = Vec::new();
        let mut lanes = [LEAD_IN; FAULTS_AT_ONCE_MAX];
        loop {
            // Use the lane that is free first, so that faults are drawn in the order of their start.
            let lane = if lanes[0] <= lanes[1] { 0 } else { 1 };
            let at = lanes[lane] + random.random_range(Duration::ZERO..=GAP[1] - GAP[0]);
            if last <= at {
                break;
            }
            if deck.is_empty() {
                deck.extend(Kind::ALL);
                deck.shuffle(&mut random);
            }
            let kind = deck.pop();
            if kind == Some(Kind::DeadlyInput) {
                // This fault starts after all members have recovered, and every later fault starts after it.
                let recovered_at =
                    faults.iter().map(|fault| fault.end() + RECOVERY_TIME).fold(at, Duration::max);
                let fault = choose(&mut random, Kind::DeadlyInput, recovered_at, last, &faults);
                lanes =
                    fault.as_ref().map_or(lanes, |fault| [fault.end() + RECOVERY_TIME; FAULTS_AT_ONCE_MAX]);
                lanes[lane] = lanes[lane].max(at + GAP[0]);
                faults.extend(fault);
                continue;
            }
            let fault = kind.and_then(|kind| choose(&mut random, kind, at, last, &faults));
            lanes[lane] = fault.as_ref().map_or(at, Fault::end) + GAP[0];
            faults.extend(fault);
        }
        faults.sort_by_key(|fault| fault.at);
        Self { faults, length }
    }

    /// Returns the actions with their times, in order.
    pub(super) fn steps(&self) -> Vec<(Duration, Step)> {
        let of = |(index, fault): (usize, &Fault)| {
            [(fault.at, Step::Inject(index)), (fault.end(), Step::Repair(index))]
        };
        let mut steps: Vec<_> = self.faults.iter().enumerate().flat_map(of).collect();
        steps.sort_by_key(|(at, _)| *at);
        steps
    }
}

/// Draws one fault of this kind. Returns `None` if no member is eligible, or too little time is left.
fn choose(random: &mut StdRng, kind: Kind, at: Duration, last: Duration, faults: &[Fault]) -> Option<Fault> {
    let [least, most] = kind.lasts_ms();
    let lasts = Duration::from_millis(random.random_range(least..=most)).min(last.saturating_sub(at));
    if lasts < Duration::from_millis(least) {
        return None;
    }
    let strength = match kind {
        Kind::Lossy => random.random_range(5..=30),
        Kind::Slow => random.random_range(20..=120),
        _ => 0,
    };
    let broken: Vec<&str> =
        faults.iter().filter(|fault| fault.lasts_beyond(at)).filter_map(|fault| fault.member).collect();
    let gateways_broken = GATEWAYS.iter().filter(|name| broken.contains(name)).count();
    let mut free: Vec<&'static str> = match kind.victims() {
        Victims::Nobody => return Some(Fault { at, lasts, kind, member: None, strength }),
        Victims::Nodes => NODES.into(),
        Victims::Members if gateways_broken < GATEWAYS_BROKEN_MAX => [&NODES[..], &GATEWAYS[..]].concat(),
        Victims::Members => NODES.into(),
    };
    free.retain(|name| !broken.contains(name));
    let nodes_broken = NODES.iter().filter(|name| broken.contains(name)).count();
    if nodes_broken >= FAULTS_AT_ONCE_MAX {
        free.retain(|name| GATEWAYS.contains(name));
    }
    if free.is_empty() {
        return None;
    }
    let member = Some(free[random.random_range(0..free.len())]);
    Some(Fault { at, lasts, kind, member, strength })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTES: Duration = Duration::from_secs(300);

    #[test]
    fn the_seed_determines_the_schedule() {
        assert_eq!(Schedule::draw(7, MINUTES), Schedule::draw(7, MINUTES));
        assert_ne!(Schedule::draw(7, MINUTES), Schedule::draw(8, MINUTES));
    }

    #[test]
    fn enough_members_stay_healthy_at_every_moment() {
        for seed in lineside_testing::seeds(500) {
            let Schedule { faults, .. } = Schedule::draw(seed, MINUTES);
            for fault in &faults {
                let at_once = |other: &&Fault| other.at <= fault.at && fault.at < other.end();
                assert!(faults.iter().filter(at_once).count() <= FAULTS_AT_ONCE_MAX, "seed {seed}");
                // Recovery times are included, so that a member that returns slowly does not count as healthy.
                let overlapping =
                    faults.iter().filter(|other| other.at <= fault.at && other.lasts_beyond(fault.at));
                let broken: Vec<_> = overlapping.filter_map(|other| other.member).collect();
                let of = |names: &[&str]| broken.iter().filter(|name| names.contains(name)).count();
                assert!(of(&NODES) <= 2 && of(&GATEWAYS) <= 1, "seed {seed}: {broken:?}");
                let mut once = broken.clone();
                once.sort_unstable();
                once.dedup();
                assert_eq!(once.len(), broken.len(), "seed {seed}: nobody is broken twice at a time");
            }
        }
    }

    #[test]
    fn a_crashing_input_overlaps_no_other_fault() {
        for seed in lineside_testing::seeds(500) {
            let Schedule { faults, .. } = Schedule::draw(seed, MINUTES);
            for deadly in faults.iter().filter(|fault| fault.kind == Kind::DeadlyInput) {
                let others = || faults.iter().filter(|other| *other != deadly);
                assert!(
                    others().all(|other| !(other.at < deadly.end() && other.lasts_beyond(deadly.at))),
                    "seed {seed}"
                );
                assert!(
                    others().all(|other| other.at < deadly.at || !deadly.lasts_beyond(other.at)),
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn everything_is_repaired_before_the_end() {
        for (seed, seconds) in
            lineside_testing::seeds(200).flat_map(|seed| [1, 10, 20, 60, 600].map(|seconds| (seed, seconds)))
        {
            let schedule = Schedule::draw(seed, Duration::from_secs(seconds));
            let steps = schedule.steps();
            assert_eq!(steps.len(), schedule.faults.len() * 2);
            for (index, fault) in schedule.faults.iter().enumerate() {
                let position = |step| steps.iter().position(|(_, other)| *other == step).expect("a step");
                assert!(position(Step::Inject(index)) < position(Step::Repair(index)));
                assert!(fault.end() + LEAD_OUT <= schedule.length, "seed {seed}, {seconds} s");
            }
        }
    }

    #[test]
    fn in_ten_minutes_every_kind_happens_to_nodes_and_to_gateways() {
        let Schedule { faults, .. } = Schedule::draw(1, Duration::from_secs(600));
        for kind in Kind::ALL {
            assert!(faults.iter().filter(|fault| fault.kind == kind).count() >= 3, "{kind:?}");
        }
        let of = |names: &[&str]| {
            faults.iter().filter(|fault| fault.member.is_some_and(|name| names.contains(&name))).count()
        };
        assert!(of(&NODES) >= 10 && of(&GATEWAYS) >= 5, "{} {}", of(&NODES), of(&GATEWAYS));
    }
}
