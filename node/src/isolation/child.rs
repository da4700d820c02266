//! The isolated child process: serves one session of one model until the node closes the socket.

use std::{fs, io, os::unix::net::UnixStream, sync::Arc, thread};

use crossbeam_channel::{Receiver, bounded};
use lineside_node_repository::LoadError;
use lineside_node_runtime::{
    backend::{Backend as _, OnnxRuntime, STACK_BYTES, Session, Stopper},
    run_budget::{Claim, RunBudget},
    threads::NICENESS,
};
use lineside_wire::{PayloadBuilder, decode_part};
use rustix::process::{
    Resource, Rlimit, Signal, getpid, kill_process, nice, set_parent_process_death_signal, setrlimit,
};

use super::wire::{
    Incoming, OPEN, OpenRequest, OpenedModel, RESET, RUN, Received, Run, STOP, incoming, send_response,
    send_run_response,
};

/// Opens the session that the first request describes, then serves run requests.
pub(super) fn serve(stream: UnixStream) -> io::Result<()> {
    // Exit with the node. If the system cannot guarantee that, the closed socket ends the process.
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
    let _ = nice(NICENESS);
    // The OOM killer should pick this process rather than the node.
    let _ = fs::write("/proc/self/oom_score_adj", "500");
    // This process may crash repeatedly, and its core dumps would fill the disk.
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    let mut from = incoming(stream.try_clone()?);
    let first = Received::read(&mut from)?;
    let request = match first.request()? {
        (OPEN, params) => {
            decode_part::<OpenRequest>(params).map_err(|fault| io::Error::other(fault.message))?
        }
        (other, _) => return Err(io::Error::other(format!("{other} came before {OPEN}"))),
    };
    // The same stack size as the node's workers, so that a model overflows here only if it would there.
    let thread = thread::Builder::new().name("lineside-isolated".to_owned()).stack_size(STACK_BYTES);
    let result = thread.spawn(move || work(&request, from, &stream))?.join();
    result.unwrap_or_else(|_| Err(io::Error::other("the backend panicked")))
}

fn work(request: &OpenRequest, from: Incoming, to: &UnixStream) -> io::Result<()> {
    let mut session = match open(request) {
        Ok((session, opened)) => {
            send_response(to, &Ok::<_, String>(opened), PayloadBuilder::new())?;
            session
        }
        Err(reason) => return send_response(to, &Err::<OpenedModel, _>(reason), PayloadBuilder::new()),
    };
    let runs = listen(from, session.stopper())?;
    for Run { inputs, wanted, memory_max } in runs {
        let budget = RunBudget::new(Some(memory_max.unwrap_or(u64::MAX)));
        send_run_response(
            to,
            budget.run(false, &Claim::default(), || session.run(&inputs, &wanted)).flatten(),
        )?;
    }
    Ok(())
}

fn open(request: &OpenRequest) -> Result<(Box<dyn Session>, OpenedModel), LoadError> {
    let engine = OnnxRuntime::load(&request.library).map_err(LoadError::runtime)?;
    let opened = engine.open(&request.model, &request.options()).map_err(LoadError::runtime)?;
    let session = opened
        .sessions
        .into_iter()
        .next()
        .ok_or_else(|| LoadError::Runtime("the backend returned no session".to_owned()))?;
    let signature = session.signature().clone();
    let model = OpenedModel {
        inputs: signature.inputs,
        outputs: signature.outputs,
        provider: opened.provider,
        precision: opened.precision,
        warnings: opened.warnings,
    };
    Ok((session, model))
}

/// Reads the node's requests on a separate thread, so that a run can be aborted.
fn listen(mut from: Incoming, stopper: Arc<dyn Stopper>) -> io::Result<Receiver<Run>> {
    // The node waits for each response, so only one run is in flight.
    let (to_run, runs) = bounded(1);
    let read_requests = move || {
        loop {
            let result = Received::read(&mut from).and_then(|received| {
                match received.request()? {
                    (RUN, params) => drop(to_run.send(received.run(params)?)),
                    (STOP, _) => stopper.stop(),
                    (RESET, _) => stopper.reset(),
                    (other, _) => return Err(io::Error::other(format!("there is no method {other}"))),
                }
                Ok(())
            });
            if result.is_err() {
                // The node has closed the socket or died, so the current run is obsolete too. An orderly exit would
                // tear down ONNX Runtime during that run, and may hang.
                let _ = kill_process(getpid(), Signal::KILL);
            }
        }
    };
    thread::Builder::new().name("lineside-orders".to_owned()).spawn(read_requests)?;
    Ok(runs)
}
