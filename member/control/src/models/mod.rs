//! The models that this member shares with the others: it tells what it has, fetches what it lacks, and gives away pieces.
//!
//! ```text
//!              what all members say ┐
//! node: which versions serve ───────┼─► catalog: files, hashes, what is remembered ─► plan
//!        copies that came ──────────┘   (a thread, which may wait for the disk)        │
//!                                                                                      ▼
//! others ◄── server: manifests, pieces                          driver: tells gossip, has the fetcher fetch
//! ```

mod catalog;
mod desired;
mod driver;
mod fetcher;
mod fetches;
mod inherit;
mod loads;
mod needs;
mod pins;
mod pipelines;
mod push;
mod repository;
mod requests;
mod rollback_check;
pub mod rollouts;
mod server;
mod signatures;

use lineside_disk as disk;
use lineside_member_config::Config;

use crate::data_dir::state_directory;
pub use catalog::{Catalog, is_by_removal};
pub use driver::{ModelSharing, SharingProblem, on_thread};
pub use inherit::Inheritance;
pub use needs::{Follower, Need};
pub use pins::{keep_station_pins, lacks_version, station_pins};
pub use push::{Push, PushError, push_targets};
pub use rollback_check::check_rollback;
pub use server::{PieceServer, Request as ModelRequest, RollbackOrder};
pub use signatures::{follow_trust, inherited_signature_path, only_signed, signature_path, signed_contents};

/// Below the data directory: models that were copied from other members.
const COPIES_DIRECTORY: &str = "copies";

/// Below the state directory: there since the first start of a member.
const EPOCH_FILE: &str = "epoch";

/// Whether this member shares its models. Where the settings leave it open, it does so with a data directory that was made
/// by a release that can: on a machine that has worked without, an upgrade must not begin to copy gigabytes.
pub fn shares(config: &Config) -> bool {
    let is_there = |path: &std::path::Path| disk::is_there(path).unwrap_or(true);
    config.node.share.unwrap_or_else(|| {
        is_there(&config.data_dir().join(COPIES_DIRECTORY))
            || !is_there(&state_directory(config).join(EPOCH_FILE))
    })
}
