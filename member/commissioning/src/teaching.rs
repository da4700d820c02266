//! Teaches one model at a time from a recipe's images, and pushes the result when that is asked for.

use std::{
    fs, io,
    path::{Path, absolute},
    sync::Arc,
};

use bytes::Bytes;
use lineside_disk::FileWorker;
use lineside_gateway::{
    ModelUpload as _, PushOptions, PushedModel,
    commissioning::{CopyParams, Engineer, Label, Labelling, OfRecipe, PublishParams, TeachParams},
};
use lineside_member_serving::{gateway::upload::Upload, stations::Directory};
use lineside_node::Sha256;
use lineside_teach::{Backbone, GOOD_MIN, Region, SIZES, Switches, THRESHOLD};
use lineside_teach_driver::{serving::REPORT_JSON, teaching::Request};
use lineside_wire::{Fault, FaultCode, ModelName, teaching::REPORT_FILE, time::since_epoch};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{
    child::{self, Job, Progress},
    images::{self, ImageSet, invalid},
    plan::Taught,
    rejected,
};

pub(super) struct Teaching {
    directory: Arc<Directory>,
    files: FileWorker,
    state: Mutex<State>,
    started: Notify,
}

#[derive(Default)]
struct State {
    running: Option<Run>,
    /// The recipe whose run was the last to fail, and why.
    failure: Option<(OfRecipe, String)>,
}

#[derive(Clone)]
struct Run {
    job: Job,
    progress: Progress,
    cancel: CancellationToken,
    ended: CancellationToken,
}

impl Teaching {
    pub(super) fn new(directory: Arc<Directory>) -> Self {
        directory.count_images_with(|data_dir, of| Some(ImageSet::of(data_dir, of)?.list().ok()?.len()));
        Self { directory, files: FileWorker::default(), state: Mutex::default(), started: Notify::new() }
    }

    /// Runs what is started. Never returns.
    pub(super) async fn run(&self) -> &'static str {
        loop {
            self.started.notified().await;
            let Some(Run { job, cancel, ended, .. }) = self.state.lock().running.clone() else { continue };
            let outcome = cancel.run_until_cancelled(Box::pin(self.teach(&job))).await;
            let error = outcome.and_then(Result::err).map(|fault| fault.message);
            if let Err(fault) = self.with(&job.of, ImageSet::end_run).await {
                tracing::warn!(error = fault.message, "the end of teaching cannot be noted");
            }
            tracing::info!(station = job.of.station, error, "teaching has ended");
            *self.state.lock() = State { running: None, failure: error.map(|error| (job.of, error)) };
            ended.cancel();
        }
    }

    async fn teach(&self, job: &Job) -> Result<(), Fault> {
        self.with(&job.of, ImageSet::begin_run).await?;
        let report = |progress| {
            if let Some(run) = &mut self.state.lock().running {
                run.progress = progress;
            }
        };
        child::teach(job, &self.directory.config(), report)
            .await
            .map_err(|error| rejected(error.to_string()))?;
        let Request { name: model, size, switches: Switches { surface, colour, presence }, keep_odd, .. } =
            job.request.clone();
        let options = json!({
            "size": size, "surface": surface, "colour": colour, "presence": presence, "keep_odd": keep_odd,
            "ended_ms": since_epoch(lineside_wire::wall_clock()).as_millis(),
        });
        self.with(&job.of, move |set| set.keep_work(&model, &options)).await
    }

    pub(super) async fn start(&self, params: TeachParams, engineer: &Engineer) -> Result<(), Fault> {
        let TeachParams { station, recipe, model, region, size, surface, colour, presence, keep_odd } =
            params;
        let config = self.directory.config();
        let own = || {
            let known = config.stations.iter().find(|known| known.name == station)?;
            known.recipe((recipe > 0).then_some(recipe)).map_or(known.region, |recipe| recipe.region)
        };
        let region = match region.as_deref() {
            None => own(),
            Some([]) => None,
            Some(edges) => {
                Some(edges.try_into().map_err(|_| rejected("region must be left, top, right and bottom"))?)
            }
        };
        let region =
            region.map(Region::try_from).transpose().map_err(|why| rejected(format!("region: {why}")))?;
        if size.is_some_and(|size| !SIZES.contains(&size)) {
            return Err(rejected(format!("size must be from {} to {}", SIZES.start(), SIZES.end())));
        }
        let of = OfRecipe { station, recipe };
        let (images, all) = self.with(&of, |set| Ok((set.clone(), set.list()?))).await?;
        let good = all.iter().filter(|image| image.label == Label::Good).count();
        if good < GOOD_MIN {
            let elsewhere = Box::pin(self.directory.images_elsewhere(&of)).await;
            let holder =
                elsewhere.iter().find(|it| !it["images"].is_null()).and_then(|it| it["member"].as_str());
            let hint =
                holder.map(|member| format!("; {member} has images of this recipe")).unwrap_or_default();
            return Err(rejected(format!(
                "there are {good} good images, and teaching needs at least {GOOD_MIN}{hint}"
            )));
        }
        let mut state = self.state.lock();
        if let Some(Run { job, .. }) = &state.running {
            let text = format!(
                "this machine is teaching for the station {}: wait for it, or cancel it",
                job.of.station
            );
            return Err(Fault::new(FaultCode::Busy, text));
        }
        tracing::info!(station = of.station, recipe, %model, by = engineer.name, "teaching started");
        let mut request = Request::new(model);
        (request.good, request.to) = (vec!["good".into()], Some(images::WORK.into()));
        request.bad.extend((good < all.len()).then(|| "bad".into()));
        (request.station_region, request.size) = (region, size);
        (request.switches, request.keep_odd) = (Switches { surface, colour, presence }, keep_odd);
        let job = Job { of, images, request };
        let (progress, cancel, ended) = Default::default();
        *state = State { running: Some(Run { job, progress, cancel, ended }), failure: None };
        self.started.notify_one();
        Ok(())
    }

    pub(super) async fn cancel(&self, station: &str) -> Result<(), Fault> {
        let run = self.state.lock().running.clone().filter(|run| run.job.of.station == station);
        let Run { cancel, ended, .. } =
            run.ok_or_else(|| rejected("nothing is being taught for this station"))?;
        cancel.cancel();
        ended.cancelled().await;
        Ok(())
    }

    pub(super) async fn state(&self, of: &OfRecipe) -> Result<Value, Fault> {
        // Before the files, so that a run which has ended has its result.
        let (running, error) = {
            let State { running, failure } = &*self.state.lock();
            let progress = |run: &Run| {
                let mut progress = json!(run.progress);
                progress["station"] = run.job.of.station.as_str().into();
                progress["recipe"] = run.job.of.recipe.into();
                progress
            };
            (running.as_ref().map(progress), failure.clone().filter(|(own, _)| own == of).map(|(_, why)| why))
        };
        let read = |set: &ImageSet| {
            let images =
                Vec::from_iter(set.list()?.iter().map(|image| json!({"id": image.id, "label": image.label})));
            let taught = set
                .taught()?
                .map(|(model, folder)| summary(model.as_str(), &folder.join(REPORT_JSON)))
                .transpose()?;
            Ok((images, taught, set.options(), set.records()?, set.has_open_run()?))
        };
        let was_idle = self.check_idle(of).is_ok();
        let (images, taught, options, records, has_open_run) = self.with(of, read).await?;
        let is_interrupted = has_open_run && was_idle && self.check_idle(of).is_ok();
        let mut unassigned = 0;
        if of.recipe > 0 {
            unassigned = self.with(&OfRecipe { recipe: 0, ..of.clone() }, ImageSet::list).await?.len();
        }
        let elsewhere = Box::pin(self.directory.images_elsewhere(of)).await;
        Ok(json!({
            "elsewhere": elsewhere, "options": options,
            "images": images, "running": running, "error": error, "taught": taught, "backbone_url": Backbone::url(),
            "interrupted": is_interrupted, "records": records, "unassigned": unassigned,
        }))
    }

    /// The last result of a recipe.
    pub(super) async fn taught(&self, of: &OfRecipe) -> Result<Option<Taught>, Fault> {
        let read = |set: &ImageSet| set.taught()?.map(|(model, folder)| taught(&model, &folder)).transpose();
        self.with(of, read).await
    }

    pub(super) async fn add_image(
        &self,
        of: &OfRecipe,
        label: Label,
        record: Option<String>,
        file: Bytes,
    ) -> Result<String, Fault> {
        self.check_idle(of)?;
        let add = move |set: &ImageSet| {
            let id = set.add(label, &file)?;
            record.map_or(Ok(()), |record| set.note_records([(record, label)])).map(|()| id)
        };
        self.with(of, add).await
    }

    pub(super) async fn image(&self, of: &OfRecipe, id: String) -> Result<Option<Bytes>, Fault> {
        self.with(of, move |set| set.read(&id)).await
    }

    pub(super) async fn label(
        &self,
        Labelling { station, recipe, images, label }: Labelling,
    ) -> Result<(), Fault> {
        let of = OfRecipe { station, recipe };
        self.check_idle(&of)?;
        self.with(&of, move |set| set.label(&images, label)).await
    }

    pub(super) async fn copy(&self, CopyParams { station, from, recipe }: CopyParams) -> Result<(), Fault> {
        let of = OfRecipe { station, recipe };
        self.check_idle(&of)?;
        let source = self.with(&OfRecipe { recipe: from, ..of.clone() }, |set| Ok(set.clone())).await?;
        self.with(&of, move |set| set.add_all(&source)).await
    }

    pub(super) async fn put_backbone(&self, file: Bytes) -> Result<(), Fault> {
        let data_dir = self.directory.config().data_dir();
        self.on_disk(move || {
            if Sha256::of(&file) != Backbone::SHA256 {
                return Err(invalid(format!("this file is not the backbone: download {}", Backbone::url())));
            }
            images::store_backbone(&data_dir, &file)
        })
        .await
    }

    pub(super) async fn publish(&self, params: PublishParams, engineer: &Engineer) -> Result<Value, Fault> {
        let PublishParams { station, recipe, threshold, replace, accept } = params;
        let threshold = threshold.unwrap_or(THRESHOLD.into());
        // At 1 every part would pass.
        if !(0.001..=0.999).contains(&threshold) {
            return Err(rejected("threshold must be from 0.001 to 0.999"));
        }
        let taught = self.taught(&OfRecipe { station, recipe }).await?;
        let taught = taught.ok_or_else(|| rejected("nothing was taught for this station yet"))?;
        let model = &taught.model;
        if !replace && self.directory.cluster_state.roster().models().iter().any(|known| known.name == *model)
        {
            return Err(rejected(format!(
                "the cluster has a model {model}: confirm with replace that this one takes over"
            )));
        }
        let pushed = Box::pin(self.push(&taught, threshold, accept, engineer)).await?;
        Ok(json!({"model": pushed.name, "version": pushed.version}))
    }

    /// Pushes a result as its model's next version. With `accept`, it may pass known bad parts.
    pub(super) async fn push(
        &self,
        taught: &Taught,
        threshold: f64,
        accept: bool,
        engineer: &Engineer,
    ) -> Result<PushedModel, Fault> {
        let Taught { model, folder, id, .. } = taught.clone();
        let read = move || {
            let (graph, text) =
                (fs::read(folder.join("model.onnx"))?, |name: &str| fs::read_to_string(folder.join(name)));
            if Sha256::of(&graph) != id {
                return Err(invalid("the recipe was taught again in the meantime: review the new result"));
            }
            Ok((graph, [text("model.toml")?, text(REPORT_FILE)?, text(REPORT_JSON)?]))
        };
        let (graph, [settings, report, report_json]) = self.on_disk(read).await?;
        let Directory { cluster_state, mesh, .. } = &*self.directory;
        let settings = with_threshold(&settings, threshold)
            .ok_or_else(|| rejected("its model.toml was edited: teach again"))?;
        let report = format!("It was pushed with the threshold {threshold}.\n{report}");
        let (data_dir, pushed) = (self.directory.config().data_dir(), (model, None, engineer.name.clone()));
        let mut upload = Upload::begin(&data_dir, pushed, Arc::clone(cluster_state), mesh.clone()).await?;
        for (name, text) in [("model.toml", settings), (REPORT_FILE, report), (REPORT_JSON, report_json)] {
            upload.attach(name.to_owned(), text.into()).await?;
        }
        // In pieces: each is copied on a network thread.
        for piece in graph.chunks(1 << 20) {
            upload.write(Bytes::copy_from_slice(piece)).await?;
        }
        Box::new(upload).finish(PushOptions { inherit: false, force: false, accept }).await
    }

    /// The child reads the images from where they are.
    fn check_idle(&self, of: &OfRecipe) -> Result<(), Fault> {
        if self.state.lock().running.as_ref().is_some_and(|run| run.job.of == *of) {
            return Err(rejected("these images are being taught from: wait for that, or cancel it"));
        }
        Ok(())
    }

    async fn with<T: Send + 'static>(
        &self,
        of: &OfRecipe,
        work: impl FnOnce(&ImageSet) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Fault> {
        let set = ImageSet::of(&self.directory.config().data_dir(), of);
        let set =
            set.ok_or_else(|| rejected("a station's name has 1 to 48 letters, digits, '-', '_' or '.'"))?;
        self.on_disk(move || work(&set)).await
    }

    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Fault> {
        let work = || {
            lineside_node::yield_to_the_network();
            Ok(work())
        };
        let why = match self.files.run(work).await {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => {
                return Err(rejected(error.to_string()));
            }
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        Err(Fault::new(FaultCode::Busy, format!("this gateway cannot use its disk: {why}")))
    }
}

fn taught(model: &ModelName, folder: &Path) -> io::Result<Taught> {
    let (summary, folder) = (summary(model.as_str(), &folder.join(REPORT_JSON))?, absolute(folder)?);
    Ok(Taught {
        id: summary["id"].as_str().unwrap_or_default().to_owned(),
        model: model.clone(),
        region: serde_json::from_value(summary["region"].clone())?,
        part_ms: summary["part_ms"].as_f64(),
        folder,
    })
}

/// What an engineer needs of a model's report to choose its threshold.
pub(super) fn summary(model: &str, report: &Path) -> io::Result<Value> {
    let report: Value = serde_json::from_slice(&fs::read(report)?)?;
    let list = |key: &str| report[key].as_array().into_iter().flatten();
    let scores =
        |key| Vec::from_iter(list(key).map(|image| json!({"id": image["sha256"], "score": image["score"]})));
    let odd = Vec::from_iter(list("odd").map(|image| json!({"id": image["sha256"], "kept": image["kept"]})));
    let left_out = list("left_out")
        .filter(|image| list("odd").all(|odd| odd["name"] != image["name"]))
        .map(|image| format!("An image is left out: {}.", image["reason"].as_str().unwrap_or_default()));
    Ok(json!({
        "id": report["model_sha256"],
        "model": model,
        "region": report["station_region"],
        "proposed_region": report["proposed_region"],
        "good": scores("good"),
        "bad": scores("bad"),
        // A report without checks is of a model that checks only the surface.
        "checks": report.get("checks").cloned().unwrap_or_else(|| json!(["surface"])),
        "fixed_position": report["fixed_position"] == true,
        "odd": odd,
        "changes": report["changes"],
        "patch_pixels": report["patch_pixels"],
        "part_ms": report["part_ms"],
        "near_duplicates": list("near_duplicates").count(),
        "notes": Vec::from_iter(list("notes").cloned().chain(left_out.map(Value::from))),
    }))
}

/// Edits the text, so that its comments stay.
fn with_threshold(settings: &str, threshold: f64) -> Option<String> {
    let (before, after) = settings.rsplit_once(&format!("\nthreshold = {THRESHOLD}\n"))?;
    Some(format!("{before}\nthreshold = {threshold}\n{after}"))
}
