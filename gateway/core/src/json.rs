//! JSON as clients send it, within limits.

pub mod bounded;
pub mod encoding;
pub mod lenient;
pub mod schema;
