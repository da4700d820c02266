//! Ends a member: no new work, what runs is finished, the cluster hears a goodbye, sockets close.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use lineside_member_control::{
    cordon::DrainSignal,
    error::{FailureKind, MemberError},
};
use lineside_member_serving::stations::standby::switch::HANDOVER_TIMEOUT;
use tokio::time::{sleep, timeout};

use super::{running_member::RunningMember, signals::Signals};

/// Beyond the time for what runs: notice, goodbye by gossip and mDNS, the end of connections. Told to a supervisor, which
/// would kill what takes longer.
const GOODBYE_WITHIN: Duration = Duration::from_secs(10);

/// Between "I am leaving" and the last look at what runs: calls that were on their way have arrived by then.
const UNDER_WAY: Duration = Duration::from_millis(300);

/// For the server that keeps copies of jobs, to hand over its lead: otherwise the others need seconds to elect another one.
/// It is killed with the process.
const SERVER_WITHIN: Duration = Duration::from_secs(3);

/// For the last write of the budgets: one small file.
const BUDGETS_WITHIN: Duration = Duration::from_secs(2);

/// For the records that wait to be written, with their images.
const RECORDS_WITHIN: Duration = Duration::from_secs(3);

/// How a member ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// What ran was finished.
    Graceful,
    /// A second order ended it at once: calls that ran here are lost.
    Forced,
    /// What ran was finished, and the process is to start again.
    Restart,
}

/// Why a member ends.
pub(crate) enum StopReason {
    /// It was told to, by this.
    Ordered(&'static str),
    /// A part of it that should never end did.
    Broken(String),
}

/// Ends the member in order; a second order ends it at once. `order` says whether it starts again, until it has left.
pub(crate) async fn stop(
    running: RunningMember,
    why: StopReason,
    mut signals: Signals,
    order: &DrainSignal,
) -> Result<Shutdown, MemberError> {
    match &why {
        StopReason::Ordered(who) => {
            tracing::info!(order = who, "draining: running requests finish, new ones are rejected");
        }
        StopReason::Broken(reason) => {
            tracing::error!(reason, "this member cannot continue");
            order.send();
        }
    }
    let systemd = Arc::clone(&running.systemd);
    let within = running.settings.borrow().member.drain_within + HANDOVER_TIMEOUT + GOODBYE_WITHIN;
    // Only of an end for good, which a restart can still become: a service that says so is ended by systemd.
    let tell_end = async {
        order.ended().await;
        systemd.stopping(within);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = leave(running) => {}
        () = tell_end => {}
        who = signals.second() => {
            tracing::warn!(order = who, "stopped at once: calls that ran here are lost, and retried elsewhere");
            return Ok(Shutdown::Forced);
        }
    }
    match why {
        StopReason::Ordered(_) if order.is_restart() => Ok(Shutdown::Restart),
        StopReason::Ordered(_) => Ok(Shutdown::Graceful),
        StopReason::Broken(reason) => Err(MemberError::new(
            FailureKind::Failed,
            "this member cannot continue",
            reason,
            "start it again; see its log",
        )),
    }
}

/// A gateway finishes first: until then its own node works for it, while gossip already sends other gateways elsewhere.
async fn leave(mut running: RunningMember) {
    let within = running.settings.borrow().member.drain_within;
    // First, while the parts until the switch still find this member's node.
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
    sleep(UNDER_WAY).await;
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
        && timeout(RECORDS_WITHIN, records.recorder.close()).await.is_err()
    {
        tracing::warn!("the last inspection records were not written in time");
    }
    let closed = timeout(SERVER_WITHIN, running.service.engine.close()).await;
    if closed.is_err() {
        tracing::debug!("the job replication server did not stop in time");
    }
    if let Some(budgets) = running.service.budgets.get()
        && timeout(BUDGETS_WITHIN, budgets.close()).await.is_err()
    {
        tracing::warn!("the budgets were not saved in time: what was written ahead counts as used");
    }
    running.background.abort_all();
    running.discovery.leave().await;
    running.mesh.shutdown().await;
    running.dials.close();
    drop(running.data_dir);
    tracing::info!("left the cluster");
}
