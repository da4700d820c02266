//! The child process that holds a GenICam camera, and the socket to it.

use std::{
    io,
    os::{
        fd::OwnedFd,
        unix::{net, process::CommandExt as _},
    },
    process::{Child, Stdio},
    thread,
    time::Duration,
};

use bytes::{BufMut as _, BytesMut};
use lineside_station_genicam::{
    ALIVE, FILE_BYTES_MAX, FrameHeader, Message, Role, SUBCOMMAND, Settings, TRIGGER,
};
use lineside_wire::wall_clock;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::UnixStream,
    time::{Instant, sleep, timeout_at},
};

use super::software::Link;
use crate::{error::CameraError, frame::Frame, shared_feed::Shared, watchdog::OVERDUE_MIN};

/// Longest time to find a camera, read its description and set it up.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Silence after which the process hangs. It reports at least once a second, and gives up on a camera after about five.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// Longest wait for the process to release the camera, which otherwise stays taken for seconds.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
const EXIT_POLL: Duration = Duration::from_millis(10);

/// Longest message.
const LINE_BYTES_MAX: u64 = 16 << 10;

pub(super) enum Event {
    Frame {
        frame: Frame,
        /// By the camera's clock.
        timestamp: Duration,
        /// The frames before it of which nothing arrived.
        lost: u64,
    },
    Incomplete,
    /// Why the camera did not take a software trigger.
    Rejected(String),
}

pub(super) struct Process<'a> {
    /// Before `child`: its end is what tells the process to release the camera.
    socket: BufReader<UnixStream>,
    child: Reaper,
    /// The message and the file that are being read.
    line: Vec<u8>,
    file: Option<(FrameHeader, BytesMut)>,
    hangs_at: Instant,
    shared: &'a Shared,
}

impl<'a> Process<'a> {
    pub(super) async fn spawn(settings: &Settings, shared: &'a Shared) -> Result<Self, CameraError> {
        // A standby's process has nothing to release, and would delay the takeover.
        let patience = if settings.role == Role::Standby { Duration::ZERO } else { RELEASE_TIMEOUT };
        let spawn = async || {
            let (ours, theirs) = net::UnixStream::pair()?;
            let mut command = lineside_disk::own_command(SUBCOMMAND)?;
            command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null());
            ours.set_nonblocking(true)?;
            let mut socket = BufReader::new(UnixStream::from_std(ours)?);
            socket.write_all(format!("{}\n", serde_json::to_string(settings)?).as_bytes()).await?;
            // In a group of its own, so that Ctrl-C lets the member finish its part first.
            let child = Reaper(command.process_group(0).spawn()?, patience);
            io::Result::Ok(Self {
                socket,
                child,
                line: Vec::new(),
                file: None,
                hangs_at: Instant::now() + START_TIMEOUT,
                shared,
            })
        };
        spawn().await.map_err(|error| CameraError::down(format!("cannot start its process: {error}")))
    }

    /// Waits until the camera acquires, and returns the remedy for incomplete frames and the size of a frame.
    ///
    /// A standby's camera never does, so for it this only ever ends with an error.
    pub(super) async fn started(&mut self) -> Result<(String, [u32; 2]), CameraError> {
        loop {
            match self.receive().await?.0 {
                Message::Started { loss_remedy, size } => return Ok((loss_remedy, size)),
                Message::Found(address) => {
                    let mut feed = self.shared.feed();
                    feed.address = Some(address);
                    feed.stand_by();
                }
                _ => {}
            }
        }
    }

    /// The next message with its file, unless that is a failure. Cancel safe.
    async fn receive(&mut self) -> Result<(Message, BytesMut), CameraError> {
        let why = match timeout_at(self.hangs_at, self.read()).await {
            Ok(Ok((Message::Failed(failure), _))) => return Err(failure.into()),
            Ok(Ok(received)) => {
                self.hangs_at = Instant::now() + SILENCE_MAX;
                self.shared.feed().watchdog.set_due((Instant::now() + OVERDUE_MIN).into_std());
                if matches!(received.0, Message::Alive) {
                    // If the process has ended, the next read says why.
                    drop(self.socket.get_ref().try_write(&[ALIVE]));
                }
                return Ok(received);
            }
            Ok(Err(error)) => {
                sleep(EXIT_POLL).await;
                let status = self.child.0.try_wait().ok().flatten();
                format!(
                    "its process has ended ({})",
                    status.map_or_else(|| error.to_string(), |status| status.to_string())
                )
            }
            Err(_) => "its process hangs".to_owned(),
        };
        Err(CameraError::down(why))
    }

    async fn read(&mut self) -> io::Result<(Message, BytesMut)> {
        loop {
            if let Some((header, file)) = self.file.take_if(|(header, file)| file.len() == header.bytes) {
                return Ok((Message::Frame(header), file));
            }
            if let Some((header, file)) = &mut self.file {
                let rest = header.bytes - file.len();
                if self.socket.read_buf(&mut file.limit(rest)).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                continue;
            }
            if (&mut self.socket).take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match serde_json::from_slice(&std::mem::take(&mut self.line))? {
                Message::Frame(header) if header.bytes > FILE_BYTES_MAX => {
                    return Err(io::ErrorKind::FileTooLarge.into());
                }
                Message::Frame(header) => self.file = Some((header, BytesMut::with_capacity(header.bytes))),
                message => return Ok((message, BytesMut::new())),
            }
        }
    }
}

impl Link for Process<'_> {
    async fn trigger(&mut self) {
        // If the process has ended, the next read says why.
        drop(self.socket.write_u8(TRIGGER).await);
    }

    async fn next(&mut self) -> Result<Event, CameraError> {
        loop {
            match self.receive().await? {
                (Message::Frame(FrameHeader { arrived, completed, timestamp, lost, .. }), file) => {
                    let since = |then| wall_clock().duration_since(then).unwrap_or_default();
                    tracing::debug!(handover_us = since(completed).as_micros(), "received a frame");
                    let age = since(arrived);
                    let Some(arrived) = Instant::now().checked_sub(age) else { return Ok(Event::Incomplete) };
                    let frame = Frame { bytes: file.freeze(), arrived: arrived.into_std() };
                    return Ok(Event::Frame { frame, timestamp, lost });
                }
                (Message::Incomplete, _) => return Ok(Event::Incomplete),
                (Message::Rejected(why), _) => return Ok(Event::Rejected(why.to_string())),
                (Message::Started { .. } | Message::Found(_) | Message::Alive | Message::Failed(_), _) => {}
            }
        }
    }
}

/// Waits so long for the process to end, and kills it if it does not. That blocks only the camera's own thread.
struct Reaper(Child, Duration);

impl Drop for Reaper {
    fn drop(&mut self) {
        let deadline = Instant::now() + self.1;
        while matches!(self.0.try_wait(), Ok(None)) && Instant::now() < deadline {
            thread::sleep(EXIT_POLL);
        }
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
