//! Fetches the desired states that other members announce, and waits until they enforce a change.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use futures_util::future::join_all;
use lineside_balancer::Roster;
use lineside_distribution::{DESIRED_MODELS_MAX, DesiredState};
use lineside_mesh::{CallFailure, Destination, Mesh, Outbound};
use lineside_wire::{
    ContentHash, DesiredParams, DesiredResult, Fault, FaultCode, MemberRow, ModelName, ModelVersion, NodeId,
    RolloutState, Standing, VersionState, decode_part, method,
};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::{Desired, LEASE, Peers, RENEW_INTERVAL};

/// Timeout for one member's whole state. Commands wait meanwhile.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before retrying a member whose state could not be fetched.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// How many merged state hashes are remembered: one per member of the largest cluster.
const MERGED_MAX: usize = 256;

/// The interval at which a command asks a member whether it enforces a change.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Which of the announced states are still to be fetched.
#[derive(Default)]
pub(super) struct Exchange {
    /// Hashes of the states that the local state already includes.
    merged: VecDeque<ContentHash>,
    /// Members whose state could not be fetched, and when.
    failed: BTreeMap<NodeId, Instant>,
    /// Live members that have not announced their desired state, and since when.
    unannounced: BTreeMap<NodeId, Instant>,
}

impl Exchange {
    fn next(&mut self, roster: &Roster, own: NodeId) -> Option<(Destination, ContentHash)> {
        self.failed.retain(|_, at| at.elapsed() < RETRY_AFTER);
        others(roster, own).filter(|row| !self.failed.contains_key(&row.node)).find_map(|row| {
            let digest = row.member.as_ref()?.shared.as_ref()?.desired?;
            (!self.merged.contains(&digest)).then(|| (Destination::from(row), digest))
        })
    }
}

impl Desired {
    /// Records that the local state includes the state with this hash.
    pub(in crate::models) fn mark_merged(&self, digest: ContentHash) {
        let merged = &mut self.exchange.lock().merged;
        merged.retain(|merged| *merged != digest);
        merged.push_front(digest);
        merged.truncate(MERGED_MAX);
    }

    /// Whether the state of every responsive member has been merged.
    pub(in crate::models) fn is_complete(&self, roster: &Roster, own: NodeId) -> bool {
        let mut exchange = self.exchange.lock();
        // A greeting that was too long has revision 0, and leaves the shared models out.
        let is_truncated = |row: &&MemberRow| row.member.as_ref().is_none_or(|member| member.revision == 0);
        let since = |node| (node, exchange.unannounced.get(&node).copied().unwrap_or_else(Instant::now));
        exchange.unannounced = others(roster, own).filter(is_truncated).map(|row| since(row.node)).collect();
        // There may be no path to such a member. Like one whose fetch fails, it is merged later.
        exchange.next(roster, own).is_none()
            && exchange.unannounced.values().all(|since| FETCH_TIMEOUT <= since.elapsed())
    }

    /// Fetches one unmerged state at a time. Merging it usually makes fetching the others unnecessary.
    pub(super) async fn fetch_announced(
        &self,
        Peers { own, mesh, cluster_state, .. }: &Peers,
    ) -> &'static str {
        let mut members = cluster_state.changed();
        loop {
            let next = self.exchange.lock().next(&cluster_state.roster(), *own);
            let Some((to, digest)) = next else {
                drop(timeout(RENEW_INTERVAL, members.changed()).await);
                continue;
            };
            if let Ok(Ok(pages)) = timeout(FETCH_TIMEOUT, pages(mesh, to)).await {
                self.merge(|state| pages.iter().for_each(|page| state.merge_page(page)));
                self.mark_merged(digest);
            } else {
                tracing::debug!(node = %to.node, "a member's desired state did not arrive");
                self.exchange.lock().failed.insert(to.node, Instant::now());
            }
            self.fetched.notify_one();
        }
    }
}

fn others(roster: &Roster, own: NodeId) -> impl Iterator<Item = &MemberRow> {
    roster.rows().iter().filter(move |row| row.node != own && row.state.parse() == Ok(Standing::Alive))
}

/// Fetches a member's whole state.
pub(super) async fn pages(mesh: &Mesh, to: Destination) -> Result<Vec<DesiredResult>, CallFailure> {
    let (mut pages, mut models, mut after) = (Vec::new(), 0, None);
    while models < DESIRED_MODELS_MAX {
        let page = page(mesh, to, DesiredParams { model: None, after }).await?;
        after = page.models.last().filter(|_| page.more).map(|model| model.name.clone());
        models += page.models.len();
        pages.push(page);
        if after.is_none() {
            break;
        }
    }
    Ok(pages)
}

async fn page(mesh: &Mesh, to: Destination, params: DesiredParams) -> Result<DesiredResult, CallFailure> {
    let reply = mesh.call(to, Outbound::new(method::MODELS_DESIRED, params)).await?;
    decode_part(&reply.result).map_err(|fault| CallFailure::Fault { node: to.node, fault, report: None })
}

async fn page_of(mesh: &Mesh, row: &MemberRow, name: &ModelName) -> Result<DesiredResult, CallFailure> {
    page(mesh, Destination::from(row), DesiredParams { model: Some(name.clone()), after: None }).await
}

/// Waits until these withdrawn versions respond on no member.
///
/// # Errors
/// A member still serves one at the deadline.
pub async fn await_withdrawal(
    mesh: &Mesh,
    rows: &[MemberRow],
    (name, versions): (&ModelName, &BTreeSet<ModelVersion>),
    deadline: Instant,
) -> Result<(), Fault> {
    let follows = async |row: &MemberRow| loop {
        // A member that is silent for longer than its lease catches up before it serves again.
        let lapsed_at = Instant::now() + LEASE + RENEW_INTERVAL;
        match timeout_at(lapsed_at, page_of(mesh, row, name)).await {
            Ok(Ok(page)) if versions.iter().all(|version| enforces(&page, name, *version)) => return,
            Ok(Ok(_)) => sleep(POLL_INTERVAL).await,
            Ok(Err(_)) | Err(_) => return sleep_until(lapsed_at).await,
        }
    };
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let waits =
        present.map(async |row| timeout_at(deadline, follows(row)).await.err().map(|_| row.name.as_str()));
    let late = Vec::from_iter(join_all(waits).await.into_iter().flatten());
    if late.is_empty() {
        return Ok(());
    }
    let text = format!(
        "the change of {name} is recorded, and has not taken effect on {}: see `lineside models {name}`",
        late.join(", ")
    );
    // Not retryable: a second rollback would go back another version.
    Err(Fault { retryable: false, ..Fault::new(FaultCode::ModelUnavailable, text) })
}

/// Whether the member that sent this page keeps a version from responding.
fn enforces(page: &DesiredResult, name: &ModelName, version: ModelVersion) -> bool {
    let mut state = DesiredState::default();
    state.merge_page(page);
    let has_failed =
        state.outcomes().any(|it| it.version == version && it.rollout.state == RolloutState::Back);
    (has_failed || state.state(name, version) != VersionState::Active)
        && !page.outgoing.iter().any(|outgoing| outgoing.matches(name, version))
}
