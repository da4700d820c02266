//! One push as a signed revision: its place in the order, and its lease on the members.

use std::time::Duration;

use futures_util::future::join_all;
use lineside_client::{AskError, Client, Standing};
use lineside_member_config::{Stamp, next_counter};
use lineside_wire::{
    FaultCode, MemberRow, NodeId, RevisionId, SettingsParams, SettingsResult, SettingsRevision, SettingsStep,
    method, time, wall_clock,
};
use tokio::time::sleep;

/// Interval at which the lease is renewed. Members drop it after 30 s.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// Why a member has not stored a push.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The settings are invalid on the member, or another push is in progress.
    #[error("{0}")]
    Rejected(String),
    #[error("{0}")]
    Lost(AskError),
}

/// A push in progress.
pub struct SettingsPush<'a> {
    pub client: &'a Client,
    text: String,
    /// `None` without an admin certificate. A member's own certificate can change only that member.
    revision: Option<SettingsRevision>,
}

impl<'a> SettingsPush<'a> {
    /// Signs `text` as a revision newer than any on the members, including members that `to` does not select.
    pub async fn new(
        client: &'a Client,
        rows: &[MemberRow],
        selected: &[&MemberRow],
        to: Option<&str>,
        text: &str,
        author: &str,
    ) -> Result<Self, AskError> {
        let identity = client.credentials().identity();
        let alive: Vec<_> = rows
            .iter()
            .filter(|row| row.state.parse().is_ok_and(|state: Standing| state == Standing::Alive))
            .collect();
        let list = async |row: &MemberRow| -> Result<Vec<(u64, bool)>, AskError> {
            let listed: SettingsResult =
                client.ask_member(row.node, method::MEMBER_SETTINGS, &SettingsParams::LIST).await?;
            let counter = |revision: &SettingsRevision| {
                (revision.header.id.counter, identity.trust().verify_revision(revision).is_ok())
            };
            Ok(listed.revisions.iter().map(counter).collect())
        };
        let mut counters = Vec::new();
        for (row, listed) in alive.iter().zip(join_all(alive.iter().map(|row| list(row))).await) {
            match listed {
                Ok(known) => counters.extend(known),
                Err(error) if selected.iter().any(|other| other.node == row.node) => {
                    return Err(error);
                }
                Err(_) => {}
            }
        }
        let text = Stamp { time: &time::text(time::unix_ms(wall_clock())), author }.append_to(text);
        let id = RevisionId { counter: next_counter(&counters), id: rand::random() };
        let revision =
            identity.sign_revision(SettingsRevision::unsigned(id, to.map(str::to_owned), text.clone()));
        Ok(Self { client, text, revision })
    }

    /// The revision's id, if it is signed.
    pub fn id(&self) -> Option<RevisionId> {
        self.revision.as_ref().map(|revision| revision.header.id)
    }

    /// Sorts members into the order that all pushes use, so that the second of two concurrent pushes fails at the first
    /// member.
    pub fn sort(members: &mut [&MemberRow]) {
        members.sort_by_key(|row| row.node);
    }

    /// Stores the settings on all members, or on none. The error names the member that failed.
    pub async fn apply_all<'r>(&self, members: &[&'r MemberRow]) -> Result<(), (&'r MemberRow, ApplyError)> {
        for (index, row) in members.iter().enumerate() {
            let error = match self.ask(row.node, SettingsStep::Apply).await {
                Ok(result) if result.mistakes.is_empty() => continue,
                Ok(result) => ApplyError::Rejected(result.mistakes.join("\n")),
                Err(AskError::Refused { fault, .. }) if fault.code == FaultCode::InvalidRequest => {
                    ApplyError::Rejected(fault.message)
                }
                Err(error) => ApplyError::Lost(error),
            };
            for row in &members[..=index] {
                // An unreachable member rolls back when the lease expires.
                drop(self.ask(row.node, SettingsStep::TakeBack).await);
            }
            return Err((row, error));
        }
        Ok(())
    }

    /// Whether members that are away get this push when they return.
    pub fn is_relayed(&self) -> bool {
        self.revision.is_some()
    }

    /// Runs a step on one member.
    pub async fn ask(&self, node: NodeId, step: SettingsStep) -> Result<SettingsResult, AskError> {
        let has_text = matches!(step, SettingsStep::Check | SettingsStep::Apply);
        let text = if has_text { self.text.clone() } else { String::new() };
        let params = SettingsParams {
            step,
            text,
            revision: self.revision.as_ref().map(|revision| revision.header.clone()),
        };
        self.client.ask_member(node, method::MEMBER_SETTINGS, &params).await
    }

    /// Runs `work` while the lease is renewed on these members.
    pub async fn leased<T>(&self, members: &[&MemberRow], work: impl Future<Output = T>) -> T {
        let renew = async {
            loop {
                sleep(RENEW_INTERVAL).await;
                // A restarting member does not respond, and starts a new lease when it is back.
                join_all(members.iter().map(|row| self.ask(row.node, SettingsStep::Renew))).await;
            }
        };
        tokio::select! {
            done = work => done,
            never = renew => never,
        }
    }
}
