//! One call's share of a replica, and what its outcome teaches about that replica.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use lineside_wire::RunReport;

use super::{
    Balancer, Lease,
    choose::Scored,
    micros,
    replica::{NOISE_US, Replica},
    sizes::SizeClass,
};

/// A call without a result shows a slowdown once it has taken this multiple of its predicted time.
const OVERRUN_FACTOR: f32 = 2.0;

/// Counts a call at its replica until dropped.
#[derive(Debug)]
pub(super) struct Run {
    /// `None` at a gateway, or for a call without a model.
    pub(super) replica: Option<Arc<Replica>>,
    pub(super) size: SizeClass,
    /// The predictions of the [`Score`](super::score::Score) that a measurement is compared with.
    alone_us: u32,
    stretch: f32,
    stretch_max: f32,
    must_load: bool,
    /// The wait and the run that the peer has reported, in microseconds.
    pub(super) explained_us: Option<u64>,
}

impl Run {
    pub(super) fn begin(peer: &Scored<'_>, size: SizeClass, now: u64) -> Self {
        let (score, alone_us) = (peer.score, peer.score.alone_us as u32);
        if let Some(replica) = peer.replica {
            replica.work_us.fetch_add(alone_us.into(), Relaxed);
            if replica.calls.fetch_add(1, Relaxed) == 0 {
                replica.progressed_at.store(now, Relaxed);
            }
        }
        Self {
            replica: peer.replica.cloned(),
            size,
            alone_us,
            stretch: score.stretch,
            stretch_max: score.stretch_max,
            must_load: peer.must_load,
            explained_us: None,
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if let Some(replica) = &self.replica {
            replica.calls.fetch_sub(1, Relaxed);
            replica.work_us.fetch_sub(self.alone_us.into(), Relaxed);
        }
    }
}

impl Balancer {
    /// Learns from the response to a request of `bytes` and `rows`. Call it before [`Self::report`].
    pub(crate) fn record_response(
        &self,
        lease: &mut Lease,
        (bytes, rows): (usize, u64),
        (response_bytes, report): (usize, &RunReport),
        now: Instant,
    ) {
        let RunReport { load, queue_us, run_us, batch, .. } = *report;
        let now = self.timestamp(now);
        lease.run.explained_us = Some(queue_us.saturating_add(run_us));
        let Some(model) = &lease.latency else { return };
        self.models.record_response(model, bytes, response_bytes);
        // All nodes share a size's cost, which a false report must not set to anything.
        let [queue_us, run_us] =
            [queue_us, run_us].map(|us| us.min(now.saturating_sub(lease.leased_at)) as f32);
        // A response from the cache has no run.
        if run_us == 0.0 {
            return;
        }
        let Run { replica, size, alone_us, stretch, stretch_max, must_load, .. } = &lease.run;
        let Some(replica) = replica else {
            model.sizes.record_run(*size, run_us, 1.0);
            return;
        };
        if *must_load && NOISE_US < queue_us {
            replica.load_us.set(queue_us);
        }
        if lease.has_yielded {
            return;
        }
        // Contention is predicted for each call, so it is taken out of the sample: as it was before, and at the end.
        let stretch_at_end =
            ((load.running as f32 + 1.0) / load.slots.max(1) as f32).clamp(1.0, *stretch_max);
        let run_us = run_us / f32::midpoint(*stretch, stretch_at_end);
        match batch as f32 / rows.max(1) as f32 {
            calls if calls > 1.0 => replica.record_batch(calls, *alone_us as f32, run_us, now),
            _ => replica.record_run(&model.sizes, *size, run_us, now),
        }
    }

    /// Learns from the time per token of a finished generation. Call it before [`Self::report`].
    pub(crate) fn record_generation(&self, lease: &mut Lease, token_time: Duration, now: Instant) {
        lease.run.explained_us = Some(micros(token_time));
        if let (Some(model), Some(replica), false) = (&lease.latency, &lease.run.replica, lease.has_yielded) {
            let run_us = micros(token_time).max(1) as f32 / lease.run.stretch;
            replica.record_run(&model.sizes, SizeClass::TOKEN, run_us, self.timestamp(now));
        }
    }
}

impl Lease {
    /// Returns by which factor a call without a result has exceeded its predicted time, if that shows a slowdown.
    pub(super) fn overrun(&self, now: u64) -> Option<f32> {
        let Run { size, must_load, .. } = self.run;
        let is_predicted =
            !must_load && size != SizeClass::TOKEN && self.latency.as_ref()?.sizes.has_cost(size);
        let elapsed_us = now.saturating_sub(self.leased_at + micros(self.link_delay)) as f32;
        let factor = elapsed_us / (micros(self.time_at_peer()) as f32 + NOISE_US);
        (is_predicted && OVERRUN_FACTOR < factor).then_some(factor)
    }
}
