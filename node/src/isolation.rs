//! Models that may end the process that runs them, each session in a process of its own.
//!
//! ONNX Runtime dies on some inputs, an integer division of the smallest number by -1 for one, and takes with it whatever
//! runs beside it. No look at a model or an input finds that before, so it is found out:
//!
//! ```text
//!   every run is noted ──> the process dies ──> the next one suspects what ran ──> it runs isolated, on every node, for an hour
//!   record                                      verdicts                    └─ an input ends its own process ──> for good
//! ```
//!
//! An isolated session is a process that loads the model as the node would, takes tensors over a socket and gives tensors back:
//! the answers are the same, bit for bit. All else (queue, joining, tasks, state, limits) stays in the node, where the session
//! behind a worker is exchanged while it serves. A model that nothing is held against costs two bytes written for each run.
//!
//! [`Isolation`] stands between the node and its [`Backend`], so nothing else knows where a model runs.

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
        Arc, Mutex, MutexGuard, PoisonError, Weak,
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
use tokio::time::Instant;
use tracing::{info, warn};

use self::{
    movable::{Exchange, MovableSession},
    process::{Launch, ProcessSession},
    record::{Finding, FindingKind, Record, Slot},
    verdicts::{SUSPECT_FOR, Verdicts},
    wire::{OpenedModel, Order},
};
use crate::{statistics::now_ms, thread_guard::ThreadGuard};

/// When a model is tried again that could not be opened where it belongs.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// How processes for single models are started, and where their runs are recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsolationConfig {
    /// The program that runs [`isolated`]: usually this one.
    pub program: PathBuf,
    /// Its arguments.
    pub arguments: Vec<OsString>,
    /// The file that tells the next start what ran.
    pub record: PathBuf,
}

/// An engine whose models run where it is safe.
pub(crate) struct Isolation {
    me: Weak<Self>,
    engine: Arc<dyn Backend>,
    config: IsolationConfig,
    library: PathBuf,
    /// Where the processes of one version find the file that holds its weights in memory once.
    cache: Option<PathBuf>,
    /// `None` where the disk has no place for it.
    record: Option<Arc<Record>>,
    state: Mutex<State>,
    /// Has the thread look where models run.
    wake: Sender<()>,
    /// Told when lists have something else to show.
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
    /// Reads what the process before has left, and begins to look after where models run.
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
        findings.iter().for_each(|finding| take(&mut verdicts, finding));
        // One is enough: the thread looks at everything.
        let (wake, woken) = bounded(1);
        let state = Mutex::new(State { verdicts, loads: Vec::new() });
        let isolation = Arc::new_cyclic(|me| {
            let me = Weak::clone(me);
            Self { me, engine, config, library, cache, record, state, wake, changed }
        });
        let of = Arc::downgrade(&isolation);
        let run = move || {
            follow(&of, &woken);
            drop(alive);
        };
        thread::Builder::new().name("lineside-isolation".to_owned()).stack_size(STACK_BYTES).spawn(run)?;
        Ok(isolation)
    }

    /// Takes what the other nodes say now of models, by the hashes of their files.
    pub(crate) fn hear(&self, words: &[(String, WireIsolation)]) {
        let killers = self.state().verdicts.hear(words, Instant::now());
        for sha256 in &killers {
            let told = self.of(sha256).and_then(|told| told.killed_by).unwrap_or_default();
            self.keep(sha256, Path::new(""), told);
        }
        if !killers.is_empty() {
            (self.changed)();
        }
        self.look();
    }

    /// Says of a version that serves why it is isolated, if it is.
    pub(crate) fn describe(&self, info: &mut ModelInfo) {
        let engine = info.engine.as_deref_mut().filter(|_| info.state == ModelState::Ready);
        let Some((engine, told)) =
            engine.and_then(|engine| self.of(&engine.sha256).map(|told| (engine, told)))
        else {
            return;
        };
        let words = words(&told);
        // In the reason, too: members of older releases follow and show that.
        info.reason =
            Some(info.reason.take().map_or_else(|| words.clone(), |reason| format!("{words}; {reason}")));
        engine.isolation = Some(told);
    }

    fn of(&self, sha256: &str) -> Option<WireIsolation> {
        self.state().verdicts.of(sha256, Instant::now())
    }

    /// An input has ended the process of this model.
    fn killed(&self, sha256: &str, model: &Path, end: &str) {
        if self.state().verdicts.convict(sha256, end) {
            self.keep(sha256, model, end.to_owned());
            (self.changed)();
        }
    }

    fn keep(&self, sha256: &str, model: &Path, end: String) {
        let finding = Finding {
            sha256: sha256.to_owned(),
            file: model.display().to_string(),
            what: FindingKind::Killer { end },
        };
        if let Some(Err(error)) = self.record.as_ref().map(|record| record.keep(&finding)) {
            warn!(%error, "the next start will not know that this model is isolated");
        }
    }

    fn look(&self) {
        // Full, a look is due in any case.
        let _ = self.wake.try_send(());
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves what runs in the wrong place; gives when to look again.
    fn settle(&self) -> Option<Instant> {
        let now = Instant::now();
        let (moves, next) = {
            let State { verdicts, loads } = &mut *self.state();
            loads.retain(|load| load.sessions.iter().any(|session| session.strong_count() > 0));
            let belongs = |load: &Load| verdicts.of(&load.options.sha256, now).is_some();
            let is_wrong = |load: &&Arc<Load>| load.is_isolated.load(Ordering::Relaxed) != belongs(load);
            let moves: Vec<_> = loads.iter().filter(is_wrong).cloned().collect();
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
            // Some are gone: replaced after a panic, or a wide one that the model does not gain from.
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
        let of = Weak::clone(&self.me);
        let of_model = model.to_owned();
        let sha256 = options.sha256.clone();
        let killed = move |end: &str| {
            if let Some(isolation) = of.upgrade() {
                isolation.killed(&sha256, &of_model, end);
            }
        };
        let IsolationConfig { program, arguments, .. } = self.config.clone();
        let order = Order::new(&self.library, model, options, self.cache.as_deref());
        let options = Options { cache: self.cache.clone(), ..options.clone() };
        let launch = |order| {
            let (program, arguments) = (program.clone(), arguments.clone());
            Arc::new(Launch {
                program,
                arguments,
                order,
                options: options.clone(),
                killed: Box::new(killed.clone()),
            })
        };
        let narrow = launch(order.clone());
        let start = |launch: &Arc<Launch>| {
            ProcessSession::start(Arc::clone(launch))
                .map_err(|error| OpenError::Isolated(format!("cannot start an isolated process: {error}")))
        };
        // The first makes the file that all of them map; the others load it at once.
        let mut first = start(&narrow)?;
        let OpenedModel { provider, precision, warnings, .. } =
            first.opened().map_err(OpenError::Isolated)?;
        let mut sessions: Vec<Box<dyn Session>> = vec![Box::new(first)];
        let count = if options.one_on_device && is_device(&provider) { 1 } else { options.sessions };
        let wide = options
            .wide_threads
            .filter(|_| shares_cores(&provider, &options.execution))
            .map(|threads| launch(Order { threads, ..order }));
        let others: Vec<_> = (1..count).map(|_| &narrow).chain(&wide).map(start).collect::<Result<_, _>>()?;
        for mut session in others {
            session.opened().map_err(OpenError::Isolated)?;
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
        self.state().loads.push(Arc::new(load));
        // What is known of it may have changed meanwhile.
        self.look();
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

/// A session in the node's process, whose runs the next process will know of.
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

    fn grown_bytes(&self) -> u64 {
        self.session.grown_bytes()
    }

    fn run(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        self.slot.set_running(true);
        let ran = self.session.run(inputs, wanted);
        self.slot.set_running(false);
        ran
    }
}

/// Looks where models run, whenever something has changed, until the node ends.
fn follow(isolation: &Weak<Isolation>, woken: &Receiver<()>) {
    loop {
        // Not held while it waits.
        let Some(next) = isolation.upgrade().map(|isolation| isolation.settle()) else { return };
        let woken = match next {
            Some(next) => woken.recv_deadline(next.into_std()),
            None => woken.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        if woken == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

/// Takes what the process before has left.
fn take(verdicts: &mut Verdicts, finding: &Finding) {
    let Finding { sha256, file, what } = finding;
    match what {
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

/// For whoever looks at the list of models.
fn words(told: &WireIsolation) -> String {
    match &told.killed_by {
        Some(end) => format!(
            "an input crashed its process ({end}): it runs in a process of its own, which is restarted each \
             time"
        ),
        None => {
            let whose = if told.is_hearsay { "another" } else { "this" };
            format!("it ran when {whose} node's process died: it runs in a process of its own for an hour")
        }
    }
}

/// The process of an isolated session: serves the node that has started it with a socket as its standard input, and ends with
/// that.
///
/// # Errors
/// Its standard input is no socket of a node.
pub fn isolated() -> io::Result<()> {
    child::serve(UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?))
}
