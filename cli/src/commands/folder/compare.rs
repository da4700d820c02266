//! Compares a folder with a cluster.

use std::collections::BTreeMap;

use lineside_client::Client;
use lineside_distribution::{Manifest, is_inheritable};
use lineside_gateway::Dependents;
use lineside_wire::{
    ContentHash, ManifestFile, ModelName, ModelVersion, UsedModel, time::unix_seconds, wall_clock,
};

use super::{
    applied::Applied,
    cluster::{self, Cluster},
    layout::{self, Folder},
    models::{Content, Model, fingerprint_of},
    plan::{Action, Conflict, Fields, Id, Item, Items, Options, Plan, fingerprint, flatten, is_named},
    settings,
};
use crate::{
    commands::{models::pull, station_list},
    exit::{Exit, Failure},
    output::size,
};

/// Returns the changes that make the cluster what the folder states.
pub(super) async fn plan(
    client: &Client,
    folder: &Folder,
    cluster: &Cluster,
    options: &Options,
) -> Result<Plan, Failure> {
    if options.prunes && folder.is_empty() {
        let why = "it has no settings, models or clients, and --prune would remove all that was applied";
        return Err(Failure::new(
            Exit::Config,
            "the folder is empty",
            why,
            "check its path and its checkout",
        ));
    }
    let mut base = cluster.record.base(client.cluster(), folder.lock.as_ref());
    let (wanted, mut live) = items(folder, cluster, &base);
    // An older version stays for a rollback. Only one whose directory was deleted is removed by itself.
    base.items.retain(|id, _| match id {
        Id::Version(name, version) if !wanted.contains_key(id) => {
            let model = Id::Model(name.clone());
            let is_replaced = cluster.models.highest(name).is_some_and(|(highest, _)| *version < highest)
                || wanted.get(&model) != live.get(&model);
            is_replaced && folder.models.versions.get(name).is_some_and(|all| !all.contains(version))
        }
        _ => true,
    });
    for model in folder.models.list.iter().filter(|it| !it.is_highest) {
        let id = Id::Version(model.name.clone(), model.version);
        // The files that all versions share change with the highest one, but an older one may have its own.
        if let Some(item) = live.get_mut(&id).filter(|item| item.fingerprint != model.fingerprint)
            && let (Content::Files(own), Some(theirs)) =
                (&model.content, live_manifest(client, cluster, &id).await)
            && effective(&own.manifest) == effective(&theirs)
        {
            item.fingerprint.clone_from(&model.fingerprint);
        }
    }
    let mut plan = Plan::new(wanted, live, base.items, options);
    settings::refine(&mut plan, &folder.settings, &cluster.settings, &cluster.rows);
    settings::require_members(&mut plan, &cluster.rows);
    folder.clients.refine(&mut plan, &cluster.clients, unix_seconds(wall_clock()));
    for model in &folder.models.list {
        Box::pin(refine_model(client, cluster, model, &mut plan)).await;
    }
    Box::pin(keep_used(client, folder, cluster, &mut plan)).await;
    check_uses(folder, cluster, &plan)?;
    let names = || plan.wanted.values().chain(plan.live.values()).map(|item| &item.name);
    // What is named may have been removed by the run before.
    let is_unknown =
        |name: &&String| !name.contains('/') || !options.prunes && !names().any(|it| is_named(it, name));
    if let Some(name) = options.overwrite.iter().find(is_unknown) {
        let why = format!("neither the folder nor the cluster has {name}");
        return Err(Failure::new(
            Exit::Usage,
            "--overwrite names nothing",
            why,
            "name it as `lineside diff` does",
        ));
    }
    plan.resolve(options);
    Ok(plan)
}

/// Returns the items of the folder and of the cluster.
pub(super) fn items(folder: &Folder, cluster: &Cluster, base: &Applied) -> (Items, Items) {
    let (mut wanted, mut live) = settings::items(&folder.settings, &cluster.settings.all, &base.items);
    let clients = folder.clients.items(&cluster.clients, unix_seconds(wall_clock()));
    wanted.extend(clients.0);
    live.extend(clients.1);
    let item = |id: Id, fingerprint: String| {
        let name = match &id {
            Id::Version(name, version) => format!("models/{name}/{version}"),
            Id::Model(name) => format!("models/{name}"),
            Id::Key(_) | Id::Certificate(_) | Id::Setting(..) => unreachable!("it is a model's"),
        };
        (id, Item { name, fingerprint, fields: Fields::new() })
    };
    wanted
        .extend(folder.models.list.iter().flat_map(|it| it.ids().map(|id| item(id, it.fingerprint.clone()))));
    for (name, versions) in &cluster.models.versions {
        let numbered =
            versions.iter().map(|(version, content)| (Id::Version(name.clone(), *version), content));
        for (id, content) in
            numbered.chain(versions.values().next_back().map(|it| (Id::Model(name.clone()), it)))
        {
            let own = fingerprint_of(*content);
            let is_stated = wanted.get(&id).is_some_and(|item| item.fingerprint == own);
            let is_known =
                base.items.get(&id).is_some_and(|known| known.fingerprints == [Some(own.clone())].into());
            let alias =
                base.aliases.get(name).and_then(|all| all.get(content)).filter(|_| !is_stated && !is_known);
            live.extend([item(id, alias.map_or(own, |alias| alias.fingerprint.clone()))]);
        }
    }
    (wanted, live)
}

/// Returns the version and the content that the cluster has for the id of a model.
pub(super) fn live_version(cluster: &Cluster, id: &Id) -> Option<(ModelVersion, ContentHash)> {
    match id {
        Id::Model(name) => cluster.models.highest(name),
        Id::Version(name, version) => Some((*version, *cluster.models.versions.get(name)?.get(version)?)),
        Id::Key(_) | Id::Certificate(_) | Id::Setting(..) => None,
    }
}

async fn live_manifest(client: &Client, cluster: &Cluster, id: &Id) -> Option<Manifest> {
    Box::pin(cluster::manifest(client, &cluster.rows, live_version(cluster, id)?.1)).await.ok()
}

/// Returns the files that a version uses, by their names: one in its directory hides that of the model.
pub(super) fn effective(manifest: &Manifest) -> BTreeMap<&str, &[ContentHash]> {
    let mut files = Vec::from_iter(&manifest.document().files);
    files.sort_by_key(|file| file.path.starts_with("version/"));
    let mut all: BTreeMap<_, _> =
        files.into_iter().map(|it| (it.path.trim_prefix("version/"), &it.pieces[..])).collect();
    all.retain(|_, pieces| !pieces.is_empty());
    all
}

/// Describes the changes of a version, and adds the rules for versions to them.
async fn refine_model(client: &Client, cluster: &Cluster, model: &Model, plan: &mut Plan) {
    let (name, highest) = (&model.name, Id::Model(model.name.clone()));
    let is_new = |id: &Id| plan.changes.get(id).is_some_and(|change| change.action == Action::Create);
    let is_passed = |id: &Id| match (id, cluster.models.highest(name)) {
        (Id::Version(own, version), Some((serving, _))) => own == name && serving < *version && is_new(id),
        _ => false,
    };
    // The content that serves needs a higher number than every version that is added.
    if model.is_highest && plan.changes.keys().any(is_passed) {
        plan.add(&highest);
    }
    for id in model.ids().filter(|id| plan.changes.contains_key(id)).collect::<Vec<_>>() {
        let before = live_manifest(client, cluster, &id).await;
        let withdrawn = Box::pin(withdrawn(client, cluster, model, before.as_ref())).await;
        let old = match before.as_ref().filter(|_| matches!(model.content, Content::Files(_))) {
            Some(before) => Box::pin(remote_fields(client, cluster, before)).await,
            None => Fields::from_iter(live_version(cluster, &id).map(|(_, content)| {
                let alias = cluster.record.applied.aliases.get(name).and_then(|all| all.get(&content));
                (
                    "source".to_owned(),
                    alias.and_then(|it| it.source.clone()).unwrap_or_else(|| content.short()),
                )
            })),
        };
        let is_equal = plan.live.get(&id).is_some_and(|item| item.fingerprint == model.fingerprint);
        let change = plan.add(&id);
        (change.old, change.new) = (old, local_fields(model));
        if matches!(id, Id::Version(..)) && change.action == Action::Update {
            change.conflict = Some(Conflict::lasting(format!(
                "version {} is used by its number, so its files cannot change, nor those beside its directory: put the \
                 new files and settings into the directory of a version {}",
                model.version,
                cluster.models.next_number(name)
            )));
        } else if let Some(version) = withdrawn.filter(|_| !is_equal) {
            change.conflict =
                Some(Conflict::new(format!("as version {version}, it was rolled back or has failed")));
        }
    }
}

/// Finds a withdrawn version that this one would bring back: by all its files, or by weights that do not serve now.
async fn withdrawn(
    client: &Client,
    cluster: &Cluster,
    model: &Model,
    serving: Option<&Manifest>,
) -> Option<ModelVersion> {
    let weights = |manifest: &Manifest| {
        let files = manifest
            .document()
            .files
            .iter()
            .filter(|it| !is_inheritable(&it.path) && !it.path.contains("golden/"));
        Vec::from_iter(files.filter(|it| !it.path.ends_with(".signature")).map(|it| it.pieces.clone()))
    };
    let own = if let Content::Files(files) = &model.content { weights(&files.manifest) } else { Vec::new() };
    let has_other_weights = !own.is_empty() && serving.is_none_or(|serving| weights(serving) != own);
    for (version, content) in cluster.models.withdrawn(&model.name) {
        let alias = cluster.record.applied.aliases.get(&model.name).and_then(|all| all.get(&content));
        if fingerprint_of(content) == model.fingerprint
            || alias.is_some_and(|alias| alias.fingerprint == model.fingerprint)
            || has_other_weights
                && cluster::manifest(client, &cluster.rows, content).await.is_ok_and(|it| weights(&it) == own)
        {
            return Some(version);
        }
    }
    None
}

/// Describes a file: settings by their values, and any other by its size and hash.
fn file_fields(ManifestFile { path, bytes, pieces }: &ManifestFile, text: Option<String>) -> Fields {
    let name = path.trim_prefix("version/");
    let mut fields = settings_fields(name, text);
    fields.insert(name.to_owned(), format!("{}, {:.8}", size(*bytes), fingerprint(pieces)));
    fields
}

fn settings_fields(name: &str, text: Option<String>) -> Fields {
    let values = text.and_then(|text| text.parse().ok()).map(|table| flatten("", &toml::Value::Table(table)));
    let values = values.into_iter().flatten().filter(|(key, _)| !key.is_empty());
    values.map(|(key, value)| (format!("{name} {key}"), value)).collect()
}

fn is_settings(file: &ManifestFile) -> bool {
    file.path.trim_prefix("version/") == "model.toml" && file.pieces.len() == 1
}

fn local_fields(model: &Model) -> Fields {
    let read = |file| layout::text(file).ok().flatten();
    match &model.content {
        Content::Hub { source, settings, .. } => {
            let mut fields = settings_fields("model.toml", settings.as_deref().and_then(read));
            fields.insert("source".to_owned(), source.clone());
            fields
        }
        Content::Files(files) => {
            let all = files.manifest.document().files.iter();
            all.flat_map(|it| {
                file_fields(it, is_settings(it).then(|| read(&files.paths[&it.path])).flatten())
            })
            .collect()
        }
    }
}

async fn remote_fields(client: &Client, cluster: &Cluster, manifest: &Manifest) -> Fields {
    let (mut fields, holders) = (Fields::new(), cluster::holders(&cluster.rows, manifest.hash()));
    for file in &manifest.document().files {
        let mut bytes = Vec::new();
        let is_read =
            is_settings(file) && pull::file(client, &holders, manifest, &file.path, &mut bytes).await.is_ok();
        fields.extend(file_fields(file, lineside_disk::text::read(bytes).ok().filter(|_| is_read)));
    }
    fields
}

/// Lists the steps of the pipelines that the members have, each with its pipeline.
pub(super) fn live_steps(
    rows: &[lineside_wire::MemberRow],
) -> impl Iterator<Item = (&ModelName, &UsedModel)> {
    let pipelines =
        rows.iter().flat_map(|row| &row.member).flat_map(|it| &it.shared).flat_map(|it| &it.pipelines);
    pipelines.flat_map(|pipeline| pipeline.models.iter().map(|used| (&pipeline.name, used)))
}

/// Returns the model, and the version if it is only one, that the removal of an item takes.
pub(super) const fn removed_model(id: &Id) -> Option<(&ModelName, Option<ModelVersion>)> {
    match id {
        Id::Model(name) => Some((name, None)),
        Id::Version(name, version) => Some((name, Some(*version))),
        Id::Key(_) | Id::Certificate(_) | Id::Setting(..) => None,
    }
}

/// Takes back the removals of models that a station, a route or a pipeline would still use.
async fn keep_used(client: &Client, folder: &Folder, cluster: &Cluster, plan: &mut Plan) {
    if !plan.removals().any(|id| removed_model(id).is_some()) {
        return;
    }
    // A station in a member's own file is in no push.
    let mut stations = station_list::current(client).await;
    let is_changed = |name: &str| {
        plan.changes
            .keys()
            .any(|id| matches!(id, Id::Setting(_, key) if key.strip_prefix("stations.") == Some(name)))
    };
    stations.stations.retain(|it| !it.get("name").and_then(|name| name.as_str()).is_some_and(is_changed));
    let pushed = settings::uses(&settings::after(plan, &folder.settings, &cluster.settings.all));
    let user = |plan: &Plan, id: &Id| {
        let (name, version) = removed_model(id)?;
        let is_hit =
            |used: &UsedModel| used.name == *name && version.is_none_or(|it| used.version == Some(it));
        let stated = folder.models.list.iter().flat_map(|it| it.steps.iter().map(|used| (&it.name, used)));
        let staying = live_steps(&cluster.rows)
            .filter(|(own, _)| !plan.changes.contains_key(&Id::Model((*own).clone())));
        let pipeline = stated
            .chain(staying)
            .find(|(_, used)| is_hit(used))
            .map(|(own, _)| format!("the pipeline {own}"));
        let running = Dependents::find(name, |_| true, &[], &stations).recipes.into_iter();
        let running = running
            .filter(|(_, it)| version.is_none_or(|own| it.version == Some(own.0)))
            .map(|(user, _)| user);
        let user = pushed
            .iter()
            .filter(|(_, used)| is_hit(used))
            .map(|(user, _)| user.clone())
            .chain(pipeline)
            .chain(running)
            .next();
        let unknown =
            stations.unreachable.first().map(|member| format!("{member} does not say what its stations use"));
        Some((id.clone(), user.map(|user| format!("{user} uses it")).or(unknown)?))
    };
    loop {
        let Some((id, why)) = plan.removals().find_map(|id| user(plan, id)) else { return };
        plan.keep(&id, why);
    }
}

/// Checks that what changes finds its models: each step, and each version that a station pins.
fn check_uses(folder: &Folder, cluster: &Cluster, plan: &Plan) -> Result<(), Failure> {
    let changed = folder.models.list.iter().filter(|it| it.ids().any(|id| plan.changes.contains_key(&id)));
    let steps = changed
        .flat_map(|it| it.steps.iter().map(|used| (format!("the pipeline {}", it.name), used.clone())));
    let mut pushed = folder.settings.clone();
    for (to, layer) in &mut pushed.0 {
        layer.retain(|key, _| plan.changes.contains_key(&Id::Setting(to.clone(), key.clone())));
    }
    // A station's model may be an upstream's, or one that is yet to be taught.
    let pins = settings::uses(&pushed).into_iter().filter(|(_, used)| used.version.is_some());
    let is_there = |used: &UsedModel| {
        let held = cluster.models.versions.get(&used.name).into_iter().flat_map(BTreeMap::keys).copied();
        let listed = cluster.rows.iter().flat_map(|row| &row.member).flat_map(|it| &it.models);
        let mut all =
            held.chain(listed.filter(|it| it.name == used.name && it.takes_requests()).map(|it| it.version));
        folder.models.has(used) || all.any(|version| used.matches(&used.name, version))
    };
    let Some((user, used)) = steps.chain(pins).find(|(_, used)| !is_there(used)) else { return Ok(()) };
    let why = format!("{user} uses {used}, which neither the folder nor the cluster has");
    Err(Failure::new(Exit::Config, "nothing was changed", why, "add it to the folder's models"))
}
