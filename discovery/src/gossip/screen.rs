//! What may reach foca: packets are judged here first.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use foca::{Incarnation, Member, Message, State};
use lineside_wire::NodeId;
use tokio::time::Instant;

use super::{Gossip, Output, leaving::Leaving};
use crate::{
    MEMBERS_MAX, PACKET_BYTES_MAX,
    codec::{CodecError, Packet},
    identity::Identity,
};

/// New epochs that others may force on us per [`RENEWAL_WINDOW`]. More comes of two processes with one node id, and
/// would have them fight at the speed of the network.
const RENEWALS_MAX: usize = 8;
const RENEWAL_WINDOW: Duration = Duration::from_secs(10);

/// How far past our own epoch one may be that others remember. A count that was lost is far below; one forged packet
/// must not use up all epochs that there are, for good.
pub(super) const EPOCH_JUMP_MAX: u64 = 1 << 32;

/// Admits [`RENEWALS_MAX`] per [`RENEWAL_WINDOW`].
#[derive(Debug, Default)]
pub(super) struct Limiter(VecDeque<Instant>);

impl Limiter {
    fn admit(&mut self, now: Instant) -> bool {
        self.0.retain(|at| now < *at + RENEWAL_WINDOW);
        let admitted = self.0.len() < RENEWALS_MAX;
        if admitted {
            self.0.push_back(now);
        }
        admitted
    }
}

impl Gossip {
    /// A packet from the network: judged first.
    pub(super) fn packet(&mut self, from: NodeId, bytes: &[u8], now: Instant) {
        if matches!(self.leaving, Leaving::Gone { .. }) {
            return; // An answer now would have us rejoin.
        }
        self.counters.received += 1;
        let packet = match Packet::parse(self.codec, bytes) {
            Ok(packet) if bytes.len() <= PACKET_BYTES_MAX => packet,
            Err(CodecError::ForeignCluster) => return self.counters.foreign_cluster += 1,
            Ok(_) | Err(_) => return self.counters.malformed += 1,
        };
        let src = &packet.header.src;
        let dst = &packet.header.dst;
        if src.node != from || src.node == self.own.node {
            return self.counters.src_mismatch += 1;
        }
        if dst.node != self.own.node {
            return self.counters.misdirected += 1;
        }
        self.note_elsewhere(&packet, now);
        if self.is_of_double(dst) {
            // Meant for the other machine with our id. To go past its epoch would be answered in kind, without end.
            return self.counters.misdirected += 1;
        }
        let source = src.clone();
        let later = dst.epoch;
        if self.own.epoch.saturating_add(EPOCH_JUMP_MAX) < later {
            return self.counters.malformed += 1;
        }
        self.note_double(&source, now);
        let is_declared_down = self.declares_us_down(&packet);
        if is_declared_down && self.stays_down() {
            return self.counters.renewals_refused += 1;
        }
        if is_declared_down && !self.declared_down.admit(now) {
            return self.contested();
        }
        if self.own.epoch < later {
            // The cluster remembers a later epoch of ours than the file on our disk does.
            if !self.catch_ups.admit(now) {
                return self.contested();
            }
            self.renew(self.own.address, later.saturating_add(1), now);
        }
        let Some(screened) = self.screen(packet) else { return };
        let bytes = screened.as_deref().unwrap_or(bytes);
        if let Err(error) = self.swim.handle_data(bytes, &mut self.runtime) {
            self.counters.malformed += 1;
            tracing::debug!(%from, %error, "a gossip packet was rejected");
        }
        self.tell_suspect(&source, now);
        if is_declared_down {
            // Who declared us down must hear of the new epoch from us: foca tells only those it believes alive,
            // and after a partition each side has declared the other down.
            self.targets.met(source, now);
        }
        self.roster.saw(from, now);
        self.seen_changed = true;
    }

    /// Takes out what would make the member list too long, and identities of a known double of ours: foca would declare
    /// them down, and the double would do so with ours. `None`: nothing is left; `Some(None)`: as it was.
    fn screen(&mut self, mut packet: Packet<'_>) -> Option<Option<Vec<u8>>> {
        let others_max = MEMBERS_MAX - 1;
        let told = packet.members.len();
        packet.members.retain(|member| !self.is_of_double(member.id()));
        let doubled = packet.members.len() < told;
        if self.swim.iter_membership_state().len() + packet.members.len() < others_max {
            return if doubled { packet.write(self.codec).ok().map(Some) } else { Some(None) };
        }
        let mut known: BTreeSet<NodeId> =
            self.swim.iter_membership_state().map(|member| member.id().node).collect();
        let own = self.own.node;
        let mut admit =
            |node| node == own || known.contains(&node) || known.len() < others_max && known.insert(node);
        if !admit(packet.header.src.node) {
            self.counters.over_limit += 1;
            return None;
        }
        let before = packet.members.len();
        packet.members.retain(|member| admit(member.id().node));
        if packet.members.len() == before && !doubled {
            return Some(None);
        }
        self.counters.over_limit += u64::from(packet.members.len() < before);
        packet.write(self.codec).ok().map(Some)
    }

    /// Whether foca would answer this packet with a new epoch of ours.
    fn declares_us_down(&self, packet: &Packet<'_>) -> bool {
        let own = self.swim.identity();
        let told = packet.header.message == Message::TurnUndead && packet.header.dst == *own;
        // No refutation is above the highest incarnation: only a new epoch helps against that suspicion.
        let is_down = |member: &Member<Identity>| match member.state() {
            State::Down => true,
            State::Suspect => member.incarnation() == Incarnation::MAX,
            State::Alive => false,
        };
        told || packet.members.iter().any(|member| member.id() == own && is_down(member))
    }

    fn contested(&mut self) {
        self.counters.renewals_refused += 1;
        if self.counters.renewals_refused.is_power_of_two() {
            self.outputs.push_back(Output::Contested);
        }
    }
}
