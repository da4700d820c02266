//! The job service: accepts asynchronous requests, runs them, and serves their status and results.
//!
//! ```text
//! POST … with Prefer: respond-async ─► submit ─► JobStore ─► run ─► the router, by a function call
//! routes, rpc, events ─► JobRequest ─► JobService ─► the local store, or the member that the id names
//! ```
//!
//! A job is a stored request, and its result is the stored response, so every inference route can also run
//! asynchronously. Jobs have their own thread and connections, and start only while the cluster has spare capacity.
//!
//! # Files
//!
//! - Get, list, cancel, from any protocol or gateway: `request.rs`, `service.rs`.

#![expect(missing_docs, reason = "items are public for the gateway's other crates only")]

mod auto_route;
mod batch;
mod document;
mod errors;
mod events;
mod file_id;
mod job_input;
mod metrics;
mod options;
mod request;
mod scope;
mod state;
mod status_rows;
mod stored_request;

mod routes;
pub mod rpc;
pub mod run;
mod service;
mod settings;
mod submit;
mod webhook;

use lineside_jobs::now;

pub use batch::{batches::NewBatch, input as batch_file};
pub use document::Predictions;
pub use job_input::Create;
pub use routes::{Secret, answer};
pub use service::{JobService, feed, remote};
pub use settings::JobsConfig;
pub use state::Jobs;
pub use submit::later;
