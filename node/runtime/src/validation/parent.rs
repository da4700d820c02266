//! The node's side: starts the process, waits for it, and ends it when its time is over.

use std::{io::Write as _, process::Stdio};

use tracing::debug;

use super::{LINE_BYTES_MAX, ValidationConfig, ValidationReport, ValidationRequest, messages};
use crate::subprocess::{OutputLimit, Subprocess, hear, last_words, listen};

/// Carries an order out.
///
/// # Errors
/// There is no finding, in words for the person who put the model there.
pub(super) fn run(config: &ValidationConfig, order: &ValidationRequest) -> Result<ValidationReport, String> {
    let not_run = |error: std::io::Error| messages::not_run(&error.to_string());
    let mut line = serde_json::to_vec(order).map_err(|error| messages::not_run(&error.to_string()))?;
    line.push(b'\n');
    if line.len() > LINE_BYTES_MAX {
        return Err(messages::not_run("its paths are too long"));
    }
    let process = Subprocess::start(&config.program, &config.arguments, Stdio::piped(), Stdio::piped());
    let mut process = process.map_err(|error| {
        messages::not_run(&format!("the program {} cannot be started: {error}", config.program.display()))
    })?;
    let found = process.0.stdout.take().map(|output| listen(output, OutputLimit::First(LINE_BYTES_MAX)));
    let found = found.transpose().map_err(not_run)?;
    let said = process.words().map_err(not_run)?;
    if let Some(mut input) = process.0.stdin.take() {
        // The order fits the pipe, so this waits for nobody. One that is gone has its reason on the other pipe.
        let _ = input.write_all(&line);
    }
    let ended = process.end_within(config.time_max).map_err(not_run)?;
    let found = found.as_ref().map(hear).unwrap_or_default();
    let said = said.hear();
    if !said.is_empty() {
        debug!(said, "a trial");
    }
    let Some(status) = ended else { return Err(messages::too_long(config.time_max)) };
    // Libraries may write there too, before and after it.
    let finding = found.lines().rev().find_map(|line| serde_json::from_str(line).ok());
    match finding {
        Some(finding) if status.success() => Ok(finding),
        _ => Err(messages::ended(status, &last_words(&said), config.memory_max, config.time_max)),
    }
}
