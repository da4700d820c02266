//! What the balancer knows about one version of a model on one node.
//!
//! A call's run time is the *cost* of its size, which all nodes share, times the replica's *slowness*. So what a node
//! has shown with one size holds for the others, and a large request does not make it look slow.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering::Relaxed};

use super::{
    atomic_f32::AtomicF32,
    expiry::Expiry,
    sizes::{SizeClass, Sizes},
};

/// Times that differ by less than this many microseconds are equal: waking a thread can take as long.
pub(super) const NOISE_US: f32 = 1_000.0;

/// The weight of a sample in the moving averages.
const SMOOTHING: f32 = 0.125;

/// Two consecutive samples beyond this factor are a step change, which replaces the average.
const STEP: f32 = 1.5;

/// The jitter until requests have measured it. It keeps a disturbed measurement at load from idling a node.
const JITTER_INITIAL: f32 = 0.5;

/// The bound of the slowness and of its inverse. It is wide, because all versions of a model share their costs.
const SLOWNESS_MAX: f32 = 1e6;

/// How many unchanged warm-up runs are ignored after requests have contradicted one. That is about five minutes.
const DISTRUSTED_WARM_UPS: u8 = 15;

/// How long runs are ignored while the measurement at load is awaited, in microseconds.
const REPORT_WAIT_US: u64 = 1_000_000;

/// The speed and the load of one version on one node.
#[derive(Debug)]
pub(super) struct Replica {
    /// The number of sessions, or 0 if unknown.
    pub(super) sessions: AtomicU32,
    /// This balancer's calls in flight, and the sum of their predicted run times.
    pub(super) calls: AtomicU32,
    pub(super) work_us: AtomicU64,
    /// When one of those calls last ended, or the first began.
    pub(super) progressed_at: AtomicU64,
    /// The factor by which batching multiplies the throughput.
    pub(super) batch_gain: AtomicF32,
    /// How long loading takes on demand, and what calls have lost since `regret_since` because it was not loaded.
    pub(super) load_us: AtomicF32,
    pub(super) regret_us: AtomicF32,
    pub(super) regret_since: AtomicU64,
    pub(super) expiry: Expiry,
    /// Whether the node has yet to be asked for its measurement at load.
    pub(super) is_new: AtomicBool,
    /// Until when that measurement is awaited, or 0 before the first run.
    pub(super) report_awaited_until: AtomicU64,
    /// Whether a warm-up run can renew the estimate. Otherwise only a request can.
    pub(super) can_warm_up: AtomicBool,
    /// Whether any request has been measured.
    pub(super) has_run: AtomicBool,
    slowness: AtomicF32,
    last_sample: AtomicF32,
    /// The mean relative difference between consecutive samples.
    jitter: AtomicF32,
    /// The number of samples, up to 2.
    samples: AtomicU8,
    last_warm_up_us: AtomicF32,
    /// Whether a warm-up run has lowered the slowness, and no request has confirmed that yet.
    is_unconfirmed: AtomicBool,
    distrusted_warm_ups: AtomicU8,
}

impl Default for Replica {
    fn default() -> Self {
        Self {
            sessions: AtomicU32::new(0),
            calls: AtomicU32::new(0),
            work_us: AtomicU64::new(0),
            progressed_at: AtomicU64::new(0),
            batch_gain: AtomicF32::new(1.0),
            load_us: AtomicF32::new(load_time_us(0)),
            regret_us: AtomicF32::default(),
            regret_since: AtomicU64::new(0),
            expiry: Expiry::default(),
            is_new: AtomicBool::new(true),
            report_awaited_until: AtomicU64::new(0),
            can_warm_up: AtomicBool::new(true),
            has_run: AtomicBool::new(false),
            slowness: AtomicF32::new(1.0),
            last_sample: AtomicF32::new(1.0),
            jitter: AtomicF32::new(JITTER_INITIAL),
            samples: AtomicU8::new(0),
            last_warm_up_us: AtomicF32::default(),
            is_unconfirmed: AtomicBool::new(false),
            distrusted_warm_ups: AtomicU8::new(0),
        }
    }
}

impl Replica {
    pub(super) fn slowness(&self) -> f32 {
        self.slowness.get()
    }

    pub(super) fn jitter(&self) -> f32 {
        self.jitter.get()
    }

    pub(super) fn is_measured(&self) -> bool {
        self.samples.load(Relaxed) >= 2
    }

    /// Records the run time of a request that ran alone in its session.
    pub(super) fn record_run(&self, sizes: &Sizes, size: SizeClass, run_us: f32, now: u64) {
        let has_expired = self.expiry.has_expired(now);
        self.expiry.renew(now);
        // The first run of a size sets its cost for all nodes, for which this node's slowness must be known.
        if self.report_awaited_until.load(Relaxed) == 0 {
            self.report_awaited_until.store(now + REPORT_WAIT_US, Relaxed);
        }
        if now < self.report_awaited_until.load(Relaxed) {
            return;
        }
        let slowness = self.slowness();
        let sample = sizes.record_run(size, run_us, slowness);
        self.samples.store((self.samples.load(Relaxed) + 1).min(2), Relaxed);
        self.has_run.store(true, Relaxed);
        let warm_up_us = self.last_warm_up_us.get();
        if warm_up_us > 0.0 && self.can_warm_up.load(Relaxed) && sizes.calibrate_warm_up(warm_up_us / sample)
        {
            self.replace(sample);
        } else if !is_noise(run_us, sample, slowness) {
            self.add_sample(sample, has_expired);
        }
    }

    /// Records that a request would have taken at least `factor` times its predicted time.
    pub(super) fn record_overrun(&self, factor: f32) {
        self.add_sample(self.slowness() * factor, false);
    }

    /// Records a run of `calls` calls in one batch, each of which would have taken `alone_us`.
    pub(super) fn record_batch(&self, calls: f32, alone_us: f32, run_us: f32, now: u64) {
        self.batch_gain.approach((calls * alone_us / run_us).clamp(1.0 / SLOWNESS_MAX, calls), SMOOTHING);
        self.expiry.renew(now);
    }

    /// Records a warm-up run, or the measurement at load.
    pub(super) fn record_warm_up(&self, sizes: &Sizes, run_us: f32) {
        let slowness = self.slowness();
        let sample = sizes.record_run(SizeClass::WARM_UP, run_us, slowness);
        let previous_us = self.last_warm_up_us.get();
        self.last_warm_up_us.set(run_us);
        // The synthetic input of a model with dynamic shapes can be too small to show the node's speed.
        let is_too_short = is_noise(run_us, sample, slowness);
        self.can_warm_up.store(!is_too_short, Relaxed);
        if is_too_short {
            return;
        }
        let distrusted = self.distrusted_warm_ups.load(Relaxed);
        if previous_us == 0.0 && !self.is_measured() {
            self.samples.store(2, Relaxed);
            self.replace(sample);
        } else if distrusted > 0 && previous_us < run_us * STEP {
            self.distrusted_warm_ups.store(distrusted - 1, Relaxed);
        } else {
            self.add_sample(sample, true);
            self.is_unconfirmed.store(sample * STEP < slowness, Relaxed);
        }
    }

    fn add_sample(&self, sample: f32, has_expired: bool) {
        let (slowness, last) = (self.slowness(), self.last_sample.get());
        self.last_sample.set(sample);
        // While all runs are batches, a slowdown shows as a gain below 1. This sample measures it directly.
        self.batch_gain.set(self.batch_gain.get().max(1.0));
        let difference = (sample - last).abs() / sample.max(last);
        self.jitter.approach(difference.min(JITTER_INITIAL), SMOOTHING);
        // Interference only ever slows a run, so one fast run after a pause is proof, while one slow run is not.
        let confirmed =
            if has_expired && sample < slowness { sample } else { median(slowness, last, sample) };
        // Requests are slow where the warm-up run was not, as when they spend their time decoding images.
        if slowness * STEP < confirmed && self.is_unconfirmed.swap(false, Relaxed) {
            self.distrusted_warm_ups.store(DISTRUSTED_WARM_UPS, Relaxed);
        }
        if (slowness / STEP..=slowness * STEP).contains(&confirmed) {
            if sample < slowness * STEP {
                self.is_unconfirmed.store(false, Relaxed);
            }
            return self.slowness.approach(sample.clamp(slowness / STEP, slowness * STEP), SMOOTHING);
        }
        self.replace(confirmed);
        self.expiry.reset_backoff();
    }

    fn replace(&self, slowness: f32) {
        let slowness = slowness.clamp(1.0 / SLOWNESS_MAX, SLOWNESS_MAX);
        self.slowness.set(slowness);
        self.last_sample.set(slowness);
    }
}

/// Guesses how long a model takes to load: a second for its validation run, and 50 MB/s for its files.
pub(super) fn load_time_us(file_bytes: u64) -> f32 {
    1e6 + file_bytes as f32 / 50.0
}

/// Returns whether both a run and its prediction are too short to compare.
fn is_noise(run_us: f32, sample: f32, slowness: f32) -> bool {
    run_us.max(run_us * slowness / sample) < NOISE_US
}

fn median(a: f32, b: f32, c: f32) -> f32 {
    a.min(b).max(a.max(b).min(c))
}
