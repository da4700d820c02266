//! Inspection records and their images, on one member's disk.
//!
//! ```text
//! submit ► queue ► writer thread ► images/N/SEQ.EXT, then one commit to records.db ◄ reader threads ◄ search
//! ```
//!
//! [`Store::submit`] never waits. A slow disk costs images first, then records, and [`Store::health`] counts both. On a
//! full disk, new images replace old ones. `docs/internals/records.md` describes the format.
//!
//! This crate knows no gateway, no station and no other member.
//!
//! # Files
//!
//! - Which image is kept, or dropped: `sampler.rs`, `queue.rs`, `buffer.rs`.
//! - A NOK jump, drifting images, a silent station: `quality/rise.rs`, `quality/drift.rs`, `quality/silence.rs`.

mod buffer;
mod database;
mod error;
pub mod export;
mod growth;
mod health;
mod id;
mod images;
mod prediction;
pub mod quality;
mod queue;
mod record;
mod retention;
mod sampler;
mod search;
mod series;
mod settings;
mod store;
mod writer;

pub use lineside_wire::{
    InvalidVerdict, Verdict,
    summary::{Label, PredictionJson},
};

pub use database::OpenError;
pub use error::StoreError;
pub use health::{Health, Retention};
pub use id::{InvalidRecordId, RecordId};
pub use record::{Correction, Durations, Failure, ImageInfo, Member, NewRecord, NoImage, Record};
pub use search::{Filter, PAGE_RECORDS_MAX, RecordPage, Search, in_scope};
pub use series::{Bucket, Series, SeriesQuery};
pub use settings::{BYTES_MIN, DAYS_MAX, InvalidSettings, Settings};
pub use store::Store;
