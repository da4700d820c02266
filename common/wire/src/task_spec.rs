//! The description of each task, which nodes, gateways, jobs, routes, the command line and the web UI all read.

use serde::Serialize;

use crate::{ModelInfo, Task, TaskInfo};

/// The kind of input that a task takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum InputMedia {
    /// An image file.
    Image,
    /// Plain text, or JSON with texts.
    Text,
    /// A JSON object.
    Json,
    /// CSV, or JSON records.
    Table,
}

/// The static description of a task.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct TaskSpec {
    /// The task's name: its section in `model.toml`, and [`TaskInfo::section`].
    pub section: &'static str,
    /// The task on the wire. Several may share one.
    pub task: Task,
    /// The kind of input.
    pub media: InputMedia,
    /// The default HTTP path; `{model}` stands for the model's name.
    pub path: &'static str,
    /// A request's JSON, for messages and examples; empty for an image.
    pub example: &'static str,
    /// Whether a route may send the task's requests to an upstream.
    #[serde(skip)]
    pub can_leave: bool,
    /// The input of one request, for messages: "an image".
    #[serde(skip)]
    pub input: &'static str,
    /// Inputs in general, for messages: "images".
    #[serde(skip)]
    pub inputs: &'static str,
    /// What a model with this task does, for messages: "takes images".
    #[serde(skip)]
    pub action: &'static str,
}

const PREDICT_PATH: &str = "/v2/models/{model}/predict";

impl TaskSpec {
    /// Every task.
    pub const ALL: &[&Self] = &[Self::PREDICT, Self::CLASSIFY, Self::RERANK, Self::TABLE, Self::EMBED];

    /// Labels, boxes, an anomaly score or a vector for an image.
    pub const PREDICT: &Self = &Self {
        section: TaskInfo::PREDICT,
        task: Task::Predict,
        media: InputMedia::Image,
        path: PREDICT_PATH,
        example: "",
        can_leave: true,
        input: "an image",
        inputs: "images",
        action: "takes images",
    };

    /// Labels or named entities for texts.
    pub const CLASSIFY: &Self = &Self {
        section: TaskInfo::CLASSIFY,
        task: Task::Predict,
        media: InputMedia::Text,
        path: PREDICT_PATH,
        example: r#"{"text": "…"}"#,
        can_leave: true,
        input: "a text",
        inputs: "texts to classify",
        action: "takes texts",
    };

    /// The order of documents for a query.
    pub const RERANK: &Self = &Self {
        section: TaskInfo::RERANK,
        task: Task::Predict,
        media: InputMedia::Json,
        path: "/v1/rerank",
        example: r#"{"query": "…", "documents": ["…"]}"#,
        can_leave: true,
        input: "a query and documents",
        inputs: "documents to rerank",
        action: "reranks documents",
    };

    /// Classes or values for the rows of a table.
    pub const TABLE: &Self = &Self {
        section: TaskInfo::TABLE,
        task: Task::Predict,
        media: InputMedia::Table,
        path: PREDICT_PATH,
        example: r#"[{"temperature": 71.5}]"#,
        can_leave: true,
        input: "a table",
        inputs: "tables",
        action: "takes JSON records or CSV",
    };

    /// Vectors for texts.
    pub const EMBED: &Self = &Self {
        section: TaskInfo::EMBED,
        task: Task::Embed,
        media: InputMedia::Text,
        path: "/v1/embeddings",
        example: r#"{"input": ["…"]}"#,
        can_leave: true,
        input: "texts",
        inputs: "texts",
        action: "creates embeddings",
    };

    /// Returns the description of the model's implementation of `task`; `None` if the model does not list the task.
    #[must_use]
    pub fn of(model: &ModelInfo, task: Task) -> Option<&'static Self> {
        let mut specs =
            Self::ALL.iter().copied().filter(|spec| spec.task == task && model.tasks.contains(&task));
        let is_listed = |spec: &&Self| {
            model.engine.iter().flat_map(|engine| &engine.tasks).any(|info| info.section == spec.section)
        };
        // A shortened list omits the section if it is the first one for its `Task`.
        specs.clone().find(is_listed).or_else(|| specs.next())
    }

    /// Returns the task's default HTTP path for `model`.
    #[must_use]
    pub fn path_for(&self, model: &str) -> String {
        self.path.replace("{model}", model)
    }

    /// Whether the task takes an image.
    #[must_use]
    pub fn takes_image(&self) -> bool {
        self.media == InputMedia::Image
    }

    /// Lists the sections of these tasks for a message: "[predict], [table] or [embed]".
    #[must_use]
    pub fn sections(is_wanted: impl Fn(&Self) -> bool) -> String {
        let wanted = Self::ALL.iter().filter(|spec| is_wanted(spec));
        let names: Vec<_> = wanted.map(|spec| format!("[{}]", spec.section)).collect();
        match names.split_last() {
            Some((last, others)) if !others.is_empty() => format!("{} or {last}", others.join(", ")),
            _ => names.concat(),
        }
    }
}
