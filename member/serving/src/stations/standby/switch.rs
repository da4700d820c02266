//! Finds the active member of a pair, and has it hand over: for `stations.switch`, and before a shutdown.

use std::{sync::Arc, time::Duration};

use futures_util::future::join;
use lineside_certs::AuditEvent;
use lineside_gateway::stations::{ActiveMember, StationBackend as _, SwitchParams};
use lineside_mesh::{Incoming, Served};
use lineside_wire::{Fault, FaultCode, PayloadBuilder, decode_part};
use tokio::time::{sleep, timeout};

use super::{
    PairError,
    heartbeat::{Heartbeat, Order},
    isolation::FORCE_DELAY,
    pairs::{Pair, mode},
    takeover::{INTERVAL, Mode, ORDER_TIMEOUT, TIMEOUT},
};
use crate::stations::{Directory, placement::place};

/// Longest wait for the stations' handover before a shutdown.
pub const HANDOVER_TIMEOUT: Duration = ORDER_TIMEOUT;

/// The poll interval for a member that is about to become active. It is short, since a part may be waiting.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Serves `stations.switch` over QUIC, where only members and administrators may call it.
pub fn serve(directory: Arc<Directory>, call: Incoming) -> Served {
    Served::Later(Box::pin(async move {
        let by = crate::audit::author(&call);
        match async { directory.switch_for(&by, decode_part(&call.params)?).await }.await {
            Ok(active) => call.reply.answer(&active, None, PayloadBuilder::new()),
            Err(fault) => call.reply.fail(&fault, None),
        }
    }))
}

impl Directory {
    /// Switches a station, and writes the requester to the audit log. A gateway audits its own callers itself.
    pub(super) async fn switch_for(&self, by: &str, params: SwitchParams) -> Result<ActiveMember, Fault> {
        let active = self.switch(params.clone(), &|_| true).await?;
        self.audit_log
            .note(AuditEvent::StationSwitched, &active.station, by, &params.describe(&active))
            .await;
        Ok(active)
    }

    /// Writes this member's takeovers to the audit log, with their causes.
    pub(crate) async fn audit_takeovers(&self) {
        let take =
            |(name, pair): (&String, &mut Pair)| Some((name.clone(), pair.takeover.last_takeover.take()?));
        let takeovers = Vec::from_iter(self.pairs().iter_mut().filter_map(take));
        for (station, switch) in takeovers {
            let how = format!("took over, since {}", switch.cause);
            self.audit_log.note(AuditEvent::StationSwitched, &station, &switch.to, &how).await;
        }
    }

    /// Hands this member's stations over to their standbys, and waits until that is done. Stations behind the virtual
    /// IP keep running until the gateway releases the address.
    pub async fn hand_over(&self) {
        self.pairs().values_mut().for_each(|pair| pair.takeover.own.is_leaving = true);
        self.wait_for_handover(HANDOVER_TIMEOUT, |pair| !moves_with_address(pair)).await;
    }

    /// Waits until the stations behind the virtual IP have moved with it.
    pub(crate) async fn wait_for_address(&self) {
        let within = self.config().member.drain_within;
        self.wait_for_handover(within, moves_with_address).await;
    }

    async fn wait_for_handover(&self, within: Duration, is_meant: impl Fn(&Pair) -> bool) {
        let is_waiting = |pair: &Pair| {
            let (own, roster) = (&pair.takeover.own, self.cluster_state.roster());
            // A peer that is not ready may be about to become ready, as in a rolling restart.
            let has_successor = match pair.takeover.peer() {
                Some(peer) => !peer.is_leaving,
                None => place(&pair.takeover.names[1], roster.rows())
                    .is_ok_and(|row| row.member.as_ref().is_some_and(|member| !member.draining)),
            };
            is_meant(pair) && has_successor && (own.is_active || own.condition.is_inspecting)
        };
        let is_any_waiting = || self.pairs().values().any(is_waiting);
        if !is_any_waiting() {
            return;
        }
        let handed_over = async {
            while is_any_waiting() {
                sleep(RETRY_INTERVAL).await;
            }
            // The successor's next poll fetches the cause.
            sleep(2 * INTERVAL).await;
        };
        if timeout(within, handed_over).await.is_err() {
            tracing::warn!("a station's standby did not take over before the shutdown");
        }
    }

    /// Waits until one of the two members reports that it is active, and returns it. Polling sends no trigger, so a
    /// lost member costs no part.
    pub(crate) async fn find_active<'a>(&self, station: &str, [first, second]: &'a [String; 2]) -> &'a str {
        tokio::select! {
            () = self.until_active(station, first) => first.as_str(),
            () = self.until_active(station, second) => second.as_str(),
        }
    }

    async fn until_active(&self, station: &str, member: &str) {
        while !self.heartbeat_of(member, station, None).await.is_some_and(|beat| beat.is_active) {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Polls both members for their heartbeats. A member that does not respond yields `None`.
    pub(super) async fn heartbeats(
        &self,
        station: &str,
        [first, second]: [&str; 2],
    ) -> [Option<Heartbeat>; 2] {
        join(self.heartbeat_of(first, station, None), self.heartbeat_of(second, station, None)).await.into()
    }

    /// Sends a member `order`, if any, and returns its heartbeat.
    pub(super) async fn heartbeat_of(
        &self,
        member: &str,
        station: &str,
        order: Option<Order>,
    ) -> Option<Heartbeat> {
        let to = self.destination(member).ok()?;
        if to.node == self.local.state().node {
            return self.heartbeat_here(station, order);
        }
        timeout(TIMEOUT, Box::pin(self.heartbeat_at(to, station, order))).await.ok()?
    }

    /// Waits until an absent member responds (`true`), or could no longer resume automatically (`false`). The wait
    /// starts with the command: however long the member has been silent, it may have served the line alone until its
    /// cable was pulled.
    async fn returns_in_time(&self, station: &str, member: &str) -> bool {
        // A PLC that selects the active member never selects both.
        if self.config().stations.iter().any(|it| it.name == station && mode(it) == Mode::Plc) {
            return false;
        }
        let responded = async {
            while self.heartbeat_of(member, station, None).await.is_none() {
                sleep(INTERVAL).await;
            }
        };
        timeout(FORCE_DELAY, responded).await.is_ok()
    }

    /// Switches a pair, and waits until only the chosen member is active.
    pub(crate) async fn switch_pair(
        &self,
        members: [&str; 2],
        SwitchParams { station, to, force }: SwitchParams,
    ) -> Result<ActiveMember, Fault> {
        let rejected = |why: String| {
            Fault::new(FaultCode::InvalidRequest, format!("station {station} was not switched, since {why}"))
        };
        let beats = self.heartbeats(&station, members).await;
        let target =
            choose(members, &beats, to.as_deref(), force).map_err(|error| rejected(error.to_string()))?;
        let (member, other) = (members[target], members[1 - target]);
        if force && beats[1 - target].is_none() && self.returns_in_time(&station, other).await {
            return Err(rejected(format!(
                "{other} has responded again, so it is neither off nor disconnected; nothing was confirmed"
            )));
        }
        if force {
            let confirmed = self.heartbeat_of(member, &station, Some(Order::Confirm)).await;
            confirmed.ok_or_else(|| rejected(format!("{member} does not respond")))?;
        }
        if beats[1 - target].as_ref().is_some_and(|beat| beat.is_active) {
            // If this order is lost, the wait below times out.
            self.heartbeat_of(other, &station, Some(Order::HandOver)).await;
        }
        let mut obstacle = None;
        let switched = async {
            loop {
                let [new, old] = self.heartbeats(&station, [member, other]).await;
                let has_ended = old.is_none_or(|old| !old.is_active && !old.condition.is_inspecting);
                if has_ended && new.as_ref().is_some_and(|new| new.is_active) {
                    return;
                }
                obstacle =
                    new.map_or_else(|| Some("it does not respond".to_owned()), |new| new.obstacle(None));
                sleep(INTERVAL).await;
            }
        };
        if timeout(ORDER_TIMEOUT, switched).await.is_err() {
            let why =
                obstacle.unwrap_or_else(|| "a part stayed open, or the PLC did not select it".to_owned());
            return Err(rejected(format!("{member} did not take over within {ORDER_TIMEOUT:?}; {why}")));
        }
        Ok(ActiveMember { member: member.to_owned(), station })
    }
}

fn moves_with_address(Pair { takeover, .. }: &Pair) -> bool {
    takeover.own.condition.awaits_address && takeover.peer().is_some_and(Heartbeat::is_ready)
}

/// Returns the index of the member that should become active, or why there is none. Pure.
pub(super) fn choose(
    members: [&str; 2],
    beats: &[Option<Heartbeat>; 2],
    to: Option<&str>,
    force: bool,
) -> Result<usize, PairError> {
    let active = beats.iter().position(|beat| beat.as_ref().is_some_and(|beat| beat.is_active));
    let absent = beats.iter().position(Option::is_none);
    let target = match (to, absent.filter(|_| force).or(active)) {
        (Some(to), _) => members
            .iter()
            .position(|member| *member == to)
            .ok_or_else(|| PairError::Unavailable(format!("its members are {}", members.join(" and "))))?,
        (None, Some(other)) => 1 - other,
        (None, None) => {
            return Err(PairError::Unavailable(
                "no member is active; name one with --to, and confirm it with --force".to_owned(),
            ));
        }
    };
    let (member, other) = (members[target], members[1 - target]);
    let Some(beat) = &beats[target] else {
        return Err(PairError::Unavailable(format!("{member} does not respond")));
    };
    let obstacle = match &beats[1 - target] {
        _ if beat.is_outdated() => beat.outdated(),
        _ if beat.is_active => None,
        // Accept the member in any state: the change that repairs it needs this confirmation first.
        None if force => None,
        Some(_) if force => beat.obstacle(None),
        Some(active) if active.is_active => beat.obstacle(Some(&active.condition)),
        Some(_) | None => Some(format!(
            "{other} is not active, and {member} may have missed a change; if it has not, confirm that with --force"
        )),
    };
    obstacle.map_or(Ok(target), |why| Err(PairError::Unavailable(format!("{member} is not ready; {why}"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn beat(is_active: bool, hash: u32) -> Option<Heartbeat> {
        let mut beat = Heartbeat::default();
        (beat.is_active, beat.condition.hash) = (is_active, Some(hash));
        Some(beat)
    }

    #[test]
    fn switch_needs_a_ready_standby_or_a_confirmation() {
        let unwritable = || {
            let mut beat = beat(false, 1)?;
            beat.condition.write_error = Some("no space left".to_owned());
            Some(beat)
        };
        for (beats, to, force, expected) in [
            ([beat(true, 1), beat(false, 1)], None, false, Ok(1)),
            ([beat(true, 1), beat(false, 1)], Some("press"), false, Ok(0)),
            ([beat(true, 1), beat(false, 1)], Some("hall"), true, Err("press and weld")),
            ([beat(true, 1), beat(false, 2)], None, false, Err("differ")),
            ([beat(true, 1), beat(false, 2)], None, true, Ok(1)),
            ([beat(true, 1), None], None, false, Err("weld does not respond")),
            ([beat(true, 1), None], None, true, Ok(0)),
            ([None, beat(false, 1)], Some("weld"), false, Err("--force")),
            ([None, beat(false, 1)], None, true, Ok(1)),
            ([beat(false, 1), beat(false, 2)], None, true, Err("--to")),
            ([beat(true, 1), unwritable()], None, false, Err("cannot write")),
            ([beat(true, 1), unwritable()], None, true, Ok(1)),
        ] {
            match (choose(["press", "weld"], &beats, to, force), expected) {
                (Err(why), Err(words)) => assert!(why.to_string().contains(words), "{why}"),
                (chosen, expected) => assert_eq!(chosen.ok(), expected.ok(), "{to:?} {force}"),
            }
        }
    }
}
