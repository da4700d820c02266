//! The unit of every stored time.

/// Milliseconds since 1970, by [`now`](crate::now).
pub type UnixMs = u64;
