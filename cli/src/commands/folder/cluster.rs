//! Reads the state of a cluster that a folder describes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use lineside_certs::{Clients, roles};
use lineside_client::{Client, Standing};
use lineside_distribution::{DesiredState, Manifest};
use lineside_member::push_targets;
use lineside_mesh::{CallFailure, Outbound};
use lineside_wire::{
    ContentHash, DesiredParams, DesiredResult, Empty, MemberRow, ModelName, ModelVersion, decode_part, method,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use super::applied::Record;
use crate::{
    commands::{config::history::InForce, connect::members, models::pull},
    exit::{Exit, Failure, OrFail as _},
};

/// How long a member gets for a call that reads or writes a file.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A cluster at one moment.
pub(super) struct Cluster {
    pub rows: Vec<MemberRow>,
    pub settings: InForce,
    pub models: LiveModels,
    pub clients: Clients,
    pub record: Record,
}

/// The models of a cluster.
#[derive(Default)]
pub(super) struct LiveModels {
    pub desired: DesiredState,
    /// The content of each version that a member has, and that is neither failed, rolled back nor removed.
    pub versions: BTreeMap<ModelName, BTreeMap<ModelVersion, ContentHash>>,
    /// The highest number that each model has had.
    numbers: BTreeMap<ModelName, ModelVersion>,
}

impl Cluster {
    pub(super) async fn fetch(client: &Client) -> Result<Self, Failure> {
        let rows = members(client).await?.members;
        let (record, settings, models, clients) = tokio::join!(
            Box::pin(Record::fetch(client, &rows)),
            Box::pin(InForce::fetch(client, &rows)),
            Box::pin(LiveModels::fetch(client, &rows, None)),
            Box::pin(clients(client, &rows)),
        );
        Ok(Self { record: record?, settings: settings?, models: models?, clients: clients?, rows })
    }
}

impl LiveModels {
    /// Reads all models, or one. A push of a moment ago may have reached only one member, so all are asked.
    pub(super) async fn fetch(
        client: &Client,
        rows: &[MemberRow],
        model: Option<&ModelName>,
    ) -> Result<Self, Failure> {
        let pages = async |row: &MemberRow| {
            let (mut pages, mut after) = (Vec::<DesiredResult>::new(), None);
            while pages.last().is_none_or(|page| page.more && !page.models.is_empty()) && pages.len() < 1024 {
                let params = DesiredParams { model: model.cloned(), after };
                let page: DesiredResult =
                    client.ask_member(row.node, method::MODELS_DESIRED, &params).await.ok()?;
                after = page.models.last().map(|model| model.name.clone());
                pages.push(page);
            }
            Some(pages)
        };
        let responses = join_all(alive(rows).map(pages)).await;
        if responses.iter().all(Option::is_none) || push_targets(rows).is_empty() && is_sharing_away(rows) {
            let why = "no member that keeps them responds";
            return Err(Failure::new(
                Exit::Unreachable,
                "the models cannot be read",
                why,
                "see `lineside status`",
            ));
        }
        let mut live = Self::default();
        responses.iter().flatten().flatten().for_each(|page| live.desired.merge_page(page));
        let states = rows.iter().filter(|row| row.state.parse() != Ok(Standing::Revoked));
        for member in states.filter_map(|row| row.member.as_ref()) {
            let shared = member.shared.iter();
            let copies =
                shared.clone().flat_map(|it| &it.copies).map(|it| (&it.name, it.version, Some(it.manifest)));
            let idle = shared
                .flat_map(|it| &it.idle)
                .flat_map(|(name, all)| all.iter().map(move |it| (name, *it, None)));
            let listed = member.models.iter().map(|it| (&it.name, it.version, None));
            copies
                .chain(idle)
                .chain(listed)
                .for_each(|(name, version, content)| live.add(name, version, content));
        }
        Ok(live)
    }

    fn add(&mut self, name: &ModelName, version: ModelVersion, content: Option<ContentHash>) {
        let number = self.numbers.entry(name.clone()).or_insert(version);
        *number = version.max(*number);
        let content = self.desired.entry(name, version).and_then(|entry| entry.manifest).or(content);
        if let Some(content) = content.filter(|_| self.desired.may_serve(name, version)) {
            self.versions.entry(name.clone()).or_default().insert(version, content);
        }
    }

    /// Returns a model's highest version that may serve.
    pub(super) fn highest(&self, name: &ModelName) -> Option<(ModelVersion, ContentHash)> {
        self.versions.get(name)?.last_key_value().map(|(version, content)| (*version, *content))
    }

    /// Returns the number above all that a model has had.
    pub(super) fn next_number(&self, name: &ModelName) -> ModelVersion {
        let recorded = self.desired.versions(name).last().map(|entry| entry.version);
        ModelVersion(recorded.max(self.numbers.get(name).copied()).map_or(0, |it| it.0.saturating_add(1)))
    }

    /// Returns the versions of a model that were rolled back or have failed, and whose content none has served since.
    pub(super) fn withdrawn(&self, name: &ModelName) -> Vec<(ModelVersion, ContentHash)> {
        let (mut later, mut found) = (BTreeSet::new(), Vec::new());
        for entry in self.desired.versions(name).iter().rev() {
            let is_withdrawn = self.desired.has_failed(name, entry.version)
                || self.desired.state(name, entry.version) == lineside_wire::VersionState::RolledBack;
            found.extend(
                entry.manifest.filter(|it| later.insert(*it) && is_withdrawn).map(|it| (entry.version, it)),
            );
        }
        found
    }
}

fn is_sharing_away(rows: &[MemberRow]) -> bool {
    let away = rows.iter().filter(|row| matches!(row.state.parse(), Ok(Standing::Suspect | Standing::Down)));
    away.filter_map(|row| row.member.as_ref()).any(|member| member.shared.is_some())
}

pub(super) fn alive(rows: &[MemberRow]) -> impl Iterator<Item = &MemberRow> {
    rows.iter().filter(|row| row.state.parse() == Ok(Standing::Alive))
}

/// Returns the running members that have all files of a content.
pub(super) fn holders(rows: &[MemberRow], content: ContentHash) -> Vec<&MemberRow> {
    let has = |row: &&MemberRow| {
        let mut copies =
            row.member.iter().flat_map(|member| &member.shared).flat_map(|shared| &shared.copies);
        copies.any(|copy| copy.manifest == content && !copy.partial)
    };
    alive(rows).filter(has).collect()
}

/// Fetches the list of a content's files.
pub(super) async fn manifest(
    client: &Client,
    rows: &[MemberRow],
    content: ContentHash,
) -> anyhow::Result<Manifest> {
    pull::manifest(client, &holders(rows, content), content).await
}

/// Reads the clients from a CA host.
pub(super) async fn clients(client: &Client, rows: &[MemberRow]) -> Result<Clients, Failure> {
    let what = "the clients cannot be read";
    let (Empty {}, json) = call_ca(client, rows, what, (roles::CLIENTS_EXPORT, Empty {}), Vec::new()).await?;
    serde_json::from_slice(&json).or_fail(Exit::Failure, what, "use the release of the cluster")
}

/// Calls the CA host with the newest trust list. `what` is the headline of a failure.
pub(super) async fn call_ca<P: Serialize, R: DeserializeOwned>(
    client: &Client,
    rows: &[MemberRow],
    what: &str,
    (method, params): (&'static str, P),
    payload: Vec<u8>,
) -> Result<(R, Bytes), Failure> {
    let number = |row: &MemberRow| row.member.as_ref().filter(|it| it.authority).map(|it| it.trust.number);
    let host = alive(rows).filter(|row| number(row).is_some()).max_by_key(|row| (number(row), row.node));
    let unreachable =
        |why: String| Failure::new(Exit::Unreachable, what, why, "start a CA host: see `lineside status`");
    let host = host.ok_or_else(|| unreachable("no running member has the CA's key".to_owned()))?;
    match exchange(client, host, method, params, payload).await {
        Some(Ok(response)) => Ok(response),
        Some(Err(CallFailure::Fault { fault, .. })) => {
            Err(Failure::new(Exit::Failure, what, fault.message, ""))
        }
        Some(Err(_)) | None => Err(unreachable(format!("{} does not respond", host.name))),
    }
}

/// Calls a member with a payload, and returns its result and its payload. `None` is a timeout.
pub(super) async fn exchange<P: Serialize, R: DeserializeOwned>(
    client: &Client,
    row: &MemberRow,
    method: &'static str,
    params: P,
    payload: Vec<u8>,
) -> Option<Result<(R, Bytes), CallFailure>> {
    let mut call = Outbound::new(method, params);
    call.payload.push(payload.into());
    let reply = timeout(CALL_TIMEOUT, client.pool().transport().call(row.into(), call)).await.ok()?;
    let invalid = |fault| CallFailure::Fault { node: row.node, fault, report: None };
    Some(reply.and_then(|reply| Ok((decode_part(&reply.result).map_err(invalid)?, reply.payload))))
}
