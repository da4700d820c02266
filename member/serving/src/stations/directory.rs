//! Lists and triggers the stations of the whole cluster, for this member's gateway and for the other gateways.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use lineside_certs::roles;
use lineside_gateway::stations::{
    ActiveMember, ImageHead, ImageParams, StationBackend, StationList, SwitchParams, TriggerParams,
    station_models, unknown_station,
};
use lineside_member_config::Config;
use lineside_member_control::cluster::{fan_out, local_member::LocalMember, state::ClusterState};
use lineside_mesh::{CallFailure, Destination, Incoming, Mesh, Outbound, Served};
use lineside_node::NodeService;
use lineside_station::{StationConfig, StationHandle, Status, TriggerError};
use lineside_wire::{Empty, Fault, FaultCode, PayloadBuilder, decode_part};
use prometheus_client::registry::Registry;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    cameras::Cameras,
    image_watch::ImageWatch,
    metrics::{Snapshot, Tally},
    overlaps,
    placement::{place, place_any},
    problems,
    standby::{
        pairs::Pair,
        switch::RETRY_INTERVAL,
        takeover::{Heartbeat, Order},
    },
};

/// Longest wait for a member's list of stations: it has nothing to look for.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest wait for a forwarded trigger: the longest deadline of a station, and the way there and back.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(62);

/// Longest wait for a live image: 64 MiB on a slow network.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Shortest wait for the active member of a pair to respond, however short the station's deadline is.
const SEARCH_TIMEOUT_MIN: Duration = Duration::from_millis(250);

/// How long after its deadline a pair's result may arrive. Its member is lost then, and the next part must not wait.
const RESULT_GRACE: Duration = Duration::from_millis(500);

/// A station as `stations.list` shows it.
type Row = Map<String, Value>;

pub struct Directory {
    pub local: Arc<LocalMember>,
    pub cluster_state: Arc<ClusterState>,
    pub(super) settings: watch::Receiver<Arc<Config>>,
    pub mesh: Mesh,
    pub(super) cameras: Cameras,
    pub(super) node: Option<Arc<NodeService>>,
    /// The stations here that have a standby, by name.
    pub(super) pairs: Mutex<BTreeMap<String, Pair>>,
    /// Those that run here, by name. The driver keeps it up to date.
    stations: Mutex<BTreeMap<String, LocalStation>>,
}

pub(super) struct LocalStation {
    pub(super) handle: StationHandle,
    pub(super) images: ImageWatch,
    pub(super) tally: Arc<Tally>,
    /// Why it does not run with its latest settings yet.
    pub(super) awaited: Option<String>,
    pub(super) model_problems: Vec<String>,
    pub(super) model_warnings: Vec<String>,
    pub(super) has_image_check: Option<bool>,
    pub(super) missed_defects_unknown: bool,
}

/// Where a station runs.
enum Location {
    One(Destination),
    /// Its two members, and its deadline.
    Pair([String; 2], Duration),
}

/// The params of `stations.forward`. Without any, it lists.
#[derive(Default, Deserialize, Serialize)]
struct Forward {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trigger: Option<TriggerParams>,
    /// Whether the sender has chosen this member of a pair as the active one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_chosen: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    image: Option<ImageParams>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    heartbeat: Option<HeartbeatParams>,
}

#[derive(Deserialize, Serialize)]
struct HeartbeatParams {
    station: String,
    order: Option<Order>,
}

/// The result of `stations.forward` for an image, whose file is the payload. An earlier release lists instead.
#[derive(Deserialize, Serialize)]
struct ForwardedImage {
    is_image: bool,
    head: Option<ImageHead>,
}

impl LocalStation {
    fn status(&self) -> Status {
        let mut status = self.handle.status();
        status.problems.extend(self.images.problem());
        status.problems.extend(self.awaited.clone());
        status.problems.extend(self.model_problems.iter().cloned());
        status.warnings.extend(self.model_warnings.iter().cloned());
        status.image_check = self.has_image_check;
        status.missed_defects_unknown = self.missed_defects_unknown;
        status
    }
}

/// Answers `stations.forward`. The response is JSON in the payload, because a prediction can be too long for a head.
pub fn serve(directory: Arc<Directory>, call: Incoming) -> Served {
    Served::Later(Box::pin(async move {
        let outcome = match decode_part(&call.params) {
            // A gateway of an earlier release, or one without the settings, takes either member for the only one.
            Ok(Forward { trigger: Some(params), is_chosen: false, .. })
                if directory.has_pair(&params.station) =>
            {
                directory.trigger(params, &|_| true).await
            }
            Ok(Forward { trigger: Some(params), .. }) => directory.trigger_here(params).await,
            Ok(Forward { image: Some(params), .. }) => match directory.image_here(&params) {
                Ok(image) => {
                    let (mut payload, (head, file)) = (PayloadBuilder::new(), image.unzip());
                    payload.push(file.unwrap_or_default());
                    return call.reply.answer(&ForwardedImage { is_image: true, head }, None, payload);
                }
                Err(fault) => Err(fault),
            },
            Ok(Forward { heartbeat: Some(HeartbeatParams { station, order }), .. }) => {
                Ok(json!(directory.heartbeat_here(&station, order)))
            }
            Ok(Forward { .. }) => Ok(directory.rows_here().into()),
            Err(fault) => Err(fault),
        };
        match outcome {
            Ok(json) => {
                let mut payload = PayloadBuilder::new();
                payload.push(json.to_string().into());
                call.reply.answer(&Empty {}, None, payload);
            }
            Err(fault) => call.reply.fail(&fault, None),
        }
    }))
}

impl Directory {
    pub fn new(
        local: Arc<LocalMember>,
        cluster_state: Arc<ClusterState>,
        settings: watch::Receiver<Arc<Config>>,
        mesh: Mesh,
        node: Option<Arc<NodeService>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local,
            cluster_state,
            settings,
            mesh,
            cameras: Cameras::default(),
            node,
            pairs: Mutex::default(),
            stations: Mutex::default(),
        })
    }

    pub(super) fn stations(&self) -> MutexGuard<'_, BTreeMap<String, LocalStation>> {
        self.stations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_pair(&self, station: &str) -> bool {
        self.pairs().contains_key(station)
    }

    /// The stations that would stop without this member: those without a standby, and those whose standby is not ready.
    pub(crate) fn names_here(&self) -> (Vec<String>, Vec<String>) {
        let (stations, pairs) = (self.stations(), self.pairs());
        let alone = stations.keys().filter(|name| !pairs.contains_key(*name));
        let unready = pairs.iter().filter(|(_, pair)| !pair.is_dispensable());
        (alone.cloned().collect(), unready.map(|(name, _)| name.clone()).collect())
    }

    /// The status of a station here. With a standby, it is that of the pair.
    pub(super) fn status(&self, station: &LocalStation) -> Status {
        let mut status = station.status();
        if let Some(pair) = self.pairs().get(&status.name) {
            pair.complete(&mut status);
        }
        status
    }

    /// Where the member with this name or id is, or why it runs no station.
    pub(super) fn destination(&self, member: &str) -> Result<Destination, String> {
        let roster = self.cluster_state.roster();
        place(member, roster.rows()).map(|row| Destination { node: row.node, address: row.address })
    }

    pub(super) fn is_here(&self, member: &str) -> bool {
        self.destination(member).is_ok_and(|to| to.node == self.local.state().node)
    }

    pub fn config(&self) -> Arc<Config> {
        Arc::clone(&self.settings.borrow())
    }

    /// Whether this member was revoked. It then hears of no push, so its stations may be running elsewhere.
    pub(super) fn is_revoked(&self) -> bool {
        self.cluster_state.is_revoked(self.local.state().node) || self.mesh.is_rejected_as_revoked()
    }

    /// Returns the stations of the settings here whose member responds, and does not list them.
    pub(super) async fn missing_elsewhere(&self) -> BTreeSet<String> {
        let (config, roster, own) = (self.config(), self.cluster_state.roster(), self.local.state().node);
        let mut by_member = BTreeMap::<_, Vec<_>>::new();
        for station in &config.stations {
            if let Some(row) = place(&station.member, roster.rows()).ok().filter(|row| row.node != own) {
                by_member.entry((row.node, row.address)).or_default().push(station.name.clone());
            }
        }
        let asked = by_member.into_iter().map(async |((node, address), mut names)| {
            let rows = self.rows_at(Destination { node, address }).await?;
            names.retain(|name| find(&rows, name).is_none());
            Some(names)
        });
        join_all(asked).await.into_iter().flatten().flatten().collect()
    }

    /// Returns the stations here whose registers overlap those of another member's, each with its problem.
    pub(super) async fn overlaps_here(&self) -> BTreeSet<(String, String)> {
        if self.stations().values().all(|local| local.handle.config().trigger.block().is_none()) {
            return BTreeSet::new();
        }
        let all = self.gather(Instant::now() + LIST_TIMEOUT).await.stations;
        let problem = |row: &Row| Some((text(row, "name").to_owned(), overlaps::problem(row, &all)?));
        self.rows_here().iter().filter_map(problem).collect()
    }

    fn rows_here(&self) -> Vec<Row> {
        let roster = self.cluster_state.roster();
        let describe = |station: &LocalStation| {
            let status = self.status(station);
            let config = station.handle.config();
            let last = status.last.as_ref().and_then(|last| config.recipe(last.recipe));
            let recipe = last.or_else(|| config.all_recipes().into_values().next()).unwrap_or_default();
            let mut fields = json!(status);
            fields["image_limits"] = json!(problems::image_limits(&recipe, roster.models()));
            fields["image_report"] = json!(station.handle.last_image_report());
            if let Some(pair) = self.pairs().get(&status.name) {
                pair.describe(&mut fields);
            }
            row(fields, true)
        };
        self.stations().values().map(describe).collect()
    }

    /// Returns the stations that run on another member, or `None` if it does not respond.
    async fn rows_at(&self, to: Destination) -> Option<Vec<Row>> {
        let call = Outbound::new(roles::STATIONS_FORWARD, Forward::default());
        match timeout(LIST_TIMEOUT, self.mesh.call(to, call)).await.ok()? {
            Ok(reply) => serde_json::from_slice(&reply.payload).ok(),
            // An earlier release runs none.
            Err(CallFailure::Fault { fault, .. }) if fault.code == FaultCode::MethodNotFound => {
                Some(Vec::new())
            }
            Err(_) => None,
        }
    }

    /// Returns another member's heartbeat, if it runs the station. An earlier release lists instead.
    pub(super) async fn heartbeat_at(
        &self,
        to: Destination,
        station: &str,
        order: Option<Order>,
    ) -> Option<Heartbeat> {
        let heartbeat = Some(HeartbeatParams { station: station.to_owned(), order });
        let call = Outbound::new(roles::STATIONS_FORWARD, Forward { heartbeat, ..Forward::default() });
        serde_json::from_slice(&self.mesh.call(to, call).await.ok()?.payload).ok()
    }

    /// Returns the rows of all members, so two for a pair.
    async fn gather(&self, deadline: Instant) -> StationList {
        let roster = self.cluster_state.roster();
        let others = fan_out::other_gateways(roster.rows(), self.local.state().node);
        let responses =
            join_all(others.iter().map(|other| timeout_at(deadline, self.rows_at(other.to)))).await;
        let mut list = StationList { stations: self.rows_here(), unreachable: Vec::new() };
        for (other, response) in others.into_iter().zip(responses) {
            match response {
                Ok(Some(rows)) => list.stations.extend(rows),
                Ok(None) | Err(_) => list.unreachable.push(other.name),
            }
        }
        list
    }

    async fn list_all(&self, deadline: Instant) -> StationList {
        let mut list = self.gather(deadline).await;
        let roster = self.cluster_state.roster();
        let found: Vec<_> = list.stations.iter().map(|row| overlaps::problem(row, &list.stations)).collect();
        for (row, problem) in list.stations.iter_mut().zip(found) {
            if let Some(Value::Array(problems)) = row.get_mut("problems") {
                problems.extend(problem.map(Value::String));
            }
        }
        merge_pairs(&mut list.stations);
        for station in &self.config().stations {
            if find(&list.stations, &station.name).is_some() {
                continue;
            }
            let problem = match place_any(station, roster.rows()) {
                _ if self.is_revoked() => problems::REVOKED.to_owned(),
                Err(problem) => problem,
                Ok(_) if !self.cluster_state.is_complete() => "this gateway is starting".to_owned(),
                Ok(row) if list.unreachable.contains(&row.name) => {
                    format!("its member {} does not respond", row.name)
                }
                Ok(_) => problems::not_configured(station),
            };
            let StationConfig { name, member, region, trigger, .. } = station;
            let mut fields = json!({"name": name, "member": member, "model": station.first_model(), "recipes": station.recipe_models(), "recipe_details": station.recipe_details(), "region": region, "trigger": trigger.kind(), "problems": [problem]});
            if let Some(standby) = &station.standby {
                fields["standby"] =
                    json!({"member": standby, "ready": false, "reason": "it does not respond"});
                fields["active"] = false.into();
                fields["switches"] = json!([]);
            }
            list.stations.push(row(fields, false));
        }
        list.stations.sort_by_cached_key(|row| text(row, "name").to_owned());
        list
    }

    fn handle(&self, station: &str) -> Result<StationHandle, Fault> {
        let handle = self.stations().get(station).map(|local| local.handle.clone());
        handle.ok_or_else(|| {
            not_running(station, &format!("{} is starting, or has other settings", self.local.state().name))
        })
    }

    fn image_here(
        &self,
        ImageParams { station, after }: &ImageParams,
    ) -> Result<Option<(ImageHead, Bytes)>, Fault> {
        let latest = self.handle(station)?.latest_image().filter(|(number, _)| Some(*number) != *after);
        Ok(latest.map(|(number, frame)| {
            let age_ms = Instant::from_std(frame.arrived).elapsed().as_millis() as u64;
            (ImageHead { number, age_ms }, frame.bytes)
        }))
    }

    async fn image_at(
        &self,
        to: Destination,
        params: ImageParams,
    ) -> Result<Option<(ImageHead, Bytes)>, Fault> {
        let station = params.station.clone();
        let call =
            Outbound::new(roles::STATIONS_FORWARD, Forward { image: Some(params), ..Forward::default() });
        match timeout(IMAGE_TIMEOUT, self.mesh.call(to, call)).await {
            Ok(Ok(reply)) => match decode_part(&reply.result) {
                Ok(ForwardedImage { head, .. }) => Ok(head.map(|head| (head, reply.payload))),
                Err(_) => Err(not_running(&station, "its member must be upgraded to provide a live image")),
            },
            Ok(Err(CallFailure::Fault { fault, .. })) => Err(fault),
            Ok(Err(failure)) => Err(not_running(&station, &failure.to_string())),
            Err(_) => Err(not_running(&station, "its member did not respond in time")),
        }
    }

    async fn trigger_here(
        &self,
        TriggerParams { station, part, recipe }: TriggerParams,
    ) -> Result<Value, Fault> {
        let handle = self.handle(&station)?;
        let inspection = handle.trigger(part.map(String::from), recipe).await.map_err(|error| {
            let code = match error {
                TriggerError::Busy => FaultCode::Busy,
                TriggerError::PlcOnly | TriggerError::CameraOnly => FaultCode::InvalidRequest,
                TriggerError::InvalidPart => FaultCode::InvalidParams,
                // The one code by which a gateway knows that it may try the other member.
                TriggerError::NotActive => FaultCode::Draining,
                TriggerError::Stopped => FaultCode::Unreachable,
            };
            Fault::new(code, format!("station {station}: {error}"))
        })?;
        // An upstream's prediction can hold what JSON allows and `Value` does not, such as 1e999.
        serde_json::to_value(&*inspection).map_err(|error| {
            Fault::new(
                FaultCode::InferenceFailed,
                format!("station {station}: the prediction cannot be read: {error}"),
            )
        })
    }

    /// Sends a trigger once: a second one would inspect another part. `deadline` is that of a pair.
    async fn trigger_at(
        &self,
        to: Destination,
        params: TriggerParams,
        deadline: Option<Duration>,
    ) -> Result<Value, Fault> {
        let station = params.station.clone();
        let lost = |why: &str| {
            Fault::new(
                FaultCode::Lost,
                format!("the result of station {station} was lost ({why}): treat the part as not OK"),
            )
        };
        let forward = Forward { trigger: Some(params), is_chosen: deadline.is_some(), ..Forward::default() };
        let within = deadline.map_or(TRIGGER_TIMEOUT, |deadline| deadline + RESULT_GRACE);
        match timeout(within, self.mesh.call(to, Outbound::new(roles::STATIONS_FORWARD, forward))).await {
            Ok(Ok(reply)) => serde_json::from_slice(&reply.payload).map_err(|error| lost(&error.to_string())),
            Ok(Err(CallFailure::Fault { fault, .. })) => Err(fault),
            Ok(Err(failure @ (CallFailure::Unreachable { .. } | CallFailure::Lost { sent: false, .. }))) => {
                Err(not_running(&station, &failure.to_string()))
            }
            Ok(Err(failure)) => Err(lost(&failure.to_string())),
            Err(_) => Err(lost("its member did not respond in time")),
        }
    }

    async fn trigger_one(
        &self,
        to: Destination,
        params: TriggerParams,
        deadline: Option<Duration>,
    ) -> Result<Value, Fault> {
        if to.node == self.local.state().node {
            self.trigger_here(params).await
        } else {
            self.trigger_at(to, params, deadline).await
        }
    }

    /// Triggers the active member. Another attempt follows only if that one says that it has started nothing.
    async fn trigger_pair(
        &self,
        members: &[String; 2],
        deadline: Duration,
        params: TriggerParams,
    ) -> Result<Value, Fault> {
        let (station, until) = (&params.station, Instant::now() + deadline.max(SEARCH_TIMEOUT_MIN));
        while Instant::now() < until {
            let Ok(member) = timeout_at(until, self.find_active(station, members)).await else { break };
            let to = self.destination(member).map_err(|why| not_running(station, &why))?;
            match self.trigger_one(to, params.clone(), Some(deadline)).await {
                Err(fault) if fault.code == FaultCode::Draining => sleep(RETRY_INTERVAL).await,
                outcome => return outcome,
            }
        }
        Err(not_running(station, "neither of its members is active; see `lineside stations`"))
    }

    /// Finds the members of a station whose models are all `in_scope`.
    async fn locate(&self, name: &str, in_scope: &(dyn Fn(&str) -> bool + Sync)) -> Result<Location, Fault> {
        let (config, roster) = (self.config(), self.cluster_state.roster());
        if let Some(station) = config.stations.iter().find(|station| station.name == name) {
            // One without a model is in no limited scope.
            if !in_scope(station.first_model()) || !station.models().into_iter().all(in_scope) {
                return Err(unknown_station(name));
            }
            let row = place_any(station, roster.rows()).map_err(|why| not_running(name, &why))?;
            return Ok(match &station.standby {
                Some(standby) => Location::Pair([station.member.clone(), standby.clone()], station.deadline),
                None => Location::One(Destination { node: row.node, address: row.address }),
            });
        }
        // It may be in another member's own file. The first that has it ends the search: the part does not wait.
        let others = fan_out::other_gateways(roster.rows(), self.local.state().node);
        let mut asked: FuturesUnordered<_> =
            others.into_iter().map(|other| async move { (self.rows_at(other.to).await, other) }).collect();
        let mut silent = None;
        while let Some((rows, other)) = asked.next().await {
            match rows.as_deref().map(|rows| find(rows, name)) {
                Some(Some(row)) if station_models(row).all(in_scope) => {
                    let Some(standby) = standby_of(row) else { return Ok(Location::One(other.to)) };
                    let deadline = row.get("deadline_ms").and_then(Value::as_u64).unwrap_or_default();
                    let members = [text(row, "member"), standby].map(str::to_owned);
                    return Ok(Location::Pair(members, Duration::from_millis(deadline).min(TRIGGER_TIMEOUT)));
                }
                Some(_) => {}
                None => silent = Some(format!("{} may run it, and does not respond", other.name)),
            }
        }
        let starting = (!self.cluster_state.is_complete()).then(|| "this gateway is starting".to_owned());
        Err(silent.or(starting).map_or_else(|| unknown_station(name), |why| not_running(name, &why)))
    }
}

impl StationBackend for Directory {
    fn list(&self, deadline: Instant) -> BoxFuture<'_, StationList> {
        Box::pin(self.list_all(deadline))
    }

    fn trigger<'a>(
        &'a self,
        params: TriggerParams,
        in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Value, Fault>> {
        Box::pin(async move {
            match self.locate(&params.station, in_scope).await? {
                Location::One(to) => self.trigger_one(to, params, None).await,
                Location::Pair(members, deadline) => {
                    Box::pin(self.trigger_pair(&members, deadline, params)).await
                }
            }
        })
    }

    fn image<'a>(
        &'a self,
        params: ImageParams,
        in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Option<(ImageHead, Bytes)>, Fault>> {
        Box::pin(async move {
            let to = match self.locate(&params.station, in_scope).await? {
                Location::One(to) => to,
                Location::Pair(members, _) => {
                    // Before the PLC has selected one, either may have an image.
                    let active =
                        timeout(SEARCH_TIMEOUT_MIN, self.find_active(&params.station, &members)).await;
                    let found = self.destination(active.unwrap_or(members[0].as_str()));
                    found
                        .or_else(|_| self.destination(&members[1]))
                        .map_err(|why| not_running(&params.station, &why))?
                }
            };
            if to.node == self.local.state().node {
                self.image_here(&params)
            } else {
                self.image_at(to, params).await
            }
        })
    }

    fn switch<'a>(
        &'a self,
        params: SwitchParams,
        in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<ActiveMember, Fault>> {
        Box::pin(async move {
            let Location::Pair([first, second], _) = self.locate(&params.station, in_scope).await? else {
                let text =
                    format!("station {} has no standby; set `standby` in its settings", params.station);
                return Err(Fault::new(FaultCode::InvalidRequest, text));
            };
            self.switch_pair([first.as_str(), second.as_str()], params).await
        })
    }

    fn virtual_ip_check(&self) -> Option<Result<(), String>> {
        self.check_virtual_ip()
    }

    fn register_metrics(&self, registry: &mut Registry) {
        let pairs: Vec<_> = self.pairs().iter().map(|(name, pair)| (name.clone(), pair.metrics())).collect();
        let stations: Vec<_> =
            self.stations().values().map(|local| (local.handle.status(), Arc::clone(&local.tally))).collect();
        if !stations.is_empty() {
            registry.register_collector(Box::new(Snapshot(stations, pairs)));
        }
    }
}

/// Keeps one row of each pair: that of the member that is active, or was last.
fn merge_pairs(rows: &mut Vec<Row>) {
    let rank =
        |row: &Row| (row.get("active").and_then(Value::as_bool), row.get("term").and_then(Value::as_u64));
    rows.sort_by(|one, other| text(one, "name").cmp(text(other, "name")).then(rank(other).cmp(&rank(one))));
    rows.dedup_by(|later, first| {
        text(later, "name") == text(first, "name") && standby_of(first) == Some(text(later, "member"))
    });
    rows.iter_mut().for_each(|row| drop(row.remove("term")));
}

fn standby_of(row: &Row) -> Option<&str> {
    row.get("standby")?.get("member")?.as_str()
}

fn row(fields: Value, is_running: bool) -> Row {
    let Value::Object(mut row) = fields else { unreachable!("a station is written as an object") };
    row.insert("running".to_owned(), is_running.into());
    row
}

fn find<'a>(rows: &'a [Row], name: &str) -> Option<&'a Row> {
    rows.iter().find(|row| text(row, "name") == name)
}

fn text<'a>(row: &'a Row, field: &str) -> &'a str {
    row.get(field).and_then(Value::as_str).unwrap_or_default()
}

fn not_running(station: &str, why: &str) -> Fault {
    let station: String = station.chars().take(64).collect();
    Fault::new(FaultCode::Unreachable, format!("station {station:?} is not available: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pair_is_listed_once_by_its_active_member() {
        let side = |member: &str, standby: &str, active: bool, term: u64| {
            row(
                json!({"name": "a", "member": member, "standby": {"member": standby}, "active": active, "term": term}),
                true,
            )
        };
        let twin = |member: &str| row(json!({"name": "b", "member": member}), true);
        for (active, term, first) in [(false, 1, "press"), (true, 1, "press"), (true, 3, "weld")] {
            let mut rows = vec![
                twin("x"),
                side("weld", "press", active, term),
                twin("y"),
                side("press", "weld", true, 2),
            ];
            merge_pairs(&mut rows);
            assert_eq!(Vec::from_iter(rows.iter().map(|row| text(row, "member"))), [first, "x", "y"]);
            assert!(!rows[0].contains_key("term"));
        }
    }
}
