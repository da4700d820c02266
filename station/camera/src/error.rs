//! Why a camera gives no image.

use lineside_station_genicam::Failure;

/// Why there is no image. The camera recovers from each of these automatically.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CameraError {
    /// The first image has not arrived yet.
    #[error("the camera has not sent its first image yet")]
    Starting,
    /// The connection or the program failed.
    #[error("the camera is down: {1}")]
    Down(DownCause, String),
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

/// Why a camera is down, as far as code acts on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DownCause {
    /// The machine lacks a program or a library.
    MissingSoftware,
    /// No GenICam camera has its id.
    NotOpened,
    /// Another program controls it.
    Taken,
    /// It needs a login that the settings do not give.
    Login,
    /// Its certificate is not trusted.
    Certificate,
    /// It names another address.
    Redirect,
    /// It responds with something else.
    NotAnImage,
    /// It runs free, and its timestamps do not keep pace with time.
    WrongClock,
    /// Anything else, such as a lost connection.
    Other,
}

impl From<Failure> for CameraError {
    fn from(failure: Failure) -> Self {
        let cause = match failure {
            Failure::NoLibrary(_) => DownCause::MissingSoftware,
            Failure::NotOpened(_) => DownCause::NotOpened,
            Failure::Taken => DownCause::Taken,
            Failure::Device(_) => DownCause::Other,
        };
        Self::Down(cause, failure.to_string())
    }
}

impl CameraError {
    /// The message of [`DownCause::WrongClock`].
    pub const WRONG_CLOCK: &'static str = "its clock runs at the wrong speed, so the age of a frame is unknown: set \
        camera_trigger to \"software\", or to an input line";

    /// Creates the error of a camera that is down for no particular cause.
    pub fn down(why: impl Into<String>) -> Self {
        Self::Down(DownCause::Other, why.into())
    }

    /// Creates the error from the last words of ffmpeg or another program.
    pub(crate) fn of_program(why: String) -> Self {
        let marks = [
            ("certificate", DownCause::Certificate),
            ("404 Not Found", DownCause::NotAnImage),
            ("image", DownCause::NotAnImage),
        ];
        Self::Down(
            marks
                .into_iter()
                .find(|(mark, _)| why.contains(mark))
                .map_or(DownCause::Other, |(_, cause)| cause),
            why,
        )
    }

    /// A stable word for JSON and metrics.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Down(..) | Self::LoginRejected(_) => "down",
            Self::Damaged(_) | Self::Incomplete(_) => "damaged",
            Self::Lagging => "lagging",
            Self::Stalled => "stalled",
            Self::Frozen => "frozen",
        }
    }
}
