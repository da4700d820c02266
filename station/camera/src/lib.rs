//! The camera of a station: a source of images that is always drained, so that no image waits in a buffer.
//!
//! ```text
//! web      snapshot or MJPEG ─┐
//! program  ffmpeg, a command ─┴► drain: split ► pace, video ► feed ► Camera::frame_after, Camera::next_part
//! genicam  a child process ─────────────────────────────────────┘
//! ```
//!
//! Both members of a station with a standby read a network camera. They take turns at a GigE camera (`takeover`).
//!
//! **Invariant:** no image is decoded here, and no error, log line or `Debug` text has a password.
//!
//! # Files
//!
//! - Which image is fresh, frozen or from a buffer: `feed.rs`, `pace.rs`.

mod camera;
mod config;
mod drain;
mod driver;
mod error;
mod feed;
mod ffmpeg;
mod frame;
mod genicam;
mod pace;
mod probe;
mod program;
mod retry;
mod rtsp;
mod secret;
mod shared_feed;
mod split;
mod takeover;
mod video;
mod watchdog;
mod web;

pub use camera::Camera;
pub use config::{CameraConfig, CameraMode, TIMEOUTS};
pub use error::{CameraError, DownCause};
pub use feed::{Health, Loss};
#[doc(hidden)]
pub use ffmpeg::log::fuzz_log;
pub use frame::{Frame, PartImage};
pub use probe::TestFailure;
pub use secret::{holds_secret, redact};
pub use split::{SplitError, Splitter};
