//! What was last applied. Every member keeps a copy, and the one with the highest counter holds.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use lineside_certs::roles;
use lineside_client::Client;
use lineside_member::AppliedCounter;
use lineside_mesh::CallFailure;
use lineside_wire::{ClusterId, ContentHash, Empty, FaultCode, MemberRow, ModelName};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    cluster::{alive, exchange},
    plan::{Base, Id, Known},
};
use crate::exit::{Exit, Failure, OrFail as _};

/// The state that `apply` left, or that `export` saw.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Applied {
    #[serde(serialize_with = "as_pairs", deserialize_with = "from_pairs")]
    pub items: Base,
    pub aliases: BTreeMap<ModelName, BTreeMap<ContentHash, Alias>>,
}

/// How the folder states a model's content, if that is not by the same files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Alias {
    pub fingerprint: String,
    /// Its revision on Hugging Face.
    pub source: Option<String>,
}

/// The file in which `export` notes what it saw, so that the next `apply` can tell an edit from a change at the line.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Lock {
    pub cluster: ClusterId,
    /// The counter of what was last applied then. A later `apply` outdates this file.
    pub counter: u64,
    pub exported: Applied,
}

/// The members' copies.
#[derive(Debug, Default)]
pub(super) struct Record {
    pub applied: Applied,
    pub counter: u64,
    /// Whether a member has an older copy, or none.
    is_uneven: bool,
}

fn as_pairs<S: Serializer>(items: &Base, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(items)
}

fn from_pairs<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Base, D::Error> {
    Vec::<(Id, Known)>::deserialize(deserializer).map(Base::from_iter)
}

impl Record {
    /// Reads the newest copy among the members that respond.
    pub(super) async fn fetch(client: &Client, rows: &[MemberRow]) -> Result<Self, Failure> {
        let get = async |row| (row, exchange(client, row, roles::APPLIED_GET, Empty {}, Vec::new()).await);
        let mut copies = Vec::new();
        for (row, response) in join_all(alive(rows).map(get)).await {
            copies.extend(
                unless_away(row, response)?.map(|(AppliedCounter { counter }, json)| (counter, json)),
            );
        }
        let (counter, json) = copies.iter().max_by_key(|(counter, _)| *counter).ok_or_else(nobody)?;
        let applied = if *counter == 0 { Ok(Applied::default()) } else { serde_json::from_slice(json) };
        let applied = applied.or_fail(
            Exit::Failure,
            "what was last applied cannot be read",
            "use the release that applied it, or delete state/applied.json on the members",
        )?;
        Ok(Self { applied, counter: *counter, is_uneven: copies.iter().any(|(own, _)| own != counter) })
    }

    /// Returns what to compare with: what was last applied, or what a later export of this folder saw.
    pub(super) fn base(&self, cluster: ClusterId, lock: Option<&Lock>) -> Applied {
        let Some(lock) = lock.filter(|lock| (lock.cluster, lock.counter) == (cluster, self.counter)) else {
            return self.applied.clone();
        };
        let mut base = lock.exported.clone();
        for (id, known) in &mut base.items {
            known.created = self.applied.items.get(id).is_some_and(|known| known.created);
        }
        base
    }

    /// Writes to every member that responds, unless all have this already.
    pub(super) async fn store(
        &mut self,
        client: &Client,
        rows: &[MemberRow],
        applied: Applied,
    ) -> Result<(), Failure> {
        if applied == self.applied && !self.is_uneven {
            return Ok(());
        }
        let (next, json) =
            (AppliedCounter { counter: self.counter + 1 }, serde_json::json!(applied).to_string());
        let mut members = Vec::from_iter(alive(rows));
        // In one order, so that the second of two commands fails at the first member.
        members.sort_by_key(|row| row.node);
        let mut stored = None;
        for row in members {
            let response = exchange(client, row, roles::APPLIED_PUT, next, json.clone().into_bytes()).await;
            stored = stored.or(unless_away::<AppliedCounter>(row, response)?);
        }
        stored.ok_or_else(nobody)?;
        *self = Self { applied, counter: next.counter, is_uneven: false };
        Ok(())
    }
}

/// Returns `None` for a member that does not respond or cannot use its disk: the other copies serve.
fn unless_away<T>(
    row: &MemberRow,
    response: Option<Result<(T, bytes::Bytes), CallFailure>>,
) -> Result<Option<(T, bytes::Bytes)>, Failure> {
    match response {
        Some(Err(CallFailure::Fault { fault, .. })) if fault.code != FaultCode::Internal => {
            let remedy = if fault.code == FaultCode::InvalidRequest {
                "run it again when the other one has ended"
            } else {
                "upgrade all members to the release of this program"
            };
            Err(Failure::new(
                Exit::Failure,
                format!("{} rejected the command", row.name),
                fault.message,
                remedy,
            ))
        }
        response => Ok(response.and_then(Result::ok)),
    }
}

fn nobody() -> Failure {
    let why = "no member responds, or can use its disk";
    Failure::new(Exit::Unreachable, "what was last applied is out of reach", why, "see `lineside status`")
}
