//! Progress on stderr: a line per stage and, on a terminal, a status line that is updated in place.

use std::{
    fmt::Display,
    io::{self, IsTerminal as _, Write as _},
};

use tokio::time::Instant;

use super::{colours, note, note_if_unoptimised};

/// Writes stages and steps, each with the elapsed time.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Progress {
    started: Instant,
    terminal: bool,
    colours: bool,
    quiet: bool,
    /// Whether counts are written as lines of JSON.
    for_program: bool,
    has_status_line: bool,
}

impl Progress {
    /// Starts the clock. If `quiet`, nothing is written.
    pub(crate) fn start(quiet: bool) -> Self {
        let terminal = io::stderr().is_terminal();
        Self {
            started: Instant::now(),
            terminal,
            colours: colours(terminal),
            quiet,
            for_program: false,
            has_status_line: false,
        }
    }

    /// Returns a progress that writes only its counts, as JSON for the parent process.
    pub(crate) fn for_program() -> Self {
        let mut progress = Self::start(true);
        progress.for_program = true;
        progress
    }

    /// Reports the progress of a step with a known amount of work.
    pub(crate) fn count(&mut self, step: &str, done: usize, total: usize) {
        if self.for_program {
            note(serde_json::json!({"step": step, "done": done, "total": total}));
        } else if done > 0 {
            self.step(format_args!("{step}: {done} of {total}"));
        }
    }

    /// Writes a permanent line: something has finished, or begins.
    pub(crate) fn stage(&mut self, text: impl Display) {
        self.clear_status_line();
        let elapsed = self.started.elapsed().as_secs_f64();
        let (dim, plain) = if self.colours { ("\u{1b}[2m", "\u{1b}[0m") } else { ("", "") };
        self.write(format_args!("{dim}{elapsed:6.1}s{plain}  {text}\n"));
        if !self.quiet {
            note_if_unoptimised();
        }
    }

    /// Writes the status line, which the next output replaces. Only on a terminal.
    pub(crate) fn step(&mut self, text: impl Display) {
        if self.terminal {
            self.clear_status_line();
            let elapsed = self.started.elapsed().as_secs_f64();
            self.write(format_args!("{elapsed:6.1}s  {text}"));
            self.has_status_line = true;
        }
    }

    fn clear_status_line(&mut self) {
        if self.has_status_line {
            self.write(format_args!("\r\u{1b}[2K"));
            self.has_status_line = false;
        }
    }

    fn write(&self, text: std::fmt::Arguments<'_>) {
        if !self.quiet {
            let mut stderr = io::stderr().lock();
            let _closed = stderr.write_fmt(text).and_then(|()| stderr.flush());
        }
    }
}

impl lineside_teach_driver::ProgressSink for Progress {
    fn count(&mut self, step: &str, done: usize, total: usize) {
        Self::count(self, step, done, total);
    }

    fn stage(&mut self, text: &str) {
        Self::stage(self, text);
    }

    fn step(&mut self, text: &str) {
        Self::step(self, text);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear_status_line();
    }
}
