//! Chooses the files of one model, and the place of each in its folder. Pure.

mod candidate;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use candidate::{Candidate, Format};

use crate::{
    HubError, Reference,
    listing::{Hash, Listing, RemoteFile},
    reference::model_name,
};

const GENAI_CONFIG: &str = "genai_config.json";

/// The files that say how a graph's inputs are prepared and its outputs read.
const COMPANIONS: [&str; 18] = [
    "added_tokens.json",
    "additional_chat_templates/tool_use.jinja",
    "chat_template.jinja",
    "chat_template.json",
    "classes.txt",
    "config.json",
    "config_sentence_transformers.json",
    "generation_config.json",
    GENAI_CONFIG,
    "labels.txt",
    "metadata.json",
    "model.toml",
    "modules.json",
    "preprocessor_config.json",
    "processor_config.json",
    "special_tokens_map.json",
    "tokenizer.json",
    "tokenizer_config.json",
];

/// Vocabularies that a node cannot use. Where there is no `tokenizer.json`, they let it name what is not supported.
const VOCABULARIES: [&str; 5] =
    ["vocab.txt", "vocab.json", "spiece.model", "sentencepiece.bpe.model", "spm.model"];

/// How the names of licence files begin, in lower case.
const LICENCES: [&str; 5] = ["license", "licence", "copying", "notice", "use_policy"];

/// One model of a repository, at one commit.
#[derive(Debug)]
pub struct Selection {
    /// A legal model name: the repository's, with the variant if one was asked for.
    pub name: String,
    /// The path of the graph or the GGUF file in the repository.
    pub file: String,
    pub(crate) reference: Reference,
    pub(crate) listing: Listing,
    /// The path of `file` in the folder.
    pub(crate) target: String,
    /// The other files: by the path in the folder, the path in the repository.
    pub(crate) companions: BTreeMap<String, String>,
}

impl Selection {
    pub(crate) fn new(reference: &Reference, listing: Listing) -> Result<Self, HubError> {
        let Candidate { path, format, label, .. } =
            candidate::choose(&listing, reference.variant.as_deref())?;
        let (directory, file_name) = split(path);
        let (target, mut companions) = match format {
            // It holds its own tokenizer and template.
            Format::Gguf => ("model.gguf", BTreeMap::new()),
            // Its configuration names the graph.
            Format::GenAi => (file_name, companions(&listing, directory)),
            Format::Onnx | Format::OtherOnnx => ("onnx/model.onnx", companions(&listing, directory)),
        };
        companions.extend(licences(&listing, directory));
        Ok(Self {
            name: model_name(&reference.name, reference.variant.as_ref().map(|_| label.as_str())),
            file: path.to_owned(),
            target: target.to_owned(),
            companions,
            reference: reference.clone(),
            listing,
        })
    }

    /// One file of a known commit, which must have this size and SHA-256 whatever the hub lists.
    #[must_use]
    pub fn pinned(reference: &Reference, commit: &str, file: &str, bytes: u64, sha256: &str) -> Self {
        let files =
            BTreeMap::from([(file.to_owned(), RemoteFile { bytes, hash: Hash::Lfs(sha256.to_owned()) })]);
        Self {
            name: model_name(&reference.name, None),
            file: file.to_owned(),
            target: file.to_owned(),
            companions: BTreeMap::new(),
            reference: reference.clone(),
            listing: Listing { commit: commit.to_owned(), task: String::new(), files },
        }
    }

    /// The commit from which all files come.
    #[must_use]
    pub fn commit(&self) -> &str {
        &self.listing.commit
    }

    /// The paths, in the folder and in the repository, of a file that the graph names relative to itself.
    pub(crate) fn external_data(&self, location: &str) -> Result<(String, String), HubError> {
        let beside = |graph: &str| format!("{}{}", split(graph).0, location.trim_start_matches("./"));
        let (target, source) = (beside(&self.target), beside(&self.file));
        // The listing has only safe paths, so a location that is in it is safe too.
        if self.listing.files.contains_key(&source) && target != self.target {
            Ok((target, source))
        } else {
            Err(HubError::MissingData(location.to_owned()))
        }
    }
}

/// Splits a path into its directory, which is empty or ends with a slash, and its last part.
fn split(path: &str) -> (&str, &str) {
    path.split_at(path.rfind('/').map_or(0, |slash| slash + 1))
}

/// The files below a directory: the path from there, and the whole path.
fn below<'a>(listing: &'a Listing, directory: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    listing.files.keys().filter_map(move |path| Some((path.strip_prefix(directory)?, path.as_str())))
}

fn owned((target, source): (&str, &str)) -> (String, String) {
    (target.to_owned(), source.to_owned())
}

/// The configuration, tokenizer and modules of a graph in this directory.
fn companions(listing: &Listing, directory: &str) -> BTreeMap<String, String> {
    let parent = |directory| split(str::trim_end_matches(directory, '/')).0;
    let has = |directory: &str, name: &str| listing.files.contains_key(&format!("{directory}{name}"));
    // `onnx/` may hold copies of some files, but the modules are only above it, and the libraries read those above.
    let is_subfolder = split(directory.trim_end_matches('/')).1 == "onnx" && !has(directory, GENAI_CONFIG);
    let mut root = if is_subfolder { parent(directory) } else { directory };
    while !root.is_empty() && !has(root, "config.json") && !has(root, GENAI_CONFIG) {
        root = parent(root);
    }
    let has_tokenizer = has(root, "tokenizer.json") || has(directory, "tokenizer.json");
    let is_needed = |path: &str| is_companion(path) || (!has_tokenizer && VOCABULARIES.contains(&path));
    let beside = below(listing, directory).filter(|(path, _)| is_needed(path));
    let has_modules = has(root, "modules.json");
    let above =
        below(listing, root).filter(|(path, _)| is_needed(path) || (has_modules && is_module_file(path)));
    // Of two files with one name, the later stays.
    if is_subfolder {
        beside.chain(above).map(owned).collect()
    } else {
        above.chain(beside).map(owned).collect()
    }
}

fn is_companion(path: &str) -> bool {
    // `sentence_bert_config.json`, which old releases named after the architecture.
    let is_sentence_config =
        path.starts_with("sentence_") && path.ends_with("_config.json") && !path.contains('/');
    is_sentence_config || COMPANIONS.contains(&path)
}

/// Whether a path is that of a Sentence Transformers module's configuration, or of a Dense module's weights.
fn is_module_file(path: &str) -> bool {
    let Some((module, file)) = path.split_once('/') else { return false };
    let Some((position, kind)) = module.split_once('_') else { return false };
    position.parse::<u8>().is_ok()
        && (file == "config.json" || (file == "model.safetensors" && kind == "Dense"))
}

fn licences(listing: &Listing, directory: &str) -> BTreeMap<String, String> {
    let is_licence = |path: &str| {
        let path = path.to_ascii_lowercase();
        let is_text = path.rsplit_once('.').is_none_or(|(_, extension)| matches!(extension, "md" | "txt"));
        is_text && !path.contains('/') && LICENCES.iter().any(|start| path.starts_with(start))
    };
    let files = below(listing, "").chain(below(listing, directory));
    let found: BTreeMap<_, _> = files.filter(|(path, _)| is_licence(path)).map(owned).collect();
    if found.is_empty() {
        // Most repositories state their licence only in the model card.
        return below(listing, "").filter(|(path, _)| *path == "README.md").map(owned).collect();
    }
    found
}
