//! An operator at a machine whose member runs as a service: as a user of its own, while `sudo lineside ...` is root.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, chown},
    path::Path,
};

use lineside_tests::{Http, Plan, TestCluster, eventually};
use lineside_wire::Role;

/// What a member says of an authority that it cannot read.
const UNREADABLE: &str = "cannot read the cluster's CA";

/// The service has the authority's key. It runs no models: ONNX Runtime may lie where only root finds it.
async fn service() -> TestCluster {
    TestCluster::founded(&["add"], Plan::gateway("office").as_service()).await
}

async fn until_key_is(http: &mut Http, key: &str, status: u16) {
    eventually(&format!("the key is answered with {status}"), async || {
        let answer = http.post("/v2/repository/index", &[("x-api-key", key)], b"").await;
        match answer.map_err(|error| error.to_string())?.status {
            got if got == status => Ok(()),
            got => Err(format!("{got}")),
        }
    })
    .await;
}

/// What lies in a directory and is not its owner's.
fn taken_away(directory: &Path) -> Vec<String> {
    let owner = |path: &Path| {
        let metadata = fs::symlink_metadata(path).unwrap();
        (metadata.uid(), metadata.gid())
    };
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if owner(&path) != owner(directory) {
            found.push(path.display().to_string());
        }
        if path.is_dir() {
            found.extend(taken_away(&path));
        }
    }
    found
}

#[tokio::test]
#[ignore = "needs root"]
async fn what_an_operator_does_as_root_takes_nothing_away_from_the_service() {
    let mut cluster = service().await;
    let mut http = cluster.http("office");
    let made = cluster.lineside("office", &["keys", "create", "--name", "camera"]).await;
    assert_eq!(made.code, Some(0), "{}", made.stderr);
    let key = made.stdout.trim().to_owned();
    until_key_is(&mut http, &key, 200).await;
    let revoked = cluster.lineside("office", &["keys", "revoke", "camera"]).await;
    assert_eq!(revoked.code, Some(0), "{}", revoked.stderr);
    until_key_is(&mut http, &key, 401).await;

    // The service lets machines in with a token that root made, and shuts them out at root's word.
    cluster.join_all("office", [Plan::node("weld")]).await;
    let revoked = cluster.lineside("office", &["certs", "revoke", "weld"]).await;
    assert_eq!(revoked.code, Some(0), "{}", revoked.stderr);
    cluster.sees("office", "weld", "was revoked", |row| row.state == "revoked").await;
    let rotated = cluster.lineside("office", &["certs", "rotate-ca", "start"]).await;
    assert_eq!(rotated.code, Some(0), "{}", rotated.stderr);
    cluster.token("office", Role::Node, &[]).await;
    // A running member renames its temporary files while they are looked at.
    cluster.member_mut("office").kill();
    assert_eq!(taken_away(cluster.member("office").data()), [""; 0]);

    // And the next start finds all of it.
    cluster.restart("office").await;
    cluster
        .sees("office", "office", "has the authority's key", |row| {
            row.member.as_ref().is_some_and(|member| member.authority)
        })
        .await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_authority_that_the_service_cannot_read_is_seen_wherever_people_look() {
    let cluster = service().await;
    let registry = cluster.member("office").data().join("ca/registry.json");
    // As a release before this one left it behind.
    chown(&registry, Some(0), Some(0)).unwrap();
    let told = eventually("status says so", async || {
        let told = cluster.lineside("office", &["status"]).await;
        if told.stdout.contains(UNREADABLE) { Ok(told) } else { Err(format!("{told:?}")) }
    })
    .await;
    assert!(told.code == Some(3) && told.stdout.contains("chown -R"), "{told:?}");
    let mut http = cluster.http("office");
    let ready = http.get("/readyz?verbose").await.unwrap().text();
    assert!(ready.contains("[-]authority failed, and does not count: it cannot read"), "{ready}");
    let metrics = http.get("/metrics").await.unwrap().text();
    let problem =
        metrics.lines().find(|line| line.contains("lineside_member_problem{") && line.contains("authority"));
    assert!(problem.is_some_and(|line| line.ends_with(" 1")), "{metrics}");

    // What a command of this release writes is the service's again.
    let made = cluster.lineside("office", &["keys", "create", "--name", "camera"]).await;
    assert_eq!(made.code, Some(0), "{}", made.stderr);
    eventually("the authority is well", async || {
        let told = cluster.lineside("office", &["status"]).await.stdout;
        if told.contains(UNREADABLE) { Err(told) } else { Ok(()) }
    })
    .await;
}

#[tokio::test]
async fn a_change_that_the_running_member_does_not_take_over_is_said_to_be_none_yet() {
    let mut cluster = TestCluster::founded(&["add"], Plan::gateway("office")).await;
    let made = cluster.lineside("office", &["keys", "create", "--name", "camera"]).await;
    let key = made.stdout.trim().to_owned();
    // It was confirmed, so no gateway has to be waited for.
    let known =
        cluster.http("office").post("/v2/repository/index", &[("x-api-key", &key)], b"").await.unwrap();
    assert_eq!(known.status, 200, "{}", known.text());

    cluster.member_mut("office").pause();
    let revoked = cluster.lineside("office", &["keys", "revoke", "camera"]).await;
    assert_eq!(revoked.code, Some(3), "{revoked:?}");
    assert!(revoked.stderr.contains("has not applied this yet"), "{}", revoked.stderr);
    assert!(revoked.stderr.contains("restart it"), "{}", revoked.stderr);
    cluster.member_mut("office").resume();
    until_key_is(&mut cluster.http("office"), &key, 401).await;

    cluster.member_mut("office").kill();
    let made = cluster.lineside("office", &["keys", "create", "--name", "later"]).await;
    assert_eq!(made.code, Some(0), "{}", made.stderr);
    assert!(made.stderr.contains("at its next start"), "{}", made.stderr);
}
