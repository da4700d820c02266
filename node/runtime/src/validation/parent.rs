//! The node's side of a validation run: starts the child, waits for it, and kills it on timeout.

use std::{io::Write as _, process::Stdio};

use lineside_node_repository::LoadError;
use tracing::debug;

use super::{LINE_BYTES_MAX, ValidationConfig, ValidationReport, ValidationRequest, messages};
use crate::subprocess::{OutputLimit, Subprocess, hear, last_words, listen};

/// Runs a request in a child process, and returns its report.
///
/// # Errors
/// The child produced no report. The message is for the user who deployed the model.
pub(super) fn run(
    config: &ValidationConfig,
    request: &ValidationRequest,
) -> Result<ValidationReport, LoadError> {
    let not_run = |error: std::io::Error| LoadError::Validation(messages::not_run(&error.to_string()));
    let mut line = serde_json::to_vec(request)
        .map_err(|error| LoadError::Validation(messages::not_run(&error.to_string())))?;
    line.push(b'\n');
    if line.len() > LINE_BYTES_MAX {
        return Err(LoadError::Validation(messages::not_run("its paths are too long")));
    }
    let process = Subprocess::start(&config.program, &config.arguments, Stdio::piped(), Stdio::piped());
    let mut process = process.map_err(|error| {
        LoadError::Validation(messages::not_run(&format!(
            "the program {} cannot be started: {error}",
            config.program.display()
        )))
    })?;
    let stdout = process.0.stdout.take().map(|output| listen(output, OutputLimit::First(LINE_BYTES_MAX)));
    let stdout = stdout.transpose().map_err(not_run)?;
    let log = process.words().map_err(not_run)?;
    if let Some(mut input) = process.0.stdin.take() {
        // The request fits in the pipe, so this does not block. If the child has exited, its stderr has the reason.
        let _ = input.write_all(&line);
    }
    let status = process.end_within(config.time_max).map_err(not_run)?;
    let stdout = stdout.as_ref().map(hear).unwrap_or_default();
    let log = log.hear();
    if !log.is_empty() {
        debug!(said = log, "a trial");
    }
    let Some(status) = status else {
        return Err(LoadError::Validation(messages::timed_out(config.time_max)));
    };
    // Libraries may also write to stdout, before and after the report.
    let report = stdout.lines().rev().find_map(|line| serde_json::from_str(line).ok());
    match report {
        Some(report) if status.success() => Ok(report),
        _ => Err(LoadError::Validation(messages::abnormal_exit(
            status,
            &last_words(&log),
            config.memory_max,
            config.time_max,
        ))),
    }
}
