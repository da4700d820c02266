//! Replicates model versions between members.
//!
//! ```text
//! commands, the repository's files, other members ─► desired state: per model, which versions may serve, with which content
//!                                           │
//! the models that all members announce ─► plan: what to fetch, serve, delete
//!                                           │ one version at a time
//!                                           ▼
//!   manifest (files, pieces, hashes) ─► fetch: which piece from whom ─► store: checked, written, renamed when complete
//! ```
//!
//! A version's content is identified by the hash of its manifest. Members with the same hash have the same files, and
//! any member that has a piece can serve it. [`DesiredState`], [`plan`], [`place`], [`Scaler`], [`Fetch`] and [`Pace`]
//! are pure. [`Store`] blocks, and is called on separate threads.
//!
//! This crate knows no socket, no HTTP and no ONNX Runtime.
//!
//! # Files
//!
//! - Desired state and its merge: `desired.rs`.
//! - Which version serves, and each version's state: `common/wire/src/versions.rs`; failed ones, `desired/outcomes.rs`.
//! - What a node fetches, serves or deletes: `plan.rs`, carried out by `member/control/src/models/`.

mod canary;
mod commands;
mod desired;
mod differences;
mod fetch;
mod inherit;
mod inventory;
mod known;
mod local;
mod manifest;
mod migrate;
mod pace;
mod pipelines;
mod placement;
mod plan;
mod scaling;
#[cfg(test)]
mod simulation;
mod store;

pub use canary::{with_canary, without_canary};
pub use commands::Commands;
pub use desired::{Author, Change, DESIRED_MODELS_MAX, DesiredState};
pub use differences::Differences;
pub use fetch::{Fetch, PieceRequest};
pub use inherit::{inherited, is_described, is_inheritable, replace_file};
pub use inventory::Inventory;
pub use known::{KnownModels, KnownVersion};
pub use local::{LocalFiles, RepositoryFile};
pub use manifest::{InvalidManifest, Manifest, Piece};
pub use pace::Pace;
pub use pipelines::announced;
pub use placement::{Machine, Placement, asked_copies, place};
pub use plan::{Conflict, ListedMember, Own, Plan, Wanted, is_removed, plan};
pub use scaling::{ModelLoad, Scaler, Spread};
pub use store::{PartialCopy, Store, StoreError, StoredCopy, read_piece};
