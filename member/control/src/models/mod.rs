//! Model distribution: this member announces its models, fetches those that it lacks, and serves pieces to peers.
//!
//! ```text
//!              peers' announcements ┐
//! node: which versions serve ───────┼─► catalog: files, hashes, persisted state ────► plan
//!        fetched replicas ──────────┘   (a thread, which may wait for the disk)        │
//!                                                                                      ▼
//! peers ◄─── server: manifests, pieces                          driver: announces, runs the fetcher
//! ```

mod catalog;
mod desired;
mod driver;
mod fetcher;
mod fetches;
mod inherit;
mod known_bad;
mod loads;
mod migrate;
mod needs;
mod outcomes;
mod pins;
mod pipelines;
mod push;
mod repository;
mod requests;
mod rollback_check;
pub mod rollouts;
mod server;
mod signatures;
mod withdrawals;

use lineside_member_config::Config;

pub use catalog::Catalog;
pub use desired::{Desired, Peers, await_withdrawal};
pub use driver::{ModelSharing, SharingProblem, on_thread};
pub use inherit::Inheritance;
pub use known_bad::{KnownBadOrder, KnownBadParts};
pub use migrate::legacy_models;
pub use needs::{Follower, Need};
pub use pins::{keep_station_pins, lacks_version, station_pins};
pub use push::{Push, PushError, push_targets};
pub use rollback_check::check_rollback;
pub use server::{PieceServer, Request as ModelRequest};
pub use signatures::{follow_trust, inherited_signature_path, only_signed, signature_path, signed_contents};

/// Holds the replicas fetched from other members. Relative to the data directory.
const COPIES_DIRECTORY: &str = "copies";

/// A file in the state directory that exists from a member's first start.
const EPOCH_FILE: &str = "epoch";

/// Whether this member takes part in model distribution.
pub fn shares(config: &Config) -> bool {
    config.node.share.unwrap_or_else(|| !migrate::predates_distribution(config))
}
