//! What people want of the cluster's models: bring one in, remove one, bring it back. Blocks, as the catalog does.

use std::{collections::BTreeSet, sync::Arc};

use lineside_client::Roster;
use lineside_copies::{ListedMember, Manifest, StoreError};
use lineside_wire::{
    ContentHash, Fault, FaultCode, ModelCopy, ModelManifest, ModelName, ModelRemoval, ModelVersion,
    OfferParams, OfferResult, RemoveParams, RemoveResult,
};

use super::{
    Catalog, PieceServer,
    catalog::now_ms,
    server::{Answer, Fetching, Request},
};

/// Versions that are brought in at one time: each has a person who waits.
const OFFERED_MAX: usize = 16;

/// An answer. It is sent when what it says is on the disk: a member that dies behind it must know it when it is back.
pub(super) enum Reply {
    Offer(Answer<OfferResult>, Result<OfferResult, Fault>),
    Remove(Answer<RemoveResult>, Result<RemoveResult, Fault>),
}

impl Reply {
    /// Answers. Who asked may have gone; it is done all the same.
    pub(super) fn send(self) {
        match self {
            Self::Offer(answer, offered) => drop(answer.send(offered)),
            Self::Remove(answer, removed) => drop(answer.send(removed)),
        }
    }
}

impl Catalog {
    /// Does what a person wants, as far as it can be done, and gives the answer. `copies` is what is here.
    pub(super) fn carry_out(
        &mut self,
        request: Request,
        copies: &[ModelCopy],
        members: &[ListedMember<'_>],
        roster: &Roster,
        server: &PieceServer,
    ) -> Reply {
        // Of members that are off, what they had: its version has a number that is taken.
        let others = members.iter().filter(|member| member.node != self.own);
        let everywhere: Vec<_> =
            copies.iter().chain(others.flat_map(|member| &member.shared.copies)).collect();
        // What can be copied from now: what was just removed may be deleted there in this moment.
        let is_removed =
            |copy: &&ModelCopy| self.known.removal(&copy.name, copy.version, copy.manifest).is_some();
        let present = members.iter().filter(|member| member.is_present && member.node != self.own);
        let present = present.flat_map(|member| &member.shared.copies).filter(|copy| !is_removed(copy));
        let there: Vec<_> = copies.iter().chain(present).filter(|copy| !copy.partial).collect();
        match request {
            Request::Offer { params, manifest, by, answer } => {
                // Also those of members that do not share theirs.
                let served = roster.models().iter().filter(|model| model.name == params.name);
                let highest = served.map(|model| model.version).max();
                let offered = self.offer(&params, manifest, (&everywhere, &there), highest, server);
                if let Ok(OfferResult { version, manifest, missing }) = &offered
                    && missing.is_empty()
                {
                    tracing::info!(model = %params.name, %version, %manifest, by, "brought into the cluster");
                    self.note_model((&params.name, *version, *manifest), params.by.as_deref(), &by);
                }
                Reply::Offer(answer, offered)
            }
            Request::Remove { params, by, answer } => {
                let removed = self.remove(&params, &everywhere);
                for ModelRemoval { name, version, manifest, restored, .. } in
                    removed.iter().flat_map(|result| &result.removals)
                {
                    let what = if *restored { "brought back" } else { "removed from the cluster" };
                    tracing::info!(model = %name, %version, %manifest, by, "{what}");
                }
                Reply::Remove(answer, removed)
            }
        }
    }

    /// `everywhere` is what any member has or had, `there` what can be copied now.
    fn offer(
        &mut self,
        params: &OfferParams,
        document: ModelManifest,
        (everywhere, there): (&[&ModelCopy], &[&ModelCopy]),
        highest: Option<ModelVersion>,
        server: &PieceServer,
    ) -> Result<OfferResult, Fault> {
        let OfferParams { name, version, .. } = params;
        let manifest = Manifest::offered(document)
            .map_err(|error| Fault::new(FaultCode::InvalidParams, error.to_string()))?;
        let hash = manifest.hash();
        let result = |version, missing| OfferResult { version, manifest: hash, missing };
        let of_name = || everywhere.iter().filter(|copy| copy.name == *name);
        let in_other_letters = everywhere
            .iter()
            .find(|copy| copy.name != *name && copy.name.as_str().eq_ignore_ascii_case(name.as_str()));
        if let Some(other) = in_other_letters {
            return Err(refused(format!(
                "there is a model {} already, and two names that differ only in capital letters would be taken for each \
                 other: push it as {}",
                other.name, other.name
            )));
        }
        let is_removed =
            |copy: &ModelCopy| self.known.removal(&copy.name, copy.version, copy.manifest).is_some();
        let kept = of_name().filter(|copy| !copy.partial && !is_removed(copy)).map(|copy| copy.version);
        let newest = kept.chain(highest).max();
        // Whoever pushes what an earlier version had wants it to serve again, as the latest does.
        let is_meant = |number: ModelVersion| match version {
            Some(wanted) => *wanted == number,
            None => newest.is_none_or(|newest| newest <= number),
        };
        let same =
            there.iter().find(|copy| copy.name == *name && copy.manifest == hash && is_meant(copy.version));
        if let Some(same) = same {
            self.restore(&same.name, same.version, hash);
            return Ok(result(same.version, Vec::new()));
        }
        let offered = server.offered().get(&hash).cloned();
        let offered = offered.filter(|offered| {
            offered.partial.copy.name == *name
                && version.is_none_or(|version| version == offered.partial.copy.version)
        });
        // The same content has the number that it had.
        let known = of_name().find(|copy| copy.manifest == hash && is_meant(copy.version));
        let known = known.map(|copy| copy.version);
        let number = match (&offered, version.or(known)) {
            (Some(offered), _) => offered.partial.copy.version,
            (None, Some(version)) => version,
            (None, None) => {
                let removed = self.known.removals.iter().filter(|removal| removal.name == *name);
                let taken = of_name().map(|copy| copy.version).chain(removed.map(|removal| removal.version));
                next_version(taken.chain(highest), server, name)
            }
        };
        if let Some(other) = of_name().find(|copy| copy.version == number && copy.manifest != hash) {
            return Err(refused(format!(
                "{name} version {number} is another file already ({}): push it without --version, and it gets the next number, \
                 or remove the other one with `lineside models rm {name} --version {number}`",
                other.manifest.short()
            )));
        }
        let offered = match offered {
            Some(offered) => offered,
            None => self.begin(name, number, manifest, server)?,
        };
        let missing = offered.missing();
        if missing.is_empty() {
            server.offered().remove(&hash);
            let stored = offered.partial.finish().map_err(|error| no_room(&StoreError::Disk(error)))?;
            self.stored.push(stored);
            self.restore(name, number, hash);
        }
        Ok(result(number, missing))
    }

    /// Makes room for a version that is brought in.
    fn begin(
        &self,
        name: &ModelName,
        version: ModelVersion,
        manifest: Manifest,
        server: &PieceServer,
    ) -> Result<Arc<Fetching>, Fault> {
        let now = now_ms();
        let copy = ModelCopy {
            name: name.clone(),
            version,
            manifest: manifest.hash(),
            bytes: manifest.bytes(),
            memory_bytes: 0,
            origin: self.own,
            since_ms: now,
            changed_ms: now,
            copies: 0,
            place: String::new(),
            by_hand: false,
            partial: true,
            serves: false,
            why_more: String::new(),
        };
        if server.offered().len() >= OFFERED_MAX {
            let text = "this member takes in as many models as it can; try again when one of them is there";
            return Err(Fault::new(FaultCode::Busy, text).retry_after_ms(10_000));
        }
        let partial = self.store.begin(&copy, manifest).map_err(|error| no_room(&error))?;
        let here = partial.here().map_err(|error| no_room(&StoreError::Disk(error)))?;
        let offered = Fetching::new(partial, here);
        server.offered().insert(copy.manifest, Arc::clone(&offered));
        Ok(offered)
    }

    /// Takes back that a content was removed.
    fn restore(&mut self, name: &ModelName, version: ModelVersion, manifest: ContentHash) {
        if let Some(removal) = self.known.removal(name, version, manifest).cloned() {
            let restored = ModelRemoval { at_ms: later(removal.at_ms), restored: true, ..removal };
            self.known.merge([&restored].into_iter(), now_ms());
        }
    }

    fn remove(&mut self, params: &RemoveParams, everywhere: &[&ModelCopy]) -> Result<RemoveResult, Fault> {
        let RemoveParams { name, version, restore } = params;
        let is_meant = |of: &ModelName, number: ModelVersion| {
            of == name && version.is_none_or(|version| version == number)
        };
        let known = self.known.removals.iter().filter(|known| is_meant(&known.name, known.version));
        let known: Vec<_> = known.cloned().collect();
        let there = everywhere.iter().filter(|copy| is_meant(&copy.name, copy.version) && !copy.partial);
        let there: BTreeSet<_> = there.map(|copy| (copy.version, copy.manifest)).collect();
        let before = |version, manifest| {
            known.iter().find(|known| known.version == version && known.manifest == manifest)
        };
        let removed =
            known.iter().filter(|known| !known.restored).map(|known| (known.version, known.manifest));
        let removed: BTreeSet<_> = removed.collect();
        let meant = if *restore { removed } else { &there - &removed };
        if meant.is_empty() {
            let what = version.map_or_else(String::new, |version| format!(" version {version}"));
            let text = if *restore {
                format!("{name}{what} was not removed from the cluster")
            } else {
                format!("no member that shares its models has {name}{what}")
            };
            return Err(Fault::new(FaultCode::ModelNotFound, text));
        }
        let removals = meant.into_iter().map(|(version, manifest)| ModelRemoval {
            name: name.clone(),
            version,
            manifest,
            at_ms: later(before(version, manifest).map_or(0, |known| known.at_ms)),
            restored: *restore,
        });
        let removals: Vec<_> = removals.collect();
        self.known.merge(removals.iter(), now_ms());
        if !removals.iter().all(|removal| self.known.removals.contains(removal)) {
            let text = "this cluster remembers as many removals as it can: not all of it was removed";
            return Err(Fault::new(FaultCode::LimitExceeded, text));
        }
        Ok(RemoveResult { removals })
    }
}

/// Now, and later than what was said before: by a clock that was ahead, perhaps.
fn later(than: u64) -> u64 {
    now_ms().max(than.saturating_add(1))
}

/// The number above all that are taken.
fn next_version(
    taken: impl Iterator<Item = ModelVersion>,
    server: &PieceServer,
    name: &ModelName,
) -> ModelVersion {
    let offered = server.offered();
    let offered = offered.values().map(|offered| &offered.partial.copy).filter(|copy| copy.name == *name);
    let highest = taken.chain(offered.map(|copy| copy.version)).max();
    ModelVersion(highest.map_or(1, |highest| highest.0.saturating_add(1)))
}

fn refused(text: String) -> Fault {
    Fault::new(FaultCode::InvalidRequest, text)
}

fn no_room(error: &StoreError) -> Fault {
    Fault::new(FaultCode::LimitExceeded, format!("it cannot be kept here: {error}"))
}
