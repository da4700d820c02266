//! Clusters with two CA hosts.

use lineside_certs::Identity;
use lineside_tests::{Plan, TestCluster, eventually};
use lineside_wire::{MemberRow, NodeId, Role};

async fn run(cluster: &TestCluster, on: &str, command: &[&str]) {
    let ended = cluster.lineside(on, command).await;
    assert_eq!(ended.code, Some(0), "{command:?}: {ended:?}");
}

fn is_host(row: &MemberRow) -> bool {
    row.member.as_ref().is_some_and(|member| member.authority)
}

/// The founder `office`, and `spare` as its second CA host.
async fn two_hosts() -> TestCluster {
    let mut cluster = TestCluster::founded(&["add"], Plan::up("office")).await;
    cluster.join_all("office", [Plan::node("spare")]).await;
    run(&cluster, "office", &["certs", "add-host", "spare"]).await;
    cluster.sees("office", "spare", "is a CA host", is_host).await;
    cluster
}

async fn has_revoked(cluster: &TestCluster, name: &str, node: NodeId) {
    eventually(&format!("{name} has stored the revocation of {node}"), async || {
        let identity = Identity::load(&cluster.member(name).data().join("identity"));
        let identity = identity.map_err(|error| error.to_string())?;
        if identity.trust().has_revoked(node) { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
}

#[tokio::test]
async fn a_host_that_lacks_the_new_key_is_named_and_takes_over_once_it_has_it() {
    let mut cluster = two_hosts().await;
    run(&cluster, "office", &["certs", "rotate-ca", "start"]).await;
    eventually("status names the host without the new key", async || {
        let told = cluster.lineside("office", &["status"]).await.stdout;
        if told.contains("spare: the CA key here no longer signs") { Ok(()) } else { Err(told) }
    })
    .await;
    cluster.sees("office", "spare", "is no CA host", |row| !is_host(row)).await;
    run(&cluster, "office", &["certs", "add-host", "spare"]).await;
    let is_mended = |row: &MemberRow| row.member.as_ref().is_some_and(|member| member.problems.is_empty());
    cluster.sees("office", "spare", "is a CA host again", |row| is_host(row) && is_mended(row)).await;

    cluster.member_mut("office").kill();
    let token = cluster.token("spare", Role::Node, &[]).await;
    cluster.start(Plan::node("lathe").joining(&token)).await;
    run(&cluster, "spare", &["certs", "revoke", "office"]).await;
    has_revoked(&cluster, "lathe", cluster.member("office").node()).await;
}

#[tokio::test]
async fn a_revocation_outlives_the_host_that_made_it_during_a_partition() {
    let mut cluster = two_hosts().await;
    cluster.join_all("office", [Plan::node("weld"), Plan::node("paint")]).await;
    let paint = cluster.member("paint").node();
    cluster.member_mut("office").kill();
    // By its name, although the other host admitted it.
    run(&cluster, "spare", &["certs", "revoke", "paint"]).await;
    has_revoked(&cluster, "weld", paint).await;
    cluster.member_mut("spare").kill();

    // The other side's list gets the higher version.
    let stranger = NodeId::from_bytes([7; 16]);
    run(&cluster, "office", &["certs", "revoke", &stranger.to_string(), "--force"]).await;
    cluster.restart("office").await;
    has_revoked(&cluster, "office", paint).await;
    has_revoked(&cluster, "weld", stranger).await;
}
