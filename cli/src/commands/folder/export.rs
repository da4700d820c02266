//! Writes a cluster's state into a folder.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, bail};
use lineside_client::Client;
use lineside_distribution::Manifest;
use lineside_member::config::layers::{self, Layer, Layers};
use lineside_node::LegacyModels;
use lineside_wire::{
    ContentHash, MemberRow, MemberState, ModelName, ModelVersion, UsedModel, display::printable,
    time::unix_seconds, wall_clock,
};
use serde_json::json;

use super::{
    applied::{Alias, Applied, Lock},
    apply::warn_of_settings,
    clients::FolderClients,
    cluster::{self, Cluster},
    compare::{self, live_steps},
    layout::{CLIENTS, ENTRIES, Folder, HUB, LOCK, MODELS, settings_file},
    models::{Content, fingerprint_of, is_unused},
    plan::{Id, Known},
    settings,
};
use crate::{
    commands::models::{pull, versions::listed},
    config::Settings,
    exit::{Exit, Failure, OrFail as _, Outcome},
    output::{self, Format, Progress},
};

/// How long a member that has just started gets to share its models.
const SHARING_TIMEOUT: Duration = Duration::from_secs(20);

/// Keeps git from changing the line ends, and with them the content, of a model.
const GIT_ATTRIBUTES: &str = "models/** -text\n";

type Versions = BTreeMap<ModelVersion, ContentHash>;

/// Reads the folder that an export is to bring up to date, if there is one.
pub(super) fn existing(directory: &Path, is_forced: bool) -> Result<Option<Folder>, Failure> {
    match ENTRIES.iter().find(|entry| directory.join(entry).exists()) {
        None => Ok(None),
        Some(_) if is_forced => Folder::read(directory).map(Some),
        Some(entry) => Err(Failure::new(
            Exit::Failure,
            "nothing was exported",
            format!("{} has {entry} already", directory.display()),
            "name a new folder, or commit this one and add --force, which replaces what differs from the cluster",
        )),
    }
}

/// Exports the cluster. What the folder had `before` stays as it is written, as far as it is equal.
pub(super) async fn run(
    client: &Client,
    directory: &Path,
    before: Option<Folder>,
    format: Format,
) -> Outcome {
    crate::commands::models::versions::wait(client, SHARING_TIMEOUT, has_shared_all).await?;
    let cluster = Box::pin(Cluster::fetch(client)).await?;
    let known =
        cluster.record.base(client.cluster(), before.as_ref().and_then(|folder| folder.lock.as_ref()));
    let export = Export { client, cluster: &cluster, directory, before: before.as_ref(), known };
    let (models, what) =
        (export.select(), format!("the cluster was not exported to {}", directory.display()));
    let written = Box::pin(export.models(&models, format)).await.and_then(|()| export.texts());
    written.or_fail(
        Exit::Failure,
        &what,
        "check that the folder is writable, and that `lineside status` is healthy",
    )?;

    let path = directory.to_owned();
    let folder =
        lineside_member::on_thread(move || Folder::read(&path)).await.or_fail(Exit::Failure, &what, "")??;
    let lock = json!(export.lock(&folder, &models)).to_string() + "\n";
    lineside_disk::write_whole(&directory.join(LOCK), lock.as_bytes(), 0o644).or_fail(
        Exit::Failure,
        &what,
        "",
    )?;

    let (secrets, left_out) = (secrets(&folder.settings), left_out(&cluster, &models));
    let (settings, clients) = (folder.settings.entries().count(), folder.clients.len());
    let text =
        format!("{}: {} models, {settings} settings, {clients} clients\n", directory.display(), models.len());
    let names = Vec::from_iter(models.keys());
    format.write(text, &json!({"models": names, "settings": settings, "clients": clients, "secrets": secrets, "left_out": left_out}))?;
    secrets.iter().for_each(|secret| output::note(format_args!("secret left out: {}", printable(secret))));
    left_out.iter().for_each(|what| output::note(format_args!("warning: left out: {}", printable(what))));
    if cluster.settings.all != cluster.settings.verified {
        output::note(
            "warning: some settings have no valid signature, so check them: see `lineside config history`",
        );
    }
    warn_of_settings(&cluster.rows);
    Ok(Exit::Ok)
}

/// Whether the members that share models have listed all that they serve.
fn has_shared_all(rows: &[MemberRow]) -> bool {
    let is_done = |MemberState { shared, models, .. }: &MemberState| {
        let Some(shared) = shared else { return true };
        let mut serving = models.iter().filter(|it| it.takes_requests());
        serving.all(|own| shared.copies.iter().any(|it| (&it.name, it.version) == (&own.name, own.version)))
    };
    cluster::alive(rows).flat_map(|row| &row.member).all(is_done)
}

/// Lists the models that serve, and whose files no member offers.
fn unshared(cluster: &Cluster) -> impl Iterator<Item = &ModelName> {
    let listed = cluster::alive(&cluster.rows).flat_map(|row| &row.member).flat_map(|member| &member.models);
    listed
        .filter(|it| it.takes_requests() && !cluster.models.versions.contains_key(&it.name))
        .map(|it| &it.name)
}

/// Names the models that the folder lacks.
fn left_out(cluster: &Cluster, models: &BTreeMap<ModelName, Versions>) -> BTreeSet<String> {
    let unshared = unshared(cluster).map(|name| format!("{name}, which no member shares (node.share)"));
    let unproven = models.iter().filter_map(|(name, versions)| {
        let (highest, _) =
            cluster.models.highest(name).filter(|(highest, _)| !versions.contains_key(highest))?;
        Some(format!(
            "{name} version {highest}, which is a canary or does not serve: export again once it serves"
        ))
    });
    unshared.chain(unproven).collect()
}

/// Names the secrets that settings have a placeholder or a file for.
fn secrets(settings: &Layers) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (to, key, value) in settings.entries() {
        let name = settings::name(to, key);
        if value.as_ref().is_some_and(|value| layers::lacks_secret(key, value)) {
            found.insert(format!("the secret in {name}"));
        }
        found.extend(
            value
                .iter()
                .flat_map(|value| Settings::files_of(key, value))
                .map(|it| format!("the file {it}, for {name}")),
        );
    }
    found
}

struct Export<'a> {
    client: &'a Client,
    cluster: &'a Cluster,
    directory: &'a Path,
    before: Option<&'a Folder>,
    known: Applied,
}

impl Export<'_> {
    /// Selects the versions that serve or are pinned. A canary has yet to prove itself, unless it is the folder's own.
    fn select(&self) -> BTreeMap<ModelName, Versions> {
        let (cluster, pins) = (self.cluster, self.pins());
        let (wanted, live) =
            self.before.map(|it| compare::items(it, cluster, &self.known)).unwrap_or_default();
        let mut models = cluster.models.versions.clone();
        for (name, versions) in &mut models {
            let (id, own) =
                (Id::Model(name.clone()), Vec::from_iter(listed(&cluster.rows, name).map(|(_, it)| it)));
            let serves =
                |version| own.iter().any(|it| it.version == version && it.takes_requests() && it.is_stable());
            let (highest, has_any) =
                (versions.keys().last().copied(), versions.keys().any(|version| serves(*version)));
            let is_stated = wanted.get(&id).is_some_and(|item| live.get(&id) == Some(item));
            let is_under_way = is_stated && !highest.is_some_and(serves);
            versions.retain(|version, _| {
                let is_highest = Some(*version) == highest;
                pins.iter().any(|used| used.name == *name && used.version == Some(*version))
                    || if is_under_way {
                        is_highest || wanted.contains_key(&Id::Version(name.clone(), *version))
                    } else {
                        serves(*version)
                            || is_highest && (!has_any || own.iter().all(|it| it.version != *version))
                    }
            });
        }
        models
    }

    /// Lists the versions that stations and pipelines use by their numbers.
    fn pins(&self) -> Vec<UsedModel> {
        let of_settings = settings::uses(&self.cluster.settings.all).into_iter().map(|(_, used)| used);
        let all = of_settings.chain(live_steps(&self.cluster.rows).map(|(_, used)| used.clone()));
        all.filter(|used| used.version.is_some()).collect()
    }

    fn alias(&self, name: &ModelName, content: ContentHash) -> Option<&Alias> {
        self.known.aliases.get(name)?.get(&content)
    }

    /// Whether the folder had a model as the cluster has it.
    fn had(&self, name: &ModelName, versions: &Versions) -> bool {
        let stated =
            Vec::from_iter(self.before.iter().flat_map(|it| &it.models.list).filter(|it| it.name == *name));
        versions.iter().all(|(version, content)| {
            let is_highest = versions.keys().last() == Some(version);
            let known =
                [Some(fingerprint_of(*content)), self.alias(name, *content).map(|it| it.fingerprint.clone())];
            stated.iter().any(|it| {
                it.is_highest == is_highest
                    && (it.version == *version || is_highest && versions.len() == 1 && !self.is_pinned(name))
                    && known.contains(&Some(it.fingerprint.clone()))
            })
        })
    }

    fn is_pinned(&self, name: &ModelName) -> bool {
        self.pins().iter().any(|used| used.name == *name)
    }

    /// Downloads the models that the folder lacks. Only then do they replace those that it had.
    async fn models(&self, models: &BTreeMap<ModelName, Versions>, format: Format) -> anyhow::Result<()> {
        fs::create_dir_all(self.directory)?;
        let staging = tempfile::Builder::new().prefix(".export-").tempdir_in(self.directory)?;
        let (mut progress, mut sources, mut kept) = (
            Progress::start(format == Format::Json),
            toml::Table::new(),
            Vec::from_iter(unshared(self.cluster)),
        );
        for (name, versions) in models {
            let source =
                versions.values().next().and_then(|content| self.alias(name, *content)?.source.clone());
            let source = source.filter(|_| versions.len() == 1 && !self.is_pinned(name));
            let is_on_hub = source.is_some();
            let had_files = self.before.is_some_and(|it| it.models.versions.contains_key(name));
            if self.had(name, versions) && (is_on_hub || had_files) {
                kept.push(name);
            } else {
                progress.step(format_args!("downloading {name}"));
                let downloaded = Box::pin(self.download(name, versions, is_on_hub, staging.path())).await;
                downloaded.with_context(|| format!("{name} cannot be downloaded"))?;
            }
            let is_stated_by_files = had_files && kept.last() == Some(&name);
            sources.extend(
                source.filter(|_| !is_stated_by_files).map(|source| (name.to_string(), source.into())),
            );
        }
        let root = self.directory.join(MODELS);
        self.delete_models(&root, &kept)?;
        for entry in fs::read_dir(staging.path())? {
            let entry = entry?;
            fs::create_dir_all(&root)?;
            fs::rename(entry.path(), root.join(entry.file_name()))?;
        }
        let before = fs::read_to_string(self.directory.join(HUB)).ok().and_then(|text| text.parse().ok());
        self.write(Path::new(HUB), &sources.to_string(), before.as_ref() == Some(&sources))
    }

    /// Deletes the files of the models that the folder had, except those that are `kept`.
    fn delete_models(&self, root: &Path, kept: &[&ModelName]) -> anyhow::Result<()> {
        let (mut gone, mut used) = (BTreeSet::new(), BTreeSet::new());
        let Some(real) = self.before.and_then(|_| root.canonicalize().ok()) else { return Ok(()) };
        for model in self.before.iter().flat_map(|folder| &folder.models.list) {
            let paths = if kept.contains(&&model.name) { &mut used } else { &mut gone };
            let own =
                ["", ".toml", ".onnx", ".gguf", ".wasm"].map(|ending| format!("{}{ending}", model.name));
            paths.extend(own.iter().map(|entry| real.join(entry)));
            if let Content::Files(files) = &model.content {
                paths.extend(files.paths.values().filter(|file| file.starts_with(&real)).cloned());
            }
        }
        for path in gone.iter().filter(|path| !used.iter().any(|used| used.starts_with(path))) {
            if path.is_dir() { fs::remove_dir_all(path) } else { lineside_disk::remove(path) }?;
        }
        Ok(())
    }

    /// Downloads a model into a repository: all its files, or only its settings if the rest is on Hugging Face.
    async fn download(
        &self,
        name: &ModelName,
        versions: &Versions,
        is_on_hub: bool,
        root: &Path,
    ) -> anyhow::Result<()> {
        let (model, rows) = (root.join(name.as_str()), &self.cluster.rows);
        let shared = |manifest: &Manifest| {
            Vec::from_iter(
                manifest.document().files.iter().filter(|it| !it.path.starts_with("version/")).cloned(),
            )
        };
        let mut of_highest = None;
        for (version, content) in versions.iter().rev() {
            let (manifest, own) =
                (cluster::manifest(self.client, rows, *content).await?, model.join(version.to_string()));
            // The files beside the versions are the highest one's. A lower one with other files has them in its directory.
            let is_apart = *of_highest.get_or_insert_with(|| shared(&manifest)) != shared(&manifest);
            let mut files = Vec::from_iter(&manifest.document().files);
            files.retain(|file| !is_unused(&file.path, manifest.document().files.iter().map(|it| &it.path)));
            files.sort_by_key(|file| file.path.starts_with("version/"));
            for file in files.into_iter().filter(|file| !is_on_hub || file.path == "model.toml") {
                let path = match file.path.strip_prefix("version/") {
                    _ if is_on_hub => root.join(format!("{name}.toml")),
                    None if is_apart && file.path == "config.pbtxt" => {
                        bail!("its versions differ in config.pbtxt")
                    }
                    None if !is_apart => model.join(&file.path),
                    inside => own.join(inside.unwrap_or(&file.path)),
                };
                fs::create_dir_all(path.parent().unwrap_or(root))?;
                let mut target = fs::File::create(&path)?;
                pull::file(
                    self.client,
                    &cluster::holders(rows, *content),
                    &manifest,
                    &file.path,
                    &mut target,
                )
                .await?;
            }
            if is_apart {
                fs::File::options().create(true).append(true).open(own.join("model.toml"))?;
            }
            if manifest.document().is_legacy == Some(true) && !is_on_hub {
                let settings: [PathBuf; 3] =
                    [own.join("model.toml"), model.join("model.toml"), model.join("config.pbtxt")];
                let file = settings.iter().find(|file| file.exists()).unwrap_or(&settings[0]);
                (*file != settings[2]).then(|| LegacyModels::state_scale(file)).transpose()?;
            }
        }
        Ok(())
    }

    /// Writes the settings and the clients.
    fn texts(&self) -> anyhow::Result<()> {
        let (live, before) = (&self.cluster.settings.all.0, self.before.map(|folder| &folder.settings.0));
        for to in live.keys().chain(before.into_iter().flat_map(BTreeMap::keys)) {
            let hide = |(key, value): (&String, &Option<_>)| {
                (key.clone(), value.clone().map(|it| layers::without_secret(key, it)))
            };
            // A label's value that was removed is left as the value for all members.
            let is_own = |(key, value): &(&String, &Option<_>)| {
                to.is_none()
                    || self.cluster.settings.all.get(None, key) != Some(value)
                    || self.before.is_some_and(|it| it.settings.get(to.as_deref(), key).is_some())
            };
            let layer: Layer = live.get(to).into_iter().flatten().filter(is_own).map(hide).collect();
            let is_equal = before.and_then(|before| before.get(to)) == Some(&layer);
            self.write(&settings_file(to.as_deref()), &layers::text(&layer), is_equal)?;
        }
        let attributes = Path::new(".gitattributes");
        self.write(attributes, GIT_ATTRIBUTES, self.directory.join(attributes).exists())?;
        let clients = FolderClients::of(&self.cluster.clients, unix_seconds(wall_clock()));
        self.write(
            Path::new(CLIENTS),
            &clients.text(),
            self.before.is_some_and(|folder| folder.clients == clients),
        )
    }

    /// Replaces a text file, unless it `is_equal` in what it means. An empty text deletes it.
    fn write(&self, file: &Path, text: &str, is_equal: bool) -> anyhow::Result<()> {
        let path = self.directory.join(file);
        let written = match text {
            _ if is_equal => Ok(()),
            "" => lineside_disk::remove(&path),
            _ => fs::create_dir_all(path.parent().unwrap_or(self.directory))
                .and_then(|()| lineside_disk::write_whole(&path, text.as_bytes(), 0o644)),
        };
        written.with_context(|| format!("{} cannot be written", path.display()))
    }

    /// Notes what was exported, in the terms in which the `folder` is read back.
    fn lock(&self, folder: &Folder, models: &BTreeMap<ModelName, Versions>) -> Lock {
        let mut exported = Applied { items: BTreeMap::new(), aliases: self.known.aliases.clone() };
        for model in &folder.models.list {
            let Some(versions) = models.get(&model.name) else { continue };
            let content =
                if model.is_highest { versions.values().last() } else { versions.get(&model.version) };
            if let Some(content) = content.filter(|content| fingerprint_of(**content) != model.fingerprint) {
                let source = if let Content::Hub { source, .. } = &model.content {
                    Some(source.clone())
                } else {
                    None
                };
                let alias = Alias { fingerprint: model.fingerprint.clone(), source };
                exported.aliases.entry(model.name.clone()).or_default().insert(*content, alias);
            }
        }
        let (wanted, _) = compare::items(folder, self.cluster, &exported);
        let known = |fingerprint| Known { fingerprints: [Some(fingerprint)].into(), created: false };
        exported.items = wanted.into_iter().map(|(id, item)| (id, known(item.fingerprint))).collect();
        Lock { cluster: self.client.cluster(), counter: self.cluster.record.counter, exported }
    }
}
