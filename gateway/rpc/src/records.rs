//! The gateway's side of inspection records: who may read what, and in which form.
//!
//! ```text
//! HTTP ─► routes, download ─┬─► params ─► service ─► RecordBackend: the member, which asks the cluster
//! JSON-RPC ─────────────────┘             rights, scope    ▲
//! a command ─► client ─► QUIC ─────────────────────────────┘
//! ```
//!
//! **Invariant:** this module opens no store, and knows no member list.

mod backend;
mod client;
mod download;
mod params;
mod routes;
mod service;

pub use backend::{Counted, RecordBackend, Request, SearchResult, unknown_record};
pub use client::RecordsClient;
pub use lineside_records::Record;
pub use params::{Call, CorrectParams, GetParams, SearchParams, SeriesParams};
pub use routes::{answer, rejection};
pub use service::RecordService;
