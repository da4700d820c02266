//! Reads the JSON of a prediction, and the description of the task that gives it. Pure.
//!
//! Lists are visited and never collected, so memory does not grow with their length. Polygons, keypoints and heat maps
//! are skipped. Every function returns `None` for what it cannot read.

use std::{fmt, marker::PhantomData};

use lineside_wire::{ModelInfo, Task, TaskInfo};
use serde::{
    Deserialize, Deserializer as _,
    de::{Error as _, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

/// The description of a model's task. A shortened list has none.
pub(crate) fn task_info(model: &ModelInfo, task: Task) -> Option<&TaskInfo> {
    let is_task = |info: &&TaskInfo| (info.section == TaskInfo::EMBED) == (task == Task::Embed);
    model.engine.as_ref()?.tasks.iter().find(is_task)
}

/// Whether a description tells which tasks the model has. That of a model that was never loaded does not.
pub(crate) fn lists_tasks(model: &ModelInfo) -> bool {
    !model.tasks.is_empty() || !model.outputs.is_empty()
}

/// A prediction, or one of its rows or texts.
#[derive(Deserialize)]
pub(crate) struct AnyPrediction<'a> {
    pub(crate) verdict: Option<String>,
    #[serde(borrow)]
    pub(crate) rows: Option<&'a RawValue>,
    pub(crate) results: Option<&'a RawValue>,
    labels: Option<&'a RawValue>,
    boxes: Option<&'a RawValue>,
    entities: Option<&'a RawValue>,
    anomaly: Option<Anomaly>,
    embedding: Option<&'a RawValue>,
    label: Option<String>,
    index: Option<u64>,
    score: Option<Score>,
    value: Option<f64>,
    values: Option<&'a RawValue>,
}

/// What is predicted for one image, text or row.
pub(crate) enum Content<'a> {
    /// Lists of [`Item`]s.
    Labels(&'a RawValue),
    Boxes(&'a RawValue),
    Entities(&'a RawValue),
    Anomaly(Anomaly),
    /// A row's class; it has a score if the model gives probabilities.
    Class(&'a str, Option<f32>),
    /// A reranked document's index and score.
    Rank(u64, f32),
    Regression,
    Embedding,
}

#[derive(Clone, Copy, Deserialize)]
pub(crate) struct Anomaly {
    pub(crate) score: Score,
    pub(crate) anomalous: bool,
}

/// A label, a box or an entity.
#[derive(Deserialize)]
pub(crate) struct Item {
    pub(crate) label: Option<String>,
    pub(crate) index: Option<u64>,
    pub(crate) score: Score,
    #[serde(rename = "box")]
    pub(crate) corners: Option<[Score; 4]>,
}

/// A finite number, in the precision in which nodes compute and compare it.
#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "f32")]
pub(crate) struct Score(pub(crate) f32);

impl TryFrom<f32> for Score {
    type Error = &'static str;

    fn try_from(value: f32) -> Result<Self, Self::Error> {
        if value.is_finite() { Ok(Self(value)) } else { Err("not finite") }
    }
}

impl<'a> AnyPrediction<'a> {
    pub(crate) fn read(document: &'a [u8]) -> Option<Self> {
        // Serde would read an array as the fields in their order.
        serde_json::from_slice(document).ok().filter(|_| document.trim_ascii_start().starts_with(b"{"))
    }

    /// Visits the content and the verdict of each row or text, or else its own.
    pub(crate) fn each_part(
        &self,
        mut visit: impl FnMut(Content<'_>, Option<&str>) -> Option<()>,
    ) -> Option<()> {
        match self.rows.or(self.results) {
            Some(parts) => each(parts, |part: Self| visit(part.content()?, part.verdict.as_deref())),
            None => visit(self.content()?, self.verdict.as_deref()),
        }
    }

    fn content(&self) -> Option<Content<'_>> {
        let score = self.score.map(|Score(score)| score);
        Some(match self {
            Self { labels: Some(list), .. } => Content::Labels(list),
            Self { boxes: Some(list), .. } => Content::Boxes(list),
            Self { entities: Some(list), .. } => Content::Entities(list),
            Self { anomaly: Some(anomaly), .. } => Content::Anomaly(*anomaly),
            Self { label: Some(label), .. } => Content::Class(label, score),
            Self { index: Some(index), .. } => Content::Rank(*index, score?),
            Self { value: Some(_), .. } => Content::Regression,
            Self { values: Some(list), .. } => each(list, |_: f64| Some(())).map(|()| Content::Regression)?,
            Self { embedding: Some(list), .. } => {
                each(list, |_: Score| Some(())).map(|()| Content::Embedding)?
            }
            _ => return None,
        })
    }
}

/// Visits a list of items, each of which must have a label or its index.
pub(crate) fn each_item(list: &RawValue, mut visit: impl FnMut(Item)) -> Option<()> {
    each(list, |item: Item| (item.label.is_some() || item.index.is_some()).then(|| visit(item)))
}

fn each<'a, T: Deserialize<'a>>(list: &'a RawValue, visit: impl FnMut(T) -> Option<()>) -> Option<()> {
    struct Each<T, F>(F, PhantomData<T>);

    impl<'de, T: Deserialize<'de>, F: FnMut(T) -> Option<()>> Visitor<'de> for Each<T, F> {
        type Value = ();

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<(), A::Error> {
            while let Some(element) = list.next_element()? {
                self.0(element).ok_or_else(|| A::Error::custom("the element was rejected"))?;
            }
            Ok(())
        }
    }

    serde_json::Deserializer::from_str(list.get()).deserialize_seq(Each(visit, PhantomData)).ok()
}

#[cfg(test)]
pub(crate) mod testing {
    use lineside_wire::{EngineInfo, ModelInfo, ModelState, Task, TaskInfo, TaskOutput, task_kind, testing};

    /// A node's response for one of the sample models.
    pub(crate) fn recorded(name: &str) -> Vec<u8> {
        std::fs::read(format!("{}/../../tests/fuzz/seeds/prediction/{name}", env!("CARGO_MANIFEST_DIR")))
            .unwrap()
    }

    /// A model with one task, whose tensors are `a`, `b` and `sum`, each FP32 [-1, 2].
    pub(crate) fn model(kind: &str, output: TaskOutput) -> ModelInfo {
        let task = if kind == task_kind::TEXT_EMBEDDING { Task::Embed } else { Task::Predict };
        let (section, kind) = (task.as_str().to_owned(), kind.to_owned());
        let tasks = vec![TaskInfo { section, kind, output: Some(output), ..TaskInfo::default() }];
        let engine = Some(Box::new(EngineInfo { tasks, ..EngineInfo::default() }));
        ModelInfo { tasks: vec![task], engine, ..plain() }
    }

    /// The same without a task.
    pub(crate) fn plain() -> ModelInfo {
        testing::model("inspect", ModelState::Ready)
    }

    /// As a shortened list describes a model with images.
    pub(crate) fn shortened() -> ModelInfo {
        let engine = EngineInfo { sha256: "ab".repeat(32), ..EngineInfo::default() };
        ModelInfo { tasks: vec![Task::Predict], engine: Some(Box::new(engine)), ..plain() }
    }
}
