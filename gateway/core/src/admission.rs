//! Admission of a request: authentication, permissions, rate limits and capacity.

pub mod auth;
pub mod capacity;
pub mod egress;
pub mod limit;
pub(crate) mod rejections;
pub(crate) mod results;
