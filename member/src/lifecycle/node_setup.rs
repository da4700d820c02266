//! Configures this member's node: its model repository, model control and validation.

use std::sync::Arc;

use lineside_certs::Identity;
use lineside_member_control::{
    data_dir::state_directory,
    error::{FailureKind, MemberError, OrFail as _},
};
use lineside_node::{
    ClusterModels, IsolationConfig, LegacyModels, LoadCheck, ModelControl, Node, NodeConfig, SchemaValidator,
    runtime::RuntimeLibrary, validation::ValidationConfig,
};
use procfs_core::{FromRead as _, Meminfo};

use crate::config::{self, Config, Control};

/// Starts the node with the given ONNX Runtime library.
///
/// # Errors
/// The model repository cannot be used, or a thread cannot be spawned.
pub(crate) fn start_node(
    config: &Config,
    identity: &Identity,
    library: RuntimeLibrary,
    cluster: ClusterModels,
    load_check: Option<LoadCheck>,
    legacy_models: Arc<LegacyModels>,
) -> Result<Node, MemberError> {
    tracing::debug!(library = %library.path.display(), origin = %library.origin, "ONNX Runtime found");
    if config.node.models.is_none() {
        // Create the default repository, so that users can add models. A configured one must already exist.
        let models = config.models_dir();
        std::fs::create_dir_all(&models).or_fail(
            FailureKind::Failed,
            format!("cannot create {}", models.display()),
            "",
        )?;
    }
    lineside_node::remove_stale_snapshots(config.model_cache().as_deref());
    let count = |number: std::num::NonZeroU32| number.try_into().unwrap_or(std::num::NonZeroUsize::MAX);
    let settings = NodeConfig {
        models: config.models_dir(),
        sessions: config.node.sessions.map_or_else(lineside_disk::cpu::cores, count),
        queue_max: count(config.node.queue_max),
        adaptive: config.node.adaptive,
        library: library.path,
        control: control(&config.node),
        on_demand: config.node.on_demand,
        memory_max: (config.node.memory_max.0 != 0).then_some(config.node.memory_max.0),
        idle_timeout: Some(config.node.idle_timeout).filter(|timeout| !timeout.is_zero()),
        trial: config.node.trial.then(|| trial(&config.node)).transpose()?,
        schema_trial: lineside_disk::own_program()
            .ok()
            .map(|program| SchemaValidator { program, arguments: vec!["try-model".into()] }),
        isolation: lineside_disk::own_program().ok().map(|program| IsolationConfig {
            program,
            arguments: vec!["run-model".into()],
            record: state_directory(config).join("runs"),
        }),
        cache: config.model_cache(),
        cluster,
        rollouts: Some(state_directory(config).join("rollouts.json")),
        load_check,
        legacy_models,
    };
    Node::start(settings, identity.node()).or_fail(FailureKind::Failed, "cannot run models", "")
}

fn control(node: &config::Node) -> ModelControl {
    match node.control {
        Control::Watch => ModelControl::Watch { settle: node.settle },
        Control::Poll => ModelControl::Poll { every: node.poll_interval },
        Control::Explicit => ModelControl::Explicit {
            // Invalid names were rejected when the settings were validated.
            load: node.load.as_ref().map(|names| names.iter().filter_map(|name| name.parse().ok()).collect()),
        },
    }
}

/// Returns the configuration for validating models in a child process of this executable.
pub fn trial(node: &config::Node) -> Result<ValidationConfig, MemberError> {
    let program = lineside_disk::own_program().or_fail(
        FailureKind::Failed,
        "cannot validate models in a separate process: this program's file is not found",
        "start it by its full path, or set node.trial to false",
    )?;
    Ok(ValidationConfig {
        program,
        arguments: vec!["try-model".into()],
        time_max: node.trial_time_max,
        memory_max: node.trial_memory_max.map_or_else(usable_memory, |size| size.0),
    })
}

/// Returns three quarters of the machine's or the cgroup's memory, so that models cannot trigger the OOM killer. If the
/// total is unknown, returns enough for any 2 GiB model.
pub(super) fn usable_memory() -> u64 {
    const UNKNOWN: u64 = 8 << 30;
    const MIN: u64 = 1 << 30;
    let machine_limit =
        Meminfo::from_file("/proc/meminfo").map_or(UNKNOWN, |memory| (memory.mem_total / 4 * 3).max(MIN));
    lineside_disk::cgroup::memory().map_or(machine_limit, |cgroup| machine_limit.min(cgroup.limit / 4 * 3))
}
