//! Stops a member: rejects new work, drains running calls, leaves the cluster, and closes the sockets.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use lineside_member_control::{
    cordon::DrainSignal,
    error::{FailureKind, MemberError},
};
use lineside_member_serving::stations::standby::switch::HANDOVER_TIMEOUT;
use tokio::time::{sleep, timeout};

use super::{running_member::RunningMember, signals::Signals};

/// Time allowed beyond the drain, to announce the departure by gossip and mDNS and to close connections. Reported to
/// the supervisor, which kills a process that takes longer.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay between announcing the drain and waiting for running calls, so that calls in transit can arrive.
const IN_TRANSIT_GRACE: Duration = Duration::from_millis(300);

/// Timeout for the job replication server to hand over leadership, which saves the others an election of several
/// seconds. The server is killed with the process.
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for the final write of the budgets and the usage, a few small files.
const BUDGETS_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for flushing queued records and their images.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(3);

/// How a member stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// The member drained its running calls.
    Graceful,
    /// A second signal stopped the member immediately, and its running calls were lost.
    Forced,
    /// The member drained its running calls, and the process should restart.
    Restart,
}

pub(crate) enum StopReason {
    /// A shutdown was requested by the named trigger.
    Requested(&'static str),
    /// A component stopped unexpectedly.
    Failed(String),
}

/// Stops the member gracefully, or immediately on a second signal. `drain` decides whether it restarts, which can
/// change until it has left.
pub(crate) async fn stop(
    running: RunningMember,
    cause: StopReason,
    mut signals: Signals,
    drain: &DrainSignal,
) -> Result<Shutdown, MemberError> {
    match &cause {
        StopReason::Requested(trigger) => {
            tracing::info!(order = trigger, "draining: running requests finish, new ones are rejected");
        }
        StopReason::Failed(reason) => {
            tracing::error!(reason, "this member cannot continue");
            drain.send();
        }
    }
    let systemd = Arc::clone(&running.systemd);
    let within = running.settings.borrow().member.drain_within + HANDOVER_TIMEOUT + LEAVE_TIMEOUT;
    // systemd stops a service that reports `STOPPING`, so report only a final shutdown. A restart can still become one.
    let notify_stopping = async {
        drain.ended().await;
        systemd.stopping(within);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = leave(running) => {}
        () = notify_stopping => {}
        trigger = signals.second() => {
            tracing::warn!(order = trigger, "stopped at once: calls that ran here are lost, and retried elsewhere");
            return Ok(Shutdown::Forced);
        }
    }
    match cause {
        StopReason::Requested(_) if drain.is_restart() => Ok(Shutdown::Restart),
        StopReason::Requested(_) => Ok(Shutdown::Graceful),
        StopReason::Failed(reason) => Err(MemberError::new(
            FailureKind::Failed,
            "this member cannot continue",
            reason,
            "start it again; see its log",
        )),
    }
}

/// Drains the member and leaves the cluster. The gateway drains first: the local node keeps serving it, while gossip
/// already diverts other gateways.
async fn leave(mut running: RunningMember) {
    let within = running.settings.borrow().member.drain_within;
    // Comes first, so that parts that arrive before the switchover can still use the local node.
    if let Some(stations) = running.service.stations.get().and_then(Weak::upgrade) {
        stations.hand_over().await;
    }
    if let Some(state) = running.local.change(|state| state.draining = true) {
        running.discovery.own(state);
    }
    if let Some(services) = &running.services {
        services.shared.leave();
    } else if let Some(node) = &running.node {
        node.drain();
    }
    running.closing.cancel();
    running.mesh.set_enrolment(None);
    sleep(IN_TRANSIT_GRACE).await;
    running.service.calls.close();
    let finished = async {
        while running.gateway.join_next().await.is_some() {}
        running.service.calls.wait().await;
        let Some(node) = &running.node else { return true };
        node.drain();
        node.finished(within).await
    };
    if !matches!(timeout(within, finished).await, Ok(true)) {
        tracing::warn!(?within, "not all running requests finished before the timeout");
    }
    if let Some(records) = &running.records
        && timeout(RECORDS_TIMEOUT, records.recorder.close()).await.is_err()
    {
        tracing::warn!("the last inspection records were not written in time");
    }
    let closed = timeout(SERVER_TIMEOUT, running.service.engine.close()).await;
    if closed.is_err() {
        tracing::debug!("the job replication server did not stop in time");
    }
    let service = &running.service;
    let budgets = join_all(service.budgets.get().into_iter().flatten().map(|budgets| budgets.close()));
    let usage = join_all(service.usage.get().map(|keeper| keeper.save(service)));
    if timeout(BUDGETS_TIMEOUT, async { tokio::join!(budgets, usage) }).await.is_err() {
        tracing::warn!(
            "the budgets and the usage were not saved in time: what was written ahead counts as used"
        );
    }
    running.background.abort_all();
    running.discovery.leave().await;
    running.mesh.shutdown().await;
    running.dials.close();
    drop(running.data_dir);
    tracing::info!("left the cluster");
}
