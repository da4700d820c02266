//! Stations: a trigger takes a fresh image, a model judges it, and the result goes back to what triggered.
//!
//! ```text
//! PLC ⇄ plc/client, plc/modbus/server ┐            ┌─► camera
//! call ─► station ────────────────────┼─► driver ──┼─► Inspector ─► prediction
//! timer ──────────────────────────────┘  (machine) └─► Observer, status
//! ```
//!
//! `lineside-station-machine` makes every decision. This crate knows no gateway and no member: the model is behind an
//! [`Inspector`], and whoever keeps results is an [`Observer`].
//!
//! # Files
//!
//! - Edges, the deadline, late verdicts: `machine/state.rs`.
//! - The p99 against the deadline: `headroom.rs`.
//! - Which prediction passes a part: `common/wire/src/summary.rs`, `machine/outcome.rs`.
//! - A recipe, its region and its threshold: `config/recipe.rs`, `member/serving/src/stations/recipe_result.rs`.
//! - Which member is active, and what it offers the PLC: `machine/role.rs`, `pair.rs`, and the redundant programs in
//!   `deploy/plc`.
//! - The register map, and the order of its writes: `registers.rs`.
//! - Whether a client may write its registers: `plc/guard.rs`; across members,
//!   `member/serving/src/stations/overlaps.rs`.

mod cadence;
mod config;
mod delivery;
mod driver;
mod headroom;
mod inspection;
pub mod machine;
mod pair;
mod plc;
mod registers;
mod station;
mod status;
mod trace;

pub use crate::machine::{Counts, ErrorCode, Outcome};
pub use lineside_station_camera::{Camera, CameraConfig, CameraError, CameraMode, Frame, TestFailure};
pub use lineside_wire::PART_BYTES_MAX;

pub use config::{
    Block, ByteOrder, InvalidStation, ModbusServerConfig, PartIdConfig, PlcClientConfig, Protocol, Recipe,
    RegisterTable, S7Connection, STATIONS_MAX, StationConfig, TriggerConfig,
};
pub use driver::TriggerError;
pub use inspection::{
    BoxFuture, Failure, InspectError, InspectRequest, Inspection, Inspector, ModelResponse, Observer,
};
pub use pair::{PairInput, PairStatus};
#[doc(hidden)]
pub use plc::{fuzz_ethernet_ip, fuzz_requests, fuzz_s7};
pub use station::{Station, StationHandle};
pub use status::{CameraStatus, PlcStatus, Status};
pub use trace::{Change, Trace};
