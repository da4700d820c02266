//! What a station and its camera's process say to each other, on the socket that is the process's standard input.
//!
//! Both are the same binary, so the format may change freely. [`Settings`] and each [`Message`] are one line of JSON.

use std::{
    net::Ipv4Addr,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};

/// The hidden command of `lineside` that calls [`crate::run`].
pub const SUBCOMMAND: &str = "run-camera";

/// After the settings, each such byte is a software trigger. The end of the stream releases the camera.
pub const TRIGGER: u8 = b'T';

/// The station's response to each [`Message::Alive`]. Without it, the process releases the camera.
pub const ALIVE: u8 = b'A';

/// Why a camera's process cannot go on, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    /// Aravis is not installed. With the loader's message.
    #[error("the library Aravis cannot be loaded ({0}); install it, on Debian as libaravis-0.8-0")]
    NoLibrary(String),
    /// The id has opened no camera. It may be a host name, which the process does not look up.
    #[error("it cannot be opened {0}")]
    NotOpened(String),
    /// The camera is not free.
    #[error(
        "another program controls it; close that program, such as the maker's viewer or a second station. After a \
         crash, the camera frees itself in a few seconds"
    )]
    Taken,
    /// The open camera has rejected something, or has stopped responding.
    #[error("{0}")]
    Device(String),
}

/// Largest image file: that of a request.
pub const FILE_BYTES_MAX: usize = 64 << 20;

/// How to open and set up a camera. What is `None` stays as the camera has it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// Its id, serial number, user-defined name or address.
    pub id: String,
    /// What the member is to the station.
    pub role: Role,
    /// What starts an exposure.
    pub trigger: Trigger,
    /// The camera's name of a pixel format.
    pub format: Option<String>,
    /// The left, top, right and bottom edge, in pixels.
    pub region: Option<[u32; 4]>,
    /// The exposure time.
    pub exposure: Option<Duration>,
    /// In the camera's unit, which is mostly dB.
    pub gain: Option<f64>,
    /// Frames per second in free run.
    pub rate: Option<u32>,
    /// Further features with their values, in order: a selector comes before what it selects. A command needs no value.
    pub features: Vec<(String, String)>,
}

/// What a member is to its station.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// The station has no standby.
    Alone,
    /// It controls the camera, and the other member waits for any failure.
    Active,
    /// It only checks that the camera responds.
    Standby,
}

/// What starts an exposure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trigger {
    /// A [`TRIGGER`] from the station.
    Software,
    /// The camera's own timer.
    FreeRun,
    /// A rising edge at this `TriggerSource`, such as `Line1`.
    Wired(String),
}

/// What the camera's process reports.
#[derive(Debug, Serialize, Deserialize)]
pub enum Message {
    /// The camera is set up, and acquires.
    Started {
        /// What to do if frames arrive incomplete.
        loss_remedy: String,
        /// The width and the height of its frames.
        size: [u32; 2],
    },
    /// The camera still responds. It comes once a second, and ten times as often for [`Role::Active`].
    Alive,
    /// A standby's camera responds at this address. It comes five times a second.
    Found(Ipv4Addr),
    /// A complete frame, whose file follows the line.
    Frame(FrameHeader),
    /// A frame that lacks data.
    Incomplete,
    /// Why the camera did not take a [`TRIGGER`].
    Rejected(Failure),
    /// Why the process ends, and what to do.
    Failed(Failure),
}

/// What is known of a complete frame.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FrameHeader {
    /// The length of its file, which is a BMP or a PNG.
    pub bytes: usize,
    /// When its first packet arrived.
    pub arrived: SystemTime,
    /// When the process took it from Aravis.
    pub completed: SystemTime,
    /// When it was taken, by the camera's clock.
    pub timestamp: Duration,
    /// The frames before it of which nothing arrived.
    pub lost: u64,
}
