//! Writes recorded images as a data set: in folders by class, or with YOLO labels.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{Cursor, Write as _},
    path::Path,
};

use futures_util::StreamExt as _;
use image::{ImageDecoder as _, ImageReader, metadata::Orientation};
use lineside_records::{
    NoImage, Record,
    export::{
        Labelled, LabelledBy, Model, Unlabelled, classes, csv, file_name,
        yolo::{self, Labeller},
    },
};
use lineside_wire::{TaskInfo, task_kind};

use super::{
    export::{Kind, Summary},
    show::no_image,
    source::{Pages, Source},
    unwritable,
};
use crate::{
    exit::{Exit, Failure},
    output::{self, Progress},
};

/// The folder of images that a person has to label.
pub(super) const UNLABELLED: &str = "unlabelled";

/// The file that lists all records of an export.
pub(super) const INDEX: &str = "records.csv";

/// The columns that [`INDEX`] has in place of the last ones of a CSV export.
const INDEX_COLUMNS: [&str; 3] = ["file", "labelled_by", "reason"];

/// The setting with the labels that pass.
const OK_LABELS_KEY: &str = "predict.verdict.ok";

/// Exports the records of `pages`, which are all of the model `name`.
pub(super) async fn write(
    source: &Source<'_>,
    pages: &mut Pages<'_>,
    kind: Kind,
    name: &str,
    directory: &Path,
) -> Result<Summary, Failure> {
    let model = describe(source, kind, name).await?;
    // Search before creating anything, so that a failed search leaves no files behind.
    let mut page = pages.next().await?;
    if page.as_ref().is_none_or(Vec::is_empty) && !pages.has_more() && pages.unreachable().is_empty() {
        let remedy = format!("`lineside records --model {name}` lists its records");
        return Err(Failure::new(Exit::Failure, "nothing was exported", pages.why_empty(), remedy));
    }
    let mut dataset = Dataset::create(directory, kind, model)?;
    let mut progress = Progress::start(false);
    while let Some(records) = page {
        let mut images = source.images(&records);
        while let Some((record, image)) = images.next().await {
            dataset.add(record, image)?;
            progress.step(format_args!("{} records", dataset.summary.records));
        }
        drop(images);
        page = pages.next().await?;
    }
    drop(progress);
    dataset.finish()
}

/// Reads the labels of the serving version.
async fn describe(source: &Source<'_>, kind: Kind, name: &str) -> Result<Model, Failure> {
    let Some(task) = source.image_task(name).await? else {
        let what = format!("{name} is not loaded as a model for images");
        let why = "the export needs its classes, and which of them pass";
        return Err(Failure::new(Exit::Failure, what, why, "`lineside models` lists the models"));
    };
    if kind == Kind::Yolo && task.kind != task_kind::OBJECT_DETECTION {
        let why = format!("YOLO labels are those of one detector, and its task is {}", task.kind);
        return Err(Failure::new(Exit::Failure, format!("{name} has no YOLO labels"), why, "export folders"));
    }
    let output = task.output.clone().unwrap_or_default();
    let is_classifier = task.kind == task_kind::IMAGE_CLASSIFICATION;
    if kind == Kind::Folders && !is_classifier && output.verdicts.is_empty() {
        let what = format!("{name} has no classes for folders");
        let why = "it is not a classifier, and has no verdict";
        return Err(Failure::new(Exit::Failure, what, why, "for a detector, export yolo"));
    }
    let (ok_labels, is_complete) = strings(&task, OK_LABELS_KEY);
    // Nodes omit an empty list from the settings.
    let is_empty = !output.verdicts.is_empty()
        && !task.settings.is_empty()
        && task.settings.iter().all(|setting| setting.key != OK_LABELS_KEY);
    Ok(Model {
        labels: strings(&task, "predict.labels").0,
        label_count: output.labels as usize,
        ok_labels: (is_complete || is_empty).then_some(ok_labels),
        is_classifier,
    })
}

/// Parses the strings of a list setting, and returns whether the list is complete. Nodes truncate long values.
fn strings(task: &TaskInfo, key: &str) -> (Vec<String>, bool) {
    let setting = task.settings.iter().find(|setting| setting.key == key);
    let mut rest = setting.and_then(|setting| setting.value.strip_prefix('[')).unwrap_or_default();
    let mut strings = Vec::new();
    loop {
        let mut values = serde_json::Deserializer::from_str(rest).into_iter();
        let Some(Ok(string)) = values.next() else { return (strings, rest == "]") };
        strings.push(string);
        rest = rest[values.byte_offset()..].trim_start_matches(',');
    }
}

struct Dataset<'a> {
    directory: &'a Path,
    model: Model,
    /// `None` for an export in folders by class.
    labeller: Option<Labeller>,
    /// The splits, [`yolo::TRAIN`] and [`yolo::VAL`], that have an image.
    splits: BTreeSet<&'static str>,
    index: File,
    summary: Summary,
}

impl<'a> Dataset<'a> {
    fn create(directory: &'a Path, kind: Kind, model: Model) -> Result<Self, Failure> {
        let entries = fs::create_dir_all(directory).and_then(|()| fs::read_dir(directory));
        if entries.map_err(|error| unwritable(directory, error))?.next().is_some() {
            return Err(unwritable(directory, "it is not empty"));
        }
        let index =
            create(directory, INDEX, csv::header_with(&INDEX_COLUMNS, csv::Separator::Comma).as_bytes())?;
        let labeller = (kind == Kind::Yolo).then(|| Labeller::new(model.clone()));
        Ok(Self { directory, model, labeller, splits: BTreeSet::new(), index, summary: Summary::default() })
    }

    fn add(&mut self, record: &Record, image: Option<Result<bytes::Bytes, Failure>>) -> Result<(), Failure> {
        self.summary.records += 1;
        let [file, by, reason] = match image {
            Some(Ok(image)) => self.add_image(record, &image)?,
            Some(Err(failure)) => self.count_missing_image("it could not be fetched", true, failure.why()),
            None => {
                let is_lost = !matches!(record.no_image, Some(NoImage::NotSampled | NoImage::NotSent));
                self.count_missing_image(no_image(record), is_lost, no_image(record))
            }
        };
        let row = csv::row_with(record, &[&file, &by, &reason], csv::Separator::Comma);
        self.index.write_all(row.as_bytes()).map_err(|error| unwritable(&self.directory.join(INDEX), error))
    }

    /// Counts a record without an image, and returns its [`INDEX_COLUMNS`].
    fn count_missing_image(&mut self, reason: &str, is_lost: bool, details: &str) -> [String; 3] {
        *self.summary.without_image.entry(reason.to_owned()).or_default() += 1;
        self.summary.images_lost += u64::from(is_lost);
        ["", "", details].map(str::to_owned)
    }

    /// Writes an image with its label, and returns its [`INDEX_COLUMNS`].
    fn add_image(&mut self, record: &Record, image: &[u8]) -> Result<[String; 3], Failure> {
        let stem = file_name(&record.id.to_string());
        let labelled = match (upright_size(image), &mut self.labeller) {
            (None, _) => Err(Unlabelled::Unreadable),
            (Some(size), Some(labeller)) => labeller.label(record, size),
            (Some(_), None) => classes::class(record, &self.model),
        };
        let (folder, by, reason) = match labelled {
            Ok(Labelled { label, by }) => {
                let (count, by) = match by {
                    LabelledBy::Model => (&mut self.summary.model_labelled, "model"),
                    LabelledBy::Person => (&mut self.summary.person_labelled, "person"),
                };
                *count += 1;
                let folder = if self.labeller.is_some() {
                    // Write the label first, because an image without a label file would count as a good part.
                    let split = yolo::split(image);
                    create(self.directory, &format!("labels/{split}/{stem}.txt"), label.as_bytes())?;
                    self.splits.insert(split);
                    format!("images/{split}")
                } else {
                    format!("classes/{}", file_name(&label))
                };
                (folder, by, String::new())
            }
            Err(reason) => {
                *self.summary.unlabelled.entry(reason.to_string()).or_default() += 1;
                (UNLABELLED.to_owned(), "", reason.to_string())
            }
        };
        let extension = record.image.as_ref().map_or("bin", |image| image.extension());
        let file = format!("{folder}/{stem}.{extension}");
        create(self.directory, &file, image)?;
        Ok([file, by.to_owned(), reason])
    }

    fn finish(self) -> Result<Summary, Failure> {
        // Ultralytics needs images in both splits, so a single split serves as both.
        if let (Some(labeller), Some(train), Some(val)) =
            (&self.labeller, self.splits.first(), self.splits.last())
        {
            if train == val {
                output::note(
                    "warning: there are too few images to split, so data.yaml validates on the training images",
                );
            }
            create(self.directory, "data.yaml", labeller.data_yaml(train, val).as_bytes())?;
        }
        Ok(self.summary)
    }
}

/// Writes a new file, and creates its parent folders.
fn create(directory: &Path, file: &str, bytes: &[u8]) -> Result<File, Failure> {
    let path = directory.join(file);
    let created =
        fs::create_dir_all(path.parent().unwrap_or(directory)).and_then(|()| File::create_new(&path));
    created
        .and_then(|mut file| file.write_all(bytes).map(|()| file))
        .map_err(|error| unwritable(&path, error))
}

/// Returns the width and height after applying the EXIF orientation, which both the boxes and Ultralytics refer to.
fn upright_size(image: &[u8]) -> Option<[u32; 2]> {
    let mut decoder = ImageReader::new(Cursor::new(image)).with_guessed_format().ok()?.into_decoder().ok()?;
    let (width, height) = decoder.dimensions();
    let is_rotated = matches!(
        decoder.orientation().ok()?,
        Orientation::Rotate90
            | Orientation::Rotate270
            | Orientation::Rotate90FlipH
            | Orientation::Rotate270FlipH
    );
    Some(if is_rotated { [height, width] } else { [width, height] })
}

#[cfg(test)]
mod tests {
    use lineside_wire::EffectiveSetting;

    use super::*;

    #[test]
    fn a_truncated_list_gives_its_whole_strings() {
        let read = |value: &str| {
            let setting = EffectiveSetting { key: "k".into(), value: value.into(), origin: String::new() };
            let (strings, is_complete) =
                strings(&TaskInfo { settings: vec![setting], ..TaskInfo::default() }, "k");
            (strings.join("|"), is_complete)
        };
        assert_eq!(read(r#"["a", "b, \"c\"]"]"#), (r#"a|b, "c"]"#.to_owned(), true));
        assert_eq!(read(r#"["a", "bc..."#), ("a".to_owned(), false));
        assert_eq!((read("[]"), read("")), ((String::new(), true), (String::new(), false)));
    }
}
