//! The sizes that both the transport and its links depend on.

/// Maximum size of a request on the shared stream. Larger ones get a dedicated stream, to avoid head-of-line blocking.
pub const SHARED_STREAM_BYTES_MAX: usize = 16 << 10;

/// Upper bound of path MTU discovery, in bytes.
///
/// quinn sends 10 segments per system call, which must total less than 64 KiB. Above 6,500 the send fails silently and
/// the path falls back to 1,200 bytes.
pub const MTU_MAX: u16 = 6_500;
