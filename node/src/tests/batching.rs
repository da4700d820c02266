//! Tests of dynamic batching on a node.

use std::{
    fs,
    path::Path,
    sync::{Arc, Condvar, Mutex},
    time::Duration,
};

use lineside_node_repository::{
    Signature,
    scan::{ScanError, ScannedModel},
    settings::ModelLimits,
};
use lineside_node_runtime::backend::{
    Backend, OpenError, OpenedSessions, Options, RunError, Session, Stopper,
};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{Datatype, Executed, FaultCode, ModelState, Tensor, TensorSpec};
use tempfile::TempDir;
use tokio::{join, task::JoinSet};

use super::{
    onnx::{library, models, samples},
    test_node::{Request, Response, TestNode, config},
    workshop::NoopStopper,
};
use crate::{Node, NodeConfig};

/// An input value that fails the run.
const CRACKED: f32 = -1.0;
/// An input value that makes the engine panic.
const JAMMED: f32 = -2.0;
/// An input value that collapses a batch's output to one row.
const MELTED: f32 = -3.0;
/// An input value that makes the output of more than two rows too large.
const BULKY: f32 = -4.0;

/// A mock engine whose model returns the rows `x` as `y`, and their sums as `sum`.
struct Press {
    home: TempDir,
    state: Arc<(Mutex<State>, Condvar)>,
}

#[derive(Default)]
struct State {
    held: bool,
    opened: usize,
    /// The runs so far: the first value of each row.
    runs: Vec<Vec<f32>>,
}

impl Press {
    /// Creates an engine with a model `press` that has these settings.
    fn with(settings: &str) -> Arc<Self> {
        let press = Self { home: tempfile::tempdir().unwrap(), state: Arc::default() };
        let version = press.home.path().join("press/1");
        fs::create_dir_all(&version).unwrap();
        fs::write(version.join("model.onnx"), "press").unwrap();
        fs::write(press.home.path().join("press/model.toml"), settings).unwrap();
        Arc::new(press)
    }

    /// Starts a node with one session, and clears the runs recorded at load.
    async fn start_node(self: &Arc<Self>) -> Arc<TestNode> {
        self.start_node_with(1, 64).await
    }

    async fn start_node_with(self: &Arc<Self>, sessions: usize, queue_max: usize) -> Arc<TestNode> {
        let fixture =
            TestNode::with_engine(config(self.home.path(), sessions, queue_max), Arc::clone(self) as _);
        fixture.ready().await;
        assert_eq!(fixture.state("press", 1).state, ModelState::Ready, "{:?}", fixture.state("press", 1));
        self.state.0.lock().unwrap().runs.clear();
        Arc::new(fixture)
    }

    fn hold(&self, held: bool) {
        self.state.0.lock().unwrap().held = held;
        self.state.1.notify_all();
    }

    fn runs(&self) -> Vec<Vec<f32>> {
        self.state.0.lock().unwrap().runs.clone()
    }

    fn opened(&self) -> usize {
        self.state.0.lock().unwrap().opened
    }
}

impl Backend for Press {
    fn scan(&self, model: &Path, _limits: &ModelLimits) -> Result<ScannedModel, ScanError> {
        Ok(ScannedModel { sha256: model.display().to_string(), ..ScannedModel::default() })
    }

    fn library(&self) -> String {
        "press 1".to_owned()
    }

    fn open(&self, _model: &Path, options: &Options) -> Result<OpenedSessions, OpenError> {
        let spec = |name: &str, shape: &[i64]| TensorSpec {
            name: name.to_owned(),
            datatype: Datatype::Fp32,
            shape: shape.to_vec(),
        };
        let signature = Signature {
            inputs: vec![spec("x", &[-1, -1])],
            outputs: vec![spec("y", &[-1, -1]), spec("sum", &[-1])],
        };
        self.state.0.lock().unwrap().opened += options.sessions;
        let one =
            |_| Box::new(PressSession { signature: signature.clone(), state: Arc::clone(&self.state) }) as _;
        Ok(OpenedSessions {
            sessions: (0..options.sessions).map(one).collect(),
            provider: "cpu".to_owned(),
            precision: None,
            warnings: Vec::new(),
        })
    }
}

struct PressSession {
    signature: Signature,
    state: Arc<(Mutex<State>, Condvar)>,
}

impl Session for PressSession {
    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        Arc::new(NoopStopper)
    }

    fn run(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        let x = &inputs[0];
        let rows = x.shape.dims()[0];
        let width = x.shape.dims()[1];
        let values: Vec<f32> = bytemuck::pod_collect_to_vec(&x.bytes);
        let table: Vec<&[f32]> = values.chunks(usize::try_from(width).unwrap().max(1)).collect();
        let mut state = self.state.0.lock().unwrap();
        state.runs.push(table.iter().map(|row| row[0]).collect());
        drop(self.state.1.wait_while(state, |state| state.held).unwrap());
        let has = |what: f32| values.contains(&what);
        assert!(!has(JAMMED), "the press jams");
        if has(CRACKED) {
            return Err(RunError::Failed("a part is cracked".to_owned()));
        }
        if has(BULKY) && rows > 2 {
            return Err(RunError::TooLarge { bytes: 1 << 30, max: 1 << 26 });
        }
        let given = if has(MELTED) && rows > 1 { 1 } else { table.len() };
        let floats = |name: &str, dims: Vec<u64>, values: Vec<f32>| {
            let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
            Tensor::new(name, Datatype::Fp32, dims, bytes.into()).unwrap()
        };
        let output = |index: &usize| match index {
            0 => floats("y", vec![given as u64, width], table[..given].concat()),
            _ => {
                floats("sum", vec![given as u64], table[..given].iter().map(|row| row.iter().sum()).collect())
            }
        };
        Ok(wanted.iter().map(output).collect())
    }
}

/// Builds a request with one row `[value, 1]` per value.
fn parts(values: &[f32]) -> Request {
    let rows: Vec<f32> = values.iter().flat_map(|value| [*value, 1.0]).collect();
    Request::of("press").floats("x", &[values.len() as u64, 2], &rows)
}

fn is_of(response: &Response, values: &[f32]) -> bool {
    let rows: Vec<f32> = values.iter().flat_map(|value| [*value, 1.0]).collect();
    let sums: Vec<f32> = values.iter().map(|value| value + 1.0).collect();
    response.floats("y") == rows && response.floats("sum") == sums
}

/// Queues `requests` in order while the only session is blocked, then releases it and returns the responses.
async fn send_queued(
    press: &Arc<Press>,
    fixture: &Arc<TestNode>,
    requests: Vec<Request>,
) -> Vec<Result<Response, lineside_wire::Fault>> {
    press.hold(true);
    let before = press.runs().len();
    let count = u32::try_from(requests.len()).unwrap();
    let sending = async {
        eventually("the run", async || press.runs().len() == before + 1).await;
        let mut calls = JoinSet::new();
        for (at, request) in requests.into_iter().enumerate() {
            let own = Arc::clone(fixture);
            calls.spawn(async move { (at, own.send(request).await) });
            let waiting = u32::try_from(at).unwrap() + 1;
            eventually("its place", async || fixture.node.load().queued == waiting).await;
        }
        assert_eq!(fixture.node.load().queued, count);
        press.hold(false);
        let mut responses = calls.join_all().await;
        responses.sort_by_key(|(at, _)| *at);
        responses.into_iter().map(|(_, response)| response).collect()
    };
    let (first, responses) = join!(fixture.send(parts(&[0.0])), sending);
    assert!(is_of(&first.unwrap(), &[0.0]));
    assert!(fixture.node.finished(PATIENCE).await);
    responses
}

const ON: &str = "[batching]\nmode = \"on\"\nmax_size = 8\n";

#[tokio::test]
async fn calls_that_wait_while_the_session_is_busy_run_together() {
    let press = Press::with(ON);
    let fixture = press.start_node().await;
    let before = fixture.statistics(Some("press")).await.unwrap().remove(0);
    assert_eq!((before.execution_count, before.batches.len()), (0, 0), "the measurement is no call's");
    let responses =
        send_queued(&press, &fixture, vec![parts(&[1.0]), parts(&[2.0, 3.0]), parts(&[4.0])]).await;
    assert_eq!(press.runs(), [vec![0.0], vec![1.0, 2.0, 3.0, 4.0]]);
    for (response, values) in responses.into_iter().zip([&[1.0][..], &[2.0, 3.0], &[4.0]]) {
        let response = response.unwrap();
        assert!(is_of(&response, values), "{response:?}");
        assert_eq!(response.report.batch, 4);
    }
    let after = fixture.statistics(Some("press")).await.unwrap().remove(0);
    assert_eq!((after.execution_count, after.inference_count, after.success.count), (2, 5, 4));
    assert_eq!((after.queue.count, after.compute_infer.count), (4, 4));
    let sizes: Vec<_> =
        after.batches.iter().map(|batch| (batch.batch_size, batch.compute_infer.count)).collect();
    assert_eq!(sizes, [(1, 1), (4, 1)]);
}

#[tokio::test]
async fn a_lone_call_of_an_idle_model_does_not_wait_for_others() {
    let press = Press::with(ON);
    let fixture = press.start_node().await;
    for value in [1.0, 2.0] {
        let response = fixture.send(parts(&[value])).await.unwrap();
        assert!(is_of(&response, &[value]));
        assert_eq!(response.report.batch, 1);
    }
    assert_eq!(press.runs(), [[1.0], [2.0]]);
}

#[tokio::test]
async fn with_a_delay_an_idle_session_waits_until_the_run_is_full() {
    let press = Press::with("[batching]\nmode = \"on\"\nmax_size = 2\nmax_delay = \"10s\"\n");
    let fixture = press.start_node().await;
    let second = async {
        eventually("the first", async || fixture.node.load().running == 1).await;
        fixture.send(parts(&[2.0])).await
    };
    let (first, second) = join!(fixture.send(parts(&[1.0])), second);
    assert!(is_of(&first.unwrap(), &[1.0]) && is_of(&second.unwrap(), &[2.0]));
    assert_eq!(press.runs(), [[1.0, 2.0]]);
}

#[tokio::test]
async fn other_shapes_never_run_together_and_large_requests_run_alone() {
    let press = Press::with(ON);
    let fixture = press.start_node().await;
    let wide = |value: f32| Request::of("press").floats("x", &[1, 3], &[value, 0.0, 0.0]);
    let nine: Vec<f32> = (10_u8..19).map(f32::from).collect();
    let requests = vec![parts(&[1.0]), wide(2.0), parts(&nine), parts(&[3.0]), wide(4.0)];
    let responses = send_queued(&press, &fixture, requests).await;
    assert_eq!(press.runs(), [vec![0.0], vec![1.0, 3.0], vec![2.0, 4.0], nine]);
    let sums: Vec<_> = responses.into_iter().map(|response| response.unwrap().floats("sum")[0]).collect();
    assert_eq!(sums, [2.0, 2.0, 11.0, 4.0, 4.0]);
}

#[tokio::test]
async fn each_gets_the_outputs_that_it_asked_for() {
    let press = Press::with(ON);
    let fixture = press.start_node().await;
    let requests = vec![
        parts(&[1.0]).output("sum"),
        parts(&[2.0]).output("y"),
        parts(&[3.0]),
        parts(&[4.0]).output("sum").output("y").classes("y", 1),
    ];
    let responses = send_queued(&press, &fixture, requests).await;
    let responses: Vec<Response> = responses.into_iter().map(Result::unwrap).collect();
    assert_eq!(press.runs().len(), 2);
    let counts: Vec<_> = responses.iter().map(|response| response.outputs.len()).collect();
    assert_eq!(counts, [1, 1, 2, 2]);
    assert_eq!((responses[0].floats("sum"), responses[1].floats("y")), (vec![2.0], vec![2.0, 1.0]));
    assert!(is_of(&responses[2], &[3.0]));
    assert_eq!(
        (responses[3].floats("sum"), responses[3].texts("y")),
        (vec![5.0], vec!["4.000000:0".to_owned()])
    );
}

#[tokio::test]
async fn an_error_meets_only_its_cause() {
    let press = Press::with(ON);
    let fixture = press.start_node().await;
    let responses =
        send_queued(&press, &fixture, vec![parts(&[1.0]), parts(&[CRACKED]), parts(&[2.0])]).await;
    assert_eq!(press.runs()[1..], [vec![1.0, CRACKED, 2.0], vec![1.0], vec![CRACKED], vec![2.0]]);
    assert!(is_of(responses[0].as_ref().unwrap(), &[1.0]) && is_of(responses[2].as_ref().unwrap(), &[2.0]));
    let fault = responses[1].as_ref().unwrap_err();
    assert_eq!((fault.code, fault.executed), (FaultCode::InferenceFailed, Executed::Yes));
    assert!(fault.message.contains("a part is cracked"), "{fault}");
    let count = fixture.statistics(Some("press")).await.unwrap().remove(0);
    assert_eq!((count.success.count, count.fail.count, count.inference_count), (3, 1, 3));
}

#[tokio::test]
async fn a_panic_ends_the_run_of_all_and_the_session_is_replaced() {
    let press = Press::with(ON);
    let fixture = press.start_node().await;
    let opened = press.opened();
    let responses = send_queued(&press, &fixture, vec![parts(&[1.0]), parts(&[JAMMED])]).await;
    for response in responses {
        let fault = response.unwrap_err();
        assert_eq!((fault.code, fault.retryable), (FaultCode::Internal, true));
    }
    eventually("the replacement", async || press.opened() == opened + 1).await;
    assert!(is_of(&fixture.send(parts(&[3.0])).await.unwrap(), &[3.0]));
}

#[tokio::test]
async fn who_gave_up_while_waiting_takes_no_row() {
    let press = Press::with(ON);
    let fixture = press.start_node().await;
    press.hold(true);
    let waiting = async {
        eventually("the run", async || press.runs().len() == 1).await;
        let mut gone = Box::pin(fixture.send(parts(&[1.0])));
        tokio::select! {
            response = &mut gone => panic!("{response:?}"),
            () = eventually("its place", async || fixture.node.load().queued == 1) => drop(gone),
        }
        let (stayed, ()) = join!(fixture.send(parts(&[3.0])), async {
            let late = fixture.send(parts(&[2.0]).within(Duration::from_millis(50))).await;
            assert_eq!(late.unwrap_err().code, FaultCode::DeadlineExceeded);
            eventually("a place", async || fixture.node.load().queued == 1).await;
            press.hold(false);
        });
        assert!(is_of(&stayed.unwrap(), &[3.0]));
    };
    let (first, ()) = join!(fixture.send(parts(&[0.0])), waiting);
    assert!(is_of(&first.unwrap(), &[0.0]));
    assert_eq!(press.runs(), [[0.0], [3.0]]);
}

#[tokio::test]
async fn a_model_that_turns_out_to_mix_rows_gives_no_wrong_answer_and_is_joined_no_more() {
    let press = Press::with(ON);
    let fixture = press.start_node().await;
    let requests = || vec![parts(&[1.0]), parts(&[MELTED]), parts(&[2.0])];
    for responses in
        [send_queued(&press, &fixture, requests()).await, send_queued(&press, &fixture, requests()).await]
    {
        for (response, value) in responses.iter().zip([1.0, MELTED, 2.0]) {
            assert!(is_of(response.as_ref().unwrap(), &[value]), "{response:?}");
        }
    }
    let rows: Vec<_> = press.runs().iter().map(Vec::len).collect();
    assert_eq!(rows, [1, 3, 1, 1, 1, 1, 1, 1, 1]);
}

#[tokio::test]
async fn rows_that_are_too_much_for_one_answer_run_in_smaller_company() {
    let press = Press::with(ON);
    let fixture = press.start_node().await;
    let requests = || (0..4).map(|_| parts(&[BULKY])).collect();
    for responses in
        [send_queued(&press, &fixture, requests()).await, send_queued(&press, &fixture, requests()).await]
    {
        assert!(responses.iter().all(|response| is_of(response.as_ref().unwrap(), &[BULKY])));
    }
    let rows: Vec<_> = press.runs().iter().map(Vec::len).collect();
    assert_eq!(rows, [1, 4, 1, 1, 1, 1, 1, 2, 2]);
}

#[tokio::test]
async fn the_urgent_run_first_and_within_a_priority_who_must_be_done_first() {
    let press =
        Press::with("[batching]\nmode = \"off\"\n[queue]\npriority_levels = 3\ndefault_priority = 2\n");
    let fixture = press.start_node().await;
    let requests = vec![
        parts(&[1.0]).priority(3),
        // The node's default timeout is 60 s.
        parts(&[2.0]).without_timeout(),
        parts(&[3.0]).within(Duration::from_secs(50)),
        parts(&[4.0]).priority(1).without_timeout(),
        parts(&[5.0]).priority(1).within(Duration::from_secs(45)),
    ];
    let responses = send_queued(&press, &fixture, requests).await;
    assert!(responses.iter().all(Result::is_ok));
    assert_eq!(press.runs(), [[0.0], [5.0], [4.0], [3.0], [2.0], [1.0]]);
}

#[tokio::test]
async fn a_preferred_size_is_made_where_there_is_a_choice() {
    let press = Press::with("[batching]\nmode = \"on\"\nmax_size = 8\npreferred_sizes = [4]\n");
    let fixture = press.start_node().await;
    let responses =
        send_queued(&press, &fixture, (1_u8..7).map(|value| parts(&[f32::from(value)])).collect()).await;
    assert!(responses.iter().all(Result::is_ok));
    assert_eq!(press.runs()[1..], [vec![1.0, 2.0, 3.0, 4.0], vec![5.0, 6.0]]);
}

#[tokio::test]
async fn an_unloaded_model_runs_what_waits_together() {
    let press = Press::with(ON);
    let fixture = press.start_node().await;
    press.hold(true);
    let rest = async {
        eventually("the run", async || press.runs().len() == 1).await;
        let unloading = async {
            eventually("both", async || fixture.node.load().queued == 2).await;
            let (unloaded, ()) = join!(fixture.unload("press"), async {
                fixture.until("press", ModelState::Unloading).await;
                press.hold(false);
            });
            unloaded.unwrap()
        };
        join!(fixture.send(parts(&[1.0])), fixture.send(parts(&[2.0])), unloading)
    };
    let (first, (second, third, _)) = join!(fixture.send(parts(&[0.0])), rest);
    assert!(
        is_of(&first.unwrap(), &[0.0]) && is_of(&second.unwrap(), &[1.0]) && is_of(&third.unwrap(), &[2.0])
    );
    assert_eq!(press.runs().len(), 2);
}

#[tokio::test]
async fn in_a_crowd_of_all_kinds_everybody_gets_his_own() {
    let press = Press::with(
        "[batching]\nmode = \"on\"\nmax_size = 8\nmax_delay = \"1ms\"\n[queue]\npriority_levels = 2\n",
    );
    let fixture = press.start_node_with(3, 1_000).await;
    let mut calls = JoinSet::new();
    for number in 0_u16..600 {
        let value = if number % 50 == 49 { CRACKED } else { f32::from(number) };
        let values = vec![value; usize::from(number % 3) + 1];
        let request = parts(&values).priority(u8::try_from(number % 3).unwrap());
        let fixture = Arc::clone(&fixture);
        calls.spawn(async move { (values, fixture.send(request).await) });
    }
    for (values, response) in calls.join_all().await {
        match response {
            Ok(response) => assert!(is_of(&response, &values), "{values:?}: {response:?}"),
            Err(fault) => assert!(values.contains(&CRACKED), "{values:?}: {fault}"),
        }
    }
    assert!(fixture.node.finished(PATIENCE).await);
    let count = fixture.statistics(Some("press")).await.unwrap().remove(0);
    assert_eq!((count.success.count, count.fail.count), (588, 12));
    assert!(press.runs().iter().all(|run| run.len() <= 8));
}

/// Compares single and batched calls of the bearing sample model on ONNX Runtime.
#[tokio::test]
async fn joined_answers_of_a_real_model_are_those_of_single_calls() {
    let home = tempfile::tempdir().unwrap();
    let put = |name: &str, settings: &str| {
        let version = home.path().join(name).join("1");
        fs::create_dir_all(&version).unwrap();
        fs::copy(models().join("repository/vibration-anomaly/1/model.onnx"), version.join("model.onnx"))
            .unwrap();
        fs::write(home.path().join(name).join("model.toml"), settings).unwrap();
    };
    put("alone", "[batching]\nmode = \"off\"\n");
    // The batch fills before the delay ends, so all calls run together even on a slow machine.
    put("joined", "[batching]\nmode = \"on\"\nmax_size = 8\nmax_delay = \"10s\"\n");
    let config = NodeConfig { library: library(), ..config(home.path(), 2, 64) };
    let fixture = TestNode::around(|id| Node::start(config, id).unwrap());
    fixture.ready().await;
    assert_eq!(
        fixture.state("joined", 1).state,
        ModelState::Ready,
        "{:?}",
        fixture.state("joined", 1).reason
    );
    let rows = samples("vibration-anomaly/rows.json");
    let rows: Vec<Vec<f32>> = rows["rows"]
        .as_array()
        .unwrap()
        .iter()
        .take(8)
        .map(|row| serde_json::from_value(row["features"].clone()).unwrap())
        .collect();
    let request = |model: &str, row: &[f32]| Request::of(model).floats("features", &[1, 16], row);
    let fixture = Arc::new(fixture);
    let mut joined = JoinSet::new();
    for (at, row) in rows.iter().enumerate() {
        let fixture = Arc::clone(&fixture);
        let request = request("joined", row);
        joined.spawn(async move { (at, fixture.send(request).await.unwrap()) });
    }
    for (at, joined) in joined.join_all().await {
        let alone = fixture.send(request("alone", &rows[at])).await.unwrap();
        assert_eq!((alone.report.batch, joined.report.batch), (1, 8));
        assert_eq!(alone.outputs.len(), joined.outputs.len());
        for (name, alone) in &alone.outputs {
            let joined = &joined.outputs[name];
            assert_eq!((alone.datatype, &alone.shape), (joined.datatype, &joined.shape), "{name}");
            if alone.datatype != Datatype::Fp32 {
                assert_eq!(alone.bytes, joined.bytes, "{name}");
                continue;
            }
            let [alone, joined] =
                [alone, joined].map(|tensor| bytemuck::pod_collect_to_vec::<u8, f32>(&tensor.bytes));
            let near = alone.iter().zip(&joined).all(|(a, b)| (a - b).abs() <= 1e-5 * a.abs().max(1.0));
            assert!(near, "{name}: {alone:?} alone, {joined:?} joined");
        }
    }
}
