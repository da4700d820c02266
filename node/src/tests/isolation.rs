//! Tests of isolated sessions with real models. This test binary is also the child process.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use bytes::Bytes;
use lineside_node_runtime::backend::{Backend, OnnxRuntime, Options, RunError, Session};
use lineside_testing::eventually;
use lineside_wire::{Datatype, Isolation as WireIsolation, Tensor};
use tempfile::TempDir;

use super::onnx::{library, models};
use crate::{
    IsolationConfig, isolated,
    isolation::Isolation,
    thread_guard::{ThreadGuard, ThreadsEnded},
};

/// Makes this test binary the process of a session.
const CHILD: &str = "LINESIDE_TEST_ISOLATED";

/// Not a real test: the entry point of the child process that the other tests spawn.
#[test]
#[ignore = "a child process of other tests"]
fn the_other_side() {
    assert!(std::env::var_os(CHILD).is_some(), "only its parent test can start it");
    isolated().unwrap();
}

/// An engine that isolates, and its record.
struct Bench {
    home: TempDir,
    engine: Arc<Isolation>,
    _alive: ThreadGuard,
}

impl Bench {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let this = std::env::current_exe().unwrap().into_os_string();
        let name = "tests::isolation::the_other_side";
        let rest = ["--ignored", "--exact", name, "--nocapture", "--test-threads=1"].map(OsString::from);
        let config = IsolationConfig {
            program: PathBuf::from("/usr/bin/env"),
            arguments: [OsString::from(format!("{CHILD}=1")), this].into_iter().chain(rest).collect(),
            record: home.path().join("runs"),
        };
        let engine = Arc::new(OnnxRuntime::load(&library()).unwrap());
        let (alive, _) = ThreadsEnded::pair();
        let engine = Isolation::start(
            config,
            engine,
            (library(), Some(home.path().join("cache"))),
            Box::new(|| {}),
            alive.clone(),
        )
        .unwrap();
        Self { home, engine, _alive: alive }
    }

    /// Simulates another node's report that the model was running when it crashed.
    fn suspect(&self, model: &str) {
        self.engine.apply_reports(&[(sha256(model), WireIsolation::default())]);
    }

    fn open(&self, model: &str) -> Box<dyn Session> {
        self.open_several(model, 1).remove(0)
    }

    fn open_several(&self, model: &str, sessions: usize) -> Vec<Box<dyn Session>> {
        let options = Options { sha256: sha256(model), sessions, ..Options::default() };
        self.engine.open(&models().join(model).join("1/model.onnx"), &options).unwrap().sessions
    }

    /// Counts the sessions in this process.
    fn here(&self) -> usize {
        let record = fs::read(self.home.path().join("runs")).unwrap();
        record.chunks(512).filter(|slot| slot[0] == 1).count()
    }
}

/// Stands for the hash of the model's file.
fn sha256(model: &str) -> String {
    let digits: String = model.bytes().map(|byte| format!("{byte:02x}")).collect();
    format!("{digits:0<64}")
}

fn whole(name: &str, values: &[i64]) -> Tensor {
    let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
    Tensor::new(name, Datatype::Int64, vec![values.len() as u64], bytes.into()).unwrap()
}

fn floats(name: &str, values: &[f32]) -> Tensor {
    let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
    Tensor::new(name, Datatype::Fp32, vec![values.len() as u64], bytes.into()).unwrap()
}

#[tokio::test]
async fn sessions_move_while_they_serve_and_their_answers_stay_the_same() {
    // A single session loads the file directly, whereas several share an optimised copy.
    for count in [1, 3] {
        let bench = Bench::new();
        let mut sessions = bench.open_several("test/mlp", count);
        let name = sessions[0].signature().inputs[0].name.clone();
        let pixels: Vec<u8> = (0..784 * 3_u16).flat_map(|at| f32::from(at).sin().to_le_bytes()).collect();
        let picture = [Tensor::new(name, Datatype::Fp32, vec![3, 784], Bytes::from(pixels)).unwrap()];
        let before = sessions[0].run(&picture, &[0, 0]).unwrap();
        assert_eq!((before.len(), bench.here()), (2, count));
        let mut are_the_same = || {
            for session in &mut sessions {
                assert_eq!(session.run(&picture, &[0, 0]).unwrap(), before);
            }
        };

        bench.suspect("test/mlp");
        eventually("the sessions have moved", async || bench.here() == 0).await;
        are_the_same();
        bench.engine.apply_reports(&[]);
        eventually("they are back", async || bench.here() == count).await;
        are_the_same();
    }
}

#[test]
fn an_input_that_ends_its_process_is_told_and_the_next_one_is_answered() {
    let bench = Bench::new();
    bench.suspect("test/divide");
    let mut session = bench.open("test/divide");
    assert_eq!(bench.here(), 0);
    for _ in 0..2 {
        let deadly = [whole("a", &[1, i64::MIN]), whole("b", &[1, -1])];
        assert_eq!(session.run(&deadly, &[0]), Err(RunError::Killed("signal 8, SIGFPE".to_owned())));
        let good = [whole("a", &[7, -9]), whole("b", &[2, 4])];
        assert_eq!(session.run(&good, &[0]), Ok(vec![whole("quotient", &[3, -2])]));
    }
    // The isolation is permanent, whatever other nodes report.
    bench.engine.apply_reports(&[]);
    drop(session);
    bench.open("test/divide");
    assert_eq!(bench.here(), 0);
}

#[test]
fn a_run_in_another_process_is_stopped_like_any_other() {
    let bench = Bench::new();
    bench.suspect("test/add-hangs");
    let mut session = bench.open("test/add-hangs");
    let stopper = session.stopper();
    // The stop may arrive before or during the run.
    let stops = thread::spawn(move || stopper.stop());
    assert_eq!(session.run(&[floats("a", &[3.0]), floats("b", &[4.0])], &[0]), Err(RunError::Stopped));
    stops.join().unwrap();
    session.stopper().reset();
    let response = session.run(&[floats("a", &[0.25]), floats("b", &[0.5])], &[0]);
    assert_eq!(response, Ok(vec![floats("sum", &[0.75])]));
}

#[test]
fn a_model_that_does_not_open_there_says_why() {
    let bench = Bench::new();
    let options = Options { sha256: sha256("x"), ..Options::default() };
    bench.suspect("x");
    let refused = bench.engine.open(Path::new("/no/such.onnx"), &options).err().unwrap().to_string();
    assert!(refused.contains("/no/such.onnx") && !refused.contains("process"), "{refused}");
}
