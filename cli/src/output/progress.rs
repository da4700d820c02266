//! What happens now, on stderr: one line that changes on a terminal, a line per stage otherwise.

use std::{
    fmt::Display,
    io::{self, IsTerminal as _, Write as _},
};

use tokio::time::Instant;

use super::{colours, note, note_if_unoptimised};

/// Writes stages with the time since the first one.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Progress {
    started: Instant,
    terminal: bool,
    colours: bool,
    quiet: bool,
    /// Whether counts are written as lines of JSON.
    for_program: bool,
    unfinished: bool,
}

impl Progress {
    /// A progress that starts now. A quiet one writes nothing.
    pub(crate) fn start(quiet: bool) -> Self {
        let terminal = io::stderr().is_terminal();
        Self {
            started: Instant::now(),
            terminal,
            colours: colours(terminal),
            quiet,
            for_program: false,
            unfinished: false,
        }
    }

    /// A progress that writes only its counts, for the parent process.
    pub(crate) fn for_program() -> Self {
        let mut progress = Self::start(true);
        progress.for_program = true;
        progress
    }

    /// How far a step is that has a known amount of work.
    pub(crate) fn count(&mut self, step: &str, done: usize, total: usize) {
        if self.for_program {
            note(serde_json::json!({"step": step, "done": done, "total": total}));
        } else if done > 0 {
            self.step(format_args!("{step}: {done} of {total}"));
        }
    }

    /// Something was done, or begins; stays on the screen.
    pub(crate) fn stage(&mut self, text: impl Display) {
        self.wipe();
        let elapsed = self.started.elapsed().as_secs_f64();
        let (dim, plain) = if self.colours { ("\u{1b}[2m", "\u{1b}[0m") } else { ("", "") };
        self.write(format_args!("{dim}{elapsed:6.1}s{plain}  {text}\n"));
        if !self.quiet {
            note_if_unoptimised();
        }
    }

    /// How far something is; replaced by the next one. Only on a terminal.
    pub(crate) fn step(&mut self, text: impl Display) {
        if self.terminal {
            self.wipe();
            let elapsed = self.started.elapsed().as_secs_f64();
            self.write(format_args!("{elapsed:6.1}s  {text}"));
            self.unfinished = true;
        }
    }

    fn wipe(&mut self) {
        if self.unfinished {
            self.write(format_args!("\r\u{1b}[2K"));
            self.unfinished = false;
        }
    }

    fn write(&self, text: std::fmt::Arguments<'_>) {
        if !self.quiet {
            let mut stderr = io::stderr().lock();
            let _closed = stderr.write_fmt(text).and_then(|()| stderr.flush());
        }
    }
}

impl lineside_teach_engine::ProgressSink for Progress {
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
        self.wipe();
    }
}
