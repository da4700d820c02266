//! Finds the models in a listing by their file names, and chooses one. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::{GENAI_CONFIG, split};
use crate::{HubError, listing::Listing};

/// The variants of transformers.js, best first. Only full precision gives the maker's results.
const ONNX_VARIANTS: [&str; 8] = ["fp32", "quantized", "int8", "uint8", "q4", "bnb4", "fp16", "q4f16"];

/// The variant of a language model that is fastest on a CPU.
const GENERATION_VARIANT: &str = "q4";

/// GGUF variants that a node runs, best first. The first two are used unchanged, and the next are converted to 8 bits.
const GGUF_VARIANTS: [&str; 20] = [
    "q4_0", "q8_0", "q4_k_m", "q5_k_m", "q6_k", "q4_k_s", "q5_k_s", "q5_0", "q5_1", "q4_1", "iq4_nl",
    "iq4_xs", "fp16", "bf16", "fp32", "q4_k", "q3_k_l", "q3_k_m", "q3_k_s", "q2_k",
];

/// Most variants that an error lists: more than the largest GGUF repositories have.
const LISTED_MAX: usize = 40;

/// Kinds of model files, in the order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Format {
    /// A graph beside a `genai_config.json`.
    GenAi,
    /// `model.onnx` or a variant of it.
    Onnx,
    Gguf,
    /// A graph of any other name.
    OtherOnnx,
}

/// A file that may be the model.
#[derive(Clone, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) path: &'a str,
    pub(super) format: Format,
    /// What a person writes after the colon to get it.
    pub(super) label: String,
    /// The file's name without its extension.
    stem: &'a str,
    /// The stem without the variant.
    family: &'a str,
    /// As [`normalised`] spells it.
    variant: String,
}

/// Chooses the best file among those that `wanted` names, or among all.
pub(super) fn choose<'a>(listing: &'a Listing, wanted: Option<&str>) -> Result<Candidate<'a>, HubError> {
    let has_encoder = listing.files.keys().any(|path| split(path).1.starts_with("encoder_model"));
    let all: Vec<_> =
        listing.files.keys().filter_map(|path| Candidate::new(path, listing, has_encoder)).collect();
    if all.is_empty() {
        return Err(HubError::NotExported { task: listing.task.clone() });
    }
    let mut matches: Vec<_> = all.iter().collect();
    if let Some(wanted) = wanted {
        let closest = all.iter().filter_map(|candidate| candidate.distance(wanted)).min();
        let closest = closest.ok_or_else(|| HubError::UnknownVariant(labels(&matches)))?;
        matches.retain(|candidate| candidate.distance(wanted) == Some(closest));
    }
    let rank = |candidate: &Candidate<'_>| candidate.rank(listing.task == "text-generation");
    let best = *matches.iter().min_by_key(|candidate| rank(candidate)).expect("one matches");
    // Graphs of other names are parts or sizes of a model, between which no precision decides.
    matches.retain(|other| {
        rank(other) == rank(best) || (best.format == Format::OtherOnnx && other.family != best.family)
    });
    match matches[..] {
        [_] if best.is_split() => Err(HubError::Split(best.path.to_owned())),
        [_] => Ok(best.clone()),
        _ if has_encoder => Err(HubError::EncoderDecoder),
        _ => Err(HubError::Ambiguous(labels(&matches))),
    }
}

impl<'a> Candidate<'a> {
    fn new(path: &'a str, listing: &Listing, has_encoder: bool) -> Option<Self> {
        let (directory, name) = split(path);
        let (stem, extension) = name.rsplit_once('.')?;
        let (format, family, variant, label) = match &*extension.to_ascii_lowercase() {
            "gguf" => {
                // Projectors and importance matrices are no models, and a split file counts once.
                let is_later_part = part(stem).is_some_and(|part| part != 1);
                if is_later_part || stem.contains("mmproj") || stem.ends_with("imatrix") {
                    return None;
                }
                let variant = gguf_variant(stem).unwrap_or(stem);
                (Format::Gguf, stem, variant, variant)
            }
            "onnx" if listing.files.contains_key(&format!("{directory}{GENAI_CONFIG}")) => {
                let folder = split(directory.trim_end_matches('/')).1;
                let label = if folder.is_empty() { stem } else { folder };
                (Format::GenAi, stem, label, label)
            }
            "onnx" => match onnx_variant(stem) {
                ("model", variant) => (Format::Onnx, "model", variant, variant),
                // The name of a language model's graph in old exports.
                (family @ "decoder_model_merged", variant) if !has_encoder => {
                    (Format::Onnx, family, variant, variant)
                }
                (family, variant) => (Format::OtherOnnx, family, variant, stem),
            },
            _ => return None,
        };
        Some(Self { path, format, label: label.to_owned(), stem, family, variant: normalised(variant) })
    }

    /// How closely `wanted` names this file: lower is closer, and `None` is not at all.
    fn distance(&self, wanted: &str) -> Option<usize> {
        let (directory, name) = split(self.path);
        let lower = wanted.to_ascii_lowercase();
        let tests = [
            self.path == wanted,
            format!("/{}", directory.to_ascii_lowercase()).contains(&format!("/{lower}/")),
            self.variant == normalised(wanted),
            name.eq_ignore_ascii_case(wanted) || self.stem.eq_ignore_ascii_case(wanted),
            // A variant with a publisher's prefix, such as `UD-Q4_K_XL`.
            self.format == Format::Gguf
                && self.stem.to_ascii_lowercase().contains(&format!("-{lower}"))
                && lower.contains('-'),
        ];
        tests.iter().position(|matches| *matches)
    }

    /// Lower is better.
    fn rank(&self, is_language_model: bool) -> impl Ord + use<> {
        let position =
            |list: &[&str]| list.iter().position(|known| *known == self.variant).unwrap_or(list.len());
        let preference = match self.format {
            Format::Gguf => position(&GGUF_VARIANTS),
            Format::GenAi if !self.path.contains("cpu") => 2,
            // Accuracy level 4 computes in 8 bits, which is the fastest on a CPU.
            Format::GenAi => usize::from(!self.path.contains("acc-level-4")),
            _ if is_language_model && self.variant == GENERATION_VARIANT => 0,
            Format::Onnx | Format::OtherOnnx => 1 + position(&ONNX_VARIANTS),
        };
        let directory = split(self.path).0;
        (
            self.format,
            self.is_split(),
            preference,
            self.family != "model",
            directory != "onnx/",
            !directory.is_empty(),
        )
    }

    fn is_split(&self) -> bool {
        self.format == Format::Gguf && part(self.stem).is_some()
    }
}

/// One spelling for the variants that llama.cpp and transformers.js spell in several ways.
fn normalised(variant: &str) -> String {
    match &*variant.to_ascii_lowercase() {
        "f16" => "fp16",
        "f32" => "fp32",
        "q8" => "quantized",
        other => other,
    }
    .to_owned()
}

/// Splits a graph's name into family and variant.
fn onnx_variant(stem: &str) -> (&str, &str) {
    // Sentence Transformers has variants of its own, such as `model_qint8_avx512`.
    if let Some(variant) = stem.strip_prefix("model_") {
        return ("model", variant);
    }
    let known = stem.rsplit_once(['_', '-', '.']).filter(|(_, variant)| ONNX_VARIANTS.contains(variant));
    known.unwrap_or((stem, "fp32"))
}

/// The last word of a GGUF file's name that is a weight type.
fn gguf_variant(stem: &str) -> Option<&str> {
    let starts = stem.rmatch_indices(['-', '.', '_']).map(|(separator, _)| separator + 1).chain([0]);
    let mut words = starts.filter_map(|start| stem[start..].split(['-', '.']).next());
    words.find(|word| {
        let word = word.to_ascii_lowercase();
        let bits = ["q", "iq", "tq", "f", "fp", "bf", "mxfp"].map(|prefix| word.strip_prefix(prefix));
        bits.into_iter().flatten().any(|bits| bits.starts_with(|c: char| c.is_ascii_digit()))
    })
}

/// The part's number, for a name that ends like `-00001-of-00003`.
fn part(stem: &str) -> Option<u32> {
    let (before, parts) = stem.rsplit_once("-of-")?;
    parts.parse::<u32>().ok().filter(|parts| *parts > 1)?;
    before.rsplit_once('-')?.1.parse().ok()
}

/// What to write for each candidate: its label, or its path where another has the same label.
fn labels(candidates: &[&Candidate<'_>]) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for candidate in candidates {
        *counts.entry(&candidate.label).or_default() += 1;
    }
    let labels = candidates.iter().map(|one| if counts[&*one.label] == 1 { &*one.label } else { one.path });
    let labels: BTreeSet<_> = labels.collect();
    let listed = labels.iter().take(LISTED_MAX).copied().collect::<Vec<_>>().join(", ");
    match labels.len().saturating_sub(LISTED_MAX) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}
