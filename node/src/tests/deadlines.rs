//! Tests of cancellation, timeouts and deadline-aware admission.

use std::{future::Future, sync::Arc, time::Duration};

use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{
    Datatype, Executed, Fault, FaultCode, ModelStatistics, ModelsResult, NodeId, RunReport, Spent, method,
};
use tokio::{
    join,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    onnx::{library, models},
    test_node::{HOUR, Request, Response, TestNode, config},
    workshop::Workshop,
};
use crate::{Node, NodeConfig};

/// Much longer than a test takes.
const HOURS: Duration = Duration::from_secs(7200);

/// Settings that enable batching.
const JOINS: &str = "[batching]\nmode = \"on\"\nmax_size = 8\n";

async fn start_node(workshop: &Workshop, sessions: usize, queue_max: usize) -> Arc<TestNode> {
    let fixture = TestNode::with_engine(config(&workshop.models(), sessions, queue_max), workshop.engine());
    fixture.ready().await;
    Arc::new(fixture)
}

fn x(model: &str) -> Request {
    Request::of(model).floats("x", &[2], &[1.0, 2.0])
}

fn is_echo(response: &Response) -> bool {
    response.floats("y") == [1.0, 2.0]
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

async fn count_of(fixture: &TestNode, model: &str) -> ModelStatistics {
    fixture.statistics(Some(model)).await.unwrap().remove(0)
}

/// Waits until a model's statistics satisfy `holds`.
async fn until_counted(
    fixture: &TestNode,
    model: &str,
    what: &str,
    holds: impl Fn(&ModelStatistics) -> bool,
) {
    eventually(what, async || holds(&count_of(fixture, model).await)).await;
}

/// Runs `then` while the only session of `press` is blocked, and releases the session afterwards.
async fn while_press_runs<T>(workshop: &Workshop, fixture: &TestNode, then: impl Future<Output = T>) -> T {
    // Read before the call, since an in-process call runs at once.
    let begun = workshop.begun();
    let meanwhile = async {
        eventually("the run", async || begun < workshop.begun()).await;
        let done = then.await;
        workshop.release(1);
        done
    };
    let holding = async {
        loop {
            match fixture.send(x("press").within(HOURS)).await {
                // A model's queue timeout also hits a call whose idle worker wakes late.
                Err(fault) if fault.message.contains("which is the queue timeout") => {}
                response => break response,
            }
        }
    };
    let (held, done) = join!(holding, meanwhile);
    assert!(is_echo(&held.unwrap()));
    done
}

/// The fault of a call, and its report.
async fn fault_of(fixture: &TestNode, request: Request) -> (Fault, RunReport) {
    let (fault, report) = fixture.send_for_report(request).await.unwrap_err();
    (fault, report.expect("also a refusal carries the load"))
}

fn nothing_was_computed(count: &ModelStatistics) -> bool {
    (count.execution_count, count.inference_count, count.compute_infer, count.batches.len())
        == (0, 0, Spent::default(), 0)
}

#[tokio::test]
async fn a_thousand_cancelled_calls_leave_an_empty_queue() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 1000).await;
    let cancelling = async {
        let mut gone = JoinSet::new();
        for _ in 0..1000 {
            let fixture = Arc::clone(&fixture);
            gone.spawn(async move { fixture.send(x("press").within(HOURS)).await });
        }
        eventually("a thousand waiting calls", async || fixture.node.load().queued == 1000).await;
        gone.shutdown().await;
        eventually("an empty queue", async || fixture.node.load().queued == 0).await;
        // The only session is blocked, so the canceller must have removed the calls.
        assert_eq!((workshop.begun(), fixture.node.load().running), (1, 1));
        until_counted(&fixture, "press", "a thousand cancelled calls", |count| count.cancel.count == 1000)
            .await;
        let count = count_of(&fixture, "press").await;
        assert!(nothing_was_computed(&count) && (count.fail.count, count.stopped) == (0, 0));
    };
    while_press_runs(&workshop, &fixture, cancelling).await;
    assert!(fixture.node.finished(PATIENCE).await);
    assert_eq!(workshop.begun(), 1);
}

#[tokio::test]
async fn a_call_whose_time_runs_out_in_the_queue_is_told_at_once() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 9).await;
    let expiring = async {
        let earliest = Instant::now() + HOUR;
        let ((fault, report), ()) = join!(Box::pin(fault_of(&fixture, x("press").within(HOUR))), async {
            eventually("its place", async || fixture.node.load().queued == 1).await;
            let (canceller, deadlines) = (fixture.canceller(), earliest..=Instant::now() + HOUR);
            let timer = async || canceller.next_wake().filter(|wake| deadlines.contains(wake));
            let deadline = eventually("a timer at its deadline", timer).await;
            canceller.poll_at(deadline - Duration::from_nanos(1)).await;
            assert_eq!(fixture.node.load().queued, 1);
            canceller.poll_at(deadline).await;
        });
        assert_eq!((fault.code, fault.executed), (FaultCode::DeadlineExceeded, Executed::No), "{fault}");
        assert!(fault.message.contains("in the queue; nothing was run"), "{fault}");
        assert_eq!((report.load.running, report.load.queued, report.run_us), (1, 0, 0));
        assert_eq!(Duration::from_micros(report.queue_us), HOUR);
        let count = count_of(&fixture, "press").await;
        assert!(nothing_was_computed(&count), "{count:?}");
        assert_eq!((count.expired, count.fail.count), (1, 1));
        assert_eq!((count.cancel.count, count.success.count), (0, 0));
        assert_eq!(workshop.begun(), 1, "the session is held all the time");
    };
    while_press_runs(&workshop, &fixture, expiring).await;
}

#[tokio::test]
async fn who_has_less_time_is_told_first_though_it_came_last() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 9).await;
    let expiring = async {
        let mut calls = JoinSet::new();
        for (number, time) in [HOURS, HOUR, HOUR / 2].into_iter().enumerate() {
            let caller = Arc::clone(&fixture);
            calls.spawn(async move { (number, caller.send(x("press").within(time)).await) });
            eventually("its place", async || fixture.node.load().queued == 1 + number as u32).await;
        }
        let canceller = fixture.canceller();
        for (expected, time) in [(2, HOUR / 2), (1, HOUR)] {
            let timer = async || canceller.next_wake().filter(|wake| *wake <= Instant::now() + time);
            eventually("a timer by its deadline", timer).await;
            fixture.expire(time).await;
            let (number, response) = calls.join_next().await.unwrap().unwrap();
            assert_eq!((number, response.unwrap_err().code), (expected, FaultCode::DeadlineExceeded));
        }
        assert_eq!(fixture.node.load().queued, 1);
        workshop.release(1);
        calls
    };
    let mut calls = while_press_runs(&workshop, &fixture, expiring).await;
    assert!(is_echo(&calls.join_next().await.unwrap().unwrap().1.unwrap()));
}

#[tokio::test]
async fn a_run_is_stopped_when_its_time_is_up_and_the_next_one_is_not() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 9).await;
    for round in 1..=5 {
        let begun = workshop.begun();
        let ((fault, report), ()) = join!(fault_of(&fixture, x("press").within(HOUR)), async {
            eventually("the run", async || begun < workshop.begun()).await;
            fixture.expire(HOUR).await;
        });
        assert_eq!(fault.code, FaultCode::DeadlineExceededRunning, "{fault}");
        assert_eq!((report.load.running, report.load.queued), (0, 0));
        assert_eq!(count_of(&fixture, "press").await.stopped, round);
        while_press_runs(&workshop, &fixture, async {}).await;
    }
    let count = count_of(&fixture, "press").await;
    assert_eq!((count.execution_count, count.success.count, count.fail.count), (5, 5, 5));
    assert_eq!((count.expired, count.cancel.count), (0, 0), "none expired in the queue");
    assert_eq!(workshop.begun(), 10);
}

#[tokio::test]
async fn a_run_is_stopped_when_its_caller_goes_away() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 9).await;
    let mut call = Box::pin(fixture.send(x("press").within(HOURS)));
    tokio::select! {
        response = &mut call => panic!("{response:?}"),
        () = eventually("the run", async || workshop.begun() == 1) => {}
    }
    drop(call);
    until_counted(&fixture, "press", "the stopped run", |count| count.stopped == 1).await;
    eventually("an idle node", async || fixture.node.load().running == 0).await;
    let count = count_of(&fixture, "press").await;
    assert!(nothing_was_computed(&count), "{count:?}");
    assert_eq!((count.cancel.count, count.fail.count), (1, 0), "no failure of the model");
    while_press_runs(&workshop, &fixture, async {}).await;
}

#[tokio::test]
async fn a_joined_run_is_stopped_when_all_of_its_callers_are_gone() {
    let workshop = Workshop::with(&[("press/1/model.onnx", "hold"), ("press/model.toml", JOINS)]);
    let fixture = start_node(&workshop, 1, 9).await;
    let mut calls = JoinSet::new();
    let mut late = JoinSet::new();
    let gathering = async {
        for time in [HOURS, HOURS, HOUR] {
            let fixture = Arc::clone(&fixture);
            let call = async move { fixture.send(x("press").within(time)).await };
            _ = if time == HOURS { calls.spawn(call) } else { late.spawn(call) };
        }
        eventually("three that wait", async || fixture.node.load().queued == 3).await;
    };
    while_press_runs(&workshop, &fixture, gathering).await;
    // Calls count as running before their session has begun.
    eventually("their run", async || (workshop.begun(), fixture.node.load().running) == (2, 3)).await;
    calls.abort_all();
    while calls.join_next().await.is_some() {}
    assert_eq!((workshop.begun(), count_of(&fixture, "press").await.stopped), (2, 0), "one still waits");
    late.shutdown().await;
    until_counted(&fixture, "press", "the stopped run", |count| count.stopped == 1).await;
    eventually("an idle node", async || fixture.node.load().running == 0).await;
    let count = count_of(&fixture, "press").await;
    assert_eq!((count.cancel.count, count.fail.count, count.execution_count), (3, 0, 1));
    while_press_runs(&workshop, &fixture, async {}).await;
}

#[tokio::test]
async fn a_joined_run_that_is_too_late_for_all_is_stopped_and_says_that_it_may_have_run() {
    let workshop = Workshop::with(&[("press/1/model.onnx", "hold"), ("press/model.toml", JOINS)]);
    let fixture = start_node(&workshop, 1, 9).await;
    let mut calls = JoinSet::new();
    let gathering = async {
        for _ in 0..2 {
            let fixture = Arc::clone(&fixture);
            calls.spawn(async move { fault_of(&fixture, x("press").within(HOUR)).await.0 });
        }
        eventually("two that wait", async || fixture.node.load().queued == 2).await;
    };
    while_press_runs(&workshop, &fixture, gathering).await;
    eventually("their run", async || workshop.begun() == 2).await;
    fixture.expire(HOUR).await;
    for fault in calls.join_all().await {
        assert_eq!((fault.code, fault.executed), (FaultCode::DeadlineExceededRunning, Executed::Maybe));
    }
    until_counted(&fixture, "press", "both", |count| count.fail.count == 2).await;
    let count = count_of(&fixture, "press").await;
    assert_eq!((count.stopped, count.execution_count), (1, 1));
}

#[tokio::test]
async fn a_real_run_is_stopped_in_the_middle_and_its_session_serves_on() {
    let config = NodeConfig { library: library(), ..config(&models().join("test"), 1, 9) };
    let fixture = Arc::new(TestNode::around(|id: NodeId| Node::start(config, id).unwrap()));
    fixture.ready().await;
    let slow = |rounds: i64| {
        let request = Request::of("slow-add").floats("a", &[1], &[2.0]).floats("b", &[1], &[3.0]);
        request.input("rounds", Datatype::Int64, &[1], rounds.to_le_bytes().to_vec())
    };
    let until_running = async || {
        eventually("the run", async || fixture.canceller().has_run()).await;
        // ONNX Runtime does not signal that it has begun. A stop that comes earlier has the same result.
        sleep(ms(30)).await;
    };
    let ((fault, _), ()) = join!(fault_of(&fixture, slow(i64::MAX).within(HOUR)), async {
        until_running().await;
        fixture.expire(HOUR).await;
    });
    assert_eq!((fault.code, fault.executed), (FaultCode::DeadlineExceededRunning, Executed::Maybe));
    assert_eq!(fixture.send(slow(1)).await.unwrap().floats("sum"), [5.0]);

    let mut call = Box::pin(fixture.send(slow(i64::MAX)));
    tokio::select! {
        response = &mut call => panic!("{response:?}"),
        () = until_running() => {}
    }
    drop(call);
    eventually("an idle node", async || fixture.node.load().running == 0).await;
    assert_eq!(fixture.send(slow(1)).await.unwrap().floats("sum"), [5.0]);
    assert_eq!(count_of(&fixture, "slow-add").await.stopped, 2);

    // On the real clock, a busy machine decides whether the deadline passes before the run or during it.
    let (fault, _) = fault_of(&fixture, slow(i64::MAX).within(ms(100))).await;
    assert!(
        matches!(fault.code, FaultCode::DeadlineExceeded | FaultCode::DeadlineExceededRunning),
        "{fault}"
    );
}

#[tokio::test]
async fn calls_that_end_as_their_callers_go_away_never_stop_the_next() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 9).await;
    for round in 0..100 {
        let mut call = Box::pin(fixture.send(x("press").within(HOURS)));
        let begun = workshop.begun();
        tokio::select! {
            response = &mut call => panic!("{response:?}"),
            () = eventually("the run", async || begun < workshop.begun()) => {}
        }
        // The run may end by itself or by the stop, whichever comes first.
        if round % 2 == 0 {
            workshop.release(1);
        }
        drop(call);
        fixture.query::<ModelsResult>(method::MODELS_LIST).await.unwrap();
        eventually("an idle node", async || fixture.node.load().running == 0).await;
        workshop.revoke_permits();
        while_press_runs(&workshop, &fixture, async {}).await;
    }
    let count = count_of(&fixture, "press").await;
    assert_eq!((count.fail.count, workshop.begun()), (0, 200));
    assert!((50..=100).contains(&count.stopped), "{}", count.stopped);
}

#[tokio::test]
async fn a_model_has_its_own_bound_for_those_that_wait() {
    let workshop = Workshop::with(&[
        ("press.onnx", "hold"),
        ("press.toml", "[queue]\nmax = 1\n"),
        ("weld.onnx", "echo"),
    ]);
    let fixture = start_node(&workshop, 1, 9).await;
    let refused = async {
        eventually("both calls", async || workshop.begun() == 1 && fixture.node.load().queued == 1).await;
        let (fault, report) = fault_of(&fixture, x("press")).await;
        assert_eq!((fault.code, fault.executed, fault.retryable), (FaultCode::Busy, Executed::No, true));
        assert!(fault.message.contains("the queue of press on this node is full"), "{fault}");
        assert_eq!((report.load.running, report.load.queued), (1, 1));
        assert_eq!(count_of(&fixture, "press").await.rejected, 1);
        assert!(is_echo(&fixture.send(x("weld")).await.unwrap()), "another model has room");
        workshop.release(2);
    };
    let (first, second, ()) = join!(fixture.send(x("press")), fixture.send(x("press")), refused);
    assert!(is_echo(&first.unwrap()) && is_echo(&second.unwrap()));
    let count = count_of(&fixture, "press").await;
    assert_eq!((count.success.count, count.rejected, count.fail.count), (2, 1, 0));
}

#[tokio::test]
async fn a_queue_that_lets_nobody_wait_long_sends_calls_elsewhere() {
    let workshop =
        Workshop::with(&[("press.onnx", "hold"), ("press.toml", "[queue]\ntimeout = \"150ms\"\n")]);
    let fixture = start_node(&workshop, 1, 9).await;
    let waiting = async {
        let expired = count_of(&fixture, "press").await.expired;
        let (fault, report) = fault_of(&fixture, x("press").within(HOURS)).await;
        assert_eq!((fault.code, fault.executed, fault.retryable), (FaultCode::Busy, Executed::No, true));
        assert!(fault.message.contains("which is the queue timeout of press"), "{fault}");
        assert!(150_000 <= report.queue_us);
        // A shorter deadline takes precedence over the queue timeout.
        let (fault, _) = fault_of(&fixture, x("press").within(ms(75))).await;
        assert_eq!(fault.code, FaultCode::DeadlineExceeded);
        assert_eq!(count_of(&fixture, "press").await.expired, expired + 2);
    };
    // The timeout bounds only the wait, so the run may take longer.
    while_press_runs(&workshop, &fixture, waiting).await;

    // With a known run time, the node rejects a call that would time out in the queue.
    let refused = async {
        let (fault, _) = fault_of(&fixture, x("press").within(HOURS)).await;
        assert_eq!(fault.code, FaultCode::Busy);
        assert!(fault.message.contains("longer than the queue timeout of press"), "{fault}");
        assert_eq!(count_of(&fixture, "press").await.rejected, 1);
    };
    while_press_runs(&workshop, &fixture, refused).await;
}

#[tokio::test]
async fn a_call_that_comes_too_late_is_counted_as_refused() {
    let workshop = Workshop::with(&[("press.onnx", "hold")]);
    let fixture = start_node(&workshop, 1, 9).await;
    // The timer starts with the run. One created here could expire before that.
    while_press_runs(&workshop, &fixture, async {
        sleep(ms(100)).await;
    })
    .await;
    let refused = async {
        let (fault, report) = fault_of(&fixture, x("press").within(ms(90))).await;
        assert_eq!((fault.code, fault.executed), (FaultCode::Busy, Executed::No), "{fault}");
        assert_eq!((report.load.running, report.load.queued), (1, 0));
        let count = count_of(&fixture, "press").await;
        assert_eq!((count.rejected, count.fail.count, count.expired), (1, 0, 0));
    };
    while_press_runs(&workshop, &fixture, refused).await;
    let (fault, _) = fault_of(&fixture, x("press").within(Duration::ZERO)).await;
    assert_eq!((fault.code, fault.executed), (FaultCode::DeadlineExceeded, Executed::No));
    assert_eq!(count_of(&fixture, "press").await.rejected, 2);
}

#[tokio::test]
async fn an_answer_out_of_the_cache_needs_no_place() {
    let settings = "[cache]\nbytes_max = 1000000\n";
    let workshop = Workshop::with(&[("press.onnx", "hold"), ("press.toml", settings)]);
    let fixture = start_node(&workshop, 1, 1).await;
    while_press_runs(&workshop, &fixture, async {}).await;
    let other = Request::of("press").floats("x", &[2], &[3.0, 4.0]);
    let begun = workshop.begun();
    let again = async {
        eventually("the other run", async || begun < workshop.begun()).await;
        let response = fixture.send(x("press")).await.unwrap();
        workshop.release(1);
        response
    };
    let (other, again) = join!(fixture.send(other), again);
    assert_eq!(other.unwrap().floats("y"), [3.0, 4.0]);
    assert!(is_echo(&again));
    assert_eq!((again.report.run_us, again.report.queue_us, again.report.batch), (0, 0, 1));
    let count = count_of(&fixture, "press").await;
    assert_eq!((count.cache_hit.count, count.cache_miss.count), (1, 2));
    assert_eq!((count.success.count, count.queue.count), (3, 3));
    assert_eq!((count.execution_count, count.inference_count), (2, 4), "two rows each, and a hit is no run");
}
