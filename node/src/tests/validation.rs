//! Tests of validation runs. The child process is either a shell script or this test binary.

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use lineside_node_repository::{Files, scan::ScannedModel, settings::Source};
use lineside_node_runtime::validation::{ValidationConfig, ValidationResult, ValidationTarget, validate};
use lineside_testing::PATIENCE;
use lineside_wire::{FaultCode, ModelState};
use tempfile::TempDir;

use super::{
    graph::{BOOL, FLOAT, INT64, Network, Type, message, model, number, text, value},
    onnx::{library, models},
    test_node::{Request, TestNode, config},
};
use crate::validation::child;
use crate::{Node, NodeConfig};

/// Makes this test binary act as the validation child.
const CHILD: &str = "LINESIDE_TEST_TRIAL";

const GIB: u64 = 1 << 30;

/// Not a real test: the entry point of the child process that the other tests spawn.
#[test]
#[ignore = "a child process of other tests"]
fn the_other_side() {
    assert!(std::env::var_os(CHILD).is_some(), "only its parent test can start it");
    child(io::stdin(), io::stdout()).unwrap();
}

/// A real child.
fn real(time_max: Duration, memory_max: u64) -> ValidationConfig {
    let this = std::env::current_exe().unwrap().into_os_string();
    let name = "tests::validation::the_other_side";
    let rest = ["--ignored", "--exact", name, "--nocapture", "--test-threads=1"].map(OsString::from);
    let arguments = [OsString::from(format!("{CHILD}=1")), this].into_iter().chain(rest).collect();
    ValidationConfig { program: PathBuf::from("/usr/bin/env"), arguments, time_max, memory_max }
}

/// A child that runs a shell script.
fn shell(script: &str, time_max: Duration) -> ValidationConfig {
    let arguments = ["-c", script].map(OsString::from).to_vec();
    ValidationConfig { program: PathBuf::from("/bin/sh"), arguments, time_max, memory_max: GIB }
}

/// A script that reads its request and reports success.
fn good(memory_bytes: u64) -> String {
    let tried =
        serde_json::to_string(&ValidationResult { memory_bytes, ..ValidationResult::default() }).unwrap();
    format!("cat > /dev/null; echo a greeting; echo '{{\"Good\":{tried}}}'")
}

struct Bench {
    home: TempDir,
    files: Files,
    scanned: ScannedModel,
}

impl Bench {
    fn with(model: &[u8]) -> Self {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("x.onnx");
        fs::write(&path, model).unwrap();
        let scanned = ScannedModel { sha256: "5".repeat(64), ..ScannedModel::default() };
        let repository = home.path().to_owned();
        Self {
            home,
            files: Files { repository, model: path, settings: "x.toml".into(), checked: None },
            scanned,
        }
    }

    fn run_validation(
        &self,
        config: &ValidationConfig,
        library_name: &str,
        kept: Option<&Path>,
    ) -> Result<ValidationResult, String> {
        let library = if config.program.ends_with("env") { library() } else { PathBuf::new() };
        let (_, settings) =
            Source::read(self.home.path(), &self.files.settings, &[]).map_err(|error| error.to_string())?;
        let subject = ValidationTarget {
            handover: None,
            settings: &settings,
            library: &library,
            library_name,
            repository: self.home.path(),
            files: &self.files,
            scanned: &self.scanned,
            kept,
        };
        validate(config, &subject).map_err(|error| error.to_string())
    }

    fn refused(&self, config: &ValidationConfig) -> String {
        self.run_validation(config, "lib 1", Some(self.home.path())).expect_err("no finding").to_string()
    }
}

#[test]
fn a_finding_is_kept_for_the_next_start_and_for_nothing_else() {
    let bench = Bench::with(b"");
    let kept = Some(bench.home.path());
    let first = bench.run_validation(&shell(&good(7), PATIENCE), "lib 1", kept).unwrap();
    assert_eq!(first.memory_bytes, 7);
    let other = shell(&good(8), PATIENCE);
    assert_eq!(bench.run_validation(&other, "lib 1", kept).unwrap(), first);
    assert_eq!(bench.run_validation(&other, "lib 1", None).unwrap().memory_bytes, 8);
    assert_eq!(bench.run_validation(&other, "lib 2", kept).unwrap().memory_bytes, 8);

    // Only settings that affect the result invalidate the cache.
    fs::write(bench.home.path().join("x.toml"), "[batching]\nmode = \"off\"\n").unwrap();
    assert_eq!(bench.run_validation(&other, "lib 1", kept).unwrap().memory_bytes, 8);
    fs::write(bench.home.path().join("x.toml"), "[queue]\nmax = 5\n").unwrap();
    assert_eq!(bench.run_validation(&other, "lib 1", kept).unwrap(), first);

    let files: Vec<_> = fs::read_dir(bench.home.path().join("trials")).unwrap().collect();
    assert_eq!(files.len(), 3);
    for file in files {
        fs::write(file.unwrap().path(), "damaged").unwrap();
    }
    assert_eq!(bench.run_validation(&other, "lib 1", kept).unwrap().memory_bytes, 8);
}

#[test]
fn every_way_to_die_is_told_with_a_remedy_and_not_kept() {
    let bench = Bench::with(b"");
    let abort = "cat > /dev/null; echo 'terminate called' >&2; kill -ABRT $$";
    let reason = bench.refused(&shell(abort, PATIENCE));
    assert!(reason.contains("(signal 6, SIGABRT): terminate called"), "{reason}");
    assert!(reason.contains("node.trial = false"), "{reason}");
    let memory = bench.refused(&shell("echo 'std::bad_alloc' >&2; kill -ABRT $$", PATIENCE));
    assert!(memory.contains("node.trial_memory_max"), "{memory}");
    let short = Duration::from_millis(100);
    let endless = bench.refused(&shell("sleep 1000", short));
    assert!(
        endless.contains("did not finish within 100ms") && endless.contains("node.trial_time_max"),
        "{endless}"
    );
    let code = bench.refused(&shell("echo no such command >&2; exit 2", PATIENCE));
    assert!(code.contains("code 2 and without a result: no such command"), "{code}");
    let mute = bench.refused(&shell("exit 0", PATIENCE));
    assert!(mute.contains("without a result"), "{mute}");
    let bad = bench.refused(&shell("cat > /dev/null; echo '{\"Bad\":\"opset 99\"}'", PATIENCE));
    assert_eq!(bad, "opset 99");
    // Endless output, which the parent must not buffer.
    let chatty = bench.refused(&shell("yes; ", Duration::from_millis(300)));
    assert!(chatty.contains("did not finish"), "{chatty}");
    let absent = ValidationConfig { program: "/no/such/program".into(), ..shell("", PATIENCE) };
    let absent = bench.refused(&absent);
    assert!(
        absent.contains("/no/such/program cannot be started") && absent.contains("node.trial"),
        "{absent}"
    );
    assert!(!bench.home.path().join("trials").exists());
}

#[test]
fn a_real_child_tries_a_real_model() {
    let add = fs::read(models().join("repository/add/1/model.onnx")).unwrap();
    let bench = Bench::with(&add);
    let tried = bench.run_validation(&real(PATIENCE, 8 * GIB), "lib 1", None).unwrap();
    assert!(0 < tried.memory_bytes && tried.memory_bytes < GIB, "{tried:?}");
    // The minimum of `node.trial_memory_max`.
    bench.run_validation(&real(PATIENCE, GIB / 4), "lib 1", None).unwrap();
    // A hard limit below that of the validation run, as from systemd's LimitDATA, cannot be raised.
    let mut limited = real(PATIENCE, 64 * GIB);
    limited
        .arguments
        .splice(..0, ["sh", "-c", "ulimit -d 8388608 && exec env \"$@\"", "sh"].map(OsString::from));
    bench.run_validation(&limited, "lib 1", None).unwrap();
    let broken = Bench::with(b"This is not a model.");
    let reason = broken.refused(&real(PATIENCE, 8 * GIB));
    assert!(reason.starts_with("not an ONNX model"), "{reason}");
}

/// A model that allocates 32 GiB at load. The size is computed by a multiplication rather than stated in the file.
fn hungry() -> Vec<u8> {
    let factor = |name: &str, value: i64| {
        let fields = [number(1, 1), number(2, INT64), text(8, name), message(9, &value.to_le_bytes())];
        message(5, &fields.concat())
    };
    let node = |operator: &str, inputs: &[&str], output: &str| {
        let inputs: Vec<u8> = inputs.iter().flat_map(|input| text(1, input)).collect();
        message(1, &[inputs, text(2, output), text(4, operator)].concat())
    };
    model(&[
        node("Mul", &["a", "b"], "n"),
        node("ConstantOfShape", &["n"], "y"),
        factor("a", 1 << 20),
        factor("b", 1 << 13),
        message(12, &value("y", &Type::Any(FLOAT))),
    ])
}

#[test]
fn a_real_model_kills_a_real_child_and_nobody_else() {
    // Makes ONNX Runtime 1.32 abort: a GatherND whose batch_dims is negative.
    let model = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/seeds/model/aborts.onnx");
    let bench = Bench::with(&fs::read(model).unwrap());
    let reason = bench.refused(&real(PATIENCE, 8 * GIB));
    assert!(reason.starts_with("the model crashed its validation run (signal 6, SIGABRT)"), "{reason}");
}

#[test]
fn the_limit_on_memory_holds_what_a_warm_up_takes() {
    // A column and a row of the warm-up's shapes broadcast to 128 MiB.
    let network = Network {
        nodes: &[("Add", "", &["x", "w"], &["y"])],
        inputs: &[("x", Type::Dims(FLOAT, &[-1, 1])), ("w", Type::Dims(FLOAT, &[1, -1]))],
        outputs: &[("y", Type::Dims(FLOAT, &[-1, -1]))],
        ..Network::default()
    };
    let bench = Bench::with(&network.to_bytes());
    let settings = "[batching]\nmode = \"off\"\n[warmup]\nshape = { x = [8192, 1], w = [1, 4096] }\n";
    fs::write(bench.home.path().join("x.toml"), settings).unwrap();
    bench.run_validation(&real(PATIENCE, GIB), "lib 1", None).unwrap();
    let reason = bench.refused(&real(PATIENCE, GIB / 8));
    assert!(reason.contains("a validation run may take 128 MiB: raise node.trial_memory_max"), "{reason}");
}

#[test]
fn a_model_that_takes_all_memory_takes_its_trials_alone() {
    let bench = Bench::with(&hungry());
    let reason = bench.refused(&real(PATIENCE, 4 * GIB));
    assert!(reason.contains("a validation run may take 4096 MiB: raise node.trial_memory_max"), "{reason}");
}

/// A model that loops practically for ever.
fn endless() -> Vec<u8> {
    let scalar =
        |field: u8, name: &str, element: u64| message(field, &value(name, &Type::Dims(element, &[])));
    let any = |field: u8, name: &str| message(field, &value(name, &Type::Any(FLOAT)));
    let copy = |from: &str, to: &str| message(1, &[text(1, from), text(2, to), text(4, "Identity")].concat());
    let body = [
        text(2, "body"),
        copy("going", "goes_on"),
        copy("seen", "sees"),
        scalar(11, "round", INT64),
        scalar(11, "going", BOOL),
        any(11, "seen"),
        scalar(12, "goes_on", BOOL),
        any(12, "sees"),
    ];
    let body = message(5, &[text(1, "body"), number(20, 5), message(6, &body.concat())].concat());
    let node = [text(1, "rounds"), text(1, ""), text(1, "x"), text(2, "y"), text(4, "Loop"), body];
    let rounds = [number(2, INT64), text(8, "rounds"), message(9, &i64::MAX.to_le_bytes())];
    model(&[
        message(1, &node.concat()),
        message(5, &rounds.concat()),
        message(11, &value("x", &Type::Row(FLOAT))),
        message(12, &value("y", &Type::Any(FLOAT))),
    ])
}

#[test]
fn a_model_that_never_ends_takes_its_trials_time_alone() {
    let bench = Bench::with(&endless());
    let reason = bench.refused(&real(Duration::from_secs(2), 8 * GIB));
    assert!(
        reason.contains("did not finish within 2s") && reason.contains("node.trial_time_max"),
        "{reason}"
    );
}

#[tokio::test]
async fn a_model_that_aborts_at_load_leaves_the_node_serving() {
    let home = tempfile::tempdir().unwrap();
    let copies = Network { nodes: &[("Identity", "", &["x"], &["y"])], ..Network::default() };
    for name in ["good.onnx", "bad.onnx"] {
        fs::write(home.path().join(name), copies.to_bytes()).unwrap();
    }
    let script = format!("case $(cat) in *bad.onnx*) kill -ABRT $$ ;; esac; true | ({})", good(7));
    let trial = Some(shell(&script, PATIENCE));
    let config = NodeConfig { library: library(), trial, ..config(home.path(), 1, 9) };
    let fixture = TestNode::around(|id| Node::start(config, id).unwrap());
    fixture.ready().await;

    let bad = fixture.state("bad", 1);
    assert_eq!(bad.state, ModelState::Unavailable);
    assert!(
        bad.reason.is_some_and(|reason| reason.contains("crashed its validation run (signal 6, SIGABRT)"))
    );
    assert_eq!(fixture.load("bad").await.unwrap_err().code, FaultCode::ModelRejected);
    let response = fixture.send(Request::of("good").floats("x", &[2], &[1.0, 2.0])).await.unwrap();
    assert_eq!(response.floats("y"), [1.0, 2.0]);
}
