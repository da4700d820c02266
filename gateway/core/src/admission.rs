//! Admission of a request: authentication, permissions, rate limits, quotas and capacity.

pub mod auth;
pub mod capacity;
pub mod egress;
pub mod limit;
pub mod quota;
pub(crate) mod rejections;
pub(crate) mod results;
