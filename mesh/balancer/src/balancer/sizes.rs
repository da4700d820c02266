//! What a model's calls cost by the size of their requests: their run time, and the size of their responses.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};

use super::{atomic_f32::AtomicF32, spread::Spread};

const CLASSES: usize = 64;

/// Requests below this size form the first class.
const SMALL_BYTES: usize = 64;

/// Of a class's first samples the shortest counts, since the first run of a shape allocates memory.
const COLD_SAMPLES: u8 = 3;

/// The inverse weight of a later sample. It is small, so that a node's slowdown changes its replica, not the cost.
const SMOOTHING_MAX: u8 = 64;

/// Calls that take about equally long on one node. There are two classes for each doubling of the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SizeClass(pub(super) u8);

impl SizeClass {
    /// One token of a generation, whose length is unknown until it ends.
    pub(crate) const TOKEN: Self = Self(62);
    /// A node's run of the model's synthetic input.
    pub(super) const WARM_UP: Self = Self(63);

    pub(crate) fn of(bytes: usize) -> Self {
        if bytes < SMALL_BYTES {
            return Self(0);
        }
        let doubling = bytes.ilog2();
        let upper_half = (bytes >> (doubling - 1)) as u32 & 1;
        Self((1 + 2 * (doubling - SMALL_BYTES.ilog2()) + upper_half).min(u32::from(Self::TOKEN.0) - 1) as u8)
    }

    /// Returns this class if its bit is set in `known`, or else the nearest size of a request that is.
    fn nearest(self, known: u64) -> Option<Self> {
        if known >> self.0 & 1 == 1 {
            return Some(self);
        }
        let requests = known & ((1 << Self::TOKEN.0) - 1);
        let below = (requests & ((1 << self.0) - 1)).checked_ilog2().map(|class| class as u8);
        let above = Some(requests >> self.0).filter(|above| *above != 0);
        let above = above.map(|above| self.0 + above.trailing_zeros() as u8);
        below.into_iter().chain(above).min_by_key(|class| class.abs_diff(self.0)).map(Self)
    }

    const fn index(self) -> usize {
        self.0 as usize
    }
}

/// One model's averages for each size class.
#[derive(Debug)]
pub(super) struct Sizes {
    /// One bit for each class that has a run time, and for each that has a response.
    with_run: AtomicU64,
    with_response: AtomicU64,
    is_warm_up_calibrated: AtomicBool,
    pub(super) spread: Spread,
    classes: [Class; CLASSES],
}

#[derive(Debug, Default)]
struct Class {
    samples: AtomicU8,
    /// The run time on a replica whose slowness is 1.
    cost_us: AtomicF32,
    response_bytes: AtomicF32,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            with_run: AtomicU64::new(0),
            with_response: AtomicU64::new(0),
            is_warm_up_calibrated: AtomicBool::new(false),
            spread: Spread::default(),
            classes: std::array::from_fn(|_| Class::default()),
        }
    }
}

impl Sizes {
    /// Returns the cost of a class, or of the nearest that is known. The warm-up run is the last resort.
    pub(super) fn cost_us(&self, size: SizeClass) -> Option<f32> {
        let class =
            &self.classes[size.nearest(self.with_run.load(Relaxed)).unwrap_or(SizeClass::WARM_UP).index()];
        Some(class.cost_us.get()).filter(|cost_us| *cost_us > 0.0)
    }

    pub(super) fn has_cost(&self, size: SizeClass) -> bool {
        self.with_run.load(Relaxed) >> size.0 & 1 == 1
    }

    /// Records a run on a replica of the given slowness. Returns the slowness that this run alone implies.
    pub(super) fn record_run(&self, size: SizeClass, run_us: f32, slowness: f32) -> f32 {
        let class = &self.classes[size.index()];
        let (samples, cost_us) = (class.samples.load(Relaxed), class.cost_us.get());
        let sample = run_us / slowness;
        match samples {
            // A size that is new says nothing about the node.
            0 => class.cost_us.set(sample),
            // This cost is only the unit in which nodes are compared.
            _ if size == SizeClass::WARM_UP => {}
            1..COLD_SAMPLES => class.cost_us.set(sample.min(cost_us)),
            _ => class.cost_us.approach(sample.clamp(cost_us / 2.0, cost_us * 2.0), 1.0 / f32::from(samples)),
        }
        if samples < SMOOTHING_MAX {
            class.samples.store(samples + 1, Relaxed);
            self.with_run.fetch_or(1 << size.0, Relaxed);
        }
        run_us / class.cost_us.get()
    }

    /// Sets the cost of the warm-up run by the first replica that has run both it and a request. Returns whether this
    /// was the first. Until then the two have no common unit, if nodes without a warm-up run have served the requests.
    pub(super) fn calibrate_warm_up(&self, cost_us: f32) -> bool {
        let is_first = !self.is_warm_up_calibrated.load(Relaxed);
        if is_first {
            self.is_warm_up_calibrated.store(true, Relaxed);
            self.classes[SizeClass::WARM_UP.index()].cost_us.set(cost_us);
        }
        is_first
    }

    /// Returns the expected length of a response's payload.
    pub(super) fn response_bytes(&self, size: SizeClass) -> usize {
        let Some(nearest) = size.nearest(self.with_response.load(Relaxed)) else { return 0 };
        // A smaller request may have a proportionally smaller response. It must not be rejected on a guess.
        let halvings = nearest.0.saturating_sub(size.0).div_ceil(2);
        (self.classes[nearest.index()].response_bytes.get() as u64 >> halvings) as usize
    }

    pub(super) fn record_response(&self, size: SizeClass, bytes: usize) {
        let average = &self.classes[size.index()].response_bytes;
        if self.with_response.load(Relaxed) >> size.0 & 1 == 1 {
            average.approach(bytes as f32, 0.25);
        } else {
            average.set(bytes as f32);
            self.with_response.fetch_or(1 << size.0, Relaxed);
        }
    }
}
