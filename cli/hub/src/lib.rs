//! Downloads one model from Hugging Face, or from a mirror of it, as a folder that a node serves as it is.
//!
//! ```text
//! reference ──► listing ──────────► select ───────────► download ─────────────► a folder
//! hf.co/A/B:V   the files of one    the model's file    resumed, checked; with
//!               commit, and hashes  and its companions  the graph's external data
//! ```
//!
//! **Invariants:** the token goes to the endpoint alone, and into no message. Every file has the hash that the listing
//! states. No path from the server leads out of the folder.
//!
//! Files are written and hashed on the caller's thread: this crate is for a command, not for a member.

mod client;
mod download;
mod error;
mod external_data;
mod listing;
mod reference;
mod select;
mod settings;

pub use client::{Event, Hub};
pub use download::Download;
pub use error::HubError;
pub use reference::Reference;
pub use select::Selection;
pub use settings::HubSettings;
