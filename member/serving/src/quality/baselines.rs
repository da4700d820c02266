//! Persists the baselines of the quality monitor, so that a NOK warning survives a restart.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use lineside_disk::{FileWorker, StateFile};
use lineside_member_config::Config;
use lineside_member_control::data_dir::state_directory;
use lineside_records::quality::{Baseline, Quality, Warning};
use lineside_wire::{time::unix_seconds, wall_clock};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The file's name in the state directory.
const FILE: &str = "quality.json";

/// The file's size limit: many times its size at the maximum number of models and stations.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The interval between writes while parts arrive. Baselines change slowly, and a new warning is written at once.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
struct BaselineFile {
    /// When the file was written, in seconds since 1970.
    at: u64,
    baselines: Vec<Baseline>,
}

/// Loads the saved baselines. Blocks. If the file is damaged, that is logged, and the baselines are learnt again.
pub(super) fn restore(quality: &Quality, config: &Config) {
    let path = path(config);
    match read(&path) {
        Ok(Some(BaselineFile { at, baselines })) => {
            quality.restore(
                baselines,
                Duration::from_secs(unix_seconds(wall_clock()).saturating_sub(at)),
                Instant::now(),
            );
        }
        Ok(None) => {}
        Err(error) => tracing::warn!(path = %path.display(), %error, "cannot read the saved NOK baselines"),
    }
}

/// Writes the baselines when they are due.
pub struct BaselineWriter {
    path: PathBuf,
    files: FileWorker,
    written_at: Instant,
    /// The number of warnings at the last write.
    warnings: usize,
}

impl BaselineWriter {
    pub fn new(config: &Config) -> Self {
        Self { path: path(config), files: FileWorker::default(), written_at: Instant::now(), warnings: 0 }
    }

    /// Saves the baselines if a write is due, or the number of warnings has changed. `warnings` are those of the last
    /// check.
    pub async fn save(&mut self, quality: &Quality, warnings: &[Warning]) {
        let is_due = self.written_at.elapsed() >= SAVE_INTERVAL && quality.has_judged_since(self.written_at);
        if !is_due && warnings.len() == self.warnings {
            return;
        }
        (self.written_at, self.warnings) = (Instant::now(), warnings.len());
        let (path, saved) = (
            self.path.clone(),
            BaselineFile { at: unix_seconds(wall_clock()), baselines: quality.baselines(self.written_at) },
        );
        let write = move || write(&path, &saved).map_err(|error| error.to_string());
        if let Err(error) = self.files.run(write).await {
            tracing::warn!(path = %self.path.display(), %error, "cannot save the NOK baselines");
        }
    }
}

fn read(path: &Path) -> io::Result<Option<BaselineFile>> {
    StateFile::new(path, FILE_BYTES_MAX).read()
}

fn write(path: &Path, saved: &BaselineFile) -> io::Result<()> {
    StateFile::new(path, FILE_BYTES_MAX).write(saved)
}

fn path(config: &Config) -> PathBuf {
    state_directory(config).join(FILE)
}
