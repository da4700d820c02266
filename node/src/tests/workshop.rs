//! A mock engine. A model file names its behaviour: `echo`, `hold`, `fail`, `panic`, `hold to open` or `panic to open`.
//! Anything else fails to load.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use lineside_node_repository::{
    Signature,
    scan::{ScanError, ScannedModel},
    settings::ModelLimits,
};
use lineside_node_runtime::backend::{
    Backend, OpenError, OpenedSessions, Options, RunError, Session, Stopper,
};
use lineside_wire::{Datatype, Tensor, TensorSpec};
use tempfile::TempDir;

/// The engine, and the directory of its models.
pub(super) struct Workshop {
    home: TempDir,
    shared: Arc<Shared>,
}

/// The state that the test shares with the engine and its sessions.
#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The number of started runs.
    begun: usize,
    /// The first input byte of each run.
    order: Vec<u8>,
    /// The number of held opens that have started. `opened` counts all finished opens.
    opening: usize,
    opened: usize,
    /// How many held operations may continue.
    permits: usize,
    fails_next_open: bool,
}

impl Shared {
    /// Blocks until a permit is available. Returns `false` if the run is stopped first.
    fn hold(&self, stopper: Option<&MockStopper>, count: impl FnOnce(&mut State)) -> bool {
        let mut state = self.state.lock().unwrap();
        count(&mut state);
        let stopped = || stopper.is_some_and(|stopper| stopper.on.load(Ordering::Acquire));
        let mut state = self.changed.wait_while(state, |state| state.permits == 0 && !stopped()).unwrap();
        if stopped() {
            return false;
        }
        state.permits -= 1;
        true
    }
}

impl Workshop {
    pub(super) fn with(models: &[(&str, &str)]) -> Self {
        let workshop = Self { home: tempfile::tempdir().unwrap(), shared: Arc::default() };
        models.iter().for_each(|(path, behaviour)| workshop.put(path, behaviour));
        workshop
    }

    pub(super) fn put(&self, path: &str, behaviour: &str) {
        let path = self.home.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, behaviour).unwrap();
    }

    pub(super) fn models(&self) -> PathBuf {
        self.home.path().to_owned()
    }

    pub(super) fn engine(&self) -> Arc<dyn Backend> {
        Arc::new(MockBackend(Arc::clone(&self.shared)))
    }

    /// Returns whether all engines and sessions have been dropped.
    pub(super) fn is_released(&self) -> bool {
        Arc::strong_count(&self.shared) == 1
    }

    /// Lets `count` held operations continue.
    pub(super) fn release(&self, count: usize) {
        self.shared.state.lock().unwrap().permits += count;
        self.shared.changed.notify_all();
    }

    /// Revokes the unused permits.
    pub(super) fn revoke_permits(&self) {
        self.shared.state.lock().unwrap().permits = 0;
    }

    pub(super) fn fail_next_open(&self) {
        self.shared.state.lock().unwrap().fails_next_open = true;
    }

    pub(super) fn begun(&self) -> usize {
        self.shared.state.lock().unwrap().begun
    }

    pub(super) fn order(&self) -> Vec<u8> {
        self.shared.state.lock().unwrap().order.clone()
    }

    pub(super) fn opened(&self) -> usize {
        self.shared.state.lock().unwrap().opened
    }

    pub(super) fn opening(&self) -> usize {
        self.shared.state.lock().unwrap().opening
    }
}

struct MockBackend(Arc<Shared>);

impl Backend for MockBackend {
    fn scan(&self, model: &Path, _limits: &ModelLimits) -> Result<ScannedModel, ScanError> {
        let bytes = fs::metadata(model).unwrap().len();
        Ok(ScannedModel { sha256: model.display().to_string(), bytes, ..ScannedModel::default() })
    }

    fn library(&self) -> String {
        "workshop 1".to_owned()
    }

    /// Disables warm-up, so that only the test's own runs are held or counted.
    fn warms_up(&self) -> bool {
        false
    }

    fn open(&self, model: &Path, options: &Options) -> Result<OpenedSessions, OpenError> {
        let sessions = (0..options.sessions).map(|_| self.open_one(model)).collect::<Result<_, _>>()?;
        Ok(OpenedSessions { sessions, provider: "cpu".to_owned(), precision: None, warnings: Vec::new() })
    }
}

impl MockBackend {
    fn open_one(&self, model: &Path) -> Result<Box<dyn Session>, OpenError> {
        if std::mem::take(&mut self.0.state.lock().unwrap().fails_next_open) {
            return Err(OpenError::MemoryMissing("none is left".to_owned()));
        }
        let behaviour = fs::read_to_string(model).unwrap();
        let spec =
            |name: &str| TensorSpec { name: name.to_owned(), datatype: Datatype::Fp32, shape: vec![-1] };
        let signature = Signature { inputs: vec![spec("x")], outputs: vec![spec("y")] };
        match behaviour.as_str() {
            "echo" | "hold" | "panic" | "fail" => {}
            "hold to open" => _ = self.0.hold(None, |state| state.opening += 1),
            "panic to open" => panic!("a defect in the engine"),
            other => return Err(OpenError::NotAModel(other.to_owned())),
        }
        self.0.state.lock().unwrap().opened += 1;
        let stopper = Arc::new(MockStopper { on: AtomicBool::new(false), shared: Arc::clone(&self.0) });
        Ok(Box::new(MockSession { behaviour, signature, stopper, shared: Arc::clone(&self.0) }))
    }
}

struct MockSession {
    behaviour: String,
    signature: Signature,
    stopper: Arc<MockStopper>,
    shared: Arc<Shared>,
}

/// A stopper for runs that end by themselves.
pub(super) struct NoopStopper;

impl Stopper for NoopStopper {
    fn stop(&self) {}

    fn reset(&self) {}
}

/// Aborts one session's held runs until it is reset.
struct MockStopper {
    on: AtomicBool,
    shared: Arc<Shared>,
}

impl MockStopper {
    fn set(&self, on: bool) {
        // Under the lock, so that a run which begins to wait sees it.
        let _state = self.shared.state.lock().unwrap();
        self.on.store(on, Ordering::Release);
        self.shared.changed.notify_all();
    }
}

impl Stopper for MockStopper {
    fn stop(&self) {
        self.set(true);
    }

    fn reset(&self) {
        self.set(false);
    }
}

impl Session for MockSession {
    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        Arc::clone(&self.stopper) as _
    }

    fn run(&mut self, inputs: &[Tensor], _wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        self.shared.state.lock().unwrap().order.extend(inputs.first().and_then(|input| input.bytes.first()));
        match self.behaviour.as_str() {
            "hold" => {
                if !self.shared.hold(Some(&self.stopper), |state| state.begun += 1) {
                    return Err(RunError::Stopped);
                }
            }
            "panic" => panic!("a defect in the engine"),
            "fail" => return Err(RunError::Failed("it always fails".to_owned())),
            _ => self.shared.state.lock().unwrap().begun += 1,
        }
        Ok(vec![Tensor { name: "y".to_owned(), ..inputs[0].clone() }])
    }
}
