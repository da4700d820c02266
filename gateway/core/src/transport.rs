//! HTTP below the protocols: TLS, headers, bodies and responses.

pub mod base_url;
pub mod body;
pub mod compression;
pub mod explain;
pub mod headers;
pub mod host;
pub mod placeholder;
pub mod proxies;
pub mod query;
pub mod response;
pub mod self_wake;
pub mod shared_memory;
pub mod tls;
pub mod upload;
