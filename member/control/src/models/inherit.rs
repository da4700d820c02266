//! Fetches the files that a pushed version inherits from the one that serves, so that they are pushed and signed with
//! it.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use lineside_disk::FileWorker;
use lineside_distribution::{Manifest, inherited, replace_file, without_canary};
use lineside_mesh::{Destination, Mesh, Outbound, joined_payloads};
use lineside_node::LegacyModels;
use lineside_wire::{
    ContentHash, Fault, FaultCode, ManifestParams, MemberRow, MemberState, ModelCopy, ModelManifest,
    ModelName, ModelState, ModelVersion, PIECE_BYTES, PieceParams, Standing, decode_part, method,
};
use tokio::time::timeout;

use super::PushError;
use crate::cluster::state::ClusterState;

/// Timeout for a manifest or one piece. A busy member queues requests for pieces.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Chooses the paths to download.
type Wanted<'a> = dyn Fn(&ModelManifest) -> Vec<String> + Sync + 'a;

/// The files that a version inherits, on the local disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inheritance {
    /// The version that the files come from.
    pub from: ModelVersion,
    /// The local files, by manifest path.
    pub files: BTreeMap<String, PathBuf>,
}

impl Inheritance {
    /// Longest wait for [`Self::is_pending`] to end. Files that cannot be read are never announced.
    pub const PENDING_TIMEOUT: Duration = Duration::from_secs(30);

    /// Whether a version of the model has begun to serve, and its member is still hashing its files. A push would miss
    /// them.
    #[must_use]
    pub fn is_pending(rows: &[MemberRow], name: &ModelName) -> bool {
        Self::is_pending_up_to(rows, (name, None))
    }

    /// Like [`Self::is_pending`], for versions up to `version`. A recipe can load an older version beside the newest.
    #[must_use]
    pub fn is_pending_up_to(rows: &[MemberRow], (name, version): (&ModelName, Option<ModelVersion>)) -> bool {
        let alive = rows.iter().filter(|row| row.state.parse() == Ok(Standing::Alive));
        let sharing = alive
            .filter_map(|row| row.member.as_ref())
            .filter_map(|member| Some((member, member.shared.as_ref()?)));
        let (mut serving, mut announced) = (None, None);
        for (member, shared) in sharing {
            let is_in_range = |own: &ModelVersion| is_base(member, (name, version), *own);
            // A version with a reason serves from files that have changed since, and is not announced.
            let ready = member
                .models
                .iter()
                .filter(|model| model.state == ModelState::Ready && model.reason.is_none());
            let versions = ready.filter(|model| model.name == *name).map(|model| model.version);
            serving = serving.max(versions.filter(is_in_range).max());
            let copies = shared.copies.iter().filter(|copy| copy.name == *name && copy.serves);
            announced = announced.max(copies.map(|copy| copy.version).filter(is_in_range).max());
        }
        announced < serving
    }

    /// Waits until nothing [is pending](Self::is_pending_up_to), for `limit` at most.
    pub async fn announced(
        cluster: &ClusterState,
        model: (&ModelName, Option<ModelVersion>),
        limit: Duration,
    ) {
        let mut changed = cluster.changed();
        let announced = changed.wait_for(|()| !Self::is_pending_up_to(cluster.roster().rows(), model));
        drop(timeout(limit, announced).await);
    }

    /// Downloads the files that a new version inherits into `directory`. Returns `None` if there are none.
    ///
    /// The new version consists of `pushed`, and inherits from the highest serving version up to `version`.
    ///
    /// # Errors
    /// No member provides the files, or they cannot be written.
    pub async fn fetch(
        mesh: &Mesh,
        rows: &[MemberRow],
        (name, version): (&ModelName, Option<ModelVersion>),
        pushed: &BTreeMap<String, PathBuf>,
        directory: &Path,
    ) -> Result<Option<Self>, PushError> {
        let pushed: Vec<_> = pushed.keys().map(String::as_str).collect();
        let wanted =
            |base: &ModelManifest| inherited(base, &pushed).iter().map(|file| file.path.clone()).collect();
        Self::fetch_files(mesh, rows, (name, version), &wanted, directory).await
    }

    /// Downloads the whole serving version as the base of a new one that changes only settings or labels.
    ///
    /// `settings` holds the changed files by name. Returns all files of the new version, and the inherited subset.
    ///
    /// # Errors
    /// No version is being served, no member provides its files, or one of the new files would be unused.
    pub async fn with_settings(
        mesh: &Mesh,
        rows: &[MemberRow],
        (name, version): (&ModelName, Option<ModelVersion>),
        settings: BTreeMap<String, PathBuf>,
        directory: &Path,
    ) -> Result<(BTreeMap<String, PathBuf>, Self), PushError> {
        let rejected = |text: String| PushError::Refused(Fault::new(FaultCode::InvalidRequest, text));
        // A signature covers the old settings.
        let wanted = |base: &ModelManifest| {
            base.files
                .iter()
                .map(|file| file.path.clone())
                .filter(|path| !path.ends_with(".signature"))
                .collect()
        };
        let base = Self::fetch_files(mesh, rows, (name, version), &wanted, directory).await?;
        let Self { from, mut files } = base.ok_or_else(|| {
            rejected(format!(
                "these are settings or labels alone, and no version of {name} serves that they could change"
            ))
        })?;
        let has_settings = settings.contains_key("model.toml") || settings.contains_key("config.pbtxt");
        for (own, file) in &settings {
            replace_file(&mut files, own, file.clone(), has_settings)
                .map_err(|why| rejected(format!("{name}: {why}")))?;
        }
        let mut inherited = files.clone();
        inherited.retain(|_, file| file.starts_with(directory));
        Ok((files, Self { from, files: inherited }))
    }

    async fn fetch_files(
        mesh: &Mesh,
        rows: &[MemberRow],
        (name, version): (&ModelName, Option<ModelVersion>),
        wanted: &Wanted<'_>,
        directory: &Path,
    ) -> Result<Option<Self>, PushError> {
        let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
        let copies = present.filter_map(|row| Some((row, row.member.as_ref()?))).flat_map(|(row, member)| {
            let copies = member.shared.iter().flat_map(|shared| &shared.copies);
            let serving = copies.filter(|copy| copy.name == *name && copy.serves);
            serving
                .filter(move |copy| is_base(member, (name, version), copy.version))
                .map(move |copy| (row, copy))
        });
        let copies: Vec<_> = copies.collect();
        let holders_of = |base: &ModelCopy| {
            let same = copies.iter().filter(|(_, copy)| copy.manifest == base.manifest);
            same.map(|(row, _)| Destination::from(*row)).collect::<Vec<_>>()
        };
        // If members disagree, prefer the content that most of them serve.
        let rank = |copy: &&ModelCopy| (copy.version, holders_of(copy).len(), copy.changed_ms);
        let Some(base) = copies.iter().map(|(_, copy)| *copy).max_by_key(rank) else { return Ok(None) };
        let mut failure = String::new();
        for holder in holders_of(base) {
            match download(mesh, holder, base.manifest, wanted, directory).await {
                Ok(files) => return Ok((!files.is_empty()).then_some(Self { from: base.version, files })),
                Err(reason) => failure = reason,
            }
        }
        Err(PushError::Lost(format!("the files of version {} cannot be fetched: {failure}", base.version)))
    }

    /// Returns the file names, for display.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.files.keys().map(|path| path.trim_prefix("version/").to_owned()).collect()
    }
}

/// Whether a member's version `own` can be inherited from, up to `version`. A canary can only if it is the one named.
fn is_base(
    member: &MemberState,
    (name, version): (&ModelName, Option<ModelVersion>),
    own: ModelVersion,
) -> bool {
    let listed = member.models.iter().find(|model| model.name == *name && model.version == own);
    version.is_none_or(|version| own <= version)
        && listed.is_some_and(|model| model.is_stable() || version == Some(own))
}

/// Takes `--canary` out of downloaded settings, since it was for one push.
fn drop_canary(mut files: BTreeMap<String, PathBuf>) -> std::io::Result<BTreeMap<String, PathBuf>> {
    for path in ["model.toml", "version/model.toml"] {
        let Some(file) = files.get(path) else { continue };
        match without_canary(&String::from_utf8_lossy(&fs::read(file)?)) {
            Some(settings) if settings.is_empty() => drop(files.remove(path)),
            Some(settings) => fs::write(file, settings)?,
            None => {}
        }
    }
    Ok(files)
}

async fn download(
    mesh: &Mesh,
    from: Destination,
    hash: ContentHash,
    wanted: &Wanted<'_>,
    directory: &Path,
) -> Result<BTreeMap<String, PathBuf>, String> {
    let call = mesh.call(from, Outbound::new(method::MODELS_MANIFEST, ManifestParams { manifest: hash }));
    let reply =
        timeout(CALL_TIMEOUT, call).await.map_err(|_| "timeout")?.map_err(|error| error.to_string())?;
    let document = decode_part(&reply.result).map_err(|fault| fault.message)?;
    let manifest = Manifest::received(document, hash).map_err(|error| error.to_string())?;
    let wanted = wanted(manifest.document()).into_iter().enumerate();
    let files: BTreeMap<_, _> = wanted.map(|(at, path)| (path, directory.join(at.to_string()))).collect();
    let disk = FileWorker::default();
    let (target, paths) = (directory.to_owned(), files.clone());
    let create = move || {
        let created =
            fs::create_dir_all(target).and_then(|()| paths.values().try_for_each(|path| fs::write(path, "")));
        created.map_err(|error| error.to_string())
    };
    disk.run(create).await.map_err(|error| error.to_string())?;
    for number in 0..manifest.pieces() {
        let Some(piece) = manifest.piece(number) else { break };
        let Some(path) = files.get(piece.path).cloned() else { continue };
        let call = Outbound::new(method::MODELS_PIECE, PieceParams { manifest: hash, piece: number });
        let chunks = joined_payloads(mesh.call_streaming(from, call), PIECE_BYTES as usize);
        let bytes: Bytes =
            timeout(CALL_TIMEOUT, chunks).await.map_err(|_| "timeout")?.map_err(|error| error.to_string())?;
        if !piece.matches(&bytes) {
            return Err(format!("{} changed while it was read", piece.path));
        }
        let append = move || {
            let file = File::options().append(true).open(path);
            file.and_then(|mut file| file.write_all(&bytes)).map_err(|error| error.to_string())
        };
        disk.run(append).await.map_err(|error| error.to_string())?;
    }
    let is_legacy = manifest.document().is_legacy == Some(true);
    let adapt = move || -> std::io::Result<_> {
        let files = drop_canary(files)?;
        let settings = files.get("version/model.toml").or_else(|| files.get("model.toml"));
        settings.filter(|_| is_legacy).map_or(Ok(()), |file| LegacyModels::state_scale(file))?;
        Ok(files)
    };
    disk.run(move || adapt().map_err(|error| error.to_string())).await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use lineside_wire::{ModelInfo, SharedModels, testing};

    use super::*;

    /// Returns a member that serves versions 1 and 2, and has announced `versions`.
    fn announcing(versions: &[u64]) -> [MemberRow; 1] {
        let copy = |version| ModelCopy {
            name: "weld".parse().unwrap(),
            version: ModelVersion(version),
            manifest: ContentHash::from_bytes([0; 32]),
            bytes: 1,
            memory_bytes: 0,
            origin: testing::node_id("press"),
            since_ms: 1,
            changed_ms: 1,
            copies: 0,
            place: String::new(),
            by_hand: false,
            partial: false,
            serves: versions.contains(&version),
            why_more: String::new(),
        };
        let model = |version| ModelInfo {
            version: ModelVersion(version),
            ..testing::model("weld", ModelState::Ready)
        };
        let mut member = testing::member("press", vec![model(1), model(2)]);
        member.shared =
            Some(Box::new(SharedModels { copies: vec![copy(1), copy(2)], ..SharedModels::default() }));
        [testing::row_of(member)]
    }

    #[test]
    fn the_highest_version_in_range_is_pending_until_it_is_announced() {
        let name = "weld".parse().unwrap();
        let pending = |announced: &[u64]| {
            [Some(ModelVersion(1)), None]
                .map(|version| Inheritance::is_pending_up_to(&announcing(announced), (&name, version)))
        };
        assert_eq!(pending(&[2]), [true, false]);
        assert_eq!(pending(&[1]), [false, true]);
        assert_eq!(pending(&[1, 2]), [false, false]);
    }
}
