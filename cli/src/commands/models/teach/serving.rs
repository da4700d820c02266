//! Fetches the details of the serving version, which a taught one would replace.

use std::{collections::BTreeMap, fs, path::Path};

use lineside_client::Client;
use lineside_teach::Earlier;
use lineside_teach_driver::serving::{REPORT_JSON, Serving, read_report};
use lineside_wire::{ModelName, TaskInfo};

use super::super::push::inherit;
use crate::{
    commands::records::source::serving_details,
    exit::{Exit, Failure, OrFail as _},
};

/// Returns the serving version, or `None` if there is none. Its settings and report are downloaded into `work`.
pub(super) async fn find(client: &Client, name: &ModelName, work: &Path) -> Result<Option<Serving>, Failure> {
    let Some(model) = serving_details(client, name.as_str()).await? else { return Ok(None) };
    let engine = model.engine.unwrap_or_default();
    let task = engine.tasks.into_iter().find(|task| task.section == TaskInfo::PREDICT).unwrap_or_default();
    let is_taught = !task.teaching_report.is_empty();
    let (settings, report) = if is_taught { files(client, name, work).await? } else { Default::default() };
    // A graph that is pushed alone inherits the previous version's report, which does not describe it.
    let mut report = report.filter(|report| report.model_sha256 == engine.sha256);
    if let Some(report) = &mut report {
        let threshold = settings.get("predict").and_then(|predict| predict.get("threshold")?.as_float());
        report.threshold = threshold.map(|threshold| threshold as f32);
    }
    Ok(Some(Serving {
        description: format!("version {}", model.version),
        sha256: engine.sha256,
        is_taught,
        verdicts: task.output.unwrap_or_default().verdicts,
        settings,
        report,
    }))
}

async fn files(
    client: &Client,
    name: &ModelName,
    work: &Path,
) -> Result<(toml::Table, Option<Earlier>), Failure> {
    let what = format!("cannot read the settings of {name}");
    let directory = tempfile::tempdir_in(work).or_fail(Exit::Failure, &what, "")?;
    // The settings and the report are among the files that a graph alone would inherit.
    let graph = BTreeMap::from([("version/model.onnx".to_owned(), work.to_owned())]);
    let files =
        inherit(client, (name, None), &graph, directory.path()).await?.map(|inherited| inherited.files);
    let files = files.unwrap_or_default();
    let find = |name: &str| files.get(&format!("version/{name}")).or_else(|| files.get(name));
    let report = find(REPORT_JSON).map(|file| read_report::<Earlier>(file)).transpose()?.flatten();
    let Some(file) = find("model.toml") else { return Ok((toml::Table::new(), report)) };
    let read = || anyhow::Ok(lineside_disk::text::read(fs::read(file)?)?.parse::<toml::Table>()?);
    Ok((read().or_fail(Exit::Failure, what, "")?, report))
}
