//! The node: serves the models of a repository to its peers.
//!
//! ```text
//!   infer ──> service ──> task ────> queue ──> scheduler, batcher ──> worker ──> task ───> backend ─> response
//!             decodes     fits the   a permit  order and              a thread   tensors   ONNX
//!                         model?     or "busy" batches                a session  of it     Runtime
//!
//!   start, models.load, models.unload,  ──> loader ──> repository, reload (plan) ──> opening ──> loaded_models: what
//!   a changed file, a call that waits       a thread   what lies there, what now     backend     serves, what not, why
//! ```
//!
//! Everything up to admission to the queue happens on the network's thread and takes microseconds; the run and its
//! response belong to the worker. Each version of a model has a fixed number of sessions, each session its own thread,
//! which yields to the network's threads, so that a node that computes on every core still answers. A long request
//! borrows the cores that are idle (`elastic`). The workers of a `pipeline` have no session: they queue its steps.
//!
//! Algorithms:
//!
//! - **Adaptive queue limit** (`queue::limit`): a gradient limit, like Netflix's concurrency-limits. It bounds queued
//!   rather than running calls, and compares queue delay with a per-call target rather than with a baseline latency.
//! - **Deadline-aware admission** (`queue`), from EWMAs of run time and batch size. A full queue sheds by priority,
//!   then by longest queue drop among callers.
//! - **Dynamic batching** (`batcher`), with Triton's settings. Within a priority the order is earliest deadline first
//!   rather than FIFO, and the oldest request leads every sixteenth batch to prevent starvation.
//! - **Line priority** (`queue`, `batcher`, `elastic`): a station's inspection passes the limits and leads its queue,
//!   and other work pauses while it runs.
//!
//! Limits: a node's waiting calls ([`NodeConfig::queue_max`]), 60 seconds for a call without a deadline, 1,024
//! versions that serve, 2 GiB of a model file, 256 tensors and 64 MiB a call each way, 16 waiting orders to load or
//! unload, 256 calls that wait for a model to be loaded. Texts are UTF-8, as ONNX has them.
//!
//! The crates of the node, each of which knows only those to its left:
//!
//! ```text
//!   repository ◄──┬── runtime ◄──┬── tasks ───────┬◄── node
//!                 │              ├── generation ──┤
//!                 │              └── wasm ────────┤
//!                 └── pipeline ───────────────────┘
//! ```
//!
//! **Invariants:** only `reload.rs` names `notify`. No other crate of the workspace names those below this one. A call that
//! was accepted is answered, whatever the backend does: a panic in it costs the calls of one run and one session, which is
//! opened anew. A model that does not load is listed with its reason and changes nothing for the others. No lock is on the
//! path of a call, but for its session's, the look-up of a long run's time, a look-up among the sequences of a model with a state, in `pending_loads` for a model that is not
//! loaded, in `rollout` while a new version proves itself,
//! and at the `LineGate` while a part is inspected. This crate knows no gateway and no HTTP.
//!
//! ```no_run
//! # use std::{num::NonZeroUsize, time::Duration};
//! # use lineside_node::{ClusterModels, ModelControl, Node, NodeConfig, runtime};
//! # async fn example(id: lineside_wire::NodeId) -> Result<(), Box<dyn std::error::Error>> {
//! let config = NodeConfig {
//!     models: "models/repository".into(),
//!     sessions: NonZeroUsize::new(2).expect("two is not zero"),
//!     queue_max: NonZeroUsize::new(64).expect("64 is not zero"),
//!     adaptive: true,
//!     library: runtime::find(None)?.path,
//!     control: ModelControl::Explicit { load: None },
//!     on_demand: false,
//!     memory_max: None,
//!     trial: None,
//!     schema_trial: None,
//!     isolation: None,
//!     cache: None,
//!     cluster: ClusterModels::default(),
//!     rollouts: None,
//!     load_check: None,
//! };
//! let node = Node::start(config, id)?;
//! let service = node.service(); // For the mesh, which serves peers with it.
//! // ... and when the process is asked to end:
//! node.drain();
//! let all_answered = node.finished(Duration::from_secs(30)).await;
//! # drop((service, all_answered));
//! # Ok(())
//! # }
//! ```

mod batcher;
mod cache;
mod cancellation;
mod demand;
mod elastic;
mod examine;
pub mod fuzzing;
mod in_process;
mod isolation;
mod loaded_models;
mod loader;
mod model;
mod node;
mod offline;
mod opening;
mod pending_loads;
mod pipeline;
mod queue;
mod reload;
mod reply;
mod request;
mod rollout;
mod scheduler;
mod sequence;
mod service;
mod statistics;
mod tensor_batch;
#[cfg(test)]
mod tests;
mod thread_guard;
pub mod validation;
mod worker;

use std::{io, path::Path};

use lineside_node_tasks::schema;

pub use examine::{
    Examination, ExamineError, ExaminedModel, ExaminedVersion, FileFacts, NoModel, Opening, Outlook, examine,
    examine_one,
};
pub use in_process::InProcessCall;
pub use isolation::{IsolationConfig, isolated};
pub use lineside_node_generation::SchemaValidator;
pub use lineside_node_repository::settings::Precision;
pub use lineside_node_repository::{
    ClusterModels, LocalVersion, PipelineNeeds, REMOVED, RejectedEntry, Replica, RepositoryVersion,
    VersionFiles, VersionId, WithheldVersion, digest::Sha256, folder_of_graph, gguf::GgufFacts,
    load_check::LoadCheck, received_path, received_steps,
};
pub use lineside_node_runtime::{
    backend::ExecutionOverride, library as runtime, threads::yield_to_the_network,
};
pub use lineside_node_tasks::{BIT_DEPTHS, DecodedImage, measure_image, sample_settings};
pub use loader::{Capabilities, is_by_order};
pub use node::{Node, NodeConfig, NodeError};
pub use offline::OfflineSession;
pub use reload::ModelControl;
pub use reply::{Failed, Inferred};
pub use rollout::RolloutWord;
pub use service::NodeService;
pub use statistics::ModelUsage;

/// Finds the files of the version at `path`: see [`LocalVersion::find`].
///
/// # Errors
/// There is no model; the text says what is wrong.
pub fn local_version(path: &Path) -> Result<LocalVersion, String> {
    LocalVersion::find(path, schema())
}

/// Checks the files of a pushed version: see [`RepositoryVersion::check`].
///
/// # Errors
/// No node could load it; the text says why.
pub fn check_version(
    repository: &Path,
    name: lineside_wire::ModelName,
    version: lineside_wire::ModelVersion,
) -> Result<Option<PipelineNeeds>, String> {
    RepositoryVersion::check(repository, &VersionId { name, version }, schema())
}

/// Reads where a pushed version is to be placed: see [`RepositoryVersion::placement`].
#[must_use]
pub fn version_placement(
    repository: &Path,
    name: lineside_wire::ModelName,
    version: lineside_wire::ModelVersion,
) -> Option<(u16, String)> {
    RepositoryVersion::placement(repository, &VersionId { name, version }, schema())
}

/// Lists the versions in a repository, by name and number.
///
/// # Errors
/// The directory cannot be read.
pub fn repository_versions(repository: &Path) -> io::Result<Vec<RepositoryVersion>> {
    RepositoryVersion::list(repository, schema())
}
