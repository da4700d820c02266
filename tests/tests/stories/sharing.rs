//! Who gets how much: least connection between uneven nodes, and limits between clients.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use lineside_tests::{Addends, Http, Load, Outsider, Plan, TestCluster, add_by_http, eventually};
use lineside_wire::{LoadReport, Role};
use tokio::task::JoinSet;

const SLOWLY: Duration = Duration::from_millis(20);

/// The calls never end, so the result does not depend on how the kernel divides the cores between the sessions.
#[tokio::test]
#[ignore = "needs the machine alone"]
async fn a_node_with_twice_the_sessions_gets_twice_the_calls() {
    let mut cluster = TestCluster::alone(&["slow-add"]).await;
    let gateway = Plan::gateway("gateway").set("gateway.deadline", "1h").set("gateway.deadline_max", "1h");
    let press = Plan::node("press").set("node.sessions", 2);
    let weld = Plan::node("weld").set("node.sessions", 4);
    cluster.start_all([gateway, press, weld]).await;

    let address = cluster.member("gateway").http_address();
    let endless = Addends::new(1.0, 2.0).endlessly();
    // Repeated, because calls that arrive late find a node silent, and rightly avoid it.
    eventually("every session runs a call", async || {
        loads_adding_up_to(&cluster, 0).await;
        let mut held = JoinSet::new();
        for _ in 0..6 {
            held.spawn(async move { add_by_http(&mut Http::new(address), endless, &[]).await.is_ok() });
        }
        let loads = loads_adding_up_to(&cluster, 6).await;
        held.shutdown().await;
        if loads.iter().all(|load| load.running == load.slots) { Ok(()) } else { Err(format!("{loads:?}")) }
    })
    .await;
}

/// Waits until the nodes report so many calls, running or queued, and returns their reports.
async fn loads_adding_up_to(cluster: &TestCluster, calls: u32) -> Vec<LoadReport> {
    eventually("the nodes report the calls", async || {
        let rows = cluster.seen_by("gateway").await?.members;
        let loads: Vec<_> = rows.into_iter().filter_map(|row| Some(row.member?.load)).collect();
        let reported: u32 = loads.iter().map(|load| load.running + load.queued).sum();
        if reported == calls { Ok(loads) } else { Err(format!("not {calls} calls: {loads:?}")) }
    })
    .await
}

#[tokio::test]
#[ignore = "needs the machine alone"]
async fn nodes_that_are_alike_get_alike() {
    let mut cluster = TestCluster::alone(&["slow-add"]).await;
    cluster.start_all([Plan::gateway("gateway"), Plan::node("press"), Plan::node("weld")]).await;

    // Repeated, because a node whose core another program takes is rightly given less.
    eventually("weld gets half", async || {
        let load = Load::of_slow_adds(cluster.member("gateway").http_address(), 4, SLOWLY);
        load.answers(150).await;
        let tally = load.end().await;
        tally.assert_nothing_lost();
        let share = tally.share(cluster.member("weld").node());
        if (0.4..0.6).contains(&share) { Ok(()) } else { Err(format!("weld had {share:.2} of {tally:?}")) }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs the machine alone"]
async fn a_node_that_others_keep_busy_is_spared() {
    let mut cluster = TestCluster::alone(&["slow-add"]).await;
    cluster.start_all([Plan::gateway("gateway"), Plan::node("press"), Plan::node("weld")]).await;
    // The gateway sees these calls only in what press reports.
    let press = cluster.member("press").address();
    let past_the_gateway = Arc::new(Outsider::new(cluster.identity(Role::Node)));
    let mut busy = JoinSet::new();
    for _ in 0..6 {
        busy.spawn(keep_busy(Arc::clone(&past_the_gateway), press));
    }
    cluster
        .sees("gateway", "press", "is busy", |row| {
            row.member.as_ref().is_some_and(|state| state.load.queued > 2)
        })
        .await;

    let load = Load::of_slow_adds(cluster.member("gateway").http_address(), 4, SLOWLY);
    load.answers(60).await;
    let tally = load.end().await;
    busy.shutdown().await;

    tally.assert_nothing_lost();
    let share = tally.share(cluster.member("weld").node());
    assert!(0.7 < share, "weld had {share:.2} of {tally:?}");
}

/// Calls one node without a gateway, again and again.
async fn keep_busy(outsider: Arc<Outsider>, node: SocketAddr) {
    loop {
        outsider.add(node, Addends::new(1.0, 2.0).slowly(Duration::from_millis(100))).await.unwrap();
    }
}

#[tokio::test]
async fn a_client_over_its_rate_waits_and_another_does_not() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let gateway = Plan::gateway("gateway").set("gateway.rate_per_second", 1).set("gateway.burst", 5);
    cluster.start_all([gateway, Plan::node("press")]).await;
    let mut http = cluster.http("gateway");
    let addends = Addends::new(2.0, 3.0);

    let mut statuses = Vec::new();
    let mut refused = None;
    for _ in 0..20 {
        let answer = add_by_http(&mut http, addends, &[("x-api-key", "greedy")]).await.unwrap();
        statuses.push(answer.status);
        refused = refused.or_else(|| (answer.status == 429).then_some(answer));
    }
    assert_eq!(statuses[..5], [200; 5]);
    let refused = refused.expect("twenty at once are more than five");
    let seconds: u64 = refused.header("retry-after").expect("when to come again").parse().unwrap();
    assert!(
        (1..=2).contains(&seconds),
        "one a second, and a little more so that not all come at once: {seconds}"
    );
    assert_eq!(refused.json()["code"], "RATE_LIMITED");

    for _ in 0..5 {
        let answer = add_by_http(&mut http, addends, &[("x-api-key", "modest")]).await.unwrap();
        assert!(addends.read(&answer).unwrap().is_correct);
    }
}
