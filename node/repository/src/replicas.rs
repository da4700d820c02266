//! Replicas: versions that were copied from other members, and what others may copy from here.
//!
//! A replica lies in a directory of its own outside the repository, which holds a repository with this one version: its
//! settings, labels and tokenizer came with it, and belong to no other version. Where a person has put the same version
//! into the repository, that one counts.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};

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

/// Part of the reason why a version of the repository does not serve after `lineside models rm`.
pub const REMOVED: &str = "was removed from the cluster, and this file was put here by a person";

/// What the cluster adds to a node's repository, and what it keeps from serving.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterModels {
    /// Versions that were copied here.
    pub copies: Vec<Replica>,
    /// Versions that do not serve though they lie in the repository.
    pub withheld: Vec<WithheldVersion>,
    /// Versions that a pipeline pins, while a newer one serves in the cluster and none is here.
    pub outdated_pins: Vec<VersionId>,
    /// Versions that recipes of stations pin. They serve beside the newest, as those of a pipeline's steps do.
    pub station_pins: Vec<VersionId>,
}

/// A version that was copied here.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    /// The model's name.
    pub name: ModelName,
    /// Its version.
    pub version: ModelVersion,
    /// A repository that holds this version and no other.
    pub repository: PathBuf,
}

/// A version of the repository that does not serve.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WithheldVersion {
    /// The model's name.
    pub name: ModelName,
    /// Its version.
    pub version: ModelVersion,
    /// Why, and what to do, for a person. `None` leaves it out of the list of models, like any version that is not chosen.
    pub reason: Option<String>,
}

impl ClusterModels {
    /// The models of which this says something else than `before`.
    pub fn differing(&self, before: &Self) -> BTreeSet<ModelName> {
        fn changed<'a, T: Ord>(now: &'a [T], before: &'a [T]) -> Vec<&'a T> {
            let [now, before] = [now, before].map(BTreeSet::from_iter);
            now.symmetric_difference(&before).copied().collect()
        }
        let copies = changed(&self.copies, &before.copies).into_iter().map(|copy| &copy.name);
        let withheld = changed(&self.withheld, &before.withheld).into_iter().map(|version| &version.name);
        let pins = changed(&self.outdated_pins, &before.outdated_pins).into_iter();
        let pins = pins.chain(changed(&self.station_pins, &before.station_pins)).map(|id| &id.name);
        copies.chain(withheld).chain(pins).cloned().collect()
    }
}

/// A version that serves here, or would at a request, with its files: for whoever copies it to another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionFiles {
    /// The model's name.
    pub name: ModelName,
    /// Its version.
    pub version: ModelVersion,
    /// Whether it was copied here, instead of being put into the repository by a person.
    pub is_copy: bool,
    /// Its files by the path that each has for every member: below `version/` what lies in the version's own directory,
    /// beside it what belongs to the model.
    pub files: BTreeMap<String, PathBuf>,
    /// How many machines of the cluster shall have it, by its settings; 0 is all of them.
    pub copies: u16,
    /// Labels that these machines must have.
    pub place: String,
    /// How they were.
    stamps: Stamps,
    schema: TaskSchema,
}

impl VersionFiles {
    /// Bytes of all its files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.stamps.bytes()
    }

    /// Its files, with the weights of a model that is a single file: only the model says what they are called.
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
    /// Adds the cluster's versions to those of the repository, and takes away what is withheld.
    pub fn add_cluster(&mut self, cluster: &ClusterModels) {
        self.is_empty = self.models.is_empty();
        for WithheldVersion { name, version, reason } in &cluster.withheld {
            let Some(found) = self.models.get_mut(name) else { continue };
            let Some(place) = found.versions.remove(version) else { continue };
            let path = place.unwrap_or_else(|_| Path::new(name.as_str()).join(version.to_string()));
            self.refused.extend(reason.clone().map(|reason| RejectedEntry { path, reason }));
            if found.versions.is_empty() {
                self.models.remove(name);
            }
        }
        for Replica { name, version, repository } in &cluster.copies {
            let is_there = |found: &ModelListing| found.versions.get(version).is_some_and(Result::is_ok);
            if self.models.get(name).is_some_and(is_there) {
                continue;
            }
            let id = VersionId { name: name.clone(), version: *version };
            let copy = read_copy(repository, &id, self.schema)
                .map_err(|error| format!("its replica cannot be read: {error}"));
            let found = self.models.entry(name.clone()).or_default();
            match copy {
                Ok((place, copy)) => {
                    found.versions.insert(*version, Ok(place));
                    self.copies.insert(id, copy);
                }
                Err(reason) => drop(found.versions.insert(*version, Err(reason))),
            }
        }
        self.take_policies();
    }

    /// Of a model that a person has put nothing of into the repository, the settings of its newest copy say which versions
    /// serve.
    fn take_policies(&mut self) {
        // By version, so that the newest one has the last word.
        for (id, copy) in &self.copies {
            let by_hand = |found: &ModelListing| {
                let mut versions = found.versions.iter().filter(|(_, place)| place.is_ok());
                versions.any(|(version, _)| {
                    !self.copies.contains_key(&VersionId { name: id.name.clone(), version: *version })
                })
            };
            let Some(found) = self.models.get_mut(&id.name) else { continue };
            if !by_hand(found) {
                found.policy = copy.policy(&id.name).cloned();
            }
        }
    }

    /// This version alone, as if nobody had looked at its files yet.
    pub fn only(&self, id: &VersionId) -> Self {
        let mut only = Self { root: self.root.clone(), schema: self.schema, ..Self::default() };
        if let Some(copy) = self.copies.get(id) {
            only.copies.insert(id.clone(), copy.only(id));
        }
        let Some(ModelListing { versions, policy, placement, settings, named, files, beside: _, stamps: _ }) =
            self.models.get(&id.name)
        else {
            return only;
        };
        let listing = ModelListing {
            versions: versions
                .get(&id.version)
                .map(|place| (id.version, place.clone()))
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

    /// The files of a version, each with the path that it has for every member. `None` where one of them cannot be given
    /// away: it lies outside, or is no file.
    pub fn version_files(&self, id: &VersionId) -> Option<VersionFiles> {
        if let Some(copy) = self.copies.get(id) {
            return Some(VersionFiles { is_copy: true, ..copy.version_files(id)? });
        }
        let found = self.models.get(&id.name)?;
        let place = found.versions.get(&id.version)?.as_ref().ok()?;
        let stamps = self.stamps(id)?.clone();
        let pipeline = pipeline_file(&self.root, place, &found.settings);
        let files = match &pipeline {
            Some(file) => shared_files(&self.root, file, &stamps)?,
            None => self.model_files(&id.name, place, &stamps)?,
        };
        let own = pipeline.or_else(|| self.own_settings(place));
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

    /// The shared paths of a version that has a graph or a module.
    fn model_files(
        &self,
        name: &ModelName,
        place: &Path,
        stamps: &Stamps,
    ) -> Option<BTreeMap<String, PathBuf>> {
        let mut files = BTreeMap::new();
        for path in stamps.paths() {
            let real =
                fs::canonicalize(path).ok().filter(|real| real.starts_with(&self.root) && real.is_file())?;
            files.insert(shared_path(name, place, path.strip_prefix(&self.root).ok()?)?, real);
        }
        if let Ok(Some(export)) = Export::of_version(&self.root, place) {
            export.flatten(&mut files);
        }
        Some(files)
    }
}

/// The one version of a copy's repository, and where it lies in it.
fn read_copy(repository: &Path, id: &VersionId, schema: TaskSchema) -> io::Result<(PathBuf, Scan)> {
    let scan = read(repository, &BTreeSet::new(), schema)?;
    let place = scan.models.get(&id.name).and_then(|found| found.versions.get(&id.version));
    match place {
        Some(Ok(place)) => Ok((place.clone(), scan)),
        Some(Err(reason)) => Err(io::Error::other(reason.clone())),
        None => Err(io::Error::other("it does not hold that version")),
    }
}

/// What a model's only file is called in the directory of a version.
fn model_name(file: &Path) -> &'static str {
    match ModelFormat::of(file) {
        ModelFormat::Wasm => WASM_FILE,
        _ if is_gguf(file) => GGUF_FILE,
        ModelFormat::Onnx | ModelFormat::Pipeline => MODEL_FILE,
    }
}

/// The path of a version's file for every member, whichever way it lies in this repository.
fn shared_path(name: &ModelName, place: &Path, path: &Path) -> Option<String> {
    let text = |path: &Path| {
        let parts = path.components().map(|part| part.as_os_str().to_str());
        Some(parts.collect::<Option<Vec<_>>>()?.join("/"))
    };
    let file = text(path)?;
    let in_directory = path.strip_prefix(name.as_str()).ok();
    match (path.strip_prefix(place), in_directory) {
        _ if file == format!("{name}.toml") => Some(SETTINGS_FILES[0].to_owned()),
        // Also of a language model, whose own directory is that of its version.
        (_, Some(beside)) if SETTINGS_FILES.iter().any(|settings| beside == Path::new(settings)) => {
            text(beside)
        }
        (Ok(inside), _) if inside.as_os_str().is_empty() => Some(format!("version/{}", model_name(path))),
        (Ok(inside), _) => Some(format!("version/{}", text(inside)?)),
        // `weld.onnx.data`, beside `weld.onnx`.
        (Err(_), None) if layout(place) == Layout::File && file.starts_with(&format!("{name}.")) => {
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
    fn a_version_has_the_same_paths_however_it_lies_in_its_repository() {
        let home = tempfile::tempdir().unwrap();
        for file in ["weld/2/model.onnx", "weld/2/w.bin", "weld/model.toml", "press.onnx", "press.toml"] {
            put(home.path(), file, "");
        }
        put(home.path(), "press.onnx.data", "x");
        put(home.path(), "talk/genai_config.json", r#"{"model": {"context_length": 8, "decoder": {}}}"#);
        put(home.path(), "talk/model.onnx", "x");
        put(home.path(), "talk/model.toml", "");
        let scan = scan(home.path(), &ClusterModels::default());
        assert_eq!(paths(&scan, &id("weld", 2)), ["model.toml", "version/model.onnx", "version/w.bin"]);
        let press = ["model.toml", "version/model.onnx", "version/press.onnx.data"];
        assert_eq!(paths(&scan, &id("press", 1)), press);
        let talk = ["model.toml", "version/genai_config.json", "version/model.onnx"];
        assert_eq!(paths(&scan, &id("talk", 1)), talk);
        assert!(!scan.version_files(&id("weld", 2)).unwrap().is_copy);
    }

    #[test]
    fn a_copy_stands_beside_what_a_person_put_there_and_brings_its_own_settings() {
        let home = tempfile::tempdir().unwrap();
        let (own, copy) = (home.path().join("own"), home.path().join("copy"));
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
    fn what_is_withheld_is_listed_with_its_reason_and_does_not_serve() {
        let home = tempfile::tempdir().unwrap();
        put(home.path(), "weld/1/model.onnx", "x");
        put(home.path(), "weld/2/model.onnx", "x");
        let withheld = WithheldVersion {
            name: "weld".parse().unwrap(),
            version: ModelVersion(2),
            reason: Some("removed".to_owned()),
        };
        let scan = scan(home.path(), &ClusterModels { withheld: vec![withheld], ..ClusterModels::default() });
        assert_eq!(scan.of(&id("weld", 1).name).into_keys().collect::<Vec<_>>(), [ModelVersion(1)]);
        assert_eq!(scan.refused[0].to_string(), "weld/2: removed");
    }
}
