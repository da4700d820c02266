//! One upstream.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use lineside_wire::{GenerateParams, InferParams, ModelInfo, PayloadBuilder};
use tokio::time::Instant;

use crate::{
    Forwarding, UpstreamError, UpstreamReply, UpstreamStream, budget::Budget, config::UpstreamConfig,
};

/// A server outside the cluster, with its connections, limits and counters.
pub struct Upstream {
    config: UpstreamConfig,
    budget: Arc<Budget>,
}

/// An upstream as one gateway sees it now.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UpstreamStatus {
    /// URLs whose circuit breaker is closed.
    pub urls_available: usize,
    /// Whether any response has come yet.
    pub has_responded: bool,
    /// What is wrong now, and what to do.
    pub problem: Option<String>,
    pub in_flight: u32,
    /// Moving average of successful calls; for a generation, until its first token.
    pub latency: Option<Duration>,
    /// Calls since the start, by outcome: `ok`, or the name of a failure.
    pub outcomes: Vec<(&'static str, u64)>,
    /// Bytes of request bodies since the start.
    pub sent_bytes: u64,
    pub tokens: u64,
}

impl Upstream {
    /// Opens no connection, and needs no runtime.
    pub fn new(config: UpstreamConfig, budget: Arc<Budget>) -> Arc<Self> {
        Arc::new(Self { config, budget })
    }

    pub const fn config(&self) -> &UpstreamConfig {
        &self.config
    }

    pub const fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    pub fn status(&self) -> UpstreamStatus {
        UpstreamStatus::default()
    }

    /// How many more calls it would take now; 0 while it is unavailable or its budget is spent.
    pub fn capacity(&self) -> usize {
        0
    }

    /// Runs tensors or a task. `params.model` is ignored; `params.version` is passed on where the protocol has versions.
    pub async fn infer(
        self: &Arc<Self>,
        _params: &InferParams,
        _payload: &PayloadBuilder,
        _forwarding: Forwarding<'_>,
    ) -> Result<UpstreamReply, UpstreamError> {
        unimplemented!()
    }

    /// Starts a generation, and waits for its first token. `prompt` is the document that nodes read; `patience` is the
    /// longest wait from one token to the next.
    pub async fn generate(
        self: &Arc<Self>,
        params: &GenerateParams,
        prompt: &Bytes,
        patience: Duration,
        forwarding: Forwarding<'_>,
    ) -> Result<UpstreamStream, UpstreamError> {
        crate::openai::generate(self, params, prompt, patience, forwarding).await
    }

    /// Asks what the upstream says of a model, in the version that serves. It is not charged to the budget.
    /// `ModelInfo::name` is a placeholder where `model` is no valid name.
    pub async fn describe(
        self: &Arc<Self>,
        _model: &str,
        _deadline: Instant,
    ) -> Result<ModelInfo, UpstreamError> {
        unimplemented!()
    }

    /// Probes the URLs whose circuit breaker is open, so that no request has to. It never returns, and sends nothing while
    /// all are closed.
    pub async fn maintain(self: Arc<Self>) {
        std::future::pending().await
    }
}
