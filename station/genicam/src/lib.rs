//! GigE Vision and USB3 Vision cameras, through Aravis. A station runs this in a child process, so that a driver's crash
//! cannot stop its member.
//!
//! ```text
//! station ── Settings, TRIGGER ─► acquisition ─► setup ─► aravis ⇄ camera
//! station ◄─ Message, image file ── pixels, counter ◄────┘
//! ```
//!
//! The child forwards every frame. Which one belongs to which part is the station's decision. For a standby, it
//! only checks the camera's `presence`.

mod acquisition;
mod aravis;
mod counter;
mod pixels;
mod presence;
mod protocol;
mod setup;
mod values;

pub use acquisition::run;
pub use aravis::{Device, discover};
pub use pixels::format_names;
pub use protocol::{
    ALIVE, FILE_BYTES_MAX, Failure, FrameHeader, Message, Role, SUBCOMMAND, Settings, TRIGGER, Trigger,
};
