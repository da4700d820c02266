//! The camera's process. One thread controls the camera, and one forwards its frames.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _},
    net::Shutdown,
    os::{fd::AsFd as _, unix::net::UnixStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, UNIX_EPOCH},
};

use lineside_wire::wall_clock;
use parking_lot::Mutex;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::{
    ALIVE, Failure, FrameHeader, Message, Role, Settings, Trigger,
    aravis::{Buffer, Camera, Command, Stream},
    counter::FrameCounter,
    pixels::{Format, Layout},
    presence, setup,
};

/// Frames that Aravis can fill while one is forwarded. More would only hold older ones.
const BUFFERS: usize = 4;

/// Frames for which the socket has room. Linux's default loses most frames of 512 x 512 pixels.
const SOCKET_FRAMES: usize = 2;
const SOCKET_BYTES_MIN: usize = 1 << 20;

/// Frames in a row that are complete but do not fit the camera's settings, before that is a fault. The first after a
/// change may still have the old ones.
const MISFITS_MAX: u32 = 3;

/// Time between two checks that the camera is there. Without a frame, a dead camera looks like an idle one.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const ACTIVE_PING_INTERVAL: Duration = Duration::from_millis(90);
const STANDBY_PING_INTERVAL: Duration = Duration::from_millis(200);

/// Silence of the member after which the camera is released. A frozen member would keep it from any other for ever.
const MEMBER_SILENCE_MAX: Duration = Duration::from_secs(5);
const ACTIVE_MEMBER_SILENCE_MAX: Duration = Duration::from_millis(1500);

/// Longest wait of either thread before it looks whether the process ends.
const WAKE_INTERVAL: Duration = Duration::from_millis(100);

const TRIGGER_MODE: &str = "TriggerMode";

/// Serves the station at the standard input until that closes or is silent, a signal comes, or the camera fails.
///
/// # Errors
/// The standard input is no station.
pub fn run() -> io::Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    // Fails for a terminal, before that is waited for.
    socket.peer_addr()?;
    let (mut requests, mut line) = (BufReader::new(&socket), String::new());
    requests.read_line(&mut line)?;
    let settings: Settings = serde_json::from_str(&line)?;
    socket.set_read_timeout(Some(WAKE_INTERVAL))?;
    let (ping_interval, silence_max) = match settings.role {
        Role::Alone => (PING_INTERVAL, MEMBER_SILENCE_MAX),
        Role::Active => (ACTIVE_PING_INTERVAL, ACTIVE_MEMBER_SILENCE_MAX),
        Role::Standby => (STANDBY_PING_INTERVAL, MEMBER_SILENCE_MAX),
    };
    // Frames fill the socket of a frozen member, and then keep every other message waiting.
    socket.set_write_timeout(Some(silence_max))?;
    let (trigger, is_done) = Default::default();
    let station = Station { socket: Mutex::new(&socket), trigger, is_done, ping_interval, silence_max };
    for signal in [SIGTERM, SIGINT, SIGHUP] {
        signal_hook::flag::register(signal, Arc::clone(&station.is_done))?;
    }
    if settings.role == Role::Standby {
        station.end(check(&settings.id, &station));
        return Ok(());
    }
    // A failure is reported before the release, which takes seconds if the camera is gone.
    match setup::open(&settings.id) {
        Ok(camera) => station.end(acquire(&camera, &settings, &mut requests, &station)),
        Err(why) => station.end(Err(why)),
    }
    Ok(())
}

struct Station<'a> {
    socket: Mutex<&'a UnixStream>,
    /// Held from a software trigger until the camera's mode has been read. Frames wait for it.
    trigger: Mutex<()>,
    is_done: Arc<AtomicBool>,
    ping_interval: Duration,
    silence_max: Duration,
}

impl Station<'_> {
    fn send(&self, message: &Message, file: &[&[u8]]) {
        let mut line = serde_json::to_vec(message).expect("a message is plain data");
        line.push(b'\n');
        let mut socket = self.socket.lock();
        if [&line[..]].iter().chain(file).try_for_each(|part| socket.write_all(part)).is_err() {
            self.is_done.store(true, Relaxed);
            // A later message would be read as the rest of this frame.
            drop(socket.shutdown(Shutdown::Write));
        }
    }

    /// Ends both threads, and the stream of messages.
    fn end(&self, outcome: Result<(), Failure>) {
        if let Err(why) = outcome {
            self.send(&Message::Failed(why), &[]);
        }
        self.is_done.store(true, Relaxed);
        drop(self.socket.lock().shutdown(Shutdown::Write));
    }
}

fn check(id: &str, station: &Station<'_>) -> Result<(), Failure> {
    let address = presence::find(id)?;
    while !station.is_done.load(Relaxed) {
        presence::read_name(address).map_err(|why| {
            Failure::Device(format!(
                "it does not respond at {address} ({why}); check its cable and its power"
            ))
        })?;
        station.send(&Message::Found(address), &[]);
        thread::sleep(station.ping_interval);
    }
    Ok(())
}

fn acquire(
    camera: &Camera,
    settings: &Settings,
    requests: &mut BufReader<&UnixStream>,
    station: &Station<'_>,
) -> Result<(), Failure> {
    let (layout, payload) = setup::apply(camera, settings)?;
    let mode = camera.get(TRIGGER_MODE).ok().filter(|_| settings.trigger != Trigger::FreeRun);
    let socket_bytes = (SOCKET_FRAMES * payload).max(SOCKET_BYTES_MIN);
    let not_started = |why| Failure::Device(format!("it does not start its stream ({why})"));
    let stream = camera.stream(BUFFERS, payload, socket_bytes as i32).map_err(not_started)?;
    camera.execute(Command::Start).map_err(not_started)?;
    let size = [layout.width as u32, layout.height as u32];
    station.send(&Message::Started { loss_remedy: loss_remedy(camera, socket_bytes), size }, &[]);
    thread::scope(|scope| {
        scope.spawn(|| station.end(forward(&stream, layout, station)));
        station.end(control(camera, mode.as_deref(), requests, station));
        drop(camera.execute(Command::Stop));
    });
    Ok(())
}

fn control(
    camera: &Camera,
    mode: Option<&str>,
    requests: &mut BufReader<&UnixStream>,
    station: &Station<'_>,
) -> Result<(), Failure> {
    let silent =
        |why| Failure::Device(format!("it has stopped responding ({why}); check its cable and its power"));
    // Pings measure the member's silence, since neither a pause of the whole machine nor a step of its clock is one.
    let (mut pinged, mut unanswered, mut request) = (wall_clock(), 0_u32, [0_u8]);
    while !station.is_done.load(Relaxed) {
        match requests.read(&mut request).map_err(|error| error.kind()) {
            Ok(1..) if request == [ALIVE] => unanswered = 0,
            Ok(1..) => {
                // The mode is read during the exposure, so that it delays no trigger.
                let _held = station.trigger.lock();
                if let Err(why) = camera.execute(Command::SoftwareTrigger) {
                    station.send(&Message::Rejected(why), &[]);
                } else if let Err(why) = check_mode(camera, mode) {
                    // While the frame still waits.
                    station.end(Err(why));
                    break;
                }
            }
            Err(ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => {}
            Ok(0) | Err(_) => break,
        }
        // Also if the clock was set back.
        if !wall_clock().duration_since(pinged).is_ok_and(|since| since < station.ping_interval) {
            if station.ping_interval * unanswered >= station.silence_max {
                return Err(Failure::Device(
                    "it was released, since this member was frozen or overloaded for seconds".to_owned(),
                ));
            }
            camera.ping().map_err(silent)?;
            if !camera.is_controlled() {
                return Err(Failure::Device(
                    "it has restarted, or was cut off for seconds; check its cable and its power".to_owned(),
                ));
            }
            check_mode(camera, mode)?;
            station.send(&Message::Alive, &[]);
            (pinged, unanswered) = (wall_clock(), unanswered + 1);
        }
    }
    Ok(())
}

/// Fails if the camera has left the `mode` that it had after its setup. If it runs free more slowly than parts come,
/// each frame follows a trigger, and nothing else shows it.
fn check_mode(camera: &Camera, mode: Option<&str>) -> Result<(), Failure> {
    let Some(mode) = mode else { return Ok(()) };
    match camera.get(TRIGGER_MODE) {
        Ok(changed) if changed != mode => Err(Failure::Device(format!(
            "its {TRIGGER_MODE} has changed to {changed}, so it can send frames that no trigger asked for; if that \
             repeats, look for a program that writes to it, or update its firmware"
        ))),
        // A camera that does not respond fails its ping.
        Ok(_) | Err(_) => Ok(()),
    }
}

fn forward(stream: &Stream<'_>, layout: Layout, station: &Station<'_>) -> Result<(), Failure> {
    let (mut counter, mut misfits) = (FrameCounter::default(), 0);
    while !station.is_done.load(Relaxed) {
        stream
            .next(WAKE_INTERVAL, |buffer| forward_buffer(buffer, layout, &mut counter, &mut misfits, station))
            .transpose()?;
    }
    Ok(())
}

fn forward_buffer(
    buffer: Buffer<'_>,
    layout: Layout,
    counter: &mut FrameCounter,
    misfits: &mut u32,
    station: &Station<'_>,
) -> Result<(), Failure> {
    let completed = wall_clock();
    let image = match buffer {
        Buffer::Image(image) => Some(image),
        Buffer::Incomplete => None,
        Buffer::Other(kind) => {
            return Err(Failure::Device(format!(
                "it sends payloads of type {kind}, not images; turn off compression and multi-part"
            )));
        }
    };
    let announced = image.as_ref().map(|image| (image.size, image.format));
    let whole = image.filter(|image| {
        image.size == [layout.width, layout.height] && Format::numbered(image.format) == Some(layout.format)
    });
    match whole.and_then(|image| Some((layout.encode(image.data, image.padding)?, image))) {
        Some((file, image)) => {
            let header = FrameHeader {
                bytes: file.head.len() + file.rows.len(),
                arrived: UNIX_EPOCH + image.arrived,
                completed,
                timestamp: image.timestamp,
                lost: counter.complete(image.id),
            };
            *misfits = 0;
            drop(station.trigger.lock());
            station.send(&Message::Frame(header), &[&file.head, &file.rows]);
        }
        None => {
            if let Some(([width, height], format)) = announced {
                *misfits += 1;
                if *misfits == MISFITS_MAX {
                    return Err(Failure::Device(format!(
                        "its frames of {width} x {height} pixels in the format {format:#x} do not fit its own \
                         settings; set camera_region and camera_format, and turn off compression"
                    )));
                }
            }
            counter.incomplete();
            station.send(&Message::Incomplete, &[]);
        }
    }
    Ok(())
}

fn loss_remedy(camera: &Camera, socket_bytes: usize) -> String {
    if !camera.is_gige {
        return "use a USB 3 port of its own and a short cable, and raise usbcore.usbfs_memory_mb".to_owned();
    }
    let limit = fs::read_to_string("/proc/sys/net/core/rmem_max")
        .ok()
        .and_then(|text| text.trim().parse::<usize>().ok());
    let packets = camera.get("GevSCPSPacketSize").map(|size| format!(" of {size} bytes")).unwrap_or_default();
    let network =
        format!("check that the MTU of the card and the switch takes its packets{packets}, and its cable");
    if limit.is_some_and(|limit| limit < socket_bytes) {
        format!(
            "raise the socket buffer with `sysctl net.core.rmem_max={socket_bytes}` and restart; {network}"
        )
    } else {
        format!("the socket buffer is large enough, so {network}")
    }
}
