//! Requests about jobs between gateways, where each answers for the jobs of all, and between those that keep copies.

use serde::{Deserialize, Serialize};

/// A request that a gateway passes on to the member that keeps what it asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobsRequest {
    /// `GET` or `POST`.
    pub method: String,
    /// Path and query, as they came over HTTP.
    pub target: String,
    /// Who asks, as jobs keep it: the id of an API key (8 bytes) or that in a certificate (16); none is somebody without.
    #[serde(with = "serde_bytes")]
    pub owner: Vec<u8>,
    /// Whether that is an operator, who sees the jobs of all.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub operator: bool,
}

/// The answer to it. Its body is the payload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobsAnswer {
    /// The HTTP status.
    pub status: u16,
    /// Names and values.
    pub headers: Vec<(String, String)>,
}

/// The params of `jobs.engine.connect`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineConnectParams {
    /// Which server, by its number: its place among the members that the settings name, from 1. The called member refuses
    /// if it runs another one: the two may have different settings for a moment.
    pub server: u8,
    /// Which of its ports.
    pub port: EnginePort,
}

/// A port of a server that keeps copies of jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EnginePort {
    /// For those that have jobs copied.
    Clients,
    /// For the other servers.
    Routes,
}
