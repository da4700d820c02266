//! Tests a camera for somebody who may name any address, and so must learn nothing of what is there but an image.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::{Camera, CameraConfig, CameraError, DownCause, Frame, config::Source, rtsp};

/// Longest wait for an image. An RTSP stream begins at its next key frame.
const TEST_TIMEOUT: Duration = Duration::from_secs(8);

/// Longest wait for the next image of a camera that is not asked. A snapshot camera sends one each second.
const NEXT_TIMEOUT: Duration = Duration::from_millis(1500);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why a test has no image. No text has anything that the camera sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TestFailure {
    /// No connection, no such device, or any other failure.
    #[error("the camera cannot be reached: check its address, its power and its network")]
    Unreachable,
    /// It wants a login, or another one.
    #[error("the camera rejects the login: check the user and the password")]
    Login,
    /// Its certificate is not trusted.
    #[error("the camera's certificate is not trusted: add it, or that of its CA")]
    Certificate,
    /// It names another address.
    #[error("the camera redirects, which is not followed: enter the final address")]
    Redirect,
    /// It responds with something else.
    #[error("the address gives no JPEG, PNG or BMP image: check its path")]
    NotAnImage,
    /// It may still send one.
    #[error("the camera has not sent an image yet")]
    NoImage,
    /// It repeats one image.
    #[error("the camera repeats one image: restart it, or set camera_allow_frozen for a synthetic source")]
    Frozen,
    /// A station has opened it.
    #[error("a station uses this camera with other settings: apply the new ones to see their image")]
    InUse,
    /// The machine lacks a program or a library.
    #[error("the machine lacks ffmpeg or Aravis, which this camera needs: see docs/guides/cameras.md")]
    MissingSoftware,
}

impl TestFailure {
    /// Its stable name.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Unreachable => "CAMERA_UNREACHABLE",
            Self::Login => "CAMERA_LOGIN",
            Self::Certificate => "CAMERA_CERTIFICATE",
            Self::Redirect => "CAMERA_REDIRECT",
            Self::NotAnImage => "CAMERA_NOT_AN_IMAGE",
            Self::NoImage => "CAMERA_NO_IMAGE",
            Self::Frozen => "CAMERA_FROZEN",
            Self::InUse => "CAMERA_IN_USE",
            Self::MissingSoftware => "CAMERA_MISSING_SOFTWARE",
        }
    }

    fn of(error: &CameraError) -> Self {
        match error {
            CameraError::Down(cause, _) => match cause {
                DownCause::MissingSoftware => Self::MissingSoftware,
                DownCause::Login => Self::Login,
                DownCause::Certificate => Self::Certificate,
                DownCause::Redirect => Self::Redirect,
                DownCause::NotAnImage => Self::NotAnImage,
                DownCause::WrongClock => Self::NoImage,
                DownCause::NotOpened | DownCause::Taken | DownCause::Other => Self::Unreachable,
            },
            CameraError::LoginRejected(_) => Self::Login,
            CameraError::Frozen => Self::Frozen,
            CameraError::Starting
            | CameraError::Damaged(_)
            | CameraError::Incomplete(_)
            | CameraError::Lagging
            | CameraError::Stalled => Self::NoImage,
        }
    }
}

impl CameraConfig {
    /// Whether only one program at a time can open it.
    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        matches!(self.source(), Ok(Source::Device(_) | Source::Genicam(_)))
    }

    /// Whether it is an RTSP stream that redirects before a login. HTTP redirects are never followed.
    pub async fn redirects(&self) -> bool {
        let Ok(Source::Rtsp(url)) = self.source() else { return false };
        rtsp::redirects(url).await
    }
}

impl Camera {
    /// Waits for a current image. Unless it `may_ask`, it takes the next one that comes anyway, or else the last.
    ///
    /// # Errors
    /// There is none.
    pub async fn test(&self, may_ask: bool) -> Result<Frame, TestFailure> {
        let (begun, frames) = (Instant::now(), self.health().frames);
        let wait = async {
            loop {
                let outcome = match self.health().error {
                    _ if may_ask => self.frame_after(begun.into_std()).await,
                    Some(error) => Err(error),
                    None => {
                        let is_due =
                            |(number, _): &(u64, _)| frames < *number || NEXT_TIMEOUT < begun.elapsed();
                        self.latest().filter(is_due).map(|(_, frame)| frame).ok_or(CameraError::Starting)
                    }
                };
                match outcome.map_err(|error| TestFailure::of(&error)) {
                    Err(TestFailure::NoImage) => sleep(POLL_INTERVAL).await,
                    outcome => return outcome,
                }
            }
        };
        timeout(TEST_TIMEOUT, wait).await.unwrap_or(Err(TestFailure::NoImage))
    }
}
