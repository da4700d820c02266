//! Encrypted, incremental backups of a data directory, whose member may be running.
//!
//! ```text
//! data directory ─► layout: what counts ─► files, SQLite snapshots ─► chunks ─► DIR/packs/ID
//!                                          index: each file's chunks ─► chunks ─┘
//!                                          manifest: the index's chunks ─► DIR/backups/NUMBER
//! ```
//!
//! The key file, the manifests, the index and the vital files are stored twice, so no single damaged file loses them.
//!
//! No whole file of a destination is ever changed. A backup exists once its manifest does, which is written last, and a
//! pack is deleted once no manifest names it. So a kill at any moment leaves the earlier backups whole.
//!
//! Every call blocks, possibly on a hung mount: run it in a process of its own, under [`watch`]. This crate knows no
//! socket and no settings, and gives a restored directory no new identity.
//!
//! # Files
//!
//! - What a backup takes; its schedule, and a restore: a row in `layout.rs`; `member/src/backup/`.

mod capture;
mod create;
mod destination;
mod error;
mod extract;
mod gaps;
mod index;
mod layout;
mod packs;
mod progress;
mod scratch;
mod scrub;
mod snapshot;
mod sources;
mod status;
#[cfg(test)]
mod tests;

pub use create::{Created, Order, Retention, create};
pub use destination::{Destination, Summary};
pub use error::BackupError;
pub use extract::{Salvaged, extract_vital, salvage};
pub use gaps::Gap;
pub use layout::{OWN_SETTINGS, RESTORED_DIRECTORY, copy_of};
pub use progress::{Progress, watch};
pub use scratch::Scratch;
pub use scrub::verify;
pub use snapshot::check_database;
pub use sources::Sources;
pub use status::{Attempts, FailedBackup, Status, StatusFile};
