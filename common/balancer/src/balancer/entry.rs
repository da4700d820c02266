//! A peer in the balancer's snapshot.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use lineside_wire::ModelInfo;

use super::{
    Peer,
    choose::SLOTS_MAX,
    replica::{Replica, load_time_us},
};
use crate::candidate::Candidate;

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
    pub(super) fn new(candidate: Candidate, peer: Arc<Peer>, previous: Option<&Self>) -> Self {
        let replicas = candidate.models().iter().enumerate().map(|(index, served)| {
            let kept = previous.and_then(|previous| {
                let known = previous.candidate.models().iter().zip(&previous.replicas);
                // The list rarely changes, so the same position comes first.
                let mut known = known.clone().skip(index).chain(known.take(index));
                known.find(|(known, _)| known.name == served.name && known.version == served.version)
            });
            kept.map_or_else(Arc::default, |(_, replica)| Arc::clone(replica))
        });
        Self { replicas: replicas.collect(), candidate, peer }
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
        for ((served, replica), model) in self.candidate.models().iter().zip(&self.replicas).zip(models) {
            if served.name == model.name && served.version == model.version {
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
