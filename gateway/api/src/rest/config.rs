//! A model's configuration in Triton's format, derived from its file and from how the nodes run it. Pure.

use std::collections::BTreeMap;

use lineside_wire::{Datatype, EngineInfo, ModelInfo, ModelVersion, TensorSpec, VersionPolicy as Policy};
use schemars::JsonSchema;
use serde::Serialize;

/// The part of Triton's model configuration that applies to Lineside.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ModelConfig<'a> {
    /// The model's name.
    pub name: &'a str,
    pub platform: &'static str,
    pub backend: &'static str,
    pub version_policy: VersionPolicy,
    /// The most rows of a request; dims then describe one row. If 0, dims are complete shapes.
    pub max_batch_size: i32,
    pub input: Vec<Input<'a>>,
    pub output: Vec<Output<'a>>,
    pub instance_group: [InstanceGroup; 1],
    pub default_model_filename: &'static str,
    // As in Triton, at most one of `dynamic_batching` and `sequence_batching` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dynamic_batching: Option<DynamicBatching>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence_batching: Option<SequenceBatching>,
    /// sha256, execution_provider, batching (why, or why not) and others, each with a string_value.
    pub parameters: BTreeMap<&'a str, ConfigParameter>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_cache: Option<ResponseCache>,
}

/// The versions that are served. If no node reports a policy, all that the nodes list.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(inline)]
#[serde(rename_all = "snake_case")]
pub enum VersionPolicy {
    All {},
    Latest { num_versions: u32 },
    Specific { versions: Vec<i64> },
}

#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ConfigInput")]
pub struct Input<'a> {
    /// The model's name for it.
    pub name: &'a str,
    /// For example TYPE_FP32.
    pub data_type: &'static str,
    pub format: &'a str,
    /// -1 is a dimension that varies.
    #[schemars(extend("items" = {"type": "integer", "minimum": -1}))]
    pub dims: &'a [i64],
    pub(crate) is_shape_tensor: bool,
    pub(crate) allow_ragged_batch: bool,
    pub optional: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ConfigOutput")]
pub struct Output<'a> {
    /// The model's name for it.
    pub name: &'a str,
    /// For example TYPE_FP32.
    pub data_type: &'static str,
    /// -1 is a dimension that varies.
    #[schemars(extend("items" = {"type": "integer", "minimum": -1}))]
    pub dims: &'a [i64],
    pub label_filename: &'a str,
    pub(crate) is_shape_tensor: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct InstanceGroup {
    pub name: String,
    pub kind: &'static str,
    /// Calls that can run at once, on all nodes together.
    pub count: u32,
}

/// Present if requests are batched, or queued by priority.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct DynamicBatching {
    pub preferred_batch_size: Vec<i32>,
    /// How long a request may wait for others at an idle node.
    pub max_queue_delay_microseconds: u64,
    #[schemars(extend("const" = false))]
    pub preserve_ordering: bool,
    /// Priorities, 1 the highest; 0: all are equal.
    pub priority_levels: u64,
    pub default_priority_level: u64,
}

/// Present if nodes keep state for sequences.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct SequenceBatching {
    pub max_sequence_idle_microseconds: u64,
    pub direct: Direct,
}

/// Every request of a sequence goes to the node that has its state, and runs alone there.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct Direct {}

#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct ResponseCache {
    pub enable: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct ConfigParameter {
    pub string_value: String,
}

impl<'a> ModelConfig<'a> {
    pub fn of(model: &'a ModelInfo) -> Self {
        let engine = model.engine.as_deref();
        let declared = engine.map(|engine| &engine.declared);
        let max_batch_size = max_batch_size(model);
        let dims = |spec: &'a TensorSpec| match max_batch_size {
            0 => spec.shape.as_slice(),
            _ => spec.shape.get(1..).unwrap_or_default(),
        };
        let input = |spec: &'a TensorSpec| Input {
            name: &spec.name,
            data_type: data_type(spec.datatype),
            format: declared
                .and_then(|declared| declared.formats.get(&spec.name))
                .map_or("FORMAT_NONE", String::as_str),
            dims: dims(spec),
            is_shape_tensor: false,
            allow_ragged_batch: false,
            optional: false,
        };
        let output = |spec: &'a TensorSpec| Output {
            name: &spec.name,
            data_type: data_type(spec.datatype),
            dims: dims(spec),
            label_filename: declared
                .and_then(|declared| declared.label_files.get(&spec.name))
                .map_or("", String::as_str),
            is_shape_tensor: false,
        };
        let platform = crate::oip::own_platform(model);
        let is_stateful = engine.is_some_and(|engine| engine.stateful);
        let is_cached = engine.is_some_and(|engine| engine.cache_bytes_max > 0);
        Self {
            name: model.name.as_str(),
            platform: platform.unwrap_or("onnxruntime_onnx"),
            backend: platform.unwrap_or("onnxruntime"),
            version_policy: VersionPolicy::of(engine.and_then(|engine| engine.versions.as_ref())),
            max_batch_size,
            input: model.inputs.iter().map(input).collect(),
            output: model.outputs.iter().map(output).collect(),
            instance_group: [InstanceGroup {
                name: format!("{}_0", model.name),
                kind: engine.map_or("KIND_CPU", |engine| kind(&engine.provider)),
                count: model.slots,
            }],
            default_model_filename: if platform.is_some() { "" } else { "model.onnx" },
            dynamic_batching: engine.filter(|_| !is_stateful).and_then(DynamicBatching::of),
            sequence_batching: engine.filter(|_| is_stateful).map(SequenceBatching::of),
            parameters: parameters(model),
            response_cache: is_cached.then_some(ResponseCache { enable: true }),
        }
    }
}

impl DynamicBatching {
    /// Returns `None` if the model has neither batching nor priorities.
    fn of(engine: &EngineInfo) -> Option<Self> {
        let batching = engine.batching.as_ref();
        let sizes = batching.map(|batching| batching.preferred_sizes.as_slice()).unwrap_or_default();
        (batching.is_some() || engine.priority_levels > 0).then(|| Self {
            preferred_batch_size: sizes.iter().map(|size| signed(*size)).collect(),
            max_queue_delay_microseconds: batching.map_or(0, |batching| batching.max_delay_us),
            preserve_ordering: false,
            priority_levels: engine.priority_levels.into(),
            default_priority_level: engine.default_priority.into(),
        })
    }
}

impl SequenceBatching {
    const fn of(engine: &EngineInfo) -> Self {
        Self { max_sequence_idle_microseconds: engine.sequence_idle_us, direct: Direct {} }
    }
}

impl VersionPolicy {
    fn of(policy: Option<&Policy>) -> Self {
        match policy {
            None | Some(Policy::All) => Self::All {},
            Some(Policy::Latest(latest)) => Self::Latest { num_versions: *latest },
            Some(Policy::Specific(versions)) => {
                let number = |version: &ModelVersion| i64::try_from(version.0).unwrap_or(i64::MAX);
                Self::Specific { versions: versions.iter().map(number).collect() }
            }
        }
    }
}

/// The `max_batch_size` reported if no setting limits a request's rows: the largest batch that nodes ever form. The
/// size measured at load is smaller, and would make clients split their requests needlessly.
const ROWS_UNLIMITED: u32 = 1024;

/// Returns the maximum number of rows of a request, or 0 if a tensor has no batch dimension or `config.pbtxt` disables
/// batching.
fn max_batch_size(model: &ModelInfo) -> i32 {
    let has_batch_dim = |spec: &TensorSpec| spec.shape.first() == Some(&-1);
    let engine =
        model.engine.as_ref().filter(|_| model.inputs.iter().chain(&model.outputs).all(has_batch_dim));
    engine.map_or(0, |engine| match engine.rows_max {
        _ if engine.declared.unbatched => 0,
        0 => signed(ROWS_UNLIMITED),
        rows => signed(rows),
    })
}

fn signed(size: u32) -> i32 {
    i32::try_from(size).unwrap_or(i32::MAX)
}

/// Returns Triton's instance kind for an execution provider. One that chooses the device itself is `KIND_MODEL`.
fn kind(provider: &str) -> &'static str {
    match provider {
        "" | "cpu" | "xnnpack" | lineside_wire::EngineInfo::WASM => "KIND_CPU",
        "cuda" | "tensorrt" | "nvrtx" | "rocm" | "migraphx" | "directml" | "webgpu" => "KIND_GPU",
        _ => "KIND_MODEL",
    }
}

/// Returns the non-empty properties for which Triton's format has no field.
fn parameters(model: &ModelInfo) -> BTreeMap<&str, ConfigParameter> {
    let number = |number: u64| if number == 0 { String::new() } else { number.to_string() };
    let tasks: Vec<_> = model.tasks.iter().map(|task| task.as_str()).collect();
    let mut derived = vec![("tasks", tasks.join(","))];
    if let Some(engine) = model.engine.as_deref() {
        derived.extend([
            ("sha256", engine.sha256.clone()),
            ("file_bytes", number(engine.file_bytes)),
            ("memory_bytes", number(engine.memory_bytes)),
            ("execution_provider", engine.provider.clone()),
            ("intra_op_thread_count", number(engine.threads.into())),
            ("batching", engine.finding.clone()),
            ("cache_bytes_max", number(engine.cache_bytes_max)),
            ("on_demand", if engine.on_demand { "true".to_owned() } else { String::new() }),
            ("warnings", engine.warnings.join("\n")),
        ]);
    }
    let derived = derived.into_iter().filter(|(_, value)| !value.is_empty());
    // The user's own parameters come last, so that they take precedence and are reported unchanged.
    let declared = model.engine.iter().flat_map(|engine| &engine.declared.parameters);
    let declared = declared.map(|(name, value)| (name.as_str(), value.clone()));
    derived.chain(declared).map(|(name, string_value)| (name, ConfigParameter { string_value })).collect()
}

/// The name of a datatype in a configuration.
pub const fn data_type(datatype: Datatype) -> &'static str {
    match datatype {
        Datatype::Bool => "TYPE_BOOL",
        Datatype::Uint8 => "TYPE_UINT8",
        Datatype::Uint16 => "TYPE_UINT16",
        Datatype::Uint32 => "TYPE_UINT32",
        Datatype::Uint64 => "TYPE_UINT64",
        Datatype::Int8 => "TYPE_INT8",
        Datatype::Int16 => "TYPE_INT16",
        Datatype::Int32 => "TYPE_INT32",
        Datatype::Int64 => "TYPE_INT64",
        Datatype::Fp16 => "TYPE_FP16",
        Datatype::Bf16 => "TYPE_BF16",
        Datatype::Fp32 => "TYPE_FP32",
        Datatype::Fp64 => "TYPE_FP64",
        Datatype::Bytes => "TYPE_STRING",
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{BatchingInfo, DeclaredInfo, ModelState, Task, testing::model};
    use serde_json::{Value, json};

    use super::*;

    fn weld(engine: Option<EngineInfo>) -> ModelInfo {
        let spec = |name: &str, datatype| TensorSpec { name: name.to_owned(), datatype, shape: vec![-1, 2] };
        ModelInfo {
            inputs: vec![spec("x", Datatype::Fp32)],
            outputs: vec![spec("label", Datatype::Bytes)],
            slots: 3,
            tasks: vec![Task::Predict],
            engine: engine.map(Box::new),
            ..model("weld", ModelState::Ready)
        }
    }

    fn config_json(model: &ModelInfo) -> Value {
        serde_json::to_value(ModelConfig::of(model)).expect("JSON")
    }

    fn with_batching() -> EngineInfo {
        let batching = BatchingInfo { max_size: 16, max_delay_us: 250, preferred_sizes: vec![4, 8] };
        EngineInfo { batching: Some(batching), provider: "cpu".to_owned(), ..EngineInfo::default() }
    }

    #[test]
    fn configuration_reflects_the_model_file() {
        let config = config_json(&weld(None));
        assert_eq!(config["input"][0]["dims"], json!([-1, 2]));
        assert_eq!(
            (&config["input"][0]["data_type"], &config["output"][0]["data_type"]),
            (&json!("TYPE_FP32"), &json!("TYPE_STRING"))
        );
        assert_eq!(config["instance_group"], json!([{"name": "weld_0", "kind": "KIND_CPU", "count": 3}]));
        assert_eq!(config["parameters"], json!({"tasks": {"string_value": "predict"}}));
        assert_eq!((&config["version_policy"], &config["max_batch_size"]), (&json!({"all": {}}), &json!(0)));
        for absent in ["dynamic_batching", "sequence_batching", "response_cache"] {
            assert_eq!(config.get(absent), None);
        }
    }

    #[test]
    fn batched_model_reports_the_dimensions_of_one_row() {
        let config = config_json(&weld(Some(with_batching())));
        assert_eq!((&config["max_batch_size"], &config["input"][0]["dims"]), (&json!(1024), &json!([2])));
        assert_eq!(config["output"][0]["dims"], json!([2]));
        let wanted = json!({
            "preferred_batch_size": [4, 8], "max_queue_delay_microseconds": 250, "preserve_ordering": false,
            "priority_levels": 0, "default_priority_level": 0,
        });
        assert_eq!(config["dynamic_batching"], wanted);

        let mut odd = weld(Some(with_batching()));
        odd.outputs[0].shape = vec![1];
        let config = config_json(&odd);
        assert_eq!((&config["max_batch_size"], &config["input"][0]["dims"]), (&json!(0), &json!([-1, 2])));
    }

    #[test]
    fn priorities_need_no_batching_and_a_stateful_model_has_sequence_batching() {
        let levels = EngineInfo { priority_levels: 3, ..EngineInfo::default() };
        let config = config_json(&weld(Some(levels)));
        assert_eq!(
            (&config["max_batch_size"], &config["dynamic_batching"]["priority_levels"]),
            (&json!(1024), &json!(3))
        );
        let config = config_json(&weld(Some(EngineInfo { stateful: true, ..with_batching() })));
        assert_eq!(
            (&config["sequence_batching"], config.get("dynamic_batching")),
            (&json!({"max_sequence_idle_microseconds": 0, "direct": {}}), None)
        );
    }

    #[test]
    fn user_settings_are_reported_unchanged() {
        let config_json = |engine| config_json(&weld(Some(engine)));
        let policy = |versions| config_json(EngineInfo { versions: Some(versions), ..EngineInfo::default() });
        assert_eq!(policy(Policy::All)["version_policy"], json!({"all": {}}));
        assert_eq!(policy(Policy::Latest(2))["version_policy"], json!({"latest": {"num_versions": 2}}));
        let specific = policy(Policy::Specific(vec![ModelVersion(1), ModelVersion(5)]));
        assert_eq!(specific["version_policy"], json!({"specific": {"versions": [1, 5]}}));

        // The first dimension is the batch dimension even without dynamic batching.
        let config = config_json(EngineInfo { rows_max: 8, ..EngineInfo::default() });
        assert_eq!((&config["max_batch_size"], &config["input"][0]["dims"]), (&json!(8), &json!([2])));
        assert_eq!(config.get("dynamic_batching"), None);
        let levels = EngineInfo { priority_levels: 3, default_priority: 2, ..with_batching() };
        assert_eq!(config_json(levels)["dynamic_batching"]["default_priority_level"], 2);
    }

    #[test]
    fn client_only_settings_are_reported_unchanged() {
        let one = |name: &str, value: &str| BTreeMap::from([(name.to_owned(), value.to_owned())]);
        let declared = DeclaredInfo {
            unbatched: true,
            parameters: one("metadata", "{'stride': 32}"),
            formats: one("x", "FORMAT_NCHW"),
            label_files: one("label", "seams.txt"),
        };
        let config = config_json(&weld(Some(EngineInfo { declared, ..with_batching() })));
        assert_eq!(config["parameters"]["metadata"], json!({"string_value": "{'stride': 32}"}));
        assert_eq!((&config["max_batch_size"], &config["input"][0]["dims"]), (&json!(0), &json!([-1, 2])));
        assert_eq!(config["input"][0]["format"], "FORMAT_NCHW");
        assert_eq!(config["output"][0]["label_filename"], "seams.txt");
    }

    #[test]
    fn engine_details_are_reported_as_parameters() {
        let engine = EngineInfo {
            sha256: "ab".repeat(32),
            file_bytes: 7,
            provider: "tensorrt".to_owned(),
            threads: 1,
            finding: "16 rows at once give 5.8 times the rows per second".to_owned(),
            cache_bytes_max: 1 << 20,
            warnings: vec!["one".to_owned(), "two".to_owned()],
            ..EngineInfo::default()
        };
        let config = config_json(&weld(Some(engine)));
        assert_eq!(config["instance_group"][0]["kind"], "KIND_GPU");
        assert_eq!(config["response_cache"], json!({"enable": true}));
        let parameter = |name: &str| config["parameters"][name]["string_value"].clone();
        assert_eq!((parameter("sha256"), parameter("file_bytes")), (json!("ab".repeat(32)), json!("7")));
        assert_eq!(
            (parameter("execution_provider"), parameter("warnings")),
            (json!("tensorrt"), json!("one\ntwo"))
        );
        assert!(parameter("batching").as_str().is_some_and(|finding| finding.contains("5.8")));
        assert_eq!((parameter("memory_bytes"), parameter("on_demand")), (Value::Null, Value::Null));
    }
}
