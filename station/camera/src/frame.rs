//! One image from a camera.

use std::time::Instant;

use bytes::Bytes;

use crate::error::CameraError;

/// One encoded image.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The JPEG, PNG or BMP file, as the camera sent it.
    pub bytes: Bytes,
    /// When its first byte arrived, less the lag of a video. For a snapshot, when it was requested.
    pub arrived: Instant,
}

/// What a camera with a trigger of its own sends for a part.
#[derive(Clone, Debug)]
pub struct PartImage {
    /// When it arrived.
    pub arrived: Instant,
    /// The frames since the one before of which nothing arrived.
    pub lost: u64,
    /// The image, or why it must not be inspected.
    pub frame: Result<Frame, CameraError>,
}

impl From<Frame> for PartImage {
    fn from(frame: Frame) -> Self {
        Self { arrived: frame.arrived, lost: 0, frame: Ok(frame) }
    }
}
