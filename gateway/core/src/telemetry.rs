//! Metrics, traces, recent requests and observers of predictions.

pub mod access_log;
pub mod metrics;
pub mod observe;
pub mod recent;
pub mod throttle;
pub mod trace;
