//! Makes one backup, and applies the retention.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    num::NonZeroU32,
    path::PathBuf,
};

use lineside_certs::AUTHORITY_DIRECTORY;
use lineside_wire::{ClusterId, NodeId};

use crate::{
    BackupError, Destination, Progress, Scratch, Sources, Summary,
    capture::Capture,
    destination::{Chunk, Manifest},
    error::{At as _, Result},
    index::Index,
    packs::{Content, PackWriter},
};

/// In the data directory, where the index is while it changes.
const SCRATCH: &str = "run/backup";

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
    /// The time, in seconds since 1970.
    pub now: u64,
}

/// Makes a backup.
///
/// # Errors
/// No backup was added, and the earlier ones are as they were.
pub fn create(order: &Order, passphrase: &str, progress: Progress) -> Result<Summary> {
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
pub(crate) fn add(destination: &Destination, order: &Order) -> Result<Summary> {
    let _lock = destination.lock()?;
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
    destination.prune(NonZeroU32::MAX)?;
    let written = write(destination, order, number, previous.as_ref().filter(|_| !order.is_full));
    let mut summary = written.inspect_err(|_| drop(destination.prune(NonZeroU32::MAX)))?;
    if let Err(error) = destination.prune(order.keep) {
        summary.notes.push(format!("old backups were not deleted: {error}"));
    }
    Ok(summary)
}

fn write(
    destination: &Destination,
    order: &Order,
    number: u64,
    previous: Option<&Manifest>,
) -> Result<Summary> {
    let scratch = Scratch::new(order.data_dir.join(SCRATCH))?;
    let index_before = previous.map_or(&[][..], |manifest| &manifest.index[..]);
    let index = match Index::load(destination, index_before, scratch.path()) {
        Err(BackupError::Damaged(_)) if previous.is_some() => {
            drop(scratch);
            let mut summary = write(destination, order, number, None)?;
            summary.notes.push("the backup before this one is damaged, so all was copied again".to_owned());
            return Ok(summary);
        }
        index => index?,
    };
    let mut packs = PackWriter::new(destination, previous)?;
    let (member, place) = ((&*order.data_dir, &order.sources), fs::metadata(&order.directory));
    let place = place.at(&order.directory)?;
    let notes = Capture::new(member, &place, &index, &mut packs, &destination.progress).run()?;

    let (mut used, mut files, mut bytes) = (BTreeMap::new(), 0, 0);
    index.for_each(|_, entry| {
        destination.progress.advance(0);
        count_use(&mut used, &entry.chunks);
        files += u64::from(entry.stamp.is_some());
        bytes += entry.bytes;
        Ok(())
    })?;
    let path = index.close()?;
    let (index, _) = packs.store(&File::open(&path).at(&path)?, &path, Content::Changing, index_before)?;
    count_use(&mut used, &index);
    packs.finish()?;

    let summary = Summary {
        number,
        time: order.now,
        release: env!("CARGO_PKG_VERSION").to_owned(),
        name: order.name.clone(),
        node: order.node,
        cluster: order.cluster,
        has_ca: order.data_dir.join(AUTHORITY_DIRECTORY).is_dir(),
        data_dir: order.data_dir.clone(),
        sources: order.sources.clone(),
        files,
        bytes,
        copied_bytes: packs.copied_bytes,
        notes,
    };
    let manifest = Manifest { summary, index, packs: used };
    destination.commit(&manifest)?;
    Ok(manifest.summary)
}

fn count_use(used: &mut BTreeMap<u64, u64>, chunks: &[Chunk]) {
    for chunk in chunks {
        *used.entry(chunk.pack).or_default() += u64::from(chunk.bytes);
    }
}
