//! Builds the two model repositories of a comparison, which differ in one model.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use lineside_client::Client;
use lineside_distribution::{Manifest, inherited};
use lineside_member::Inheritance;
use lineside_node::{LegacyModels, LocalVersion, check_version, local_version, repository_versions};
use lineside_teach_driver::runner::Side;
use lineside_wire::{MemberRow, ModelName, ModelVersion};
use tokio::time::{Instant, sleep};

use super::{
    super::{pull, versions::POLL_INTERVAL},
    Candidate,
};
use crate::{
    commands::{
        connect::{members, running_here},
        records::source::serving,
    },
    config::Config,
    exit::{Exit, Failure},
    output::{self, Progress},
};

/// The prefix of a manifest's paths that are in the version's folder.
const VERSION_PREFIX: &str = "version/";

/// A version's files by their paths in a manifest.
type Files = BTreeMap<String, PathBuf>;

pub(super) struct Repositories<'a> {
    client: &'a Client,
    /// The model repository of this machine's member.
    local: Option<PathBuf>,
    directory: &'a Path,
    legacy_models: Arc<LegacyModels>,
}

impl<'a> Repositories<'a> {
    pub(super) fn new(client: &'a Client, config: &Config, directory: &'a Path) -> Self {
        let member = running_here(config).ok().filter(|member| member.node == client.node());
        Self {
            client,
            local: member.and_then(|member| member.models),
            directory,
            legacy_models: Arc::default(),
        }
    }

    /// Returns the serving side and the candidate's. `replayed` is `name`, or a pipeline with it as a step.
    pub(super) async fn fill(
        &self,
        replayed: &ModelName,
        name: &ModelName,
        candidate: &Candidate,
        inherits: bool,
    ) -> Result<[Side; 2], Failure> {
        let (version, files) = self.fetch(name, None).await?;
        let side = |folder: &str, description| self.side(folder, description);
        let serving = side("serving", format!("version {version}"));
        copy_version(&serving.repository, name, version, &files)?;
        let (other, files) = match candidate {
            Candidate::Serving => (side("candidate", serving.description.clone()), files),
            Candidate::Version(number) => {
                (side("candidate", format!("version {number}")), self.fetch(name, Some(*number)).await?.1)
            }
            Candidate::Path(path) => {
                let (files, inherited) = read(path, inherits.then_some(&files))?;
                (Side { inherited, ..side("candidate", path.display().to_string()) }, files)
            }
        };
        // The candidate gets the serving version's number, which inherited settings or a pipeline's step may refer to.
        copy_version(&other.repository, name, version, &files)?;
        for side in [&serving, &other] {
            if replayed == name {
                self.add_steps(side, name, version, None).await?;
            } else {
                let (number, files) = self.fetch(replayed, None).await?;
                copy_version(&side.repository, replayed, number, &files)?;
                self.add_steps(side, replayed, number, Some((name, version))).await?;
            }
        }
        let stored =
            if matches!(candidate, Candidate::Path(_)) { vec![&serving] } else { vec![&serving, &other] };
        stored.into_iter().try_for_each(|side| self.keep_scale(side))?;
        Ok([serving, other])
    }

    fn side(&self, folder: &str, description: String) -> Side {
        let (repository, legacy_models) = (self.directory.join(folder), Arc::clone(&self.legacy_models));
        Side { repository, description, inherited: Vec::new(), legacy_models }
    }

    /// Runs the cluster's models as it does: one that states no normalisation serves only if it is a legacy model.
    fn keep_scale(&self, side: &Side) -> Result<(), Failure> {
        Ok(self
            .legacy_models
            .record(std::slice::from_ref(&side.repository))
            .map_err(|error| side.unloadable(error))?)
    }

    /// Returns a repository with one version, and that version's folder: the files at `path`, or else the cluster's.
    pub(super) async fn single(
        &self,
        folder: &str,
        (name, version): (&ModelName, Option<ModelVersion>),
        path: Option<&Path>,
    ) -> Result<(Side, PathBuf), Failure> {
        let (version, files) = match path {
            Some(path) => (ModelVersion(1), read(path, None)?.0),
            None => self.fetch(name, version).await?,
        };
        let description =
            if path.is_some() { "the taught model".to_owned() } else { format!("{name} version {version}") };
        let side = self.side(folder, description);
        copy_version(&side.repository, name, version, &files)?;
        self.add_steps(&side, name, version, None).await?;
        if path.is_none() {
            self.keep_scale(&side)?;
        }
        let folder = side.repository.join(name.as_str()).join(version.to_string());
        Ok((side, folder))
    }

    /// Adds the models of a pipeline's steps, except `compared`, which is already present and must be one of the steps.
    async fn add_steps(
        &self,
        side: &Side,
        name: &ModelName,
        version: ModelVersion,
        compared: Option<(&ModelName, ModelVersion)>,
    ) -> Result<(), Failure> {
        let needs =
            check_version(&side.repository, name.clone(), version).map_err(|why| side.unloadable(why))?;
        let mut steps = needs.map(|needs| needs.models).unwrap_or_default();
        if let Some((model, serving)) = compared {
            let count = steps.len();
            steps.retain(|(step, pinned)| step != model || pinned.is_some_and(|pinned| pinned != serving));
            if steps.len() == count {
                let what = format!("no step of {name} runs the serving version of {model}");
                return Err(Failure::new(
                    Exit::Failure,
                    what,
                    "",
                    format!("`lineside models {name}` lists its steps"),
                ));
            }
        }
        for (step, pinned) in steps {
            let (version, files) = self.fetch(&step, pinned).await?;
            copy_version(&side.repository, &step, version, &files)?;
        }
        Ok(())
    }

    /// Returns the files of a version, by default the serving one. Downloads a replica, or else uses this machine's
    /// repository.
    async fn fetch(
        &self,
        name: &ModelName,
        version: Option<ModelVersion>,
    ) -> Result<(ModelVersion, Files), Failure> {
        let deadline = Instant::now() + Inheritance::PENDING_TIMEOUT;
        let mut rows = members(self.client).await?.members;
        while Inheritance::is_pending_up_to(&rows, (name, version)) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            rows = members(self.client).await?.members;
        }
        let version =
            version.or_else(|| Some(serving(&rows, name.as_str())?.1.version)).ok_or_else(|| {
                Failure::new(
                    Exit::Failure,
                    format!("no node serves {name}"),
                    "",
                    "`lineside models` lists the models",
                )
            })?;
        let what = format!("cannot fetch {name} version {version}");
        let path = |repository: &Path| repository.join(name.as_str()).join(version.to_string());
        let downloads = self.directory.join("downloads").join(version.to_string());
        let found = if path(&downloads).exists() {
            path(&downloads)
        } else if let Some((copy, holders)) = pull::replica(&rows, name, Some(version)) {
            let mut quiet = Progress::start(true);
            let written = Box::pin(pull::download(self.client, copy, &holders, &downloads, &mut quiet)).await;
            written.map_err(|why| Failure::new(Exit::Failure, &what, why, "try again"))?;
            path(&downloads)
        } else {
            self.local_path(name, version).ok_or_else(|| not_distributed(&what, &rows, name, version))?
        };
        let files = local_version(&found).map_err(|why| Failure::new(Exit::Failure, what, why, ""))?.files;
        Ok((version, files))
    }

    /// Finds a version in the local member's repository. Members distribute such a version only while it serves.
    fn local_path(&self, name: &ModelName, version: ModelVersion) -> Option<PathBuf> {
        let versions = repository_versions(self.local.as_ref()?).ok()?;
        Some(versions.iter().find(|found| found.name == *name && found.version == version)?.path())
    }
}

/// Returns a local candidate's files, including those that a push would inherit from `serving`, and the inherited
/// files' names.
fn read(path: &Path, serving: Option<&Files>) -> Result<(Files, Vec<String>), Failure> {
    let unusable =
        |why: String| Failure::new(Exit::Failure, format!("{} does not load", path.display()), why, "");
    let LocalVersion { mut files, .. } = local_version(path).map_err(|error| unusable(error.to_string()))?;
    let Some(serving) = serving else { return Ok((files, Vec::new())) };
    let manifest = Manifest::of_files(serving).map_err(|error| unusable(error.to_string()))?;
    let own: Vec<_> = files.keys().map(String::as_str).collect();
    let mut names = Vec::new();
    for file in inherited(manifest.document(), &own) {
        files.extend(serving.get(&file.path).map(|source| (file.path.clone(), source.clone())));
        names.push(file.path.strip_prefix(VERSION_PREFIX).unwrap_or(&file.path).to_owned());
    }
    Ok((files, names))
}

fn not_distributed(what: &str, rows: &[MemberRow], name: &ModelName, version: ModelVersion) -> Failure {
    let has_version = |row: &&MemberRow| {
        row.member.as_ref().is_some_and(|member| {
            let idle = member.shared.as_ref().and_then(|shared| shared.idle.get(name));
            idle.is_some_and(|versions| versions.contains(&version))
                || member.models.iter().any(|model| model.name == *name && model.version == version)
        })
    };
    let holders: Vec<_> = rows.iter().filter(has_version).map(|row| row.name.clone()).collect();
    if holders.is_empty() {
        let remedy = format!("`lineside models history {name}` lists its versions");
        return Failure::new(Exit::Failure, what, "no running member has it", remedy);
    }
    let why = format!("it is only in the model repository of {}", output::abbreviated_list(&holders));
    Failure::new(Exit::Failure, what, why, "run this command there")
}

/// Puts a version into a repository. A node follows no link out of its repository, so the files are copied.
fn copy_version(
    repository: &Path,
    name: &ModelName,
    version: ModelVersion,
    files: &Files,
) -> Result<(), Failure> {
    let model = repository.join(name.as_str());
    for (path, file) in files {
        let target = match path.strip_prefix(VERSION_PREFIX) {
            Some(path) => model.join(version.to_string()).join(path),
            None => model.join(path),
        };
        // Two versions of a step's model may share this file.
        if target.exists() {
            continue;
        }
        let copied =
            fs::create_dir_all(target.parent().unwrap_or(&model)).and_then(|()| fs::copy(file, &target));
        copied.map_err(|error| {
            let what = format!("cannot copy {}", file.display());
            Failure::new(Exit::Failure, what, error, "set TMPDIR to a directory with room for both models")
        })?;
    }
    Ok(())
}
