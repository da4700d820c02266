//! The part of `apply` that checks, pushes and removes models.

use std::collections::BTreeMap;

use lineside_hub::Download;
use lineside_member::{PairChange, Push};
use lineside_node::place_of;
use lineside_wire::{
    ContentHash, MemberRow, ModelName, ModelState, ModelVersion, RemoveParams, display::printable,
    versions::Stage,
};

use super::{Apply, Done, MEMBER_TIMEOUT, changed_meanwhile};
use crate::{
    commands::{
        connect::members,
        folder::{
            applied::{Alias, Applied},
            cluster::{Cluster, LiveModels},
            compare::{live_steps, live_version, removed_model},
            models::{Content, Files, Model},
            plan::{Id, Plan},
        },
        models::{
            hub,
            push::{LoadOutcome, send, wait_until_serving},
            versions::{self, LOAD_TIMEOUT, listed},
        },
        station_list,
    },
    exit::{Exit, Failure, OrFail as _},
    output::{Format, Progress},
};

/// One version to bring into service.
pub(super) struct Step<'a> {
    model: &'a Model,
    /// The items that it settles.
    ids: Vec<Id>,
    /// Its number in the cluster.
    version: ModelVersion,
    /// `None` if an earlier run has pushed it, and did not see it serve.
    push: Option<Push>,
    download: Option<Download>,
}

/// Returns the aliases of the contents that the cluster knows, and of those that the steps download.
pub(super) fn aliases(
    Applied { mut aliases, .. }: Applied,
    cluster: &Cluster,
    steps: &[Step<'_>],
) -> BTreeMap<ModelName, BTreeMap<ContentHash, Alias>> {
    for (name, all) in &mut aliases {
        let recorded = cluster.models.desired.versions(name);
        all.retain(|content, _| recorded.iter().any(|entry| entry.manifest == Some(*content)));
    }
    aliases.retain(|_, all| !all.is_empty());
    for Step { model, push, .. } in steps {
        if let (Content::Hub { source, .. }, Some(push)) = (&model.content, push) {
            let alias = Alias { fingerprint: model.fingerprint.clone(), source: Some(source.clone()) };
            aliases.entry(model.name.clone()).or_default().insert(push.manifest.hash(), alias);
        }
    }
    aliases
}

impl<'a> Apply<'a> {
    /// Prepares the pushes of a plan, and has the cluster try each without keeping it.
    pub(super) async fn check_models(
        &self,
        cluster: &Cluster,
        plan: &mut Plan,
    ) -> Result<Vec<Step<'a>>, Failure> {
        let mut steps = Vec::new();
        for model in &self.folder.models.list {
            let (highest, numbered) =
                (Id::Model(model.name.clone()), Id::Version(model.name.clone(), model.version));
            let next = cluster.models.next_number(&model.name).max(model.version);
            let is_on_top =
                cluster.models.highest(&model.name).is_none_or(|(serving, _)| serving < model.version);
            let due = Vec::from_iter(model.ids().filter(|id| plan.changes.contains_key(id)));
            let pushes = match &due[..] {
                [_, _] if is_on_top => vec![(due, model.version)],
                _ => Vec::from_iter(
                    due.into_iter()
                        .map(|id| (vec![id.clone()], if id == numbered { model.version } else { next })),
                ),
            };
            let is_unfinished = plan.base.get(&highest).is_some_and(|known| known.fingerprints.len() > 1);
            if let Some((version, _)) = live_version(cluster, &highest)
                && model.is_highest
                && is_unfinished
                && !plan.changes.contains_key(&highest)
            {
                plan.add(&highest);
                steps.push(Step { model, ids: vec![highest], version, push: None, download: None });
            }
            for (ids, version) in pushes {
                let (Files { paths, manifest }, download) = Box::pin(self.files(model)).await?;
                let (validate, accept) =
                    (!self.force.contains(&model.name), self.accept.contains(&model.name));
                let (name, place) = (model.name.clone(), place_of(&paths));
                let push = Push {
                    name,
                    version: Some(version),
                    by: None,
                    manifest,
                    files: paths,
                    place,
                    validate,
                    accept,
                    dry_run: false,
                };
                steps.push(Step { model, ids, version, push: Some(push), download });
            }
        }
        let is_first_change = !plan.changes.keys().any(|id| matches!(id, Id::Setting(..)));
        for (at, Step { model, push, .. }) in steps.iter().enumerate() {
            let Some(push) = push else { continue };
            // The first push is its own check. A pipeline can be tried only once the cluster has its models.
            let waits =
                |used: &lineside_wire::UsedModel| steps[..at].iter().any(|step| step.model.name == used.name);
            if at == 0 && is_first_change || model.steps.iter().any(waits) {
                push.targets(&cluster.rows).or_fail(
                    Exit::Failure,
                    format!("nothing was changed: {}", model.name),
                    "",
                )?;
                continue;
            }
            let (dry_run, mut progress) = (Push { dry_run: true, ..push.clone() }, self.progress());
            let checked = Box::pin(send(self.client, &cluster.rows, &dry_run, &mut progress)).await;
            checked.map_err(|failure| {
                Failure::new(
                    failure.exit,
                    format!("nothing was changed: {} was rejected", model.name),
                    failure.why(),
                    "",
                )
            })?;
        }
        Ok(steps)
    }

    async fn files(&self, model: &Model) -> Result<(Files, Option<Download>), Failure> {
        let (reference, settings, format) = match &model.content {
            Content::Files(files) => return Ok((files.clone(), None)),
            Content::Hub { reference, settings, .. } => (reference.clone(), settings.clone(), self.format),
        };
        let what = format!("nothing was changed: {} cannot be read", model.name);
        let fetch = move || {
            let download = hub::download(&reference, format)?;
            let mut paths =
                lineside_node::local_version(&download.folder()).or_fail(Exit::Failure, &what, "")?.files;
            paths.extend(settings.map(|file| ("model.toml".to_owned(), file)));
            Ok((Files::of(paths).or_fail(Exit::Failure, &what, "")?, Some(download)))
        };
        // On another thread, so that the connection stays alive.
        lineside_member::on_thread(fetch).await.or_fail(Exit::Failure, "cannot start a thread", "")?
    }

    fn progress(&self) -> Progress {
        Progress::start(self.format == Format::Json)
    }

    pub(super) async fn push_models(
        &self,
        cluster: &Cluster,
        steps: Vec<Step<'_>>,
        done: &mut Done<'_>,
    ) -> Result<(), Failure> {
        let (client, mut checked) = (self.client, Vec::new());
        for Step { model: Model { name, .. }, ids, version, push, download } in steps {
            let rows = members(client).await?.members;
            let stage = match push {
                None => self.await_service(name, version).await?,
                Some(push) => {
                    let found =
                        LiveModels::fetch(client, &rows, Some(name)).await?.highest(name).map(|(_, it)| it);
                    let expected =
                        [cluster.models.highest(name).map(|(_, it)| it), Some(push.manifest.hash())];
                    if !checked.contains(&name) && !expected.contains(&found) {
                        return Err(changed_meanwhile(&format!("models/{name}")));
                    }
                    checked.push(name);
                    Box::pin(self.push_model(&rows, &push, version)).await?
                }
            };
            if stage == Stage::Retired && ids.contains(&Id::Model(name.clone())) {
                return Err(changed_meanwhile(&format!("models/{name}")));
            }
            let detail = if stage == Stage::Canary { ", as a canary" } else { "" };
            ids.iter().for_each(|id| done.add(id, &format!(": version {version}{detail}")));
            drop(download.map(Download::remove));
        }
        Ok(())
    }

    async fn push_model(
        &self,
        rows: &[MemberRow],
        push: &Push,
        version: ModelVersion,
    ) -> Result<Stage, Failure> {
        let (member, result) = Box::pin(send(self.client, rows, push, &mut self.progress())).await?;
        let (_, loaded) = wait_until_serving(self.client, &member, &push.name, version).await?;
        let manifest = result.manifest.to_string();
        station_list::confirm(self.client, PairChange::Pushed(&push.name, version, &manifest), None).await?;
        Ok(match loaded {
            LoadOutcome::Serving(new) => Stage::of(version, &[&new]),
            LoadOutcome::Superseded(_) => Stage::Retired,
        })
    }

    /// Waits until a version that the cluster has takes requests.
    async fn await_service(&self, name: &ModelName, version: ModelVersion) -> Result<Stage, Failure> {
        let own = |rows: &[MemberRow]| {
            let all = listed(rows, name).map(|(_, it)| it).filter(|it| it.version == version);
            all.max_by_key(|it| it.precedence()).cloned()
        };
        let has_ended = |rows: &[MemberRow]| own(rows).is_some_and(|it| it.state != ModelState::Loading);
        let (rows, _) = versions::wait(self.client, LOAD_TIMEOUT, has_ended).await?;
        match own(&rows) {
            Some(info) if info.takes_requests() => Ok(Stage::of(version, &[&info])),
            info => Err(Failure::new(
                Exit::Failure,
                format!("{name} version {version} is in the cluster, and does not serve"),
                printable(&info.and_then(|it| it.reason).unwrap_or_default()),
                format!("correct it in the folder; `lineside models {name}` shows each node"),
            )),
        }
    }

    /// Removes the models that are left to remove, each once no pipeline uses it.
    pub(super) async fn remove_models(&self, done: &mut Done<'_>) -> Result<(), Failure> {
        let mut left = Vec::from_iter(done.plan.removals().filter_map(|id| Some((id, removed_model(id)?))));
        while let Some((_, (first, _))) = left.first().copied() {
            let next = |rows: &[MemberRow]| {
                left.iter().position(|(_, (name, version))| {
                    !live_steps(rows).any(|(_, used)| {
                        used.name == **name && version.is_none_or(|it| used.version == Some(it))
                    })
                })
            };
            let (rows, _) =
                versions::wait(self.client, 6 * MEMBER_TIMEOUT, |rows| next(rows).is_some()).await?;
            let Some(at) = next(&rows) else {
                let why = "a pipeline still uses it, such as the version before a canary";
                return Err(Failure::new(
                    Exit::Failure,
                    format!("{first} was not removed"),
                    why,
                    "apply again later",
                ));
            };
            let (id, (name, version)) = left.remove(at);
            let params = RemoveParams { name: name.clone(), version, restore: false, all: version.is_none() };
            Box::pin(versions::remove(self.client, &rows, &params)).await?;
            done.add(id, "");
        }
        Ok(())
    }
}
