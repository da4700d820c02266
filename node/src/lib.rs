//! The node: serves the models of a repository to its peers.
//!
//! ```text
//!   infer ──> service ──> task ─────> queue ───> scheduler, batcher ──> worker ───> task ───> backend ─> response
//!             decodes     validates   a permit   ordering and           one per     builds    ONNX
//!                                     or "busy"  batching               session     tensors   Runtime
//!
//!   start, models.load, models.unload,  ──> loader ──> repository, reload (plan) ──> opening ──> loaded_models
//!   a changed file, a parked call           a thread   scan and reconcile            backend     state per version
//! ```
//!
//! Everything up to admission happens on the network thread and takes microseconds; a worker then runs the call and
//! responds. Each model version has a fixed number of sessions, each with its own thread. These yield to the network
//! threads, so that a node stays responsive while it computes on every core. A long request borrows idle cores
//! (`elastic`). The workers of a `pipeline` have no session: they queue its steps.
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
//! Limits: [`NodeConfig::queue_max`] queued calls, 60 seconds for a call without a deadline, 1,024 serving versions, 2
//! GiB per model file, 256 tensors and 64 MiB per call in each direction, 16 queued load or unload commands, and 256
//! calls waiting for a model to load. Strings are UTF-8, as in ONNX.
//!
//! Each crate of the node depends only on those to its left:
//!
//! ```text
//!   repository ◄──┬── runtime ◄──┬── tasks ───────┬◄── node
//!                 │              ├── generation ──┤
//!                 │              └── wasm ────────┤
//!                 └── pipeline ───────────────────┘
//! ```
//!
//! **Invariants:**
//!
//! - Only `reload.rs` uses `notify`. No other crate of the workspace depends on the crates below this one.
//! - Every accepted call gets a response. A backend panic costs the calls of one run and one session, which is
//!   reopened.
//! - A model that fails to load is listed with the reason, and does not affect other models.
//! - A call takes no lock except for its session, to look up a long run's time or a stateful model's sequence, in
//!   `pending_loads` for an unloaded model, in `rollout` during a canary, and at the `LineGate` while a part is
//!   inspected.
//! - This crate depends on neither the gateway nor HTTP.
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
//!     idle_timeout: None,
//!     trial: None,
//!     schema_trial: None,
//!     isolation: None,
//!     cache: None,
//!     cluster: ClusterModels::default(),
//!     rollouts: None,
//!     load_check: None,
//!     legacy_models: Default::default(),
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
//!
//! # Files
//!
//! - Admission on the node: `queue/limit.rs`.
//! - Batches and their order: `batcher.rs`.
//! - Whether a file is still being written: `loader/open_files.rs`.
//! - Which files a session opens; where their snapshot goes: `opening/private_files.rs`;
//!   `node/runtime/src/snapshot.rs`.
//! - Promotion or rollback of a canary: `rollout/decision.rs`, `rollout/nok_share.rs`.

mod batcher;
mod cache;
mod cancellation;
mod elastic;
mod examine;
pub mod fuzzing;
mod in_process;
mod isolation;
mod loaded_models;
mod loader;
mod migrate;
mod model;
mod node;
mod offline;
mod on_demand;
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
mod warm_up;
mod worker;
mod writers;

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
    ClusterModels, LoadError, LocalVersion, PipelineNeeds, RejectedEntry, Replica, RepositoryVersion,
    StatedRepository, StatedVersion, VersionFiles, VersionId, WithheldVersion, digest::Sha256,
    folder_of_graph, gguf::GgufFacts, load_check::LoadCheck, open_files::OpenFiles, place_of, received_path,
    received_steps,
};
pub use lineside_node_runtime::{
    backend::ExecutionOverride,
    library as runtime,
    memory::total_bytes as total_memory,
    snapshot::{remove_own_snapshots, remove_stale_snapshots},
    threads::yield_to_the_network,
};
pub use lineside_node_tasks::{BIT_DEPTHS, DecodedImage, TaskError, measure_image, sample_settings};
pub use loader::Capabilities;
pub use migrate::LegacyModels;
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
/// Returns the reason if `path` holds no model.
pub fn local_version(path: &Path) -> Result<LocalVersion, LoadError> {
    LocalVersion::find(path, schema())
}

/// Checks the files of a pushed version: see [`RepositoryVersion::check`].
///
/// # Errors
/// Returns the reason if no node could load the version.
pub fn check_version(
    repository: &Path,
    name: lineside_wire::ModelName,
    version: lineside_wire::ModelVersion,
) -> Result<Option<PipelineNeeds>, LoadError> {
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

/// Lists a repository that states all models of a cluster: see [`StatedRepository::read`].
///
/// # Errors
/// It cannot be read, or has an entry that is no model.
pub fn stated_repository(repository: &Path) -> Result<StatedRepository, LoadError> {
    StatedRepository::read(repository, schema())
}

/// Lists the versions in a repository, by name and number.
///
/// # Errors
/// The directory cannot be read.
pub fn repository_versions(repository: &Path) -> io::Result<Vec<RepositoryVersion>> {
    RepositoryVersion::list(repository, schema())
}
