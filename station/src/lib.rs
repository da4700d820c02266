//! Stations: a trigger takes a fresh image, a model judges it, and the result goes back to what triggered.
//!
//! ```text
//! PLC ⇄ modbus/server, modbus/client ─┐            ┌─► camera
//! call ─► station ────────────────────┼─► driver ──┼─► Inspector ─► prediction
//! timer ──────────────────────────────┘  (machine) └─► Observer, status
//! ```
//!
//! `lineside-station-machine` makes every decision. This crate knows no gateway and no member: the model is behind an
//! [`Inspector`], and whoever keeps results is an [`Observer`].

mod cadence;
mod config;
mod driver;
mod inspection;
mod modbus;
mod registers;
mod station;
mod status;

pub use lineside_station_camera::{CameraConfig, CameraMode};
pub use lineside_station_machine::{Counts, ErrorCode, Outcome};
pub use lineside_wire::PART_BYTES_MAX;

pub use config::{
    InvalidStation, ModbusClientConfig, ModbusServerConfig, RegisterTable, STATIONS_MAX, StationConfig,
    TriggerConfig,
};
pub use driver::TriggerError;
pub use inspection::{
    BoxFuture, Failure, Image, InspectError, InspectRequest, Inspection, Inspector, ModelResponse, Observer,
};
#[doc(hidden)]
pub use modbus::fuzz_requests;
pub use station::{Station, StationHandle};
pub use status::{CameraStatus, PlcStatus, Status};
