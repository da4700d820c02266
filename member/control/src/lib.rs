//! The control plane of a member: what it knows of its cluster, and the services that change it.
//!
//! | Module | Job |
//! |---|---|
//! | [`cluster`] | The member list, addresses, clocks and this member's own state |
//! | [`authority`] | The CA, trust lists, renewals and the HTTPS certificate |
//! | [`models`] | Pushes, and the replicas of models |
//! | [`pushed_settings`] | Revisions of the settings |
//! | [`replication`] | The servers that keep replicas of jobs |
//! | [`cordon`] | Cordon and drain |
//! | [`last_applied`] | What `lineside apply` last applied |
//! | [`log_buffer`] | The lines for `lineside logs` |
//!
//! **Invariant:** a request reads only snapshots here, so this crate is optimised for size.
//!
//! # Files
//!
//! - That no withdrawn version responds, also after a start or a stall: `models/desired.rs`; the choice of a node,
//!   `mesh/balancer/src/balancer/choose.rs`.
//! - The replay of known bad parts: `models/known_bad.rs`; the rule, `station/teach/driver/src/comparison.rs`.
//! - Whether a model is unavailable or unknown: `cluster/known_models.rs`.

#![expect(missing_docs, reason = "items are public for the member's other crates only")]

pub mod authority;
pub mod child;
pub mod cluster;
pub mod cordon;
pub mod data_dir;
pub mod error;
pub mod last_applied;
pub mod log_buffer;
pub mod models;
pub mod pushed_settings;
pub mod reload_signal;
pub mod replication;
pub mod roles;
