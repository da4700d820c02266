//! Makes one backup, and applies the retention.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    net::SocketAddr,
    num::NonZeroU32,
    path::PathBuf,
};

use lineside_certs::AUTHORITY_DIRECTORY;
use lineside_wire::{ClusterId, NodeId};
use serde::Serialize;

use crate::{
    BackupError, Destination, Gap, Progress, Scratch, Sources, Summary,
    capture::{Capture, Findings},
    destination::{Chunk, Manifest},
    error::{At as _, Result, if_whole},
    gaps,
    index::Index,
    layout,
    packs::{Content, PackReader, PackWriter},
    scrub,
};

/// In the data directory, where the index is while it changes.
const SCRATCH: &str = "run/backup";

/// The space that an index needs to grow in one backup, as a rule: that of 50,000 new files.
const INDEX_GROWTH_BYTES: u64 = 16 << 20;

/// What is backed up, and where.
#[derive(Clone, Debug)]
pub struct Order {
    /// The data directory, whose [`StatusFile`](crate::StatusFile) the caller holds.
    pub data_dir: PathBuf,
    /// What belongs to the member beside it.
    pub sources: Sources,
    /// The member's name.
    pub name: String,
    /// The member's id.
    pub node: NodeId,
    /// The member's cluster.
    pub cluster: ClusterId,
    /// The machine that it replaces, whose backups it may continue.
    pub replaces: Option<NodeId>,
    /// The destination.
    pub directory: PathBuf,
    /// Whether a missing directory is created, though not its parent.
    pub may_create: bool,
    /// Whether the member has backups there. If they are gone, this would fill the disk below a mount point.
    pub expects_backups: bool,
    /// Whether everything is copied again.
    pub is_full: bool,
    /// How many backups stay.
    pub keep: NonZeroU32,
    /// What `keep` means.
    pub retention: Retention,
    /// Paths of the data directory that the caller has found damaged, each with the reason.
    pub damaged: Vec<(PathBuf, String)>,
    /// Where the member listens, so that a restore can tell whether it still runs.
    pub addresses: Vec<SocketAddr>,
    /// The time, in seconds since 1970.
    pub now: u64,
}

/// How an order's number of backups relates to the one that the destination stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retention {
    /// It replaces the stored one. At a full destination, the backups that the new one displaces are deleted first.
    #[default]
    Set,
    /// It is stored if there is none.
    SetIfMissing,
    /// It is ignored. Without a stored one, nothing is deleted.
    Stored,
}

/// A backup that was made and read back.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Created {
    /// The backup.
    #[serde(flatten)]
    pub summary: Summary,
    /// How many backups the destination keeps; `None` is all.
    pub keep: Option<NonZeroU32>,
    /// The backups that were deleted for that.
    pub deleted: Vec<u64>,
    /// What could not be backed up, and why. These are among the notes, too.
    pub damaged: Vec<String>,
    /// The same as data, which the backup stores.
    pub gaps: Vec<Gap>,
}

/// Makes a backup, and says what it has deleted and what it lacks.
///
/// # Errors
/// No backup was added. The earlier ones are as they were, but for those that the error names as deleted.
pub fn create(order: &Order, passphrase: &str, progress: Progress) -> Result<Created> {
    let directory = &order.directory;
    let existing = directory.ancestors().find_map(|above| above.canonicalize().ok());
    let data_dir = order.data_dir.canonicalize().at(&order.data_dir)?;
    if existing.is_some_and(|existing| existing.starts_with(data_dir)) {
        return Err(BackupError::InDataDirectory(directory.clone()));
    }
    let destination = match Destination::open(directory, passphrase, progress.clone()) {
        Err(BackupError::Missing(_)) if order.expects_backups => {
            return Err(BackupError::Unmounted(directory.clone()));
        }
        Err(BackupError::Missing(_)) => {
            if !directory.is_dir() {
                let parent = directory.parent().filter(|_| order.may_create).unwrap_or(directory);
                if !parent.is_dir() {
                    return Err(BackupError::NoDirectory(parent.to_owned()));
                }
                lineside_disk::make_private_subdirectory(directory).at(directory)?;
            }
            Destination::init(directory, passphrase, progress)?
        }
        opened => opened?,
    };
    add(&destination, order)
}

/// Makes a backup at an opened destination.
pub(crate) fn add(destination: &Destination, order: &Order) -> Result<Created> {
    let _lock = destination.lock()?;
    let full = match attempt(destination, order) {
        Err(error) if order.retention == Retention::Set && error.is_full(&order.directory) => error,
        made => return made,
    };
    // The new backup counts as one of those that stay. The empty path stands for all files.
    let keep = NonZeroU32::new(order.keep.get() - 1).unwrap_or(NonZeroU32::MIN);
    let mut deleted = Vec::new();
    let pruned = prune(destination, order, keep, [PathBuf::new()].into(), &mut deleted);
    if deleted.is_empty() {
        return pruned.and(Err(full));
    }
    match pruned.and_then(|_| attempt(destination, order)) {
        Ok(created) => Ok(Created { deleted: [deleted, created.deleted].concat(), ..created }),
        Err(error) => {
            let (path, kind, why) = match error {
                BackupError::Io { path, error } => (path, error.kind(), error.to_string()),
                other => (order.directory.clone(), io::ErrorKind::Other, other.to_string()),
            };
            Err(io::Error::new(kind, format!("{why}, after backup {} was deleted for room", join(&deleted))))
                .at(&path)
        }
    }
}

/// Deletes all but the newest `keep` backups and those with the last good copy of something at or below the `wanted`
/// paths. Returns the older ones that stay for that.
fn prune(
    destination: &Destination,
    order: &Order,
    keep: NonZeroU32,
    wanted: BTreeSet<PathBuf>,
    deleted: &mut Vec<u64>,
) -> Result<Vec<u64>> {
    let manifests = destination.manifests()?;
    let old = Vec::from_iter(manifests.keys().rev().skip(keep.get() as usize).copied());
    let mut spared = Vec::new();
    if !old.is_empty() {
        let newest = manifests.into_values().flatten().next_back();
        spared = scrub::last_copies(destination, wanted, &scratch_path(order, newest.as_ref()))?;
        spared.retain(|number| old.contains(number));
    }
    destination.prune(keep, &spared, deleted)?;
    Ok(spared)
}

/// Where an index is unpacked. A member whose disk is full needs its backup most.
fn scratch_path(order: &Order, previous: Option<&Manifest>) -> PathBuf {
    let bytes: u64 = previous.iter().flat_map(|it| &it.index).map(|chunk| u64::from(chunk.bytes)).sum();
    let free = rustix::fs::statvfs(&order.data_dir).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    // The list of the paths that were seen is at most as large as the index.
    if free.is_ok_and(|free| free < 2 * bytes + INDEX_GROWTH_BYTES) {
        std::env::temp_dir().join(format!("lineside-backup-{:016x}", rand::random::<u64>()))
    } else {
        order.data_dir.join(SCRATCH)
    }
}

fn join(numbers: &[u64]) -> String {
    Vec::from_iter(numbers.iter().map(u64::to_string)).join(", ")
}

/// Makes a backup at a locked destination, and then applies the retention.
fn attempt(destination: &Destination, order: &Order) -> Result<Created> {
    let manifests = destination.manifests()?;
    // The manifests may be elsewhere, and all packs would be deleted as unused.
    if manifests.is_empty() && order.expects_backups {
        return Err(BackupError::Unmounted(order.directory.clone()));
    }
    let number = manifests.keys().next_back().map_or(1, |last| last.saturating_add(1));
    let previous = manifests.into_values().flatten().next_back();
    // The backups of a fresh machine with a lost one's settings would rotate out all that is left of it.
    if let Some(Summary { name, node, .. }) = previous.as_ref().map(|manifest| &manifest.summary)
        && ![Some(order.node), order.replaces].contains(&Some(*node))
    {
        return Err(BackupError::Foreign(name.clone()));
    }
    // What a killed or failed backup has left may be just what fills the destination.
    let clean = || destination.prune(NonZeroU32::MAX, &[], &mut Vec::new());
    clean()?;
    previous.iter().try_for_each(|manifest| destination.check_copies(manifest))?;
    destination.repair_copies()?;
    let run = Run { destination, order, number, previous: previous.as_ref() };
    let written = match run.write() {
        // What was written does not read back. A second failure is the destination's.
        Err(BackupError::Damaged(_)) => clean().and_then(|()| run.write()),
        written => written,
    };
    let (mut created, may_prune) = written.inspect_err(|_| drop(clean()))?;
    let pruned = match created.keep {
        Some(_) if !may_prune => Err("they may have the last good copy of what is damaged".to_owned()),
        Some(keep) => {
            // This run has not read the copies that it took over.
            let carried = created.gaps.iter().map(|gap| gap.path.clone()).collect();
            prune(destination, order, keep, carried, &mut created.deleted).map_err(|error| error.to_string())
        }
        None => Ok(Vec::new()),
    };
    created.summary.notes.extend(match pruned {
        Ok(spared) if spared.is_empty() => None,
        Ok(spared) => {
            Some(format!("backup {} stays: it has the last good copy of what is damaged", join(&spared)))
        }
        Err(why) => Some(format!("old backups were not deleted: {why}")),
    });
    Ok(created)
}

/// One attempt at a backup.
struct Run<'a> {
    destination: &'a Destination,
    order: &'a Order,
    number: u64,
    previous: Option<&'a Manifest>,
}

impl Run<'_> {
    /// Returns the backup, and whether it has a good copy of everything, so that older ones may go.
    fn write(&self) -> Result<(Created, bool)> {
        let Self { destination, order, .. } = *self;
        let scratch = Scratch::new(scratch_path(order, self.previous))?;
        let (index, base) = self.load_index(&scratch)?;
        let mut packs = PackWriter::new(destination, base)?;
        let (member, place) =
            ((&*order.data_dir, &order.sources), fs::metadata(&order.directory).at(&order.directory)?);
        let capture = Capture::new(member, &place, &index, &mut packs, &destination.progress);
        let Findings { notes, damaged } = capture.run(&order.damaged)?;
        packs.finish()?;

        let mut manifest = self.empty_manifest();
        let found = destination.take_damage();
        let mut gaps = gaps::list(&damaged);
        gaps::date(&mut gaps, destination, base.map_or(0, |base| base.summary.number), &index)?;
        let lines = Vec::from_iter(gaps.iter().map(Gap::to_string));
        manifest.gaps = Some(gaps.clone());
        let repaired =
            found.first().map(|first| format!("the destination was damaged ({first}): check its disk"));
        manifest.summary.notes = lines.iter().cloned().chain(repaired).chain(notes).collect();
        self.read_back(&index, &packs, &mut manifest)?;

        let (path, before) = (index.close()?, base.map_or(&[][..], |manifest| &manifest.index[..]));
        (manifest.index, _) = packs.store(&File::open(&path).at(&path)?, &path, Content::Mirrored, before)?;
        count_use(&mut manifest.packs, &manifest.index);
        packs.finish()?;
        manifest.mirrored =
            packs.mirrored.iter().copied().filter(|pack| manifest.packs.contains_key(pack)).collect();
        manifest.summary.copied_bytes = packs.copied_bytes;
        PackReader::new(destination, &manifest.mirrored).copy(&manifest.index, &mut io::sink(), &path)?;
        if let Some(what) = destination.take_damage().pop() {
            return Err(BackupError::Damaged(what));
        }
        destination.commit(&manifest)?;
        // It exists now, so a copy that does not read back is no reason for another attempt under this number.
        destination.repair_copies()?;
        destination
            .manifest(self.number)
            .map_err(|error| io::Error::other(error.to_string()))
            .at(&order.directory)?;

        let is_whole = gaps.iter().all(|gap| gap.has_copy)
            && !manifest.packs.keys().any(|pack| destination.is_marked_damaged(*pack));
        Ok((
            Created {
                summary: manifest.summary,
                keep: manifest.keep,
                deleted: Vec::new(),
                damaged: lines,
                gaps,
            },
            is_whole,
        ))
    }

    /// Returns the index to begin with, and the backup that it is of. A share of that one's data is checked.
    fn load_index(&self, scratch: &Scratch) -> Result<(Index, Option<&Manifest>)> {
        if let Some(base) = self.previous.filter(|_| !self.order.is_full) {
            let mut packs = PackReader::new(self.destination, &base.mirrored);
            if let Some(index) = if_whole(Index::load(&mut packs, &base.index, scratch.path()))? {
                scrub::check_share(&index, base, &mut packs, &self.destination.progress)?;
                return Ok((index, Some(base)));
            }
        }
        Ok((
            Index::load(&mut PackReader::new(self.destination, &BTreeSet::new()), &[], scratch.path())?,
            None,
        ))
    }

    /// Reads the new chunks of the files, and counts all into the manifest.
    fn read_back(&self, index: &Index, packs: &PackWriter<'_>, manifest: &mut Manifest) -> Result<()> {
        let mut reader = PackReader::new(self.destination, &packs.mirrored);
        index.for_each(|path, entry| {
            self.destination.progress.advance(0);
            count_use(&mut manifest.packs, &entry.chunks);
            manifest.summary.files += u64::from(entry.stamp.is_some());
            manifest.summary.has_ca |= path.starts_with(AUTHORITY_DIRECTORY);
            manifest.summary.bytes += entry.bytes;
            manifest.vital.extend(layout::is_vital(path).then(|| (path.into(), entry.clone())));
            let mut new = entry.chunks.iter().filter(|chunk| packs.written.contains(&chunk.pack));
            new.try_for_each(|chunk| reader.copy(&[*chunk], &mut io::sink(), path))
        })
    }

    fn empty_manifest(&self) -> Manifest {
        let Self { order, number, previous, .. } = *self;
        let stored = previous.and_then(|manifest| manifest.keep);
        let keep = match order.retention {
            Retention::Set => Some(order.keep),
            Retention::SetIfMissing => stored.or(Some(order.keep)),
            Retention::Stored => stored,
        };
        // A member that is stopped is expected where it was.
        let known = previous.filter(|_| order.addresses.is_empty()).map(|manifest| &manifest.addresses);
        let summary = Summary {
            number,
            time: order.now,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            name: order.name.clone(),
            node: order.node,
            cluster: order.cluster,
            has_ca: false,
            data_dir: order.data_dir.clone(),
            sources: order.sources.clone(),
            files: 0,
            bytes: 0,
            copied_bytes: 0,
            notes: Vec::new(),
        };
        let (index, packs, mirrored, vital) = Default::default();
        Manifest {
            summary,
            index,
            packs,
            mirrored,
            vital,
            keep,
            addresses: known.unwrap_or(&order.addresses).clone(),
            gaps: None,
        }
    }
}

fn count_use(used: &mut BTreeMap<u64, u64>, chunks: &[Chunk]) {
    for chunk in chunks {
        *used.entry(chunk.pack).or_default() += u64::from(chunk.bytes);
    }
}
