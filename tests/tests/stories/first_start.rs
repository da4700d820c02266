//! The first start on a fresh machine: ONNX Runtime is installed, and nothing looks like a fault.

use std::{env::consts::ARCH, fs};

use lineside_certs::{AUTHORITY_DIRECTORY, IDENTITY_DIRECTORY};
use lineside_node::runtime::VERSION;
use lineside_tests::{Plan, TestCluster, library};
use lineside_wire::Role;

const FAILURE: i32 = 1;

const STUBS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/stubs");

#[tokio::test]
#[ignore = "needs a system without ONNX Runtime"]
async fn missing_runtime_is_installed_unless_named_or_under_systemd() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let fresh = Plan::node("press")
        .set("node.onnxruntime", "")
        .env("LINESIDE_CACHE", cluster.path("cache").display())
        .env("PATH", format!("{STUBS}:/usr/bin:/bin"))
        .env("STUB_WHEEL", format!("onnxruntime-{VERSION}-cp312-cp312-manylinux_2_28_{ARCH}.whl"))
        .env("STUB_LIBRARY", library().display());

    let named = fresh.clone().env("ORT_DYLIB_PATH", cluster.path("absent.so").display());
    cluster.fails(named).await.assert_failed(FAILURE, &["absent.so is not a usable ONNX Runtime library"]);
    let service = fresh.clone().env("NOTIFY_SOCKET", cluster.path("notify").display());
    cluster.fails(service).await.assert_failed(FAILURE, &["ONNX Runtime is not found", "runtime install"]);
    let no_python = fresh.clone().env("PATH", cluster.path("empty").display());
    cluster.fails(no_python).await.assert_failed(FAILURE, &["cannot be installed without Python"]);

    cluster.start_all([fresh]).await;
    cluster.member("press").logs(&["downloading ONNX Runtime"]).await;
    let sum = cluster.lineside("press", &["infer", "add", "-i", "a=[1]", "-i", "b=[2]"]).await;
    assert!(sum.stdout.contains("[3.0]"), "{sum:?}");
}

#[tokio::test]
async fn new_cluster_is_a_warning_only_in_a_used_data_directory() {
    let mut cluster = TestCluster::empty(&[]).await;
    let data = cluster.path("data");
    cluster.start(Plan::node("first").in_directory(data.clone()).on_terminal(1)).await;
    // A warning about the new cluster would come before the join command.
    cluster.member("first").printed_token().await;
    cluster.member("first").logs(&["no models yet"]).await;
    assert!(!cluster.member("first").log().contains("WARN"));

    cluster.member("first").terminate();
    cluster.member_mut("first").wait_for_exit().await;
    for lost in [IDENTITY_DIRECTORY, AUTHORITY_DIRECTORY] {
        fs::remove_dir_all(data.join(lost)).unwrap();
    }
    cluster.start(Plan::node("second").in_directory(data).set("member.seeds", "")).await;
    cluster.member("second").logs(&["WARN", "a new cluster was created"]).await;
}

#[tokio::test]
async fn joining_machine_says_that_it_fetches_models() {
    let mut cluster = TestCluster::founded(&["add"], Plan::node("press")).await;
    let token = cluster.token("press", Role::Node, &[]).await;
    // Only a terminal gets the banner.
    let plan = Plan::node("weld").joining(&token).set("node.models", "").on_terminal(2);
    cluster.start(plan).await;
    cluster.member("weld").logs(&["models    fetching them from the cluster"]).await;
    assert!(!cluster.member("weld").log().contains("none yet"));
}
