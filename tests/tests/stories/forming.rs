//! How members find each other, and what they remember.

use std::net::SocketAddr;

use lineside_client::Client;
use lineside_tests::{Addends, PATIENCE, Plan, TestCluster, add_by_quic, eventually, reserved_address};
use lineside_wire::Role;
use mdns_sd::{IfKind, ServiceDaemon, ServiceEvent};
use tokio::time::timeout;

#[tokio::test]
async fn three_nodes_and_a_gateway_find_each_other_by_one_seed() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let plans = ["press", "weld", "paint"].map(Plan::node);
    cluster.start_all(plans.into_iter().chain([Plan::gateway("gateway")])).await;

    let ready = cluster.http("gateway").get("/v2/health/ready").await.unwrap();
    assert_eq!(ready.status, 200, "{}", ready.text());
    let seen = cluster.seen_by("paint").await.unwrap();
    assert_eq!((seen.cluster, seen.members.len()), (cluster.cluster(), 4));
}

#[tokio::test]
async fn three_nodes_and_a_gateway_find_each_other_by_mdns() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let plans = ["press", "weld", "paint"].map(|name| Plan::node(name).by_mdns());
    cluster.start_all(plans.into_iter().chain([Plan::gateway("gateway").by_mdns()])).await;
    assert_eq!(cluster.seen_by("gateway").await.unwrap().members.len(), 4);
}

#[tokio::test]
async fn node_and_gateway_in_one_process_are_one_member_and_serve() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start_all([Plan::up("line")]).await;
    let answer = cluster.http("line").get("/v2/models/add/ready").await.unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    assert_eq!(cluster.seen_by("line").await.unwrap().members.len(), 1);
}

#[tokio::test]
async fn a_machine_that_starts_alone_is_ready_when_its_models_are() {
    let models = ["add", "echo", "slow-add"];
    let mut cluster = TestCluster::empty(&models).await;
    cluster.start(Plan::up("line")).await;
    let mut http = cluster.http("line");
    eventually("the gateway is ready", async || {
        let answer = http.get("/v2/health/ready").await.map_err(|error| error.to_string())?;
        if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
    })
    .await;
    // Once: whoever waited for the gateway has no need to wait for them.
    for model in models {
        let answer = http.get(&format!("/v2/models/{model}/ready")).await.unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
}

#[tokio::test]
async fn a_killed_node_stays_listed_and_comes_back_in_its_own_row() {
    let mut cluster = TestCluster::detecting(["press", "weld"]).await;
    let before = cluster.sees("gateway", "weld", "is alive", |row| row.state == "alive").await;

    cluster.member_mut("weld").kill();
    for watcher in ["gateway", "press"] {
        cluster.sees(watcher, "weld", "is down", |row| row.state == "down").await;
    }
    assert_eq!(cluster.seen_by("gateway").await.unwrap().members.len(), 3);

    cluster.restart("weld").await;
    cluster.formed().await;
    let epoch = |row: &lineside_wire::MemberRow| row.member.as_ref().map(|state| state.epoch);
    let after = cluster.sees("gateway", "weld", "lives again", |row| epoch(&before) < epoch(row)).await;
    assert_eq!((after.node, after.state.as_str()), (before.node, "alive"));
    assert_eq!(cluster.seen_by("gateway").await.unwrap().members.len(), 3, "one row for one machine");
}

#[tokio::test]
async fn a_member_remembers_the_others_when_nobody_names_one() {
    let mut cluster = TestCluster::with_nodes(["press", "weld"]).await;
    cluster.member("weld").terminate();
    cluster.member_mut("weld").wait_for_exit().await;
    cluster.sees("gateway", "weld", "has left", |row| row.state == "left").await;
    cluster.restart_as("weld", |plan| plan.set("member.seeds", "")).await;
    cluster.formed().await;
}

#[tokio::test]
async fn a_member_that_is_alone_is_not_ready_and_says_why() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start(Plan::gateway("gateway")).await;
    let answer = cluster.http("gateway").get("/readyz").await.unwrap();
    assert_eq!(answer.status, 503, "{}", answer.text());
    assert!(answer.json()["error"].as_str().is_some_and(|reason| !reason.is_empty()), "{}", answer.text());

    cluster.start(Plan::node("press")).await;
    let mut http = cluster.http("gateway");
    eventually("the gateway is ready", async || {
        let answer = http.get("/readyz").await.map_err(|error| error.to_string())?;
        if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
    })
    .await;
}

#[tokio::test]
async fn machines_that_share_an_address_all_become_members() {
    // As behind one router: more than the tries that an address has in a minute.
    const MACHINES: usize = 7;
    let mut cluster = TestCluster::founded(&["add"], Plan::node("press")).await;
    for machine in 1..=MACHINES {
        let name = format!("cell-{machine}");
        let token = cluster.token("press", Role::Gateway, &[]).await;
        cluster.start(Plan::gateway(&name).joining(&token)).await;
        // It is up, and so a member.
        cluster.member_mut(&name).kill();
    }
}

#[tokio::test]
async fn a_client_goes_on_after_the_address_of_every_member_has_changed() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start_all([Plan::node("press").by_mdns(), Plan::gateway("gateway").by_mdns()]).await;
    let old = ["press", "gateway"].map(|name| cluster.member(name).address());
    let running = cluster.client(&["press", "gateway"]).await;

    cluster.restart_all_at_once_as(|plan| plan.set("member.listen", reserved_address())).await;
    assert!(["press", "gateway"].iter().all(|name| !old.contains(&cluster.member(name).address())));
    let identity = cluster.identity(Role::Client);
    let started = eventually("a new client finds the cluster", async || {
        Client::connect(identity.clone(), old).await.map_err(|error| error.to_string())
    });
    for client in [running, started.await] {
        let sum = eventually("the client is served", async || {
            add_by_quic(&client, Addends::new(2.0, 3.0)).await.map_err(|error| error.to_string())
        });
        assert!(sum.await.is_correct);
    }
}

#[tokio::test]
async fn a_dns_sd_browser_lists_a_gateway_with_its_name_and_http_port() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start(Plan::gateway("gate-4").by_mdns()).await;
    let gateway = cluster.member("gate-4");
    let name = format!("Lineside gate-4 ({})._http._tcp.local.", gateway.node().short());

    let browser = ServiceDaemon::new().unwrap();
    browser.disable_interface(IfKind::All).unwrap();
    browser.enable_interface(IfKind::LoopbackV4).unwrap();
    let events = browser.browse("_http._tcp.local.").unwrap();
    let service = loop {
        match timeout(PATIENCE, events.recv_async()).await.expect("the gateway is announced").unwrap() {
            ServiceEvent::ServiceResolved(service) if service.fullname == name => break service,
            _ => {}
        }
    };
    browser.shutdown().unwrap();
    let addresses = service.addresses.iter().map(|ip| SocketAddr::new(ip.to_ip_addr(), service.port));
    assert_eq!(Vec::from_iter(addresses), [gateway.http_address()]);
    assert_eq!(service.get_property_val_str("path"), Some("/"));
}
