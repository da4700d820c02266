//! What an engineer sees of a version in the cluster: its threshold, its report, and its heat map for a record.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use bytes::Bytes;
use lineside_gateway::{commissioning::OfVersion, records::Record, worker_pool};
use lineside_member_config::recipes::serving;
use lineside_member_control::models::Inheritance;
use lineside_mesh::{Destination, Outbound};
use lineside_station::Recipe;
use lineside_teach_driver::{
    replay::{Order, Setup, as_inspected, with_heatmap},
    serving::REPORT_JSON,
};
use lineside_wire::{Fault, FaultCode, MemberRow, ModelInfo, ModelParams, Standing, decode_part, method};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::{Commissioner, child, rejected, teaching::summary};

/// Longest wait for a node's description of a version.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest wait for the files of a version that has just begun to serve. The web UI gives up after 30 s.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(20);

/// Longest wait for a heat map, with the load of its version.
const HEATMAP_TIMEOUT: Duration = Duration::from_secs(60);

impl Commissioner {
    /// The version that judges for a recipe, with its settings: the member list leaves them out where it has no room.
    pub(super) async fn serving_in_full(&self, recipe: &Recipe) -> Option<ModelInfo> {
        let roster = self.directory.cluster_state.roster();
        let listed = serving(recipe, roster.models())?.clone();
        let Some(to) = holder(roster.rows(), &listed).filter(|_| threshold(&listed).is_none()) else {
            return Some(listed);
        };
        let params = ModelParams { model: listed.name.clone(), version: Some(listed.version) };
        let call = self.directory.mesh.call(to, Outbound::new(method::MODELS_GET, params));
        let reply = timeout(DESCRIBE_TIMEOUT, call).await.ok().and_then(Result::ok);
        Some(reply.and_then(|reply| decode_part(&reply.result).ok()).unwrap_or(listed))
    }

    pub(super) async fn report(&self, OfVersion { model, version }: OfVersion) -> Result<Value, Fault> {
        let recipe = Recipe { version: version.map(|version| version.0), ..Recipe::of(model.as_str()) };
        let Some(info) = self.serving_in_full(&recipe).await else {
            return Ok(json!({"taught": null, "threshold": null, "reason": "no node serves this version"}));
        };
        let directory = self.teaching.on_disk(tempfile::tempdir).await?;
        // The report is among what a graph without other files would inherit.
        let graph = BTreeMap::from([("version/model.onnx".to_owned(), PathBuf::new())]);
        let version = (&model, Some(info.version));
        Inheritance::announced(&self.directory.cluster_state, version, ANNOUNCE_TIMEOUT).await;
        let roster = self.directory.cluster_state.roster();
        let fetch =
            Inheritance::fetch(&self.directory.mesh, roster.rows(), version, &graph, directory.path());
        let fetched =
            Box::pin(fetch).await.map_err(|error| Fault::new(FaultCode::Unreachable, error.to_string()))?;
        let has_files = fetched.is_some();
        let mut files = fetched.map(|fetched| fetched.files).unwrap_or_default();
        // The command pushes it as a file of the version, and the web UI as one of the model.
        let report = files.remove(&format!("version/{REPORT_JSON}")).or_else(|| files.remove(REPORT_JSON));
        let read = move || {
            let _kept_until_read = directory;
            report.map(|file| summary(model.as_str(), &file)).transpose()
        };
        let mut taught = self.teaching.on_disk(read).await?;
        // A graph that was pushed by itself has the report of the version before.
        let inherited = taught.take_if(|taught| {
            info.engine.as_ref().is_none_or(|engine| taught["id"] != engine.sha256.as_str())
        });
        let mut tasks = info.engine.iter().flat_map(|engine| &engine.tasks);
        let reason = match (&taught, inherited) {
            (Some(_), _) => None,
            (None, Some(_)) => Some("its report is that of another graph"),
            _ if !has_files && tasks.any(|task| !task.teaching_report.is_empty()) => {
                Some("no node shares this version's files")
            }
            _ => Some("this version has no report.json: it was not taught, or was pushed without it"),
        };
        Ok(json!({"taught": taught, "threshold": threshold(&info), "reason": reason}))
    }

    pub(super) async fn heatmap_of(&self, record: Record, image: Bytes) -> Result<Value, Fault> {
        let is_scored =
            record.prediction.as_ref().is_some_and(|prediction| prediction["anomaly"].is_object());
        let version = record.version.as_deref().and_then(|version| version.parse::<u64>().ok());
        let version =
            version.filter(|_| is_scored).ok_or_else(|| rejected("no anomaly model has judged this part"))?;
        let (region, late) =
            (record.region(), || Fault::new(FaultCode::Busy, "the model did not load in time"));
        let recipe = Recipe { version: Some(version), ..Recipe::of(&record.model) };
        let is_loaded = serving(&recipe, self.directory.cluster_state.roster().models()).is_some();
        // A route could send the image elsewhere.
        let gateway = self
            .gateway
            .as_ref()
            .filter(|gateway| is_loaded && !gateway.shared().routing.covers(&record.model));
        let mut prediction: Value = if let Some(gateway) = gateway {
            let image = worker_pool::run(usize::MAX, move || as_inspected(image, region))
                .await
                .map_err(|error| rejected(error.to_string()))?;
            let (model, deadline) =
                ((record.model.as_str(), Some(version)), Instant::now() + HEATMAP_TIMEOUT);
            let (_, prediction) =
                Box::pin(gateway.inspect(None, model, image, with_heatmap(), deadline)).await?;
            serde_json::from_slice(&prediction.json).unwrap_or_default()
        } else {
            let _turn =
                timeout(HEATMAP_TIMEOUT, self.replays.heatmaps.acquire()).await.map_err(|_| late())?;
            let setup = Setup { model: recipe.model, version: recipe.version, taught: None, region };
            let (order, config) =
                (Order::Heatmap { record: record.id.clone(), setup }, self.directory.config());
            let run = Box::pin(timeout(HEATMAP_TIMEOUT, child::replay::<Value>(&order, &config, drop)));
            run.await.map_err(|_| late())?.map_err(|error| rejected(error.to_string()))?
        };
        let Some(Value::Object(mut heatmap)) = prediction.get_mut("heatmap").map(Value::take) else {
            return Err(rejected("its model gives no heat map"));
        };
        heatmap.insert("region".to_owned(), json!(region));
        heatmap.insert("version".to_owned(), version.to_string().into());
        Ok(heatmap.into())
    }
}

/// The threshold of a version's `model.toml`, or its default.
pub(super) fn threshold(model: &ModelInfo) -> Option<f64> {
    let mut settings = model.engine.iter().flat_map(|engine| &engine.tasks).flat_map(|task| &task.settings);
    let threshold = settings.find(|setting| setting.key == "predict.threshold")?.value.parse::<f32>().ok()?;
    // By way of its text, so that 0.437 gains no digits.
    threshold.to_string().parse().ok()
}

/// A member that has loaded this version.
fn holder(rows: &[MemberRow], model: &ModelInfo) -> Option<Destination> {
    let has = |row: &&MemberRow| {
        let mut models = row.member.iter().flat_map(|member| &member.models);
        row.state.parse() == Ok(Standing::Alive)
            && models.any(|own| own.name == model.name && own.version == model.version)
    };
    rows.iter().find(has).map(Destination::from)
}
