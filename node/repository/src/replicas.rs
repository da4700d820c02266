//! Replicas: versions that were copied from other members, and the files that others may copy from this one.
//!
//! Each replica has its own directory outside the repository, laid out as a repository with just that version. Its
//! settings, labels and tokenizer belong to no other version. If a user has put the same version into the repository,
//! that one takes precedence.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};

use crate::LoadError;
use crate::{
    LocalVersion, ModelFormat, Stamps,
    layout::{GGUF_FILE, Layout, MODEL_FILE, SETTINGS_FILES, VersionId, WASM_FILE, layout},
    listing::{
        contents::{ModelListing, Scan},
        read,
        rejected_entry::RejectedEntry,
    },
};
use crate::{
    export::Export,
    foreign::is_gguf,
    format::{pipeline_file, shared_files},
    settings::{Source, TaskSchema},
};

/// The versions that the cluster adds to a node's repository, and those that it withholds from serving.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterModels {
    /// Versions that were copied here.
    pub copies: Vec<Replica>,
    /// Versions that do not serve, although they are in the repository.
    pub withheld: Vec<WithheldVersion>,
    /// Versions that stop serving even if their replacement cannot be loaded.
    pub withdrawn: Vec<VersionId>,
    /// Versions that a pipeline pins, while a newer one serves in the cluster and none is here.
    pub outdated_pins: Vec<VersionId>,
    /// Versions that station recipes pin. Like those that pipelines pin, they serve beside the newest.
    pub station_pins: Vec<VersionId>,
}

/// A version that was copied here.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    /// The model's name.
    pub name: ModelName,
    /// The model's version.
    pub version: ModelVersion,
    /// A repository that holds this version and no other.
    pub repository: PathBuf,
}

/// A version of the repository that does not serve.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WithheldVersion {
    /// The model's name.
    pub name: ModelName,
    /// The model's version.
    pub version: ModelVersion,
    /// The reason and the remedy, for a user. `None` omits the version from the model list, like any that the policy
    /// does not choose.
    pub reason: Option<String>,
}

impl ClusterModels {
    /// Returns the models whose entries differ from those in `before`.
    pub fn differing(&self, before: &Self) -> BTreeSet<ModelName> {
        fn changed<'a, T: Ord>(now: &'a [T], before: &'a [T]) -> Vec<&'a T> {
            let [now, before] = [now, before].map(BTreeSet::from_iter);
            now.symmetric_difference(&before).copied().collect()
        }
        let copies = changed(&self.copies, &before.copies).into_iter().map(|copy| &copy.name);
        let withheld = changed(&self.withheld, &before.withheld).into_iter().map(|version| &version.name);
        let pins = changed(&self.outdated_pins, &before.outdated_pins).into_iter();
        let pins = pins.chain(changed(&self.station_pins, &before.station_pins));
        let others = pins.chain(changed(&self.withdrawn, &before.withdrawn)).map(|id| &id.name);
        copies.chain(withheld).chain(others).cloned().collect()
    }
}

/// The files of a version that serves here or loads on demand, for copying it to another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionFiles {
    /// The model's name.
    pub name: ModelName,
    /// The model's version.
    pub version: ModelVersion,
    /// Whether the version is a replica, rather than a version that a user put into the repository.
    pub is_copy: bool,
    /// The version's files by their manifest paths, which are the same on every member. The version's own files are
    /// below `version/`, and the model's shared files are beside that.
    pub files: BTreeMap<String, PathBuf>,
    /// The number of replicas that its settings request. 0 means every machine.
    pub copies: u16,
    /// Labels that these machines must have.
    pub place: String,
    /// The stamps of the files when they were listed.
    stamps: Stamps,
    schema: TaskSchema,
}

impl VersionFiles {
    /// Returns the total size of its files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.stamps.bytes()
    }

    /// Whether no file has changed since the version was listed. Reads the disk.
    #[must_use]
    pub fn are_current(&self) -> bool {
        self.stamps.are_current()
    }

    /// Returns the version's files, including the external weights of a single-file model, whose names only the graph
    /// records.
    #[must_use]
    pub fn with_weights(&self) -> BTreeMap<String, PathBuf> {
        let mut all = self.files.clone();
        let single = format!("{}.onnx", self.name);
        let model = all.get("version/model.onnx").filter(|model| model.ends_with(&single));
        if let Some(local) = model.and_then(|model| LocalVersion::find(model, self.schema).ok()) {
            all.extend(local.files);
        }
        all
    }
}

impl Scan {
    /// Adds the cluster's replicas to the repository's versions, and removes the withheld ones.
    pub fn add_cluster(&mut self, cluster: &ClusterModels) {
        self.is_empty = self.models.is_empty();
        for WithheldVersion { name, version, reason } in &cluster.withheld {
            let Some(found) = self.models.get_mut(name) else { continue };
            let Some(version_path) = found.versions.remove(version) else { continue };
            let path = version_path.unwrap_or_else(|_| Path::new(name.as_str()).join(version.to_string()));
            self.refused.extend(reason.clone().map(|reason| RejectedEntry { path, reason }));
            if found.versions.is_empty() {
                self.models.remove(name);
            }
        }
        for Replica { name, version, repository } in &cluster.copies {
            let is_present = |found: &ModelListing| found.versions.get(version).is_some_and(Result::is_ok);
            if self.models.get(name).is_some_and(is_present) {
                continue;
            }
            let id = VersionId { name: name.clone(), version: *version };
            let copy = read_copy(repository, &id, self.schema)
                .map_err(|error| format!("its replica cannot be read: {error}"));
            let found = self.models.entry(name.clone()).or_default();
            match copy {
                Ok((version_path, copy)) => {
                    found.versions.insert(*version, Ok(version_path));
                    self.copies.insert(id, copy);
                }
                Err(reason) => drop(found.versions.insert(*version, Err(LoadError::Files(reason)))),
            }
        }
        self.take_policies();
    }

    /// For a model that exists only as replicas, takes the version policy from the newest replica's settings.
    fn take_policies(&mut self) {
        // Replicas are sorted by version, so the newest one wins.
        for (id, copy) in &self.copies {
            let has_local_version = |found: &ModelListing| {
                let mut versions = found.versions.iter().filter(|(_, version_path)| version_path.is_ok());
                versions.any(|(version, _)| {
                    !self.copies.contains_key(&VersionId { name: id.name.clone(), version: *version })
                })
            };
            let Some(found) = self.models.get_mut(&id.name) else { continue };
            if !has_local_version(found) {
                found.policy = copy.policy(&id.name).cloned();
            }
        }
    }

    /// Returns a scan of only this version, without recorded stamps.
    pub fn only(&self, id: &VersionId) -> Self {
        let mut only = Self { root: self.root.clone(), schema: self.schema, ..Self::default() };
        if let Some(copy) = self.copies.get(id) {
            only.copies.insert(id.clone(), copy.only(id));
        }
        let Some(ModelListing {
            versions,
            policy,
            placement,
            settings,
            named,
            files,
            shared_stamps: _,
            stamps: _,
        }) = self.models.get(&id.name)
        else {
            return only;
        };
        let listing = ModelListing {
            versions: versions
                .get(&id.version)
                .map(|version_path| (id.version, version_path.clone()))
                .into_iter()
                .collect(),
            policy: policy.clone(),
            placement: placement.clone(),
            settings: settings.clone(),
            named: named.clone(),
            files: files.clone(),
            ..ModelListing::default()
        };
        only.models.insert(id.name.clone(), listing);
        only
    }

    /// Returns the files of a version by their manifest paths, or `None` if one cannot be shared because it is outside
    /// the repository or is not a file.
    pub fn version_files(&self, id: &VersionId) -> Option<VersionFiles> {
        if let Some(copy) = self.copies.get(id) {
            return Some(VersionFiles { is_copy: true, ..copy.version_files(id)? });
        }
        let found = self.models.get(&id.name)?;
        let version_path = found.versions.get(&id.version)?.as_ref().ok()?;
        let stamps = self.stamps(id)?.clone();
        let pipeline = pipeline_file(&self.root, version_path, &found.settings);
        let files = match &pipeline {
            Some(file) => shared_files(&self.root, file, &stamps)?,
            None => self.model_files(&id.name, version_path, &stamps)?,
        };
        let own = pipeline.or_else(|| self.own_settings(version_path));
        let own = own.and_then(|own| Source::read(&self.root, &own, self.schema).ok());
        let own = own.map(|(_, settings)| (settings.copies, settings.place));
        let (copies, place) = own.unwrap_or_else(|| found.placement.clone());
        Some(VersionFiles {
            name: id.name.clone(),
            version: id.version,
            is_copy: false,
            files,
            copies,
            place,
            stamps,
            schema: self.schema,
        })
    }

    /// Maps the manifest paths of a version with a graph or a module to its files.
    fn model_files(
        &self,
        name: &ModelName,
        version_path: &Path,
        stamps: &Stamps,
    ) -> Option<BTreeMap<String, PathBuf>> {
        let mut files = BTreeMap::new();
        for path in stamps.paths() {
            let real =
                fs::canonicalize(path).ok().filter(|real| real.starts_with(&self.root) && real.is_file())?;
            files.insert(shared_path(name, version_path, path.strip_prefix(&self.root).ok()?)?, real);
        }
        if let Ok(Some(export)) = Export::of_version(&self.root, version_path) {
            export.flatten(&mut files);
        }
        Some(files)
    }
}

/// Scans a replica's repository, and returns the path of its version with the scan.
fn read_copy(repository: &Path, id: &VersionId, schema: TaskSchema) -> io::Result<(PathBuf, Scan)> {
    let scan = read(repository, &BTreeSet::new(), schema)?;
    let version_path = scan.models.get(&id.name).and_then(|found| found.versions.get(&id.version));
    match version_path {
        Some(Ok(version_path)) => Ok((version_path.clone(), scan)),
        Some(Err(reason)) => Err(io::Error::other(reason.clone())),
        None => Err(io::Error::other("it does not hold that version")),
    }
}

/// Returns the canonical name that a single-file model has in a version's directory.
fn model_name(file: &Path) -> &'static str {
    match ModelFormat::of(file) {
        ModelFormat::Wasm => WASM_FILE,
        _ if is_gguf(file) => GGUF_FILE,
        ModelFormat::Onnx | ModelFormat::Pipeline => MODEL_FILE,
    }
}

/// Returns the manifest path of a version's file, which is independent of this repository's layout.
fn shared_path(name: &ModelName, version_path: &Path, path: &Path) -> Option<String> {
    let text = |path: &Path| {
        let parts = path.components().map(|part| part.as_os_str().to_str());
        Some(parts.collect::<Option<Vec<_>>>()?.join("/"))
    };
    let file = text(path)?;
    let in_directory = path.strip_prefix(name.as_str()).ok();
    match (path.strip_prefix(version_path), in_directory) {
        _ if file == format!("{name}.toml") => Some(SETTINGS_FILES[0].to_owned()),
        // This includes a language model, whose directory is also that of its version.
        (_, Some(beside)) if SETTINGS_FILES.iter().any(|settings| beside == Path::new(settings)) => {
            text(beside)
        }
        (Ok(inside), _) if inside.as_os_str().is_empty() => Some(format!("version/{}", model_name(path))),
        (Ok(inside), _) => Some(format!("version/{}", text(inside)?)),
        // `weld.onnx.data`, beside `weld.onnx`.
        (Err(_), None) if layout(version_path) == Layout::File && file.starts_with(&format!("{name}.")) => {
            Some(format!("version/{file}"))
        }
        (Err(_), Some(beside)) => text(beside),
        (Err(_), None) => Some(file),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(root: &Path, path: &str, text: &str) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn id(name: &str, version: u64) -> VersionId {
        VersionId { name: name.parse().unwrap(), version: ModelVersion(version) }
    }

    fn scan(root: &Path, cluster: &ClusterModels) -> Scan {
        let mut scan = read(root, &BTreeSet::new(), &[]).unwrap();
        scan.add_cluster(cluster);
        for name in scan.names() {
            scan.look_at(&name, scan.of(&name).into_keys());
        }
        scan
    }

    fn paths(scan: &Scan, id: &VersionId) -> Vec<String> {
        scan.version_files(id).unwrap().files.into_keys().collect()
    }

    #[test]
    fn manifest_paths_are_independent_of_the_layout() {
        let root = tempfile::tempdir().unwrap();
        for file in ["weld/2/model.onnx", "weld/2/w.bin", "weld/model.toml", "press.onnx", "press.toml"] {
            put(root.path(), file, "");
        }
        put(root.path(), "press.onnx.data", "x");
        put(root.path(), "talk/genai_config.json", r#"{"model": {"context_length": 8, "decoder": {}}}"#);
        put(root.path(), "talk/model.onnx", "x");
        put(root.path(), "talk/model.toml", "");
        let scan = scan(root.path(), &ClusterModels::default());
        assert_eq!(paths(&scan, &id("weld", 2)), ["model.toml", "version/model.onnx", "version/w.bin"]);
        let press = ["model.toml", "version/model.onnx", "version/press.onnx.data"];
        assert_eq!(paths(&scan, &id("press", 1)), press);
        let talk = ["model.toml", "version/genai_config.json", "version/model.onnx"];
        assert_eq!(paths(&scan, &id("talk", 1)), talk);
        assert!(!scan.version_files(&id("weld", 2)).unwrap().is_copy);
    }

    #[test]
    fn replica_serves_beside_local_versions_with_its_own_settings() {
        let root = tempfile::tempdir().unwrap();
        let (own, copy) = (root.path().join("own"), root.path().join("copy"));
        put(&own, "weld/1/model.onnx", "by hand");
        put(&copy, "weld/2/model.onnx", "x");
        put(&copy, "weld/model.toml", "# of version 2");
        let copied = |version| Replica {
            name: "weld".parse().unwrap(),
            version: ModelVersion(version),
            repository: copy.clone(),
        };
        let cluster = ClusterModels { copies: vec![copied(2), copied(1)], ..ClusterModels::default() };
        let scan = scan(&own, &cluster);
        let files = |version| scan.files(&id("weld", version)).unwrap();
        assert!(files(1).model.starts_with(fs::canonicalize(&own).unwrap()), "a person's own file counts");
        assert!(files(2).model.starts_with(fs::canonicalize(&copy).unwrap()));
        assert_eq!(files(2).repository, fs::canonicalize(&copy).unwrap());
        assert!(scan.version_files(&id("weld", 2)).unwrap().is_copy);
        assert_eq!(cluster.differing(&ClusterModels::default()).len(), 1);
    }

    #[test]
    fn withheld_version_is_listed_with_its_reason_and_does_not_serve() {
        let root = tempfile::tempdir().unwrap();
        put(root.path(), "weld/1/model.onnx", "x");
        put(root.path(), "weld/2/model.onnx", "x");
        let withheld = WithheldVersion {
            name: "weld".parse().unwrap(),
            version: ModelVersion(2),
            reason: Some("removed".to_owned()),
        };
        let scan = scan(root.path(), &ClusterModels { withheld: vec![withheld], ..ClusterModels::default() });
        assert_eq!(scan.of(&id("weld", 1).name).into_keys().collect::<Vec<_>>(), [ModelVersion(1)]);
        assert_eq!(scan.refused[0].to_string(), "weld/2: removed");
    }
}
