//! Models go from machine to machine by themselves: each serves what one of them has, and what was pushed to any.

use std::{fs, path::Path};

use lineside_tests::{Plan, TestCluster, eventually, released_binary};
use serde_json::Value;

/// A node that shares its models, with a repository of its own in which there is nothing yet.
pub(crate) fn empty(cluster: &TestCluster, name: &str) -> Plan {
    let models = cluster.path(&format!("{name}-own"));
    fs::create_dir_all(&models).unwrap();
    Plan::up(name).set("node.share", true).set("node.models", models.display())
}

/// Waits until a machine serves exactly these versions of a model by itself.
pub(crate) async fn serves(cluster: &TestCluster, name: &str, model: &str, versions: &[u64]) {
    let node = cluster.member(name).node();
    eventually(&format!("{name} serves {model} {versions:?}"), async || {
        let rows = cluster.seen_by(name).await?.members;
        let own = rows.into_iter().find(|row| row.node == node).and_then(|row| row.member);
        let models = own.ok_or("it says nothing of itself")?.models;
        let of_model =
            models.iter().filter(|own| own.name.as_str() == model && own.state.as_str() == "READY");
        let ready: Vec<u64> = of_model.map(|own| own.version.0).collect();
        if ready == versions { Ok(()) } else { Err(format!("{models:?}")) }
    })
    .await;
}

#[tokio::test]
async fn a_machine_that_joins_with_nothing_serves_what_the_others_have() {
    let mut cluster = TestCluster::empty(&["add", "color"]).await;
    cluster.start(Plan::up("press").set("node.share", true)).await;
    let weld = empty(&cluster, "weld");
    cluster.start(weld).await;
    for model in ["add", "color"] {
        serves(&cluster, "weld", model, &[1]).await;
    }
    let own = fs::read_dir(cluster.path("weld-own")).unwrap().count();
    assert_eq!(own, 0, "the repository of the person who looks after it is as it was");

    // What was copied outlives the machine that it came from, and a restart.
    cluster.member_mut("press").kill();
    cluster.member("weld").terminate();
    cluster.member_mut("weld").wait_for_exit().await;
    cluster.restart_as("weld", |plan| plan).await;
    serves(&cluster, "weld", "add", &[1]).await;
    serves(&cluster, "weld", "color", &[1]).await;
}

#[tokio::test]
async fn a_model_is_pushed_to_one_machine_and_removed_from_all() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    for name in ["press", "weld"] {
        let plan = empty(&cluster, name);
        cluster.start(plan).await;
    }
    let file = cluster.models().join("add/1/model.onnx");
    let push = async |cluster: &TestCluster, file: &Path| {
        let file = file.display().to_string();
        let pushed =
            cluster.lineside("press", &["models", "push", &file, "--name", "sum", "-o", "json"]).await;
        assert_eq!(pushed.code, Some(0), "{pushed:?}");
        serde_json::from_str::<Value>(&pushed.stdout).unwrap()["version"].as_str().unwrap().to_owned()
    };
    assert_eq!(push(&cluster, &file).await, "1");
    assert_eq!(push(&cluster, &file).await, "1", "the same once more is the same version");
    serves(&cluster, "weld", "sum", &[1]).await;

    let other = Path::new(env!("CARGO_MANIFEST_DIR")).join("../models/test/slow-add/1/model.onnx");
    assert_eq!(push(&cluster, &other).await, "2");
    serves(&cluster, "weld", "sum", &[2]).await;
    let copies = cluster.lineside("weld", &["models", "copies", "sum"]).await;
    assert!(copies.stdout.lines().count() == 3 && copies.stdout.contains("press"), "{copies:?}");

    let removed = cluster.lineside("weld", &["models", "rm", "sum", "--version", "2"]).await;
    assert_eq!(removed.code, Some(0), "{removed:?}");
    for name in ["press", "weld"] {
        serves(&cluster, name, "sum", &[1]).await;
    }
    let unknown = cluster.lineside("weld", &["models", "rm", "nothing"]).await;
    unknown.assert_failed(1, &["no member with model distribution has nothing"]);
}

#[tokio::test]
async fn the_same_files_can_be_pushed_under_several_names_at_once() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let plan = empty(&cluster, "press");
    cluster.start(plan).await;
    let file = cluster.models().join("add/1/model.onnx").display().to_string();
    let push = async |name: &str| {
        let pushed = cluster.lineside("press", &["models", "push", &file, "--name", name]).await;
        assert_eq!(pushed.code, Some(0), "{pushed:?}");
        serves(&cluster, "press", name, &[1]).await;
    };
    tokio::join!(push("one"), push("two"), push("three"), push("four"));
}

#[tokio::test]
async fn what_a_person_put_somewhere_stays_there_when_its_model_is_removed() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start(Plan::up("press").set("node.share", true)).await;
    let weld = empty(&cluster, "weld");
    cluster.start(weld).await;
    serves(&cluster, "weld", "add", &[1]).await;

    let removed = cluster.lineside("weld", &["models", "rm", "add"]).await;
    assert_eq!(removed.code, Some(0), "{removed:?}");
    for name in ["press", "weld"] {
        serves(&cluster, name, "add", &[]).await;
    }
    assert!(cluster.models().join("add/1/model.onnx").is_file());
    let listed = cluster.lineside("press", &["models"]).await;
    assert!(listed.stdout.contains("lineside models restore add --version 1"), "{listed:?}");

    let restored = cluster.lineside("weld", &["models", "restore", "add"]).await;
    assert_eq!(restored.code, Some(0), "{restored:?}");
    for name in ["press", "weld"] {
        serves(&cluster, name, "add", &[1]).await;
    }
}

#[tokio::test]
async fn a_model_comes_by_http_and_is_refused_under_a_version_that_is_taken() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    for name in ["press", "weld"] {
        let plan = empty(&cluster, name).set("gateway.model_control", "open");
        cluster.start(plan).await;
    }
    let add = fs::read(cluster.models().join("add/1/model.onnx")).unwrap();
    let mut http = cluster.http("press");
    let taken = http.put("/v2/repository/models/sum", &add).await.unwrap();
    assert_eq!((taken.status, &taken.json()["version"]), (201, &Value::from("1")), "{}", taken.text());
    serves(&cluster, "weld", "sum", &[1]).await;

    let other = Path::new(env!("CARGO_MANIFEST_DIR")).join("../models/test/slow-add/1/model.onnx");
    let other = fs::read(other).unwrap();
    let refused = http.put("/v2/repository/models/sum/versions/1", &other).await.unwrap();
    assert!(
        refused.status == 400 && refused.text().contains("already exists with different content"),
        "{}",
        refused.text()
    );
    let refused = http.put("/v2/repository/models/SUM", &other).await.unwrap();
    assert!(refused.status == 400 && refused.text().contains("letter case"), "{}", refused.text());
}

#[tokio::test]
async fn a_language_model_of_llama_cpp_is_pushed_to_one_machine_and_writes_on_all() {
    let mut cluster = TestCluster::empty(&["spell"]).await;
    for name in ["press", "weld"] {
        let plan = empty(&cluster, name).set("gateway.model_control", "open");
        cluster.start(plan).await;
    }
    let file = cluster.models().join("spell/spell.gguf");
    let mut http = cluster.http("press");
    let taken = http.put("/v2/repository/models/letters", &fs::read(&file).unwrap()).await.unwrap();
    assert_eq!(taken.status, 201, "{}", taken.text());
    // As the cache of another program names it.
    let cached = cluster.path("sha256-4f6e");
    fs::copy(&file, &cached).unwrap();
    let cached = cached.display().to_string();
    let pushed = cluster.lineside("weld", &["models", "push", &cached, "--name", "again"]).await;
    assert_eq!(pushed.code, Some(0), "{pushed:?}");
    for model in ["letters", "again"] {
        for name in ["press", "weld"] {
            serves(&cluster, name, model, &[1]).await;
        }
        let told = cluster.lineside("press", &["run", model, "--raw", "wx"]).await;
        assert_eq!(told.stdout, "yz\n", "{told:?}");
    }

    let here = cluster.path("pulled");
    let to = here.display().to_string();
    let pulled = cluster.lineside("press", &["models", "pull", "again", "--to", &to]).await;
    assert_eq!(pulled.code, Some(0), "{pulled:?}");
    let written = fs::read_dir(here.join("again/1")).unwrap().next().unwrap().unwrap().path();
    assert!(fs::read(&written).unwrap() == fs::read(&file).unwrap(), "{}", written.display());

    let refused =
        http.put("/v2/repository/models/page", b"<html>There is no such file</html>").await.unwrap();
    assert!(refused.status == 400 && refused.text().contains("a web page"), "{}", refused.text());
}

#[tokio::test]
#[ignore = "needs released binaries"]
async fn a_released_member_that_does_not_share_goes_on_among_those_that_copy() {
    let release = &released_binary();
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start(Plan::up("press").set("node.share", false).with_binary(Some(release))).await;
    for name in ["weld", "paint"] {
        let plan = empty(&cluster, name);
        cluster.start(plan).await;
    }
    cluster
        .sees("weld", "press", "serves add", |row| {
            row.member.as_ref().is_some_and(|member| member.models.iter().any(|model| model.slots > 0))
        })
        .await;
    let file = cluster.models().join("add").display().to_string();
    let pushed = cluster.lineside("weld", &["models", "push", &file, "-o", "json"]).await;
    assert!(pushed.stdout.contains("\"version\": \"2\""), "the first one is that of press: {pushed:?}");
    serves(&cluster, "paint", "add", &[2]).await;
    serves(&cluster, "press", "add", &[1]).await;
    let mut http = cluster.http("press");
    eventually("the gateway of press knows both", async || {
        let model = http.get("/v2/models/add").await.map_err(|error| error.to_string())?;
        if model.text().contains("[\"1\",\"2\"]") { Ok(()) } else { Err(model.text()) }
    })
    .await;
}

/// What a machine tells of its copies, as another one sees it.
async fn tells(cluster: &TestCluster, name: &str, text: &str) {
    cluster
        .sees("press", name, &format!("tells {text:?}"), |row| {
            let problems = row.member.as_ref().map(|member| &member.problems);
            problems.and_then(|problems| problems.get("copies")).is_some_and(|problem| problem.contains(text))
        })
        .await;
}

#[tokio::test]
async fn a_full_disk_is_told_and_the_model_comes_when_there_is_room() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let weld = empty(&cluster, "weld").survives_full_disk();
    cluster.start(weld).await;
    cluster.member("weld").fill_disk(true);
    cluster.start(Plan::up("press").set("node.share", true)).await;
    tells(&cluster, "weld", "add version 1 cannot be replicated here").await;
    cluster.member("weld").fill_disk(false);
    serves(&cluster, "weld", "add", &[1]).await;
}

#[tokio::test]
async fn two_files_under_one_version_serve_where_they_lie_and_are_told() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start(Plan::up("press").set("node.share", true)).await;
    serves(&cluster, "press", "add", &[1]).await;
    cluster.start(Plan::up("weld").set("node.share", true).serving("slow-add", "add")).await;
    tells(&cluster, "weld", "add version 1 differs here from the file that came from press").await;
    for name in ["press", "weld"] {
        serves(&cluster, name, "add", &[1]).await;
    }
}
