//! What the balancer knows about one version of a model on one node.
//!
//! A call's run time is the *cost* of its size, which all nodes share, times the replica's *slowness*. So what a node
//! has shown with one size holds for the others, and a large request does not make it look slow.

use std::sync::atomic::{AtomicBool, AtomicI8, AtomicU8, AtomicU32, AtomicU64, Ordering::Relaxed};

use super::{
    atomic_f32::AtomicF32,
    expiry::Expiry,
    health::Health,
    memory::MemoryLimit,
    peer::is_silence,
    sizes::{SizeClass, Sizes},
    spread::Spread,
};
use crate::latency::Latencies;

/// Times that differ by less than this many microseconds are equal: waking a thread can take as long.
pub(super) const NOISE_US: f32 = 1_000.0;

/// The weight of a sample in the moving averages.
const SMOOTHING: f32 = 0.125;

/// A sample that differs from the average by more than this factor is an [outlier](super::spread).
const STEP: f32 = 1.5;

/// A streak of outliers replaces the average if it has less than this chance. With steady times that takes two.
const CHANCE_MAX: f32 = 0.001;

/// The same for fast runs after a pause, of which one can be enough: interference only ever slows a run.
const CHANCE_MAX_AFTER_PAUSE: f32 = 0.03;

/// The jitter until requests have measured it. It keeps a disturbed measurement at load from idling a node.
const JITTER_INITIAL: f32 = 0.5;

/// The bound of the slowness and of its inverse. It is wide, because all versions of a model share their costs.
const SLOWNESS_MAX: f32 = 1e6;

/// How many unchanged warm-up runs are ignored after requests have contradicted one. That is about five minutes.
const DISTRUSTED_WARM_UPS: u8 = 15;

/// How long runs are ignored while the measurement at load is awaited, in microseconds.
const REPORT_WAIT_US: u64 = 1_000_000;

/// The speed, the load and the health of one version on one node.
#[derive(Debug)]
pub(super) struct Replica {
    /// The number of sessions, or 0 if unknown.
    pub(super) sessions: AtomicU32,
    /// This balancer's calls in flight, and the sum of their predicted run times.
    pub(super) calls: AtomicU32,
    pub(super) work_us: AtomicU64,
    /// When one of those calls last ended, or the first began.
    pub(super) progressed_at: AtomicU64,
    pub(super) succeeded_at: AtomicU64,
    pub(super) health: Health,
    pub(super) memory: MemoryLimit,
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
    /// The consecutive slow outliers, or if negative the fast ones, and the least extreme of them.
    streak: AtomicI8,
    streak_sample: AtomicF32,
    /// The mean relative difference between consecutive samples.
    jitter: AtomicF32,
    /// The number of samples, up to 2.
    samples: AtomicU8,
    /// A warm-up run that counts once its model is in use, or 0.
    pub(super) pending_warm_up_us: AtomicU64,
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
            succeeded_at: AtomicU64::new(0),
            health: Health::default(),
            memory: MemoryLimit::default(),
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
            streak: AtomicI8::new(0),
            streak_sample: AtomicF32::default(),
            jitter: AtomicF32::new(JITTER_INITIAL),
            samples: AtomicU8::new(0),
            pending_warm_up_us: AtomicU64::new(0),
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

    /// Returns whether this is out of rotation, although its node may not be.
    pub(super) fn is_excluded(&self, now: u64) -> bool {
        self.health.is_excluded(|| self.calls.load(Relaxed) == 0, now)
    }

    /// Returns whether calls are waiting and a response is overdue.
    pub(super) fn is_silent(&self, usual: &Latencies, now: u64) -> bool {
        let predicted_us = self.work_us.load(Relaxed).checked_div(self.calls.load(Relaxed).into());
        predicted_us
            .is_some_and(|it| is_silence(now.saturating_sub(self.progressed_at.load(Relaxed)), it, usual))
    }

    pub(super) fn on_success(&self, size: SizeClass, leased_at: u64, now: u64) {
        self.progressed_at.store(now, Relaxed);
        self.succeeded_at.store(now, Relaxed);
        self.health.on_success(leased_at, now);
        self.memory.on_success(size);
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
            self.add_sample(sample, has_expired, &sizes.spread);
        }
    }

    /// Records that a request would have taken at least `factor` times its predicted time.
    pub(super) fn record_overrun(&self, sizes: &Sizes, factor: f32) {
        self.add_sample(self.slowness() * factor, false, &sizes.spread);
    }

    /// Records a run of `calls` calls in one batch, each of which would have taken `alone_us`.
    pub(super) fn record_batch(&self, calls: f32, alone_us: f32, run_us: f32, now: u64) {
        self.batch_gain.approach((calls * alone_us / run_us).clamp(1.0 / SLOWNESS_MAX, calls), SMOOTHING);
        self.expiry.renew(now);
    }

    /// Records the pending warm-up run or measurement at load, if there is one.
    pub(super) fn apply_warm_up(&self, sizes: &Sizes) {
        let run_us = self.pending_warm_up_us.swap(0, Relaxed) as f32;
        if run_us == 0.0 {
            return;
        }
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
            // Its input is always the same.
            self.add_sample(sample, true, &Spread::default());
            self.is_unconfirmed.store(sample * STEP < slowness, Relaxed);
        }
    }

    fn add_sample(&self, sample: f32, has_expired: bool, spread: &Spread) {
        let (slowness, last) = (self.slowness(), self.last_sample.get());
        self.last_sample.set(sample);
        // While all runs are batches, a slowdown shows as a gain below 1. This sample measures it directly.
        self.batch_gain.set(self.batch_gain.get().max(1.0));
        let difference = (sample - last).abs() / sample.max(last);
        self.jitter.approach(difference.min(JITTER_INITIAL), SMOOTHING);
        let streak = self.extend_streak(sample, spread);
        let chance_max = if has_expired && streak < 0 { CHANCE_MAX_AFTER_PAUSE } else { CHANCE_MAX };
        if chance_max <= spread.chance(streak) {
            if sample < slowness * STEP {
                self.is_unconfirmed.store(false, Relaxed);
            }
            return self.slowness.approach(sample.clamp(slowness / STEP, slowness * STEP), SMOOTHING);
        }
        // Requests are slow where the warm-up run was not, as when they spend their time decoding images.
        if streak > 0 && self.is_unconfirmed.swap(false, Relaxed) {
            self.distrusted_warm_ups.store(DISTRUSTED_WARM_UPS, Relaxed);
        }
        self.replace(self.streak_sample.get());
        self.expiry.reset_backoff();
    }

    /// Returns the streak of outliers that ends with this sample. One that the sample breaks was chance.
    fn extend_streak(&self, sample: f32, spread: &Spread) -> i8 {
        let (slowness, before) = (self.slowness(), self.streak.load(Relaxed));
        let side = i8::from(slowness * STEP < sample) - i8::from(sample * STEP < slowness);
        let is_continued = side != 0 && side == before.signum();
        if !is_continued {
            [(before != 0).then_some(before), (side == 0).then_some(0)]
                .into_iter()
                .flatten()
                .for_each(|it| spread.record(it));
        }
        let (streak, least) = if is_continued {
            (before.saturating_add(side), self.streak_sample.get())
        } else {
            (side, sample)
        };
        self.streak.store(streak, Relaxed);
        self.streak_sample.set(if side > 0 { least.min(sample) } else { least.max(sample) });
        streak
    }

    fn replace(&self, slowness: f32) {
        let slowness = slowness.clamp(1.0 / SLOWNESS_MAX, SLOWNESS_MAX);
        self.slowness.set(slowness);
        self.last_sample.set(slowness);
        self.streak.store(0, Relaxed);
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
