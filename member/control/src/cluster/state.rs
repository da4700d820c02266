//! This process's view of the cluster: discovery's view, converted into a roster.
//!
//! Gossip determines a node's standing, unless this gateway's own calls contradict it ([`super::disagreement`]).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use lineside_balancer::{Balancer, FailingModel, PeerStatistics, Roster};
use lineside_certs::Credentials;
use lineside_discovery::{ClusterView, Counters, Discovery, Member};
use lineside_distribution::DesiredState;
use lineside_gateway::MembershipReport;
use lineside_mesh::{AddressBook, Destination, LinkReport, Mesh};
use lineside_wire::{
    ANSWER_LIST_BYTES_MAX, MemberRow, MembersResult, ModelInfo, ModelState, NodeId, Standing, shorten_members,
};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    clock_skew::ClockSkews,
    disagreement::{Disagreement, Disagreements},
    initial_sync::InitialSync,
    known_models::{known_models, without_removed},
};

/// How often call statistics are compared with gossip. The view may not change for a long time, but a response proves
/// liveness for only two seconds.
const COMPARE_INTERVAL: Duration = Duration::from_millis(500);

/// The current cluster state. Any thread reads it without locking, and only [`ClusterState::follow`] writes it.
pub struct ClusterState {
    snapshot: ArcSwap<Snapshot>,
    changed: watch::Sender<()>,
    /// The gateway's balancer, if any. It receives the nodes as candidates, and supplies their call statistics.
    balancer: Option<Arc<Balancer>>,
    /// Locked only for a comparison, or to read the counts.
    disagreements: Mutex<Disagreements>,
    /// Locked only for a comparison.
    initial_sync: Mutex<InitialSync>,
    is_complete: AtomicBool,
    /// The desired state of models, as far as this member has it.
    desired: watch::Sender<Arc<DesiredState>>,
    context: ClusterContext,
}

/// The roster's inputs other than discovery's view.
pub struct ClusterContext {
    /// The peers' clock skews.
    pub skews: Arc<ClockSkews>,
    /// Whether the current trust list revokes a node.
    pub(crate) revoked: Box<dyn Fn(NodeId) -> bool + Send + Sync>,
    /// The source of the membership metrics.
    pub discovery: Option<Discovery>,
    /// The members' working and failed addresses.
    pub addresses: AddressBook,
    /// Whether there may be peers to discover.
    pub looks: bool,
}

impl ClusterContext {
    /// Creates the context of a running member. `looks` is whether there may be peers to discover.
    pub fn new(
        skews: &Arc<ClockSkews>,
        credentials: &Credentials,
        discovery: &Discovery,
        mesh: &Mesh,
        looks: bool,
    ) -> Self {
        let credentials = credentials.clone();
        let revoked = Box::new(move |node: NodeId| credentials.identity().trust().has_revoked(node));
        let addresses = mesh.addresses().clone();
        Self { skews: Arc::clone(skews), revoked, discovery: Some(discovery.clone()), addresses, looks }
    }
}

/// The standings for which this gateway's own calls override gossip.
type StandingOverrides = BTreeMap<NodeId, Standing>;

struct Snapshot {
    view: Arc<ClusterView>,
    overrides: StandingOverrides,
    /// The nodes that this gateway has no direct path to.
    unreachable: BTreeSet<NodeId>,
    roster: Arc<Roster>,
    /// The roster in which the models of those nodes are unavailable.
    usable: Arc<Roster>,
    /// The models of that roster, and those that are known but on no running node.
    models: Arc<[ModelInfo]>,
}

impl ClusterState {
    /// Creates the state from an initial view, and passes its nodes to `balancer`.
    pub fn new(
        view: Arc<ClusterView>,
        balancer: Option<Arc<Balancer>>,
        context: ClusterContext,
    ) -> Arc<Self> {
        let overrides = StandingOverrides::new();
        let roster = Arc::new(roster(&view, &overrides, &context));
        let whole = with_awaited(&roster, &context);
        let cluster_state = Self {
            snapshot: ArcSwap::from_pointee(Snapshot {
                view,
                overrides,
                unreachable: BTreeSet::new(),
                usable: Arc::clone(&roster),
                roster,
                models: whole.shared_models(),
            }),
            changed: watch::Sender::new(()),
            balancer,
            disagreements: Mutex::default(),
            initial_sync: Mutex::new(InitialSync::new(context.looks, Instant::now())),
            is_complete: AtomicBool::new(false),
            desired: watch::Sender::default(),
            context,
        };
        cluster_state.update_balancer(&whole, &DesiredState::default());
        Arc::new(cluster_state)
    }

    /// Applies each new view, until discovery stops.
    pub async fn follow(self: Arc<Self>, mut views: watch::Receiver<Arc<ClusterView>>) -> &'static str {
        let mut desired = self.desired.subscribe();
        loop {
            self.apply_view(Arc::clone(&views.borrow_and_update()));
            loop {
                tokio::select! {
                    changed = views.changed() => match changed {
                        Ok(()) => break,
                        Err(_) => return "discovery",
                    },
                    Ok(()) = desired.changed() => break,
                    () = sleep(COMPARE_INTERVAL), if self.balancer.is_some() => self.compare(),
                }
            }
        }
    }

    pub(crate) fn set_desired(&self, desired: Arc<DesiredState>) {
        self.desired.send_replace(desired);
    }

    fn apply_view(&self, view: Arc<ClusterView>) {
        self.initial_sync.lock().observe(&view, Instant::now());
        let overrides = self.judge(&view);
        let roster = Arc::new(roster(&view, &overrides, &self.context));
        // Update the balancer first, so that any node that a reader sees serving a model can be called.
        let unreachable = self.unreachable(&view);
        let usable = without_models_of(&unreachable, &roster);
        let desired = Arc::clone(&self.desired.borrow());
        let whole = without_removed(with_awaited(&usable, &self.context), &desired);
        self.update_balancer(&whole, &desired);
        self.snapshot.store(Arc::new(Snapshot {
            view,
            overrides,
            unreachable,
            roster,
            usable,
            models: known_models(&whole, &desired),
        }));
        self.changed.send_replace(());
    }

    /// Reapplies the current view if the call statistics lead to different overrides, or a path has changed.
    fn compare(&self) {
        let snapshot = self.snapshot.load();
        if self.judge(&snapshot.view) != snapshot.overrides
            || self.unreachable(&snapshot.view) != snapshot.unreachable
        {
            self.apply_view(Arc::clone(&snapshot.view));
        }
    }

    fn unreachable(&self, view: &ClusterView) -> BTreeSet<NodeId> {
        let nodes = view.active().map(|member| member.node).filter(|_| self.balancer.is_some());
        nodes.filter(|node| self.context.addresses.unreachable_at(*node).is_some()).collect()
    }

    /// Compares each member's gossiped standing with the results of our calls to it.
    fn judge(&self, view: &ClusterView) -> StandingOverrides {
        let statistics = self.statistics();
        let now = Instant::now().into_std();
        let mut disagreements = self.disagreements.lock();
        disagreements.retain(|node| view.members.contains_key(&node));
        let mut overrides = StandingOverrides::new();
        for member in view.members.values().filter(|member| member.node != view.own) {
            let gossip = standing(member, &self.context);
            // Calls to a draining member are expected to fail.
            let own = statistics.get(&member.node).filter(|_| !member.draining);
            let (judged, disagreement) = disagreements.judge(member.node, gossip, own, now);
            if judged != gossip {
                overrides.insert(member.node, judged);
            }
            if let Some(disagreement) = disagreement {
                log_disagreement(member, disagreement);
            }
        }
        overrides
    }

    fn update_balancer(&self, roster: &Roster, desired: &DesiredState) {
        if let Some(balancer) = &self.balancer {
            let nodes = roster.nodes_without(|model| !desired.may_serve(&model.name, model.version));
            balancer.update(nodes, Instant::now().into_std());
            balancer.describe_models(roster);
        }
    }

    /// Returns the discovery handle, which is `None` only in tests.
    pub fn discovery(&self) -> Option<&Discovery> {
        self.context.discovery.as_ref()
    }

    /// Returns the membership metrics.
    pub fn membership(&self) -> Option<MembershipReport> {
        let discovery = self.discovery()?;
        let counters = discovery.counters();
        let counts = self.disagreements.lock().counts();
        Some(MembershipReport {
            turn_age: discovery.last_turn(),
            suspicion_multiplier: 1 + counters.gossip.health_level,
            disagreements: vec![
                ("down_and_answers", counts.down_and_answers),
                ("alive_and_fails", counts.alive_and_fails),
            ],
            rejected: rejected(&counters),
        })
    }

    /// Returns the current roster. Its last-seen times are relative to when it was built.
    pub fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.snapshot.load().roster)
    }

    /// Returns the roster with only the models available that this gateway has a direct path to.
    pub fn usable_roster(&self) -> Arc<Roster> {
        Arc::clone(&self.snapshot.load().usable)
    }

    /// Returns the cluster's models. A peer's models are unavailable if it has not rejoined since this member started.
    pub fn models(&self) -> Arc<[ModelInfo]> {
        Arc::clone(&self.snapshot.load().models)
    }

    /// Returns whether this is a member of the previous run, which may not be listed yet.
    pub fn awaits(&self, node: NodeId) -> bool {
        self.discovery().is_some_and(|discovery| discovery.awaited().iter().any(|member| member.node == node))
    }

    /// Whether the trust list has revoked this id, be it listed or not.
    pub fn is_revoked(&self, node: NodeId) -> bool {
        (self.context.revoked)(node)
    }

    /// Whether initial discovery has found all members. Once true, it stays true.
    pub fn is_complete(&self) -> bool {
        if !self.is_complete.load(Ordering::Relaxed) {
            let initial_sync = *self.initial_sync.lock();
            let is_complete = initial_sync.is_complete(&self.snapshot.load().view, Instant::now());
            self.is_complete.fetch_or(is_complete, Ordering::Relaxed);
        }
        self.is_complete.load(Ordering::Relaxed)
    }

    /// Returns the current member list, shortened to fit a response.
    pub fn members(&self) -> MembersResult {
        let snapshot = self.snapshot.load();
        let mut list = roster(&snapshot.view, &snapshot.overrides, &self.context).members(&self.statistics());
        shorten_members(&mut list, ANSWER_LIST_BYTES_MAX);
        list
    }

    /// Returns this member's links to the others.
    pub fn links(&self) -> LinkReport {
        self.context.addresses.link_report()
    }

    /// Returns the models whose calls from this member fail or hang on one node.
    pub fn failing_models(&self) -> Vec<FailingModel> {
        self.balancer.iter().flat_map(|balancer| balancer.failing_models(Instant::now().into_std())).collect()
    }

    /// Subscribes to roster changes.
    pub fn changed(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    fn statistics(&self) -> BTreeMap<NodeId, PeerStatistics> {
        let now = Instant::now().into_std();
        self.balancer.as_ref().map(|balancer| balancer.statistics(now)).unwrap_or_default()
    }
}

/// Returns a member's standing. A revocation applies immediately, before gossip notices that the member is cut off.
fn standing(member: &Member, context: &ClusterContext) -> Standing {
    if (context.revoked)(member.node) { Standing::Revoked } else { member.standing }
}

fn log_disagreement(member: &Member, disagreement: Disagreement) {
    let name = member.state.as_ref().map(|state| state.name.as_str()).unwrap_or_default();
    let node = member.node;
    match disagreement {
        Disagreement::DownAndAnswers => tracing::warn!(
            %node, name,
            "gossip reports this node as down, but it responds to calls: it is used only if no other node can serve"
        ),
        Disagreement::AliveAndFails => tracing::warn!(
            %node, name,
            "gossip reports this node as alive, but calls to it fail: it hangs, or the network path to it is broken"
        ),
    }
}

/// Returns the counts of inputs that discovery has rejected since startup, by reason.
fn rejected(counters: &Counters) -> Vec<(&'static str, u64)> {
    let gossip = &counters.gossip;
    vec![
        ("foreign_cluster_record", counters.mdns_foreign),
        ("invalid_record", counters.mdns_invalid),
        ("too_many_hints", counters.hints_refused),
        ("wrong_identity", counters.dials_wrong_identity),
        ("no_member", counters.dials_no_member),
        ("overload", counters.dropped),
        ("src_mismatch", gossip.src_mismatch),
        ("foreign_cluster_packet", gossip.foreign_cluster),
        ("misdirected_packet", gossip.misdirected),
        ("malformed_packet", gossip.malformed),
        ("too_many_members", gossip.over_limit),
        ("contested_life", gossip.renewals_refused),
    ]
}

/// Marks the models of these nodes as unavailable.
fn without_models_of(unreachable: &BTreeSet<NodeId>, roster: &Arc<Roster>) -> Arc<Roster> {
    if unreachable.is_empty() {
        return Arc::clone(roster);
    }
    let mut list = roster.members(&BTreeMap::new());
    let rows = list.members.iter_mut().filter(|row| unreachable.contains(&row.node));
    for node in rows.filter_map(|row| row.member.as_mut()) {
        let reason =
            format!("this gateway has no direct path to {} (docs/operations/firewalls.md)", node.name);
        for model in &mut node.models {
            (model.state, model.reason) = (ModelState::Unavailable, Some(reason.clone()));
            model.engine.iter_mut().for_each(|engine| engine.on_demand = false);
        }
    }
    Arc::new(Roster::new(list))
}

/// Adds the members of the previous run that have not been seen yet, as down. Only request handling uses the result: a
/// standby or a job must not be taken over from a member that has had no time to respond.
fn with_awaited(roster: &Arc<Roster>, context: &ClusterContext) -> Arc<Roster> {
    let is_seen = |node| roster.rows().iter().any(|row| row.node == node && row.member.is_some());
    let awaited = context.discovery.iter().flat_map(Discovery::awaited);
    let mut awaited =
        awaited.filter(|member| !is_seen(member.node) && !(context.revoked)(member.node)).peekable();
    if awaited.peek().is_none() {
        return Arc::clone(roster);
    }
    let mut list = roster.members(&BTreeMap::new());
    list.members.extend(awaited.map(|member| MemberRow {
        member: Some(member.clone()),
        ..MemberRow::new(member.node, member.address, Standing::Down)
    }));
    Arc::new(Roster::new(list))
}

fn roster(view: &ClusterView, overrides: &StandingOverrides, context: &ClusterContext) -> Roster {
    let now = Instant::now();
    Roster::new(MembersResult {
        cluster: view.cluster,
        answered_by: view.own,
        members: view
            .members
            .values()
            .map(|member| {
                let overridden = overrides.get(&member.node).copied();
                let standing = overridden.unwrap_or_else(|| standing(member, context));
                MemberRow { state: standing.as_str().to_owned(), ..row(member, view.own, context, now) }
            })
            .collect(),
    })
}

fn row(member: &Member, own: NodeId, context: &ClusterContext, now: Instant) -> MemberRow {
    // Gossip has fresher load, drain, cordon and trust values than the state that was fetched from the member.
    let state = member.state.clone().map(|mut state| {
        state.load = member.load;
        state.draining = member.draining;
        state.cordoned = member.cordoned;
        state.trust = member.trust;
        state
    });
    let seen = if member.node == own { std::time::Duration::ZERO } else { now - member.seen };
    let announced = Destination { node: member.node, address: member.address };
    MemberRow {
        node: member.node,
        name: state.as_ref().map(|state| state.name.clone()).unwrap_or_default(),
        // Commands and clients dial this address.
        address: context.addresses.detour(announced).unwrap_or(member.address),
        state: standing(member, context).as_str().to_owned(),
        role: state.as_ref().map(|state| state.role),
        member: state,
        seen_ms_ago: u64::try_from(seen.as_millis()).unwrap_or(u64::MAX),
        in_flight: 0,
        p95_us: None,
        calls: 0,
        failures: 0,
        clock_ahead_ms: context.skews.of(member.node),
        double: member.double.or_else(|| context.addresses.duplicate(member.node)),
        tried: context.addresses.failure(member.node).map(|dial| dial.tried).unwrap_or_default(),
        ..MemberRow::new(member.node, member.address, member.standing)
    }
}

#[cfg(test)]
mod tests {
    use lineside_balancer::{Balancing, Outcome, Wanted};
    use lineside_wire::{
        ClusterId, LoadReport, MemberState,
        testing::{member, model},
    };

    use super::*;

    const PRESS: NodeId = NodeId::from_bytes([1; 16]);

    fn view(standing: Standing, running: u32) -> Arc<ClusterView> {
        let address = ([127, 0, 0, 1], 7443).into();
        let load = LoadReport { running: 0, queued: 0, slots: 2, limit: 0, call_us: 0 };
        let state =
            MemberState { node: PRESS, load, ..member("press", vec![model("add", ModelState::Ready)]) };
        let member = Member {
            node: PRESS,
            address,
            standing,
            state: Some(state),
            load: LoadReport { running, ..load },
            draining: false,
            cordoned: false,
            seen: Instant::now(),
            epoch: 1,
            trust: lineside_wire::TrustStamp::default(),
            double: None,
        };
        let members = BTreeMap::from([(PRESS, Arc::new(member))]);
        Arc::new(ClusterView {
            own: NodeId::from_bytes([2; 16]),
            cluster: ClusterId::from_bytes([9; 16]),
            members,
        })
    }

    fn context(skews: Arc<ClockSkews>, revoked: Option<NodeId>) -> ClusterContext {
        let revoked = Box::new(move |node| Some(node) == revoked);
        ClusterContext { skews, revoked, discovery: None, addresses: AddressBook::default(), looks: false }
    }

    #[test]
    fn who_was_revoked_is_not_called_however_alive_it_is() {
        let cluster_state =
            ClusterState::new(view(Standing::Alive, 0), None, context(Arc::default(), Some(PRESS)));
        assert_eq!(cluster_state.members().members[0].state, "revoked");
        assert!(cluster_state.roster().ready().is_err() && cluster_state.roster().models().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn the_list_is_complete_when_nobody_more_comes_and_all_have_said_what_they_serve() {
        let pass = |ms| tokio::time::advance(Duration::from_millis(ms));
        let looking = || ClusterContext { looks: true, ..context(Arc::default(), None) };
        let empty_view = || {
            Arc::new(ClusterView {
                members: BTreeMap::new(),
                ..ClusterView::clone(&view(Standing::Alive, 0))
            })
        };
        assert!(
            ClusterState::new(empty_view(), None, context(Arc::default(), None)).is_complete(),
            "nobody to look for"
        );

        let cluster_state = ClusterState::new(empty_view(), None, looking());
        pass(1_000).await;
        let mut silent = ClusterView::clone(&view(Standing::Alive, 0));
        silent.members.values_mut().for_each(|member| Arc::make_mut(member).state = None);
        cluster_state.apply_view(Arc::new(silent));
        pass(5_000).await;
        assert!(!cluster_state.is_complete(), "it has not said what it serves");
        cluster_state.apply_view(view(Standing::Alive, 0));
        assert!(cluster_state.is_complete());
        cluster_state.apply_view(empty_view());
        assert!(cluster_state.is_complete(), "once and for good");

        let alone = ClusterState::new(empty_view(), None, looking());
        assert!(!alone.is_complete());
        pass(2_000).await;
        assert!(alone.is_complete());
    }

    #[test]
    fn gossip_has_the_last_word_about_load_and_life() {
        let cluster_state = ClusterState::new(view(Standing::Down, 2), None, context(Arc::default(), None));
        let members = cluster_state.members();
        assert_eq!(members.members[0].state, "down");
        assert_eq!(members.members[0].member.as_ref().map(|member| member.load.running), Some(2));
        assert!(cluster_state.roster().ready().is_err());
    }

    #[test]
    fn a_copied_disk_and_a_clock_that_differs_are_passed_on() {
        let mut view = ClusterView::clone(&view(Standing::Alive, 0));
        let copy = ([10, 0, 0, 9], 7443).into();
        for member in view.members.values_mut() {
            Arc::make_mut(member).double = Some(copy);
        }
        let skews = Arc::<ClockSkews>::default();
        skews.met(PRESS, 61_000, 1_000);
        let row = ClusterState::new(Arc::new(view), None, context(skews, None)).members().members.remove(0);
        assert_eq!((row.clock_ahead_ms, row.double), (Some(60_000), Some(copy)));
    }

    #[tokio::test]
    async fn whoever_waits_is_told_of_a_change() {
        let cluster_state = ClusterState::new(view(Standing::Alive, 0), None, context(Arc::default(), None));
        let mut changed = cluster_state.changed();
        let (sender, views) = watch::channel(view(Standing::Alive, 0));
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(Arc::clone(&cluster_state).follow(views));
        sender.send_replace(view(Standing::Left, 0));
        while cluster_state.members().members[0].state != "left" {
            changed.changed().await.expect("the roster is there");
        }
    }

    fn balancer() -> Arc<Balancer> {
        let now = Instant::now().into_std();
        Arc::new(Balancer::new(Balancing::default(), &mut rand::rng(), now))
    }

    fn record_response(balancer: &Balancer) {
        let add = "add".parse().expect("a name");
        let now = || Instant::now().into_std();
        let lease = balancer.lease(Wanted::Model(&add, None), &[], now()).expect("it serves");
        balancer.report(lease, Outcome::Answered { load: None, took: Duration::from_millis(1) }, now());
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_answers_is_used_although_gossip_has_it_for_dead_until_it_no_longer_answers() {
        let balancer = balancer();
        let context = context(Arc::default(), None);
        let cluster_state = ClusterState::new(view(Standing::Alive, 0), Some(Arc::clone(&balancer)), context);
        let (sender, views) = watch::channel(view(Standing::Alive, 0));
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(Arc::clone(&cluster_state).follow(views));
        let mut changed = cluster_state.changed();
        record_response(&balancer);
        sender.send_replace(view(Standing::Down, 0));
        while cluster_state.members().members[0].state == "alive" {
            changed.changed().await.expect("the roster is there");
        }
        assert_eq!(cluster_state.members().members[0].state, "suspect");
        assert_eq!(cluster_state.roster().nodes()[0].standing, Standing::Suspect);
        assert_eq!(cluster_state.disagreements.lock().counts().down_and_answers, 1);
        while cluster_state.members().members[0].state != "down" {
            changed.changed().await.expect("the roster is there");
        }
        assert_eq!(cluster_state.disagreements.lock().counts().down_and_answers, 1);
    }

    #[test]
    fn a_member_that_never_said_hello_is_no_candidate_however_alive_gossip_has_it() {
        let mut view = ClusterView::clone(&view(Standing::Alive, 0));
        for member in view.members.values_mut() {
            Arc::make_mut(member).state = None;
        }
        let balancer = balancer();
        let context = context(Arc::default(), None);
        let cluster_state = ClusterState::new(Arc::new(view), Some(Arc::clone(&balancer)), context);
        assert_eq!(cluster_state.members().members[0].state, "alive");
        assert!(cluster_state.roster().nodes().is_empty() && cluster_state.roster().models().is_empty());
        assert!(cluster_state.roster().ready().is_err() && balancer.candidates().is_empty());
    }
}
