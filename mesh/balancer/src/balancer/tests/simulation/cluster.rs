//! A seeded random cluster, and the calls that it gets. Times are in microseconds.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

/// A run lasts so long, unless that gives it too few or too many calls.
const CALLS_MIN: f64 = 4_000.0;
const CALLS_MAX: f64 = 12_000.0;
const DURATION: f64 = 60e6;

/// Each slowdown lasts this share of a run.
const SLOWDOWN_SHARE: f64 = 0.12;

#[derive(Clone, Debug)]
pub(super) struct Machine {
    pub(super) cores: u32,
    /// For each model: its sessions, and its time as a multiple of the fastest possible machine's.
    pub(super) models: Vec<(u32, f64)>,
    pub(super) bytes_per_us: f64,
}

#[derive(Clone, Debug)]
pub(super) struct Model {
    /// The mean run time of its usual request on the fastest possible machine.
    pub(super) time: f64,
    pub(super) bytes: f64,
    /// Whether a run's time is proportional to its request's size.
    scales: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) at: f64,
    pub(super) gateway: usize,
    pub(super) model: usize,
    pub(super) bytes: usize,
    /// Its mean run time on the fastest possible machine, and the factor by which this run deviates from that.
    pub(super) mean: f64,
    pub(super) noise: f64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Slowdown {
    pub(super) machine: usize,
    pub(super) factor: f64,
    /// When it begins and ends, as shares of the run.
    pub(super) during: [f64; 2],
}

#[derive(Clone, Debug)]
pub(super) struct Cluster {
    pub(super) seed: u64,
    pub(super) machines: Vec<Machine>,
    pub(super) models: Vec<Model>,
    pub(super) gateways: usize,
    pub(super) load: f64,
    pub(super) slowdowns: Vec<Slowdown>,
    /// A further machine that could join.
    pub(super) spare: Machine,
}

/// Sizes as multiples of a model's usual one: most requests are usual, and one in twenty is eight times as large.
const SIZES: [(f64, f64); 3] = [(0.25, 0.25), (1.0, 0.7), (8.0, 0.05)];

pub(super) fn log_uniform(rng: &mut StdRng, low: f64, high: f64) -> f64 {
    rng.random_range(low.ln()..high.ln()).exp()
}

impl Cluster {
    pub(super) fn random(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let model = |rng: &mut StdRng| Model {
            time: log_uniform(rng, 10e3, 300e3),
            bytes: log_uniform(rng, 1e3, 1e6),
            scales: rng.random_bool(0.5),
        };
        let models: Vec<_> = (0..rng.random_range(1..=4)).map(|_| model(rng)).collect();
        let machine = |rng: &mut StdRng| {
            let (cores, slowness) = (rng.random_range(1..=16), log_uniform(rng, 1.0, 25.0));
            let replica = |_| {
                let sessions = if rng.random_bool(0.75) { cores } else { rng.random_range(1..=cores) };
                (sessions, slowness * log_uniform(rng, 0.75, 1.33))
            };
            let models = (0..models.len()).map(replica).collect();
            Machine { cores, models, bytes_per_us: if rng.random_bool(0.3) { 11.75 } else { 117.5 } }
        };
        let machines: Vec<_> = (0..rng.random_range(2..=16)).map(|_| machine(rng)).collect();
        let slowdowns = [0.25, 0.5, 0.75].map(|begin| Slowdown {
            machine: rng.random_range(0..machines.len()),
            factor: rng.random_range(2.0..5.0),
            during: [begin, begin + SLOWDOWN_SHARE],
        });
        let (gateways, load) = (rng.random_range(1..=4), rng.random_range(0.05..0.9));
        Self { seed, spare: machine(rng), machines, models, gateways, load, slowdowns: slowdowns.into() }
    }

    /// Returns the mean of a model's run time on the fastest possible machine.
    pub(super) fn mean_time(model: &Model) -> f64 {
        model.time * if model.scales { Self::mean_size() } else { 1.0 }
    }

    fn mean_size() -> f64 {
        SIZES.iter().map(|(size, share)| size * share).sum()
    }

    /// Returns the calls per microsecond that a machine can serve by itself: its cores, sessions or links limit that.
    fn rate_of(&self, machine: &Machine, slowdown: f64) -> f64 {
        let count = self.models.len() as f64;
        let times = self.models.iter().zip(&machine.models);
        let times = times.map(|(model, (sessions, slowness))| {
            (*sessions, Self::mean_time(model) * slowness * slowdown / count)
        });
        let by_cores = f64::from(machine.cores) / times.clone().map(|(_, time)| time).sum::<f64>();
        let bytes = self.models.iter().map(|model| model.bytes * Self::mean_size() / count).sum::<f64>();
        let by_links = self.gateways as f64 * machine.bytes_per_us / bytes;
        times.map(|(sessions, time)| f64::from(sessions) / time).fold(by_cores.min(by_links), f64::min)
    }

    /// Returns the sum of the machines' rates during the worst slowdown.
    pub(super) fn capacity(&self) -> f64 {
        let with = |slowdown: Option<&Slowdown>| {
            let factor = |index| slowdown.filter(|it| it.machine == index).map_or(1.0, |it| it.factor);
            self.machines
                .iter()
                .enumerate()
                .map(|(index, machine)| self.rate_of(machine, factor(index)))
                .sum()
        };
        self.slowdowns.iter().map(|slowdown| with(Some(slowdown))).fold(with(None), f64::min)
    }

    /// Returns the mean work of a call, in the unit of [`Request::mean`].
    pub(super) fn mean_work(&self) -> f64 {
        self.models.iter().map(Self::mean_time).sum::<f64>() / self.models.len() as f64
    }

    /// Returns Poisson arrivals at the cluster's load.
    pub(super) fn requests(&self) -> Vec<Request> {
        let rng = &mut StdRng::seed_from_u64(!self.seed);
        let rate = self.load * self.capacity();
        let mut at = 0.0;
        let request = |_| {
            at -= rng.random_range(f64::EPSILON..1.0).ln() / rate;
            let (model, mut chance) = (rng.random_range(0..self.models.len()), rng.random_range(0.0..1.0));
            let size = SIZES.iter().find(|(_, share)| {
                chance -= share;
                chance < 0.0
            });
            let size = size.map_or(1.0, |(size, _)| *size) * rng.random_range(0.9..1.1);
            let Model { time, bytes, scales } = self.models[model];
            Request {
                at,
                gateway: rng.random_range(0..self.gateways),
                model,
                bytes: (bytes * size) as usize,
                mean: if scales { time * size } else { time },
                noise: rng.random_range(0.75..1.25),
            }
        };
        (0..(rate * DURATION).clamp(CALLS_MIN, CALLS_MAX) as usize).map(request).collect()
    }
}
