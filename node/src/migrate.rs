//! The image models that an earlier release served without a stated normalisation. They keep its scale of 1/255.
//!
//! A model is identified by the piece hashes of its graph's file, which a manifest has too. Its own files stay as they
//! are, since they may be read-only, signed, or compared with those of a member that is not upgraded yet.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use arc_swap::ArcSwap;
use lineside_disk::{self as disk, SECRET_MODE};
use lineside_node_repository::{
    self as repository, Files, ModelFormat, Signature, VersionId,
    digest::Sha256,
    normalisation::{PixelScale, has_origin},
    scan::{self, GraphAnalysis},
    settings::Source,
};
use lineside_node_tasks::schema;
use lineside_wire::{ModelManifest, PIECE_BYTES, TaskInfo};

use crate::opening::declared_tasks;

/// The largest file that is read: 250,000 hashes.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// [`PixelScale::LEGACY`] as a line of `[predict]`.
const SCALE_LINE: &str = "scale = 0.003921569 # pixels of 0 to 1, as an earlier release assumed\n";

/// The graphs that keep the scale of an earlier release. The default has none.
#[derive(Debug, Default)]
pub struct LegacyModels {
    file: Option<PathBuf>,
    hashes: ArcSwap<BTreeSet<String>>,
}

impl LegacyModels {
    /// Reads `file`. Without one, it records the models of `repositories`, which an earlier release has left.
    #[must_use]
    pub fn open(file: PathBuf, repositories: &[PathBuf]) -> Self {
        let stored = disk::read(&file, FILE_BYTES_MAX).ok().flatten();
        let legacy = Self { file: Some(file), ..Self::default() };
        if let Some(bytes) = stored {
            let hashes: BTreeSet<_> = String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect();
            legacy.hashes.store(hashes.into());
        } else if let Err(error) = legacy.record(repositories) {
            tracing::warn!(%error, "cannot record the models of an earlier release: the next start tries again");
        }
        legacy
    }

    /// Adds the versions of these repositories that state no normalisation. Reads their files.
    ///
    /// # Errors
    /// A repository cannot be listed, or the file cannot be written. What was found applies until a restart.
    pub fn record(&self, repositories: &[PathBuf]) -> io::Result<()> {
        for path in repositories {
            let scan = repository::read(path, &BTreeSet::new(), schema())?;
            let ids = scan.repository_versions().into_iter();
            let files =
                ids.filter_map(|it| scan.files(&VersionId { name: it.name, version: it.version }).ok());
            let found = files.filter(|files| assumes_scale(files) == Some(true));
            let found: BTreeSet<_> = found.filter_map(|files| hash_of(&files.model).ok()).collect();
            self.hashes.rcu(|hashes| &**hashes | &found);
        }
        let text: String = self.hashes.load().iter().flat_map(|hash| [hash.as_str(), "\n"]).collect();
        let Some(file) = &self.file else { return Ok(()) };
        disk::make_private_subdirectory(file.parent().unwrap_or(file))?;
        disk::write_whole(file, text.as_bytes(), SECRET_MODE)
    }

    /// Whether a version's graph is one of them.
    #[must_use]
    pub fn contains(&self, manifest: &ModelManifest) -> bool {
        manifest.files.iter().filter(|file| file.path.eq_ignore_ascii_case("version/model.onnx")).any(
            |file| {
                let pieces: String = file.pieces.iter().map(ToString::to_string).collect();
                self.hashes.load().contains(&Sha256::of(pieces.as_bytes()))
            },
        )
    }

    /// Gives the analysis of one of them the earlier scale.
    pub(crate) fn apply(&self, files: &Files, analysis: &mut GraphAnalysis) {
        let hashes = self.hashes.load_full();
        if !hashes.is_empty()
            && may_take_images(files)
            && hash_of(&files.model).is_ok_and(|hash| hashes.contains(&hash))
        {
            analysis.pixel_scale = Some(PixelScale::LEGACY);
        }
    }

    /// Writes the earlier scale into a downloaded `model.toml` of one of them, unless that states a normalisation.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn state_scale(settings: &Path) -> io::Result<()> {
        let bytes = disk::read(settings, FILE_BYTES_MAX)?.unwrap_or_default();
        let text = disk::text::read(bytes).map_err(io::Error::other)?;
        with_scale(&text).map_or(Ok(()), |text| fs::write(settings, text))
    }
}

fn may_take_images(files: &Files) -> bool {
    let is_image = |rank| rank == 3 || rank == 4;
    files.format() == ModelFormat::Onnx
        && files.model.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("onnx"))
        && repository::language_model::folder_of(&files.model).is_none()
        && Signature::declared_in(&files.model)
            .is_none_or(|signature| signature.inputs.iter().any(|spec| is_image(spec.shape.len())))
}

/// Whether an earlier release chose a version's scale. `None` for one that it did not serve with images.
fn assumes_scale(files: &Files) -> Option<bool> {
    let (_, settings) =
        Source::read(&files.repository, &files.settings, schema()).ok().filter(|_| may_take_images(files))?;
    let (scanned, mut analysis) = scan::analyze(&files.model, &settings.limits).ok()?;
    analysis.pixel_scale = Some(PixelScale::LEGACY);
    Some(match declared_tasks(files, &scanned, &analysis) {
        Some(tasks) => tasks.info().iter().any(|task| has_origin(task, PixelScale::LEGACY.origin)),
        // Only ONNX Runtime knows its shapes.
        None => !states_normalisation(settings.tasks.get(TaskInfo::PREDICT)?),
    })
}

fn states_normalisation(predict: &toml::Value) -> bool {
    predict.get("scale").or_else(|| predict.get("mean")).is_some()
}

fn hash_of(graph: &Path) -> io::Result<String> {
    let (file, mut pieces, mut piece) = (File::open(graph)?, String::new(), Vec::new());
    while (&file).take(PIECE_BYTES.into()).read_to_end(&mut piece)? > 0 {
        pieces += &Sha256::of(&piece);
        piece.clear();
    }
    Ok(Sha256::of(pieces.as_bytes()))
}

/// Returns `settings` with [`SCALE_LINE`] as the only change, if they need it.
fn with_scale(settings: &str) -> Option<String> {
    let predict = |text: &str| text.parse::<toml::Table>().ok()?.remove(TaskInfo::PREDICT);
    let is_stated = |text: &str| predict(text).as_ref().is_some_and(states_normalisation);
    let lines = settings.lines().flat_map(|line| {
        let is_header =
            line.split('#').next().is_some_and(|code| code.replace([' ', '\t'], "") == "[predict]");
        [line, "\n", if is_header { SCALE_LINE } else { "" }]
    });
    let edits = [
        lines.collect(),
        format!("{settings}\n[predict]\n{SCALE_LINE}"),
        format!("{settings}\npredict.{SCALE_LINE}"),
    ];
    edits.into_iter().find(|text| !is_stated(settings) && is_stated(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scale_is_added_to_any_layout_of_settings_that_lack_it() {
        for settings in [
            "",
            "copies = 2",
            "[predict] # images\r\nsize = [8, 8]\r\n[predict.verdict]\r\nok = []",
            "[predict.verdict]\nok = []\n",
            "predict.size = [8, 8]\n",
        ] {
            let mut edited: toml::Table = with_scale(settings).unwrap().parse().unwrap();
            let scale = edited["predict"].as_table_mut().unwrap().remove("scale").unwrap();
            assert_eq!((scale.as_float().unwrap() as f32).to_bits(), PixelScale::LEGACY.factor.to_bits());
            edited.retain(|_, value| value.as_table().is_none_or(|table| !table.is_empty()));
            assert_eq!(edited, settings.parse().unwrap());
        }
        assert_eq!(["[predict]\nmean = [0.5]", "[predict]\nscale = 1"].map(with_scale), [None, None]);
    }
}
