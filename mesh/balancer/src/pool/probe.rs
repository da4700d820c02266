//! Makes the measurements that the balancer asks for, beside the calls.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_mesh::{Destination, Outbound};
use lineside_wire::{
    ModelName, PayloadBuilder, method,
    timing::{LINK_PROBE_BYTES, MODELS_PROBE, PingParams, PredictionsResult, ProbeResult},
};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::Pool;
use crate::{
    Wanted,
    balancer::{ModelProbe, Probe, ProbeOutcome},
    transport::Transport,
};

/// How often the balancer is asked for probes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The most probes at once, so that a hanging node delays no others.
const CONCURRENCY_MAX: usize = 8;

/// The timeout of a probe. A link of 1 Mbit/s carries both transfers within it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

impl<T: Transport> Pool<T> {
    /// Measures new nodes, and those that the balancer avoids. Never returns.
    ///
    /// Run it on one pool of each balancer. Without it, an estimate is renewed only by calls.
    pub async fn probe(&self) {
        let (mut waiting, mut running) = (Vec::new(), FuturesUnordered::new());
        let mut poll = interval_at(Instant::now() + POLL_INTERVAL, POLL_INTERVAL);
        poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            while running.len() < CONCURRENCY_MAX
                && let Some(probe) = waiting.pop()
            {
                running.push(self.run_probe(probe));
            }
            tokio::select! {
                now = poll.tick(), if waiting.is_empty() => waiting = self.balancer.take_probes(now.into_std()),
                Some(()) = running.next() => {}
            }
        }
    }

    /// Returns the time that a request like the model's last one would take on each node.
    #[must_use]
    pub fn predictions(&self, model: &ModelName) -> PredictionsResult {
        let (bytes, now) = (self.balancer.last_request_bytes(model), Instant::now());
        let demand = self.sizes_on_link(model, bytes);
        let mut result = PredictionsResult::default();
        result.times = self.with_shape(bytes, demand.as_ref(), None, now, |call| {
            self.balancer.predictions(Wanted::Model(model, None), call, now.into_std())
        });
        result
    }

    async fn run_probe(&self, probe: Probe) {
        match probe {
            Probe::Link(to) => self.probe_link(to).await,
            Probe::Model(probe) => self.probe_model(probe).await,
        }
    }

    /// Sends a transfer in each direction. The link measures them as it does any other.
    async fn probe_link(&self, to: Destination) {
        let mut payload = PayloadBuilder::new();
        payload.push(Bytes::from(vec![0; LINK_PROBE_BYTES]));
        let mut params = PingParams::default();
        params.fill = true;
        let ping = Outbound { payload, ..Outbound::new(method::PING, params) };
        // Only calls decide about a peer's health.
        drop(timeout(PROBE_TIMEOUT, self.transport.call(to, ping)).await);
    }

    async fn probe_model(&self, probe: ModelProbe) {
        let started_at = Instant::now();
        let result = self.ask_at(probe.to, MODELS_PROBE, &probe.params, started_at + PROBE_TIMEOUT).await;
        let outcome = match result {
            Ok(ProbeResult { run_us: Some(run_us), .. }) => {
                ProbeOutcome::Measured(Duration::from_micros(run_us).min(PROBE_TIMEOUT))
            }
            Ok(_) => ProbeOutcome::Unsupported,
            Err(_) => ProbeOutcome::Failed,
        };
        let round_trip = self.transport.link(probe.to.node).map(|link| link.round_trip());
        self.balancer.report_probe(
            &probe,
            outcome,
            started_at.elapsed(),
            round_trip,
            Instant::now().into_std(),
        );
    }
}
