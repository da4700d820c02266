//! One image from a camera.

use std::time::Instant;

use bytes::Bytes;

/// One encoded image.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The file, as the camera sent it.
    pub bytes: Bytes,
    /// `image/jpeg`, `image/png` or `image/bmp`.
    pub media_type: &'static str,
    /// When its first byte arrived, less the lag of a video. For a snapshot, when it was requested.
    pub arrived: Instant,
}
