//! Looks again whenever something has changed, tells the others, and has one version after another fetched.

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
    desired::DesiredSync,
    fetcher::Fetcher,
    fetches::Fetches,
    requests::Reply,
    server::Request,
};
use crate::cluster::{local_member::LocalMember, state::ClusterState};

/// How often it is looked without a reason: files that do not serve are changed without a word.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Shortest time between two looks: members that start tell something new many times a second.
const PAUSE: Duration = Duration::from_millis(200);

/// Further time between two looks, for each version here. A look costs time for every version, and a node that joins would
/// otherwise look once for each one that arrives or loads: the square of their number.
const PAUSE_PER_VERSION: Duration = Duration::from_millis(5);

/// How long no member may have been missing before a copy is given up that others have: in a partition copies grow, and
/// never shrink.
const SETTLED_AFTER: Duration = Duration::from_secs(600);

/// What a person has to look after, where models are copied.
pub type SharingProblem = Arc<ArcSwapOption<String>>;

/// What sharing needs of the member.
pub struct ModelSharing {
    pub local: Arc<LocalMember>,
    pub discovery: Discovery,
    pub cluster_state: Arc<ClusterState>,
    pub node: Node,
    pub mesh: Mesh,
    pub server: Arc<PieceServer>,
    /// What people want of it.
    pub requests: mpsc::Receiver<Request>,
    pub catalog: Catalog,
    pub problem: SharingProblem,
}

/// Tells the mesh while the node serves calls, however they arrive. Incoming models then leave room on the cable.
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
        let mut sync = DesiredSync::new(own, mesh.clone());
        let (store, files) = (catalog.store.clone(), FileWorker::default());
        let mut fetches = Fetches::new(Fetcher { own, mesh, store, server: Arc::clone(&server), files });
        let mut arrived = Vec::new();
        let mut asked = Vec::new();
        // Whoever has just started does not know who is missing.
        let mut missing_at = Instant::now();
        loop {
            members.borrow_and_update();
            let is_listed = cluster_state.is_complete();
            let roster = cluster_state.roster();
            if roster.rows().iter().any(is_missing) {
                missing_at = Instant::now();
            }
            let heard = sync.fetch(&roster).await;
            models.borrow_and_update();
            let is_synced = is_listed && sync.is_complete(&roster);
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
                heard,
                is_synced,
                requests: std::mem::take(&mut asked),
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
                    // What is loaded serves on, which is worth more than a member that ends.
                    return std::future::pending().await;
                }
            };
            asked.extend(decision.waiting);
            server.publish(decision.sources, decision.desired);
            decision.shared.desired.into_iter().for_each(|digest| sync.contains(digest));
            node.set_cluster_models(&decision.cluster);
            fetches.follow(decision.fetch, &roster);
            fetches.tell_partial(&mut decision.shared);
            problem.store(decision.problem.or(fetches.problem()).map(Arc::new));
            let versions = u32::try_from(decision.shared.copies.len()).unwrap_or(u32::MAX);
            let changed = local.change(|state| state.shared = Some(Box::new(decision.shared)));
            if let Some(state) = local.set_diagnostics(problem::COPIES, decision.diagnostics).or(changed) {
                discovery.own(state);
            }
            decision.replies.into_iter().for_each(Reply::send);
            if decision.is_unfinished || sync.has_more(&roster) {
                // Many files take minutes, and people wait for seconds.
                while let Ok(request) = requests.try_recv() {
                    asked.push(request);
                }
                continue;
            }
            let wait = if is_synced { fetches.wait().min(LOOK_EVERY) } else { PAUSE };
            let pause = PAUSE + PAUSE_PER_VERSION * versions;
            let changed = async {
                tokio::select! {
                    () = news(&mut members, &cluster_state, &roster) => {}
                    changed = models.changed() => changed?,
                    () = sleep(wait) => {}
                }
                sleep(pause).await;
                Ok::<(), watch::error::RecvError>(())
            };
            tokio::select! {
                Some(request) = requests.recv(), if asked.len() < requests.max_capacity() => asked.push(request),
                changed = changed => if changed.is_err() { return "the node" },
                () = fetches.run(&mut arrived, pause) => {}
            }
        }
    }
}

/// Waits until the members say something else of their models than in this roster. Most of what changes is their load.
async fn news(members: &mut watch::Receiver<()>, cluster_state: &ClusterState, before: &Roster) {
    loop {
        // The sender is in the state, which is here.
        drop(members.changed().await);
        let roster = cluster_state.roster();
        let (rows, known) = (roster.rows(), before.rows());
        let says_the_same = |(now, then): (&MemberRow, &MemberRow)| {
            now.node == then.node
                && now.state == then.state
                && now.address == then.address
                && shared_of(now) == shared_of(then)
                && rollouts_of(now).eq(rollouts_of(then))
        };
        if rows.len() != known.len() || !rows.iter().zip(known).all(says_the_same) {
            return;
        }
        sleep(PAUSE).await;
    }
}

fn rollouts_of(row: &MemberRow) -> impl Iterator<Item = (&ModelName, ModelVersion, RolloutState)> {
    let models = row.member.iter().flat_map(|member| &member.models);
    models.filter_map(|model| {
        Some((&model.name, model.version, model.engine.as_ref()?.rollout.as_ref()?.state))
    })
}

fn shared_of(row: &MemberRow) -> Option<(bool, Option<&SharedModels>)> {
    row.member.as_ref().map(|member| (member.draining, member.shared.as_deref()))
}

/// Whether a member is not there, and did not say that it leaves.
fn is_missing(row: &MemberRow) -> bool {
    matches!(row.state.parse(), Ok(Standing::Suspect | Standing::Down))
}

/// Runs work that blocks, for as long as it takes, beside the network's thread, which goes first.
pub async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    let body = move || {
        yield_to_the_network();
        drop(done.send(work()));
    };
    thread::Builder::new().name("lineside-models".to_owned()).spawn(body)?;
    result.await.map_err(|_| io::Error::other("internal error"))
}
