//! Job messages between gateways: forwarded requests, so that any gateway can serve any job, and replication tunnels.

use serde::{Deserialize, Serialize};

/// An HTTP request that a gateway forwards to the member that stores the job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobsRequest {
    /// `GET` or `POST`.
    pub method: String,
    /// The path and query of the original HTTP request.
    pub target: String,
    /// The caller, encoded as a job's owner: an API key id (8 bytes), a certificate's id (16), or empty if anonymous.
    #[serde(with = "serde_bytes")]
    pub owner: Vec<u8>,
    /// Whether the caller is an operator, with access to all jobs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub operator: bool,
}

/// The response to a [`JobsRequest`]. The payload holds the body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobsAnswer {
    /// The HTTP status.
    pub status: u16,
    /// The HTTP headers, as names and values.
    pub headers: Vec<(String, String)>,
}

/// The params of `jobs.engine.connect`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationConnectParams {
    /// The server's position among the members listed in the settings, from 1. The callee rejects the call if it runs a
    /// different server, since the two members' settings may briefly differ.
    pub server: u8,
    /// The port to connect to.
    pub port: ReplicationPort,
}

/// A port of a job replication server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicationPort {
    /// The port for gateways that replicate their jobs.
    Clients,
    /// The port for the other servers.
    Routes,
}
