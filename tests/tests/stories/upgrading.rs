//! Old and new members in one cluster, as in an upgrade of one machine after another: nobody who asks notices.

use std::path::Path;

use lineside_tests::{Load, Plan, TestCluster, released_binary};

use super::draining::{TwoGateways, takes_its_part};

const NODES: [&str; 2] = ["press", "weld"];
const GATEWAYS: [&str; 2] = ["gateway", "gate"];

/// A cluster under load whose members are replaced one after another.
struct Upgrade {
    cluster: TestCluster,
    http: TwoGateways,
    quic: Load,
}

impl Upgrade {
    async fn begin(release: &Path) -> Self {
        let mut cluster = TestCluster::empty(&["add"]).await;
        let members = NODES.map(Plan::node).into_iter().chain(GATEWAYS.map(Plan::gateway));
        cluster.start_all(members.map(|plan| plan.with_binary(Some(release)))).await;
        let client = cluster.client(&GATEWAYS).await;
        let quic = Load::of_adds(cluster.member("gateway").http_address(), 0, &client, 3);
        let http = TwoGateways::open(GATEWAYS.map(|name| cluster.member(name).http_address()), 4);
        Self { cluster, http, quic }
    }

    /// Ends these members in order, each after the one before it is back, and starts them from another executable, or from
    /// the one that is tested.
    async fn replace(&mut self, names: &[&str], binary: Option<&Path>) {
        let Self { cluster, http, quic } = self;
        for name in names {
            let node = NODES.contains(name).then(|| cluster.member(name).node());
            cluster.member(name).terminate();
            let status = cluster.member_mut(name).wait_for_exit().await;
            assert_eq!(status.code(), Some(0), "{name}: {}", cluster.member(name).log());
            http.answers(20).await;
            cluster.restart_as(name, |plan| plan.with_binary(binary)).await;
            cluster.formed().await;
            takes_its_part(quic, node).await;
            http.answers(20).await;
        }
    }

    async fn end(self) {
        assert!(100 <= self.http.end().await);
        self.quic.end().await.assert_nothing_lost();
    }
}

#[tokio::test]
#[ignore = "needs released binaries"]
async fn an_upgrade_that_begins_with_the_nodes_costs_no_request() {
    let release = &released_binary();
    let mut upgrade = Upgrade::begin(release).await;
    upgrade.replace(&NODES, None).await;
    upgrade.replace(&GATEWAYS, None).await;
    upgrade.end().await;
}

#[tokio::test]
#[ignore = "needs released binaries"]
async fn an_upgrade_that_begins_with_the_gateways_and_its_rollback_cost_no_request() {
    let release = &released_binary();
    let mut upgrade = Upgrade::begin(release).await;
    upgrade.replace(&GATEWAYS, None).await;
    upgrade.replace(&NODES, None).await;
    upgrade.replace(&["weld", "gate"], Some(release)).await;
    upgrade.end().await;
}
