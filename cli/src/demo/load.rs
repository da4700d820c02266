//! The demo's load: callers that send samples over HTTP and QUIC, and count the outcome of each request.
//!
//! A caller never retries, so every failover is the work of the client library or the gateway.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context as _, bail};
use lineside_client::Client;
use lineside_lab::{Body, Http};
use lineside_wire::{Datatype, Tensor};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    http::{self, argmax},
    samples::{self, Prediction, Sample},
    tally::{Protocol, Reply, Tally},
};

/// The deadline of a request, including all failovers.
const DEADLINE: Duration = Duration::from_secs(10);

/// A caller's pause between two requests. With it, six callers leave enough of two cores for the models.
const PAUSE: Duration = Duration::from_millis(4);

const CALLERS: [Transport; 6] = [
    Transport::HttpBinary,
    Transport::Quic,
    Transport::HttpJson,
    Transport::Quic,
    Transport::HttpBinary,
    Transport::Quic,
];

/// A caller's protocol and encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transport {
    /// HTTP, with the tensor as numbers in JSON.
    HttpJson,
    /// HTTP, with the tensor as bytes after the JSON.
    HttpBinary,
    /// QUIC, with the client library.
    Quic,
}

impl Transport {
    const fn protocol(self) -> Protocol {
        match self {
            Self::HttpJson | Self::HttpBinary => Protocol::Http,
            Self::Quic => Protocol::Quic,
        }
    }
}

/// The running callers.
pub(super) struct Load {
    shared: Arc<Shared>,
    callers: JoinSet<()>,
}

struct Shared {
    samples: Vec<Sample>,
    json: Vec<Body>,
    binary: Vec<Body>,
    /// The nodes' names by their id.
    names: BTreeMap<String, String>,
    tally: Mutex<Tally>,
    stop: CancellationToken,
}

impl Shared {
    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock()
    }
}

impl Load {
    /// Starts all callers, each at a different sample.
    pub(super) fn start(gateway: SocketAddr, client: &Client, names: &BTreeMap<String, String>) -> Self {
        let samples = samples::samples();
        let shared = Arc::new(Shared {
            json: samples.iter().map(http::json).collect(),
            binary: samples.iter().map(http::binary).collect(),
            samples,
            names: names.clone(),
            tally: Mutex::default(),
            stop: CancellationToken::new(),
        });
        let mut callers = JoinSet::new();
        for (index, transport) in CALLERS.into_iter().enumerate() {
            let first = index * shared.samples.len() / CALLERS.len();
            let caller =
                Caller { transport, http: Http::new(gateway), address: gateway, client: client.clone() };
            callers.spawn(caller.run(Arc::clone(&shared), first));
        }
        Self { shared, callers }
    }

    /// Returns the number of responses so far.
    pub(super) fn responses(&self) -> u64 {
        self.shared.tally().responses()
    }

    /// Returns the number of lost requests so far.
    pub(super) fn lost(&self) -> u64 {
        self.shared.tally().lost
    }

    /// Returns the number of responses from one node so far.
    pub(super) fn responses_from(&self, node: &str) -> u64 {
        self.shared.tally().nodes.get(node).copied().unwrap_or_default()
    }

    /// Stops the load, and waits for the requests in flight: at most [`DEADLINE`].
    pub(super) async fn finish(mut self) -> Tally {
        self.shared.stop.cancel();
        while let Some(result) = self.callers.join_next().await {
            result.expect("a caller does not panic");
        }
        self.shared.tally().clone()
    }
}

struct Caller {
    transport: Transport,
    http: Http,
    address: SocketAddr,
    client: Client,
}

impl Caller {
    async fn run(mut self, shared: Arc<Shared>, first: usize) {
        for index in (0..shared.samples.len()).cycle().skip(first) {
            if shared.stop.is_cancelled() {
                return;
            }
            let sample = &shared.samples[index];
            let start = Instant::now();
            let result = timeout(DEADLINE, self.send(&shared, index)).await;
            let latency = start.elapsed();
            match result.context("no response before the timeout").flatten() {
                Ok(mut reply) => {
                    reply.node = shared.names.get(&reply.node).cloned().unwrap_or(reply.node);
                    shared.tally().record_response(self.transport.protocol(), sample, &reply, latency);
                }
                Err(error) => {
                    shared.tally().record_loss(self.transport.protocol(), sample, &format!("{error:#}"));
                    // A late response may still arrive on this connection, so the next request uses a new one.
                    self.http = Http::new(self.address);
                }
            }
            sleep(PAUSE).await;
        }
    }

    async fn send(&mut self, shared: &Shared, index: usize) -> anyhow::Result<Reply> {
        let sample = &shared.samples[index];
        match self.transport {
            Transport::HttpJson => http::infer(&mut self.http, sample, &shared.json[index], DEADLINE).await,
            Transport::HttpBinary => {
                http::infer(&mut self.http, sample, &shared.binary[index], DEADLINE).await
            }
            Transport::Quic => self.infer(sample).await,
        }
    }

    async fn infer(&self, sample: &Sample) -> anyhow::Result<Reply> {
        let shape = sample.shape.clone();
        let input = Tensor::new(sample.input, Datatype::Fp32, shape, sample.bytes.clone())?;
        let request = self.client.infer(sample.model).tensor(input).output(sample.output).deadline(DEADLINE);
        let response = request.send().await?;
        let output = response.output(sample.output)?;
        let prediction = match sample.expected {
            Prediction::Class(_) => argmax(&output.to_vec::<f32>()?).map(Prediction::Class),
            Prediction::Anomalous(_) => output.to_vec::<bool>()?.first().copied().map(Prediction::Anomalous),
        };
        let Some(prediction) = prediction else { bail!("{} is empty", sample.output) };
        Ok(Reply { prediction, node: response.node.to_string(), attempts: response.attempts.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_protocols_and_both_encodings_are_used() {
        let by = |protocol| CALLERS.iter().filter(|transport| transport.protocol() == protocol).count();
        assert!(by(Protocol::Http) >= 2 && by(Protocol::Quic) >= 2);
        assert!(CALLERS.contains(&Transport::HttpJson) && CALLERS.contains(&Transport::HttpBinary));
    }
}
