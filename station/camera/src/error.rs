//! Why a camera gives no image.

/// Why there is no image. The camera recovers from each of these automatically.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CameraError {
    /// The first image has not arrived yet.
    #[error("the camera has not sent its first image yet")]
    Starting,
    /// The connection or the program failed.
    #[error("the camera is down: {0}")]
    Down(String),
    /// The camera rejected the login.
    #[error(
        "the camera rejects the login: {0}. So that it does not lock the account, the next attempt waits for minutes, \
         or until the password file or the settings change"
    )]
    LoginRejected(String),
    /// The video's frames build on one that was lost or damaged.
    #[error("the camera's video is unusable until its next key frame: {0}")]
    Damaged(String),
    /// The frame lacks data. With the remedy.
    #[error("the camera's frame is incomplete, since packets were lost: {0}")]
    Incomplete(String),
    /// The video's frames arrive later and later after their timestamps.
    #[error(
        "the camera's video lags behind its timestamps: lower its resolution or frame rate, use a faster machine or \
         network, or check the camera's clock"
    )]
    Lagging,
    /// No image arrives, or those that do may be old.
    #[error(
        "the camera has stalled: its images stopped or come late; check the camera, its network, and that a video has \
         a key frame within camera_timeout"
    )]
    Stalled,
    /// The same bytes arrive again and again.
    #[error(
        "the camera is frozen: it repeats one image; restart it, or set camera_allow_frozen for a synthetic source"
    )]
    Frozen,
}

impl CameraError {
    /// The text of [`Self::Down`] for a camera in free run whose timestamps do not keep pace with time.
    pub const WRONG_CLOCK: &'static str = "its clock runs at the wrong speed, so the age of a frame is unknown: set \
        camera_trigger to \"software\", or to an input line";

    /// A stable word for JSON and metrics.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Down(_) | Self::LoginRejected(_) => "down",
            Self::Damaged(_) | Self::Incomplete(_) => "damaged",
            Self::Lagging => "lagging",
            Self::Stalled => "stalled",
            Self::Frozen => "frozen",
        }
    }
}
