//! The validation run of a schema: its first compilation, in a separate process.
//!
//! ```text
//!   SchemaValidator ── vocabulary, grammar ──> child: sets limits, compiles ── memory use, or error ──> compiled here
//! ```
//!
//! llguidance copies the parts of a schema that it merges, so two kilobytes can expand to gigabytes. It limits its time
//! but not its memory, and estimating that is no cheaper than compiling. A grammar that compiles in a limited process
//! is safe to compile in this one.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Seek as _, Write},
    os::unix::process::ExitStatusExt as _,
    path::PathBuf,
    process::{ExitStatus, Stdio},
    thread,
    time::Duration,
};

use lineside_node_runtime::{
    backend::guarded,
    memory::resident_bytes,
    subprocess::{OutputLimit, Subprocess, hear, limit_itself, listen},
};
use lineside_wire::{Fault, FaultCode};
use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::{Signal, set_parent_process_death_signal},
};

use super::{STACK_BYTES, build_constraint, parser_factory, too_complex, vocabulary::Vocabulary};

/// The memory limit for compiling a schema, in bytes, and the CPU time limit.
const MEMORY_MAX: u64 = 128 << 20;
const TIME_MAX: Duration = Duration::from_secs(2);

/// The wall-clock timeout, which is longer because the CPUs may have other work.
const WAIT_MAX: Duration = Duration::from_secs(6);

/// The prefix of a request to validate a grammar. Requests to validate a model are JSON.
pub const MARK: &[u8] = b"grammar ";

/// The size limit of the child's report, which is a number or an error message.
const REPORT_BYTES_MAX: usize = 4 << 10;

/// Compiles schemas that may need much memory in a child process, which may safely run out of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaValidator {
    /// The program that runs [`prepare_grammar`](crate::prepare_grammar): usually this one.
    pub program: PathBuf,
    /// The program's arguments.
    pub arguments: Vec<OsString>,
}

/// The child's report: the bytes of memory that the compiled grammar retains, or an error message.
type Report = Result<u64, String>;

impl SchemaValidator {
    /// Compiles a grammar for a vocabulary of `vocabulary` tokens, and returns the bytes of memory that it retains.
    ///
    /// # Errors
    /// The grammar is invalid or exceeds a limit. The message is for the caller.
    pub(super) fn prepare(&self, grammar: &str, vocabulary: usize) -> Result<u64, Fault> {
        let (status, stdout) = self.run(grammar, vocabulary).map_err(|error| {
            let text = format!("no process can be started to prepare the schema: {error}");
            Fault::new(FaultCode::Busy, text).retry_after_ms(1000)
        })?;
        let report = stdout.lines().rev().find_map(|line| serde_json::from_str::<Report>(line).ok());
        let Some(status) = status else {
            let text = "this machine is too busy to prepare the schema now";
            return Err(Fault::new(FaultCode::Busy, text).retry_after_ms(1000));
        };
        let is_out_of_time = status.signal() == Some(Signal::XCPU.as_raw());
        match report {
            Some(report) if status.success() => {
                report.map_err(|message| Fault::new(FaultCode::InvalidParams, message))
            }
            _ if is_out_of_time => Err(too_complex(&format!("preparing it takes longer than {TIME_MAX:?}"))),
            _ => Err(too_complex(&format!("preparing it takes more than {} MiB", MEMORY_MAX >> 20))),
        }
    }

    /// Runs the child. Returns its exit status, unless it timed out, and its stdout.
    fn run(&self, grammar: &str, vocabulary: usize) -> io::Result<(Option<ExitStatus>, String)> {
        // Use an in-memory file, since a pipe would have to be filled while the child reads it.
        let mut request = File::from(memfd_create("lineside-schema", MemfdFlags::CLOEXEC)?);
        request.write_all(MARK)?;
        write!(request, "{vocabulary}\n{grammar}")?;
        request.rewind()?;
        let mut process =
            Subprocess::start(&self.program, &self.arguments, Stdio::from(request), Stdio::piped())?;
        let stdout = process.0.stdout.take();
        let stdout = stdout.map(|output| listen(output, OutputLimit::Last(REPORT_BYTES_MAX))).transpose()?;
        // The child's stderr is unused, but must be drained.
        let _stderr = process.words()?;
        let status = process.end_within(WAIT_MAX)?;
        Ok((status, stdout.as_ref().map(hear).unwrap_or_default()))
    }
}

/// The child process's entry point. `request` is its input after [`MARK`].
pub fn child(request: &[u8], mut output: impl Write) -> io::Result<()> {
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
    let request = String::from_utf8_lossy(request);
    let (vocabulary, grammar) = request.split_once('\n').ok_or(io::ErrorKind::InvalidData)?;
    let vocabulary = vocabulary.parse().map_err(io::Error::other)?;
    let report: Report = thread::scope(|scope| {
        let body =
            || guarded(|| measure(grammar.to_owned(), vocabulary)).unwrap_or_else(|why| Err(why.to_string()));
        let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, body)?;
        thread.join().map_err(|_| io::Error::other("its thread ended"))
    })?;
    output.write_all(b"\n")?;
    serde_json::to_writer(&mut output, &report)?;
    output.write_all(b"\n")?;
    output.flush()
}

/// Compiles a grammar within the limits, and measures the memory that it retains. That does not depend on the tokens'
/// contents.
fn measure(grammar: String, vocabulary: u32) -> Report {
    let factory = parser_factory(Vocabulary::of_bytes(vocabulary))?;
    limit_itself(TIME_MAX, 1, Some(MEMORY_MAX)).map_err(|error| error.to_string())?;
    let before = resident_bytes();
    let constraint = build_constraint(&factory, grammar, &[]).map_err(|fault| fault.message)?;
    let retained = before.zip(resident_bytes()).map_or(0, |(before, after)| after.saturating_sub(before));
    drop(constraint);
    Ok(retained)
}
