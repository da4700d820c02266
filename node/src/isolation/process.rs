//! The node's side of a session in an isolated process.
//!
//! An input that crashes the process fails only that run. Its caller gets the cause, and a new process starts loading
//! the model at once.

use std::{
    ffi::OsString,
    io,
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::PathBuf,
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use lineside_node_repository::{LoadError, Signature, load_check::OpenAttempt};
use lineside_node_runtime::{
    backend::{Options, RunError, Session, Stopper},
    subprocess::{ProcessLog, Subprocess, end_of, last_words},
};
use lineside_wire::{Empty, PayloadBuilder, Tensor};
use parking_lot::{Mutex, MutexGuard};
use tracing::warn;

use super::wire::{
    Incoming, OPEN, OpenRequest, OpenedModel, RESET, Received, STOP, incoming, send_request, send_run_request,
};

/// How long a process that has closed its socket may take to end.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The write timeout. The child's reader thread does nothing else, so a blocked write means that it hangs. Aborting a
/// run can block for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// How isolated processes are started, and what each opens.
pub(super) struct Launch {
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<OsString>,
    pub(super) request: OpenRequest,
    /// The options behind `request`, which confirm that the loaded files may be used.
    pub(super) options: Options,
    /// Called with the exit reason when an input crashes the process.
    pub(super) killed: Box<dyn Fn(&str) + Send + Sync>,
}

/// A session of a model in a process of its own.
pub(super) struct ProcessSession {
    launch: Arc<Launch>,
    /// `None` if the process could not be started; the next run retries.
    running: Option<ModelProcess>,
    writer: Arc<RequestWriter>,
    signature: Signature,
}

/// A process that loads the model, or has loaded it.
struct ModelProcess {
    /// Verifies that the process opens the files that passed the load check.
    begun: Option<OpenAttempt>,
    process: Subprocess,
    stderr: ProcessLog,
    from: Incoming,
    opened: Option<OpenedModel>,
}

/// The write half of the socket to the process, shared with the cancellation thread.
#[derive(Default)]
struct RequestWriter(Mutex<Option<UnixStream>>);

/// Why a run has no outcome.
enum RunFailure {
    /// There was no process with the model, so nothing was run.
    NotLoaded(String),
    /// The process ended during the run.
    Ended,
}

impl ProcessSession {
    /// Starts a process, which begins to load the model. The session is usable once [`Self::opened`] has succeeded.
    pub(super) fn start(launch: Arc<Launch>) -> io::Result<Self> {
        let writer = Arc::<RequestWriter>::default();
        let running = Some(ModelProcess::start(&launch, &writer)?);
        Ok(Self { launch, running, writer, signature: Signature::default() })
    }

    /// Waits until the model is loaded.
    pub(super) fn opened(&mut self) -> Result<OpenedModel, LoadError> {
        let Self { launch, running, writer, signature } = self;
        let opened = ModelProcess::ready(running, launch, writer)?.1.clone();
        *signature = Signature { inputs: opened.inputs.clone(), outputs: opened.outputs.clone() };
        Ok(opened)
    }

    fn try_run(
        &mut self,
        inputs: &[Tensor],
        wanted: &[usize],
    ) -> Result<Result<Vec<Tensor>, RunError>, RunFailure> {
        let Self { launch, running, writer, signature } = self;
        let (from, _) = ModelProcess::ready(running, launch, writer)
            .map_err(|error| RunFailure::NotLoaded(error.to_string()))?;
        let sent = writer.write(|to| send_run_request(to, inputs, wanted));
        let response = sent.and_then(|()| Received::read(from));
        response.and_then(|response| response.ran(signature, wanted)).map_err(|_| RunFailure::Ended)
    }

    /// Restarts the crashed process, and returns the error for the caller whose input crashed it.
    fn killed(&mut self) -> RunError {
        let Some(ModelProcess { mut process, stderr, .. }) = self.running.take() else {
            return RunError::Killed("its process has exited".to_owned());
        };
        let status = process.end_within(EXIT_TIMEOUT).ok().flatten();
        match ModelProcess::start(&self.launch, &self.writer) {
            Ok(running) => self.running = Some(running),
            Err(error) => warn!(%error, "an isolated model's process is down until its next request"),
        }
        let end = status.map_or_else(|| "it hung".to_owned(), end_of);
        (self.launch.killed)(&end);
        let last = last_words(&stderr.hear());
        let last = if last.is_empty() { last } else { format!(": {last}") };
        RunError::Killed(format!("{end}{last}"))
    }
}

impl Session for ProcessSession {
    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        Arc::clone(&self.writer) as _
    }

    fn run(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        match self.try_run(inputs, wanted) {
            Ok(ran) => ran,
            Err(RunFailure::NotLoaded(reason)) => Err(RunError::Failed(reason)),
            Err(RunFailure::Ended) => Err(self.killed()),
        }
    }
}

impl ModelProcess {
    fn start(launch: &Launch, writer: &RequestWriter) -> io::Result<Self> {
        let begun = launch.options.begin();
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_write_timeout(Some(WRITE_TIMEOUT))?;
        let input = Stdio::from(OwnedFd::from(theirs));
        let mut process = Subprocess::start(&launch.program, &launch.arguments, input, Stdio::null())?;
        let stderr = process.words()?;
        send_request(&ours, OPEN, &launch.request, PayloadBuilder::new())?;
        *writer.lock() = Some(ours.try_clone()?);
        Ok(Self { begun, process, stderr, from: incoming(ours), opened: None })
    }

    /// Waits until the process has loaded the model, after restarting it if necessary.
    fn ready<'a>(
        place: &'a mut Option<Self>,
        launch: &Launch,
        writer: &RequestWriter,
    ) -> Result<(&'a mut Incoming, &'a OpenedModel), LoadError> {
        // An exit between two runs was not caused by an input.
        let is_alive = |running: &mut Self| matches!(running.process.0.try_wait(), Ok(None));
        let alive = place.take().and_then(|mut running| is_alive(&mut running).then_some(running));
        let mut running = match alive {
            Some(running) => running,
            None => Self::start(launch, writer)
                .map_err(|error| LoadError::Runtime(format!("cannot start an isolated process: {error}")))?,
        };
        let known = match running.opened.take() {
            Some(known) => known,
            None => {
                let known = Received::read(&mut running.from)
                    .and_then(|response| response.result::<Result<OpenedModel, LoadError>>())
                    .map_err(|_| {
                        LoadError::Runtime("its process ended while it loaded the model".to_owned())
                    })??;
                launch.options.confirm(running.begun.as_ref()).map_err(LoadError::runtime)?;
                known
            }
        };
        let Self { from, opened, .. } = place.insert(running);
        Ok((from, opened.insert(known)))
    }
}

impl RequestWriter {
    fn lock(&self) -> MutexGuard<'_, Option<UnixStream>> {
        self.0.lock()
    }

    fn write(&self, what: impl FnOnce(&UnixStream) -> io::Result<()>) -> io::Result<()> {
        self.lock().as_ref().map_or_else(|| Err(io::ErrorKind::NotConnected.into()), what)
    }
}

/// Write errors are ignored: a dead process has no run to stop.
impl Stopper for RequestWriter {
    fn stop(&self) {
        let _ = self.write(|to| send_request(to, STOP, &Empty {}, PayloadBuilder::new()));
    }

    fn reset(&self) {
        let _ = self.write(|to| send_request(to, RESET, &Empty {}, PayloadBuilder::new()));
    }
}
