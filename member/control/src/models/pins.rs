//! Keeps the versions that recipes pin loaded, until no station uses them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use lineside_distribution::DesiredState;
use lineside_member_config::{Config, recipes::Recipe};
use lineside_mesh::{Destination, Mesh, Outbound};
use lineside_node::{Node, VersionId};
use lineside_wire::{
    DesiredParams, DesiredResult, MemberRow, ModelName, ModelState, ModelVersion, Standing, VersionState,
    decode_part, method,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::push_targets;
use crate::cluster::state::ClusterState;

/// How often to check whether the successors of pinned versions are being served.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a version stays loaded once its successor is served, so that gossip can reach the station's member.
const GRACE: Duration = Duration::from_secs(15);

/// Longest wait for a model's desired state.
const DESIRED_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
struct Pins {
    /// Each station's last recipes whose models were served. It keeps using them until the next recipes' models are.
    settled: BTreeMap<String, Vec<Recipe>>,
    /// When each version was last needed.
    needed: BTreeMap<VersionId, Instant>,
}

impl Pins {
    fn update(
        &mut self,
        wanted: BTreeMap<String, Vec<Recipe>>,
        serves: impl Fn(&Recipe) -> bool,
        now: Instant,
    ) -> Vec<VersionId> {
        self.settled.retain(|station, _| wanted.contains_key(station));
        for (station, recipes) in wanted {
            let settled = self.settled.entry(station).or_insert_with(|| recipes.clone());
            self.needed.extend(recipes.iter().chain(&*settled).filter_map(pin).map(|id| (id, now)));
            if recipes
                .iter()
                .all(|recipe| settled.iter().any(|old| old.has_model_of(recipe)) || serves(recipe))
            {
                *settled = recipes;
            }
        }
        self.needed.retain(|_, last| now < *last + GRACE);
        self.needed.keys().cloned().collect()
    }
}

fn pin(recipe: &Recipe) -> Option<VersionId> {
    Some(VersionId { name: recipe.model.parse().ok()?, version: ModelVersion(recipe.version?) })
}

/// The versions that these settings pin.
pub fn station_pins(config: &Config) -> Vec<VersionId> {
    let recipes = config.stations.iter().flat_map(|station| station.all_recipes().into_values());
    BTreeSet::from_iter(recipes.filter_map(|recipe| pin(&recipe))).into_iter().collect()
}

/// Keeps the node's pinned versions in sync with the settings. Never returns.
pub async fn keep_station_pins(
    node: Node,
    cluster_state: Arc<ClusterState>,
    mut settings: watch::Receiver<Arc<Config>>,
) -> &'static str {
    let mut pins = Pins::default();
    loop {
        let config = Arc::clone(&settings.borrow_and_update());
        follow(&mut pins, &config, &node, &cluster_state);
        tokio::select! {
            () = sleep(CHECK_INTERVAL) => {}
            Ok(()) = settings.changed() => {}
        }
    }
}

fn follow(pins: &mut Pins, config: &Config, node: &Node, cluster_state: &ClusterState) {
    let (stations, roster) = (config.stations.iter(), cluster_state.roster());
    let wanted = stations.map(|it| (it.name.clone(), it.all_recipes().into_values().collect())).collect();
    let serves = |recipe: &Recipe| {
        // A member of a pair waits for its own node.
        let own = node.models();
        let is_here = own.iter().any(|model| model.name.as_str() == recipe.model);
        config.serves(recipe, if is_here { &own[..] } else { roster.models() })
    };
    node.set_station_pins(&pins.update(wanted, serves, Instant::now()));
}

/// Why no node could load the version that a recipe pins, with the remedy.
pub async fn lacks_version(mesh: &Mesh, rows: &[MemberRow], recipe: &Recipe) -> Option<String> {
    let VersionId { name, version } = pin(recipe)?;
    let (is_loaded, is_stored) = availability(rows, &name, version);
    if is_loaded {
        return None;
    }
    let why = if !is_stored {
        "is on no running member: push it again".to_owned()
    } else if desired(mesh, rows, &name).await.state(&name, version) == VersionState::Active {
        return None;
    } else {
        format!(
            "was rolled back or removed: bring it back with `lineside models restore {name} --version {version}`"
        )
    };
    Some(format!("version {version} of the model {name} {why}"))
}

/// Whether a present member has loaded a version, and whether one has its files.
fn availability(rows: &[MemberRow], name: &ModelName, version: ModelVersion) -> (bool, bool) {
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let members = Vec::from_iter(present.filter_map(|row| row.member.as_ref()));
    let mut models = members.iter().flat_map(|member| &member.models);
    let is_stored = members.iter().filter_map(|member| member.shared.as_deref()).any(|shared| {
        shared.copies.iter().any(|copy| copy.name == *name && copy.version == version && !copy.partial)
            || shared.idle.get(name).is_some_and(|idle| idle.contains(&version))
    });
    (models.any(|it| it.name == *name && it.version == version && it.state == ModelState::Ready), is_stored)
}

/// Fetches a model's desired state. Returns an empty state on failure.
async fn desired(mesh: &Mesh, rows: &[MemberRow], name: &ModelName) -> DesiredState {
    let mut state = DesiredState::default();
    if let Some(row) = push_targets(rows).into_iter().next() {
        let call =
            Outbound::new(method::MODELS_DESIRED, DesiredParams { model: Some(name.clone()), after: None });
        let to = Destination::from(row);
        if let Ok(Ok(reply)) = timeout(DESIRED_TIMEOUT, mesh.call(to, call)).await
            && let Ok(DesiredResult { models, .. }) = decode_part(&reply.result)
        {
            models.iter().for_each(|model| state.merge(model));
        }
    }
    state
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_stays_until_its_successor_has_served_for_a_while() {
        let (mut pins, start) = (Pins::default(), Instant::now());
        let mut update = |version: u64, serves: bool, graces: u32| {
            let recipes = vec![Recipe { version: Some(version), ..Recipe::of("caps") }, Recipe::of("broken")];
            let serves = |recipe: &Recipe| serves && recipe.model == "caps";
            let kept = pins.update([("cell".to_owned(), recipes)].into(), serves, start + GRACE * graces);
            Vec::from_iter(kept.iter().map(|id| id.version.0))
        };
        assert_eq!(update(1, true, 0), [1]);
        assert_eq!(update(2, false, 1), [1, 2]);
        assert_eq!(update(2, false, 9), [1, 2]);
        assert_eq!(update(2, true, 10), [1, 2]);
        assert_eq!(update(2, true, 11), [2]);
    }
}
