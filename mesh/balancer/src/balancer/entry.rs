//! A peer in the balancer's snapshot.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use lineside_wire::{ModelInfo, ModelName, ModelVersion};

use super::{
    Peer,
    choose::SLOTS_MAX,
    health::Health,
    replica::{Replica, load_time_us},
};
use crate::candidate::{Candidate, Serves, Wanted};

/// A peer's description, which each update replaces, and its state, which outlives updates.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) candidate: Candidate,
    pub(super) peer: Arc<Peer>,
    /// One for each of the candidate's models, so the member list bounds their number.
    pub(super) replicas: Vec<Arc<Replica>>,
}

impl Entry {
    /// Creates an entry that keeps the replicas of `previous`, as far as the peer still has their versions.
    pub(super) fn new(mut candidate: Candidate, peer: Arc<Peer>, previous: Option<&Self>) -> Self {
        if let Serves::Models(models) = &mut candidate.serves {
            models.sort_by(|a, b| a.name.cmp(&b.name));
        }
        let replicas = candidate.models().iter().map(|served| {
            let kept = previous.and_then(|previous| previous.replica(&served.name, served.version));
            kept.cloned().unwrap_or_default()
        });
        Self { replicas: replicas.collect(), candidate, peer }
    }

    fn replica(&self, name: &ModelName, version: ModelVersion) -> Option<&Arc<Replica>> {
        let mut positions = self.candidate.versions_of(name);
        positions.find(|at| self.candidate.models()[*at].version == version).map(|at| &self.replicas[at])
    }

    /// Returns whether the peer, or the wanted model on it, is out of rotation.
    pub(super) fn is_excluded(&self, wanted: Wanted<'_>, now: u64) -> bool {
        let position = self.candidate.find(wanted).1;
        self.peer.is_excluded(now) || position.is_some_and(|at| self.replicas[at].is_excluded(now))
    }

    /// Returns the health to show for the peer: its own, unless all its models are ejected for longer.
    pub(super) fn overall_health(&self) -> &Health {
        let models = self.replicas.iter().map(|replica| &replica.health);
        let are_ejected = models.clone().all(Health::is_on_probation);
        let first_back = models.filter(|_| are_ejected).min_by_key(|health| health.ejected_until());
        let own = &self.peer.health;
        first_back
            .filter(|it| !own.is_on_probation() || own.ejected_until() < it.ejected_until())
            .unwrap_or(own)
    }

    /// Returns a replica's sessions, or the node's slots if those are unknown.
    pub(super) fn sessions(&self, replica: &Replica) -> u32 {
        match replica.sessions.load(Relaxed) {
            0 => self.candidate.slots.clamp(1, SLOTS_MAX),
            sessions => sessions.min(SLOTS_MAX),
        }
    }

    /// Takes the sessions and the file sizes from the list that the candidate's models were made of.
    pub(super) fn describe(&self, models: &[ModelInfo]) {
        for model in models {
            if let Some(replica) = self.replica(&model.name, model.version) {
                replica.sessions.store(model.slots, Relaxed);
                // A measured load time replaces the guess.
                if replica.load_us.get() == load_time_us(0) {
                    replica
                        .load_us
                        .set(load_time_us(model.engine.as_ref().map_or(0, |engine| engine.file_bytes)));
                }
            }
        }
    }
}
