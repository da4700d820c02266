//! Tests of call handling that are independent of the engine.

use std::{sync::Arc, time::Duration};

use lineside_mesh::Outbound;
use lineside_node_repository::{ClusterModels, WithheldVersion};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{
    Empty, Executed, FaultCode, Health, ModelInfo, ModelParams, ModelState, ModelVersion, ModelsResult,
    decode_part, method,
};
use tokio::{join, time::sleep};

use super::{
    test_node::{Request, Response, TestNode, config},
    workshop::Workshop,
};
use crate::{Node, NodeError};

async fn start_node(workshop: &Workshop, sessions: usize, queue_max: usize) -> TestNode {
    let fixture = TestNode::with_engine(config(&workshop.models(), sessions, queue_max), workshop.engine());
    fixture.ready().await;
    fixture
}

fn x(model: &str) -> Request {
    Request::of(model).floats("x", &[2], &[1.0, 2.0])
}

fn is_echo(response: &Response) -> bool {
    response.floats("y") == [1.0, 2.0]
}

#[tokio::test]
async fn a_full_node_says_busy_at_once_and_serves_on() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 1).await;
    let refused = async {
        eventually("the first run", async || workshop.begun() == 1 && fixture.node.load().queued == 1).await;
        let (fault, report) = fixture.send_for_report(x("press")).await.unwrap_err();
        workshop.release(2);
        (fault, report.expect("a refusal carries the load"))
    };
    let (first, second, (fault, report)) = join!(fixture.send(x("press")), fixture.send(x("press")), refused);
    assert_eq!((fault.code, fault.executed), (FaultCode::Busy, Executed::No));
    assert!(fault.retry_after_ms.is_some());
    assert_eq!((report.load.running, report.load.queued, report.load.slots), (1, 1, 1));
    assert!(is_echo(&first.unwrap()) && is_echo(&second.unwrap()));
    assert_eq!(workshop.begun(), 2);
    assert!(fixture.node.finished(PATIENCE).await);
    assert_eq!((fixture.node.load().running, fixture.node.load().queued), (0, 0));
}

#[tokio::test]
async fn a_call_that_would_wait_too_long_is_told_how_long() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 9).await;
    let (slow, ()) = join!(fixture.send(x("press")), async {
        eventually("the run", async || workshop.begun() == 1).await;
        sleep(Duration::from_millis(300)).await;
        workshop.release(1);
    });
    assert!(300_000 <= slow.unwrap().report.run_us);

    let refused = async {
        eventually("the second run", async || workshop.begun() == 2).await;
        let fault = fixture.send(x("press").within(Duration::from_millis(200))).await.unwrap_err();
        workshop.release(1);
        fault
    };
    let (_second, fault) = join!(fixture.send(x("press")), refused);
    assert_eq!(fault.code, FaultCode::Busy);
    assert!(300 <= fault.retry_after_ms.unwrap(), "{fault}");
}

#[tokio::test]
async fn a_call_whose_time_ran_out_in_the_queue_is_not_run() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 9).await;
    let short = Duration::from_millis(200);
    let late = async {
        eventually("the first run", async || workshop.begun() == 1).await;
        let failure = fixture.send_for_report(x("press").within(short)).await.unwrap_err();
        workshop.release(1);
        failure
    };
    let (first, (fault, report)) = join!(fixture.send(x("press")), late);
    assert!(is_echo(&first.unwrap()));
    assert_eq!((fault.code, fault.executed), (FaultCode::DeadlineExceeded, Executed::No));
    assert!(200_000 <= report.unwrap().queue_us);
    assert_eq!(workshop.begun(), 1);
    let none = fixture.send(x("press").within(Duration::ZERO)).await.unwrap_err();
    assert_eq!(none.code, FaultCode::DeadlineExceeded);
}

#[tokio::test]
async fn a_cancelled_call_is_not_run() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 9).await;
    let cancelling = async {
        eventually("the first run", async || workshop.begun() == 1).await;
        let mut second = Box::pin(fixture.send(x("press")));
        tokio::select! {
            response = &mut second => panic!("{response:?}"),
            () = eventually("its place", async || fixture.node.load().queued == 1) => {}
        }
        drop(second);
        // Sent on the same stream, so it arrives after the cancellation.
        fixture.query::<ModelsResult>(method::MODELS_LIST).await.unwrap();
        workshop.release(9);
    };
    let (first, ()) = join!(fixture.send(x("press")), cancelling);
    assert!(is_echo(&first.unwrap()));
    assert!(fixture.node.finished(PATIENCE).await);
    assert_eq!(workshop.begun(), 1);
}

#[tokio::test]
async fn callers_that_went_away_keep_nobody_out_of_a_full_queue() {
    let workshop = Workshop::with(&[("press.onnx", "hold"), ("weld.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 3).await;
    let second = async {
        eventually("the first runs", async || workshop.begun() == 2).await;
        let mut gone = [Box::pin(fixture.send(x("press"))), Box::pin(fixture.send(x("weld")))];
        let kept = fixture.send(x("press"));
        let crowded = async {
            let [press, weld] = &mut gone;
            tokio::select! {
                response = press => panic!("{response:?}"),
                response = weld => panic!("{response:?}"),
                () = eventually("a full queue", async || fixture.node.load().queued == 3) => {}
            }
            drop(gone);
            eventually("two free places", async || fixture.node.load().queued == 1).await;
            let (late, later, ()) = join!(fixture.send(x("weld")), fixture.send(x("press")), async {
                eventually("their places", async || fixture.node.load().queued == 3).await;
                assert_eq!(fixture.send(x("weld")).await.unwrap_err().code, FaultCode::Busy);
                workshop.release(9);
            });
            assert!(is_echo(&late.unwrap()) && is_echo(&later.unwrap()));
        };
        let (kept, ()) = join!(kept, crowded);
        assert!(is_echo(&kept.unwrap()));
    };
    let (press, weld, ()) = join!(fixture.send(x("press")), fixture.send(x("weld")), second);
    assert!(is_echo(&press.unwrap()) && is_echo(&weld.unwrap()));
    assert!(fixture.node.finished(PATIENCE).await);
    assert_eq!((workshop.begun(), fixture.node.load().queued), (5, 0));
}

#[tokio::test]
async fn a_panic_costs_one_call_and_the_session_is_replaced() {
    let workshop = Workshop::with(&[("press.onnx", "panic"), ("weld.onnx", "echo")]);
    let fixture = start_node(&workshop, 1, 9).await;
    // Replacements are of the version that was loaded.
    workshop.put("press.onnx", "scrap");
    for _ in 0..3 {
        let fault = fixture.send(x("press")).await.unwrap_err();
        assert_eq!(fault.code, FaultCode::Internal);
        assert!(fault.message.contains("the backend panicked while press ran"), "{fault}");
    }
    eventually("the last replacement", async || workshop.opened() == 2 + 3).await;
    workshop.fail_next_open();
    assert_eq!(fixture.send(x("press")).await.unwrap_err().code, FaultCode::Internal);
    fixture.until("press", ModelState::Unavailable).await;
    let fault = fixture.send(x("press")).await.unwrap_err();
    assert_eq!(fault.code, FaultCode::ModelUnavailable);
    assert!(fault.message.contains("could not be opened again"), "{fault}");

    workshop.put("press.onnx", "echo");
    assert_eq!(fixture.load("press").await.unwrap()[0].state, ModelState::Ready);
    assert!(is_echo(&fixture.send(x("press")).await.unwrap()));
    assert!(is_echo(&fixture.send(x("weld")).await.unwrap()));
}

#[tokio::test]
async fn a_draining_node_finishes_what_it_has_and_takes_no_more() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 9).await;
    let draining = async {
        eventually("both calls", async || workshop.begun() == 1 && fixture.node.load().queued == 1).await;
        fixture.node.drain();
        let refused = fixture.send(x("press")).await.unwrap_err();
        assert_eq!((refused.code, refused.retryable), (FaultCode::Draining, true));
        assert_eq!(fixture.load("press").await.unwrap_err().code, FaultCode::Draining);
        let health: Health = fixture.query(method::HEALTH).await.unwrap();
        assert!(health.live && !health.ready);
        assert!(!fixture.node.finished(Duration::from_millis(20)).await);
        workshop.release(2);
        assert!(fixture.node.finished(PATIENCE).await);
    };
    let (first, second, ()) = join!(fixture.send(x("press")), fixture.send(x("press")), draining);
    assert!(is_echo(&first.unwrap()) && is_echo(&second.unwrap()));
}

#[tokio::test]
async fn an_unloaded_model_finishes_its_calls_and_comes_back_by_a_load() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 9).await;
    let meanwhile = async {
        fixture.until("press", ModelState::Unloading).await;
        let refused = fixture.send(x("press")).await.unwrap_err();
        assert_eq!(refused.code, FaultCode::ModelUnavailable);
        workshop.release(2);
    };
    let unloading = async {
        eventually("both calls", async || workshop.begun() == 1 && fixture.node.load().queued == 1).await;
        fixture.unload("press").await.unwrap()
    };
    let (first, second, unloaded, ()) =
        join!(fixture.send(x("press")), fixture.send(x("press")), unloading, meanwhile);
    assert!(is_echo(&first.unwrap()) && is_echo(&second.unwrap()));
    assert_eq!(unloaded[0].state, ModelState::Unavailable);
    assert!(unloaded[0].reason.as_ref().unwrap().contains("on request"));

    assert_eq!(fixture.load("press").await.unwrap()[0].state, ModelState::Ready);
    workshop.release(1);
    assert!(is_echo(&fixture.send(x("press")).await.unwrap()));
    assert_eq!(fixture.load("lathe").await.unwrap_err().code, FaultCode::ModelNotFound);
    assert_eq!(fixture.unload("lathe").await.unwrap_err().code, FaultCode::ModelNotFound);
}

#[tokio::test]
async fn the_start_does_not_wait_for_the_models() {
    let workshop = Workshop::with(&[("press.onnx", "hold to open"), ("weld.onnx", "hold to open")]);
    let fixture = TestNode::with_engine(config(&workshop.models(), 1, 9), workshop.engine());
    let changed = fixture.node.changed();
    eventually("the loading", async || workshop.opening() == 1).await;
    assert!(!fixture.node.ready());
    assert_eq!(fixture.state("weld", 1).state, ModelState::Loading);
    let fault = fixture.send(x("press")).await.unwrap_err();
    assert_eq!(fault.code, FaultCode::ModelUnavailable);
    assert!(fault.retry_after_ms.is_some());
    let health: Health = fixture.query(method::HEALTH).await.unwrap();
    assert_eq!(health.reason.as_deref(), Some("the models are being loaded"));

    workshop.release(2);
    fixture.ready().await;
    assert!(changed.has_changed().unwrap());
    assert!(is_echo(&fixture.send(x("press")).await.unwrap()));
    assert!(fixture.query::<Health>(method::HEALTH).await.unwrap().ready);
}

#[tokio::test]
async fn the_highest_version_that_is_ready_serves() {
    let workshop = Workshop::with(&[
        ("press/model.toml", "versions = \"all\"\n"),
        ("press/1/model.onnx", "echo"),
        ("press/2/model.onnx", "echo"),
        ("press/10/model.onnx", "scrap"),
        ("press/new/model.onnx", "echo"),
        ("crash.onnx", "panic to open"),
    ]);
    let fixture = start_node(&workshop, 2, 9).await;
    assert_eq!(fixture.send(x("press")).await.unwrap().version, ModelVersion(2));
    assert_eq!(fixture.send(x("press").version(1)).await.unwrap().version, ModelVersion(1));
    let broken = fixture.send(x("press").version(10)).await.unwrap_err();
    assert_eq!(broken.code, FaultCode::ModelUnavailable);
    assert!(broken.message.contains("not an ONNX model"), "{broken}");
    let absent = fixture.send(x("press").version(3)).await.unwrap_err();
    assert_eq!((absent.code, absent.executed), (FaultCode::ModelNotFound, Executed::No));
    assert!(absent.message.contains("it has 10, 2, 1"), "{absent}");
    assert_eq!(fixture.send(x("lathe")).await.unwrap_err().code, FaultCode::ModelNotFound);
    let crashed = fixture.state("crash", 1);
    assert!(crashed.reason.unwrap().contains("a defect in the engine"));
    assert!(fixture.state("press", 10).reason.unwrap().contains("press/new: \"new\" is not a model version"));

    let params = ModelParams { model: "press".parse().unwrap(), version: None };
    let reply = fixture.call(Outbound::new(method::MODELS_GET, params)).await.unwrap();
    let info: ModelInfo = decode_part(&reply.result).unwrap();
    assert_eq!((info.version, info.slots), (ModelVersion(2), 2));
    assert_eq!(
        fixture.query::<ModelsResult>(method::MODELS_LIST).await.unwrap().models,
        fixture.node.models()
    );
}

#[tokio::test]
async fn a_bad_new_file_does_not_take_the_old_model_down() {
    let workshop = Workshop::with(&[("press.onnx", "echo")]);
    let fixture = start_node(&workshop, 1, 9).await;
    workshop.put("press.onnx", "scrap");
    let fault = fixture.load("press").await.unwrap_err();
    assert_eq!(fault.code, FaultCode::ModelRejected);
    assert!(fault.message.contains("keeps serving"), "{fault}");
    assert!(is_echo(&fixture.send(x("press")).await.unwrap()));
    workshop.put("weld.onnx", "scrap");
    assert_eq!(fixture.load("weld").await.unwrap_err().code, FaultCode::ModelRejected);
    assert_eq!(fixture.state("weld", 1).state, ModelState::Unavailable);
    workshop.put("lathe/v2/model.onnx", "echo");
    let fault = fixture.load("lathe").await.unwrap_err();
    assert_eq!(fault.code, FaultCode::ModelNotFound);
    assert!(fault.message.contains("but lathe/v2: \"v2\" is not a model version"), "{fault}");
}

#[tokio::test]
async fn what_a_node_does_not_do_it_says() {
    let workshop = Workshop::with(&[("press.onnx", "echo")]);
    let fixture = start_node(&workshop, 1, 9).await;
    let unknown = fixture.query::<Empty>(method::CLUSTER_MEMBERS).await.unwrap_err();
    assert_eq!(unknown.code, FaultCode::MethodNotFound);
    let garbled = fixture.call(Outbound::new(method::INFER, "not params")).await.unwrap_err().0;
    assert_eq!(garbled.code, FaultCode::InvalidParams);
    let garbled = fixture.call(Outbound::new(method::MODELS_LOAD, 7)).await.unwrap_err().0;
    assert_eq!(garbled.code, FaultCode::InvalidParams);
    assert!(is_echo(&fixture.send(x("press")).await.unwrap()));

    let elsewhere = config(&workshop.models().join("nowhere"), 1, 9);
    let refused = Node::with_engine(elsewhere, lineside_wire::NodeId::from_bytes([1; 16]), workshop.engine());
    assert!(matches!(refused.err(), Some(NodeError::Repository { .. })));
}

#[tokio::test]
async fn the_end_of_a_node_waits_for_its_threads() {
    let workshop = Workshop::with(&[("press.onnx", "echo"), ("weld.onnx", "hold to open")]);
    let id = lineside_wire::NodeId::from_bytes([1; 16]);
    let node = Node::with_engine(config(&workshop.models(), 3, 9), id, workshop.engine()).unwrap();
    eventually("the loading", async || workshop.opening() == 1).await;
    workshop.release(3);
    drop(node);
    assert!(workshop.is_released());
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_session_runs_on_its_own_thread_and_yields_to_the_network() {
    let workshop = Workshop::with(&[("saw.onnx", "echo")]);
    let _fixture = start_node(&workshop, 1, 9).await;
    let inherited = rustix::process::getpriority_process(None).unwrap();
    let is_expected = |nice: &str| nice.parse() == Ok((inherited + 5).min(19));
    let is_nice = |task: std::path::PathBuf| {
        let stat = std::fs::read_to_string(task.join("stat")).unwrap_or_default();
        let Some((head, fields)) = stat.rsplit_once(") ") else { return false };
        head.ends_with("(lineside-saw-0") && fields.split(' ').nth(16).is_some_and(is_expected)
    };
    let any =
        async || std::fs::read_dir("/proc/self/task").unwrap().any(|task| is_nice(task.unwrap().path()));
    eventually("a thread of lower priority", any).await;
}

#[tokio::test]
async fn many_calls_at_once_are_all_answered_and_leave_nothing_behind() {
    let workshop = Workshop::with(&[("press.onnx", "echo"), ("weld.onnx", "panic")]);
    let fixture = Arc::new(start_node(&workshop, 2, 64).await);
    let mut calls = tokio::task::JoinSet::new();
    for number in 0..200 {
        let fixture = Arc::clone(&fixture);
        let model = if number % 10 == 0 { "weld" } else { "press" };
        calls.spawn(async move { (model, fixture.send(x(model)).await) });
    }
    for (model, response) in calls.join_all().await {
        match response {
            Ok(response) => assert!(model == "press" && is_echo(&response)),
            Err(fault) => assert!(
                fault.code == FaultCode::Busy || (model == "weld" && fault.code == FaultCode::Internal),
                "{model}: {fault}"
            ),
        }
    }
    assert!(fixture.node.finished(PATIENCE).await);
    assert_eq!((fixture.node.load().running, fixture.node.load().queued), (0, 0));
}

#[tokio::test]
async fn cluster_models_are_accepted_by_value_and_by_reference() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let mut config = config(&workshop.models(), 1, 1);
    // Under explicit control, only a call would load the version again.
    config.control = crate::ModelControl::Watch { settle: Duration::from_millis(20) };
    let fixture = TestNode::with_engine(config, workshop.engine());
    fixture.ready().await;
    let (name, reason) = ("press".parse().unwrap(), Some("removed".to_owned()));
    let withheld = vec![WithheldVersion { name, version: ModelVersion(1), reason }];
    let is_served = || fixture.node.models().iter().any(|model| model.state == ModelState::Ready);
    assert!(is_served());
    fixture.node.set_cluster_models(&ClusterModels { withheld, ..ClusterModels::default() });
    eventually("the version is withheld", async || !is_served()).await;

    let empty = &ClusterModels::default();
    fixture.node.set_cluster_models(empty);
    eventually("the version serves again", async || is_served()).await;
}
