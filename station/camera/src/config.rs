//! The settings of a camera, and the source that they name.

use std::{fmt, ops::RangeInclusive, path::PathBuf, time::Duration};

use lineside_http::Url;

use crate::{genicam, redact};

/// Allowed values of `camera_timeout`. A camera with a wired trigger may be silent for a whole shift.
pub const TIMEOUTS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(24 * 3600);

/// Longest URL, in bytes: ffmpeg cuts longer ones.
const URL_BYTES_MAX: usize = 1000;

/// Where Linux puts video devices. No other path is accepted, or pushed settings could have ffmpeg open any file.
const DEVICE_PREFIXES: [&str; 3] = ["/dev/video", "/dev/v4l/by-id/", "/dev/v4l/by-path/"];

/// The keys of a station that begin with `camera`.
#[derive(Clone, PartialEq)]
pub struct CameraConfig {
    /// An HTTP, RTSP or GenICam URL, or a video device. It may hold a password: show it only through [`redact`].
    pub url: Option<String>,
    /// A program with its arguments, which writes images to its standard output.
    pub command: Vec<String>,
    /// The user for Basic or Digest authentication.
    pub user: Option<String>,
    /// The file with that user's password. It is read again for each connection.
    pub password_file: Option<PathBuf>,
    /// The CAs for HTTPS; `None` is the system's.
    pub ca_file: Option<PathBuf>,
    /// Time without an image after which the connection or the program is started again.
    pub timeout: Duration,
    /// Whether an image counts although it equals the one before.
    pub allow_frozen: bool,
    /// When the camera sends images.
    pub mode: CameraMode,
    /// A video device's width and height, such as `1920x1080`; `None` keeps what it has.
    pub size: Option<String>,
    /// A video device's format by ffmpeg's name, or a GenICam camera's by its own.
    pub format: Option<String>,
    /// The frames per second of a video device, or of a GenICam camera in free run.
    pub rate: Option<u32>,
    /// What starts a GenICam camera's exposure: `software`, which `None` means too, `free-run`, or an input.
    pub trigger: Option<String>,
    /// A GenICam camera's exposure time.
    pub exposure: Option<Duration>,
    /// A GenICam camera's gain.
    pub gain: Option<f64>,
    /// The left, top, right and bottom edge of what a GenICam camera sends.
    pub region: Option<[u32; 4]>,
    /// A GenICam camera's further features, each as `Name=Value`.
    pub features: Vec<String>,
}

/// When a camera sends images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CameraMode {
    /// All the time, or whenever it is asked.
    Continuous,
    /// Once for each part, on a trigger of its own.
    PerPart,
    /// The same, and each image triggers the station.
    Trigger,
}

/// What is wrong, and what to do about it.
pub(crate) type Problem = (String, &'static str);

pub(crate) enum Source<'a> {
    Web(Url),
    Rtsp(Url),
    Device(&'a str),
    /// With the camera's id, percent-encoded.
    Genicam(&'a str),
    Command(&'a str, &'a [String]),
}

impl Default for CameraConfig {
    fn default() -> Self {
        Self {
            url: None,
            command: Vec::new(),
            user: None,
            password_file: None,
            ca_file: None,
            // An RTSP stream begins at its next key frame, which takes up to 3 s.
            timeout: Duration::from_secs(5),
            allow_frozen: false,
            mode: CameraMode::Continuous,
            size: None,
            format: None,
            rate: None,
            trigger: None,
            exposure: None,
            gain: None,
            region: None,
            features: Vec::new(),
        }
    }
}

impl CameraConfig {
    /// Returns what is wrong with these settings and the remedy. Neither quotes the URL.
    #[must_use]
    pub fn problem(&self) -> Option<(String, &'static str)> {
        self.source().err()
    }

    /// Returns why a station with this camera cannot have a standby, and the remedy.
    ///
    /// A `genicam://` URL does not tell that it names a USB camera. That shows in the camera's health.
    #[must_use]
    pub fn standby_problem(&self) -> Option<(String, &'static str)> {
        let (why, remedy) = match self.source().ok()? {
            Source::Device(_) => (
                "a video device, such as a USB camera, is connected to only one machine",
                "use a network or GigE Vision camera, or remove standby",
            ),
            Source::Command(..) => (
                "a camera_command cannot be checked without taking the camera from the active member",
                "set camera to the camera's URL, or remove standby",
            ),
            _ if self.mode == CameraMode::Trigger => (
                "where the camera is the trigger, nothing counts the parts that pass during a takeover",
                "let the PLC trigger the station, without a trigger wire, or remove standby",
            ),
            Source::Web(_) | Source::Rtsp(_) | Source::Genicam(_) => return None,
        };
        Some((format!("standby is set, but {why}"), remedy))
    }

    /// Names the camera without any secret.
    #[must_use]
    pub fn description(&self) -> String {
        self.url.as_ref().or(self.command.first()).map(|text| redact(text)).unwrap_or_default()
    }

    /// Whether it is an HTTP snapshot or an MJPEG stream.
    #[must_use]
    pub fn is_http(&self) -> bool {
        matches!(self.source(), Ok(Source::Web(_)))
    }

    /// Whether it is an RTSP stream.
    #[must_use]
    pub fn is_rtsp(&self) -> bool {
        matches!(self.source(), Ok(Source::Rtsp(_)))
    }

    pub(crate) fn source(&self) -> Result<Source<'_>, Problem> {
        let source = match (&self.url, self.command.split_first()) {
            (Some(url), None) => parse(url)?,
            (None, Some((program, arguments))) => Source::Command(program, arguments),
            (Some(_), Some(_)) => {
                return Err(("camera and camera_command are both set".into(), "remove one"));
            }
            (None, None) => return Err(("no camera is set".into(), "set camera or camera_command")),
        };
        let url = match &source {
            Source::Web(url) | Source::Rtsp(url) => Some(url),
            Source::Device(_) | Source::Genicam(_) | Source::Command(..) => None,
        };
        let has_login = self.user.is_some() || self.password_file.is_some();
        let has_video_mode = self.size.is_some() || self.format.is_some() || self.rate.is_some();
        let (why, remedy) = if !TIMEOUTS.contains(&self.timeout) {
            ("camera_timeout is out of range", "use a duration from 100ms to 24h")
        } else if self.ca_file.is_some() && url.is_none_or(|url| url.scheme() != "https") {
            ("camera_ca_file is set without an https:// camera", "use https://, or remove camera_ca_file")
        } else if has_login && url.is_none() {
            ("this kind of camera has no login", "remove camera_user and camera_password_file")
        } else if has_login && url.is_some_and(|url| !url.username().is_empty() || url.password().is_some()) {
            ("the camera has two logins", "remove the one in the URL")
        } else if self.user.is_some() != self.password_file.is_some() {
            ("only one of camera_user and camera_password_file is set", "set both")
        } else if self.rate.is_some_and(|rate| !(1..=1000).contains(&rate)) {
            ("camera_rate is out of range", "use 1 to 1000 frames per second")
        } else if let Source::Genicam(_) = source {
            return genicam::problem(self).map_or(Ok(source), Err);
        } else if let Some(key) = self.genicam_key() {
            return Err((
                format!("{key} is for a genicam:// camera"),
                "remove it, and set it in the camera itself",
            ));
        } else if self.mode != CameraMode::Continuous && !matches!(source, Source::Command(..)) {
            (
                "camera_mode is set without a camera_command or a genicam:// camera",
                "remove it, or use one of these",
            )
        } else if has_video_mode && !matches!(source, Source::Device(_)) {
            (
                "camera_size, camera_format and camera_rate are for a video device",
                "set them in the camera itself",
            )
        } else if !self.size.as_deref().is_none_or(is_size) {
            ("camera_size is not a width and height", "write it like \"1920x1080\"")
        } else if !self.format.as_deref().is_none_or(is_format) {
            ("camera_format is not a format name", "use ffmpeg's, such as \"mjpeg\" or \"yuyv422\"")
        } else {
            return Ok(source);
        };
        Err((why.to_owned(), remedy))
    }

    /// The first key that is set of those which only a GenICam camera has.
    fn genicam_key(&self) -> Option<&'static str> {
        let keys = [
            ("camera_trigger", self.trigger.is_some()),
            ("camera_exposure", self.exposure.is_some()),
            ("camera_gain", self.gain.is_some()),
            ("camera_region", self.region.is_some()),
            ("camera_features", !self.features.is_empty()),
        ];
        keys.into_iter().find(|(_, is_set)| *is_set).map(|(key, _)| key)
    }
}

impl fmt::Debug for CameraConfig {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("CameraConfig").field(&self.description()).finish()
    }
}

fn is_size(text: &str) -> bool {
    let is_side = |side: &str| !side.starts_with('+') && side.parse::<u16>().is_ok_and(|side| side > 0);
    text.split_once('x').is_some_and(|(width, height)| is_side(width) && is_side(height))
}

fn is_format(text: &str) -> bool {
    (1..=32).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

fn parse(text: &str) -> Result<Source<'_>, Problem> {
    // The parser would drop a line break without a word, and `#` cuts a password short.
    if text.len() > URL_BYTES_MAX || !text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
        let why =
            format!("camera has a space, a '#', a character outside ASCII or over {URL_BYTES_MAX} bytes");
        return Err((why, "percent-encode such characters, or use camera_user and camera_password_file"));
    }
    match text.strip_prefix(genicam::SCHEME) {
        // Aravis would take any camera that it finds.
        Some("") => return Err(("genicam:// names no camera".into(), "paste a line of `lineside cameras`")),
        Some(id) => return Ok(Source::Genicam(id)),
        None => {}
    }
    let device = DEVICE_PREFIXES.iter().find_map(|prefix| text.strip_prefix(prefix));
    if device.is_some_and(|name| !name.is_empty() && !name.contains('/') && !name.starts_with('.')) {
        return Ok(Source::Device(text));
    }
    let url = Url::parse(text).ok().filter(|url| url.has_host() && text.contains("://"));
    match url {
        Some(url) if matches!(url.scheme(), "http" | "https") => Ok(Source::Web(url)),
        Some(url) if matches!(url.scheme(), "rtsp" | "rtsps") => Ok(Source::Rtsp(url)),
        _ => Err((
            "camera is neither an http://, https://, rtsp://, rtsps:// or genicam:// URL nor a device like /dev/video0"
                .into(),
            "correct it, or use camera_command for another source",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn camera(url: &str) -> CameraConfig {
        CameraConfig { url: Some(url.to_owned()), ..CameraConfig::default() }
    }

    #[test]
    fn only_listed_schemes_and_devices_are_accepted() {
        for url in ["http://cam/a.jpg", "rtsp://a:b@cam:554/1?x=1", "/dev/video0", "/dev/v4l/by-id/usb-1.2"] {
            assert_eq!(camera(url).problem(), None, "{url}");
        }
        let rejected =
            ["file:///a.jpg", "concat:a|b", "-i", "/dev/video0/../null", "/dev/v4l/by-id/..", "rtsp:a"];
        for url in rejected.into_iter().chain(["rtsp://cam/a\nfile b", "http:a:b@cam", ""]) {
            assert!(camera(url).problem().is_some(), "{url}");
        }
    }

    #[test]
    fn setting_without_effect_is_rejected_by_name() {
        let (user, file) = (Some("admin".to_owned()), Some(PathBuf::from("cam.key")));
        let login = |url| CameraConfig { user: user.clone(), password_file: file.clone(), ..camera(url) };
        assert_eq!(login("http://cam").problem(), None);
        for (config, word) in [
            (login("/dev/video0"), "no login"),
            (login("http://a:b@cam"), "two logins"),
            (CameraConfig { user: None, ..login("http://cam") }, "camera_user"),
            (CameraConfig { ca_file: file.clone(), ..camera("rtsps://cam") }, "camera_ca_file"),
            (CameraConfig { command: vec!["grab".into()], ..camera("http://cam") }, "both"),
            (CameraConfig { timeout: Duration::ZERO, ..camera("http://cam") }, "camera_timeout"),
            (CameraConfig { mode: CameraMode::PerPart, ..camera("http://cam") }, "camera_mode"),
            (CameraConfig { rate: Some(30), ..camera("rtsp://cam") }, "for a video device"),
            (CameraConfig { rate: Some(0), ..camera("/dev/video0") }, "camera_rate"),
            (CameraConfig { size: Some("hd".into()), ..camera("/dev/video0") }, "camera_size"),
            (CameraConfig { format: Some("-i".into()), ..camera("/dev/video0") }, "camera_format"),
            (CameraConfig::default(), "no camera"),
        ] {
            assert!(config.problem().unwrap().0.contains(word), "{word}");
        }
    }

    #[test]
    fn camera_that_cannot_fail_over_has_no_standby() {
        let wired = |mode| CameraConfig { trigger: Some("Line1".into()), mode, ..camera("genicam://7") };
        for config in
            [camera("http://cam"), camera("rtsp://cam"), camera("genicam://7"), wired(CameraMode::PerPart)]
        {
            assert_eq!((config.problem(), config.standby_problem()), (None, None));
        }
        for (config, word) in [
            (camera("/dev/video0"), "USB"),
            (CameraConfig { command: vec!["grab".into()], ..CameraConfig::default() }, "camera_command"),
            (wired(CameraMode::Trigger), "is the trigger"),
        ] {
            assert!(config.standby_problem().unwrap().0.contains(word), "{word}");
        }
    }

    #[test]
    fn password_is_never_shown() {
        for url in ["rtsp://a:hunter2@cam/1", "ftp://a:hunter2@cam", "http://cam/?pwd=hunter2"] {
            let config = camera(url);
            let shown = format!("{config:?} {:?}", config.problem());
            assert!(!shown.contains("hunter2"), "{shown}");
        }
    }
}
