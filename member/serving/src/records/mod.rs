//! Keeps this member's inspection records, and finds those of the others.
//!
//! ```text
//! the gateway's predictions ─┬─► recorder ─► store ─► metrics, problems
//! a station's results ───────┘                 ▲
//! any gateway ─► directory ────────────────────┴─ here, or by `records.forward`
//!                    ▲
//!                 keepers: whose records may be missing
//! ```

mod directory;
mod entries;
mod keepers;
mod ledger;
mod metrics;
mod owners;
mod recorder;

pub use directory::{Directory, serve};
pub use keepers::Keepers;
pub use owners::add_owner;
pub use recorder::Recorder;
