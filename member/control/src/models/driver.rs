//! The reconciliation loop: runs the catalogue on every change, announces the result, and drives the downloads.

use std::{io, sync::Arc, thread, time::Duration};

use arc_swap::ArcSwapOption;
use lineside_balancer::Roster;
use lineside_discovery::Discovery;
use lineside_disk::FileWorker;
use lineside_mesh::Mesh;
use lineside_node::{Node, yield_to_the_network};
use lineside_wire::{MemberRow, ModelName, ModelVersion, RolloutState, SharedModels, Standing, problem};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep},
};

use super::{
    Catalog, PieceServer,
    catalog::{Decision, Situation},
    fetcher::Fetcher,
    fetches::Fetches,
    requests::Reply,
    server::Request,
};
use crate::cluster::{local_member::LocalMember, state::ClusterState};

/// Interval between passes when nothing triggers one. Changes to files that are not being served raise no event.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(5);

/// Minimum delay between passes. Starting members announce changes many times a second.
const PAUSE: Duration = Duration::from_millis(200);

/// Additional delay per local version. A pass is linear in the number of versions, and a joining node would otherwise
/// run one for each version that arrives or loads, which is quadratic.
const PAUSE_PER_VERSION: Duration = Duration::from_millis(5);

/// How long all members must have been present before a surplus replica is dropped. During a partition, the number of
/// replicas only grows.
const SETTLED_AFTER: Duration = Duration::from_secs(600);

/// The current model distribution problem, if one needs an operator.
pub type SharingProblem = Arc<ArcSwapOption<String>>;

/// The model distribution task and its dependencies.
pub struct ModelSharing {
    pub local: Arc<LocalMember>,
    pub discovery: Discovery,
    pub cluster_state: Arc<ClusterState>,
    pub node: Node,
    pub mesh: Mesh,
    pub server: Arc<PieceServer>,
    /// Operator commands for the catalogue.
    pub requests: mpsc::Receiver<Request>,
    pub catalog: Catalog,
    pub problem: SharingProblem,
}

/// Notifies the mesh while the node serves calls by any route, so that model downloads leave bandwidth for them.
async fn report_calls(node: Node, mesh: Mesh) -> std::convert::Infallible {
    const INTERVAL: Duration = Duration::from_secs(1);
    let mut before = 0;
    loop {
        sleep(INTERVAL).await;
        let calls: u64 = node.usage().iter().map(|model| model.calls).sum();
        if std::mem::replace(&mut before, calls) < calls {
            mesh.addresses().links().note_calls();
        }
    }
}

impl ModelSharing {
    /// Shares models until it is aborted.
    pub async fn run(self) -> &'static str {
        let calls = report_calls(self.node.clone(), self.mesh.clone());
        tokio::select! {
            ended = self.share() => ended,
            never = calls => match never {},
        }
    }

    async fn share(self) -> &'static str {
        let Self { local, discovery, cluster_state, node, mesh, server, mut requests, mut catalog, problem } =
            self;
        let mut members = cluster_state.changed();
        let mut models = node.changed();
        let own = local.state().node;
        let desired = Arc::clone(&server.desired);
        let (store, files) = (catalog.store.clone(), FileWorker::default());
        let mut fetches = Fetches::new(Fetcher { own, mesh, store, server: Arc::clone(&server), files });
        let mut arrived = Vec::new();
        let mut pending = Vec::new();
        // A member that has just started cannot know whether others are missing.
        let mut missing_at = Instant::now();
        loop {
            members.borrow_and_update();
            let is_listed = cluster_state.is_complete();
            let roster = cluster_state.roster();
            if roster.rows().iter().any(is_missing) {
                missing_at = Instant::now();
            }
            models.borrow_and_update();
            let is_synced = desired.is_complete(&roster, own) && is_listed;
            let situation = Situation {
                roster: Arc::clone(&roster),
                files: node.version_files(),
                models: node.models(),
                pipelines: node.pipelines(),
                station_pins: node.station_pins().into_iter().map(|id| (id.name, id.version)).collect(),
                versions: node.repository_versions(),
                usage: (node.usage(), node.load().slots),
                now: Instant::now(),
                arrived: std::mem::take(&mut arrived),
                heard: desired.get(),
                outgoing: desired.outgoing(),
                outcomes: node.rollout_outcomes(),
                is_synced,
                requests: std::mem::take(&mut pending),
                server: Arc::clone(&server),
                is_settled: missing_at + SETTLED_AFTER <= Instant::now(),
            };
            let decided = on_thread(move || {
                let decision = catalog.decide(situation);
                (catalog, decision)
            });
            let mut decision: Decision;
            (catalog, decision) = match decided.await {
                Ok(decided) => decided,
                Err(error) => {
                    tracing::error!(%error, "models are no longer shared, until this member is started again");
                    problem
                        .store(Some(Arc::new(format!("models are no longer shared ({error}); see the log"))));
                    // Keep serving the loaded models rather than stop the member.
                    return std::future::pending().await;
                }
            };
            pending.extend(decision.waiting);
            // Before the node gets a version's files, so that it knows how their canary ended.
            if let Some(state) = &decision.desired {
                desired.merge(|heard| heard.merge_state(state));
            }
            server.publish(decision.sources);
            decision.shared.desired.into_iter().for_each(|digest| desired.mark_merged(digest));
            node.set_cluster_models(&decision.cluster);
            decision.desired.into_iter().for_each(|state| desired.set_planned(state));
            fetches.follow(decision.fetch, &roster);
            fetches.announce_partial(&mut decision.shared);
            problem.store(decision.problem.or(fetches.problem()).map(Arc::new));
            let versions = u32::try_from(decision.shared.copies.len()).unwrap_or(u32::MAX);
            let changed = local.change(|state| state.shared = Some(Box::new(decision.shared)));
            if let Some(state) = local.set_diagnostics(problem::COPIES, decision.diagnostics).or(changed) {
                discovery.own(state);
            }
            decision.replies.into_iter().for_each(Reply::send);
            if decision.is_unfinished {
                // Hashing many files takes minutes, but commands need a response within seconds.
                while let Ok(request) = requests.try_recv() {
                    pending.push(request);
                }
                continue;
            }
            let wait = if is_synced { fetches.wait().min(RECONCILE_INTERVAL) } else { PAUSE };
            let pause = PAUSE + PAUSE_PER_VERSION * versions;
            let changed = async {
                tokio::select! {
                    () = peer_models_changed(&mut members, &cluster_state, &roster) => {}
                    changed = models.changed() => changed?,
                    () = sleep(wait) => {}
                }
                sleep(pause).await;
                Ok::<(), watch::error::RecvError>(())
            };
            tokio::select! {
                Some(request) = requests.recv(), if pending.len() < requests.max_capacity() => pending.push(request),
                () = desired.fetched.notified() => {}
                changed = changed => if changed.is_err() { return "the node" },
                () = fetches.run(&mut arrived, pause) => {}
            }
        }
    }
}

/// Waits until the members' model state differs from `before`. Most roster updates change only the load.
async fn peer_models_changed(
    members: &mut watch::Receiver<()>,
    cluster_state: &ClusterState,
    before: &Roster,
) {
    loop {
        // Cannot fail, because `cluster_state` owns the sender.
        drop(members.changed().await);
        let roster = cluster_state.roster();
        let (rows, known) = (roster.rows(), before.rows());
        let is_unchanged = |(now, then): (&MemberRow, &MemberRow)| {
            now.node == then.node
                && now.state == then.state
                && now.address == then.address
                && shared_of(now) == shared_of(then)
                && rollouts_of(now).eq(rollouts_of(then))
        };
        if rows.len() != known.len() || !rows.iter().zip(known).all(is_unchanged) {
            return;
        }
        sleep(PAUSE).await;
    }
}

fn rollouts_of(row: &MemberRow) -> impl Iterator<Item = (&ModelName, ModelVersion, RolloutState)> {
    let models = row.member.iter().flat_map(|member| &member.models);
    models.filter_map(|model| Some((&model.name, model.version, model.rollout_state()?)))
}

fn shared_of(row: &MemberRow) -> Option<(bool, Option<&SharedModels>)> {
    row.member.as_ref().map(|member| (member.draining, member.shared.as_deref()))
}

/// Whether a member is absent without having announced its departure.
fn is_missing(row: &MemberRow) -> bool {
    matches!(row.state.parse(), Ok(Standing::Suspect | Standing::Down))
}

/// Runs blocking work without a timeout, on a new thread that yields to the network thread.
pub async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    let body = move || {
        yield_to_the_network();
        drop(done.send(work()));
    };
    thread::Builder::new().name("lineside-models".to_owned()).spawn(body)?;
    result.await.map_err(|_| io::Error::other("internal error"))
}
