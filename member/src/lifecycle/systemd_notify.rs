//! Notifies systemd of this member's state: `Type=notify` and the watchdog (`sd_notify(3)`).
//!
//! Notifications are datagrams to `NOTIFY_SOCKET`. If that is unset, nothing is sent.

use std::{
    ffi::OsStr,
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            ffi::OsStrExt as _,
            net::{SocketAddr, UnixDatagram},
        },
    },
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use lineside_wire::display::excerpt;
use rustix::time::{ClockId, clock_gettime};

/// Maximum length of the status, so that `systemctl status` shows it on one line.
const STATUS_CHARS_MAX: usize = 200;

/// The socket of the supervisor that started this process, if there is one.
#[derive(Debug, Default)]
pub struct SystemdNotifier {
    to: Option<(UnixDatagram, SocketAddr)>,
    /// The watchdog timeout, if enabled.
    watchdog: Option<Duration>,
    /// Whether `READY=1` was sent. Until then, a reload must not send it.
    is_ready: AtomicBool,
}

/// The variables of `sd_notify(3)` and `sd_watchdog_enabled(3)`.
struct NotifyEnvironment<'a> {
    socket: Option<&'a OsStr>,
    watchdog_us: Option<&'a OsStr>,
    /// The process that must send keep-alives. If unset, any process does.
    watchdog_pid: Option<&'a OsStr>,
}

impl SystemdNotifier {
    /// Reads the environment. An address that cannot be used is logged, and nothing is sent.
    pub fn from_environment() -> Self {
        let [socket, watchdog_us, watchdog_pid] =
            ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"].map(std::env::var_os);
        let environment = NotifyEnvironment {
            socket: socket.as_deref(),
            watchdog_us: watchdog_us.as_deref(),
            watchdog_pid: watchdog_pid.as_deref(),
        };
        Self::of(&environment, std::process::id()).unwrap_or_else(|error| {
            tracing::warn!(%error, "NOTIFY_SOCKET cannot be used: the supervisor gets no notifications");
            Self::default()
        })
    }

    fn of(environment: &NotifyEnvironment<'_>, pid: u32) -> io::Result<Self> {
        let Some(socket) = environment.socket.filter(|socket| !socket.is_empty()) else {
            return Ok(Self::default());
        };
        let address = match socket.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            [b'/', ..] => SocketAddr::from_pathname(socket)?,
            _ => {
                return Err(io::Error::new(
                    io::ErrorKind::Unsupported,
                    "neither a path nor an abstract name",
                ));
            }
        };
        let from = UnixDatagram::unbound()?;
        // A supervisor that stops reading must not block the network thread. The watchdog resends lost messages. The
        // `sd-notify` crate would block, and does not support abstract sockets.
        from.set_nonblocking(true)?;
        let number = |text: Option<&OsStr>| text.and_then(OsStr::to_str)?.parse::<u64>().ok();
        let is_ours =
            environment.watchdog_pid.is_none() || number(environment.watchdog_pid) == Some(u64::from(pid));
        let watchdog =
            number(environment.watchdog_us).filter(|us| is_ours && *us > 0).map(Duration::from_micros);
        Ok(Self { to: Some((from, address)), watchdog, is_ready: AtomicBool::new(false) })
    }

    #[cfg(test)]
    const fn is_enabled(&self) -> bool {
        self.to.is_some()
    }

    /// Returns the watchdog timeout, if enabled.
    pub(crate) const fn watchdog(&self) -> Option<Duration> {
        self.watchdog
    }

    /// Reports that the member is up, and that each model has loaded or failed. Returns false if sending fails.
    pub(crate) fn ready(&self) -> bool {
        let sent = self.send("READY=1");
        self.is_ready.fetch_or(sent, Ordering::Relaxed);
        sent
    }

    /// Reports that a reload has finished, successfully or not.
    pub(crate) fn reloaded(&self) {
        if self.is_ready.load(Ordering::Relaxed) {
            self.ready();
        }
    }

    /// Reports a reload in progress, until [`Self::reloaded`]. The timestamp lets systemd match it to its request.
    pub(crate) fn reloading(&self) {
        if !self.is_ready.load(Ordering::Relaxed) {
            return;
        }
        let now = clock_gettime(ClockId::Monotonic);
        let us = now.tv_sec.saturating_mul(1_000_000).saturating_add(now.tv_nsec / 1_000);
        self.send(&format!("RELOADING=1\nMONOTONIC_USEC={us}"));
    }

    /// Reports a shutdown that takes at most `timeout`.
    pub(crate) fn stopping(&self, timeout: Duration) {
        let extend = timeout.as_micros();
        self.send(&format!(
            "STOPPING=1\nSTATUS=Draining: running requests finish\nEXTEND_TIMEOUT_USEC={extend}"
        ));
    }

    /// Extends the startup timeout by `extension`.
    pub(crate) fn starting(&self, extension: Duration) {
        self.send(&format!("EXTEND_TIMEOUT_USEC={}", extension.as_micros()));
    }

    /// Sends a keep-alive to the watchdog.
    pub(crate) fn alive(&self) {
        self.send("WATCHDOG=1");
    }

    /// Sets the human-readable status line.
    pub(crate) fn status(&self, text: &str) {
        let line = excerpt(text, STATUS_CHARS_MAX);
        self.send(&format!("STATUS={line}"));
    }

    fn send(&self, lines: &str) -> bool {
        let Some((from, to)) = &self.to else { return true };
        match from.send_to_addr(lines.as_bytes(), to) {
            Ok(_) => true,
            Err(error) => {
                tracing::debug!(%error, lines, "cannot notify the supervisor");
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment<'a>(
        socket: &'a str,
        watchdog_us: Option<&'a str>,
        pid: Option<&'a str>,
    ) -> NotifyEnvironment<'a> {
        NotifyEnvironment {
            socket: Some(OsStr::new(socket)),
            watchdog_us: watchdog_us.map(OsStr::new),
            watchdog_pid: pid.map(OsStr::new),
        }
    }

    fn receive(socket: &UnixDatagram) -> String {
        let mut bytes = [0; 512];
        let length = socket.recv(&mut bytes).expect("it was sent");
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    }

    #[test]
    fn a_supervisor_hears_by_a_path_and_by_an_abstract_name() {
        let home = tempfile::tempdir().expect("a directory");
        let path = home.path().join("notify");
        let by_path = UnixDatagram::bind(&path).expect("free");
        let name = format!("lineside-notify-{}", std::process::id());
        let abstracted = SocketAddr::from_abstract_name(&name).expect("short");
        let by_name = UnixDatagram::bind_addr(&abstracted).expect("free");
        for (socket, at) in [(&by_path, path.display().to_string()), (&by_name, format!("@{name}"))] {
            let systemd = SystemdNotifier::of(&environment(&at, None, None), 7).expect("an address");
            systemd.reloading();
            systemd.reloaded();
            assert!(systemd.is_enabled() && systemd.ready(), "and this is the first that is heard");
            assert_eq!(receive(socket), "READY=1");
            systemd.reloading();
            let reloading = receive(socket);
            let time = reloading.strip_prefix("RELOADING=1\nMONOTONIC_USEC=").expect("with its time");
            assert!(time.parse::<u64>().is_ok_and(|us| us > 0));
            systemd.reloaded();
            assert_eq!(receive(socket), "READY=1");
            systemd.status("two\nlines");
            assert_eq!(receive(socket), "STATUS=twolines");
            systemd.stopping(Duration::from_secs(40));
            assert!(receive(socket).contains("STOPPING=1\n"));
            systemd.alive();
            assert_eq!(receive(socket), "WATCHDOG=1");
        }
    }

    #[test]
    fn nobody_listens_where_nobody_is_named() {
        let none =
            NotifyEnvironment { socket: None, watchdog_us: Some(OsStr::new("3000000")), watchdog_pid: None };
        let systemd = SystemdNotifier::of(&none, 7).expect("nothing wrong");
        assert!(!systemd.is_enabled() && systemd.ready() && systemd.watchdog().is_none());
        assert!(!SystemdNotifier::of(&environment("", None, None), 7).expect("nothing wrong").is_enabled());
        assert!(SystemdNotifier::of(&environment("vsock:2:9", None, None), 7).is_err());
        let gone = SystemdNotifier::of(&environment("/no/such/socket", None, None), 7).expect("an address");
        assert!(!gone.ready(), "and is told again");
    }

    #[test]
    fn keep_alives_are_sent_by_the_process_that_is_meant() {
        let timeout =
            |us, pid| SystemdNotifier::of(&environment("/x", us, pid), 7).expect("an address").watchdog();
        assert_eq!(timeout(Some("10000000"), None), Some(Duration::from_secs(10)));
        assert_eq!(timeout(Some("10000000"), Some("7")), Some(Duration::from_secs(10)));
        for (us, pid) in [(Some("10000000"), Some("8")), (Some("0"), None), (Some("x"), None), (None, None)] {
            assert_eq!(timeout(us, pid), None, "{us:?} {pid:?}");
        }
    }
}
