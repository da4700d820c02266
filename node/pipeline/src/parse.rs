//! From a settings file to a [`Pipeline`]: every key on its own, and the names of steps.

mod field;
mod rule;

use lineside_wire::{ModelName, ModelVersion, TENSORS_MAX};
use toml::de::DeTable;

use self::field::{Field, Lines, Table};
use crate::{
    CROPS_MAX, PipelineError, StepModel, WORD_CHARS_MAX,
    definition::{Condition, Output, Pipeline, Source, Step, TensorRef},
    geometry::Tiles,
    unknown,
};

/// Most steps: several times those of real inspections. Each may have a call in flight.
const STEPS_MAX: usize = 32;

/// The default of `max_crops`: all boxes that an Ultralytics export lists.
const CROPS_DEFAULT: usize = 300;

/// Largest margin. A larger number was meant as pixels or percent, and makes most crops the whole image.
const MARGIN_MAX: f64 = 2.0;

/// Shortest side of a tile, and its largest overlap: tiles then advance by at least a pixel.
const TILE_PIXELS_MIN: u32 = 16;
const OVERLAP_MAX: f64 = 0.9;

/// Stands for the request where a step's name would.
const INPUT: &str = "input";

const SOURCE_KEYS: [&str; 5] = ["crop", "regions", "tiles", "filter", "inputs"];
const STEP_KEYS: [&str; 16] = [
    "name",
    "model",
    "version",
    "crop",
    "margin",
    "regions",
    "tiles",
    "max_crops",
    "labels",
    "min_score",
    "filter",
    "inputs",
    "when",
    "otherwise",
    "optional",
    "ignore_verdict",
];

/// The pipeline without its order.
pub(crate) fn read(text: &str) -> Result<Pipeline, PipelineError> {
    let lines = Lines::of(text);
    let document = DeTable::parse(text).map_err(|error| {
        PipelineError::new(error.span().map_or(1, |span| lines.at(span.start)), error.message())
    })?;
    let file = Table::new(document.get_ref(), 1, &lines);
    let tables = step_tables(&file)?;
    let names = Names::of(&tables)?;
    let (mut steps, mut models) = (Vec::new(), Vec::new());
    for (table, name) in tables.iter().zip(&names.0) {
        steps.push(step(table, name, &names, &mut models).map_err(|error| error.in_step(name))?);
    }
    let verdict = rule::verdict(file.get("verdict"), &names)?;
    let outputs = file.read("outputs", |field| outputs(field, &names))?.unwrap_or_default();
    Ok(Pipeline { steps, order: Vec::new(), models, verdict, outputs })
}

fn step_tables<'a>(file: &Table<'a>) -> Result<Vec<Table<'a>>, PipelineError> {
    let field = file.get("steps");
    let Some(steps) = field.and_then(Field::as_list).filter(|steps| !steps.is_empty()) else {
        let message = "a pipeline needs steps: begin each with [[steps]], in double brackets";
        return Err(PipelineError::new(field.map_or(1, |field| field.line), message));
    };
    if let Some(extra) = steps.get(STEPS_MAX) {
        return Err(extra.error(&format!("has {} entries: at most {STEPS_MAX} are allowed", steps.len())));
    }
    steps.into_iter().map(|step| step.table("[[steps]]")?.only(&STEP_KEYS)).collect()
}

/// The names of the steps, in the file's order.
struct Names<'a>(Vec<&'a str>);

impl<'a> Names<'a> {
    fn of(steps: &[Table<'a>]) -> Result<Self, PipelineError> {
        let mut names = Vec::new();
        for step in steps {
            let field = step.required("name", "\"parts\"")?;
            let name = field.text()?;
            let is_legal = |letter: char| letter.is_alphanumeric() || matches!(letter, '_' | '-');
            if !(1..=WORD_CHARS_MAX).contains(&name.chars().count()) || !name.chars().all(is_legal) {
                return Err(field.error(&format!("must have 1 to {WORD_CHARS_MAX} letters, digits, _ or -")));
            }
            if name == INPUT {
                return Err(field.error("cannot be \"input\", which stands for the request: choose another"));
            }
            if let Some(first) = names.iter().position(|other| *other == name) {
                let line = steps[first].line;
                return Err(field.error(&format!("{name:?} is taken by the step on line {line}: rename one")));
            }
            names.push(name);
        }
        Ok(Self(names))
    }

    fn find(&self, name: &str, line: usize) -> Result<usize, PipelineError> {
        let missing = || PipelineError::new(line, unknown("step", name, self.0.iter().copied()));
        self.0.iter().position(|known| *known == name).ok_or_else(missing)
    }

    fn step(&self, field: Field<'_>) -> Result<usize, PipelineError> {
        self.find(field.text()?, field.line)
    }

    fn tensor(&self, field: Field<'_>) -> Result<TensorRef, PipelineError> {
        // The names of steps have no dot; those of tensors may.
        let parts =
            field.as_text().and_then(|text| text.split_once('.')).filter(|(_, name)| !name.is_empty());
        let (step, name) = parts.ok_or_else(|| field.error("must be \"STEP.OUTPUT\" or \"input.NAME\""))?;
        let step = if step == INPUT { None } else { Some(self.find(step, field.line)?) };
        Ok(TensorRef { step, name: name.to_owned(), line: field.line })
    }
}

fn step(
    table: &Table<'_>,
    name: &str,
    names: &Names<'_>,
    models: &mut Vec<StepModel>,
) -> Result<Step, PipelineError> {
    let (source, source_line) = source(table, names)?;
    check_keys(table, &source)?;
    let model = table.read("model", |field| {
        let model = field
            .text()?
            .parse::<ModelName>()
            .map_err(|error| field.error(&format!("is invalid: {error}")))?;
        let version = table.read("version", |field| {
            field
                .as_whole()
                .map(ModelVersion)
                .ok_or_else(|| field.error("must be a whole number, without quotes"))
        })?;
        models.push(StepModel { step: name.to_owned(), model, version, line: field.line });
        Ok(models.len() - 1)
    })?;
    Ok(Step {
        name: name.to_owned(),
        line: table.line,
        model,
        source,
        source_line,
        margin: table.read("margin", |field| field.share(0.0..=MARGIN_MAX))?.unwrap_or(0.0),
        crops_max: table.read("max_crops", |field| field.whole(1..=CROPS_MAX))?.unwrap_or(CROPS_DEFAULT),
        filter: rule::selector(table)?,
        when: table.read("when", |field| condition(field, table, names))?,
        ignores_verdict: table.read("ignore_verdict", Field::flag)?.unwrap_or(false),
        can_be_ended: false,
    })
}

/// Rejects keys that are missing for this kind of step, or would have no effect on it.
fn check_keys(table: &Table<'_>, source: &Source) -> Result<(), PipelineError> {
    match source {
        Source::Filter(_) => {
            table.reject(&["model"], "does not go with filter: make the filter a step of its own")?;
            if table.get("min_score").is_none() {
                table.required("labels", "[\"LABEL\"], or min_score")?;
            }
        }
        Source::Regions(_) => {}
        Source::Image | Source::Crop(_) | Source::Tiles(_) | Source::Tensors(_) => {
            table.required("model", "\"NAME\"")?;
        }
    }
    if table.get("model").is_none() {
        table.reject(&["version", "ignore_verdict"], "needs model")?;
    }
    if table.get("when").is_none() {
        table.reject(&["otherwise", "optional"], "needs when")?;
    }
    if !matches!(source, Source::Crop(_)) {
        table.reject(&["margin"], "needs crop")?;
    }
    if !matches!(source, Source::Crop(_) | Source::Tiles(_)) {
        table.reject(&["max_crops"], "needs crop or tiles: put it on the step that crops")?;
    }
    if matches!(source, Source::Tensors(_)) {
        table.reject(
            &["labels", "min_score", "ignore_verdict"],
            "does not go with inputs, which give tensors",
        )?;
    }
    Ok(())
}

fn source(table: &Table<'_>, names: &Names<'_>) -> Result<(Source, usize), PipelineError> {
    let mut fields = table.fields.iter().copied().filter(|field| SOURCE_KEYS.contains(&field.key));
    let Some(field) = fields.next() else { return Ok((Source::Image, table.line)) };
    if let Some(second) = fields.next() {
        return Err(second.error(&format!("does not go with {}: use two steps", field.key)));
    }
    let source = match field.key {
        "crop" => Source::Crop(names.step(field)?),
        "filter" => Source::Filter(names.step(field)?),
        "regions" => Source::Regions(regions(field)?),
        "tiles" => Source::Tiles(tiles(field)?),
        _ => {
            let inputs = field.table("{ MODEL_INPUT = \"STEP.OUTPUT\" }")?.fields.into_iter();
            let inputs = inputs.map(|input| Ok((input.key.to_owned(), names.tensor(input)?)));
            Source::Tensors(inputs.collect::<Result<_, PipelineError>>()?)
        }
    };
    Ok((source, field.line))
}

fn regions(field: Field<'_>) -> Result<Vec<(String, [u32; 4])>, PipelineError> {
    let regions = field.table("{ NAME = [left, top, right, bottom] }")?.fields;
    if !(1..=CROPS_MAX).contains(&regions.len()) {
        return Err(field.error(&format!("must have 1 to {CROPS_MAX} boxes")));
    }
    let region = |region: Field<'_>| match region.as_pixels::<4>() {
        Some(corners @ [left, top, right, bottom]) if left < right && top < bottom => {
            Ok((region.key.to_owned(), corners))
        }
        _ => Err(region
            .error("must be [left, top, right, bottom] in whole pixels, with left < right and top < bottom")),
    };
    regions.into_iter().map(region).collect()
}

fn tiles(field: Field<'_>) -> Result<Tiles, PipelineError> {
    let table = field.table("{ size = 640 }")?.only(&["size", "overlap", "merge", "whole_image"])?;
    let field = table.required("size", "640")?;
    let square = field.as_whole().and_then(|side| u32::try_from(side).ok()).map(|side| [side; 2]);
    let size =
        square.or_else(|| field.as_pixels()).filter(|size| size.iter().all(|side| *side >= TILE_PIXELS_MIN));
    let expected = format!("must be at least {TILE_PIXELS_MIN} whole pixels: one number, or [width, height]");
    Ok(Tiles {
        size: size.ok_or_else(|| field.error(&expected))?,
        overlap: table.read("overlap", |field| field.share(0.0..=OVERLAP_MAX))?.unwrap_or(0.2),
        merge: table.read("merge", |field| field.share(0.01..=1.0))?.unwrap_or(0.5),
        whole_image: table.read("whole_image", Field::flag)?,
    })
}

fn condition(field: Field<'_>, step: &Table<'_>, names: &Names<'_>) -> Result<Condition, PipelineError> {
    let ends = step.read("otherwise", |field| match field.as_text() {
        Some("skip") => Ok(false),
        Some("end") => Ok(true),
        _ => Err(field.error("must be \"skip\" or \"end\"")),
    })?;
    Ok(Condition {
        rule: rule::rule(field, names)?,
        ends: ends.unwrap_or(false),
        is_optional: step.read("optional", Field::flag)?.unwrap_or(false),
    })
}

fn outputs(field: Field<'_>, names: &Names<'_>) -> Result<Vec<Output>, PipelineError> {
    let outputs = field.table("[outputs], with NAME = \"STEP.OUTPUT\"")?.fields;
    if !(1..=TENSORS_MAX).contains(&outputs.len()) {
        return Err(field.error(&format!("must have 1 to {TENSORS_MAX} keys, such as y = \"STEP.OUTPUT\"")));
    }
    let source = |field: Field<'_>| {
        let TensorRef { step, name, .. } = names.tensor(field)?;
        Ok((step.ok_or_else(|| field.error("must be an output of a step, not an input"))?, name))
    };
    let output = |field: Field<'_>| {
        if field.key.is_empty() {
            return Err(PipelineError::new(field.line, "an output needs a name"));
        }
        let sources = field.one_or_more()?.into_iter().map(source).collect::<Result<_, PipelineError>>()?;
        Ok(Output { name: field.key.to_owned(), line: field.line, sources })
    };
    outputs.into_iter().map(output).collect()
}
