//! Pushes, removes and rolls back versions of a model under load, through any member. At the end, every node must serve
//! only the newest remaining version, and that version must respond over every protocol and gateway.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail};
use lineside_client::{AskError, Client};
use lineside_distribution::Manifest;
use lineside_member::{Push, PushError};
use lineside_mesh::Destination;
use lineside_wire::{
    FaultCode, MemberRow, MembersResult, ModelState, ModelVersion, RemoveParams, RemoveResult,
    RollbackParams, RollbackResult, method,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{DEADLINE, Protocol, Shared};
use crate::{
    cluster::members_at,
    inference::{Inference, ModelReply},
    torture::{
        changes::{Action, Change},
        schedule::NODES,
    },
};

/// The model whose versions change.
pub(in crate::torture) const PUSHED_MODEL: &str = "offset";
/// The model's version 1, which adds 1 to each sum.
pub(in crate::torture) const PUSHED_ONNX: &[u8] =
    include_bytes!("../../../../../models/test/add-offset/1/model.onnx");

/// How long a member may take for a change before another one is tried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a change may take. If only one member has a version, the change waits for that member to recover.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long after a lost response a version must stay unknown to the members before it counts as removed: longer than
/// any fault lasts.
const GONE_AFTER: Duration = Duration::from_secs(20);
/// How long the nodes may take to serve the expected version after the last fault.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval between attempts, and between polls.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the ONNX file of a version, which adds the version number to each sum.
fn onnx(version: u64) -> Vec<u8> {
    let number = 1.0_f32.to_le_bytes();
    let offset = PUSHED_ONNX.windows(number.len()).position(|bytes| bytes == number);
    let offset = offset.expect("the number is in the file that is embedded here");
    let mut bytes = PUSHED_ONNX.to_vec();
    bytes[offset..offset + number.len()].copy_from_slice(&(version as f32).to_le_bytes());
    bytes
}

/// The outcome of one attempt.
enum Attempt {
    Done,
    /// It is unknown whether the change was made.
    Lost(String),
    /// The member does not know the version.
    Unknown(String),
    Rejected(String),
}

/// Applies the changes on schedule, and finally checks that the nodes serve the resulting version.
pub(super) async fn run(shared: Arc<Shared>, admin: Client, changes: Vec<Change>) {
    let begun = Instant::now();
    let mut present = BTreeSet::from([1]);
    for change in changes {
        tokio::select! {
            () = sleep_until(begun + change.at) => {}
            () = shared.stopping.cancelled() => break,
        }
        let Change { version, action, .. } = change;
        let is_push = action == Action::Push;
        match apply(&admin, change).await {
            Ok(()) if is_push => _ = present.insert(version),
            Ok(()) => _ = present.remove(&version),
            Err(why) => {
                let what = format!("{action:?} of {PUSHED_MODEL} version {version} failed: {why}");
                return shared.tally().forbid("MODEL_NOT_CHANGED", what);
            }
        }
        let mut tally = shared.tally();
        let count = if is_push { &mut tally.pushed } else { &mut tally.removed };
        *count += 1;
    }
    shared.stopping.cancelled().await;
    let newest = present.last().copied().unwrap_or_default();
    if let Err(others) = wait_until_served(&shared, newest).await {
        let what = format!("{PUSHED_MODEL} version {newest} should serve everywhere, but {others}");
        return shared.tally().forbid("MODEL_NOT_SERVED", what);
    }
    if let Err(what) = check_responses(&shared, newest).await {
        shared.tally().forbid("WRONG_VERSION", what.to_string());
    }
}

/// Checks with real requests which version responds, since the member list shows only what nodes report.
async fn check_responses(shared: &Shared, newest: u64) -> anyhow::Result<()> {
    let inference = Inference { model: PUSHED_MODEL, ..Inference::sum([0.0; 2], [0.0; 2]) };
    let routes = Protocol::ALL
        .into_iter()
        .flat_map(|protocol| (0..shared.gateways.len()).map(move |gateway| (protocol, gateway)));
    // One round for each node, since idle nodes are chosen in turn.
    for (protocol, gateway) in routes.flat_map(|route| [route; NODES.len()]) {
        // Failed requests are ignored here: the other callers count those.
        if let Ok(ModelReply::Answer { values, node, version }) =
            shared.send(protocol, gateway, &inference, DEADLINE, DEADLINE).await
            && (version != Some(newest) || values != [newest as f32; 2])
        {
            let node = shared.name(&node);
            bail!(
                "{PUSHED_MODEL} version {newest} should respond, but {node} returned {values:?} as version {version:?}"
            );
        }
    }
    Ok(())
}

/// Tries the members in turn until one has made the change.
async fn apply(admin: &Client, change: Change) -> anyhow::Result<()> {
    let push = if change.action == Action::Push {
        Some(version_to_push(change.version).map_err(|error| anyhow!("{error:#}"))?)
    } else {
        None
    };
    let until = Instant::now() + CHANGE_TIMEOUT;
    let mut lost_at = None;
    let mut next_node = NODES.iter().position(|name| *name == change.by).unwrap_or_default();
    loop {
        let name = NODES[next_node % NODES.len()];
        next_node += 1;
        let roster = admin.roster();
        let row = roster.rows().iter().find(|row| row.name == name);
        let attempt = match (row, &push) {
            (None, _) => Attempt::Unknown(format!("{name} is not in the member list")),
            (Some(row), Some((push, _))) => send_push(admin, push, row).await,
            (Some(row), None) => match change.action {
                Action::Rollback(to) => roll_back(admin, change.version, to, row).await,
                Action::Push | Action::Remove => remove(admin, change.version, row).await,
            },
        };
        let why = match attempt {
            Attempt::Done => return Ok(()),
            Attempt::Lost(why) => {
                lost_at = Some(Instant::now());
                why
            }
            Attempt::Unknown(_)
                if lost_at.is_some_and(|lost: Instant| lost + GONE_AFTER <= Instant::now()) =>
            {
                return Ok(());
            }
            Attempt::Unknown(why) => why,
            Attempt::Rejected(why) => bail!("{name}: {why}"),
        };
        if until <= Instant::now() {
            bail!("{name}: {why}");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the push of a version, and the temporary directory that holds its file.
fn version_to_push(version: u64) -> anyhow::Result<(Push, tempfile::TempDir)> {
    let directory = tempfile::tempdir().context("no temporary directory")?;
    let file = directory.path().join("model.onnx");
    fs::write(&file, onnx(version)).with_context(|| file.display().to_string())?;
    let files = BTreeMap::from([("version/model.onnx".to_owned(), file)]);
    let manifest = Manifest::of_files(&files)?;
    let push = Push {
        place: String::new(),
        validate: false,
        accept: true,
        dry_run: false,
        name: PUSHED_MODEL.parse()?,
        version: Some(ModelVersion(version)),
        by: None,
        manifest: Arc::new(manifest),
        files: Arc::new(files),
    };
    Ok((push, directory))
}

async fn send_push(admin: &Client, push: &Push, row: &MemberRow) -> Attempt {
    let to = Destination::from(row);
    match timeout(ATTEMPT_TIMEOUT, Box::pin(push.send(admin.pool().transport(), to, |_| ()))).await {
        Ok(Ok(_)) => Attempt::Done,
        Ok(Err(PushError::Refused(fault))) if !fault.retryable => Attempt::Rejected(fault.message),
        Ok(Err(error)) => Attempt::Lost(error.to_string()),
        Err(_) => Attempt::Lost(format!("no response within {ATTEMPT_TIMEOUT:?}")),
    }
}

async fn remove(admin: &Client, version: u64, row: &MemberRow) -> Attempt {
    let Ok(name) = PUSHED_MODEL.parse() else { return Attempt::Rejected("invalid name".to_owned()) };
    let params = RemoveParams { name, version: Some(ModelVersion(version)), restore: false, all: false };
    match admin.ask_member::<_, RemoveResult>(row.node, method::MODELS_REMOVE, &params).await {
        Ok(_) => Attempt::Done,
        Err(AskError::Refused { fault, .. }) if fault.code == FaultCode::ModelNotFound => {
            Attempt::Unknown(fault.message)
        }
        Err(AskError::Refused { fault, .. }) if !fault.retryable => Attempt::Rejected(fault.message),
        Err(error) => Attempt::Lost(error.to_string()),
    }
}

async fn roll_back(admin: &Client, version: u64, to: u64, row: &MemberRow) -> Attempt {
    let Ok(name) = PUSHED_MODEL.parse() else { return Attempt::Rejected("invalid name".to_owned()) };
    let params = RollbackParams { name, to: Some(ModelVersion(to)), by: None };
    match admin.ask_member::<_, RollbackResult>(row.node, method::MODELS_ROLLBACK, &params).await {
        Ok(result) if result.rolled_back.contains(&ModelVersion(version)) => Attempt::Done,
        // The member is cut off from the one that has the version, or an earlier attempt has succeeded.
        Ok(_) => Attempt::Unknown(format!("{} does not know version {version}", row.name)),
        Err(AskError::Refused { fault, .. }) if !fault.retryable => Attempt::Unknown(fault.message),
        Err(error) => Attempt::Lost(error.to_string()),
    }
}

/// Waits until every gateway sees every node serve only this version. On timeout, returns what the gateways see
/// instead.
async fn wait_until_served(shared: &Shared, version: u64) -> anyhow::Result<()> {
    let until = Instant::now() + CONVERGENCE_TIMEOUT;
    loop {
        let mut others = Vec::new();
        for gateway in &shared.gateways {
            match members_at(*gateway).await {
                Some(list) => others.extend(serving_others(&list, version)),
                None => others.push("a gateway does not list its members".to_owned()),
            }
        }
        if others.is_empty() {
            return Ok(());
        }
        if until <= Instant::now() {
            others.dedup();
            bail!(others.join(", "));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Describes the nodes that do not serve exactly this version.
fn serving_others(list: &MembersResult, version: u64) -> Vec<String> {
    let others = NODES.iter().filter_map(|name| {
        let row = list.members.iter().find(|row| row.name == *name);
        let models = row.and_then(|row| row.member.as_ref()).into_iter().flat_map(|member| &member.models);
        let ready =
            models.filter(|model| model.name.as_str() == PUSHED_MODEL && model.state == ModelState::Ready);
        let ready: Vec<_> = ready.map(|model| model.version.0).collect();
        (ready != [version]).then(|| format!("{name} serves {ready:?}"))
    });
    others.collect()
}

#[cfg(test)]
mod tests {
    use lineside_wire::testing::{self, model};

    use super::*;

    #[test]
    fn each_version_has_a_file_of_its_own() {
        assert_eq!(onnx(1), PUSHED_ONNX);
        let differ = onnx(2).iter().zip(onnx(3)).filter(|(two, three)| **two != *three).count();
        assert!((1..=4).contains(&differ), "{differ}");
    }

    #[test]
    fn nodes_with_a_wrong_or_an_extra_version_are_reported() {
        let serves = |name: &str, versions: &[u64]| {
            let of = |version: &u64| lineside_wire::ModelInfo {
                version: ModelVersion(*version),
                ..model(PUSHED_MODEL, ModelState::Ready)
            };
            testing::row(name, versions.iter().map(of).collect())
        };
        let list =
            testing::list(vec![serves(NODES[0], &[4]), serves(NODES[1], &[3]), serves(NODES[2], &[3, 4])]);
        let mismatches = serving_others(&list, 4);
        assert_eq!(mismatches, ["weld serves [3]", "paint serves [3, 4]", "drill serves []"]);
    }
}
