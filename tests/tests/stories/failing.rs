//! Members that fail under load: what was asked is answered.

use std::time::Duration;

use lineside_tests::{Addends, Plan, TestCluster, add_by_http, add_by_quic};
use lineside_wire::Role;
use tokio::time::sleep;

#[tokio::test]
async fn nothing_is_lost_when_one_of_three_nodes_is_killed_under_load() {
    let mut cluster = TestCluster::detecting(["press", "weld", "paint"]).await;
    let load = cluster.load(4, 4).await;
    let weld = cluster.member("weld").node();
    load.answers_of(weld, 20).await;

    cluster.member_mut("weld").kill();
    load.until("a call has moved to another node", |tally| tally.retried > 0).await;
    load.answers(100).await;
    cluster.sees("gateway", "weld", "is down", |row| row.state == "down").await;
    let before = load.tally();
    load.answers(100).await;

    let tally = load.end().await;
    tally.assert_nothing_lost();
    assert_eq!(tally.by(weld), before.by(weld), "a dead node answered");
}

#[tokio::test]
async fn a_request_reaches_the_third_node_when_two_were_killed_while_the_gateway_was_idle() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let names = ["press", "weld", "paint"];
    let gateway =
        Plan::gateway("gateway").set("gateway.balancing", "round_robin").set("gateway.slow_start", "0s");
    cluster.start_all(names.map(Plan::node).into_iter().chain([gateway])).await;
    let mut http = cluster.http("gateway");
    let addends = Addends::new(2.0, 3.0);
    let mut add = async || addends.read(&add_by_http(&mut http, addends, &[]).await.unwrap()).unwrap();
    // Meanwhile the gateway connects, and learns that the nodes' ports can be probed. Nothing shows the end of that.
    for _ in 0..300 {
        add().await;
    }
    // The two other nodes are next in turn.
    let last = add().await.node;
    for name in names {
        if cluster.member(name).node() != last {
            cluster.member_mut(name).kill();
        }
    }
    let response = add().await;
    assert!(response.is_correct && response.node == last, "{response:?}");
}

#[tokio::test]
async fn a_killed_node_that_is_started_again_takes_its_part_again() {
    let mut cluster = TestCluster::with_nodes(["press", "weld"]).await;
    let load = cluster.load(4, 4).await;
    let weld = cluster.member("weld").node();
    load.answers_of(weld, 20).await;

    cluster.member_mut("weld").kill();
    cluster.restart("weld").await;
    load.answers_of(weld, 50).await;
    load.end().await.assert_nothing_lost();
}

#[tokio::test]
async fn nothing_is_lost_when_a_node_stands_still_for_a_while() {
    /// Less than the idle timeout of a connection: QUIC does not notice, callers do.
    const A_WHILE: Duration = Duration::from_millis(1500);
    let mut cluster = TestCluster::detecting(["press", "weld", "paint"]).await;
    let load = cluster.load(4, 4).await;
    let weld = cluster.member("weld").node();
    load.answers_of(weld, 20).await;

    cluster.member_mut("weld").pause();
    sleep(A_WHILE).await;
    cluster.member_mut("weld").resume();
    load.answers_of(weld, 20).await;
    load.end().await.assert_nothing_lost();
}

#[tokio::test]
async fn a_program_that_knows_two_gateways_outlives_one() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start_all([Plan::node("press"), Plan::gateway("east"), Plan::gateway("west")]).await;
    let client = cluster.client(&["east", "west"]).await;
    assert_eq!(client.roster().gateways().len(), 2);

    let addends = Addends::new(2.0, 3.0);
    for _ in 0..20 {
        assert!(add_by_quic(&client, addends).await.unwrap().is_correct);
    }
    cluster.member_mut("east").kill();
    for _ in 0..200 {
        assert!(add_by_quic(&client, addends).await.unwrap().is_correct);
    }
    assert_eq!(client.members().await.unwrap().answered_by, cluster.member("west").node());
}

#[tokio::test]
async fn a_program_that_was_told_of_one_gateway_learns_of_the_other() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start_all([Plan::node("press"), Plan::gateway("east"), Plan::gateway("west")]).await;
    let identity = cluster.identity(Role::Client);
    let client =
        lineside_client::Client::connect(identity, [cluster.member("east").address()]).await.unwrap();
    cluster.member_mut("east").kill();
    let addends = Addends::new(0.5, 0.25);
    assert!(add_by_quic(&client, addends).await.unwrap().is_correct);
}

#[tokio::test]
async fn without_any_node_the_gateway_says_so_and_comes_back_with_the_node() {
    let mut cluster = TestCluster::detecting(["press"]).await;
    let addends = Addends::new(2.0, 3.0);
    let mut http = cluster.http("gateway");
    cluster.member_mut("press").kill();
    cluster.sees("gateway", "press", "is down", |row| row.state == "down").await;

    let answer = add_by_http(&mut http, addends, &[]).await.unwrap();
    assert_eq!(answer.status, 503, "{}", answer.text());
    assert!(answer.header("retry-after").is_some(), "when to come again");
    assert_eq!((&answer.json()["executed"], &answer.json()["retryable"]), (&"no".into(), &true.into()));

    cluster.restart("press").await;
    cluster.formed().await;
    lineside_tests::eventually("the sum", async || {
        let answer = add_by_http(&mut http, addends, &[]).await;
        addends.read(&answer.map_err(|error| error.to_string())?).map(|added| assert!(added.is_correct))
    })
    .await;
}
