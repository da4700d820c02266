//! What the cluster knows of the version that a taught one would replace.

use std::{collections::BTreeMap, fs, path::Path};

use lineside_client::Client;
use lineside_wire::{ModelName, TaskInfo};

use super::super::push::inherit;
use crate::{
    commands::records::source::serving_in_full,
    exit::{Exit, Failure, OrFail as _},
};

#[derive(Debug, Default)]
pub(super) struct Serving {
    /// `version 3`.
    pub(super) description: String,
    /// Of its graph.
    pub(super) sha256: String,
    pub(super) is_taught: bool,
    /// Its words for pass and fail, if it has them.
    pub(super) verdicts: Vec<String>,
    /// Its `model.toml` if it was taught: the settings of another graph do not fit.
    pub(super) settings: toml::Table,
}

impl Serving {
    /// `None` if no version serves. Its settings are downloaded into `work`.
    pub(super) async fn find(
        client: &Client,
        name: &ModelName,
        work: &Path,
    ) -> Result<Option<Self>, Failure> {
        let Some(model) = serving_in_full(client, name.as_str()).await? else { return Ok(None) };
        let engine = model.engine.unwrap_or_default();
        let task =
            engine.tasks.into_iter().find(|task| task.section == TaskInfo::PREDICT).unwrap_or_default();
        let is_taught = !task.teaching_report.is_empty();
        Ok(Some(Self {
            description: format!("version {}", model.version),
            sha256: engine.sha256,
            is_taught,
            verdicts: task.output.unwrap_or_default().verdicts,
            settings: if is_taught { settings(client, name, work).await? } else { toml::Table::new() },
        }))
    }
}

async fn settings(client: &Client, name: &ModelName, work: &Path) -> Result<toml::Table, Failure> {
    let what = format!("cannot read the settings of {name}");
    let directory = tempfile::tempdir_in(work).or_fail(Exit::Failure, &what, "")?;
    // They are among what a graph without other files would inherit.
    let graph = BTreeMap::from([("version/model.onnx".to_owned(), work.to_owned())]);
    let files =
        inherit(client, (name, None), &graph, directory.path()).await?.map(|inherited| inherited.files);
    let files = files.unwrap_or_default();
    let Some(file) = ["version/model.toml", "model.toml"].into_iter().find_map(|path| files.get(path)) else {
        return Ok(toml::Table::new());
    };
    let read = || anyhow::Ok(lineside_disk::text::read(fs::read(file)?)?.parse::<toml::Table>()?);
    read().or_fail(Exit::Failure, what, "")
}
