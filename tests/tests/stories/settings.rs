//! Settings for many members at once.

use std::{fs, net::TcpListener, path::Path};

use lineside_certs::AUTHORITY_DIRECTORY;
use lineside_tests::{Floor, Plan};

use crate::draining::copy_private;

#[tokio::test]
async fn settings_reach_a_member_and_go_back_when_it_does_not_start_with_them() {
    let mut floor = Floor::empty(&["add"]).await;
    floor.start_all([Plan::gateway("gateway"), Plan::node("press")]).await;
    copy_private(&floor.path(AUTHORITY_DIRECTORY), &floor.member("press").data().join(AUTHORITY_DIRECTORY));
    let file = floor.path("new.toml");
    let push = async |floor: &Floor, text: String| {
        fs::write(&file, text).unwrap();
        floor.lineside("press", &["config", "push", file.to_str().unwrap()]).await
    };

    let pushed = push(&floor, "[gateway]\ngrpc = \"127.0.0.1:0\"\nburst = 9\n".to_owned()).await;
    assert_eq!(pushed.code, Some(0), "{pushed:?}");
    assert!(pushed.stdout.contains("gateway.grpc (restarted)"), "{pushed:?}");
    assert!(pushed.stdout.contains("press: nothing changes"), "it has no gateway: {pushed:?}");
    let own = floor.member("gateway").data().to_owned();
    let has = async |floor: &Floor, own: &Path, setting: &str| {
        let shown = floor.lineside_in(own, &["config", "show"]).await;
        shown.stdout.contains(setting)
    };
    assert!(has(&floor, &own, "127.0.0.1:0").await && has(&floor, &own, "burst = 9").await);

    // Somebody else listens there: it cannot start so.
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let refused = push(&floor, format!("[gateway]\ngrpc = \"{}\"\n", taken.local_addr().unwrap())).await;
    assert_ne!(refused.code, Some(0), "{refused:?}");
    assert!(refused.stderr.contains("has the old ones again"), "{refused:?}");
    assert!(has(&floor, &own, "127.0.0.1:0").await && has(&floor, &own, "burst = 9").await);
    // It has another address now, which its data directory says.
    let sum = floor.lineside("gateway", &["infer", "add", "--input", "a=[1]", "--input", "b=[2]"]).await;
    assert_eq!(sum.code, Some(0), "the gateway serves: {sum:?}");
}

#[tokio::test]
async fn pushed_brokers_are_merged_by_name_and_those_that_stop_are_listed() {
    let mut floor = Floor::empty(&["add"]).await;
    floor.start_all([Plan::gateway("gateway"), Plan::node("press")]).await;
    copy_private(&floor.path(AUTHORITY_DIRECTORY), &floor.member("press").data().join(AUTHORITY_DIRECTORY));
    let file = floor.path("new.toml");
    let push = async |text: String| {
        fs::write(&file, text).unwrap();
        let pushed = floor.lineside("press", &["config", "push", file.to_str().unwrap()]).await;
        assert_eq!(pushed.code, Some(0), "{pushed:?}");
        pushed.stdout
    };
    for name in ["camera-4", "camera-5"] {
        let folder = floor.path(name);
        fs::create_dir(&folder).unwrap();
        push(format!("[[brokers]]\nname = {name:?}\nkind = \"folder\"\nurl = {folder:?}\nmodel = \"add\"\n"))
            .await;
    }
    let removed = push("[[brokers]]\nname = \"camera-4\"\nremove = true\n".to_owned()).await;
    assert!(removed.contains("gateway: brokers (restarted); stopped camera-4\n"), "{removed}");
    let shown = floor.lineside_in(floor.member("gateway").data(), &["config", "show"]).await.stdout;
    assert!(shown.contains("camera-5") && !shown.contains("camera-4"), "{shown}");
}
