//! Persists the versions that operators put into this member's repository, and the removals from the cluster.
//!
//! A content's origin and time of arrival decide between two contents of one version, so they must survive restarts.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use lineside_disk::{self as disk, StateFile};
use lineside_wire::{COPIES_MAX, ContentHash, ModelCopy, ModelName, ModelRemoval, ModelVersion, NodeId};
use serde::{Deserialize, Serialize};

use crate::{DesiredState, desired::FIRST_COUNTER};

/// The state file, which is stored beside the replicas.
const FILE: &str = "known.json";

/// The largest file that is read: twice the size of the largest state.
const BYTES_MAX: u64 = 4 << 20;

/// How long a removal is retained unless the size limit evicts it, in milliseconds. A machine that was offline for a
/// year must not bring the model back.
const REMOVAL_RETENTION_MS: u64 = 2 * 366 * 24 * 3600 * 1000;

/// The persisted state: local versions and cluster-wide removals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownModels {
    /// The versions that operators put into this member's repository.
    #[serde(default)]
    pub versions: Vec<KnownVersion>,
    /// The cluster's removals and restores.
    #[serde(default)]
    pub removals: Vec<ModelRemoval>,
}

/// A version that an operator put into this member's repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownVersion {
    /// The model's name.
    pub name: ModelName,
    /// The version number.
    pub version: ModelVersion,
    /// The hash of the version's manifest.
    pub manifest: ContentHash,
    /// The member that introduced the version to the cluster.
    pub origin: NodeId,
    /// When that member introduced the first content of this version, in milliseconds since 1970.
    pub since_ms: u64,
    /// When that member gave the version this content.
    pub changed_ms: u64,
    /// The model's file.
    pub file: PathBuf,
    /// The file's length, and its modification time in milliseconds since 1970.
    #[serde(default)]
    stamp: (u64, u64),
    /// Whether an operator deleted the file here. Such a version is not fetched again.
    #[serde(default)]
    pub deleted: bool,
    /// The model's counter at the deletion. After a later push of the version, or a rollback to it, it is fetched
    /// again.
    #[serde(default)]
    pub(crate) deleted_at: u64,
}

impl KnownVersion {
    /// Whether the file's length or modification time differs from the recorded one.
    #[must_use]
    pub fn has_changed(&self) -> bool {
        stamp_of(&self.file) != self.stamp
    }
}

fn stamp_of(file: &Path) -> (u64, u64) {
    let Ok(metadata) = std::fs::metadata(file) else { return (0, 0) };
    let modified = metadata.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let modified = modified.unwrap_or_default().as_millis();
    (metadata.len(), u64::try_from(modified).unwrap_or(u64::MAX))
}

impl KnownModels {
    /// Loads the state from `directory`. Returns an empty state if the file is missing or unreadable.
    #[must_use]
    pub fn load(directory: &Path) -> Self {
        let file = directory.join(FILE);
        StateFile::new(&file, BYTES_MAX).read_or_reset().unwrap_or_else(|error| {
            tracing::warn!(file = %file.display(), %error, "the saved model state cannot be read");
            Self::default()
        })
    }

    /// Saves the state in `directory`.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn save(&self, directory: &Path) -> io::Result<()> {
        StateFile::new(directory.join(FILE), BYTES_MAX).write(self)
    }

    /// Records that the repository holds a version with this content. `others` are the other members' replicas.
    pub fn found<'a>(
        &mut self,
        (name, version, manifest, file): (&ModelName, ModelVersion, ContentHash, &Path),
        mut others: impl Iterator<Item = &'a ModelCopy>,
        own: NodeId,
        now_ms: u64,
    ) -> &KnownVersion {
        let at = self.versions.iter().position(|known| known.name == *name && known.version == version);
        let new = |since_ms| KnownVersion {
            name: name.clone(),
            version,
            manifest,
            origin: own,
            since_ms,
            changed_ms: now_ms,
            file: file.to_owned(),
            stamp: stamp_of(file),
            deleted: false,
            deleted_at: 0,
        };
        let known = match at.map(|at| self.versions.remove(at)) {
            Some(known) if known.manifest == manifest => {
                KnownVersion { file: file.to_owned(), stamp: stamp_of(file), deleted: false, ..known }
            }
            // A version's origin may replace it. The new content gets the later time, even if the clock was set back.
            Some(known) if known.origin == own => {
                KnownVersion { changed_ms: now_ms.max(known.changed_ms + 1), ..new(known.since_ms) }
            }
            Some(_) | None => {
                // A file that was copied by hand to several machines keeps the origin and times of the first.
                let same = others
                    .find(|copy| copy.name == *name && copy.version == version && copy.manifest == manifest);
                same.map_or_else(
                    || new(now_ms),
                    |copy| KnownVersion {
                        origin: copy.origin,
                        since_ms: copy.since_ms,
                        changed_ms: copy.changed_ms,
                        ..new(now_ms)
                    },
                )
            }
        };
        self.versions.push(known);
        &self.versions[self.versions.len() - 1]
    }

    /// Marks the versions that no longer serve and whose file is gone as deleted. An operator who deletes a file does
    /// not want it fetched again from other members.
    pub fn look_for_deleted(
        &mut self,
        serving: &BTreeSet<(ModelName, ModelVersion)>,
        desired: &DesiredState,
    ) {
        for known in self.versions.iter_mut().filter(|known| !known.deleted) {
            let is_serving = serving.contains(&(known.name.clone(), known.version));
            // If the parent directories are gone too, the disk is missing, and the file was not deleted.
            let is_gone = |file: &Path| {
                matches!(disk::is_there(file), Ok(false))
                    && file.ancestors().skip(1).take(3).any(|above| above.is_dir())
            };
            if !is_serving && is_gone(&known.file) {
                tracing::info!(
                    model = %known.name, version = %known.version,
                    "deleted here: other members still serve it; `lineside models rm` removes it everywhere"
                );
                (known.deleted, known.deleted_at) = (true, desired.counter(&known.name));
            }
        }
    }

    /// Merges other members' removals and restores. Returns whether anything changed.
    pub fn merge<'a>(&mut self, removals: impl Iterator<Item = &'a ModelRemoval>, now_ms: u64) -> bool {
        let before = self.removals.clone();
        for removal in removals.filter(|removal| now_ms < removal.at_ms.saturating_add(REMOVAL_RETENTION_MS))
        {
            let is_same = |known: &&mut ModelRemoval| {
                known.name == removal.name
                    && known.version == removal.version
                    && known.manifest == removal.manifest
            };
            match self.removals.iter_mut().find(is_same) {
                Some(known) if (known.at_ms, !known.restored) >= (removal.at_ms, !removal.restored) => {}
                Some(known) => *known = removal.clone(),
                None => self.removals.push(removal.clone()),
            }
        }
        self.removals.retain(|removal| now_ms < removal.at_ms.saturating_add(REMOVAL_RETENTION_MS));
        // Over the limit, every member keeps the same entries: removals before restores, and then the latest.
        self.removals.sort_by(|a, b| {
            let key = |removal: &ModelRemoval| (removal.name.clone(), removal.version, removal.manifest);
            let order = a.restored.cmp(&b.restored).then(b.at_ms.cmp(&a.at_ms));
            order.then_with(|| key(a).cmp(&key(b)))
        });
        self.removals.truncate(COPIES_MAX);
        self.removals != before
    }

    /// Whether the repository holds an operator's unchanged file of this version, even if it does not serve.
    #[must_use]
    pub fn has_file(&self, repository: &Path, ModelCopy { name, version, .. }: &ModelCopy) -> bool {
        let mut known = self.versions.iter().filter(|known| known.name == *name && known.version == *version);
        known.any(|known| {
            !known.deleted
                && known.file.starts_with(repository)
                && !known.has_changed()
                && self.removal(name, *version, known.manifest).is_none()
                && known.file.is_file()
        })
    }

    /// Returns the removal of a content, unless it has been restored.
    #[must_use]
    pub fn removal(
        &self,
        name: &ModelName,
        version: ModelVersion,
        manifest: ContentHash,
    ) -> Option<&ModelRemoval> {
        let mut removals = self.removals.iter().filter(|removal| !removal.restored);
        removals.find(|removal| {
            removal.name == *name && removal.version == version && removal.manifest == manifest
        })
    }

    /// Whether an operator deleted this content from this member's repository.
    #[must_use]
    pub fn is_deleted(&self, copy: &ModelCopy, desired: &DesiredState) -> bool {
        let counter = desired.entry(&copy.name, copy.version).map_or(0, |entry| entry.revision.counter);
        self.versions.iter().any(|known| {
            known.deleted
                && counter <= known.deleted_at.max(FIRST_COUNTER)
                && known.name == copy.name
                && known.version == copy.version
                && known.manifest == copy.manifest
        })
    }
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use lineside_wire::testing::node_id;

    use super::*;
    use crate::{manifest::hash_of, plan::tests::copy};

    const WELD: &str = "weld";

    fn found(known: &mut KnownModels, content: &str, others: &[ModelCopy], now_ms: u64) -> KnownVersion {
        let name = WELD.parse().unwrap();
        let version = (&name, ModelVersion(1), hash_of(content.as_bytes()), Path::new("/models/weld.onnx"));
        known.found(version, others.iter(), node_id("own"), now_ms).clone()
    }

    #[test]
    fn replaced_file_keeps_its_versions_first_time() {
        let mut known = KnownModels::default();
        let first = found(&mut known, "a", &[], 100);
        assert_eq!((first.since_ms, first.changed_ms, first.origin), (100, 100, node_id("own")));
        assert_eq!(found(&mut known, "a", &[], 200), first, "nothing has changed");
        let second = found(&mut known, "b", &[], 300);
        assert_eq!((second.since_ms, second.changed_ms), (100, 300));
    }

    #[test]
    fn same_file_on_several_machines_keeps_the_first_origin() {
        let mut known = KnownModels::default();
        let others = [copy(WELD, 1, "a", "press", 50)];
        let same = found(&mut known, "a", &others, 100);
        assert_eq!((same.since_ms, same.origin), (50, node_id("press")));
        let other = found(&mut known, "b", &others, 200);
        assert_eq!(
            (other.since_ms, other.origin),
            (200, node_id("own")),
            "another content, by another person"
        );
    }

    #[test]
    fn deleted_file_is_detected_and_persisted() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("models/weld.onnx");
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(&file, "a").unwrap();
        let mut known = KnownModels::default();
        let name: ModelName = WELD.parse().unwrap();
        known.found((&name, ModelVersion(1), hash_of(b"a"), &file), [].iter(), node_id("own"), 1);
        known.look_for_deleted(&BTreeSet::new(), &DesiredState::default());
        assert!(!known.versions[0].deleted);
        std::fs::remove_file(&file).unwrap();
        known.look_for_deleted(&BTreeSet::new(), &DesiredState::default());
        assert!(known.is_deleted(&copy(WELD, 1, "a", "press", 1), &DesiredState::default()));
        known.save(home.path()).unwrap();
        assert_eq!(KnownModels::load(home.path()), known);
    }

    #[test]
    fn every_member_keeps_the_latest_removals_over_the_limit() {
        let all: Vec<_> = (1..=COPIES_MAX as u64 + 5).collect();
        let removal = |at_ms: &u64| ModelRemoval {
            name: WELD.parse().unwrap(),
            version: ModelVersion(*at_ms),
            manifest: hash_of(b"a"),
            at_ms: *at_ms,
            restored: false,
        };
        let mut known = [KnownModels::default(), KnownModels::default()];
        let removals: Vec<_> = all.iter().map(removal).collect();
        known[0].merge(removals.iter(), 1);
        for removal in removals.iter().rev() {
            known[1].merge([removal].into_iter(), 1);
        }
        assert_eq!(known[0], known[1]);
        assert_eq!(known[0].removals.len(), COPIES_MAX);
        assert!(
            known[0].removals.contains(&removals[all.len() - 1]) && !known[0].removals.contains(&removals[4])
        );
        assert!(!known[0].merge(removals.iter(), 1));
    }

    #[test]
    fn later_of_removal_and_restore_wins_in_any_order() {
        let removal = |at_ms, restored| ModelRemoval {
            name: WELD.parse().unwrap(),
            version: ModelVersion(1),
            manifest: hash_of(b"a"),
            at_ms,
            restored,
        };
        let (removed, restored) = (removal(10, false), removal(20, true));
        for order in [[&removed, &restored], [&restored, &removed]] {
            let mut known = KnownModels::default();
            assert!(known.merge(order.into_iter(), 30));
            assert!(!known.merge(order.into_iter(), 30));
            assert_eq!(known.removals, from_ref(&restored));
        }
        let mut known = KnownModels::default();
        known.merge([&removed].into_iter(), 30);
        assert!(known.removal(&removed.name, removed.version, removed.manifest).is_some());
        assert!(known.merge([].into_iter(), u64::MAX), "some day it is forgotten");
        assert!(known.removals.is_empty());
    }
}
