//! Tests of elastic parallelism: wide runs, and requests that are split over sessions.

use std::{
    fs,
    num::NonZeroUsize,
    path::Path,
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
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
use lineside_testing::eventually;
use lineside_wire::{Datatype, Fault, FaultCode, Tensor, TensorSpec};
use tempfile::TempDir;
use tokio::{join, task::JoinSet};

use super::test_node::{HOUR, Request, TestNode, config};

/// A run with this value lasts until the test releases it, or until it is stopped.
const HELD: f32 = -1.0;
/// Like [`HELD`], but released separately.
const HELD_LONGER: f32 = -5.0;
/// A run with this value fails.
const CRACKED: f32 = -2.0;
/// The backend panics on this value, in a borrowed session. In the worker's own, it acts like [`HELD`].
const JAMMED: f32 = -3.0;

/// Becomes the number of its row in the run, as in a model whose first dimension is time.
const COUNTED: f32 = -4.0;

/// A two-core backend whose models return their input. A model's file holds its run time per row, in milliseconds.
struct Kiln {
    home: TempDir,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    released: Vec<f32>,
    opened: usize,
    /// The session kind and row count of each run so far.
    runs: Vec<(Runner, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Runner {
    Own,
    Borrowed,
    Wide,
}

impl Kiln {
    /// A node of two sessions with the models `slow` and `other`, both with these settings.
    async fn start(ms: u64, settings: &str) -> (Arc<Self>, Arc<TestNode>) {
        let kiln = Arc::new(Self { home: tempfile::tempdir().unwrap(), shared: Arc::default() });
        for name in ["slow", "other"] {
            let model = kiln.home.path().join(name);
            fs::create_dir_all(model.join("1")).unwrap();
            fs::write(model.join("1/model.onnx"), ms.to_string()).unwrap();
            fs::write(model.join("model.toml"), settings).unwrap();
        }
        let fixture = TestNode::with_engine(config(kiln.home.path(), 2, 64), Arc::clone(&kiln) as _);
        fixture.ready().await;
        kiln.take_runs();
        (kiln, Arc::new(fixture))
    }

    fn take_runs(&self) -> Vec<(Runner, usize)> {
        std::mem::take(&mut self.shared.state.lock().unwrap().runs)
    }

    async fn until_run_by(&self, runner: Runner) {
        let has_begun = async || self.shared.state.lock().unwrap().runs.iter().any(|(by, _)| *by == runner);
        eventually("the run", has_begun).await;
    }

    fn release(&self, value: f32) {
        self.shared.state.lock().unwrap().released.push(value);
        self.shared.changed.notify_all();
    }
}

impl Backend for Kiln {
    fn scan(&self, model: &Path, _limits: &ModelLimits) -> Result<ScannedModel, ScanError> {
        Ok(ScannedModel { sha256: model.display().to_string(), ..ScannedModel::default() })
    }

    fn library(&self) -> String {
        "kiln 1".to_owned()
    }

    fn physical_cores(&self) -> NonZeroUsize {
        2.try_into().unwrap()
    }

    fn open(&self, model: &Path, options: &Options) -> Result<OpenedSessions, OpenError> {
        let row_time = Duration::from_millis(fs::read_to_string(model).unwrap().parse().unwrap());
        let spec = |name: &str| {
            vec![TensorSpec { name: name.to_owned(), datatype: Datatype::Fp32, shape: vec![-1] }]
        };
        let count = options.sessions + usize::from(options.wide_threads.is_some());
        self.shared.state.lock().unwrap().opened += count;
        let session = |number| {
            let signature = Signature { inputs: spec("x"), outputs: spec("y") };
            let stopper = Arc::new(KilnStopper {
                is_stopped: AtomicBool::new(false),
                shared: Arc::clone(&self.shared),
            });
            Box::new(KilnSession { signature, row_time, is_wide: number == options.sessions, stopper }) as _
        };
        Ok(OpenedSessions {
            sessions: (0..count).map(session).collect(),
            provider: "cpu".to_owned(),
            precision: None,
            warnings: Vec::new(),
        })
    }
}

struct KilnSession {
    signature: Signature,
    row_time: Duration,
    is_wide: bool,
    stopper: Arc<KilnStopper>,
}

struct KilnStopper {
    is_stopped: AtomicBool,
    shared: Arc<Shared>,
}

impl Stopper for KilnStopper {
    fn stop(&self) {
        let _state = self.shared.state.lock().unwrap();
        self.is_stopped.store(true, Ordering::Release);
        self.shared.changed.notify_all();
    }

    fn reset(&self) {
        self.is_stopped.store(false, Ordering::Release);
    }
}

impl Session for KilnSession {
    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        Arc::clone(&self.stopper) as _
    }

    fn run(&mut self, inputs: &[Tensor], _wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        let values: Vec<f32> = bytemuck::pod_collect_to_vec(&inputs[0].bytes);
        let runner = match thread::current().name() {
            _ if self.is_wide => Runner::Wide,
            Some("lineside-part") => Runner::Borrowed,
            _ => Runner::Own,
        };
        let KilnStopper { is_stopped, shared } = &*self.stopper;
        shared.state.lock().unwrap().runs.push((runner, values.len()));
        assert!(!(runner == Runner::Borrowed && values.contains(&JAMMED)), "the kiln jams");
        let waits = |state: &mut State| {
            let is_held =
                |value: &f32| [HELD, HELD_LONGER, JAMMED].contains(value) && !state.released.contains(value);
            values.iter().any(is_held) && !is_stopped.load(Ordering::Acquire)
        };
        drop(shared.changed.wait_while(shared.state.lock().unwrap(), waits).unwrap());
        if is_stopped.load(Ordering::Acquire) {
            return Err(RunError::Stopped);
        }
        if let Some(row) = values.iter().position(|value| *value == CRACKED) {
            return Err(RunError::Failed(format!("row {row} is cracked")));
        }
        // The model's work, which the node measures. No test depends on when it ends.
        thread::sleep(
            self.row_time * u32::try_from(values.len()).unwrap() / if self.is_wide { 2 } else { 1 },
        );
        let counted =
            values.iter().enumerate().map(|(row, value)| if *value == COUNTED { row as f32 } else { *value });
        let bytes = counted.flat_map(f32::to_le_bytes).collect();
        Ok(vec![Tensor { name: "y".to_owned(), bytes, ..inputs[0].clone() }])
    }
}

/// Batch sizes that no noise in the measurement changes.
const UNBATCHED: &str = "[batching]\nmax_size = 1\n";
const IN_PAIRS: &str = "[batching]\nmode = \"on\"\nmax_size = 2\n";

fn rows(model: &str, values: &[f32]) -> Request {
    Request::of(model).floats("x", &[values.len() as u64], values)
}

async fn echo(fixture: Arc<TestNode>, model: &'static str, values: Vec<f32>) -> Result<(), Fault> {
    assert_eq!(fixture.send(rows(model, &values)).await?.floats("y"), values);
    Ok(())
}

#[tokio::test]
async fn every_request_of_a_single_caller_runs_wide() {
    let (kiln, fixture) = Kiln::start(3, UNBATCHED).await;
    for _ in 0..4 {
        echo(Arc::clone(&fixture), "slow", vec![1.0]).await.unwrap();
    }
    assert_eq!(kiln.take_runs(), [(Runner::Wide, 1); 4]);
    assert!(fixture.state("slow", 1).engine.unwrap().finding.ends_with("on an idle node uses 2 cores"));
}

#[tokio::test]
async fn load_that_arrives_during_a_wide_run_does_not_wait_for_it_and_gets_one_core_each() {
    let (kiln, fixture) = Kiln::start(3, UNBATCHED).await;
    let mut wide = JoinSet::new();
    wide.spawn(echo(Arc::clone(&fixture), "slow", vec![HELD]));
    kiln.until_run_by(Runner::Wide).await;
    kiln.take_runs();

    let mut load = JoinSet::new();
    for model in ["slow", "other"].repeat(4) {
        load.spawn(echo(Arc::clone(&fixture), model, vec![1.0]));
    }
    assert!(load.join_all().await.iter().all(Result::is_ok));
    assert_eq!(kiln.take_runs(), [(Runner::Own, 1); 8]);
    assert!(wide.try_join_next().is_none(), "all were served while the wide run went on");

    kiln.release(HELD);
    wide.join_next().await.unwrap().unwrap().unwrap();
}

#[tokio::test]
async fn a_short_model_and_explicit_instances_stay_on_one_core() {
    for (ms, instances) in [(0, ""), (3, "threads = 1"), (3, "count = 2"), (3, "spinning = false")] {
        let (kiln, fixture) = Kiln::start(ms, &format!("{IN_PAIRS}[instances]\n{instances}")).await;
        echo(Arc::clone(&fixture), "slow", vec![1.0]).await.unwrap();
        echo(Arc::clone(&fixture), "slow", vec![1.0; 16]).await.unwrap();
        assert_eq!(kiln.take_runs(), [(Runner::Own, 1), (Runner::Own, 16)], "{instances}");
        let finding = fixture.state("slow", 1).engine.unwrap().finding;
        assert_eq!(finding.ends_with("because [instances] is set"), ms > 0, "{finding}");
    }
}

#[tokio::test]
async fn a_wide_run_is_stopped_at_its_deadline_and_its_session_serves_again() {
    let (kiln, fixture) = Kiln::start(3, UNBATCHED).await;
    let (response, ()) = join!(fixture.send(rows("slow", &[HELD]).within(HOUR)), async {
        kiln.until_run_by(Runner::Wide).await;
        fixture.expire(HOUR).await;
    });
    assert_eq!(response.unwrap_err().code, FaultCode::DeadlineExceededRunning);
    assert_eq!(kiln.take_runs(), [(Runner::Wide, 1)]);
    echo(fixture, "slow", vec![1.0]).await.unwrap();
    assert_eq!(kiln.take_runs(), [(Runner::Wide, 1)]);
}

#[tokio::test]
async fn many_rows_run_in_parts_on_both_sessions_and_return_in_order() {
    let (kiln, fixture) = Kiln::start(3, IN_PAIRS).await;
    // This request comes first: a worker holds its session for a moment after a response, and cannot lend it then.
    let values = (0..19).map(|row| if row == 0 { HELD } else { row as f32 }).collect();
    let mut request = JoinSet::new();
    request.spawn(echo(Arc::clone(&fixture), "slow", values));
    // Whichever session has the first shard is held, so the other takes the rest.
    kiln.until_run_by(Runner::Borrowed).await;
    kiln.until_run_by(Runner::Own).await;
    kiln.release(HELD);
    request.join_next().await.unwrap().unwrap().unwrap();

    let mut parts: Vec<usize> = kiln.take_runs().iter().map(|(_, rows)| *rows).collect();
    parts.sort_unstable();
    assert_eq!(parts, [2, 2, 2, 2, 2, 3, 3, 3]);
}

#[tokio::test]
async fn a_borrowed_session_starts_no_further_part_once_its_core_is_needed() {
    let (kiln, fixture) = Kiln::start(3, IN_PAIRS).await;
    let (mut split, mut other) = (JoinSet::new(), JoinSet::new());
    split.spawn(echo(Arc::clone(&fixture), "slow", vec![HELD; 16]));
    kiln.until_run_by(Runner::Borrowed).await;
    other.spawn(echo(Arc::clone(&fixture), "other", vec![HELD_LONGER]));
    eventually("the other run", async || kiln.shared.state.lock().unwrap().runs.contains(&(Runner::Own, 1)))
        .await;
    kiln.release(HELD);
    split.join_next().await.unwrap().unwrap().unwrap();
    assert_eq!(kiln.take_runs().iter().filter(|(by, _)| *by == Runner::Borrowed).count(), 1);

    kiln.release(HELD_LONGER);
    other.join_next().await.unwrap().unwrap().unwrap();
}

#[tokio::test]
async fn rows_are_not_split_when_batching_is_off() {
    for settings in ["[batching]\nmode = \"off\"", UNBATCHED] {
        let (kiln, fixture) = Kiln::start(3, settings).await;
        echo(fixture, "slow", vec![1.0; 16]).await.unwrap();
        assert_eq!(kiln.take_runs(), [(Runner::Wide, 16)]);
    }
}

#[tokio::test]
async fn rows_that_pass_the_probe_are_not_split_without_a_proof_or_statement() {
    let (kiln, fixture) = Kiln::start(3, "").await;
    let response = fixture.send(rows("slow", &[COUNTED; 8])).await.unwrap();
    assert_eq!(response.floats("y"), [0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0]);
    assert!(matches!(kiln.take_runs()[..], [(_, 8)]));
}

#[tokio::test]
async fn an_error_in_a_part_names_the_row_of_the_request() {
    let (_kiln, fixture) = Kiln::start(3, IN_PAIRS).await;
    let values = (0..16).map(|row| if row == 11 { CRACKED } else { 1.0 }).collect();
    let fault = echo(fixture, "slow", values).await.unwrap_err();
    assert!(fault.message.ends_with("row 11 is cracked"), "{fault:?}");
}

#[tokio::test]
async fn a_panic_in_a_borrowed_session_costs_only_its_request() {
    let (kiln, fixture) = Kiln::start(3, IN_PAIRS).await;
    let opened = || kiln.shared.state.lock().unwrap().opened;
    let before = opened();
    let mut request = JoinSet::new();
    request.spawn(echo(Arc::clone(&fixture), "slow", vec![JAMMED; 16]));
    kiln.until_run_by(Runner::Borrowed).await;
    kiln.release(JAMMED);
    assert_eq!(request.join_next().await.unwrap().unwrap().unwrap_err().code, FaultCode::Internal);

    // Both sessions are replaced: the lent one when its worker next has a request.
    let mut rounds = 0..10;
    eventually("both replacements", async || {
        let mut load = JoinSet::new();
        (0..4).for_each(|_| drop(load.spawn(echo(Arc::clone(&fixture), "slow", vec![1.0]))));
        assert!(load.join_all().await.iter().all(Result::is_ok));
        rounds.next().is_none() && before + 2 <= opened()
    })
    .await;
    assert_eq!(opened(), before + 2);
}
