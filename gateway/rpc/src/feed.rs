//! What all open pages are told: made once a second, while somebody looks, and not once for each of them.

mod activity;
mod machines;
mod path;
mod scope;

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::future::LocalBoxFuture;
use lineside_diagnosis::{ClusterDiagnostic, redundancy::MachineLosses};
use lineside_gateway_core::{
    admission::auth::{Caller, Permission},
    cluster::GatewayLoad,
    gateway::{Gateway, shared::Shared},
    routing::report::UpstreamReport,
};
use lineside_wire::{
    ActivityResult, EngineInfo, MembersResult, ModelInfo, NodeId, Standing, TaskInfo, TaskOutput, TaskSpec,
};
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
};
use crate::services::{Services, Shard};

/// How often pages are told, unless something happened.
const EVERY: Duration = Duration::from_secs(1);

/// Shortest time between two snapshots: a restarting cluster changes many times a second, and nobody reads so fast.
const EVERY_MIN: Duration = Duration::from_millis(250);

/// What one page is sent in a second at most, in bytes: a large cluster is told less often.
const BYTES_PER_SECOND: usize = 256 << 10;

/// How often other gateways are asked what they did, and machines how loaded they are.
const OTHERS_EVERY: Duration = Duration::from_secs(2);

/// How long they may take.
const OTHERS_WITHIN: Duration = Duration::from_secs(1);

/// Where pages get their news from.
#[derive(Default)]
pub struct Feed {
    latest: watch::Sender<Option<Arc<Snapshot>>>,
    /// Rings for the first page, which is not to wait.
    wanted: Notify,
    others_wanted: Notify,
    activity: Mutex<Activity>,
    others: Mutex<ActivityResult>,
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
    activity: ActivityResult,
    upstreams: UpstreamReport,
    /// The number of the latest request here.
    requests: u64,
    /// The parts for callers who may see every model.
    all_members: Part,
    all_diagnostics: Part,
    all_models: Part,
    all_activity: Part,
    all_upstreams: Part,
    machines: Part,
    path: Part,
    redundancy: Part,
}

/// A part of the news as JSON, and what tells it from the one before.
struct Part {
    text: Box<RawValue>,
    hash: u64,
}

/// What one page was told last: it is not told the same again.
#[derive(Default)]
pub(crate) struct SentParts {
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

/// News for one page: what has changed, as far as its caller may see it.
#[derive(Serialize)]
pub(crate) struct News {
    /// The gateway's clock, in milliseconds since 1970.
    at: u64,
    /// The methods that change something, and that the caller may call.
    #[serde(skip_serializing_if = "Option::is_none")]
    may: Option<Vec<&'static str>>,
    /// What each task takes, and its route.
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
    /// Another number whenever `requests.list` has something new.
    #[serde(skip_serializing_if = "Option::is_none")]
    requests: Option<u64>,
    /// Another number whenever a job of anybody has changed, at whichever gateway.
    #[serde(skip_serializing_if = "Option::is_none")]
    jobs: Option<u64>,
}

impl Feed {
    /// Snapshots from now on.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Arc<Snapshot>>> {
        let snapshots = self.latest.subscribe();
        self.wanted.notify_one();
        self.others_wanted.notify_one();
        snapshots
    }

    fn is_watched(&self) -> bool {
        self.latest.receiver_count() > 0
    }
}

/// What this gateway's callers had models do in the last hour.
pub(crate) fn own_activity(services: &Services) -> ActivityResult {
    let activity = services.feed.activity.lock().unwrap_or_else(PoisonError::into_inner);
    let models = activity.show(services.shared.metrics.totals(), Instant::now());
    let parts = services.shared.metrics.quality.recent(Instant::now());
    ActivityResult { models, jobs: services.jobs().map_or(0, |jobs| jobs.changes()), parts }
}

fn all_activity(services: &Services) -> ActivityResult {
    let mut all = own_activity(services);
    all.add(services.feed.others.lock().unwrap_or_else(PoisonError::into_inner).clone());
    all.models.sort_by(|a, b| a.name.cmp(&b.name));
    all
}

/// Keeps the last hour, and tells the pages that are open. Never ends.
pub fn run(shard: &Shard) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        tokio::join!(tell(shard), ask_others(shard));
    })
}

async fn tell(shard: &Shard) {
    let (Gateway { cluster, shared, .. }, feed) = (&**shard, &shard.services.feed);
    let mut changes = cluster.changes();
    let mut read_at = Instant::now();
    let mut refilled_at = read_at;
    loop {
        let now = Instant::now();
        let since = now - refilled_at;
        if EVERY <= since {
            let seconds = u32::try_from(since.as_secs()).unwrap_or(u32::MAX);
            shared.recent.refill(seconds);
            shared.tracer.refill(seconds);
            refilled_at = now;
        }
        if TICK <= now - read_at {
            feed.activity.lock().unwrap_or_else(PoisonError::into_inner).tick(shared.metrics.totals(), now);
            read_at = now;
        }
        if !feed.is_watched() {
            // What happened before the first page looks is in the counters.
            tokio::select! {
                () = sleep_until(read_at + TICK) => {}
                () = feed.wanted.notified() => {}
            }
            continue;
        }
        let snapshot = Snapshot::of(shard);
        let bytes = snapshot.all_members.text.get().len() + snapshot.all_activity.text.get().len();
        feed.latest.send_replace(Some(Arc::new(snapshot)));
        let every = EVERY.max(EVERY * u32::try_from(bytes / BYTES_PER_SECOND).unwrap_or(u32::MAX));
        sleep(EVERY_MIN.max(every / 4)).await;
        let changed = async {
            match &mut changes {
                // Fails only when the cluster is gone, and then this ends, too.
                Some(changes) => drop(changes.changed().await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = sleep_until(now + every) => {}
            () = changed => {}
            () = feed.wanted.notified() => {}
        }
    }
}

async fn ask_others(shard: &Shard) {
    let feed = &shard.services.feed;
    loop {
        if !feed.is_watched() {
            feed.others_wanted.notified().await;
        }
        let asked_at = Instant::now();
        let readings = async {
            let Some(management) = shard.cluster.management() else { return };
            let readings = management.readings(asked_at + OTHERS_WITHIN).await;
            feed.machines.lock().unwrap_or_else(PoisonError::into_inner).add(readings, asked_at);
        };
        let redundancy = async {
            let Some(management) = shard.cluster.management() else { return };
            let losses = management.redundancy(asked_at + OTHERS_WITHIN, shard.shared.now_ms() / 1000).await;
            *feed.redundancy.lock().unwrap_or_else(PoisonError::into_inner) = losses;
        };
        let gateways = async {
            // Read in the same round as the others, so that their shares compare.
            let own = (shard.cluster.status().answered_by, shard.shared.metrics.load());
            let others = shard.cluster.gateway_loads(asked_at + OTHERS_WITHIN).await;
            *feed.gateways.lock().unwrap_or_else(PoisonError::into_inner) =
                others.into_iter().chain([own]).collect();
        };
        let (others, (), (), ()) =
            tokio::join!(shard.cluster.activity(asked_at + OTHERS_WITHIN), readings, redundancy, gateways);
        *feed.others.lock().unwrap_or_else(PoisonError::into_inner) = others;
        sleep(OTHERS_EVERY).await;
    }
}

impl Part {
    fn new<T: Serialize>(value: &T) -> Self {
        let text = to_raw_value(value).expect("our own types are JSON");
        let mut hasher = DefaultHasher::new();
        text.get().hash(&mut hasher);
        Self { hash: hasher.finish(), text }
    }

    /// Its text, unless that was told last.
    fn unless(&self, told: &mut u64) -> Option<Box<RawValue>> {
        (std::mem::replace(told, self.hash) != self.hash).then(|| self.text.clone())
    }
}

impl Snapshot {
    fn of(shard: &Shard) -> Self {
        let Gateway { cluster, shared, .. } = &**shard;
        let models: Vec<_> = cluster.models().iter().map(short).collect();
        let activity = all_activity(&shard.services);
        let at = shared.now_ms();
        let list = cluster.members();
        let diagnostics = cluster.diagnostics(list.clone(), at / 1000);
        let list = short_members(list);
        let upstreams = UpstreamReport::of(&shard.shared.routing, &*shard.cluster);
        let machines = &shard.services.feed.machines;
        let machines = machines.lock().unwrap_or_else(PoisonError::into_inner).show(Instant::now());
        let redundancy =
            Part::new(&*shard.services.feed.redundancy.lock().unwrap_or_else(PoisonError::into_inner));
        let gateways = shard.services.feed.gateways.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Self {
            path: Part::new(&RequestPath::of(shard, gateways)),
            machines: Part::new(&machines),
            redundancy,
            at,
            all_members: members(list.clone()),
            members: list,
            all_diagnostics: Part::new(&diagnostics),
            diagnostics,
            requests: shared.recent.latest(),
            all_models: Part::new(&models),
            all_activity: Part::new(&activity),
            all_upstreams: Part::new(&upstreams),
            upstreams,
            models,
            activity,
        }
    }

    /// The upstreams and routes that the caller may know of, unless they were sent last.
    fn upstreams(&self, caller: &Caller, sent: &mut u64) -> Option<Box<RawValue>> {
        if !caller.is_scoped() {
            return self.all_upstreams.unless(sent);
        }
        let mut report = self.upstreams.clone();
        report.restrict(|model| caller.sees_model(model));
        Part::new(&report).unless(sent)
    }

    /// The news for one page.
    pub(crate) fn news(&self, shared: &Shared, caller: &Caller, told: &mut SentParts) -> News {
        let allows = |permission, model: Option<&str>| shared.auth.allows(caller, permission, model);
        let may = shared.auth.changes_of(caller);
        let sees = |model: &ModelInfo| allows(Permission::Models, Some(model.name.as_str()));
        let (models, activity) = if !allows(Permission::Models, None) {
            (None, None)
        } else if !caller.is_scoped() {
            (self.all_models.unless(&mut told.models), self.all_activity.unless(&mut told.activity))
        } else {
            let models: Vec<_> = self.models.iter().filter(|model| sees(model)).collect();
            let mut activity = self.activity.clone();
            activity.models.retain(|one| caller.sees_model(one.name.as_str()));
            activity.parts.retain(|one| caller.sees_model(one.model.as_str()));
            (Part::new(&models).unless(&mut told.models), Part::new(&activity).unless(&mut told.activity))
        };
        let sees_cluster = allows(Permission::Cluster, None);
        let (members, diagnostics) = if sees_cluster && !caller.is_scoped() {
            (self.all_members.unless(&mut told.members), self.all_diagnostics.unless(&mut told.diagnostics))
        } else {
            let sees = |model: &str| allows(Permission::Cluster, Some(model));
            let list = sees_cluster.then(|| {
                let mut list = self.members.clone();
                caller.redact_members(&mut list);
                members(list)
            });
            let diagnostics = Part::new(&scope::diagnostics(&self.diagnostics, sees));
            (list.and_then(|list| list.unless(&mut told.members)), diagnostics.unless(&mut told.diagnostics))
        };
        let is_new = told.may.as_ref() != Some(&may);
        told.may = Some(may.clone());
        let is_other = |now: u64, told: &mut u64| (std::mem::replace(told, now) != now).then_some(now);
        News {
            at: self.at,
            may: is_new.then_some(may),
            tasks: is_new.then_some(TaskSpec::ALL),
            members,
            diagnostics,
            models,
            activity,
            upstreams: sees_cluster.then(|| self.upstreams(caller, &mut told.upstreams)).flatten(),
            path: sees_cluster.then(|| self.path.unless(&mut told.path)).flatten(),
            machines: sees_cluster.then(|| self.machines.unless(&mut told.machines)).flatten(),
            redundancy: (sees_cluster && !caller.is_scoped())
                .then(|| self.redundancy.unless(&mut told.redundancy))
                .flatten(),
            requests: is_other(self.requests, &mut told.requests),
            jobs: is_other(self.activity.jobs, &mut told.jobs),
        }
    }
}

/// A model without what is asked for when somebody looks at it.
fn short(model: &ModelInfo) -> ModelInfo {
    let on_demand = model.engine.as_ref().is_some_and(|engine| engine.on_demand);
    // The overview needs these of each station, without asking for its model.
    let settings = model.engine.iter().flat_map(|engine| &engine.tasks).flat_map(|task| &task.settings);
    let steps: Vec<_> = settings.filter(|setting| setting.key.starts_with("steps.")).cloned().collect();
    let missed_defects_unknown = model.missed_defects_unknown();
    let tasks = Vec::from_iter((missed_defects_unknown || !steps.is_empty()).then(|| TaskInfo {
        section: TaskInfo::PREDICT.to_owned(),
        settings: steps,
        output: Some(TaskOutput { missed_defects_unknown, ..TaskOutput::default() }),
        ..TaskInfo::default()
    }));
    let engine = (on_demand || !tasks.is_empty())
        .then(|| Box::new(EngineInfo { on_demand, tasks, ..EngineInfo::default() }));
    ModelInfo {
        name: model.name.clone(),
        version: model.version,
        state: model.state,
        reason: model.reason.clone(),
        inputs: Vec::new(),
        outputs: Vec::new(),
        slots: model.slots,
        tasks: model.tasks.clone(),
        engine,
    }
}

/// The members, which are the same as long as only time has gone on.
fn members(mut list: MembersResult) -> Part {
    let part = Part::new(&list);
    list.members.iter_mut().for_each(|row| row.seen_ms_ago = 0);
    Part { hash: Part::new(&list).hash, ..part }
}

fn short_members(mut list: MembersResult) -> MembersResult {
    for row in &mut list.members {
        if row.state == Standing::Alive.as_str() {
            row.seen_ms_ago = 0;
        }
        for model in row.member.iter_mut().flat_map(|member| &mut member.models) {
            *model = short(model);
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
        let models = vec![short(&testing::model("weld", ModelState::Ready))];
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
            path: Part::new(&()),
            at: 7,
            all_members: super::members(members.clone()),
            members,
            all_diagnostics: Part::new(&[0; 0]),
            machines: Part::new(&[0; 0]),
            redundancy: Part::new(&[0; 0]),
            diagnostics: Vec::new(),
            requests: 7,
            all_models: Part::new(&models),
            all_activity: Part::new(&calls),
            all_upstreams: Part::new(&UpstreamReport::default()),
            upstreams: UpstreamReport::default(),
            models,
            activity: ActivityResult::default(),
        }
    }

    #[test]
    fn a_page_is_told_what_has_changed_and_nothing_twice() {
        let shared = Shared::new(GatewayConfig::default());
        let origin = Origin { address: std::net::Ipv4Addr::LOCALHOST.into(), certificate: None };
        let caller = shared.auth.anybody(&origin, &http::HeaderMap::new());
        let mut told = SentParts::default();
        let first = snapshot(1).news(&shared, &caller, &mut told);
        assert!(first.may.is_some() && first.members.is_some() && first.models.is_some());
        let second = snapshot(2).news(&shared, &caller, &mut told);
        assert!(second.may.is_none() && second.members.is_none() && second.models.is_none());
        assert!(first.upstreams.is_some() && second.upstreams.is_none());
        assert_eq!((first.requests, second.requests), (Some(7), None));
        assert_eq!(second.activity.expect("new calls").get(), "2");
    }
}
