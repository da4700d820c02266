//! The extension point for task kinds: two traits, and a kind without its type.

use std::{
    any::Any,
    fmt::{self, Debug},
    sync::Arc,
};

use lineside_node_repository::{
    clipped,
    settings::{SettingError, TaskSection, effective::Section},
};
use lineside_wire::{
    EffectiveSetting, Fault, InferParams, ModelName, Task, TaskInfo, TaskOutput, TaskSpec, Tensor,
    doubt::Doubt,
};
use serde::de::DeserializeOwned;
use toml::Value;

use crate::{ModelContext, context::TaskContext, error::TaskError, origins::Origins};

/// A task kind, implemented by the type of its section in `model.toml`.
pub(crate) trait TaskKind: DeserializeOwned {
    /// Its name, input and route.
    const SPEC: &TaskSpec;

    /// The files that the section reads. A change of one reloads the model.
    fn files(&self) -> Vec<String>;

    /// The keys of the section and its subsections; with their defaults where the file has no such section.
    fn sections(settings: Option<&Self>) -> Vec<Section>;

    /// Whether a model's files ask for this task, where its settings name none.
    fn is_implied(_model: ModelContext<'_>) -> bool {
        false
    }

    /// Fills in keys that are not set from the model's files, and records which file supplied each.
    ///
    /// # Errors
    /// A file cannot be read, or asks for something that is not supported.
    fn complete(&mut self, _model: ModelContext<'_>, _origins: &mut Origins) -> Result<(), SettingError> {
        Ok(())
    }

    /// Sets the task up for a model.
    ///
    /// # Errors
    /// A key does not fit the model, or names a file that cannot be used.
    fn load(&self, model: ModelContext<'_>) -> Result<Arc<dyn Handler>, SettingError>;
}

/// Serves the requests of one task for one loaded model.
///
/// An operation that only one kind has is not a method here: that kind downcasts the handler to its own type.
pub(crate) trait Handler: Any + Debug + Send + Sync {
    /// What it does: one of [`lineside_wire::task_kind`].
    fn kind(&self) -> &'static str;

    /// What its results hold, by which gateways compare it with the targets of a route.
    fn output(&self) -> TaskOutput {
        TaskOutput::default()
    }

    /// The report of a taught model.
    fn teaching_report(&self) -> &str {
        ""
    }

    /// Checks a request as far as that is quick, on the network's thread, and returns the work for a worker.
    ///
    /// # Errors
    /// The inputs, outputs or parameters are not this task's.
    fn accept(
        self: Arc<Self>,
        model: &ModelName,
        params: &InferParams,
        inputs: Vec<Tensor>,
    ) -> Result<TaskRequest, Fault>;

    /// Runs the model once at load, to find what no file tells. Returns warnings.
    ///
    /// # Errors
    /// The settings belong to another model.
    fn probe(&mut self, _turn: &mut TaskContext<'_>) -> Result<Vec<String>, SettingError> {
        Ok(Vec::new())
    }

    /// Whether it takes texts, and its probe has found nothing against batches of them.
    fn batches_texts(&self) -> bool {
        false
    }

    /// The names of the labels in its results, by index.
    fn labels(&self) -> &[String] {
        &[]
    }

    /// What keeps the model from passing any part.
    fn doubts(&self) -> &[Doubt] {
        &[]
    }

    /// A key that the model needs and that nothing states. It is listed with the value `unknown`, which `status` and
    /// pipelines act on.
    fn unknown_setting(&self) -> Option<&'static str> {
        None
    }

    /// The names of an output's elements, for top-k classification of the model's own tensors.
    fn labels_of(&self, _output: usize) -> &[String] {
        &[]
    }
}

/// An accepted request of a task: the work that a worker does for it.
pub struct TaskRequest(pub(crate) Box<Work>);

type Work = dyn Fn(&mut TaskContext<'_>) -> Result<Vec<Tensor>, TaskError> + Send + Sync;

impl Debug for TaskRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TaskRequest")
    }
}

/// A row of `KINDS`: a [`TaskKind`] without its type.
pub(crate) struct Kind {
    pub(crate) task: Task,
    pub(crate) input: &'static str,
    pub(crate) load: Load,
    pub(crate) inputs: &'static str,
    pub(crate) section: TaskSection,
    pub(crate) sections: fn(Option<&Value>) -> Vec<Section>,
    pub(crate) is_implied: fn(ModelContext<'_>) -> bool,
}

type Load = fn(&Value, ModelContext<'_>) -> Result<LoadedTask, SettingError>;

/// A task of a loaded model, with the settings that it runs with.
#[derive(Debug)]
pub(crate) struct LoadedTask {
    pub(crate) task: Task,
    pub(crate) handler: Arc<dyn Handler>,
    pub(crate) section: &'static str,
    pub(crate) sections: Vec<Section>,
    /// The section as `model.toml` has it.
    written: Value,
    origins: Origins,
}

/// Longest value of a setting that is shown, in characters: every member keeps it, and labels may be thousands.
const VALUE_CHARS_MAX: usize = 100;

impl LoadedTask {
    /// Whether `model.toml` has this key of the task's section, or of one below it.
    pub(crate) fn is_written(&self, section: &str, key: &str) -> bool {
        section.split('.').skip(1).chain([key]).try_fold(&self.written, |table, key| table.get(key)).is_some()
    }

    /// Its settings that have a value, each with its origin.
    pub(crate) fn info(&self) -> TaskInfo {
        let sections = self.sections.iter().filter(|section| section.is_there);
        let rows = sections.flat_map(|section| section.rows.iter().map(move |row| (section.name, row)));
        let settings = rows.filter_map(|(section, row)| {
            let key = format!("{section}.{}", row.key);
            let otherwise = if self.is_written(section, row.key) { "model.toml" } else { "default" };
            let origin = self.origins.of(&key).unwrap_or(otherwise).to_owned();
            let whole = row.value.as_ref()?;
            let mut value = clipped(whole, VALUE_CHARS_MAX);
            if value.len() < whole.len() {
                value.push_str("...");
            }
            Some(EffectiveSetting { key, value, origin })
        });
        let unknown = self.handler.unknown_setting().map(|key| EffectiveSetting {
            key: key.to_owned(),
            value: "unknown".to_owned(),
            origin: "default".to_owned(),
        });
        TaskInfo {
            section: self.section.to_owned(),
            kind: self.handler.kind().to_owned(),
            settings: settings.chain(unknown).collect(),
            output: Some(self.handler.output()),
            teaching_report: self.handler.teaching_report().to_owned(),
        }
    }
}

impl Kind {
    pub(crate) const fn of<K: TaskKind>() -> Self {
        Self {
            task: K::SPEC.task,
            input: K::SPEC.input,
            load: |section, model| {
                let mut settings = typed::<K>(section);
                let mut origins = Origins::default();
                settings.complete(model, &mut origins)?;
                Ok(LoadedTask {
                    task: K::SPEC.task,
                    handler: settings.load(model)?,
                    section: K::SPEC.section,
                    sections: K::sections(Some(&settings)),
                    written: section.clone(),
                    origins,
                })
            },
            inputs: K::SPEC.inputs,
            section: TaskSection {
                name: K::SPEC.section,
                check: |section| Ok(K::deserialize(section)?.files()),
            },
            sections: |section| K::sections(section.map(typed::<K>).as_ref()),
            is_implied: K::is_implied,
        }
    }
}

pub(crate) fn typed<K: TaskKind>(section: &Value) -> K {
    K::deserialize(section.clone()).expect("the section was checked when its file was read")
}
