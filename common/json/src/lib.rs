//! Reads large JSON in one pass, for the gateway's tensors and the node's tables. Pure.
//!
//! With `serde_json`, a number's type cannot depend on an earlier field, and each layer that passes a value on scans it
//! again. A [`Cursor`] leaves each value to its caller, and [`number`] parses one directly into its type.

mod cursor;
pub mod number;

pub use cursor::{Cursor, Text};
