//! This member's own state: one value, read by every greeting and every thread.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::UNIX_EPOCH,
};

use arc_swap::ArcSwap;
use lineside_certs::Identity;
use lineside_member_config::Config;
use lineside_wire::{
    ClusterId, Diagnostic, GREETED_COPIES_MAX, Greeting, MemberState, NodeId, PROTOCOL_VERSION,
    REQUEST_LIST_BYTES_MAX, problem, shorten_models,
};

use super::{brokers, clock_skew};
use crate::{cordon::is_cordoned, data_dir::state_directory, roles::Roles};

/// This member's state, as published by greetings, `member.state` and gossip. Only the network thread writes it.
pub struct LocalMember {
    cluster: ClusterId,
    state: ArcSwap<MemberState>,
    /// The first revision that includes the load result of every model found at startup.
    loaded: OnceLock<u64>,
    /// Whether the gossip thread is making progress.
    gossips: AtomicBool,
    /// When the newest complete backup began, in seconds since 1970; 0 without one.
    backup_time: AtomicU64,
}

/// Returns a member's state before its sockets are bound. `authority` is whether it holds the CA key.
pub fn initial_state(
    config: &Config,
    roles: Roles,
    identity: &Identity,
    authority: bool,
    epoch: u64,
) -> MemberState {
    let mut state = MemberState {
        name: config.member.name.clone().unwrap_or_else(|| identity.name().to_owned()),
        software: env!("CARGO_PKG_VERSION").to_owned(),
        gateway: roles.gateway,
        epoch,
        cordoned: roles.node && is_cordoned(&state_directory(config)),
        weight: u16::try_from(config.node.weight.get()).unwrap_or(u16::MAX),
        labels: config.member.labels_by_name(),
        diagnostics: Vec::from_iter(brokers::connecting(&config.brokers, &[]).filter(|_| roles.gateway)),
        ..MemberState::new(identity.node(), identity.role(), config.member.listen)
    };
    describe(&mut state, identity, authority);
    state
}

impl LocalMember {
    pub fn new(cluster: ClusterId, state: MemberState) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            state: ArcSwap::from_pointee(state),
            loaded: OnceLock::new(),
            gossips: AtomicBool::new(true),
            backup_time: AtomicU64::new(0),
        })
    }

    pub fn state(&self) -> Arc<MemberState> {
        self.state.load_full()
    }

    /// This member's greeting to a peer.
    pub fn greeting(&self) -> Greeting {
        let mut member = MemberState::clone(&self.state.load());
        let shared = member
            .shared
            .as_ref()
            .map_or(0, |shared| shared.copies.len() + shared.removals.len() + shared.idle.len());
        let is_long = shared > GREETED_COPIES_MAX;
        if is_long {
            member.shared = None;
        }
        // Diagnostics count against the size limit for models: an oversized greeting would prevent connections.
        let budget =
            REQUEST_LIST_BYTES_MAX.saturating_sub(member.extensions().map_or(0, |bytes| bytes.len()));
        if !shorten_models(&mut member.models, budget) || is_long {
            // A revision older than the gossiped one makes the peer fetch the full state.
            member.revision = 0;
        }
        Greeting {
            protocol: PROTOCOL_VERSION,
            cluster: self.cluster,
            member: Some(member),
            clock_ms: clock_skew::clock_ms(),
        }
    }

    /// Marks the initial model load as finished at the current revision. Later calls have no effect.
    pub fn set_loaded(&self) {
        let _before = self.loaded.set(self.state.load().revision);
    }

    /// Whether [`Self::set_loaded`] was called.
    pub fn is_loaded(&self) -> bool {
        self.loaded.get().is_some()
    }

    /// Whether this member is cordoned. Copies nothing, so it suits the request path.
    pub fn is_cordoned(&self) -> bool {
        self.state.load().cordoned
    }

    /// Whether the gossip thread has made progress recently.
    pub fn gossips(&self) -> bool {
        self.gossips.load(Ordering::Relaxed)
    }

    /// Sets [`Self::gossips`].
    pub fn set_gossips(&self, gossips: bool) {
        self.gossips.store(gossips, Ordering::Relaxed);
    }

    /// When this member's newest complete backup began, in seconds since 1970.
    pub fn backup_time(&self) -> Option<u64> {
        Some(self.backup_time.load(Ordering::Relaxed)).filter(|time| *time > 0)
    }

    /// Sets [`Self::backup_time`].
    pub fn set_backup_time(&self, time: Option<u64>) {
        self.backup_time.store(time.unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns this member's id if it still appears to be starting: the revision that `seen` returns for it predates
    /// the end of the initial model load.
    pub fn starts(&self, seen: impl FnOnce(NodeId) -> Option<u64>) -> Option<NodeId> {
        let node = self.state.load().node;
        let is_seen = |loaded: &u64| seen(node).is_some_and(|seen| *loaded <= seen);
        (!self.loaded.get().is_some_and(is_seen)).then_some(node)
    }

    /// Replaces the diagnostics about one subject. Returns the new state if they differ.
    pub fn set_diagnostics(&self, about: &str, mut new: Vec<Diagnostic>) -> Option<MemberState> {
        // Problems sort before warnings, so that the limit never hides that the cluster is degraded.
        new.sort();
        new.truncate(problem::DIAGNOSTICS_PER_SUBJECT_MAX);
        self.change(|state| state.set_diagnostics(about, new))
    }

    /// Updates the state. If anything changed, increments the revision and returns the new state.
    pub fn change(&self, change: impl FnOnce(&mut MemberState)) -> Option<MemberState> {
        let old = self.state.load();
        let mut new = MemberState::clone(&old);
        change(&mut new);
        if new == **old {
            return None;
        }
        new.revision = old.revision + 1;
        self.state.store(Arc::new(new.clone()));
        Some(new)
    }
}

/// Copies an identity's certificate and trust details into the announced state.
pub fn describe(state: &mut MemberState, identity: &Identity, authority: bool) {
    let expires = identity.not_after().duration_since(UNIX_EPOCH);
    state.certificate_expires = expires.map_or(0, |since| since.as_secs());
    state.certificate_generation = identity.holder().generation;
    state.trust = identity.trust().stamp();
    state.authority = authority;
}

#[cfg(test)]
mod tests {
    use lineside_wire::{NodeId, Role};

    use super::*;

    fn state() -> MemberState {
        MemberState {
            name: "press".into(),
            software: "0.1.0".into(),
            epoch: 3,
            certificate_generation: 1,
            ..MemberState::new(NodeId::from_bytes([1; 16]), Role::Node, ([127, 0, 0, 1], 7443).into())
        }
    }

    #[test]
    fn a_member_starts_until_others_have_heard_what_became_of_its_models() {
        let local = LocalMember::new(ClusterId::from_bytes([9; 16]), state());
        assert_eq!(local.starts(|_| Some(7)), Some(NodeId::from_bytes([1; 16])));
        local.change(|state| state.gateway = true).expect("something changed");
        local.set_loaded();
        assert!(local.starts(|_| Some(0)).is_some() && local.starts(|_| None).is_some());
        assert_eq!(local.starts(|_| Some(1)), None);
        local.change(|state| state.gateway = false).expect("something changed");
        local.set_loaded();
        assert_eq!(local.starts(|_| Some(1)), None, "once and for good");
    }

    #[test]
    fn every_change_is_a_new_revision_and_no_change_is_none() {
        let local = LocalMember::new(ClusterId::from_bytes([9; 16]), state());
        assert_eq!(local.change(|state| state.draining = false), None);
        let changed = local.change(|state| state.draining = true).expect("something changed");
        assert_eq!((changed.revision, changed.draining), (1, true));
        assert_eq!(local.greeting().member.expect("a member").revision, 1);
    }
}
