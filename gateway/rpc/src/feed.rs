//! The web UI's live feed. While it has subscribers, one snapshot per second is built and shared by all of them.

mod activity;
mod machines;
mod path;
mod scope;
mod traffic;

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
    time::Duration,
};

use futures_util::future::LocalBoxFuture;
use lineside_diagnosis::{ClusterDiagnostic, redundancy::MachineLosses};
use lineside_gateway_core::{
    admission::auth::{Caller, Permission},
    cluster::{GatewayLoad, ModelTraffic},
    gateway::{Gateway, shared::Shared},
    routing::report::UpstreamReport,
};
use lineside_wire::{
    ActivityResult, EngineInfo, MembersResult, ModelInfo, NodeId, Standing, TaskInfo, TaskOutput, TaskSpec,
    versions::explain,
};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until},
};

use self::{
    activity::{Activity, TICK},
    machines::Machines,
    path::RequestPath,
    traffic::{Reading, Traffic},
};
use crate::services::{Services, Shard};

/// The interval between snapshots while the cluster does not change.
const INTERVAL: Duration = Duration::from_secs(1);

/// The minimum interval between snapshots. A restarting cluster changes faster than a user can read.
const INTERVAL_MIN: Duration = Duration::from_millis(250);

/// The bandwidth limit per subscriber. The snapshots of a large cluster are sent less often.
const BYTES_PER_SECOND: usize = 256 << 10;

/// The interval for polling the activity of other gateways and the load of machines.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The source of the web UI's live updates.
#[derive(Default)]
pub struct Feed {
    latest: watch::Sender<Option<Arc<Snapshot>>>,
    /// Wakes the publisher, so that a new subscriber need not wait for its first snapshot.
    wake_publisher: Notify,
    wake_poller: Notify,
    activity: Mutex<Activity>,
    others: Mutex<ActivityResult>,
    traffic: Mutex<Traffic>,
    others_traffic: Mutex<Vec<ModelTraffic>>,
    machines: Mutex<Machines>,
    gateways: Mutex<BTreeMap<NodeId, GatewayLoad>>,
    redundancy: Mutex<Vec<MachineLosses>>,
}

/// The cluster at one moment.
pub(crate) struct Snapshot {
    at: u64,
    members: MembersResult,
    diagnostics: Vec<ClusterDiagnostic>,
    models: Vec<ModelInfo>,
    activity: ClusterActivity,
    upstreams: UpstreamReport,
    /// The sequence number of this gateway's latest request.
    requests: u64,
    /// The `all_` sections are for callers that may see every model.
    all_members: Section,
    all_diagnostics: Section,
    all_models: Section,
    all_activity: Section,
    all_upstreams: Section,
    machines: Section,
    path: Section,
    redundancy: Section,
}

/// The section `activity`: the last hour of all gateways.
#[derive(Clone, Default, Serialize)]
struct ClusterActivity {
    #[serde(flatten)]
    inferences: ActivityResult,
    traffic: Vec<ModelTraffic>,
}

/// A section of an update as JSON, with a hash for change detection.
struct Section {
    text: Box<RawValue>,
    hash: u64,
}

/// What a subscriber was last sent, mostly as hashes, so that unchanged sections can be omitted.
#[derive(Default)]
pub(crate) struct SentSections {
    may: Option<Vec<&'static str>>,
    members: u64,
    diagnostics: u64,
    models: u64,
    activity: u64,
    upstreams: u64,
    machines: u64,
    path: u64,
    redundancy: u64,
    requests: u64,
    jobs: u64,
}

/// An update for one subscriber: the sections that have changed, restricted to its caller's scope.
#[derive(Serialize)]
pub(crate) struct Update {
    /// The gateway's clock, in milliseconds since 1970.
    at: u64,
    /// The mutating methods that the caller may call.
    #[serde(skip_serializing_if = "Option::is_none")]
    may: Option<Vec<&'static str>>,
    /// The inputs and route of each task.
    #[serde(skip_serializing_if = "Option::is_none")]
    tasks: Option<&'static [&'static TaskSpec]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    members: Option<Box<RawValue>>,
    /// The problems and warnings that `lineside status` lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    diagnostics: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    models: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    activity: Option<Box<RawValue>>,
    /// This gateway's upstreams and routes, as in `upstreams.list`.
    #[serde(skip_serializing_if = "Option::is_none")]
    upstreams: Option<Box<RawValue>>,
    /// The CPU, memory, disk and share of the work of each member.
    #[serde(skip_serializing_if = "Option::is_none")]
    machines: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<Box<RawValue>>,
    /// What the cluster would lack without each member. It names models and stations, so a scoped key gets none.
    #[serde(skip_serializing_if = "Option::is_none")]
    redundancy: Option<Box<RawValue>>,
    /// Changes whenever `requests.list` has a new entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    requests: Option<u64>,
    /// Changes whenever any caller's job changes, at any gateway.
    #[serde(skip_serializing_if = "Option::is_none")]
    jobs: Option<u64>,
}

impl Feed {
    /// Subscribes to snapshots, and wakes the loops that produce them.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Arc<Snapshot>>> {
        let snapshots = self.latest.subscribe();
        self.wake_publisher.notify_one();
        self.wake_poller.notify_one();
        snapshots
    }

    fn is_watched(&self) -> bool {
        self.latest.receiver_count() > 0
    }
}

/// Returns this gateway's model activity in the last hour.
pub(crate) fn own_activity(services: &Services) -> ActivityResult {
    let activity = services.feed.activity.lock();
    let models = activity.report(services.shared.metrics.totals(), Instant::now());
    let parts = services.shared.metrics.quality.recent(Instant::now());
    ActivityResult { models, jobs: services.jobs().map_or(0, |jobs| jobs.changes()), parts }
}

/// Returns this gateway's load, and its traffic in the last hour.
pub(crate) fn own_report(services: &Services) -> GatewayLoad {
    let traffic = services.feed.traffic.lock();
    traffic.report(Reading::of(&services.shared.metrics))
}

fn all_activity(services: &Services) -> ClusterActivity {
    let mut all = own_activity(services);
    all.add(services.feed.others.lock().clone());
    all.models.sort_by(|a, b| a.name.cmp(&b.name));
    let others = services.feed.others_traffic.lock().clone();
    ClusterActivity {
        inferences: all,
        traffic: traffic::merge(own_report(services).traffic.into_iter().chain(others)),
    }
}

/// Records the last hour's activity and publishes snapshots to subscribers. Never completes.
pub fn run(shard: &Shard) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        tokio::join!(publish(shard), poll_members(shard));
    })
}

async fn publish(shard: &Shard) {
    let (Gateway { cluster, shared, .. }, feed) = (&**shard, &shard.services.feed);
    let mut changes = cluster.changes();
    let mut read_at = Instant::now();
    let mut refilled_at = read_at;
    loop {
        let now = Instant::now();
        let since = now - refilled_at;
        if INTERVAL <= since {
            let seconds = u32::try_from(since.as_secs()).unwrap_or(u32::MAX);
            shared.recent.refill(seconds);
            shared.tracer.refill(seconds);
            refilled_at = now;
        }
        if TICK <= now - read_at {
            let ends_minute = feed.activity.lock().tick(shared.metrics.totals(), now);
            feed.traffic.lock().tick(Reading::of(&shared.metrics), ends_minute);
            read_at = now;
        }
        if !feed.is_watched() {
            // No snapshot is needed: the counters cover the time before the first subscriber.
            tokio::select! {
                () = sleep_until(read_at + TICK) => {}
                () = feed.wake_publisher.notified() => {}
            }
            continue;
        }
        let snapshot = Snapshot::of(shard);
        let bytes = snapshot.all_members.text.get().len() + snapshot.all_activity.text.get().len();
        feed.latest.send_replace(Some(Arc::new(snapshot)));
        let interval = INTERVAL.max(INTERVAL * u32::try_from(bytes / BYTES_PER_SECOND).unwrap_or(u32::MAX));
        sleep(INTERVAL_MIN.max(interval / 4)).await;
        let changed = async {
            match &mut changes {
                // Fails only when the cluster is dropped, which also ends this task.
                Some(changes) => drop(changes.changed().await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = sleep_until(now + interval) => {}
            () = changed => {}
            () = feed.wake_publisher.notified() => {}
        }
    }
}

async fn poll_members(shard: &Shard) {
    let feed = &shard.services.feed;
    loop {
        if !feed.is_watched() {
            feed.wake_poller.notified().await;
        }
        let polled_at = Instant::now();
        let readings = async {
            let Some(management) = shard.cluster.management() else { return };
            let readings = management.readings(polled_at + POLL_TIMEOUT).await;
            feed.machines.lock().add(readings, polled_at);
        };
        let redundancy = async {
            let Some(management) = shard.cluster.management() else { return };
            let losses = management.redundancy(polled_at + POLL_TIMEOUT, shard.shared.now_ms() / 1000).await;
            *feed.redundancy.lock() = losses;
        };
        let gateways = async {
            // Read in the same round as the other gateways, so that their shares are comparable.
            let own = (shard.cluster.status().answered_by, own_report(&shard.services));
            let others = shard.cluster.gateway_loads(polled_at + POLL_TIMEOUT).await;
            // Every caller sees the section `path`, so it must name no model.
            let totals = |(node, load): &(NodeId, GatewayLoad)| {
                let mut load = load.clone();
                load.traffic.clear();
                (*node, load)
            };
            *feed.gateways.lock() = others.iter().chain([&own]).map(totals).collect();
            *feed.others_traffic.lock() =
                traffic::merge(others.into_iter().flat_map(|(_, report)| report.traffic));
        };
        let (others, (), (), ()) =
            tokio::join!(shard.cluster.activity(polled_at + POLL_TIMEOUT), readings, redundancy, gateways);
        *feed.others.lock() = others;
        sleep(POLL_INTERVAL).await;
    }
}

impl Section {
    fn new<T: Serialize>(value: &T) -> Self {
        let text = to_raw_value(value).expect("our own types are JSON");
        let mut hasher = DefaultHasher::new();
        text.get().hash(&mut hasher);
        Self { hash: hasher.finish(), text }
    }

    /// Returns the JSON if its hash differs from `sent`, and updates `sent`.
    fn if_changed(&self, sent: &mut u64) -> Option<Box<RawValue>> {
        (std::mem::replace(sent, self.hash) != self.hash).then(|| self.text.clone())
    }
}

impl Snapshot {
    fn of(shard: &Shard) -> Self {
        let Gateway { cluster, shared, .. } = &**shard;
        let models: Vec<_> = cluster.models().iter().map(summarise).collect();
        let activity = all_activity(&shard.services);
        let at = shared.now_ms();
        let list = cluster.members();
        let diagnostics = cluster.diagnostics(list.clone(), at / 1000);
        let list = summarise_members(list);
        let upstreams = UpstreamReport::of(&shard.shared.routing, &*shard.cluster);
        let machines = &shard.services.feed.machines;
        let machines = machines.lock().report(Instant::now());
        let redundancy = Section::new(&*shard.services.feed.redundancy.lock());
        let gateways = shard.services.feed.gateways.lock().clone();
        Self {
            path: Section::new(&RequestPath::of(shard, gateways)),
            machines: Section::new(&machines),
            redundancy,
            at,
            all_members: members(list.clone()),
            members: list,
            all_diagnostics: Section::new(&diagnostics),
            diagnostics,
            requests: shared.recent.latest(),
            all_models: Section::new(&models),
            all_activity: Section::new(&activity),
            all_upstreams: Section::new(&upstreams),
            upstreams,
            models,
            activity,
        }
    }

    /// Returns the upstreams and routes that are visible to the caller, if they have changed.
    fn upstreams(&self, caller: &Caller, sent: &mut u64) -> Option<Box<RawValue>> {
        if !caller.is_scoped() {
            return self.all_upstreams.if_changed(sent);
        }
        let mut report = self.upstreams.clone();
        report.restrict(|model| caller.sees_model(model));
        Section::new(&report).if_changed(sent)
    }

    /// Builds the update for one subscriber, and records it in `sent`.
    pub(crate) fn update(&self, shared: &Shared, caller: &Caller, sent: &mut SentSections) -> Update {
        let allows = |permission, model: Option<&str>| shared.auth.allows(caller, permission, model);
        let may = shared.auth.changes_of(caller);
        let sees = |model: &ModelInfo| allows(Permission::Models, Some(model.name.as_str()));
        let (models, activity) = if !allows(Permission::Models, None) {
            (None, None)
        } else if !caller.is_scoped() {
            (self.all_models.if_changed(&mut sent.models), self.all_activity.if_changed(&mut sent.activity))
        } else {
            let models: Vec<_> = self.models.iter().filter(|model| sees(model)).collect();
            let mut activity = self.activity.clone();
            activity.traffic.retain(|model| caller.sees_model(&model.name));
            activity.inferences.models.retain(|model| caller.sees_model(model.name.as_str()));
            activity.inferences.parts.retain(|row| caller.sees_model(row.model.as_str()));
            (
                Section::new(&models).if_changed(&mut sent.models),
                Section::new(&activity).if_changed(&mut sent.activity),
            )
        };
        let sees_cluster = allows(Permission::Cluster, None);
        let (members, diagnostics) = if sees_cluster && !caller.is_scoped() {
            (
                self.all_members.if_changed(&mut sent.members),
                self.all_diagnostics.if_changed(&mut sent.diagnostics),
            )
        } else {
            let sees = |model: &str| allows(Permission::Cluster, Some(model));
            let list = sees_cluster.then(|| {
                let mut list = self.members.clone();
                caller.redact_members(&mut list);
                members(list)
            });
            let diagnostics = Section::new(&scope::diagnostics(&self.diagnostics, sees));
            (
                list.and_then(|list| list.if_changed(&mut sent.members)),
                diagnostics.if_changed(&mut sent.diagnostics),
            )
        };
        let is_new = sent.may.as_ref() != Some(&may);
        sent.may = Some(may.clone());
        let changed = |now: u64, sent: &mut u64| (std::mem::replace(sent, now) != now).then_some(now);
        Update {
            at: self.at,
            may: is_new.then_some(may),
            tasks: is_new.then_some(TaskSpec::ALL),
            members,
            diagnostics,
            models,
            activity,
            upstreams: sees_cluster.then(|| self.upstreams(caller, &mut sent.upstreams)).flatten(),
            path: sees_cluster.then(|| self.path.if_changed(&mut sent.path)).flatten(),
            machines: sees_cluster.then(|| self.machines.if_changed(&mut sent.machines)).flatten(),
            redundancy: (sees_cluster && !caller.is_scoped())
                .then(|| self.redundancy.if_changed(&mut sent.redundancy))
                .flatten(),
            requests: changed(self.requests, &mut sent.requests),
            jobs: changed(self.activity.inferences.jobs, &mut sent.jobs),
        }
    }
}

/// Strips a model of the details that the web UI fetches on demand.
fn summarise(model: &ModelInfo) -> ModelInfo {
    let on_demand = model.engine.as_ref().is_some_and(|engine| engine.on_demand);
    // The overview needs these for each station, without fetching its model.
    let settings = model.engine.iter().flat_map(|engine| &engine.tasks).flat_map(|task| &task.settings);
    let steps: Vec<_> = settings.filter(|setting| setting.key.starts_with("steps.")).cloned().collect();
    let missed_defects_unknown = model.missed_defects_unknown();
    let tasks = Vec::from_iter((missed_defects_unknown || !steps.is_empty()).then(|| TaskInfo {
        section: TaskInfo::PREDICT.to_owned(),
        settings: steps,
        output: Some(TaskOutput { missed_defects_unknown, ..TaskOutput::default() }),
        ..TaskInfo::default()
    }));
    let rollout =
        model.engine.as_ref().filter(|_| !model.is_stable()).and_then(|engine| engine.rollout.clone());
    let engine = (on_demand || !tasks.is_empty() || rollout.is_some())
        .then(|| Box::new(EngineInfo { on_demand, rollout, tasks, ..EngineInfo::default() }));
    ModelInfo {
        name: model.name.clone(),
        version: model.version,
        state: model.state,
        reason: model.reason.as_deref().map(|reason| explain(reason).to_owned()),
        inputs: Vec::new(),
        outputs: Vec::new(),
        slots: model.slots,
        tasks: model.tasks.clone(),
        engine,
    }
}

/// Serialises the members. The hash ignores `seen_ms_ago`, so that elapsed time alone is not a change.
fn members(mut list: MembersResult) -> Section {
    let section = Section::new(&list);
    list.members.iter_mut().for_each(|row| row.seen_ms_ago = 0);
    Section { hash: Section::new(&list).hash, ..section }
}

fn summarise_members(mut list: MembersResult) -> MembersResult {
    for row in &mut list.members {
        if row.state == Standing::Alive.as_str() {
            row.seen_ms_ago = 0;
        }
        for model in row.member.iter_mut().flat_map(|member| &mut member.models) {
            *model = summarise(model);
        }
    }
    list
}

#[cfg(test)]
mod tests {
    use lineside_wire::{MemberRow, ModelState, testing};

    use super::*;
    use lineside_gateway_core::{admission::auth::Origin, config::GatewayConfig};

    fn snapshot(calls: u32) -> Snapshot {
        let models = vec![summarise(&testing::model("weld", ModelState::Ready))];
        let gone = MemberRow {
            state: Standing::Down.as_str().to_owned(),
            seen_ms_ago: 1_000 * u64::from(calls),
            ..testing::row_of(testing::member("paint", Vec::new()))
        };
        let members = MembersResult {
            cluster: lineside_wire::ClusterId::from_bytes([1; 16]),
            answered_by: lineside_wire::NodeId::from_bytes([2; 16]),
            members: vec![testing::row_of(testing::member("press", models.clone())), gone],
        };
        Snapshot {
            path: Section::new(&()),
            at: 7,
            all_members: super::members(members.clone()),
            members,
            all_diagnostics: Section::new(&[0; 0]),
            machines: Section::new(&[0; 0]),
            redundancy: Section::new(&[0; 0]),
            diagnostics: Vec::new(),
            requests: 7,
            all_models: Section::new(&models),
            all_activity: Section::new(&calls),
            all_upstreams: Section::new(&UpstreamReport::default()),
            upstreams: UpstreamReport::default(),
            models,
            activity: ClusterActivity::default(),
        }
    }

    #[test]
    fn a_page_is_told_what_has_changed_and_nothing_twice() {
        let shared = Shared::new(GatewayConfig::default());
        let origin = Origin { address: std::net::Ipv4Addr::LOCALHOST.into(), certificate: None };
        let caller = shared.auth.anybody(&origin, &http::HeaderMap::new());
        let mut sent = SentSections::default();
        let first = snapshot(1).update(&shared, &caller, &mut sent);
        assert!(first.may.is_some() && first.members.is_some() && first.models.is_some());
        let second = snapshot(2).update(&shared, &caller, &mut sent);
        assert!(second.may.is_none() && second.members.is_none() && second.models.is_none());
        assert!(first.upstreams.is_some() && second.upstreams.is_none());
        assert_eq!((first.requests, second.requests), (Some(7), None));
        assert_eq!(second.activity.expect("new calls").get(), "2");
    }
}
