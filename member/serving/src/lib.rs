//! Serves a member's requests.
//!
//! | Module | Job |
//! |---|---|
//! | [`rpc`] | Passes each call of a peer to the node, the gateway or the control plane |
//! | [`gateway`] | The cluster behind the gateway: nodes, readiness and management |
//! | [`stations`] | The stations that run here, and how a gateway finds the others |
//! | [`records`], [`quality`] | Records and verdict counters, fed by requests and stations |
//!
//! # Files
//!
//! - New settings between two parts; the versions that stay loaded: `stations/driver.rs`;
//!   `member/control/src/models/pins.rs`.
//! - A pair's heartbeat, its hash, and who is active where no PLC selects: `stations/standby/takeover.rs`,
//!   `stations/standby/hash.rs`.
//! - The order of a pair's revisions, its stored state, and the confirmation of a change:
//!   `stations/standby/revision.rs`, `stations/standby/store.rs`, `stations/standby/confirmation.rs`.
//! - When a member counts as disconnected; when a PLC is too slow for a pair: `stations/standby/isolation.rs`;
//!   `station/src/plc/latency.rs`.
//! - A planned switch, and the changes that a pair rejects: `stations/standby/switch.rs`,
//!   `stations/standby/changes.rs`.
//! - Whose records are missing: `records/ledger.rs`, exchanged by `records/keepers.rs`.

#![expect(missing_docs, reason = "items are public for the member's other crates only")]

mod audit;
pub mod gateway;
pub mod quality;
pub mod records;
pub mod rpc;
pub mod stations;
