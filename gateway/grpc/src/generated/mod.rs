//! Made by `just grpc-code` out of `gateway/grpc/proto/open_inference.proto`: change that, and make it anew.

pub mod inference;

/// FNV-1a of the text that this was made of.
pub(crate) const SOURCE_FINGERPRINT: u64 = 0x4a733a97baf3417b;
