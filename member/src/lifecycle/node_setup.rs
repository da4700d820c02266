//! Makes the node of this member from its settings: the models, how they are chosen, and how they are tried.

use lineside_certs::Identity;
use lineside_member_control::{
    data_dir::state_directory,
    error::{FailureKind, MemberError, OrFail as _},
};
use lineside_node::{
    ClusterModels, IsolationConfig, LoadCheck, ModelControl, Node, NodeConfig, SchemaValidator,
    runtime::RuntimeLibrary, validation::ValidationConfig,
};

use crate::config::{self, Config, Control};

/// Starts the node with the ONNX Runtime that was found.
///
/// # Errors
/// The model repository cannot be used, or the system gives no threads.
pub(crate) fn start_node(
    config: &Config,
    identity: &Identity,
    found: RuntimeLibrary,
    cluster: ClusterModels,
    load_check: Option<LoadCheck>,
) -> Result<Node, MemberError> {
    tracing::debug!(library = %found.path.display(), origin = %found.origin, "ONNX Runtime found");
    if config.node.models.is_none() {
        // The usual place is made, so that there is somewhere to put models; one that was named must be there.
        let models = config.models_dir();
        std::fs::create_dir_all(&models).or_fail(
            FailureKind::Failed,
            format!("cannot create {}", models.display()),
            "",
        )?;
    }
    let cores = || std::thread::available_parallelism().unwrap_or(std::num::NonZeroUsize::MIN);
    let count = |number: std::num::NonZeroU32| number.try_into().unwrap_or(std::num::NonZeroUsize::MAX);
    let settings = NodeConfig {
        models: config.models_dir(),
        sessions: config.node.sessions.map_or_else(cores, count),
        queue_max: count(config.node.queue_max),
        adaptive: config.node.adaptive,
        library: found.path,
        control: control(&config.node),
        on_demand: config.node.on_demand,
        memory_max: (config.node.memory_max.0 != 0).then_some(config.node.memory_max.0),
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
    };
    Node::start(settings, identity.node()).or_fail(FailureKind::Failed, "cannot run models", "")
}

fn control(node: &config::Node) -> ModelControl {
    match node.control {
        Control::Watch => ModelControl::Watch { settle: node.settle },
        Control::Poll => ModelControl::Poll { every: node.poll_interval },
        Control::Explicit => ModelControl::Explicit {
            // Whatever is no name was refused with the settings.
            load: node.load.as_ref().map(|names| names.iter().filter_map(|name| name.parse().ok()).collect()),
        },
    }
}

/// Models are tried by this program itself.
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

/// Three quarters of the machine's or the cgroup's memory, so that models that take all they can do not make the
/// system end something else. Where the system does not tell, as much as any model of 2 GiB needs.
pub(super) fn usable_memory() -> u64 {
    const UNKNOWN: u64 = 8 << 30;
    const LEAST: u64 = 1 << 30;
    let told = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = told.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix("kB"));
    let total = total.and_then(|kibibytes| kibibytes.trim().parse::<u64>().ok());
    let of_machine = total.map_or(UNKNOWN, |kibibytes| (kibibytes.saturating_mul(1024) / 4 * 3).max(LEAST));
    lineside_disk::cgroup::memory().map_or(of_machine, |cgroup| of_machine.min(cgroup.limit / 4 * 3))
}
