//! A child process that writes images to its standard output.

use std::{collections::VecDeque, convert::Infallible, process::Stdio, time::Duration};

use bytes::{Bytes, BytesMut};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStderr, ChildStdout, Command},
    time::timeout,
};

use crate::{
    CameraConfig, CameraMode, DownCause, Splitter,
    drain::{self, Chunks},
    error::CameraError,
    ffmpeg::log::{Line, Log, without_context},
    pace::Pace,
    redact,
    shared_feed::Shared,
    video::FrameInfo,
};

/// Bytes of one read: the size of a pipe on Linux.
const CHUNK_BYTES: usize = 64 << 10;

/// Longest line of the standard error that is kept.
const LINE_BYTES_MAX: u64 = 2048;

/// Last lines of the standard error that an error quotes. ffmpeg names the cause before the consequence.
const LINES_MAX: usize = 3;

/// Most frames that ffmpeg's log may be ahead of its images. Its queues and the pipe hold far fewer.
const INFOS_MAX: usize = 1024;

/// Longest wait for the exit status and the last words of a program that has closed its output.
const EXIT_TIMEOUT: Duration = Duration::from_millis(200);

pub(crate) struct Program {
    pub(crate) name: String,
    pub(crate) arguments: Vec<String>,
    /// Shorter than a pipe, so that writing it never waits.
    pub(crate) stdin: String,
    /// Texts that are removed from its messages.
    pub(crate) secrets: Vec<String>,
    /// Whether its images come at a frame rate, and its log describes each.
    pub(crate) is_ffmpeg: bool,
}

impl Program {
    pub(crate) fn command(name: &str, arguments: &[String]) -> Self {
        let (name, arguments) = (name.to_owned(), arguments.to_vec());
        Self { name, arguments, stdin: String::new(), secrets: Vec::new(), is_ffmpeg: false }
    }

    /// Removes secrets and control characters from a line of its standard error.
    fn redact(&self, line: &str) -> String {
        let secrets = self.secrets.iter().filter(|secret| !secret.is_empty());
        secrets.fold(redact(line), |line, secret| line.replace(secret, "***")).replace(char::is_control, "")
    }
}

/// Runs a program until it fails, and then kills it.
pub(crate) async fn read(
    program: Program,
    config: &CameraConfig,
    shared: &Shared,
) -> Result<Infallible, CameraError> {
    let mut command = Command::new(&program.name);
    command.args(&program.arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    #[cfg(unix)]
    command.process_group(0);
    let mut child = command.kill_on_drop(true).spawn().map_err(|error| {
        CameraError::Down(
            DownCause::MissingSoftware,
            format!("cannot run {}: {error}; install it on this machine", redact(&program.name)),
        )
    })?;
    let mut stdin = child.stdin.take().expect("it is piped");
    let mut running = Running {
        stdout: child.stdout.take().expect("it is piped"),
        stderr: Messages::new(child.stderr.take().expect("it is piped")),
        #[cfg(unix)]
        _group: ProcessGroup(child.id()),
        child,
        program: &program,
        shared,
        errors: VecDeque::new(),
        log: Log::default(),
        infos: VecDeque::new(),
    };
    // A program that has ended already says why below.
    drop(stdin.write_all(program.stdin.as_bytes()).await);
    drop(stdin);
    let pace = program.is_ffmpeg.then(Pace::default);
    match config.mode {
        CameraMode::Continuous => {
            drain::stream(&mut running, Splitter::images(), pace, config.timeout, shared).await
        }
        CameraMode::PerPart | CameraMode::Trigger => {
            drain::per_part(&mut running, config.timeout, shared).await
        }
    }
}

struct Running<'a> {
    #[cfg(unix)]
    _group: ProcessGroup,
    child: Child,
    stdout: ChildStdout,
    stderr: Messages,
    program: &'a Program,
    shared: &'a Shared,
    /// The last lines that may explain its end, without secrets.
    errors: VecDeque<String>,
    log: Log,
    /// Of the frames whose images have not been read yet.
    infos: VecDeque<FrameInfo>,
}

impl Chunks for Running<'_> {
    async fn next(&mut self) -> Result<Bytes, CameraError> {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        loop {
            tokio::select! {
                read = self.stdout.read_buf(&mut chunk) => return match read {
                    Ok(1..) => Ok(chunk.freeze()),
                    Ok(0) | Err(_) => Err(CameraError::of_program(self.describe_end().await)),
                },
                line = self.stderr.read_line(), if self.stderr.is_open => self.take_line(line)?,
            }
        }
    }

    async fn next_info(&mut self) -> Result<Option<FrameInfo>, CameraError> {
        while self.program.is_ffmpeg && self.infos.is_empty() {
            if !self.stderr.is_open {
                return Err(CameraError::of_program(self.describe_end().await));
            }
            let line = self.stderr.read_line().await;
            self.take_line(line)?;
        }
        Ok(self.infos.pop_front())
    }
}

impl Running<'_> {
    fn take_line(&mut self, line: Option<String>) -> Result<(), CameraError> {
        let (Some(line), program) = (line, self.program) else { return Ok(()) };
        let line = if program.is_ffmpeg {
            self.log.read(&line, |text| program.redact(text))
        } else {
            Line::Error(without_context(&line))
        };
        match line {
            Line::Frame(info) if self.infos.len() < INFOS_MAX => self.infos.push_back(info),
            Line::Frame(_) => {
                return Err(CameraError::down("ffmpeg decodes frames, but writes none"));
            }
            Line::Fatal(why) => return Err(CameraError::of_program(why)),
            Line::Error(text) => {
                if self.errors.len() == LINES_MAX {
                    self.errors.pop_front();
                }
                self.errors.push_back(program.redact(text));
            }
            Line::Other => {}
        }
        // Newer H.265 decoders pass on no frame that lacks its reference, so none may come to say it.
        if let Some(cause) = self.log.pending_fault() {
            self.shared.fail(CameraError::Damaged(cause.to_owned()));
        }
        Ok(())
    }

    async fn describe_end(&mut self) -> String {
        let exit = timeout(EXIT_TIMEOUT, async {
            while self.stderr.is_open {
                let line = self.stderr.read_line().await;
                // It has failed already.
                drop(self.take_line(line));
            }
            self.child.wait().await
        });
        let end = match exit.await {
            Ok(Ok(status)) => format!("{} ended ({status})", self.program.name),
            Ok(Err(_)) | Err(_) => format!("{} closed its output", self.program.name),
        };
        self.errors.iter().fold(end, |text, line| format!("{text}: {line}"))
    }
}

/// The standard error. It is always read, since a full pipe would stop the program.
struct Messages {
    pipe: BufReader<ChildStderr>,
    line: Vec<u8>,
    /// Whether the line is too long. It is dropped whole, because a part of a URL cannot be redacted.
    is_too_long: bool,
    is_open: bool,
}

impl Messages {
    fn new(pipe: ChildStderr) -> Self {
        let pipe = BufReader::new(pipe);
        Self { pipe, line: Vec::new(), is_too_long: false, is_open: true }
    }

    /// `None` for an empty line, or a part of one that is too long. Cancel safe.
    async fn read_line(&mut self) -> Option<String> {
        let room = (LINE_BYTES_MAX + 1).saturating_sub(self.line.len() as u64).max(1);
        let read = (&mut self.pipe).take(room).read_until(b'\n', &mut self.line).await;
        self.is_open = matches!(read, Ok(1..));
        let bytes = std::mem::take(&mut self.line);
        let is_cut = bytes.len() as u64 > LINE_BYTES_MAX && !bytes.ends_with(b"\n");
        let is_rest = std::mem::replace(&mut self.is_too_long, is_cut);
        let line = bytes.trim_ascii();
        (!is_cut && !is_rest && !line.is_empty()).then(|| String::from_utf8_lossy(line).into_owned())
    }
}

/// Kills what a script has started, too: it would keep the device.
#[cfg(unix)]
struct ProcessGroup(Option<u32>);

#[cfg(unix)]
impl Drop for ProcessGroup {
    fn drop(&mut self) {
        use rustix::process::{Pid, Signal, kill_process_group};

        if let Some(group) = self.0.and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            // It fails if all of them have ended.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs;

    use lineside_testing::{PATIENCE, eventually};

    use super::*;
    use crate::camera::Camera;

    fn start(command: &[&str]) -> Camera {
        let command = command.iter().copied().map(str::to_owned).collect();
        Camera::start("press", CameraConfig { command, timeout: PATIENCE, ..CameraConfig::default() })
    }

    async fn wait_for_error(camera: &Camera, end: &str) {
        eventually(end, async || camera.health().error.filter(|error| error.to_string().ends_with(end)))
            .await;
    }

    #[tokio::test]
    async fn program_that_ends_is_quoted_without_secrets_and_restarted() {
        let script = "printf 'rtsp://a:%03000d@cam\\n' 7 >&2; \
            echo '[in#0 @ 0x55] [tcp @ 0x56] rtsp://a:hunter2@cam refused' >&2; exit 3";
        let camera = start(&["sh", "-c", script]);
        wait_for_error(&camera, "sh ended (exit status: 3): rtsp://***@cam refused").await;
        eventually("a restart", async || camera.health().restarts > 0).await;
    }

    #[tokio::test]
    async fn missing_program_and_other_output_are_errors() {
        wait_for_error(&start(&["/nonexistent/grab"]), "install it on this machine").await;
        wait_for_error(&start(&["echo", "hello"]), "other than JPEG, PNG or BMP images").await;
    }

    #[tokio::test]
    async fn dropping_the_camera_kills_what_its_script_started() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let camera = start(&["sh", "-c", "sleep 600 & echo $! >$0; wait", file.path().to_str().unwrap()]);
        let id =
            eventually("the process id", async || fs::read_to_string(&file).ok()?.trim().parse::<u32>().ok())
                .await;
        let is_running = || fs::read(format!("/proc/{id}/cmdline")).is_ok_and(|line| !line.is_empty());
        eventually("the process runs", async || is_running()).await;
        drop(camera);
        eventually("the process ends", async || !is_running()).await;
    }
}
