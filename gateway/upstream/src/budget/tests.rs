//! Gateways with real files, connected in memory.

use std::{
    fs,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use futures_util::future::join_all;
use lineside_testing::{eventually, hold_clock};
use lineside_wire::{NodeId, wall_clock};
use proptest::prelude::*;
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::{ledger::DAY, *};

const ONE: Usage = Usage { requests: 1, bytes: 1, tokens: 0, compute_us: 0 };
const NOON: u64 = 20_000 * DAY.as_secs() + DAY.as_secs() / 2;

/// The first gateway is the founder.
struct TestCluster {
    network: Arc<Network>,
    directories: Vec<TempDir>,
    running: BTreeMap<usize, (Arc<Budget>, JoinSet<()>)>,
    upstream: UpstreamConfig,
    clock: Arc<AtomicU64>,
}

struct Network {
    members: Arc<[Member]>,
    gateways: Mutex<BTreeMap<NodeId, Arc<Budgets>>>,
    is_cut: AtomicBool,
}

impl Peers for Network {
    fn members(&self) -> (Arc<[Member]>, bool) {
        (Arc::clone(&self.members), true)
    }

    async fn borrow(&self, from: NodeId, params: &BorrowParams) -> Option<BorrowResult> {
        if self.is_cut.load(Relaxed) {
            std::future::pending::<()>().await;
        }
        let lender = self.gateways.lock().get(&from).cloned()?;
        lender.lend(params).await.ok()
    }
}

impl TestCluster {
    async fn start(names: &[&str], holders: &[&str], requests: u64) -> Self {
        let members = (0..).zip(names).map(|(index, name)| Member {
            node: NodeId::from_bytes([index; 16]),
            name: (*name).to_owned(),
            is_gateway: *name != "node",
            is_present: true,
        });
        let network =
            Network { members: members.collect(), gateways: Mutex::default(), is_cut: false.into() };
        let mut cluster = Self {
            network: Arc::new(network),
            directories: names.iter().map(|_| TempDir::new().unwrap()).collect(),
            running: BTreeMap::new(),
            upstream: UpstreamConfig { name: "hq".to_owned(), ..UpstreamConfig::default() },
            clock: Arc::new(NOON.into()),
        };
        cluster.configure(holders, requests);
        (0..names.len()).filter(|at| names[*at] != "node").for_each(|at| cluster.boot(at));
        let has_met = |at: &usize| cluster.at(*at).at_present(|exchange, _| exchange.has_called_all());
        eventually("the gateways have met", async || cluster.running.keys().all(has_met)).await;
        cluster
    }

    fn configure(&mut self, holders: &[&str], requests: u64) {
        self.upstream.budget.requests_per_day = Some(requests);
        self.upstream.budget.budget_holders = holders.iter().map(|name| (*name).to_owned()).collect();
        self.network.gateways.lock().values().for_each(|budgets| drop(budgets.of(&self.upstream)));
    }

    fn boot(&mut self, at: usize) {
        let Member { node, name, .. } = self.network.members[at].clone();
        let budgets = Arc::new(Budgets::default());
        let budget = budgets.of(&self.upstream);
        let clock = Arc::clone(&self.clock);
        let now = move || SystemTime::UNIX_EPOCH + Duration::from_secs(clock.load(Relaxed));
        budgets.open(self.directories[at].path(), Host { node, name, is_founder: at == 0 }, now);
        self.network.gateways.lock().insert(node, Arc::clone(&budgets));
        let (network, mut driver) = (Arc::clone(&self.network), JoinSet::new());
        driver.spawn(async move { match budgets.run(&*network).await {} });
        self.running.insert(at, (budget, driver));
    }

    async fn stop(&mut self, at: usize, is_clean: bool) {
        let budgets = self.network.gateways.lock().remove(&self.network.members[at].node).unwrap();
        let (_budget, mut driver) = self.running.remove(&at).unwrap();
        if is_clean {
            budgets.close().await;
        }
        driver.shutdown().await;
        // A write in progress must not outlive its process.
        budgets.worker.run(|| Ok(())).await.unwrap();
    }

    fn at(&self, at: usize) -> &Arc<Budget> {
        &self.running[&at].0
    }

    fn file(&self, at: usize) -> PathBuf {
        self.directories[at].path().join(Kind::Upstreams.file())
    }

    /// Uses so many requests at once, as soon as they are admitted.
    async fn spend(&self, at: usize, requests: u64) {
        eventually("the requests are admitted", async || {
            self.at(at).reserve(Usage { requests, ..ONE }).await.map(drop).map_err(|over| over.message)
        })
        .await;
    }

    async fn rejection(&self, at: usize) -> OverBudget {
        self.at(at).reserve(ONE).await.err().expect("the request is rejected")
    }

    async fn reports(&self, at: usize, text: &str) {
        eventually(text, async || self.at(at).status().problem.is_some_and(|problem| problem.contains(text)))
            .await;
    }
}

/// Stops the clock while the guard lives, so that a slow disk cannot cause a timeout.
fn stop_clock() -> impl Send {
    tokio::time::pause();
    hold_clock()
}

#[tokio::test]
async fn ten_requests_admit_exactly_ten_through_any_gateway() {
    let cluster = TestCluster::start(&["a", "b", "c"], &["a", "b", "c"], 10).await;
    eventually("each has its share", async || {
        (0..3).all(|at| cluster.at(at).at_present(|exchange, _| exchange.ledger.has_share()))
    })
    .await;
    let burst = join_all((0..30).map(|_| cluster.at(1).reserve(ONE))).await;
    let admitted = burst.into_iter().flatten().count();
    // Only a disk that stalls for a second leaves any.
    for _ in admitted..10 {
        cluster.spend(1, 1).await;
    }
    assert_eq!(cluster.at(1).status().used.requests, 10);
    for at in 0..3 {
        cluster.rejection(at).await;
        cluster.reports(at, "the daily budget is spent (requests_per_day is 10, 0 left").await;
        assert!(cluster.at(at).is_spent());
    }
}

#[tokio::test]
async fn one_large_request_gathers_the_whole_budget() {
    let cluster = TestCluster::start(&["a", "b", "c"], &["a", "b"], 1000).await;
    let too_large = cluster.at(2).reserve(Usage { requests: 1001, ..ONE }).await.err().unwrap();
    assert!(too_large.message.contains("this request alone needs up to 1001"), "{too_large:?}");
    assert!(too_large.is_too_large);
    cluster.spend(2, 1000).await;
    assert!(!cluster.rejection(0).await.is_too_large);
}

#[tokio::test]
async fn a_partition_leaves_a_gateway_its_part_and_rejections_do_not_wait() {
    let cluster = TestCluster::start(&["a", "b"], &[], 100).await;
    eventually("a quarter is lent", async || cluster.at(1).status().left.requests == 25).await;
    cluster.network.is_cut.store(true, Relaxed);
    cluster.spend(1, 25).await;
    cluster.spend(0, 75).await;
    cluster.reports(1, "a cannot be reached").await;
    let rejection = futures_util::FutureExt::now_or_never(cluster.rejection(1)).expect("it does not wait");
    assert_eq!(rejection.retry_after, report::RETRY_SOON);
}

#[tokio::test]
async fn a_clean_stop_loses_nothing_and_a_crash_one_block() {
    let mut cluster = TestCluster::start(&["a"], &[], 1280).await;
    cluster.spend(0, 100).await;
    for (is_clean, left) in [(true, 1180), (false, 1170)] {
        eventually("the ledger is saved", async || {
            !cluster.at(0).at_present(|exchange, _| exchange.ledger.needs_save())
        })
        .await;
        cluster.stop(0, is_clean).await;
        cluster.boot(0);
        assert_eq!(cluster.at(0).status().left.requests, left);
    }
}

#[tokio::test]
async fn settling_releases_the_rest_and_counts_an_excess() {
    let cluster = TestCluster::start(&["a"], &[], 100).await;
    cluster.spend(0, 1).await;
    let _clock = stop_clock();
    for (used, left) in [(5, 94), (200, 0)] {
        let reservation = cluster.at(0).reserve(Usage { requests: 50, ..ONE }).await.unwrap();
        reservation.settle(Usage { requests: used, ..ONE });
        assert_eq!(cluster.at(0).status().left.requests, left);
    }
    assert_eq!(cluster.at(0).status().used.requests, 206);
}

#[tokio::test]
async fn a_clock_that_jumps_brings_no_new_budget() {
    let mut cluster = TestCluster::start(&["a"], &[], 10).await;
    cluster.spend(0, 10).await;
    for wrong in [NOON - DAY.as_secs(), NOON + 400 * DAY.as_secs()] {
        cluster.clock.store(wrong, Relaxed);
        assert!(cluster.rejection(0).await.message.contains("the clock jumped"));
    }
    // Started on a wrong date, it finds the right day's use again.
    cluster.stop(0, false).await;
    cluster.boot(0);
    cluster.clock.store(NOON, Relaxed);
    assert!(cluster.rejection(0).await.retry_after > DAY / 3);
}

#[tokio::test]
async fn a_damaged_file_costs_the_day_and_not_the_next() {
    let mut cluster = TestCluster::start(&["a"], &[], 10).await;
    cluster.spend(0, 7).await;
    cluster.stop(0, true).await;
    let text = fs::read_to_string(cluster.file(0)).unwrap();
    fs::write(cluster.file(0), text.replace("\"requests\":7", "\"requests\":3")).unwrap();
    for _ in 0..2 {
        cluster.boot(0);
        assert!(cluster.rejection(0).await.message.contains("was damaged"));
        cluster.stop(0, false).await;
    }
    cluster.clock.fetch_add(DAY.as_secs(), Relaxed);
    cluster.boot(0);
    cluster.spend(0, 10).await;
}

#[tokio::test]
async fn a_disk_that_cannot_be_written_admits_nothing() {
    let cluster = TestCluster::start(&["a"], &[], 10).await;
    cluster.spend(0, 1).await;
    fs::remove_file(cluster.file(0)).unwrap();
    fs::create_dir(cluster.file(0)).unwrap();
    cluster.rejection(0).await;
    cluster.reports(0, "cannot write the budgets").await;
    fs::remove_dir(cluster.file(0)).unwrap();
    cluster.spend(0, 9).await;
}

#[tokio::test]
async fn a_new_holder_waits_for_midnight_and_a_new_limit_does_not() {
    let mut cluster = TestCluster::start(&["a", "b"], &["a"], 10).await;
    cluster.spend(0, 10).await;
    cluster.configure(&["b"], 10);
    cluster.reports(1, "its share begins at 00:00 UTC").await;
    cluster.rejection(1).await;
    cluster.configure(&["b"], 12);
    cluster.spend(1, 2).await;
    cluster.rejection(1).await;

    cluster.stop(0, false).await;
    cluster.stop(1, false).await;
    cluster.clock.fetch_add(DAY.as_secs(), Relaxed);
    cluster.boot(1);
    cluster.spend(1, 12).await;
}

#[tokio::test]
async fn a_lowered_limit_takes_back_what_was_lent() {
    let mut cluster = TestCluster::start(&["a", "b"], &[], 1000).await;
    eventually("a quarter is lent", async || cluster.at(1).status().left.requests == 250).await;
    cluster.spend(0, 100).await;
    cluster.configure(&[], 100);
    eventually("the loan is returned", async || cluster.at(1).status().left.requests == 0).await;
}

#[tokio::test]
async fn wrong_holders_are_reported() {
    let mut cluster = TestCluster::start(&["node", "a", "twin", "twin"], &[], 10).await;
    cluster.reports(1, "no gateway holds this budget").await;
    for (holder, fault) in
        [("node", "not a gateway:"), ("typo", "not a known member"), ("twin", "several members")]
    {
        cluster.configure(&[holder], 10);
        cluster.reports(1, fault).await;
        cluster.rejection(2).await;
    }
    cluster.configure(&["03030303"], 10);
    cluster.spend(1, 10).await;
}

#[tokio::test]
async fn before_the_file_is_read_only_a_budget_without_limits_admits() {
    let (budgets, mut upstream) = (Arc::new(Budgets::default()), UpstreamConfig::default());
    let budget = budgets.of(&upstream);
    drop(budget.reserve(ONE).await.unwrap());
    assert_eq!(budget.status(), BudgetStatus { used: ONE, ..BudgetStatus::default() });
    upstream.budget.tokens_per_day = Some(10);
    assert!(budgets.of(&upstream).reserve(ONE).await.is_err());
}

#[tokio::test]
async fn a_budget_without_limits_writes_no_file() {
    let (budgets, directory) = (Arc::new(Budgets::default()), TempDir::new().unwrap());
    let budget = budgets.of(&UpstreamConfig::default());
    let host = Host { node: NodeId::from_bytes([0; 16]), name: "a".to_owned(), is_founder: true };
    budgets.open(directory.path(), host, wall_clock);
    drop(budget.reserve(ONE).await.unwrap());
    budgets.close().await;
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

proptest! {
    #[test]
    fn a_flipped_bit_or_a_cut_is_noticed(id: u64, at: prop::sample::Index, bit in 0..8_u32) {
        let record = Record::new(LedgerId(id), Shared::default().now());
        let contents = file::Contents { lost: Some(Day(1)), upstreams: [("hq".to_owned(), record)].into() };
        let mut bytes = file::encode(&contents).unwrap();
        prop_assert_eq!(file::decode(&bytes), Some(contents));
        let at = at.index(bytes.len());
        prop_assert_eq!(file::decode(&bytes[..at]), None);
        bytes[at] ^= 1_u8 << bit;
        prop_assert_eq!(file::decode(&bytes), None);
    }
}
