//! More machines for a model whose load asks for them, and fewer when it has passed.
//!
//! Each machine that serves a model watches what it takes there, and says how many machines shall have it; the largest number
//! that anybody says counts, so that machines which know little of each other never take one away too many. One is added after
//! half a minute, and only once the last one serves; one is given up after ten minutes in which the others could well have done
//! its work. Between the two is so much room that neither follows from the other. What a machine asked for that has left, those
//! go on asking for that need it, too. Pure.

use std::time::Duration;

use tokio::time::Instant;

/// From where on a machine has too much to do: a part of its sessions that is busy, and a mean wait.
const BUSY: f64 = 0.7;
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Up to where a machine may come when another one's work is shared out.
const IDLE: f64 = 0.45;

/// A model is to blame for a busy machine when it takes this part of what all take.
const BLAME: f64 = 0.25;

/// For how long that has to be so.
const BUSY_FOR: Duration = Duration::from_secs(30);
const IDLE_FOR: Duration = Duration::from_secs(600);

/// What a model takes of one machine.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ModelLoad {
    /// The part of the machine's sessions that is busy with any model, of 1.
    pub machine: f64,
    /// The part that is busy with this one.
    pub own: f64,
    /// How long its calls wait, in the mean; [`Duration::MAX`] where there was no room for some.
    pub wait: Duration,
}

/// Which machines have it now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spread {
    /// How many shall have it by its settings; 0 is all.
    pub settings: u16,
    /// The most that anybody asks for.
    pub asked: u16,
    /// How many serve it.
    pub serving: u16,
    /// How many there are.
    pub machines: u16,
    /// Whether no member has been missing for long.
    pub is_settled: bool,
}

/// What one machine asks for, of one model.
#[derive(Clone, Debug, Default)]
pub struct Scaler {
    wanted: u16,
    reason: String,
    busy_since: Option<Instant>,
    idle_since: Option<Instant>,
    /// Whether the others could take over what this machine does, at the last look.
    does_without: bool,
}

impl Scaler {
    /// Nobody else asks for so many machines any more. Who did may have left, or begun anew: where they are needed here, too,
    /// they are asked for from here.
    pub fn inherit(&mut self, asked: u16) {
        if !self.does_without && self.wanted < asked {
            self.wanted = asked;
            "the machine that requested them has left, and the others need them".clone_into(&mut self.reason);
        }
    }

    /// Takes in what the model takes now.
    pub fn look(&mut self, load: ModelLoad, spread: Spread, now: Instant) {
        let Spread { settings, asked, serving, machines, is_settled } = spread;
        // All have it, or shall have it.
        if settings == 0 {
            return *self = Self::default();
        }
        let asked = asked.max(self.wanted).max(settings);
        let busy = busy(load).filter(|_| asked <= serving && serving < machines);
        match busy {
            None => self.busy_since = None,
            Some(reason) => {
                let since = *self.busy_since.get_or_insert(now);
                if since + BUSY_FOR <= now {
                    *self = Self { wanted: asked + 1, reason, ..Self::default() };
                }
            }
        }
        self.does_without = would_do_without(load, serving);
        // What others ask for, they take back.
        let is_mine = settings < self.wanted && asked <= self.wanted;
        if !is_mine || !is_settled || !self.does_without {
            self.idle_since = None;
        } else if *self.idle_since.get_or_insert(now) + IDLE_FOR <= now {
            self.wanted -= 1;
            self.idle_since = None;
        }
    }

    /// How many machines shall have the model, for one whose settings say so many.
    #[must_use]
    pub fn copies(&self, settings: u16) -> u16 {
        if settings == 0 { 0 } else { settings.max(self.wanted) }
    }

    /// Why there shall be more than the settings say, for a person.
    #[must_use]
    pub fn reason(&self, settings: u16) -> Option<&str> {
        (self.copies(settings) > settings).then_some(self.reason.as_str())
    }
}

/// Why a model needs another machine.
fn busy(ModelLoad { machine, own, wait }: ModelLoad) -> Option<String> {
    if wait == Duration::MAX {
        return Some("a node rejected requests: queue full".to_owned());
    }
    if wait > WAIT_MAX {
        return Some(format!("its calls waited {} ms", wait.as_millis()));
    }
    (machine > BUSY && own >= machine * BLAME)
        .then(|| format!("a machine was busy for {:.0} % of the time", machine.min(1.0) * 100.0))
}

/// Whether the others could take over what one machine does of it.
fn would_do_without(ModelLoad { machine, own, wait }: ModelLoad, serving: u16) -> bool {
    serving > 1 && wait < WAIT_MAX / 10 && machine + own / f64::from(serving - 1) < IDLE
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    /// Machines among which a model's calls are divided evenly, each a little off.
    struct Fixture {
        scalers: Vec<Scaler>,
        settings: u16,
        serving: u16,
        /// Since when another number than that is asked for.
        moving: Option<Instant>,
        now: Instant,
        rng: StdRng,
        changes: u32,
    }

    impl Fixture {
        fn of(machines: usize, settings: u16, seed: u64) -> Self {
            let rng = StdRng::seed_from_u64(seed);
            let scalers = vec![Scaler::default(); machines];
            Self { scalers, settings, serving: settings, moving: None, now: Instant::now(), rng, changes: 0 }
        }

        fn asked(&self) -> u16 {
            self.scalers.iter().map(|scaler| scaler.copies(self.settings)).max().unwrap()
        }

        /// Lets time pass with so much work, in machines.
        fn passes(&mut self, time: Duration, work: f64) {
            let end = self.now + time;
            while self.now < end {
                self.now += Duration::from_secs(5);
                let spread = Spread {
                    settings: self.settings,
                    asked: self.asked(),
                    serving: self.serving,
                    machines: u16::try_from(self.scalers.len()).unwrap(),
                    is_settled: true,
                };
                for scaler in self.scalers.iter_mut().take(usize::from(self.serving)) {
                    let own = work / f64::from(self.serving) * self.rng.random_range(0.85..1.15);
                    // What one cannot do waits.
                    let wait = if own > 1.0 { Duration::from_secs(2) } else { Duration::from_millis(1) };
                    let load = ModelLoad { machine: own.min(1.0), own: own.min(1.0), wait };
                    scaler.look(load, spread, self.now);
                }
                self.follow();
            }
        }

        /// A machine takes a while to copy and load a model, and to give it up.
        fn follow(&mut self) {
            let asked = self.asked();
            if asked == self.serving {
                self.moving = None;
            } else if *self.moving.get_or_insert(self.now) + Duration::from_secs(20) <= self.now {
                self.serving = asked;
                self.changes += 1;
                self.moving = None;
                // Whoever gives it up says nothing of it any more.
                self.scalers
                    .iter_mut()
                    .skip(usize::from(asked))
                    .for_each(|scaler| *scaler = Scaler::default());
            }
        }
    }

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn a_model_gets_as_many_machines_as_its_load_needs_and_comes_to_rest() {
        for seed in 0..300 {
            let mut draw = StdRng::seed_from_u64(seed);
            let machines = draw.random_range(1..12);
            let settings = draw.random_range(1..=u16::try_from(machines).unwrap().min(4));
            let mut fixture = Fixture::of(machines, settings, seed);
            for _ in 0..4 {
                let work = draw.random_range(0.0..6.0);
                fixture.passes(3 * HOUR, work);
                let serving = fixture.serving;
                let changes = fixture.changes;
                let each = work / f64::from(serving);
                let all = usize::from(serving) == machines;
                assert!(all || each < 0.85, "seed {seed}: {serving} machines for {work}");
                let is_needed = serving == settings || work / f64::from(serving - 1) > 0.35;
                assert!(is_needed, "seed {seed}: {serving} machines for {work}");
                fixture.passes(3 * HOUR, work);
                // When the last one near a limit comes or goes is chance; none comes and goes.
                let moved = u32::from(fixture.serving.abs_diff(serving));
                assert_eq!(fixture.changes - changes, moved, "seed {seed}: it flaps");
            }
        }
    }

    #[test]
    fn a_short_rush_and_a_neighbour_change_nothing() {
        let mut fixture = Fixture::of(5, 2, 1);
        for _ in 0..100 {
            fixture.passes(Duration::from_secs(20), 2.0);
            fixture.passes(Duration::from_secs(20), 0.2);
        }
        assert_eq!((fixture.serving, fixture.changes), (2, 0));
        assert!(busy(ModelLoad { machine: 0.95, own: 0.05, wait: Duration::ZERO }).is_none());
        assert!(busy(ModelLoad { own: 0.5, machine: 0.8, wait: Duration::ZERO }).unwrap().contains("80 %"));
    }

    #[test]
    fn what_a_machine_asked_for_that_has_left_stays_where_it_is_needed() {
        let now = Instant::now();
        let spread = Spread { settings: 2, asked: 3, serving: 3, machines: 5, is_settled: true };
        let full = ModelLoad { machine: 1.0, own: 1.0, wait: Duration::MAX };
        assert!(busy(full).unwrap().contains("queue full"));
        let after = |load| {
            let mut scaler = Scaler::default();
            scaler.look(load, spread, now);
            scaler.inherit(3);
            scaler.copies(2)
        };
        assert_eq!((after(full), after(ModelLoad::default())), (3, 2));
    }

    #[test]
    fn nothing_is_given_up_while_a_member_is_missing_or_another_one_asks() {
        let now = Instant::now();
        let idle = ModelLoad::default();
        let spread = Spread { settings: 1, asked: 3, serving: 3, machines: 5, is_settled: false };
        let mut scaler = Scaler { wanted: 3, ..Scaler::default() };
        scaler.look(idle, spread, now);
        scaler.look(idle, spread, now + HOUR);
        assert_eq!(scaler.copies(1), 3);
        let other = Spread { asked: 4, is_settled: true, ..spread };
        scaler.look(idle, other, now + HOUR);
        scaler.look(idle, other, now + 2 * HOUR);
        assert_eq!(scaler.copies(1), 3);
        let settled = Spread { is_settled: true, ..spread };
        scaler.look(idle, settled, now + 2 * HOUR);
        scaler.look(idle, settled, now + 3 * HOUR);
        assert_eq!((scaler.copies(1), scaler.copies(0)), (2, 0));
    }
}
