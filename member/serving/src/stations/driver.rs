//! Starts and stops this member's stations as its settings and the member list change, and reports their problems.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use lineside_diagnosis::subject;
use lineside_discovery::Discovery;
use lineside_gateway::GatewayRpc;
use lineside_station::{Recipe, Station, StationConfig};
use lineside_wire::{MemberRow, Standing};
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{
    directory::{Directory, LocalStation},
    image_watch::ImageWatch,
    inspector::GatewayInspector,
    metrics::Tally,
    observer::StationObserver,
    placement::place_any,
    problems,
};
use crate::records::Recorder;

/// The interval between checks of placement and problems. Each change of a problem is gossiped.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The interval at which other members are polled for whether they run the stations that the local settings assign to
/// them. A push takes less time.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);

/// The maximum number of checks for which a member that has just started waits for the pushes that it missed.
const CATCH_UP_CHECKS_MAX: u32 = 10;

pub struct Driver {
    pub directory: Arc<Directory>,
    pub discovery: Discovery,
    /// A member without a gateway runs no station, and only reports problems.
    pub gateway: Option<GatewayRpc>,
    /// The gateway for stations with a standby. It calls only the local node, because another node may have other
    /// versions than the pair's hash covers.
    pub own_node_gateway: Option<GatewayRpc>,
    /// Set whenever `gateway` is.
    pub recorder: Option<Arc<Recorder>>,
}

/// The running stations by name, each with its current settings.
type Running = BTreeMap<String, (StationConfig, Station, Arc<StationObserver>)>;

/// The findings from the other members' lists of stations.
#[derive(Default)]
struct Survey {
    /// The stations that their members do not run.
    missing: BTreeSet<String>,
    /// The local stations whose registers overlap another's, each with its problem.
    overlaps: BTreeSet<(String, String)>,
}

impl Driver {
    /// Runs until the member is `closing`, and then stops its stations.
    pub async fn run(self, closing: CancellationToken) {
        let (found, survey) = watch::channel(Survey::default());
        if let Some(gateway) = &self.gateway {
            self.directory.gateway.get_or_init(|| gateway.clone());
        }
        self.directory.load_pairs().await;
        let save = async {
            while closing.run_until_cancelled(sleep(CHECK_INTERVAL)).await.is_some() {
                self.directory.save_pairs(false).await;
                self.directory.audit_takeovers().await;
            }
            // Stay pending, so that `supervise` makes the final write at shutdown.
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = save => {}
            () = self.directory.probe_disk() => {}
            () = self.directory.serve_locally() => {}
            () = self.directory.follow_address_ranks() => {}
            () = self.supervise(&closing, &survey) => {}
            () = self.survey(&found) => {}
            () = self.directory.exchange_heartbeats() => {}
        }
    }

    async fn supervise(&self, closing: &CancellationToken, survey: &watch::Receiver<Survey>) {
        closing.run_until_cancelled(self.catch_up()).await;
        let mut running = Running::new();
        let mut settings = self.directory.settings.clone();
        while !closing.is_cancelled() {
            self.reconcile(&mut running, &self.desired_stations()).await;
            self.report(&survey.borrow());
            self.directory.cameras.release_idle().await;
            tokio::select! {
                () = sleep(CHECK_INTERVAL) => {}
                Ok(()) = settings.changed() => {}
                () = closing.cancelled() => {}
            }
        }
        self.directory.wait_for_address().await;
        self.directory.save_pairs(true).await;
        self.reconcile(&mut running, &[]).await;
        self.directory.cameras.release_all().await;
    }

    /// Waits until this member has received what changed while it was offline, provided that another member responds.
    async fn catch_up(&self) {
        // Until the member list is complete, a second member with the same name may be unknown.
        while !self.directory.cluster_state.is_complete() {
            sleep(CHECK_INTERVAL).await;
        }
        // A push may have moved a station elsewhere.
        for _ in 0..CATCH_UP_CHECKS_MAX {
            if !self.lacks_pushes() {
                return;
            }
            sleep(2 * CHECK_INTERVAL).await;
        }
    }

    fn lacks_pushes(&self) -> bool {
        let own = self.directory.local.state();
        let own_digest = own.settings.unwrap_or_default().digest;
        let is_present =
            |row: &&MemberRow| row.node != own.node && row.state.parse().is_ok_and(Standing::is_present);
        let roster = self.directory.cluster_state.roster();
        let mut others =
            roster.rows().iter().filter(is_present).filter_map(|row| row.member.as_ref()?.settings);
        others.any(|other| ![0, own_digest].contains(&other.digest))
    }

    fn desired_stations(&self) -> Vec<StationConfig> {
        if self.directory.is_revoked() {
            return Vec::new();
        }
        let own_side = |station: &StationConfig| {
            let mut sides = [station.clone()].into_iter().chain(station.for_standby());
            sides.find(|side| self.directory.is_here(&side.member))
        };
        self.directory.config().stations.iter().filter_map(own_side).collect()
    }

    /// Starts, stops and updates stations to match `desired`. Only those that cannot switch to their new settings
    /// restart.
    async fn reconcile(&self, running: &mut Running, desired: &[StationConfig]) {
        let (Some(gateway), Some(own_node_gateway), Some(recorder)) =
            (&self.gateway, &self.own_node_gateway, &self.recorder)
        else {
            return;
        };
        // Stop all outdated stations first, because a new station may take over a port or a camera.
        let outdated =
            running.extract_if(.., |_, (config, ..)| !desired.iter().any(|next| config.can_switch_to(next)));
        let settings = self.directory.config();
        let next = &*settings;
        let stops: Vec<_> = outdated
            .map(|(name, (config, station, observer))| async move {
                let is_kept = next
                    .stations
                    .iter()
                    .any(|it| *it == config || it.for_standby().as_ref() == Some(&config));
                if config.standby.is_none() || is_kept {
                    station.stop().await;
                } else {
                    // Otherwise the PLC would select a standby that still has the old settings.
                    station.retire(self.directory.next_hash(next, &name)).await;
                }
                self.directory.stations().remove(&name);
                tracing::info!(station = name, "a station stopped");
                (name, observer)
            })
            .collect();
        let stopped = BTreeMap::from_iter(join_all(stops).await);
        self.directory.keep_pairs(desired);
        for config in desired {
            if let Some((current, station, observer)) = running.get_mut(&config.name) {
                let is_changed = *current != *config;
                let switch_blocker = is_changed.then(|| self.switch_blocker(current, config)).flatten();
                if is_changed && switch_blocker.is_none() {
                    recorder.apply().await;
                    observer.tally.follow(config);
                    observer.config.store(Arc::new(config.clone()));
                    station.switch_to(config.clone());
                    current.clone_from(config);
                    // Update the heartbeat at once: until then, a standby with the old settings could take over.
                    self.directory.heartbeat_here(&config.name, None);
                    tracing::info!(station = config.name, "a station switched to new settings");
                }
                if let Some(local) = self.directory.stations().get_mut(&config.name) {
                    local.switch_blocker = switch_blocker;
                }
                if let Some(pair) = self.directory.pairs().get_mut(&config.name) {
                    pair.cannot_record = recorder.is_failing_for(current);
                }
                continue;
            }
            let inspector = GatewayInspector {
                gateway: GatewayRpc::clone(if config.standby.is_some() { own_node_gateway } else { gateway }),
                cluster_state: Arc::clone(&self.directory.cluster_state),
                pairs: config.standby.is_some().then(|| Arc::downgrade(&self.directory)),
            };
            let quality = match stopped.get(&config.name) {
                // A restart for new settings keeps the last hour's counts.
                Some(before) => before.tally.quality_for(config),
                None => gateway.shared().metrics.quality.station(&config.name, &config.models()),
            };
            let tally = Arc::new(Tally::new(quality));
            // The record store must be open before the station's first part.
            recorder.apply().await;
            let observer = Arc::new(StationObserver {
                config: ArcSwap::from_pointee(config.clone()),
                tally: Arc::clone(&tally),
                recorder: Arc::clone(recorder),
            });
            self.directory.cameras.release(config).await;
            let station = Station::start(config.clone(), Arc::new(inspector), observer.clone());
            self.directory.add_pair(station.handle(), Arc::clone(&tally));
            let local = LocalStation {
                handle: station.handle(),
                images: ImageWatch::start(station.handle()),
                tally,
                switch_blocker: None,
                model_problems: Vec::new(),
                has_image_check: None,
                missed_defects_unknown: false,
            };
            self.directory.stations().insert(config.name.clone(), local);
            running.insert(config.name.clone(), (config.clone(), station, observer));
            tracing::info!(station = config.name, model = config.models().join(", "), "a station started");
        }
    }

    /// Returns why a station cannot switch to its next settings yet, if it cannot.
    fn switch_blocker(&self, current: &StationConfig, next: &StationConfig) -> Option<String> {
        let (settings, roster, before) =
            (self.directory.config(), self.directory.cluster_state.roster(), current.all_recipes());
        let serves = |recipe: &Recipe| {
            // A pair runs its inferences on the member's own node, unless a route provides a fallback.
            let is_here = || self.directory.fingerprint(&recipe.model, recipe.version).is_ok();
            settings.serves(recipe, roster.models())
                && (next.standby.is_none() || settings.serves(recipe, &[]) || is_here())
        };
        // Waiting for a model that has not been pushed yet would split a pair's settings as soon as one member
        // restarts.
        let awaits_first_push = |number: &u16, recipe: &Recipe| {
            let is_known = roster.models().iter().any(|model| model.name.as_str() == recipe.model);
            next.standby.is_some() && !before.contains_key(number) && !is_known
        };
        let mut recipes = next
            .all_recipes()
            .into_iter()
            .filter_map(|(number, it)| (!awaits_first_push(&number, &it)).then_some(it));
        let missing =
            recipes.find(|recipe| !before.values().any(|old| old.has_model_of(recipe)) && !serves(recipe))?;
        Some(format!("it goes on with its earlier settings, since {}", problems::unserved_model(&missing)))
    }

    fn report(&self, Survey { missing, overlaps }: &Survey) {
        let Self { directory, discovery, gateway, .. } = self;
        let (config, roster) = (directory.config(), directory.cluster_state.roster());
        let mut diagnostics = Vec::new();
        for station in &config.stations {
            let found = match (directory.stations().get_mut(&station.name), place_any(station, roster.rows()))
            {
                (Some(local), _) => {
                    let (running, models) = (local.handle.config(), roster.models());
                    let has_route =
                        |name: &str| gateway.as_ref().is_some_and(|rpc| rpc.shared().routing.covers(name));
                    local.model_problems = problems::of_models(&running, models, has_route);
                    local.has_image_check = problems::has_image_check(&running, models);
                    local.missed_defects_unknown = problems::missed_defects_unknown(&running, models);
                    let status = directory.status(local);
                    diagnostics
                        .extend(status.warnings.iter().map(|warning| problems::warning(station, warning)));
                    let overlaps = overlaps.iter().filter(|(name, _)| *name == station.name);
                    status.problems.into_iter().chain(overlaps.map(|(_, problem)| problem.clone())).collect()
                }
                (None, _) if directory.is_revoked() => vec![problems::REVOKED.to_owned()],
                (None, Err(problem)) => vec![problem.to_string()],
                (None, Ok(_)) if missing.contains(&station.name) => {
                    vec![problems::not_configured(station)]
                }
                (None, Ok(_)) => Vec::new(),
            };
            diagnostics.extend(found.iter().map(|problem| problems::diagnostic(station, problem)));
        }
        // Only the first few are shown, so sort by severity.
        diagnostics.sort_by_key(|diagnostic| diagnostic.severity);
        // Fast path: avoid the copy of the whole state that a change requires.
        if diagnostics.is_empty()
            && directory.local.state().diagnostics.iter().all(|own| own.about != subject::STATIONS)
        {
            return;
        }
        if let Some(state) = directory.local.set_diagnostics(subject::STATIONS, diagnostics) {
            discovery.own(state);
        }
    }

    /// Periodically compares the local stations with those that the other members list. Never returns.
    async fn survey(&self, found: &watch::Sender<Survey>) {
        let mut before = Survey::default();
        loop {
            sleep(SURVEY_INTERVAL).await;
            let missing = self.directory.missing_elsewhere().await;
            let overlaps = self.directory.overlaps_here().await;
            // Report only what is found twice in a row: a member that has just started has not started its stations
            // yet, and a station that is being moved briefly runs twice.
            found.send_replace(Survey {
                missing: &missing & &before.missing,
                overlaps: &overlaps & &before.overlaps,
            });
            before = Survey { missing, overlaps };
        }
    }
}
