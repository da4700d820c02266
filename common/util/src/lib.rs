//! Small pure functions that several crates share.

pub mod backoff;
pub mod spelling;
pub mod text;
pub mod time;
pub mod varint;
