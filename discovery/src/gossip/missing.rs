//! Marks members of the previous run as down if they do not return, for example after a power cut.
//!
//! SWIM lists only members seen since startup. A missing member is therefore inserted as down, with an epoch below
//! every real one. Like any down member, it is then contacted periodically, accepted when it responds, and removed
//! after a day. The entry is not gossiped, because peers have their own member files and may have newer information.

use std::time::Duration;

use foca::{Incarnation, Member, State};
use lineside_wire::{MemberState, Standing};
use tokio::time::Instant;

use super::{Gossip, Output};
use crate::{
    MEMBERS_MAX,
    identity::{Identity, is_dialable},
    view::SwimState,
};

/// Time for the previous run's members to return. It covers four dials of each, and a machine that boots a little
/// later.
const RETURN_TIMEOUT: Duration = Duration::from_secs(10);

/// The previous run's members, and the deadline for their return.
#[derive(Debug)]
pub(super) struct ExpectedMembers {
    pub(super) until: Instant,
    members: Vec<MemberState>,
}

impl Gossip {
    /// Starts the timeout for these members to return.
    pub(crate) fn expect_members(&mut self, members: Vec<MemberState>, now: Instant) {
        if !members.is_empty() {
            self.expected = Some(ExpectedMembers { until: now + RETURN_TIMEOUT, members });
        }
    }

    /// Adds the members that a peer lists as down. They are marked at once, or together with those of the previous run.
    pub(crate) fn learn_down(&mut self, members: Vec<MemberState>, now: Instant) {
        let members = members.into_iter().filter(|state| is_dialable(state.address)).take(MEMBERS_MAX);
        // Only what `status` needs: the rest is the peer's hearsay, on which nothing here should act.
        let outline = |MemberState { node, role, address, name, models, .. }: MemberState| MemberState {
            name,
            models,
            ..MemberState::new(node, role, address)
        };
        let mut members: Vec<_> = members.map(outline).collect();
        let mut until = now;
        // The member file is older, so its entries go last.
        if let Some(expected) = self.expected.take() {
            until = expected.until;
            members.extend(expected.members);
        }
        self.expected = Some(ExpectedMembers { until, members });
    }

    /// Lists the expected members that are still unknown as down, once the timeout has expired.
    pub(super) fn mark_missing(&mut self, now: Instant) {
        let Some(ExpectedMembers { members, .. }) = self.expected.take_if(|expected| expected.until <= now)
        else {
            return;
        };
        for state in members {
            if let Some(known) = self.roster.get(state.node) {
                // Gossip about a recent failure has no name and no models.
                if known.standing == Standing::Down && known.state.is_none() {
                    self.change = self.change.max(self.roster.set_state(state, None, now));
                }
                continue;
            }
            if self.swim.iter_membership_state().len() >= MEMBERS_MAX - 1 {
                continue;
            }
            let identity =
                Identity::new(self.swim.identity().cluster, state.node, state.address, state.epoch);
            let down = Member::new(identity.clone(), Incarnation::default(), State::Down);
            if let Err(error) = self.swim.apply_many(std::iter::once(down), false, &mut self.runtime) {
                tracing::debug!(%error, "failed to list a member of the previous run");
                continue;
            }
            let node = state.node;
            let name = state.name.clone();
            // Store the state first, so that the new row is created with it.
            self.roster.set_state(state, None, now);
            self.change = self.change.max(self.roster.set_swim_state(&identity, SwimState::Down, None, now));
            self.outputs.push_back(Output::MemberMissing { node, name });
        }
    }
}
