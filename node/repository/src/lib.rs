//! The model repository: everything that is known of a model from its files, before a backend opens it.
//!
//! ```text
//! <models>/<name>/<version>/model.onnx      several versions of a model
//! <models>/<name>/model.toml                their settings, if there are any, or Triton's config.pbtxt
//! <models>/<name>/<version>/model.toml      those of one version, in the place of the others
//! <models>/<name>/onnx/model.onnx           version 1, in the folder that it was downloaded or exported as; also below a
//!                                           version (see `export`)
//! <models>/<name>.onnx                      version 1 of a model
//! <models>/<name>.gguf                      version 1 of a language model in a file of llama.cpp; also below its name or a
//!                                           version, under any name, where it is the only model
//! <models>/<name>/genai_config.json         version 1 of a language model, in the folder that it came in: as ONNX Runtime
//!                                           GenAI has it, or with config.json as on Hugging Face; also below a version
//! <models>/<name>.toml                      their settings, where the directory has none
//! <models>/<name>/<version>/model.wasm      a WebAssembly module; also <name>/model.wasm and <name>.wasm
//! <models>/<name>/<version>/model.toml      with steps and no model's file: a pipeline; also <name>/model.toml and
//!                                           <name>.toml, as version 1 (see `format`)
//! ```
//!
//! However its versions lie, a model has one place of settings ([`settings_place`]).
//!
//! [`read`] lists the directories. Of a version that is kept and does not serve, only the name of its directory is read:
//! [`Scan::look_at`] and [`Scan::files`] look at the files of those that matter. Nothing that a person put there is passed
//! over in silence, but for hidden files and files of other kinds at the top (a README).
//!
//! ```text
//!   read ──> policy ────────> load_check ──> settings ──────> scan ─────────> gguf, language_model
//!   what is  which versions   may they be    model.toml,      is the file     a folder that can
//!   there    serve            loaded?        config.pbtxt     safe to open?   generate text
//! ```
//!
//! **Invariants:** no link leads out of the repository, and no file that a model names for its weights lies outside its own
//! directory. Nothing here runs a model or loads a library. This crate knows no task kind: it is given their sections as a
//! [`TaskSchema`].

#![expect(missing_docs, reason = "internal to the node: a comment that repeats a name is left out")]

pub mod digest;
mod export;
pub mod foreign;
mod format;
pub mod gguf;
mod graph;
pub mod language_model;
mod layout;
mod listing;
pub mod load_check;
mod local;
pub mod policy;
mod replicas;
pub mod scan;
pub mod settings;
mod signature;
mod stamps;
mod truncate;
mod unread;
mod versions;

pub use export::folder_of_graph;
pub use format::{ModelFormat, PipelineNeeds};
pub use listing::{
    contents::{ModelListing, Place, Scan},
    files::Files,
    names, read,
    rejected_entry::RejectedEntry,
};
pub use local::{LocalVersion, received_path, received_steps};
pub use replicas::{ClusterModels, REMOVED, Replica, VersionFiles, WithheldVersion};
pub use signature::Signature;
pub use stamps::Stamps;
pub use truncate::clipped;
pub use versions::RepositoryVersion;

pub use layout::{MODEL_BYTES_MAX, MODELS_MAX, VERSIONS_MAX, VersionId};

#[cfg(test)]
mod tests;
