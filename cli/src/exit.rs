//! A command's outcome: its exit code, and up to three lines about each error.

use std::{
    fmt::Display,
    io::{IsTerminal as _, Write as _},
};

use lineside_member::{FailureKind, MemberError, reasons};

use crate::{config::InvalidConfig, output};

/// The exit codes, the same for every command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Success.
    Ok,
    Failure,
    /// The command line is wrong; also what clap exits with.
    Usage,
    /// The cluster responds, but a member or a model is unhealthy.
    Degraded,
    /// No member could be reached.
    Unreachable,
    /// The configuration is wrong (`EX_CONFIG` of sysexits), so that a supervisor does not restart forever.
    Config,
}

impl Exit {
    /// Terminates the process with `_exit`. `exit` would run the destructors of ONNX Runtime's statics, and crash a
    /// thread that is still loading or running a model, as after a failed start or a second Ctrl-C.
    pub(crate) fn end_process(self) -> ! {
        lineside_node::remove_own_snapshots();
        // Stdout may be closed.
        let _closed = std::io::stdout().flush();
        signal_hook::low_level::exit(self.number().into())
    }

    /// Returns the numeric exit code.
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Failure => 1,
            Self::Usage => 2,
            Self::Degraded => 3,
            Self::Unreachable => 4,
            Self::Config => 78,
        }
    }
}

/// A command's failure: its exit code, and the messages for the user.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    messages: Vec<Message>,
}

#[derive(Debug)]
struct Message {
    what: String,
    why: String,
    remedy: String,
}

/// The result of a command.
pub(crate) type Outcome = Result<Exit, Failure>;

impl Failure {
    /// Creates a failure of three lines: what happened, why, and the remedy. Empty lines are omitted.
    pub(crate) fn new(exit: Exit, what: impl Display, why: impl Display, remedy: impl Display) -> Self {
        let message = Message { what: what.to_string(), why: why.to_string(), remedy: remedy.to_string() };
        Self { exit, messages: vec![message] }
    }

    /// Returns a successful exit without a message, for when stdout's reader has closed the pipe.
    pub(crate) const fn silent() -> Self {
        Self { exit: Exit::Ok, messages: Vec::new() }
    }

    /// Returns the first reason, or else what happened, for a command that continues despite this failure.
    pub(crate) fn why(&self) -> &str {
        self.messages
            .first()
            .map_or("", |message| if message.why.is_empty() { &message.what } else { &message.why })
    }

    /// Prepends a remedy to the first message's.
    pub(crate) fn with_first_remedy(mut self, remedy: &str) -> Self {
        if let Some(first) = self.messages.first_mut() {
            let more = std::mem::take(&mut first.remedy);
            first.remedy = if more.is_empty() { remedy.to_owned() } else { format!("{remedy} Else: {more}") };
        }
        self
    }

    /// Returns the messages, without colours.
    pub(crate) fn text(&self) -> String {
        self.render(false)
    }

    fn render(&self, colours: bool) -> String {
        let mut text = String::new();
        for Message { what, why, remedy } in &self.messages {
            let head = if colours { "\u{1b}[1;31merror:\u{1b}[0m" } else { "error:" };
            for (label, line) in [(head, what), ("  why:", why), ("  fix:", remedy)] {
                if !line.is_empty() {
                    text.push_str(&format!("{label} {}\n", line.trim_end()));
                }
            }
        }
        text
    }

    /// Writes the messages to stderr. A closed stderr is ignored.
    pub(crate) fn print(&self) {
        let stderr = std::io::stderr();
        let colours = output::colours(stderr.is_terminal());
        let _closed = stderr.lock().write_all(output::pasteable(self.render(colours)).as_bytes());
    }
}

impl From<InvalidConfig> for Failure {
    fn from(error: InvalidConfig) -> Self {
        // Invalid flags are a usage error, whichever settings they set.
        let usage = error.mistakes.iter().all(super::config::Mistake::is_of_a_flag);
        let messages = error.mistakes.iter().map(|mistake| Message {
            what: mistake.what(),
            why: mistake.why(),
            remedy: mistake.remedy(),
        });
        let exit = if usage { Exit::Usage } else { Exit::Config };
        Self { exit, messages: messages.collect() }
    }
}

/// The outermost error becomes what happened, and its causes become the reason.
impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        if let Some(io) = error.root_cause().downcast_ref::<std::io::Error>()
            && io.kind() == std::io::ErrorKind::BrokenPipe
        {
            return Self::silent();
        }
        let why = reasons(error.chain().skip(1));
        Self::new(Exit::Failure, &error, why, "")
    }
}

impl From<MemberError> for Failure {
    fn from(error: MemberError) -> Self {
        let exit = match error.kind {
            FailureKind::Failed => Exit::Failure,
            FailureKind::Config => Exit::Config,
            FailureKind::Unreachable => Exit::Unreachable,
        };
        Self::new(exit, error.what, indented(&error.why), indented(&error.remedy))
    }
}

impl From<lineside_teach_driver::Error> for Failure {
    fn from(error: lineside_teach_driver::Error) -> Self {
        Self::new(
            if error.is_usage { Exit::Usage } else { Exit::Failure },
            error.what,
            error.why,
            error.remedy,
        )
    }
}

/// Indents continuation lines, so that they align after a label such as `why:`.
pub(crate) fn indented(lines: &str) -> String {
    lines.replace('\n', "\n       ")
}

/// Converts an error into a [`Failure`], by adding an exit code, what happened and a remedy.
pub(crate) trait OrFail<T> {
    /// Maps the error to a failure whose reason is the error and its causes.
    fn or_fail(self, exit: Exit, what: impl Display, remedy: impl Display) -> Result<T, Failure>;
}

impl<T, E: Into<anyhow::Error>> OrFail<T> for Result<T, E> {
    fn or_fail(self, exit: Exit, what: impl Display, remedy: impl Display) -> Result<T, Failure> {
        self.map_err(|error| Failure::new(exit, what, reasons(error.into().chain()), remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_has_what_happened_a_reason_and_a_remedy() {
        let failure = Failure::new(Exit::Failure, "cannot bind", "the port is taken", "choose another");
        assert_eq!(failure.text(), "error: cannot bind\n  why: the port is taken\n  fix: choose another\n");
    }

    #[test]
    fn an_errors_causes_become_the_reason() {
        let error = anyhow::anyhow!("disk full").context("writing").context("cannot store the identity");
        assert_eq!(
            Failure::from(error).text(),
            "error: cannot store the identity\n  why: writing: disk full\n"
        );
    }

    #[test]
    fn a_cause_that_its_error_quotes_is_printed_once() {
        let result = Err::<(), _>(anyhow::anyhow!("disk full").context("cert.pem: disk full; free space"));
        let failure = result.or_fail(Exit::Failure, "cannot start", "").unwrap_err();
        assert_eq!(failure.text(), "error: cannot start\n  why: cert.pem: disk full; free space\n");
    }

    #[test]
    fn a_broken_pipe_is_not_a_failure() {
        let broken_pipe = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        let failure = Failure::from(anyhow::Error::from(broken_pipe).context("cannot print"));
        assert_eq!((failure.exit, failure.text()), (Exit::Ok, String::new()));
    }

    #[test]
    fn an_invalid_flag_is_a_usage_error_and_an_invalid_variable_is_a_config_error() {
        use crate::config::{Flag, Settings, Sources};
        let flags = vec![Flag { key: "gateway.burst", flag: "--burst", value: "0".into() }];
        let flag_error = Settings::load(&Sources { flags, ..Sources::default() }).unwrap_err();
        assert_eq!(Failure::from(flag_error).exit, Exit::Usage);
        let environment = vec![("LINESIDE__GATEWAY__BURST".into(), "0".into())];
        let variable_error = Settings::load(&Sources { environment, ..Sources::default() }).unwrap_err();
        assert_eq!(Failure::from(variable_error).exit, Exit::Config);
    }
}
