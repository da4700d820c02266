//! How long a call takes on each node: the probes that measure it, and the times that a gateway predicts.

use serde::{Deserialize, Serialize};

use crate::{ModelName, ModelVersion, NodeId};

/// Returns a node's run time for a model's warm-up input.
pub const MODELS_PROBE: &str = "models.probe";

/// Returns the times that the called gateway predicts for a model.
pub const GATEWAY_PREDICTIONS: &str = "gateway.predictions";

/// The size of a transfer that measures a link, in each direction. That is 45 ms at 100 Mbit/s.
pub const LINK_PROBE_BYTES: usize = 512 << 10;

/// The params of `ping`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PingParams {
    /// Whether the response carries a payload of [`LINK_PROBE_BYTES`].
    #[serde(default)]
    pub fill: bool,
}

/// What a node does for a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProbeAction {
    /// It reports what it measured when it loaded the model.
    Report,
    /// It times a warm-up run.
    Run,
    /// It loads an on-demand model, and then reports.
    Load,
}

/// The params of [`MODELS_PROBE`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ProbeParams {
    /// The model's name.
    pub model: ModelName,
    /// The model's version.
    pub version: ModelVersion,
    /// What the node does.
    pub action: ProbeAction,
}

impl ProbeParams {
    /// Creates the params.
    #[must_use]
    pub const fn new(model: ModelName, version: ModelVersion, action: ProbeAction) -> Self {
        Self { model, version, action }
    }
}

/// The result of [`MODELS_PROBE`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ProbeResult {
    /// The run time in microseconds, or `None` if the model has no warm-up run.
    #[serde(default)]
    pub run_us: Option<u64>,
}

/// The predicted time of a call on one node, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PredictedTime {
    /// The node.
    pub node: NodeId,
    /// The sum of the other times.
    pub total_us: u32,
    /// The round trip, and the time of a large request or response on the link.
    pub link_us: u32,
    /// The further wait for a session, or for the model to load.
    pub wait_us: u32,
    /// The run time.
    pub run_us: u32,
}

impl PredictedTime {
    /// Creates a prediction from its parts.
    #[must_use]
    pub const fn new(node: NodeId, link_us: u32, wait_us: u32, run_us: u32) -> Self {
        let total_us = link_us.saturating_add(wait_us).saturating_add(run_us);
        Self { node, total_us, link_us, wait_us, run_us }
    }
}

/// The result of [`GATEWAY_PREDICTIONS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PredictionsResult {
    /// The times of a request like the model's last one, on each node that has been measured.
    pub times: Vec<PredictedTime>,
}
