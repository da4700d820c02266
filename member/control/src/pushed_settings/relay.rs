//! Fetches revisions from members whose digest differs, applies them to the store, and reports the result.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use lineside_discovery::{ClusterView, Discovery, Member};
use lineside_mesh::{Destination, Mesh, Outbound};
use lineside_wire::{
    MemberState, ModelInfo, ModelState, NodeId, SettingsParams, SettingsResult, SettingsRevision,
    SettingsState, TrustStamp, decode_part, method,
};
use tokio::time::{Instant, timeout};

use super::{SettingsRpc, diagnostics, store::Observation};
use crate::cluster::{local_member::LocalMember, state::ClusterState};

/// Interval at which the members' digests are compared. That needs neither disk nor network.
const TICK: Duration = Duration::from_millis(250);

/// Interval at which the files are checked when nothing else changes: a lease may expire, or a user may edit them.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(5);

const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of concurrent fetches. Each response can be 2 MiB.
const FETCHES_MAX: usize = 4;

/// How long fetching from a member may fail before that is a problem.
const FETCH_GRACE: Duration = Duration::from_secs(30);

/// Time for gossip to spread this member's intent to restart, before it checks whether its turn has come.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(2);

/// How long a member that has left is expected back from its restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum wait for a turn to restart, twice the trial timeout, so that no member can block another's settings.
const TURN_TIMEOUT: Duration = Duration::from_secs(600);

/// Number of addresses that are stored for the next start.
const PEERS_STORED: usize = 4;

/// The task that relays settings revisions between members.
pub struct Relay {
    pub settings: SettingsRpc,
    pub local: Arc<LocalMember>,
    pub discovery: Discovery,
    pub cluster_state: Arc<ClusterState>,
    pub mesh: Mesh,
}

/// The progress of fetching.
#[derive(Default)]
struct Fetches {
    /// The trust list, the local digest and the peers' digests when this round began.
    round: (TrustStamp, u32, BTreeMap<NodeId, u32>),
    /// One member to query for each digest that is still to be fetched.
    due: BTreeMap<u32, NodeId>,
    /// Start of the present series of failures.
    failing_since: Option<Instant>,
    /// Counts attempts, so that retries go to other members.
    attempts: usize,
}

impl Relay {
    /// Runs until it is aborted.
    pub async fn run(self) -> &'static str {
        let mut fetches = Fetches::default();
        let mut waiting_since = None;
        let mut last = (Observation::default(), Instant::now());
        let mut is_woken = true;
        loop {
            let view = Arc::clone(&self.discovery.view().borrow());
            is_woken |= self.fetch_due(&view, &mut fetches).await;
            let now = Instant::now();
            let seen = self.observe(&view, &fetches, waiting_since.map(|since| now - since), now);
            // A member that is leaving begins no change.
            if !self.local.state().draining
                && (is_woken || seen != last.0 || last.1 + RECONCILE_INTERVAL <= now)
            {
                last = (seen.clone(), now);
                let is_stuck = fetches.failing_since.is_some_and(|since| since + FETCH_GRACE <= now);
                let unfetched = fetches
                    .due
                    .values()
                    .filter(|_| is_stuck)
                    .find_map(|node| view.member(*node)?.state.as_ref());
                self.reconcile(seen, unfetched, now).await;
                let is_waiting = self.local.state().settings.is_some_and(|state| state.waiting);
                waiting_since = is_waiting.then(|| waiting_since.unwrap_or(now));
            }
            is_woken = timeout(TICK, self.settings.changed.notified()).await.is_ok();
        }
    }

    /// Fetches the revisions of each digest that differs from the local one. Returns whether the store may have
    /// changed.
    async fn fetch_due(&self, view: &ClusterView, fetches: &mut Fetches) -> bool {
        let own = self.local.state();
        let own_digest = own.settings.unwrap_or_default().digest;
        let digests = others(view).filter_map(|member| Some((member.node, settings_of(member)?.digest)));
        let differing = digests.filter(|(_, digest)| ![0, own_digest].contains(digest)).collect();
        let round = (own.trust, own_digest, differing);
        // A new trust list may verify what was rejected, and a new revision may supersede it.
        let is_new_round = round != fetches.round;
        if is_new_round {
            fetches.due = round.2.iter().map(|(node, digest)| (*digest, *node)).collect();
            fetches.round = round;
        }
        fetches.attempts = fetches.attempts.wrapping_add(1);
        let skipped = fetches.attempts % fetches.due.len().max(1);
        let due = fetches.due.iter().cycle().skip(skipped).take(fetches.due.len().min(FETCHES_MAX));
        let due: Vec<_> = due.filter_map(|(digest, node)| Some((*digest, view.member(*node)?))).collect();
        let calls = due
            .iter()
            .map(|(_, member)| fetch(&self.mesh, Destination { node: member.node, address: member.address }));
        let responses = join_all(calls).await;
        let mut received = Vec::new();
        for ((digest, member), response) in due.into_iter().zip(responses) {
            if let Some(revisions) = response {
                fetches.due.remove(&digest);
                received.push(revisions);
            } else {
                // Another member with the same digest may be reachable.
                let same =
                    fetches.round.2.iter().filter(|(_, other)| **other == digest).map(|(node, _)| *node);
                let next = same.clone().find(|node| member.node < *node).or_else(|| same.min());
                fetches.due.insert(digest, next.unwrap_or(member.node));
            }
        }
        let has_updates = is_new_round || !received.is_empty();
        if has_updates {
            let stored = self.settings.with_store(move |store| {
                if is_new_round {
                    store.forget_unverified();
                }
                received.into_iter().for_each(|revisions| store.receive(revisions));
                Ok(())
            });
            if stored.await.is_err() {
                // The disk hangs. Fetch everything again, and do not count as synced until then.
                fetches.due = fetches.round.2.iter().map(|(node, digest)| (*digest, *node)).collect();
            }
        }
        fetches.failing_since =
            (!fetches.due.is_empty()).then(|| fetches.failing_since.unwrap_or_else(Instant::now));
        has_updates
    }

    fn observe(
        &self,
        view: &ClusterView,
        fetches: &Fetches,
        waited: Option<Duration>,
        now: Instant,
    ) -> Observation {
        let own = self.local.state();
        let known = || others(view).filter(|member| member.state.is_some());
        let has_source = known().any(|member| settings_of(member).is_none_or(|state| !state.joining));
        let serves = |model: &ModelInfo| {
            model.state == ModelState::Ready || model.engine.as_ref().is_some_and(|engine| engine.on_demand)
        };
        let recent = view
            .members
            .values()
            .filter(|member| member.standing.is_present() || now < member.seen + RESTART_TIMEOUT);
        let states = recent.filter_map(|member| Some((member.node, settings_of(member)?)));
        Observation {
            is_synced: has_source && fetches.due.is_empty() && self.cluster_state.is_complete(),
            is_up: self.local.is_loaded() && known().next().is_some(),
            serves_models: own.models.iter().any(serves),
            may_restart: waited.is_some_and(|waited| has_turn(view.own, waited, states)),
            peers: known().take(PEERS_STORED).map(|member| member.address).collect(),
        }
    }

    async fn reconcile(&self, seen: Observation, unfetched: Option<&MemberState>, now: Instant) {
        let outcome =
            self.settings.with_store(move |store| Ok((store.reconcile(&seen, now), store.state()))).await;
        let (mut found, settings) = match outcome {
            Ok((Ok(found), state)) => (found, Some(state)),
            Ok((Err(error), state)) => (vec![diagnostics::unwritable(&error.to_string())], Some(state)),
            Err(error) => (vec![diagnostics::unwritable(&error)], self.local.state().settings),
        };
        found.extend(unfetched.map(|member| diagnostics::unfetched(&member.name)));
        let changed = self.local.change(|state| state.settings = settings);
        if let Some(state) = self.local.set_diagnostics(diagnostics::SUBJECT, found).or(changed) {
            self.discovery.own(state);
        }
    }
}

/// Fetches one member's revisions, without verifying them. Returns `None` if the member does not respond.
pub async fn fetch(mesh: &Mesh, from: Destination) -> Option<Vec<SettingsRevision>> {
    let call = mesh.call(from, Outbound::new(method::MEMBER_SETTINGS, SettingsParams::LIST));
    let reply = timeout(FETCH_TIMEOUT, call).await.ok()?.ok()?;
    Some(decode_part::<SettingsResult>(&reply.result).ok()?.revisions)
}

/// Whether `own` may restart after it has `waited`. Members take turns by id, so that the others keep serving.
fn has_turn(
    own: NodeId,
    waited: Duration,
    mut members: impl Iterator<Item = (NodeId, SettingsState)>,
) -> bool {
    let goes_first =
        |(node, state): (NodeId, SettingsState)| node != own && state.changing || node < own && state.waiting;
    TURN_TIMEOUT <= waited || ANNOUNCE_DELAY <= waited && !members.any(goes_first)
}

fn others(view: &ClusterView) -> impl Iterator<Item = &Member> {
    view.active().map(Arc::as_ref).filter(|member| member.node != view.own)
}

fn settings_of(member: &Member) -> Option<SettingsState> {
    member.state.as_ref()?.settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_restart_one_at_a_time_and_none_waits_for_ever() {
        let node = |number| NodeId::from_bytes([number; 16]);
        let waiting = SettingsState { waiting: true, ..SettingsState::default() };
        let changing = SettingsState { changing: true, ..SettingsState::default() };
        let beside = |number, state, waited| has_turn(node(2), waited, [(node(number), state)].into_iter());
        assert!(beside(3, waiting, ANNOUNCE_DELAY) && !beside(3, waiting, Duration::ZERO));
        assert!(!beside(1, waiting, ANNOUNCE_DELAY) && !beside(3, changing, ANNOUNCE_DELAY));
        assert!(beside(1, changing, TURN_TIMEOUT));
    }
}
