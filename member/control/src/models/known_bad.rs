//! Tries a new version on the known bad parts: the recorded images that the serving version fails.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use lineside_balancer::Roster;
use lineside_gateway::records::RecordsClient;
use lineside_member_config::Config;
use lineside_mesh::{Destination, Mesh};
use lineside_records::{Filter, Search};
use lineside_wire::{ModelInfo, ModelName, ModelState, ModelVersion, NodeId, Standing, Task};
use serde::{Deserialize, Serialize};
use tokio::{sync::Mutex, time::timeout};

use crate::{child, cluster::state::ClusterState};

/// Timeout for a gateway's search, which waits for every member with records.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a replay, with the loads of both versions. A push waits twice as long.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(300);

/// What a member asks of its child process, which gives the objection to the candidate, if there is one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KnownBadOrder {
    pub name: ModelName,
    /// The candidate's number.
    pub version: ModelVersion,
    /// The candidate's folder, unless the cluster has it.
    pub folder: Option<PathBuf>,
    /// The models whose records are replayed: `name`, and the pipelines that follow it.
    pub replayed: Vec<ModelName>,
}

impl KnownBadOrder {
    /// Returns `None` if the version replaces none, or nothing that it would change takes images.
    pub(super) fn new(
        roster: &Roster,
        name: &ModelName,
        version: ModelVersion,
        folder: Option<PathBuf>,
    ) -> Option<Self> {
        let serving = |name: &ModelName| {
            let versions =
                roster.models().iter().filter(|model| model.name == *name && model.takes_requests());
            versions.max_by_key(|model| model.precedence())
        };
        serving(name).filter(|model| model.version < version)?;
        let shared = roster.rows().iter().filter_map(|row| row.member.as_ref()?.shared.as_deref());
        let pipelines = shared.flat_map(|shared| &shared.pipelines);
        let users =
            pipelines.filter(|it| it.models.iter().any(|used| used.name == *name && used.version.is_none()));
        // A model that loads on demand lists its tasks only after that.
        let may_judge =
            |model: &ModelInfo| model.state != ModelState::Ready || model.tasks.contains(&Task::Predict);
        let names = users.map(|pipeline| &pipeline.name).chain([name]);
        let mut replayed = Vec::from_iter(names.filter(|name| serving(name).is_some_and(may_judge)).cloned());
        replayed.sort();
        replayed.dedup();
        (!replayed.is_empty()).then(|| Self { name: name.clone(), version, folder, replayed })
    }
}

/// Runs this member's replays.
pub struct KnownBadParts {
    own: NodeId,
    mesh: Mesh,
    cluster_state: Arc<ClusterState>,
    config: Config,
    /// Each replay loads two versions, so they run one at a time.
    turn: Mutex<()>,
}

impl KnownBadParts {
    pub fn new(own: NodeId, mesh: Mesh, cluster_state: Arc<ClusterState>, config: Config) -> Arc<Self> {
        Arc::new(Self { own, mesh, cluster_state, config, turn: Mutex::default() })
    }

    /// Returns what speaks against the candidate. Nothing does without records that have images.
    ///
    /// # Errors
    /// There are such records, and the two versions cannot be compared on them.
    pub(super) async fn objection(&self, order: &KnownBadOrder) -> io::Result<Option<String>> {
        let mut replayed = Vec::new();
        for model in &order.replayed {
            if self.has_images(model).await {
                replayed.push(model.clone());
            }
        }
        if replayed.is_empty() {
            return Ok(None);
        }
        let order = KnownBadOrder { replayed, ..order.clone() };
        let replay = async {
            let _turn = self.turn.lock().await;
            child::replay("replay-known-bad", &order, &self.config, drop).await
        };
        let replayed = timeout(REPLAY_TIMEOUT, replay).await.unwrap_or_else(|late| Err(late.into()));
        replayed
            .map_err(|error| io::Error::other(format!("it cannot be tried on the known bad parts: {error}")))
    }

    /// Asks the gateways in turn. Without one that responds, there are no records.
    async fn has_images(&self, model: &ModelName) -> bool {
        let roster = self.cluster_state.roster();
        let alive = roster.rows().iter().filter(|row| row.state.parse() == Ok(Standing::Alive));
        let mut gateways =
            Vec::from_iter(alive.filter(|row| row.member.as_ref().is_some_and(|member| member.gateway)));
        gateways.sort_by_key(|row| row.node != self.own);
        let filter = Filter { model: Some(model.to_string()), has_image: Some(true), ..Filter::default() };
        for row in gateways {
            let records = RecordsClient::new(self.mesh.clone(), Destination::from(row));
            let search = records.search(Search { filter: filter.clone(), cursor: None, limit: 1 });
            if let Ok(Ok(found)) = timeout(SEARCH_TIMEOUT, search).await {
                return !found.page.records.is_empty();
            }
        }
        false
    }
}
