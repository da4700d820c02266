//! Members as processes of the real binary.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use lineside_lab::{Process, command};
use lineside_member::AddressFile;

/// Longest wait for a cluster to answer.
pub(crate) const UP_WITHIN: Duration = Duration::from_secs(20);

/// The `lineside` binary: as named, else beside the benchmark.
pub(crate) fn binary(named: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let path = match named {
        Some(path) => path,
        None => std::env::current_exe()?.with_file_name("lineside"),
    };
    if !path.exists() {
        bail!("{} is not there: build it with `cargo build --release -p lineside`", path.display());
    }
    Ok(path)
}

/// The models that come with the sources.
pub(crate) fn models() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../models/repository")
}

/// A member that runs.
pub(crate) struct Member {
    pub(crate) process: Process,
    pub(crate) addresses: AddressFile,
}

impl Member {
    /// Where it serves HTTP.
    pub(crate) fn http(&self) -> anyhow::Result<SocketAddr> {
        self.addresses.http.context("this member serves no HTTP")
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.pid().unwrap_or_default()
    }

    /// Starts a member with its identity below `data`, and waits until it says where it is.
    pub(crate) fn start(binary: &Path, data: &Path, arguments: &[&str]) -> anyhow::Result<Self> {
        Self::start_by(command(binary), data, arguments)
    }

    /// The same by a command that ends with the binary.
    pub(crate) fn start_by(mut command: Command, data: &Path, arguments: &[&str]) -> anyhow::Result<Self> {
        command.args(arguments).args(["--listen", "127.0.0.1:0", "--data-dir"]).arg(data);
        let process = Process::start(arguments[0], command, data, &data.join("log"));
        let mut process = process.context("cannot start lineside")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let addresses = runtime.block_on(process.up())?;
        Ok(Self { process, addresses })
    }
}

pub(crate) fn now() -> Instant {
    #[expect(clippy::disallowed_methods, reason = "a blocking driver without a runtime")]
    Instant::now()
}
