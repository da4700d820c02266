//! Waits until a pushed version has loaded, or until it is clear that it will not load.

use std::time::Duration;

use lineside_client::Client;
use lineside_wire::{MemberRow, ModelInfo, ModelName, ModelState, ModelVersion, problem, versions::explain};
use tokio::time::{Instant, sleep};

use super::super::versions::{LOAD_TIMEOUT, POLL_INTERVAL, listed};
use crate::{
    commands::connect::{call_failed, label},
    exit::{Exit, Failure},
};

/// The time within which a member lists a new version that it is going to load.
const LISTING_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a pushed version on a member.
pub(in crate::commands) enum LoadOutcome {
    /// The version accepts requests.
    Serving(Box<ModelInfo>),
    /// This newer version serves instead.
    Superseded(ModelVersion),
}

/// Returns the version as another member lists it. The member that received the upload does not load it without its
/// labels, or without the models of a pipeline's steps.
fn on_other_member(rows: &[MemberRow], name: &ModelName, version: ModelVersion) -> Option<ModelInfo> {
    listed(rows, name)
        .map(|(_, model)| model)
        .filter(|model| model.version == version)
        .max_by_key(|model| model.precedence())
        .cloned()
}

/// Returns the receiving member's diagnostic if no machine can run the version.
fn placement_problem(row: &MemberRow, name: &ModelName, version: ModelVersion) -> Option<String> {
    let subjects =
        [format!("the pipeline {name} version {version} "), format!("labels for {name} version {version} ")];
    let mut problems =
        row.member.as_ref()?.diagnostics.iter().filter(|diagnostic| diagnostic.about == problem::COPIES);
    let problem =
        problems.find(|diagnostic| subjects.iter().any(|subject| diagnostic.message.contains(subject)));
    problem.map(|diagnostic| diagnostic.message.clone())
}

/// Waits until a member serves the version, or until `member`, which received the upload, reports why it does not.
/// Returns the serving member's name.
pub(in crate::commands) async fn wait_until_serving(
    client: &Client,
    member: &str,
    name: &ModelName,
    version: ModelVersion,
) -> Result<(String, LoadOutcome), Failure> {
    let started = Instant::now();
    loop {
        let list = client.members().await.map_err(|error| call_failed(&error))?;
        let is_pushed_version = |model: &&ModelInfo| model.name == *name && model.version == version;
        let pushed_version_on =
            |row: &MemberRow| row.member.as_ref()?.models.iter().find(is_pushed_version).cloned();
        let serves = |model: &ModelInfo| model.state == ModelState::Ready;
        let newer = |row: &MemberRow| {
            let models =
                row.member.as_ref()?.models.iter().filter(|model| model.name == *name && serves(model));
            models.map(|model| model.version).filter(|newer| version < *newer).max()
        };
        let serving = list
            .members
            .iter()
            .filter_map(|row| Some((label(&list.members, row), pushed_version_on(row).filter(serves)?)));
        if let Some((server, model)) = serving.max_by_key(|(label, _)| label == member) {
            return Ok((server, LoadOutcome::Serving(Box::new(model))));
        }
        let receiver = list.members.iter().find(|row| label(&list.members, row) == member);
        let model =
            receiver.and_then(pushed_version_on).or_else(|| on_other_member(&list.members, name, version));
        let mut models =
            list.members.iter().filter_map(|row| row.member.as_ref()).flat_map(|member| &member.models);
        let has_previous = models.any(|model| model.name == *name && serves(model));
        let kept = if has_previous { "the previous version keeps serving; " } else { "" };
        let failed = |why: String| {
            Failure::new(
                Exit::Failure,
                format!("{name} version {version} is in the cluster, and does not serve on {member}"),
                why,
                format!("{kept}`lineside models rm {name} --version {version}` removes this one"),
            )
        };
        if let Some(problem) = receiver.and_then(|row| placement_problem(row, name, version)) {
            return Err(failed(problem));
        }
        match model {
            Some(model) if model.takes_requests() => {
                return Ok((member.to_owned(), LoadOutcome::Serving(Box::new(model))));
            }
            Some(ModelInfo { state: ModelState::Unavailable, reason, .. }) => {
                return Err(failed(explain(&reason.unwrap_or_default()).to_owned()));
            }
            // Members load the latest version of a model, unless its settings say otherwise.
            None if LISTING_TIMEOUT <= started.elapsed()
                && let Some(newer) = receiver.and_then(newer) =>
            {
                return Ok((member.to_owned(), LoadOutcome::Superseded(newer)));
            }
            Some(_) | None if started.elapsed() < LOAD_TIMEOUT => sleep(POLL_INTERVAL).await,
            Some(_) | None => {
                return Err(failed(format!("it was not loaded within {} s", LOAD_TIMEOUT.as_secs())));
            }
        }
    }
}
