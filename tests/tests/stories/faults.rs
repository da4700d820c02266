//! Nodes that are there and no good: they stand still, fail at once, hang, or are slow.

use std::{collections::BTreeMap, time::Duration};

use lineside_tests::{Load, Plan, Tally, TestCluster};
use tokio::time::{Instant, sleep};

/// Calls of the gateway to each node so far, by name.
async fn calls(cluster: &TestCluster) -> BTreeMap<String, u64> {
    let rows = cluster.seen_by("gateway").await.expect("the gateway answers").members;
    rows.into_iter().map(|row| (row.name, row.calls)).collect()
}

/// A node's part of the calls since an earlier look.
#[expect(clippy::cast_precision_loss, reason = "a story has few calls")]
fn share(name: &str, before: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> f64 {
    let since = |name: &str| now[name] - before[name];
    let all: u64 = now.keys().map(|name| since(name)).sum();
    since(name) as f64 / all.max(1) as f64
}

#[tokio::test]
async fn nothing_is_lost_when_a_node_stands_still_for_three_and_for_ten_seconds() {
    let mut cluster = TestCluster::detecting(["press", "weld", "paint"]).await;
    let load = Load::per_second(50, cluster.member("gateway").http_address(), 10, None);
    let weld = cluster.member("weld").node();
    for seconds in [3, 10] {
        load.answers_of(weld, 10).await;
        cluster.member_mut("weld").pause();
        sleep(Duration::from_secs(seconds)).await;
        cluster.member_mut("weld").resume();
    }
    cluster.formed().await;
    load.answers_of(weld, 5).await;
    let tally = load.end().await;
    tally.assert_nothing_lost();
    assert!(0 < tally.retried, "every call waited for the paused node");
    cluster.assert_no_foreign_nodes(&tally);
}

#[tokio::test]
async fn a_node_that_fails_at_once_draws_no_calls_and_hardly_anybody_notices() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let good = ["press", "weld"].map(Plan::node);
    let bad = Plan::node("paint").serving("add-fails", "add");
    cluster.start_all(good.into_iter().chain([bad, Plan::gateway("gateway")])).await;
    let load = cluster.load(4, 4).await;
    let before = calls(&cluster).await;
    load.answers(2000).await;
    let now = calls(&cluster).await;

    // Fast failures look like short calls: with least load alone, it would get most of them.
    let share = share("paint", &before, &now);
    assert!(share < 0.1, "the node that fails had {share:.3} of the calls: {before:?} {now:?}");
    let tally = load.end().await;
    cluster.assert_no_foreign_nodes(&tally);
    let Tally { sent, failures, .. } = &tally;
    // A second opinion costs a try, of which there are as many as the budget allows.
    assert!(failures.len() as u64 * 100 <= *sent, "{} of {sent} failed: {failures:?}", failures.len());
}

#[tokio::test]
async fn a_node_that_hangs_and_keeps_saying_that_it_lives_is_left_alone_soon_and_hardly_anybody_notices() {
    /// How long it may take until nobody asks it any more.
    const LEFT_ALONE_WITHIN: Duration = Duration::from_secs(15);
    /// The part of the calls that finds out, now and then, whether it works again.
    const LEFT_ALONE_SHARE: f64 = 0.05;
    /// How long is looked at.
    const LOOK_FOR: Duration = Duration::from_secs(4);
    let mut cluster = TestCluster::empty(&["add"]).await;
    let good = ["press", "weld"].map(Plan::node);
    let bad = Plan::node("paint").serving("add-hangs", "add");
    cluster.start_all(good.into_iter().chain([bad, Plan::gateway("gateway").detecting()])).await;
    let gateway = cluster.member("gateway").http_address();
    // Time for a second try, which is made when the first takes far longer than is usual here, and a second at least.
    let load = Load::per_second(60, gateway, 12, Some(Duration::from_secs(5)));
    let begun = Instant::now();

    let mut before = calls(&cluster).await;
    let mut part = 1.0;
    while part > LEFT_ALONE_SHARE && begun.elapsed() < LEFT_ALONE_WITHIN + LOOK_FOR {
        sleep(LOOK_FOR).await;
        let now = calls(&cluster).await;
        part = share("paint", &before, &now);
        before = now;
    }
    let row = cluster.sees("gateway", "paint", "is there", |_| true).await;
    assert_eq!(row.state, "alive", "its heart beats");
    assert!(part <= LEFT_ALONE_SHARE, "it still had {part:.3} of the calls after {:?}", begun.elapsed());
    let tally = load.end().await;
    cluster.assert_no_foreign_nodes(&tally);
    // Those that hang are done elsewhere in time, but for what the budget for second tries does not allow.
    let Tally { sent, failures, .. } = &tally;
    assert!(failures.len() as u64 * 50 <= *sent, "{} of {sent} failed: {tally:?}", failures.len());
}

#[tokio::test]
#[ignore = "needs the machine alone"]
async fn three_gateways_share_four_nodes_by_their_speed() {
    /// The slowest node gets calls only while the wait elsewhere exceeds its own run time. At half as many calls the two
    /// are about equal, and it may rightly stay idle.
    const CALLS_OF_A_GATEWAY: usize = 8;
    /// Speeds, as calls in the time in which the slowest node makes one.
    const SPEEDS: [(&str, &str, u32); 4] = [
        ("press", "slow-add", 4),
        ("weld", "slow-add", 4),
        ("paint", "slow-add-twice", 2),
        ("pack", "slow-add-fourfold", 1),
    ];
    /// How far from its speed's part a node's share may be here, where seven processes have two cores: that it is a tenth
    /// is shown where time is made, in the balancer's own stories.
    const APART_MAX: f64 = 0.5;
    /// A core that other work holds for a while changes the nodes' real speeds, so one window may be off.
    const WINDOWS_MAX: usize = 8;

    let mut cluster = TestCluster::alone(&["slow-add"]).await;
    let gateways = ["east", "west", "north"];
    let nodes = SPEEDS.map(|(name, model, _)| Plan::node(name).serving(model, "slow-add"));
    cluster.start_all(gateways.map(Plan::gateway).into_iter().chain(nodes)).await;

    let at: Vec<_> = gateways.iter().map(|gateway| cluster.member(gateway).http_address()).collect();
    let load = Load::of_slow_adds_at(&at, CALLS_OF_A_GATEWAY, Duration::from_millis(8));
    load.answers(100).await; // Until the gateways know the nodes' speeds.
    let all: u32 = SPEEDS.iter().map(|(_, _, speed)| speed).sum();
    for window in 1.. {
        let before = load.tally();
        load.answers(400).await;
        let tally = load.tally().since(&before);
        let off = SPEEDS.into_iter().find_map(|(name, _, speed)| {
            let share = tally.share(cluster.member(name).node());
            let due = f64::from(speed) / f64::from(all);
            (APART_MAX <= (share - due).abs() / due).then_some((name, share, due))
        });
        let Some((name, share, due)) = off else { break };
        assert!(window < WINDOWS_MAX, "{name} had {share:.3} and was due {due:.3}: {tally:?}");
    }
    let told: Vec<_> = cluster.seen_by("east").await.unwrap().members;
    load.end().await.assert_nothing_lost();

    for load in told.iter().filter_map(|row| row.member.as_ref()).map(|state| state.load) {
        let has = load.running + load.queued;
        assert!(load.limit == 0 || has <= load.limit, "more than its limit: {load:?}");
    }
}
