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
    ImageHead, ImageParams, StationBackend, StationList, TriggerParams, station_models, unknown_station,
};
use lineside_member_config::Config;
use lineside_member_control::cluster::{fan_out, local_member::LocalMember, state::ClusterState};
use lineside_mesh::{CallFailure, Destination, Incoming, Mesh, Outbound, Served};
use lineside_station::{StationConfig, StationHandle, Status, TriggerError};
use lineside_wire::{Empty, Fault, FaultCode, PayloadBuilder, decode_part};
use prometheus_client::registry::Registry;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};

use super::{
    cameras::Cameras,
    image_watch::ImageWatch,
    metrics::{Snapshot, Tally},
    overlaps,
    placement::place,
    problems,
};

/// Longest wait for a member's list of stations: it has nothing to look for.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest wait for a forwarded trigger: the longest deadline of a station, and the way there and back.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(62);

/// Longest wait for a live image: 64 MiB on a slow network.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A station as `stations.list` shows it.
type Row = Map<String, Value>;

pub struct Directory {
    pub(crate) local: Arc<LocalMember>,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(super) settings: watch::Receiver<Arc<Config>>,
    pub(crate) mesh: Mesh,
    pub(super) cameras: Cameras,
    /// Those that run here, by name. The driver keeps it up to date.
    stations: Mutex<BTreeMap<String, LocalStation>>,
}

pub(super) struct LocalStation {
    pub(super) handle: StationHandle,
    pub(super) images: ImageWatch,
    pub(super) tally: Arc<Tally>,
    pub(super) model_problems: Vec<String>,
    pub(super) model_warnings: Vec<String>,
    pub(super) has_image_check: Option<bool>,
    pub(super) missed_defects_unknown: bool,
}

/// The params of `stations.forward`. Without either, it lists.
#[derive(Default, Deserialize, Serialize)]
struct Forward {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trigger: Option<TriggerParams>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    image: Option<ImageParams>,
}

/// The result of `stations.forward` for an image, whose file is the payload. An earlier release lists instead.
#[derive(Deserialize, Serialize)]
struct ForwardedImage {
    is_image: bool,
    head: Option<ImageHead>,
}

impl LocalStation {
    pub(super) fn status(&self) -> Status {
        let mut status = self.handle.status();
        status.problems.extend(self.images.problem());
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
            Ok(Forward { trigger: Some(params), .. }) => directory.trigger_here(params).await,
            Ok(Forward { image: Some(params), .. }) => match directory.image_here(&params) {
                Ok(image) => {
                    let (mut payload, (head, file)) = (PayloadBuilder::new(), image.unzip());
                    payload.push(file.unwrap_or_default());
                    return call.reply.answer(&ForwardedImage { is_image: true, head }, None, payload);
                }
                Err(fault) => Err(fault),
            },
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
    ) -> Arc<Self> {
        Arc::new(Self {
            local,
            cluster_state,
            settings,
            mesh,
            cameras: Cameras::default(),
            stations: Mutex::default(),
        })
    }

    pub(super) fn stations(&self) -> MutexGuard<'_, BTreeMap<String, LocalStation>> {
        self.stations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The names of the stations that run here.
    pub(crate) fn names_here(&self) -> Vec<String> {
        self.stations().keys().cloned().collect()
    }

    pub(crate) fn config(&self) -> Arc<Config> {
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
        let all = self.list_all(Instant::now() + LIST_TIMEOUT).await.stations;
        let problem = |row: &Row| Some((text(row, "name").to_owned(), overlaps::problem(row, &all)?));
        self.rows_here().iter().filter_map(problem).collect()
    }

    fn rows_here(&self) -> Vec<Row> {
        let roster = self.cluster_state.roster();
        let describe = |station: &LocalStation| {
            let status = station.status();
            let model = status.last.as_ref().map_or(&status.model, |last| &last.model);
            let mut fields = json!(status);
            fields["image_limits"] = json!(problems::image_limits(model, roster.models()));
            fields["image_report"] = json!(station.handle.last_image_report());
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

    async fn list_all(&self, deadline: Instant) -> StationList {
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
        let found: Vec<_> = list.stations.iter().map(|row| overlaps::problem(row, &list.stations)).collect();
        for (row, problem) in list.stations.iter_mut().zip(found) {
            if let Some(Value::Array(problems)) = row.get_mut("problems") {
                problems.extend(problem.map(Value::String));
            }
        }
        for station in &self.config().stations {
            if find(&list.stations, &station.name).is_some() {
                continue;
            }
            let problem = match place(&station.member, roster.rows()) {
                _ if self.is_revoked() => problems::REVOKED.to_owned(),
                Err(problem) => problem,
                Ok(_) if !self.cluster_state.is_complete() => "this gateway is starting".to_owned(),
                Ok(row) if list.unreachable.contains(&row.name) => {
                    format!("its member {} does not respond", row.name)
                }
                Ok(_) => problems::not_configured(station),
            };
            let StationConfig { name, member, recipes, region, trigger, .. } = station;
            let fields = json!({"name": name, "member": member, "model": station.first_model(), "recipes": recipes, "region": region, "trigger": trigger.kind(), "problems": [problem]});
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
        let call = Outbound::new(roles::STATIONS_FORWARD, Forward { trigger: None, image: Some(params) });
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

    /// Sends a trigger once: a second one would inspect another part.
    async fn trigger_at(&self, to: Destination, params: TriggerParams) -> Result<Value, Fault> {
        let station = params.station.clone();
        let lost = |why: &str| {
            Fault::new(
                FaultCode::Lost,
                format!("the result of station {station} was lost ({why}): treat the part as not OK"),
            )
        };
        let call = Outbound::new(roles::STATIONS_FORWARD, Forward { trigger: Some(params), image: None });
        match timeout(TRIGGER_TIMEOUT, self.mesh.call(to, call)).await {
            Ok(Ok(reply)) => serde_json::from_slice(&reply.payload).map_err(|error| lost(&error.to_string())),
            Ok(Err(CallFailure::Fault { fault, .. })) => Err(fault),
            Ok(Err(failure @ (CallFailure::Unreachable { .. } | CallFailure::Lost { sent: false, .. }))) => {
                Err(not_running(&station, &failure.to_string()))
            }
            Ok(Err(failure)) => Err(lost(&failure.to_string())),
            Err(_) => Err(lost("its member did not respond in time")),
        }
    }

    /// Finds the member of a station whose models are all `in_scope`.
    async fn locate(
        &self,
        name: &str,
        in_scope: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Destination, Fault> {
        let (config, roster) = (self.config(), self.cluster_state.roster());
        if let Some(station) = config.stations.iter().find(|station| station.name == name) {
            // One without a model is in no limited scope.
            if !in_scope(station.first_model()) || !station.models().into_iter().all(in_scope) {
                return Err(unknown_station(name));
            }
            let row = place(&station.member, roster.rows()).map_err(|why| not_running(name, &why))?;
            return Ok(Destination { node: row.node, address: row.address });
        }
        // It may be in another member's own file. The first that has it ends the search: the part does not wait.
        let others = fan_out::other_gateways(roster.rows(), self.local.state().node);
        let mut asked: FuturesUnordered<_> =
            others.into_iter().map(|other| async move { (self.rows_at(other.to).await, other) }).collect();
        let mut silent = None;
        while let Some((rows, other)) = asked.next().await {
            match rows.as_deref().map(|rows| find(rows, name)) {
                Some(Some(row)) if station_models(row).all(in_scope) => return Ok(other.to),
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
            let to = self.locate(&params.station, in_scope).await?;
            if to.node == self.local.state().node {
                self.trigger_here(params).await
            } else {
                self.trigger_at(to, params).await
            }
        })
    }

    fn image<'a>(
        &'a self,
        params: ImageParams,
        in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Option<(ImageHead, Bytes)>, Fault>> {
        Box::pin(async move {
            let to = self.locate(&params.station, in_scope).await?;
            if to.node == self.local.state().node {
                self.image_here(&params)
            } else {
                self.image_at(to, params).await
            }
        })
    }

    fn register_metrics(&self, registry: &mut Registry) {
        let stations: Vec<_> =
            self.stations().values().map(|local| (local.handle.status(), Arc::clone(&local.tally))).collect();
        if !stations.is_empty() {
            registry.register_collector(Box::new(Snapshot(stations)));
        }
    }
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
