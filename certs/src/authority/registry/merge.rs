//! Converges two CA hosts, each with its own registry, on one trust list.
//!
//! Revocations and API keys are only ever added, and a revocation by either host overrides the key. Of a client's
//! revisions, the newest wins. A host with entries
//! that the other lacks publishes a higher number. If the contents are equal, the list with the higher number, and then
//! the larger hash, is adopted unchanged, so that the hosts do not republish endlessly.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use lineside_wire::{NodeId, Role};

use super::{DAY, Generation, ListFull, ListedKeys, PublishedList, Registry, RevokedSerial, seconds};

/// Another CA host's trust list, with a verified signature.
#[derive(Clone, Debug)]
pub(in crate::authority) struct RemoteList {
    pub(in crate::authority) published: PublishedList,
    /// Oldest first.
    pub(in crate::authority) authorities: Vec<RemoteAuthority>,
    pub(in crate::authority) nodes: BTreeSet<NodeId>,
    pub(in crate::authority) keys: ListedKeys,
}

/// A CA generation in a [`RemoteList`].
#[derive(Clone, Debug)]
pub(in crate::authority) struct RemoteAuthority {
    pub(in crate::authority) generation: u32,
    pub(in crate::authority) fingerprint: [u8; 32],
    pub(in crate::authority) crl_number: u64,
    /// The revoked serial numbers, with their revocation times.
    pub(in crate::authority) revoked: Vec<(String, u64)>,
}

/// The outcome of a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::authority) enum Merged {
    /// The local list stays current.
    Nothing,
    /// The remote list has become the current one.
    Adopted,
    /// A new list must be signed, with a number greater than this.
    Publish(u64),
}

/// The contents of a trust list, without numbers and signatures.
type Content = (BTreeSet<NodeId>, Vec<(u32, BTreeSet<String>)>, ListedKeys);

impl Registry {
    /// Merges another CA host's list. An unknown certificate is assumed to expire at most `longest` after its
    /// revocation.
    pub(in crate::authority) fn merge(
        &mut self,
        remote: &RemoteList,
        longest: Duration,
        now: SystemTime,
    ) -> Result<Merged, ListFull> {
        self.prune_expired(now);
        let now = seconds(now);
        let before = self.content(now);
        let mut next = self.clone();
        next.add_nodes(remote, now);
        next.add_serials(remote, longest, now);
        next.add_keys(&remote.keys, now);
        next.ensure_capacity(0, now)?;
        next.follow_generations(remote);
        next.prune_retired_generations(now);
        *self = next;
        let ours = self.content(now);
        Ok(self.resolve(remote, before != ours, now))
    }

    /// Strips an older list of its API keys, and of the serial numbers that their node's revocation covers: those would
    /// be added and pruned again with each replay.
    pub(in crate::authority) fn keep_only_revocations(&self, remote: &mut RemoteList) {
        remote.keys.live.clear();
        let covered = self.issued.iter().filter(|row| self.is_node_revoked(row.node));
        let covered: BTreeSet<&String> = covered.map(|row| &row.serial).collect();
        for authority in &mut remote.authorities {
            authority.revoked.retain(|(serial, _)| !covered.contains(serial));
        }
    }

    /// Returns the copy of the registry to transfer to another CA host.
    pub(in crate::authority) fn for_another_host(&self) -> Self {
        // Each token could otherwise be used once on each host.
        let mut copy = Self { tokens: Vec::new(), ..self.clone() };
        // The admin certificates of local commands have this host's name, and would make revocation by name ambiguous.
        // One that lasts for more than a day is a job's, which every host must be able to revoke.
        copy.issued.retain(|row| row.role != Role::Admin || row.issued + DAY < row.not_after);
        copy
    }

    /// Adds to a transferred registry what its receiver had before. Returns whether that changes the trust list.
    pub(in crate::authority) fn absorb(&mut self, own: Self, now: SystemTime) -> Result<bool, ListFull> {
        let now = seconds(now);
        let before = self.content(now);
        self.add_keys(&own.listed_keys(now), now);
        self.revoked_nodes.extend(own.revoked_nodes);
        self.revoked_serials.extend(own.revoked_serials);
        let known: BTreeSet<String> = self.issued.iter().map(|row| row.serial.clone()).collect();
        self.issued.extend(own.issued.into_iter().filter(|row| !known.contains(&row.serial)));
        self.issued.make_contiguous().sort_by_key(|row| row.issued);
        self.tokens = own.tokens;
        self.prune_retired_generations(now);
        self.ensure_capacity(0, now)?;
        Ok(before != self.content(now))
    }

    /// Decides whether to keep the local list, adopt the remote one, or publish a new one.
    fn resolve(&mut self, remote: &RemoteList, changed: bool, now: u64) -> Merged {
        let theirs = (remote.published.number, remote.published.hash);
        let own = (self.trust.number, self.trust.hash);
        let can_sign = self.generations.iter().any(|generation| generation.held);
        let newer_crls = self.generations.iter().all(|ours| {
            let remote = remote.authorities.iter().find(|remote| remote.generation == ours.number);
            remote.is_none_or(|remote| ours.crl_number <= remote.crl_number)
        });
        if own == theirs {
            return Merged::Nothing;
        }
        if own < theirs && (!can_sign || newer_crls && self.is_covered_by(remote, now)) {
            for generation in &mut self.generations {
                let remote = remote.authorities.iter().find(|remote| remote.generation == generation.number);
                generation.crl_number = remote.map_or(generation.crl_number, |remote| remote.crl_number);
            }
            self.trust = remote.published.clone();
            return Merged::Adopted;
        }
        if can_sign && (changed || own.0 <= theirs.0) { Merged::Publish(theirs.0) } else { Merged::Nothing }
    }

    /// Returns whether the remote list contains everything that a local one would, ignoring CRLs that this host cannot
    /// sign.
    fn is_covered_by(&self, remote: &RemoteList, now: u64) -> bool {
        let (nodes, authorities, _) = self.content(now);
        let numbers = remote.authorities.iter().map(|remote| remote.generation);
        numbers.eq(self.generations.iter().map(|ours| ours.number))
            && nodes == remote.nodes
            && self.has_same_keys(&remote.keys, now)
            && authorities.iter().zip(&remote.authorities).zip(&self.generations).all(
                |((ours, remote), generation)| {
                    let theirs: BTreeSet<&String> = remote.revoked.iter().map(|(serial, _)| serial).collect();
                    !generation.held
                        || ours.1.iter().all(|serial| theirs.contains(serial) || self.is_expired(serial, now))
                },
            )
    }

    fn is_expired(&self, serial: &str, now: u64) -> bool {
        self.revoked_serials.get(serial).is_none_or(|revoked| revoked.ends.saturating_add(DAY) <= now)
    }

    fn content(&self, now: u64) -> Content {
        let serials =
            |generation: u32| self.serials_of(generation).into_iter().map(|(serial, _)| serial).collect();
        let authorities =
            self.generations.iter().map(|generation| (generation.number, serials(generation.number)));
        (self.revoked_nodes.keys().copied().collect(), authorities.collect(), self.listed_keys(now))
    }

    fn add_nodes(&mut self, remote: &RemoteList, now: u64) {
        for node in &remote.nodes {
            self.revoked_nodes.entry(*node).or_insert(now);
        }
    }

    fn add_serials(&mut self, remote: &RemoteList, longest: Duration, now: u64) {
        for authority in &remote.authorities {
            for (serial, at) in &authority.revoked {
                let retention = self.retention();
                let known = self.issued.iter_mut().find(|row| row.serial == *serial);
                let ends = known.as_ref().map_or(at.saturating_add(longest.as_secs()), |row| row.not_after);
                if let Some(row) = known {
                    row.revoked.get_or_insert(*at);
                }
                if ends.saturating_add(retention) <= now {
                    continue;
                }
                let fresh = RevokedSerial { generation: Some(authority.generation), at: *at, ends };
                self.revoked_serials
                    .entry(serial.clone())
                    .and_modify(|existing| {
                        // A serial number in the CRLs of two generations is unknown to both hosts.
                        if existing.generation != Some(authority.generation) {
                            existing.generation = None;
                        }
                    })
                    .or_insert(fresh);
            }
        }
    }

    /// Follows a rotation that the other CA host started or finished.
    fn follow_generations(&mut self, remote: &RemoteList) {
        let Some(newest) = remote.authorities.last() else { return };
        let held = |of: &RemoteAuthority| {
            let ours = self.generation(of.generation);
            ours.is_some_and(|ours| ours.held && ours.fingerprint == of.fingerprint)
        };
        let crl_number =
            |of: &RemoteAuthority| self.generation(of.generation).map_or(0, |ours| ours.crl_number);
        match newest.generation.cmp(&self.issuing().number) {
            std::cmp::Ordering::Greater => {
                let listed = remote.authorities.iter().map(|remote| Generation {
                    number: remote.generation,
                    fingerprint: remote.fingerprint,
                    crl_number: crl_number(remote),
                    held: held(remote),
                });
                self.generations = listed.collect();
            }
            // If only one list has the old generation, the rotation has finished.
            std::cmp::Ordering::Equal => {
                let listed: Vec<u32> = remote.authorities.iter().map(|remote| remote.generation).collect();
                self.generations.retain(|ours| listed.contains(&ours.number));
            }
            std::cmp::Ordering::Less => {}
        }
    }
}
