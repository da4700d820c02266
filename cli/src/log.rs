//! Logging for all crates, to stderr: by default human-readable on a terminal, and JSON otherwise.

mod buffer;

use std::{
    io::{self, IsTerminal as _, Write},
    sync::{
        Arc, LazyLock, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use lineside_gateway::LogControl;
use lineside_member::log_buffer::LogBuffer;
use lineside_wire::logs::LogLevel;
use parking_lot::Mutex;
use tracing::Level;
use tracing_subscriber::{
    EnvFilter, Registry, fmt::writer::MakeWriterExt as _, layer::SubscriberExt as _, reload,
    util::SubscriberInitExt as _,
};

use crate::{
    config::{Config, Log, LogFormat, is_level},
    output,
};

/// The control of this process's log. It is global, like stderr.
static LOG: OnceLock<Arc<Control>> = OnceLock::new();

/// The lines for `lineside logs`. They are stored only if this process runs a member.
pub(crate) static BUFFER: LazyLock<LogBuffer> = LazyLock::new(LogBuffer::default);

/// Whether stderr gets only warnings and errors.
static IS_QUIET: AtomicBool = AtomicBool::new(false);

/// Stores how a member's process ends.
pub(crate) fn close(level: LogLevel, why: &str) {
    BUFFER.close(level, &buffer::without_secrets(why));
}

/// Starts logging for this process. A second call changes nothing.
pub(crate) fn start(log: &Log) {
    // The level was checked with the rest of the configuration.
    let filter = filter(&log.level).unwrap_or_else(|_| EnvFilter::new("info"));
    let (filter, handle) = reload::Layer::new(filter);
    let terminal = io::stderr().is_terminal();
    let human = match log.format {
        LogFormat::Auto => terminal,
        LogFormat::Human => true,
        LogFormat::Json => false,
    };
    let stderr =
        (|| Lossy(io::stderr())).with_filter(|line| !IS_QUIET.load(Relaxed) || *line.level() <= Level::WARN);
    let lines = tracing_subscriber::fmt::layer().with_writer(stderr);
    let all = tracing_subscriber::registry().with(filter).with(buffer::BufferLayer(BUFFER.clone()));
    let started = if human {
        all.with(lines.with_ansi(output::colours(terminal)).with_target(false)).try_init()
    } else {
        all.with(lines.json().flatten_event(true).with_current_span(true).with_span_list(false)).try_init()
    };
    if started.is_ok() {
        let control = Control { filter: handle, level: Mutex::new(log.level.clone()) };
        drop(LOG.set(Arc::new(control)));
    }
}

/// Builds the filter for these directives, and silences noisy libraries. `notify` logs each removed directory at
/// `info`, and the RabbitMQ and Kafka clients log each lost connection; the node and `brokers` report what those events
/// mean. `quinn_udp` warns of each probe of an unroutable address, such as one behind NAT.
fn filter(directives: &str) -> Result<EnvFilter, tracing_subscriber::filter::ParseError> {
    EnvFilter::try_new(format!("notify=error,quinn_udp=error,lapin=off,krafka=off,{directives}"))
}

/// Prints only warnings and errors until the startup banner, so that routine lines do not bury its instructions. Applies
/// only on a terminal, and at the default level.
pub(crate) fn suppress_until_banner(log: &Log) {
    IS_QUIET.store(log.level == Config::default().log.level && io::stderr().is_terminal(), Relaxed);
}

/// Ends [`suppress_until_banner`].
pub(crate) fn resume() {
    IS_QUIET.store(false, Relaxed);
}

/// Returns the control of this process's log, once logging has started.
pub(crate) fn control() -> Option<Arc<Control>> {
    LOG.get().cloned()
}

/// Changes what is logged while the process runs.
pub(crate) struct Control {
    filter: reload::Handle<EnvFilter, Registry>,
    level: Mutex<String>,
}

impl LogControl for Control {
    fn level(&self) -> String {
        self.level.lock().clone()
    }

    fn set_level(&self, directives: &str) -> Result<(), String> {
        let directives = directives.trim();
        if !is_level(directives) {
            return Err("expected error, warn, info, debug or trace, or directives such as \
                        \"info,lineside_mesh=debug\""
                .to_owned());
        }
        let filter = filter(directives).map_err(|error| error.to_string())?;
        let mut level = self.level.lock();
        self.filter.reload(filter).map_err(|error| error.to_string())?;
        let before = std::mem::replace(&mut *level, directives.to_owned());
        drop(level);
        tracing::info!(before, now = directives, "the log level was changed");
        Ok(())
    }
}

/// A writer that discards write errors, and the lines with them. The subscriber would report an error on the same
/// stderr, which panics, so a member would exit because its log's reader did.
struct Lossy<W>(W);

impl<W: Write> Write for Lossy<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(self.0.write(bytes).unwrap_or(bytes.len()))
    }

    fn flush(&mut self) -> io::Result<()> {
        let _closed = self.0.flush();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pipe whose reader has closed it.
    struct Closed;

    impl Write for Closed {
        fn write(&mut self, _bytes: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Err(io::ErrorKind::BrokenPipe.into())
        }
    }

    #[test]
    fn a_closed_pipe_loses_log_lines_without_an_error() {
        let mut log = Lossy(Closed);
        assert!(log.write_all(b"a line").is_ok() && log.flush().is_ok());
    }

    #[test]
    fn valid_directives_are_applied_and_invalid_ones_change_nothing() {
        let (filter, handle) = reload::Layer::new(EnvFilter::new("info"));
        let log = Control { filter: handle, level: Mutex::new("info".to_owned()) };
        let subscriber = Registry::default().with(filter);
        let level = || tracing::subscriber::with_default(Registry::default(), || log.level());
        log.set_level("warn,lineside_mesh=debug").expect("they are directives");
        assert_eq!(level(), "warn,lineside_mesh=debug");
        for wrong in ["loud", "", "lineside_mesh=loud", "info,,"] {
            assert!(log.set_level(wrong).is_err(), "{wrong:?}");
        }
        assert_eq!(level(), "warn,lineside_mesh=debug");
        drop(subscriber);
        // Without a subscriber, changing the level fails.
        assert!(log.set_level("info").is_err());
    }
}
