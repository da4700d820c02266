//! One *turn* (iteration) of the event loop: passes an event to the state machines and executes their outputs. Nothing
//! here awaits.

use std::{net::SocketAddr, sync::atomic::Ordering};

use lineside_wire::{MemberState, NodeId};
use tokio::time::Instant;

use super::{Driver, Event, MdnsEvent, TaskResult};
use crate::{
    Counters, GossipCounters, GreetError, MEMBERS_MAX,
    dial_schedule::{Dial, DialOutcome, DialResponse},
    gossip::{Input, Output},
};

/// Consecutive failed dials of a seed after which a warning is logged.
const SEED_FAILURES_TO_WARN: u32 = 3;

impl Driver {
    pub(super) fn turn(&mut self, event: Event, now: Instant) {
        let input = self.on_event(event, now);
        let sender = if let Input::Packet { from, .. } = &input { Some(*from) } else { None };
        let before = *self.gossip.counters();
        self.gossip.handle(input, now);
        if let Some(from) = sender {
            self.log_rejected_packets(before, from);
        }
        self.log_health_change(before.health_level);
        self.drain_outputs(now);
        self.start_dials(now);
        if let Some(write) = self.member_file.begin_write(false, now) {
            self.tasks.write(write);
        }
        self.warn_if_no_peers(now);
        self.publish_counters(now);
    }

    /// Applies an event to the driver's own state, and converts it into a gossip input.
    fn on_event(&mut self, event: Event, now: Instant) -> Input {
        match event {
            Event::Packet { from, bytes } => {
                self.shared.release(from);
                Input::Packet { from, bytes }
            }
            Event::Greeting(state) => Input::Greeting(Box::new(state)),
            Event::Down(members) => {
                self.gossip.learn_down(members, now);
                Input::Wake
            }
            Event::OwnState(state) => {
                self.schedule.set_own_address(state.address);
                if let Some(mdns) = &mut self.mdns {
                    mdns.announce(&state);
                }
                Input::OwnState(Box::new(state))
            }
            Event::Task(TaskResult::Dial { dial, result }) => self.on_dial_result(dial, result, now),
            Event::Task(TaskResult::Fetch { node, result }) => {
                if let Err(reason) = &result {
                    tracing::debug!(%node, %reason, "failed to fetch a member's state");
                }
                Input::FetchResult { node, state: result.ok().map(Box::new) }
            }
            Event::Task(TaskResult::Write(result)) => {
                self.member_file.finish_write(result);
                Input::Wake
            }
            Event::Mdns(event) => {
                self.on_mdns_event(event, now);
                Input::Wake
            }
            Event::Leave => {
                self.leaving = true;
                Input::Leave
            }
            Event::HandlesDropped => {
                self.stopped = true;
                Input::Wake
            }
            Event::Wake => Input::Wake,
        }
    }

    fn on_dial_result(
        &mut self,
        dial: Dial,
        result: Result<Option<MemberState>, GreetError>,
        now: Instant,
    ) -> Input {
        let response = match &result {
            Ok(Some(state)) if self.gossip.is_duplicate(state, now) => DialResponse::Duplicate,
            Ok(Some(state)) => DialResponse::Member(state.node),
            Ok(None) => DialResponse::NoMember,
            Err(GreetError::Stranger(_)) => DialResponse::Rejected,
            Err(GreetError::Failed(_)) => DialResponse::Unreachable,
        };
        let reason = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let (address, is_seed) = (dial.address, self.schedule.is_seed(dial));
        match self.schedule.finish_dial(dial, response, now) {
            DialOutcome::Reached => {
                self.counters.dials_good += 1;
                if let Ok(Some(state)) = result {
                    return Input::Greeting(Box::new(state));
                }
            }
            DialOutcome::Duplicate => {
                if let Ok(Some(state)) = result {
                    return Input::Greeting(Box::new(state));
                }
            }
            DialOutcome::OwnAddress => tracing::debug!(%address, "a seed is this member itself"),
            DialOutcome::WrongIdentity => {
                self.counters.dials_wrong_identity += 1;
                if is_seed {
                    tracing::warn!(%address, reason, "the host at a seed's address is not a member of this cluster");
                } else {
                    tracing::debug!(%address, reason, "the peer at an address has an unexpected identity");
                }
            }
            DialOutcome::NoMember => {
                self.counters.dials_no_member += 1;
                if is_seed {
                    tracing::warn!(%address, "the peer at a seed address is a client, not a member");
                }
            }
            DialOutcome::Failed(times) => {
                self.counters.dials_failed += 1;
                if is_seed && times == SEED_FAILURES_TO_WARN {
                    tracing::warn!(%address, %reason, "a seed cannot be reached; retrying");
                } else {
                    tracing::debug!(%address, %reason, times, "dial failed");
                }
            }
        }
        if dial.expect == Some(self.own) { Input::NoDuplicateAt(address) } else { Input::Wake }
    }

    fn on_mdns_event(&mut self, event: MdnsEvent, now: Instant) {
        // Any record, even an invalid one, shows that multicast works.
        self.mdns_received = event != MdnsEvent::Failed;
        match event {
            MdnsEvent::Hint { node, addresses } => {
                if self.schedule.set_hint(node, &addresses, now) {
                    self.counters.hints += 1;
                    self.warn_no_peers_at = None;
                } else {
                    self.counters.hints_refused += 1;
                    let times = self.counters.hints_refused;
                    if times.is_power_of_two() {
                        tracing::warn!(times, "ignoring mDNS records beyond the member limit");
                    }
                }
            }
            MdnsEvent::HintRemoved(node) => {
                self.schedule.remove_hint(node);
                self.shared.foreign().remove(&node);
            }
            MdnsEvent::OwnRecord { addresses } => self.schedule.check_duplicates(&addresses, now),
            MdnsEvent::Foreign(member) => {
                let mut foreign = self.shared.foreign();
                if foreign.len() < MEMBERS_MAX {
                    foreign.extend(member);
                }
                // Multicast works, so that warning would mislead.
                self.warn_no_peers_at = None;
                self.counters.mdns_foreign += 1;
                let times = self.counters.mdns_foreign;
                // Another cluster on the same network is normal, and repeats its records indefinitely.
                if times == 1 {
                    tracing::info!("ignoring mDNS records of another cluster or protocol version");
                } else if times.is_power_of_two() {
                    tracing::debug!(times, "mDNS records of another cluster or version");
                }
            }
            MdnsEvent::Invalid => {
                self.counters.mdns_invalid += 1;
                let times = self.counters.mdns_invalid;
                if times.is_power_of_two() {
                    tracing::warn!(
                        times,
                        "ignoring mDNS records that are inconsistent or have no address on this network"
                    );
                }
            }
            MdnsEvent::Failed => {}
        }
    }

    /// Logs rejections that suggest an attack or a misconfiguration. Only counts that are powers of two are logged, so
    /// that a packet flood cannot flood the log.
    fn log_rejected_packets(&self, before: GossipCounters, from: NodeId) {
        let after = self.gossip.counters();
        if let Some(times) = count_to_log(before.src_mismatch, after.src_mismatch) {
            tracing::warn!(
                %from, name = self.name_of(from), times,
                "gossip packets in another member's name were dropped: the sender is faulty or compromised"
            );
        }
        if let Some(times) = count_to_log(before.foreign_cluster, after.foreign_cluster) {
            tracing::warn!(
                %from, name = self.name_of(from), times,
                "gossip packets of another cluster were dropped; see `lineside certs show` there"
            );
        }
        if let Some(times) = count_to_log(before.over_limit, after.over_limit) {
            tracing::warn!(
                %from, name = self.name_of(from), times, max = MEMBERS_MAX,
                "the cluster is full: ignoring additional members (down members count for 24 hours)"
            );
        }
    }

    /// Logs when the local health level leaves zero or returns to it.
    fn log_health_change(&self, before: u8) {
        match (before, self.gossip.counters().health_level) {
            (0, level) if level != 0 => tracing::warn!(
                level,
                "this member is slow or disconnected: it waits longer before it declares silent members down"
            ),
            (level, 0) if level != 0 => tracing::info!("this member is no longer slow or disconnected"),
            _ => {}
        }
    }

    fn drain_outputs(&mut self, now: Instant) {
        let mut has_lost_member = false;
        while let Some(output) = self.gossip.poll_output() {
            match output {
                Output::NewEpoch { epoch } => self.persist_epoch(epoch),
                Output::Send { to, address, packet } => self.carrier.send(to, address, packet),
                Output::Fetch { node, address } => self.tasks.fetch(&*self.carrier, node, address),
                Output::View(view) => {
                    self.member_file.update(&view);
                    self.view.send_replace(view);
                }
                Output::MemberGone(node) => {
                    has_lost_member = true;
                    tracing::info!(%node, name = self.name_of(node), "a member left or is down");
                    if let Some(mdns) = &self.mdns {
                        mdns.verify(node);
                    }
                }
                Output::MemberMissing { node, name } => tracing::warn!(
                    %node, name,
                    "a member that was known earlier is missing; marking it down"
                ),
                Output::CheckDuplicate(address) => self.schedule.check_duplicates(&[address], now),
                Output::EpochConflict => tracing::error!(
                    "peers repeatedly force a new epoch on this member: two machines may have the same \
                     node id, for example after a disk was copied"
                ),
                Output::Duplicate { node, known, other } => self.log_duplicate(node, known, other),
                Output::Left => self.stopped = true,
            }
        }
        let alone = self.gossip.is_alone();
        if !alone {
            self.warn_no_peers_at = None;
        }
        if self.schedule.set_alone(alone) || has_lost_member {
            self.schedule.set_remembered(self.member_file.addresses(), now);
        }
    }

    fn name_of(&self, node: NodeId) -> Option<String> {
        Some(self.view.borrow().members.get(&node)?.state.as_ref()?.name.clone())
    }

    fn log_duplicate(&self, node: NodeId, known: SocketAddr, other: SocketAddr) {
        if node == self.own {
            tracing::error!(
                %node, address = %other, own_address = %known,
                "another machine has this machine's identity: one of the two disks is a copy. On the copy, \
                 stop Lineside, remove the folder `identity` from the data directory, and join it again with \
                 a token (`lineside token create`)"
            );
        } else {
            tracing::error!(
                %node, name = self.name_of(node), %known, %other,
                "two machines have the same identity: one of the two disks is a copy. On the copy, stop \
                 Lineside, remove the folder `identity` from the data directory, and join it again with a \
                 token"
            );
        }
    }

    fn persist_epoch(&mut self, epoch: u64) {
        tracing::info!(
            epoch,
            "rejoining with a new epoch: this member was declared down, had a stale epoch or has a new address"
        );
        if let Err(error) = self.epoch.advance(epoch) {
            tracing::error!(%error, epoch, "the epoch cannot be written; the next start may reuse a lower \
                                            one");
        }
        self.shared.epoch.store(epoch, Ordering::Relaxed);
    }

    fn start_dials(&mut self, now: Instant) {
        if self.leaving || self.stopped {
            return;
        }
        while let Some(dial) = self.schedule.next_dial(|node| self.gossip.is_active(node), now) {
            self.tasks.dial(&*self.carrier, dial, self.own);
        }
    }

    fn warn_if_no_peers(&mut self, now: Instant) {
        if self.warn_no_peers_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        tracing::warn!(
            own_record_heard = self.mdns_received,
            seeds = self.seeds,
            "no other member was found by mDNS. If others are running: Wi-Fi with client isolation, VLANs and Docker's \
             bridge networks block multicast; set member.seeds to the address of one other member"
        );
    }

    fn publish_counters(&mut self, now: Instant) {
        let gossip = *self.gossip.counters();
        let mdns = self.mdns_state();
        let counters = Counters { gossip, mdns, last_turn: Some(now), ..self.counters };
        *self.shared.counters() = counters;
        self.shared.turns.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns the count if it has just reached a power of two.
fn count_to_log(before: u64, after: u64) -> Option<u64> {
    (before != after && after.is_power_of_two()).then_some(after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_told_of_as_often_as_its_count_has_bits() {
        let logged: Vec<u64> = (0..1000).filter_map(|before| count_to_log(before, before + 1)).collect();
        assert_eq!(logged, [1, 2, 4, 8, 16, 32, 64, 128, 256, 512]);
        assert_eq!(count_to_log(4, 4), None);
    }
}
