//! The gateway's server: sockets, connections, and the router that dispatches each request to its protocol.
//!
//! ```text
//! socket ─► accept ─► conn_guard ─► router ─┬─► api ──────────┬─► core: inference ─► Cluster
//!           TLS, h2   slow clients  charges ├─► grpc ─────────┤
//! mesh ─────────────────────────────────────┼─► rpc ──────────┘
//!                                           ├─► records ─► RecordBackend
//!                                           └─► jobs ─► store ─► router again, later
//! ```
//!
//! Each name in the middle is a crate in a subdirectory of this one. `origin` blocks cross-origin web pages, `openapi`
//! describes the routes, and `web_ui` serves the web UI's files. This crate re-exports what a member needs from the
//! others.
//!
//! # Files
//!
//! - Handing a virtual IP over: `accept/handover.rs`, for the check in `cli/src/commands/config/keepalived.rs`.

mod accept;
mod conn_guard;
pub mod fuzzing;
mod openapi;
mod origin;
mod router;
mod server;
mod web_ui;

pub use lineside_gateway_core::{
    admission::{
        auth::{
            CODE_LIFETIME, LOGIN_LIFETIME, LoginParams, LoginResult, Permission, SESSION_LIFETIME,
            check_policy, redact_members,
        },
        limit::{EXCHANGE_INTERVAL, SavedBucket},
        quota,
    },
    cluster::{
        Administration, Change, Check, Cluster, GatewayLoad, InferenceBackend, Invitation, JobBackend,
        LogControl, Membership, MembershipReport, ModelRegistry, ModelUpload, Order, PushOptions,
        PushedModel, Sessions, Telemetry, TrustReport, management,
    },
    config::{
        AccessLogMode, GatewayConfig, KeysMode, ModelControl, Tls,
        network::{InvalidNetwork, Network},
        origins::is_origin_pattern,
    },
    errors::status,
    gateway::{shared::Shared, virtual_ip::VirtualIp},
    routing::report as upstream_report,
    telemetry::{access_log, metrics::RequestCounts, observe},
    transport::tls::{WebTls, WebTlsError},
    upstream, usage, worker_pool,
};
pub use lineside_gateway_jobs::{Jobs, JobsConfig};
pub use lineside_gateway_rpc::records;
pub use lineside_gateway_rpc::{
    commissioning, dependents::Dependents, quic::GatewayRpc, services::Services, stations,
};
pub use server::{GatewayError, GatewayServer};
