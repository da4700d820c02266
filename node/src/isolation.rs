//! Crash isolation: runs each session of a suspect model in its own process.
//!
//! ONNX Runtime crashes on some inputs, such as an integer division of the minimum value by -1, and takes down
//! everything else in the process. No check of the model or the input can predict that, so it is detected afterwards:
//!
//! ```text
//!   runs are recorded ──> crash ──> the next process suspects what ran ──> isolated on every node for an hour
//!   record                          verdicts                               └─ crashes in isolation ──> permanently
//! ```
//!
//! An isolated session is a child process that loads the model as the node would, and exchanges tensors over a socket.
//! Its outputs are bit-identical. Everything else (queue, batching, tasks, state, limits) stays in the node, which
//! swaps a worker's session while it serves. For an unsuspected model, the overhead is two one-byte writes per run.
//!
//! [`Isolation`] wraps the node's [`Backend`], so no other code knows where a model runs.

mod child;
mod movable;
mod process;
mod record;
mod verdicts;
mod wire;

use std::{
    ffi::OsString,
    io,
    num::NonZeroUsize,
    os::{fd::AsFd as _, unix::net::UnixStream},
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use lineside_node_repository::{
    Signature,
    scan::{GraphAnalysis, ScanError, ScannedModel},
    settings::ModelLimits,
};
use lineside_node_runtime::backend::{
    Backend, OpenError, OpenedSessions, Options, RunError, STACK_BYTES, Session, Stopper,
    providers::{is_device, shares_cores},
};
use lineside_wire::{Isolation as WireIsolation, ModelInfo, ModelState, Tensor};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use self::{
    movable::{Exchange, MovableSession},
    process::{Launch, ProcessSession},
    record::{Finding, FindingKind, Record, Slot},
    verdicts::{SUSPECT_FOR, Verdicts},
    wire::{OpenRequest, OpenedModel},
};
use crate::{statistics::now_ms, thread_guard::ThreadGuard};

/// Delay before retrying a failed move of a model between processes.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// How isolated processes are started, and where runs are recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsolationConfig {
    /// The program that runs [`isolated`]: usually this one.
    pub program: PathBuf,
    /// The program's arguments.
    pub arguments: Vec<OsString>,
    /// The file that records the runs in progress, for the next start after a crash.
    pub record: PathBuf,
}

/// A backend that runs suspect models in isolated processes.
pub(crate) struct Isolation {
    this: Weak<Self>,
    engine: Arc<dyn Backend>,
    config: IsolationConfig,
    library: PathBuf,
    /// The directory of the file through which the processes of one version share its weights in memory.
    cache: Option<PathBuf>,
    /// `None` if the record file cannot be opened.
    record: Option<Arc<Record>>,
    state: Mutex<State>,
    /// Wakes the thread that moves models between processes.
    wake: Sender<()>,
    /// Called when the isolation status in the model list changes.
    changed: Box<dyn Fn() + Send + Sync>,
}

#[derive(Default)]
struct State {
    verdicts: Verdicts,
    loads: Vec<Arc<Load>>,
}

/// Sessions that were opened together.
struct Load {
    model: PathBuf,
    options: Options,
    is_isolated: AtomicBool,
    sessions: Vec<Weak<Exchange>>,
}

impl Isolation {
    /// Reads the previous process's record, and starts the thread that moves models between processes.
    pub(crate) fn start(
        config: IsolationConfig,
        engine: Arc<dyn Backend>,
        (library, cache): (PathBuf, Option<PathBuf>),
        changed: Box<dyn Fn() + Send + Sync>,
        alive: ThreadGuard,
    ) -> io::Result<Arc<Self>> {
        let (record, findings) = match Record::open(&config.record, now_ms()) {
            Ok((record, findings)) => (Some(record), findings),
            Err(error) => {
                let path = config.record.display();
                warn!(%path, %error, "runs cannot be recorded: a model that crashes this process will not be identified");
                (None, Default::default())
            }
        };
        let mut verdicts = Verdicts::default();
        findings.iter().for_each(|finding| apply_finding(&mut verdicts, finding));
        // Wake-ups coalesce: the thread checks all models.
        let (wake, woken) = bounded(1);
        let state = Mutex::new(State { verdicts, loads: Vec::new() });
        let isolation = Arc::new_cyclic(|this| {
            let this = Weak::clone(this);
            Self { this, engine, config, library, cache, record, state, wake, changed }
        });
        let of = Arc::downgrade(&isolation);
        let run = move || {
            reconcile_loop(&of, &woken);
            drop(alive);
        };
        thread::Builder::new().name("lineside-isolation".to_owned()).stack_size(STACK_BYTES).spawn(run)?;
        Ok(isolation)
    }

    /// Applies the other nodes' current isolation reports, keyed by model hash.
    pub(crate) fn apply_reports(&self, reports: &[(String, WireIsolation)]) {
        let killers = self.state.lock().verdicts.apply_reports(reports, Instant::now());
        for sha256 in &killers {
            let exit_reason = self.of(sha256).and_then(|status| status.killed_by).unwrap_or_default();
            self.persist(sha256, Path::new(""), exit_reason);
        }
        if !killers.is_empty() {
            (self.changed)();
        }
        self.wake();
    }

    /// Adds the isolation status to a ready version's `info`, if it is isolated.
    pub(crate) fn describe(&self, info: &mut ModelInfo) {
        let engine = info.engine.as_deref_mut().filter(|_| info.state == ModelState::Ready);
        let Some((engine, status)) =
            engine.and_then(|engine| self.of(&engine.sha256).map(|status| (engine, status)))
        else {
            return;
        };
        let description = isolation_reason(&status);
        // Also in `reason`, which lists show.
        info.reason = Some(
            info.reason
                .take()
                .map_or_else(|| description.clone(), |reason| format!("{description}; {reason}")),
        );
        engine.isolation = Some(status);
    }

    fn of(&self, sha256: &str) -> Option<WireIsolation> {
        self.state.lock().verdicts.of(sha256, Instant::now())
    }

    /// Records that an input crashed a model's isolated process.
    fn killed(&self, sha256: &str, model: &Path, end: &str) {
        if self.state.lock().verdicts.convict(sha256, end) {
            self.persist(sha256, model, end.to_owned());
            (self.changed)();
        }
    }

    fn persist(&self, sha256: &str, model: &Path, end: String) {
        let finding = Finding {
            sha256: sha256.to_owned(),
            file: model.display().to_string(),
            kind: FindingKind::Killer { end },
        };
        if let Some(Err(error)) = self.record.as_ref().map(|record| record.persist(&finding)) {
            warn!(%error, "the next start will not know that this model is isolated");
        }
    }

    fn wake(&self) {
        // If the channel is full, a wake-up is already pending.
        let _ = self.wake.try_send(());
    }

    /// Moves models into or out of isolation as the verdicts require, and returns when to check again.
    fn reconcile(&self) -> Option<Instant> {
        let now = Instant::now();
        let (moves, next) = {
            let State { verdicts, loads } = &mut *self.state.lock();
            loads.retain(|load| load.sessions.iter().any(|session| session.strong_count() > 0));
            let needs_isolation = |load: &Load| verdicts.of(&load.options.sha256, now).is_some();
            let is_misplaced =
                |load: &&Arc<Load>| load.is_isolated.load(Ordering::Relaxed) != needs_isolation(load);
            let moves: Vec<_> = loads.iter().filter(is_misplaced).cloned().collect();
            (moves, verdicts.next_end(now))
        };
        let mut retry = None;
        for load in &moves {
            let isolate = !load.is_isolated.load(Ordering::Relaxed);
            let model = load.model.display();
            match self.relocate(load, isolate) {
                Ok(()) if isolate => info!(%model, "model moved to an isolated process"),
                Ok(()) => info!(%model, "model moved back to the node's process"),
                Err(error) => {
                    warn!(%model, %error, isolate, "cannot move the model to another process yet");
                    retry = Some(now + RETRY_AFTER);
                }
            }
        }
        if !moves.is_empty() {
            (self.changed)();
        }
        [next, retry].into_iter().flatten().min()
    }

    fn relocate(&self, load: &Load, isolate: bool) -> Result<(), OpenError> {
        let begun = load.options.begin();
        let opened = self.open_at(isolate, &load.model, &load.options)?;
        load.options.confirm(begun.as_ref())?;
        for (session, next) in load.sessions.iter().zip(opened.sessions) {
            // A session may have been dropped: it was replaced after a panic, or was a wide session without benefit.
            if let Some(session) = session.upgrade() {
                session.replace(next);
            }
        }
        load.is_isolated.store(isolate, Ordering::Relaxed);
        Ok(())
    }

    fn open_at(&self, isolate: bool, model: &Path, options: &Options) -> Result<OpenedSessions, OpenError> {
        if isolate {
            return self.open_isolated(model, options);
        }
        let opened = self.engine.open(model, options)?;
        let note = |session| -> Box<dyn Session> {
            let slot = self.record.as_ref().and_then(|record| record.session(&options.sha256, model).ok());
            match slot {
                Some(slot) => Box::new(RecordedSession { session, slot }),
                None => session,
            }
        };
        Ok(OpenedSessions { sessions: opened.sessions.into_iter().map(note).collect(), ..opened })
    }

    fn open_isolated(&self, model: &Path, options: &Options) -> Result<OpenedSessions, OpenError> {
        let of = Weak::clone(&self.this);
        let of_model = model.to_owned();
        let sha256 = options.sha256.clone();
        let killed = move |end: &str| {
            if let Some(isolation) = of.upgrade() {
                isolation.killed(&sha256, &of_model, end);
            }
        };
        let IsolationConfig { program, arguments, .. } = self.config.clone();
        let request = OpenRequest::new(&self.library, model, options, self.cache.as_deref());
        let options = Options { cache: self.cache.clone(), ..options.clone() };
        let launch = |request| {
            let (program, arguments) = (program.clone(), arguments.clone());
            Arc::new(Launch {
                program,
                arguments,
                request,
                options: options.clone(),
                killed: Box::new(killed.clone()),
            })
        };
        let narrow = launch(request.clone());
        let start = |launch: &Arc<Launch>| {
            ProcessSession::start(Arc::clone(launch))
                .map_err(|error| OpenError::Isolated(format!("cannot start an isolated process: {error}")))
        };
        // The first process creates the file that all of them map. The others then load concurrently.
        let mut first = start(&narrow)?;
        let OpenedModel { provider, precision, warnings, .. } =
            first.opened().map_err(|error| OpenError::Isolated(error.to_string()))?;
        let mut sessions: Vec<Box<dyn Session>> = vec![Box::new(first)];
        let count = if options.one_on_device && is_device(&provider) { 1 } else { options.sessions };
        let wide = options
            .wide_threads
            .filter(|_| shares_cores(&provider, &options.execution))
            .map(|threads| launch(OpenRequest { threads, ..request }));
        let others: Vec<_> = (1..count).map(|_| &narrow).chain(&wide).map(start).collect::<Result<_, _>>()?;
        for mut session in others {
            session.opened().map_err(|error| OpenError::Isolated(error.to_string()))?;
            sessions.push(Box::new(session));
        }
        Ok(OpenedSessions { sessions, provider, precision, warnings })
    }
}

impl Backend for Isolation {
    fn scan(&self, model: &Path, limits: &ModelLimits) -> Result<ScannedModel, ScanError> {
        self.engine.scan(model, limits)
    }

    fn analyze(
        &self,
        model: &Path,
        limits: &ModelLimits,
    ) -> Result<(ScannedModel, GraphAnalysis), ScanError> {
        self.engine.analyze(model, limits)
    }

    fn open(&self, model: &Path, options: &Options) -> Result<OpenedSessions, OpenError> {
        let isolate = self.of(&options.sha256).is_some();
        let opened = self.open_at(isolate, model, options)?;
        let mut sessions = Vec::new();
        let mut exchanges = Vec::new();
        for session in opened.sessions {
            let (session, exchange) = MovableSession::new(session);
            sessions.push(Box::new(session) as Box<dyn Session>);
            exchanges.push(Arc::downgrade(&exchange));
        }
        let load = Load {
            model: model.to_owned(),
            options: options.clone(),
            is_isolated: AtomicBool::new(isolate),
            sessions: exchanges,
        };
        self.state.lock().loads.push(Arc::new(load));
        // The verdict may have changed while the model was being opened.
        self.wake();
        Ok(OpenedSessions { sessions, ..opened })
    }

    fn library(&self) -> String {
        self.engine.library()
    }

    fn physical_cores(&self) -> NonZeroUsize {
        self.engine.physical_cores()
    }

    fn warms_up(&self) -> bool {
        self.engine.warms_up()
    }
}

/// A session in the node's process, whose runs are recorded in case of a crash.
struct RecordedSession {
    session: Box<dyn Session>,
    slot: Slot,
}

impl Session for RecordedSession {
    fn signature(&self) -> &Signature {
        self.session.signature()
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        self.session.stopper()
    }

    fn run(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        self.slot.set_running(true);
        let ran = self.session.run(inputs, wanted);
        self.slot.set_running(false);
        ran
    }
}

/// Reconciles after every change, until the node shuts down.
fn reconcile_loop(isolation: &Weak<Isolation>, woken: &Receiver<()>) {
    loop {
        // The strong reference is not held while waiting.
        let Some(next) = isolation.upgrade().map(|isolation| isolation.reconcile()) else { return };
        let woken = match next {
            Some(next) => woken.recv_deadline(next.into_std()),
            None => woken.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        if woken == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

/// Applies a finding from the previous process's record.
fn apply_finding(verdicts: &mut Verdicts, finding: &Finding) {
    let Finding { sha256, file, kind } = finding;
    match kind {
        FindingKind::Suspect { since_ms, is_new } => {
            if *is_new {
                warn!(
                    model = file,
                    "it ran when this node's process died: it runs in a process of its own for an hour"
                );
            }
            let passed = Duration::from_millis(now_ms().saturating_sub(*since_ms));
            verdicts.suspect(sha256, Instant::now() + SUSPECT_FOR.saturating_sub(passed));
        }
        FindingKind::Killer { end } => {
            verdicts.convict(sha256, end);
        }
    }
}

/// Formats the reason for an isolation, for the model list.
fn isolation_reason(status: &WireIsolation) -> String {
    match &status.killed_by {
        Some(end) => format!(
            "an input crashed its process ({end}): it runs in a process of its own, which is restarted each \
             time"
        ),
        None => {
            let whose = if status.is_hearsay { "another" } else { "this" };
            format!("it ran when {whose} node's process died: it runs in a process of its own for an hour")
        }
    }
}

/// The entry point of an isolated process. Serves the parent node over the socket on standard input, until that closes.
///
/// # Errors
/// Standard input is not a socket to a node.
pub fn isolated() -> io::Result<()> {
    child::serve(UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?))
}
