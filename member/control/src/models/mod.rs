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
mod legacy;
mod loads;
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

use lineside_disk as disk;
use lineside_member_config::Config;

use crate::data_dir::state_directory;
pub use catalog::{Catalog, is_by_removal};
pub use desired::{Desired, Peers, ask_desired, await_withdrawal};
pub use driver::{ModelSharing, SharingProblem, on_thread};
pub use inherit::Inheritance;
pub use known_bad::{KnownBadOrder, KnownBadParts};
pub use legacy::legacy_models;
pub use needs::{Follower, Need};
pub use pins::{keep_station_pins, lacks_version, station_pins};
pub use push::{Push, PushError, push_targets};
pub use rollback_check::check_rollback;
pub use server::{PieceServer, Request as ModelRequest, RollbackOrder};
pub use signatures::{follow_trust, inherited_signature_path, only_signed, signature_path, signed_contents};

/// Holds the replicas fetched from other members. Relative to the data directory.
const COPIES_DIRECTORY: &str = "copies";

/// A file in the state directory that exists from a member's first start.
const EPOCH_FILE: &str = "epoch";

/// Whether this member takes part in model distribution.
///
/// If `node.share` is unset, it does unless the data directory predates that feature. An upgrade must not start copying
/// gigabytes to a machine that has worked without them.
pub fn shares(config: &Config) -> bool {
    let is_there = |path: &std::path::Path| disk::is_there(path).unwrap_or(true);
    config.node.share.unwrap_or_else(|| {
        is_there(&config.data_dir().join(COPIES_DIRECTORY))
            || !is_there(&state_directory(config).join(EPOCH_FILE))
    })
}
