//! Model versions that members copy from each other.
//!
//! ```text
//! what all members say of their models ─► plan: what to fetch, serve, withhold, delete
//!                                           │ one version at a time
//!                                           ▼
//!   manifest (files, pieces, hashes) ─► fetch: which piece from whom ─► store: checked, written, renamed when whole
//! ```
//!
//! A version is named by the hash of its manifest: members with the same hash have the same files, and whoever has a piece
//! of it can give it away. [`plan`], [`place`], [`Scaler`], [`Fetch`] and [`Pace`] are pure. [`Store`] blocks, and is
//! called on threads of its own.
//!
//! This crate knows no socket, no HTTP and no ONNX Runtime.

mod fetch;
mod known;
mod manifest;
mod pace;
mod placement;
mod plan;
mod scaling;
#[cfg(test)]
mod simulation;
mod store;

pub use fetch::{Fetch, PieceRequest};
pub use known::{KnownModels, KnownVersion};
pub use manifest::{InvalidManifest, Manifest, Piece};
pub use pace::Pace;
pub use placement::{Machine, Placement, asked_copies, place};
pub use plan::{Conflict, ListedMember, Own, Plan, Wanted, plan};
pub use scaling::{ModelLoad, Scaler, Spread};
pub use store::{PartialCopy, Store, StoreError, StoredCopy, read_piece};
