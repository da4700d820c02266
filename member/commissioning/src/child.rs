//! Teaches and replays in child processes, so that neither can take the member down.

use std::io;

use lineside_gateway::commissioning::OfRecipe;
use lineside_member_config::Config;
use lineside_member_control::child;
pub(super) use lineside_member_control::child::Progress;
use lineside_teach_driver::{replay::Order, teaching::Request};
use serde::de::DeserializeOwned;

use super::images::ImageSet;

/// What is taught.
#[derive(Clone)]
pub(super) struct Job {
    pub(super) of: OfRecipe,
    pub(super) images: ImageSet,
    /// Its paths are relative to the images, so that the report names no directory of this machine.
    pub(super) request: Request,
}

/// Teaches into the set's work directory. Dropping the future kills the child.
pub(super) async fn teach(job: &Job, config: &Config, report: impl Fn(Progress)) -> io::Result<()> {
    let mut command = child::models("teach-request", config)?;
    command.arg("--").arg(serde_json::to_string(&job.request)?).current_dir(&job.images.directory);
    child::run(command, "teaching", report).await.map(drop)
}

/// Returns what the order gives. Dropping the future kills the child.
pub(super) async fn replay<T: DeserializeOwned>(
    order: &Order,
    config: &Config,
    report: impl Fn(Progress),
) -> io::Result<T> {
    child::replay("replay", order, config, report).await
}
