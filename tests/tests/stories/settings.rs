//! Settings for many members at once.

use std::{fs, net::TcpListener, path::Path};

use lineside_certs::{AUTHORITY_DIRECTORY, IDENTITY_DIRECTORY, Identity};
use lineside_tests::{CommandOutput, Plan, TestCluster, eventually, released_binary};
use lineside_wire::{MemberRow, Role, wall_clock};

use super::draining::copy_private;

#[tokio::test]
async fn settings_reach_a_member_and_go_back_when_it_does_not_start_with_them() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start_all([Plan::gateway("gateway"), Plan::node("press")]).await;
    copy_private(
        &cluster.path(AUTHORITY_DIRECTORY),
        &cluster.member("press").data().join(AUTHORITY_DIRECTORY),
    );
    let file = cluster.path("new.toml");
    let push = async |cluster: &TestCluster, text: String| {
        fs::write(&file, text).unwrap();
        cluster.lineside("press", &["config", "push", file.to_str().unwrap()]).await
    };

    let pushed = push(&cluster, "[gateway]\ngrpc = \"127.0.0.1:0\"\nburst = 9\n".to_owned()).await;
    assert_eq!(pushed.code, Some(0), "{pushed:?}");
    assert!(pushed.stdout.contains("gateway.grpc (restarted)"), "{pushed:?}");
    assert!(pushed.stdout.contains("press: nothing changes"), "it has no gateway: {pushed:?}");
    let own = cluster.member("gateway").data().to_owned();
    let has = async |cluster: &TestCluster, own: &Path, setting: &str| {
        let shown = cluster.lineside_in(own, &["config", "show"]).await;
        shown.stdout.contains(setting)
    };
    assert!(has(&cluster, &own, "127.0.0.1:0").await && has(&cluster, &own, "burst = 9").await);

    // Somebody else listens there: it cannot start so.
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let refused = push(&cluster, format!("[gateway]\ngrpc = \"{}\"\n", taken.local_addr().unwrap())).await;
    assert_ne!(refused.code, Some(0), "{refused:?}");
    assert!(refused.stderr.contains("has rolled back"), "{refused:?}");
    assert!(has(&cluster, &own, "127.0.0.1:0").await && has(&cluster, &own, "burst = 9").await);
    // It has another address now, which its data directory says.
    let sum = cluster.lineside("gateway", &["infer", "add", "--input", "a=[1]", "--input", "b=[2]"]).await;
    assert_eq!(sum.code, Some(0), "the gateway serves: {sum:?}");
}

#[tokio::test]
async fn pushed_brokers_are_merged_by_name_and_those_that_stop_are_listed() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start_all([Plan::gateway("gateway"), Plan::node("press")]).await;
    copy_private(
        &cluster.path(AUTHORITY_DIRECTORY),
        &cluster.member("press").data().join(AUTHORITY_DIRECTORY),
    );
    let file = cluster.path("new.toml");
    let push = async |text: String| {
        fs::write(&file, text).unwrap();
        let pushed = cluster.lineside("press", &["config", "push", file.to_str().unwrap()]).await;
        assert_eq!(pushed.code, Some(0), "{pushed:?}");
        pushed.stdout
    };
    for name in ["camera-4", "camera-5"] {
        let folder = cluster.path(name);
        fs::create_dir(&folder).unwrap();
        push(format!("[[brokers]]\nname = {name:?}\nkind = \"folder\"\nurl = {folder:?}\nmodel = \"add\"\n"))
            .await;
    }
    let removed = push("[[brokers]]\nname = \"camera-4\"\nremove = true\n".to_owned()).await;
    assert!(removed.contains("gateway: brokers (restarted); stopped camera-4\n"), "{removed}");
    let shown = cluster.lineside_in(cluster.member("gateway").data(), &["config", "show"]).await.stdout;
    assert!(shown.contains("camera-5") && !shown.contains("camera-4"), "{shown}");
}

const KEYS_REQUIRED: &str = "[gateway]\nkeys = \"required\"\n";

/// Pushes a text from the CA host, `office`.
async fn push(cluster: &TestCluster, text: &str, flags: &[&str]) -> CommandOutput {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    cluster.lineside("office", &[&["config", "push", file.path().to_str().unwrap()], flags].concat()).await
}

async fn must_push(cluster: &TestCluster, text: &str, flags: &[&str]) {
    let pushed = push(cluster, text, flags).await;
    assert_eq!(pushed.code, Some(0), "{pushed:?}");
}

/// The status of one request without a key.
async fn keyless_status(cluster: &TestCluster, gateway: &str) -> u16 {
    cluster.http(gateway).get("/v2/models/add").await.unwrap().status
}

/// The pushed settings that a member has kept; `None` during a change.
fn kept(cluster: &TestCluster, name: &str) -> Option<String> {
    let data = cluster.member(name).data();
    let text = fs::read_to_string(data.join("settings.toml")).ok()?;
    (!data.join("settings.toml.before").exists()).then_some(text)
}

async fn until_kept(cluster: &TestCluster, name: &str, setting: &str) -> String {
    eventually(&format!("{name} keeps {setting}"), async || match kept(cluster, name) {
        Some(text) if text.contains(setting) => Ok(text),
        other => Err(format!("{other:?}")),
    })
    .await
}

fn reports(row: &MemberRow, text: &str) -> bool {
    row.member.iter().flat_map(|member| &member.diagnostics).any(|found| found.message.contains(text))
}

#[tokio::test]
async fn a_gateway_that_joins_or_returns_requires_keys_from_its_first_request() {
    let mut cluster = TestCluster::founded(&["add"], Plan::up("office").detecting()).await;
    cluster.join_all("office", [Plan::gateway("hall")]).await;
    assert_eq!(keyless_status(&cluster, "hall").await, 200);
    cluster.member_mut("hall").kill();
    cluster.sees("office", "hall", "is down", |row| row.state == "down").await;
    must_push(&cluster, KEYS_REQUIRED, &[]).await;

    cluster.restart("hall").await;
    assert_eq!(keyless_status(&cluster, "hall").await, 401);
    let token = cluster.token("office", Role::Gateway, &[]).await;
    cluster.start(Plan::gateway("gate").joining(&token)).await;
    assert_eq!(keyless_status(&cluster, "gate").await, 401);
    for name in ["hall", "gate"] {
        until_kept(&cluster, name, "required").await;
    }
}

#[tokio::test]
async fn a_joining_member_applies_the_revisions_for_its_labels_and_restarts_for_them() {
    let mut cluster =
        TestCluster::founded(&["add"], Plan::node("office").set("member.labels", "line=4")).await;
    must_push(&cluster, "[gateway]\nburst = 9\n", &[]).await;
    must_push(&cluster, "[gateway]\ngrpc = \"127.0.0.1:0\"\n", &["--to", "line=4"]).await;
    let token = cluster.token("office", Role::Gateway, &[]).await;
    let other = cluster.token("office", Role::Gateway, &[]).await;
    cluster.start(Plan::gateway("hall").set("member.labels", "line=4").joining(&token)).await;
    cluster.start(Plan::gateway("gate").set("member.labels", "line=5").joining(&other)).await;
    assert!(until_kept(&cluster, "hall", "grpc").await.contains("burst = 9"));
    assert!(!until_kept(&cluster, "gate", "burst = 9").await.contains("grpc"));
}

#[tokio::test]
async fn concurrent_pushes_leave_all_members_with_the_same_settings() {
    let mut cluster = TestCluster::founded(&["add"], Plan::up("office")).await;
    cluster.join_all("office", [Plan::gateway("hall"), Plan::gateway("gate")]).await;
    let (first, second) = tokio::join!(
        push(&cluster, "[gateway]\nburst = 1\n", &[]),
        push(&cluster, "[gateway]\nburst = 2\n", &[])
    );
    let outcomes = [(first, "burst = 1"), (second, "burst = 2")];
    assert!(
        outcomes.iter().all(|(push, _)| push.code == Some(0) || push.stderr.contains("another push")),
        "{outcomes:?}"
    );
    let text = until_kept(&cluster, "office", "burst").await;
    assert!(
        outcomes.iter().any(|(push, value)| push.code == Some(0) && text.contains(value)),
        "{outcomes:?}"
    );
    for name in ["hall", "gate"] {
        assert_eq!(kept(&cluster, name).as_ref(), Some(&text), "{name}");
    }
}

#[tokio::test]
async fn a_relayed_revision_that_is_rolled_back_is_reported_until_it_is_corrected() {
    let mut cluster = TestCluster::founded(&["add"], Plan::node("office")).await;
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    must_push(&cluster, &format!("[gateway]\ngrpc = \"{}\"\n", taken.local_addr().unwrap()), &[]).await;
    let token = cluster.token("office", Role::Gateway, &[]).await;
    cluster.start(Plan::gateway("hall").joining(&token)).await;
    cluster
        .sees("office", "hall", "has rolled back", |row| row.state == "alive" && reports(row, "rolled back"))
        .await;
    must_push(&cluster, "[gateway]\ngrpc = \"127.0.0.1:0\"\n", &[]).await;
    cluster.sees("office", "hall", "is in step", |row| !reports(row, "rolled back")).await;
}

#[tokio::test]
async fn revisions_reach_a_member_that_joins_after_a_rotation_of_the_ca() {
    // Renewals after a rotation are spread over a share of the lifetime.
    let mut cluster =
        TestCluster::founded(&["add"], Plan::up("office").set("certs.member_lifetime", "120s")).await;
    must_push(&cluster, "[gateway]\nburst = 9\n", &[]).await;
    cluster.authority().rotation_start(wall_clock()).unwrap();
    let office = cluster.member("office").data().join(IDENTITY_DIRECTORY);
    eventually("the CA host has a certificate of the new CA", async || {
        let generation = Identity::load(&office).map_err(|error| error.to_string())?.holder().generation;
        if generation == 2 { Ok(()) } else { Err(format!("generation {generation}")) }
    })
    .await;
    cluster.authority().rotation_finish(wall_clock()).unwrap();
    let token = cluster.token("office", Role::Gateway, &[]).await;
    cluster.start(Plan::gateway("hall").joining(&token)).await;
    until_kept(&cluster, "hall", "burst = 9").await;
}

#[tokio::test]
#[ignore = "needs released binaries"]
async fn a_released_member_catches_up_on_a_push_and_keeps_it_when_upgraded() {
    let release = &released_binary();
    let mut cluster = TestCluster::founded(&["add"], Plan::up("office")).await;
    must_push(&cluster, KEYS_REQUIRED, &[]).await;
    cluster.start(Plan::node("press").with_binary(Some(release))).await;
    until_kept(&cluster, "press", "required").await;
    cluster.member_mut("press").kill();
    cluster.restart_as("press", |plan| plan.with_binary(None)).await;
    until_kept(&cluster, "press", "required").await;
    cluster.sees("office", "office", "reports nothing", |row| !reports(row, "lacks")).await;
}
