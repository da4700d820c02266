//! The models of a folder: a repository, and revisions on Hugging Face.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use lineside_distribution::Manifest;
use lineside_hub::Reference;
use lineside_node::{StatedRepository, VersionId};
use lineside_wire::{ContentHash, ModelName, ModelVersion, UsedModel};

use super::{
    layout::{HUB, MODELS, invalid, is_model_file, text},
    plan::{Id, fingerprint},
};
use crate::exit::Failure;

/// The models that a folder states.
#[derive(Default)]
pub(super) struct FolderModels {
    /// The versions to apply, each after the models of its steps.
    pub list: Vec<Model>,
    /// All versions in the repository, also the older ones that nothing uses.
    pub versions: BTreeMap<ModelName, BTreeSet<ModelVersion>>,
}

/// One version in a folder.
#[derive(Clone)]
pub(super) struct Model {
    pub name: ModelName,
    /// Its number in the folder.
    pub version: ModelVersion,
    pub is_highest: bool,
    /// Whether the cluster must have it under this number, because it is pinned or clients call it by that.
    pub is_numbered: bool,
    pub steps: Vec<UsedModel>,
    pub content: Content,
    pub fingerprint: String,
}

#[derive(Clone)]
pub(super) enum Content {
    Files(Files),
    Hub { source: String, reference: Reference, settings: Option<PathBuf> },
}

/// Local files by their manifest paths.
#[derive(Clone)]
pub(super) struct Files {
    pub paths: Arc<BTreeMap<String, PathBuf>>,
    pub manifest: Arc<Manifest>,
}

impl Files {
    /// Reads and hashes the files.
    pub(super) fn of(paths: BTreeMap<String, PathBuf>) -> std::io::Result<Self> {
        Ok(Self { manifest: Arc::new(Manifest::of_files(&paths)?), paths: Arc::new(paths) })
    }
}

/// Whether a path of a manifest is a model file beside the directory of a version that has its own.
pub(super) fn is_unused<'a>(path: &str, all: impl IntoIterator<Item = &'a String>) -> bool {
    let is_model = |path: &str| is_model_file(Path::new(path)) && !path.contains('/');
    is_model(path) && all.into_iter().any(|other| other.strip_prefix("version/").is_some_and(is_model))
}

pub(super) fn fingerprint_of(content: ContentHash) -> String {
    content.to_string()[..24].to_owned()
}

impl Model {
    /// The items that this version is the folder's state of.
    pub(super) fn ids(&self) -> impl Iterator<Item = Id> + use<> {
        let numbered = self.is_numbered.then(|| Id::Version(self.name.clone(), self.version));
        self.is_highest.then(|| Id::Model(self.name.clone())).into_iter().chain(numbered)
    }
}

impl FolderModels {
    /// Reads the models of a folder, whose settings have these `uses`.
    pub(super) fn read(directory: &Path, uses: &[(String, UsedModel)]) -> Result<Self, Failure> {
        let root = directory.join(MODELS);
        let repository =
            (root.exists() || root.is_symlink()).then(|| lineside_node::stated_repository(&root));
        let mut repository = repository.transpose().map_err(|why| invalid(&root, why))?.unwrap_or_default();
        let mut models = Self { list: Vec::new(), versions: repository.versions() };
        models.read_hub(&directory.join(HUB), &mut repository)?;
        if let Some(file) = repository.loose_settings.values().next() {
            return Err(invalid(
                file,
                "it is neither a pipeline with [[steps]], nor the settings of a model here",
            ));
        }
        let mut wanted = Vec::new();
        for (name, all) in &mut models.versions {
            let selected = repository.selected(name);
            all.retain(|version| selected.last().is_none_or(|highest| version <= highest));
            let selected = selected.into_iter().rev().map(Some);
            wanted.extend(
                [None].into_iter().chain(selected).map(|version| UsedModel { name: name.clone(), version }),
            );
        }
        for used in wanted.iter().chain(uses.iter().map(|(_, used)| used)) {
            models.add(used, (&root, &mut repository), &mut Vec::new())?;
        }
        Ok(models)
    }

    fn read_hub(&mut self, file: &Path, repository: &mut StatedRepository) -> Result<(), Failure> {
        let sources: BTreeMap<ModelName, String> =
            toml::from_str(&text(file)?.unwrap_or_default()).map_err(|why| invalid(file, why))?;
        for (name, source) in sources {
            let reference = source.parse().ok().filter(Reference::is_pinned).ok_or_else(|| {
                invalid(
                    file,
                    format_args!(
                        "{name}: write \"hf.co/OWNER/NAME/tree/COMMIT\", with the commit's 40 digits"
                    ),
                )
            })?;
            if self.versions.contains_key(&name) {
                return Err(invalid(
                    file,
                    format_args!("{name} is in {MODELS}/ too; its settings go in {MODELS}/{name}.toml"),
                ));
            }
            let settings = repository.loose_settings.remove(name.as_str());
            let fingerprint = fingerprint(&(&source, settings.as_deref().map(text).transpose()?));
            let (version, content) = (ModelVersion(1), Content::Hub { source, reference, settings });
            let steps = Vec::new();
            self.list.push(Model {
                name,
                version,
                is_highest: true,
                is_numbered: false,
                steps,
                content,
                fingerprint,
            });
        }
        Ok(())
    }

    /// Adds a version after the models of its steps, if the folder has it. `path` has the pipelines that lead to it.
    fn add(
        &mut self,
        used: &UsedModel,
        (root, repository): (&Path, &mut StatedRepository),
        path: &mut Vec<VersionId>,
    ) -> Result<(), Failure> {
        let Some(all) = self.versions.get(&used.name) else { return Ok(()) };
        let highest = all.last().copied();
        let Some(version) = used.version.or(highest).filter(|version| all.contains(version)) else {
            return Ok(());
        };
        let (name, is_numbered, is_highest) =
            (used.name.clone(), used.version.is_some(), Some(version) == highest);
        if let Some(known) = self.list.iter_mut().find(|it| it.name == name && it.version == version) {
            known.is_numbered |= is_numbered;
            return Ok(());
        }
        let id = VersionId { name: name.clone(), version };
        let unusable = |why: String| invalid(root, format_args!("{name} version {version}: {why}"));
        if path.contains(&id) {
            return Err(unusable("its steps lead back to it".to_owned()));
        }
        let found = repository.version(&id).map_err(|why| unusable(why.to_string()))?;
        if let Some(file) = found.files.keys().find(|path| is_unused(path, found.files.keys())) {
            return Err(unusable(format!(
                "{file} is beside its directory, and would not be used: move it into one"
            )));
        }
        let files = Files::of(found.files).map_err(|error| unusable(error.to_string()))?;
        let steps =
            Vec::from_iter(found.steps.into_iter().map(|(name, version)| UsedModel { name, version }));
        path.push(id);
        // A lower version that came first would serve for a moment.
        let first = (!is_highest && path.iter().filter(|it| it.name == name).count() == 1)
            .then(|| UsedModel { name: name.clone(), version: None });
        for step in first.iter().chain(&steps) {
            self.add(step, (root, repository), path)?;
        }
        path.pop();
        let (fingerprint, content) = (fingerprint_of(files.manifest.hash()), Content::Files(files));
        self.list.push(Model { name, version, is_highest, is_numbered, steps, content, fingerprint });
        Ok(())
    }

    /// Whether the folder has a version that a step or a recipe can use.
    pub(super) fn has(&self, used: &UsedModel) -> bool {
        self.list.iter().any(|it| {
            it.name == used.name && used.version.is_none_or(|pin| it.is_numbered && pin == it.version)
        })
    }
}
