//! Waits until a pushed version has loaded, or is known not to.

use std::time::Duration;

use lineside_client::Client;
use lineside_wire::{
    MemberRow, MemberState, ModelInfo, ModelName, ModelState, ModelVersion, problem, versions::explain,
};
use tokio::time::{Instant, sleep};

use super::super::versions::{LOAD_TIMEOUT, POLL_INTERVAL};
use crate::{
    commands::connect::{label, not_answered},
    exit::{Exit, Failure},
};

/// After so long, a member lists a new version that it is to load.
const LISTED_WITHIN: Duration = Duration::from_secs(5);

/// What a pushed version has become on a member.
pub(super) enum Loaded {
    /// It takes requests.
    Listed(Box<ModelInfo>),
    /// This newer version serves in its place.
    Behind(ModelVersion),
}

/// A pipeline as another member lists it: the one that took it does not load it without the models of its steps.
fn elsewhere(rows: &[MemberRow], name: &ModelName, version: ModelVersion) -> Option<ModelInfo> {
    let members = rows.iter().filter_map(|row| row.member.as_ref());
    let holders = members.filter(|member| has_pipeline(member, name, version));
    holders
        .flat_map(|member| &member.models)
        .find(|model| model.name == *name && model.version == version)
        .cloned()
}

/// Why no machine can run a pipeline, by the member that took it.
fn unplaced(row: &MemberRow, name: &ModelName, version: ModelVersion) -> Option<String> {
    let member = row.member.as_ref().filter(|member| has_pipeline(member, name, version))?;
    let subject = format!("the pipeline {name} version {version} ");
    let mut problems = member.diagnostics.iter().filter(|one| one.about == problem::COPIES);
    problems.find(|one| one.message.contains(&subject)).map(|one| one.message.clone())
}

fn has_pipeline(member: &MemberState, name: &ModelName, version: ModelVersion) -> bool {
    let mut pipelines = member.shared.iter().flat_map(|shared| &shared.pipelines);
    pipelines.any(|pipeline| pipeline.name == *name && pipeline.version == version)
}

/// Waits until a member serves the version, or the one that took it says why it does not. Returns that member.
pub(super) async fn serves(
    client: &Client,
    member: &str,
    name: &ModelName,
    version: ModelVersion,
) -> Result<(String, Loaded), Failure> {
    let begun = Instant::now();
    loop {
        let list = client.members().await.map_err(|error| not_answered(&error))?;
        let is_it = |model: &&ModelInfo| model.name == *name && model.version == version;
        let of = |row: &MemberRow| row.member.as_ref()?.models.iter().find(is_it).cloned();
        let serves = |model: &ModelInfo| model.state == ModelState::Ready;
        let newer = |row: &MemberRow| {
            let models =
                row.member.as_ref()?.models.iter().filter(|model| model.name == *name && serves(model));
            models.map(|model| model.version).filter(|newer| version < *newer).max()
        };
        let serving =
            list.members.iter().filter_map(|row| Some((label(&list.members, row), of(row).filter(serves)?)));
        if let Some((server, model)) = serving.max_by_key(|(label, _)| label == member) {
            return Ok((server, Loaded::Listed(Box::new(model))));
        }
        let taker = list.members.iter().find(|row| label(&list.members, row) == member);
        let model = taker.and_then(of).or_else(|| elsewhere(&list.members, name, version));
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
        if let Some(problem) = taker.and_then(|row| unplaced(row, name, version)) {
            return Err(failed(problem));
        }
        match model {
            Some(model) if model.takes_requests() => {
                return Ok((member.to_owned(), Loaded::Listed(Box::new(model))));
            }
            Some(ModelInfo { state: ModelState::Unavailable, reason, .. }) => {
                return Err(failed(explain(&reason.unwrap_or_default()).to_owned()));
            }
            // Members load the latest version of a model, unless its settings say otherwise.
            None if LISTED_WITHIN <= begun.elapsed()
                && let Some(newer) = taker.and_then(newer) =>
            {
                return Ok((member.to_owned(), Loaded::Behind(newer)));
            }
            Some(_) | None if begun.elapsed() < LOAD_TIMEOUT => sleep(POLL_INTERVAL).await,
            Some(_) | None => {
                return Err(failed(format!("it was not loaded within {} s", LOAD_TIMEOUT.as_secs())));
            }
        }
    }
}
