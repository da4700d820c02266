//! One caller beside a script on all cores. The scripts are Python, so `peers/latency.py` measures it.

use std::{fs, path::Path, process::Command};

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

use crate::compare::Spread;

/// What `peers/latency --json` writes.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Latency {
    pub(crate) rows: Vec<Row>,
    pub(crate) pings: Vec<Ping>,
}

/// Lineside's time relative to a peer's.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Row {
    pub(crate) case: String,
    pub(crate) peer: String,
    pub(crate) time: Spread,
    pub(crate) lineside_ms: f64,
    pub(crate) peer_ms: f64,
    /// The most that `time` is to be, or `None` for a figure that is only stated.
    pub(crate) target: Option<f64>,
}

/// `lineside ping` beside callers of ResNet-50.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Ping {
    pub(crate) callers: usize,
    pub(crate) p99_ms: Spread,
}

/// Measures and prints every case.
pub(crate) fn measure(binary: &Path, library: &Path, pairs: usize) -> anyhow::Result<Latency> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers/latency");
    let json = tempfile::NamedTempFile::new()?;
    let mut command = Command::new(&script);
    command.arg("--lineside").arg(binary).arg("--onnxruntime").arg(library);
    command.args(["--pairs", &pairs.to_string(), "--json"]).arg(json.path());
    let status = command.status().with_context(|| format!("cannot run {}", script.display()))?;
    ensure!(status.success(), "{} failed ({status}): see its message above", script.display());
    Ok(serde_json::from_slice(&fs::read(json.path())?)?)
}
