//! More than the cluster can do: who is refused, how soon, and what is left of it afterwards.

use std::{
    fs,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use lineside_tests::{Addends, Http, Plan, TestCluster, add_by_http, eventually};
use serde_json::json;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

/// About as long as one call takes on a core of its own; and the rounds of the model that this is.
const CALL: Duration = Duration::from_millis(20);
const ROUNDS: u32 = 500;

/// How long an overload lasts: some four seconds on idle cores.
const REFUSALS: usize = 800;

const MODELS: [&str; 1] = ["slow-add"];

/// Clients whose answers are worth nothing later.
const HASTILY: (&str, &str) = ("x-request-timeout-ms", "2000");

/// What became of one request.
#[derive(Clone, Copy, Debug)]
struct Outcome {
    priority: u8,
    status: u16,
    took: Duration,
    attempts: u64,
    /// Seconds of the head, and milliseconds of the body.
    retry_after: Option<(u64, u64)>,
}

impl Outcome {
    const fn is_answered(&self) -> bool {
        self.status == 200
    }
}

/// Connections to one gateway, as many as are needed at one time.
#[derive(Clone)]
struct Gateway {
    address: SocketAddr,
    idle: Arc<Mutex<Vec<Http>>>,
}

impl Gateway {
    fn of(cluster: &TestCluster) -> Self {
        Self { address: cluster.member("gateway").http_address(), idle: Arc::default() }
    }

    async fn ask(&self, priority: u8, headers: &[(&str, &str)]) -> Outcome {
        let idle = self.idle.lock().unwrap().pop();
        let mut http = idle.unwrap_or_else(|| Http::new(self.address));
        let tensor = |name, datatype, value: f64| json!({"name": name, "datatype": datatype, "shape": [1], "data": [value]});
        let rounds = json!({"name": "rounds", "datatype": "INT64", "shape": [1], "data": [ROUNDS]});
        let inputs = [tensor("a", "FP32", 2.0), tensor("b", "FP32", 3.0), rounds];
        let body = json!({"inputs": inputs, "parameters": {"priority": priority}}).to_string();
        let begun = Instant::now();
        let answer = http.post("/v2/models/slow-add/infer", headers, body.as_bytes()).await.unwrap();
        let took = begun.elapsed();
        let number = |name: &str| answer.header(name).map(|value| value.parse().unwrap());
        let body = answer.json();
        if answer.status == 200 {
            assert_eq!(body["outputs"][0]["data"][0], 5.0, "{body}");
        }
        let ms = body["retry_after_ms"].as_u64();
        let outcome = Outcome {
            priority,
            status: answer.status,
            took,
            attempts: number("x-lineside-attempts").unwrap_or(0),
            retry_after: number("retry-after").zip(ms),
        };
        self.idle.lock().unwrap().push(http);
        outcome
    }

    /// Asks three times for each answer, until many were refused. That is three times too much however fast the machine is at
    /// each moment, which no rate is that was measured before.
    async fn overload(&self, priority: fn(usize) -> u8) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        let mut asked = JoinSet::new();
        let mut refused = 0;
        let mut due = 0;
        while refused < REFUSALS {
            assert!(
                outcomes.len() < 3 * REFUSALS,
                "it is no overload: {refused} of {} refused",
                outcomes.len()
            );
            // One at the beginning, and where all were refused.
            for _ in 0..due.max(usize::from(asked.is_empty())) {
                let gateway = self.clone();
                let priority = priority(outcomes.len() + asked.len());
                asked.spawn(async move { gateway.ask(priority, &[HASTILY]).await });
            }
            let outcome = asked.join_next().await.unwrap().unwrap();
            due = if outcome.is_answered() { 3 } else { 0 };
            refused += usize::from(outcome.status == 503);
            outcomes.push(outcome);
        }
        outcomes.extend(asked.join_all().await);
        outcomes
    }
}

/// Two nodes with one session each, whose model knows three priorities, and a gateway.
async fn two_nodes(mut cluster: TestCluster, node: impl Fn(Plan) -> Plan, gateway: Plan) -> TestCluster {
    fs::write(cluster.models().join("slow-add/model.toml"), "[queue]\npriority_levels = 3\n").unwrap();
    cluster.start_all([gateway, node(Plan::node("press")), node(Plan::node("weld"))]).await;
    cluster
}

fn share(outcomes: &[Outcome], which: impl Fn(&Outcome) -> bool) -> f64 {
    let count = |number: usize| f64::from(u32::try_from(number).unwrap());
    count(outcomes.iter().filter(|outcome| which(outcome)).count()) / count(outcomes.len().max(1))
}

fn attempts_each(outcomes: &[Outcome]) -> f64 {
    let attempts: u64 = outcomes.iter().map(|outcome| outcome.attempts).sum();
    f64::from(u32::try_from(attempts).unwrap()) / f64::from(u32::try_from(outcomes.len()).unwrap())
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// Nothing but answers and honest refusals, and the refusals sooner than the answers.
fn assert_refused_at_once(outcomes: &[Outcome]) {
    let (answered, others): (Vec<_>, Vec<_>) = outcomes.iter().copied().partition(Outcome::is_answered);
    let (refused, late): (Vec<_>, Vec<_>) = others.into_iter().partition(|outcome| outcome.status == 503);
    // What was let in is done in time, but for what a machine that does much else holds up.
    assert!(late.iter().all(|outcome| outcome.status == 504), "{late:?}");
    for outcome in &refused {
        let (seconds, ms) = outcome.retry_after.expect("a 503 says when to come again");
        assert!(1 <= seconds && 1 <= ms && ms <= seconds * 1_000, "{outcome:?}");
    }
    let took = |outcomes: &[Outcome]| median(outcomes.iter().map(|outcome| outcome.took).collect());
    if !answered.is_empty() {
        assert!(took(&refused) < took(&answered), "{:?} and {:?}", took(&refused), took(&answered));
    }
}

/// No node is asked twice, and a second attempt follows only a rejection, which ran nothing.
///
/// How many rejections are rerouted is no rule: the other node is skipped only until its retry hint has passed, so that
/// share grows with every pause of the machine, and with the time that a shed request had waited.
async fn assert_no_added_load(cluster: &TestCluster, outcomes: &[Outcome]) {
    assert!(outcomes.iter().all(|outcome| outcome.attempts <= 2), "{outcomes:?}");
    let metrics = cluster.http("gateway").get("/metrics").await.unwrap().text();
    let tries = |why: &str| {
        let name = format!("lineside_tries_total{{why=\"{why}\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&name)).expect(why).parse::<u64>().unwrap()
    };
    assert!(0 < tries("first"));
    assert_eq!(["repeat", "stall", "hedge", "opinion"].map(tries), [0; 4]);
    // An overload is forgotten after two seconds without a rejection. A request that a pause held up may then be raced.
    assert!(tries("slow") <= tries("first") / 10, "{} of {}", tries("slow"), tries("first"));
}

#[tokio::test]
#[ignore = "needs the machine alone"]
async fn three_times_too_much_is_refused_at_once_and_forgotten_within_ten_seconds() {
    let cluster = two_nodes(TestCluster::alone(&MODELS).await, |plan| plan, Plan::gateway("gateway")).await;
    let gateway = Gateway::of(&cluster);
    let during = gateway.overload(|_| 0).await;
    let ended = Instant::now();
    assert!(0.05 < share(&during, Outcome::is_answered), "it does what it can");
    assert_refused_at_once(&during);
    assert_no_added_load(&cluster, &during).await;

    // One caller is half of what two nodes can do.
    let mut in_a_row = 0;
    while in_a_row < 50 {
        let after = gateway.ask(0, &[HASTILY]).await;
        assert!(
            after.is_answered() || ended.elapsed() < Duration::from_secs(10),
            "it does not recover: {after:?}"
        );
        in_a_row = if after.is_answered() { in_a_row + 1 } else { 0 };
    }
}

#[tokio::test]
#[ignore = "needs the machine alone"]
async fn the_lowest_priority_goes_first() {
    let cluster = two_nodes(TestCluster::alone(&MODELS).await, |plan| plan, Plan::gateway("gateway")).await;
    let gateway = Gateway::of(&cluster);
    let outcomes = gateway.overload(|number| if number.is_multiple_of(8) { 1 } else { 3 }).await;

    let (high, low): (Vec<_>, Vec<_>) = outcomes.iter().copied().partition(|outcome| outcome.priority == 1);
    let refused = |outcomes: &[Outcome]| share(outcomes, |outcome| !outcome.is_answered());
    assert!(0.3 < refused(&low), "it was no overload");
    assert!(
        refused(&high) < 0.1_f64.max(refused(&low) / 4.0),
        "{:.2} and {:.2}",
        refused(&high),
        refused(&low)
    );
    assert_no_added_load(&cluster, &outcomes).await;
}

#[tokio::test]
async fn where_every_node_is_full_the_gateway_says_so_at_once_and_tries_no_more() {
    let full_soon = |plan: Plan| plan.set("node.queue_max", 1);
    let cluster = two_nodes(TestCluster::empty(&MODELS).await, full_soon, Plan::gateway("gateway")).await;
    let address = cluster.member("gateway").http_address();
    // One runs and one waits on each node, much longer than the story takes.
    let long = Addends::new(1.0, 2.0).endlessly();
    let mut held = JoinSet::new();
    for more in 1..=4_u32 {
        held.spawn(async move {
            add_by_http(&mut Http::new(address), long, &[]).await.map(|answer| answer.status)
        });
        eventually("it is taken in", async || {
            let rows = cluster.seen_by("gateway").await?.members;
            let loads = rows.into_iter().filter_map(|row| Some(row.member?.load));
            let taken: u32 = loads.map(|load| load.running + load.queued).sum();
            if more <= taken { Ok(()) } else { Err(format!("{taken} of {more}")) }
        })
        .await;
    }
    let gateway = Gateway::of(&cluster);
    let mut outcomes = Vec::new();
    for _ in 0..20 {
        outcomes.push(gateway.ask(0, &[]).await);
    }
    assert!(outcomes.iter().all(|outcome| outcome.status == 503), "{outcomes:?}");
    assert!(attempts_each(&outcomes) <= 1.1, "{outcomes:?}");
    assert_refused_at_once(&outcomes);
    held.shutdown().await;
}

#[tokio::test]
#[ignore = "needs the machine alone"]
async fn a_client_that_asks_for_everything_leaves_something_to_others() {
    // Few enough that the nodes, who do not know the gateway's clients, refuse none of them.
    let gateway = Plan::gateway("gateway").set("gateway.in_flight_max", 12);
    let cluster = two_nodes(TestCluster::alone(&MODELS).await, |plan| plan, gateway).await;
    let gateway = Gateway::of(&cluster);
    let refused = Arc::new(AtomicU32::new(0));
    let mut greedy = JoinSet::new();
    for _ in 0..40 {
        let gateway = gateway.clone();
        let refused = Arc::clone(&refused);
        greedy.spawn(async move {
            loop {
                if gateway.ask(0, &[("x-api-key", "greedy")]).await.status == 503 {
                    refused.fetch_add(1, Ordering::Relaxed);
                    // It does not wait as it is told to.
                    sleep(CALL * 5).await;
                }
            }
        });
    }
    let mut answered = 0;
    // Until the greedy one has been refused often, and the other one was served meanwhile.
    while refused.load(Ordering::Relaxed) < 200 || answered < 20 {
        let outcome = gateway.ask(0, &[("x-api-key", "modest")]).await;
        assert_eq!(outcome.status, 200, "after {answered}: {outcome:?}");
        answered += 1;
    }
    greedy.shutdown().await;
}
