//! Metrics, traces, recent requests and observers of predictions.

mod compat;
pub mod metrics;
pub mod observe;
pub mod recent;
pub mod throttle;
pub mod trace;
