//! The model repository: everything that can be learned about a model from its files, before a backend opens it.
//!
//! ```text
//! <models>/<name>/<version>/model.onnx      several versions of a model
//! <models>/<name>/model.toml                their optional settings, or Triton's config.pbtxt
//! <models>/<name>/<version>/model.toml      the settings of one version, which replace the model's
//! <models>/<name>/onnx/model.onnx           version 1, in the folder that it was downloaded or exported as; also below a
//!                                           version (see `export`)
//! <models>/<name>.onnx                      version 1 of a model
//! <models>/<name>.gguf                      version 1 of a language model for llama.cpp; also below its name or a
//!                                           version, under any name, where it is the only model
//! <models>/<name>/genai_config.json         version 1 of a language model, in the folder layout of ONNX Runtime
//!                                           GenAI, or of Hugging Face with config.json; also below a version
//! <models>/<name>.toml                      their settings, if the directory has none
//! <models>/<name>/<version>/model.wasm      a WebAssembly module; also <name>/model.wasm and <name>.wasm
//! <models>/<name>/<version>/model.toml      with steps and no model file: a pipeline; also <name>/model.toml and
//!                                           <name>.toml, as version 1 (see `format`)
//! ```
//!
//! Whatever the layout of its versions, a model has one location for its settings ([`settings_place`]).
//!
//! [`read`] lists the directories. For a version that does not serve, only its directory's name is read.
//! [`Scan::look_at`] and [`Scan::files`] inspect the files of the versions that matter. Nothing is ignored silently,
//! except hidden files and unrelated files at the root, such as a README.
//!
//! ```text
//!   read ──> policy ────────> load_check ──> settings ──────> scan ─────────> gguf, language_model
//!   what     which versions   may they be    model.toml,      is the file     a folder that can
//!   exists   serve            loaded?        config.pbtxt     safe to open?   generate text
//! ```
//!
//! **Invariants:** no link leads out of the repository, and no external weights file is outside its model's own
//! directory. Nothing here runs a model or loads a library. This crate knows no task kind: it receives their settings
//! sections as a [`TaskSchema`].
//!
//! # Files
//!
//! - `model.toml`, `config.pbtxt`: `settings/`.
//! - Which files are rejected: `scan.rs`, step by step in `node/src/opening.rs`.

#![expect(missing_docs, reason = "internal to the node: a comment that repeats a name is left out")]

pub mod digest;
mod export;
pub mod foreign;
mod format;
pub mod gguf;
mod graph;
mod ignored_files;
pub mod language_model;
mod layout;
mod listing;
pub mod load_check;
mod load_error;
mod local;
pub mod normalisation;
pub mod open_files;
pub mod policy;
mod replicas;
pub mod scan;
pub mod settings;
mod signature;
mod stamps;
mod stated;
mod truncate;
mod versions;

pub use export::folder_of_graph;
pub use format::{ModelFormat, PipelineNeeds};
pub use listing::{
    contents::{ModelListing, Place, Scan},
    files::Files,
    names, read,
    rejected_entry::RejectedEntry,
};
pub use load_error::{LoadError, RowDependence};
pub use local::{LocalVersion, place_of, received_path, received_steps};
pub use replicas::{ClusterModels, Replica, VersionFiles, WithheldVersion};
pub use signature::Signature;
pub use stamps::Stamps;
pub use stated::{StatedRepository, StatedVersion};
pub use truncate::clipped;
pub use versions::RepositoryVersion;

pub use layout::{MODEL_BYTES_MAX, MODELS_MAX, VERSIONS_MAX, VersionId};

#[cfg(test)]
mod tests;
