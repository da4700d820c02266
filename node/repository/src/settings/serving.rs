//! The sections of a settings file that control how a model is served.

use std::{collections::BTreeMap, fmt, time::Duration};

use lineside_wire::duration;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A duration, written as `250us`, `5ms`, `1.5s` or `2m`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span(pub Duration);

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        duration::parse(&text).map(Span).ok_or_else(|| {
            de::Error::custom(format!("{text:?} is not a duration: write 250us, 5ms, 1.5s, 2m or 1h"))
        })
    }
}

/// Formats the duration in its input syntax, with the largest unit that gives a whole number.
impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        duration::display(self.0).fmt(f)
    }
}

impl Serialize for Span {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Which versions of a model serve: the key `versions`, as `"latest"`, `"all"`, `{ latest = 2 }` or `[1, 3]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Versions {
    /// `"latest"` or `"all"`.
    Word(VersionsWord),
    /// The `latest` highest versions.
    Latest { latest: u32 },
    /// Exactly these versions.
    Only(Vec<u64>),
}

/// The valid forms of `versions`, for error messages.
const VERSIONS_FORMS: &str = "\"latest\", \"all\", { latest = 2 } or [1, 3]";

/// Written by hand, because the derived error ("did not match any variant") is not helpful.
impl<'de> Deserialize<'de> for Versions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(VersionsVisitor)
    }
}

struct VersionsVisitor;

impl<'de> de::Visitor<'de> for VersionsVisitor {
    type Value = Versions;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(VERSIONS_FORMS)
    }

    fn visit_str<E: de::Error>(self, word: &str) -> Result<Versions, E> {
        match word {
            "latest" => Ok(Versions::Word(VersionsWord::Latest)),
            "all" => Ok(Versions::Word(VersionsWord::All)),
            _ => Err(E::custom(format!("unknown policy {word:?}: write {VERSIONS_FORMS}"))),
        }
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut numbers: A) -> Result<Versions, A::Error> {
        let mut only = Vec::new();
        while let Some(number) = numbers.next_element()? {
            only.push(number);
        }
        Ok(Versions::Only(only))
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut keys: A) -> Result<Versions, A::Error> {
        let mut latest = None;
        while let Some(key) = keys.next_key::<String>()? {
            match key.as_str() {
                "latest" => latest = Some(keys.next_value()?),
                _ => {
                    let text = format!("unknown policy {key:?}: write {VERSIONS_FORMS}");
                    return Err(de::Error::custom(text));
                }
            }
        }
        let latest =
            latest.ok_or_else(|| de::Error::custom(format!("it is empty: write {VERSIONS_FORMS}")))?;
        Ok(Versions::Latest { latest })
    }
}

/// The version policies that are written as a single word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum VersionsWord {
    /// Only the highest version.
    Latest,
    /// Every version.
    All,
}

/// The latest version, as in Triton: each serving version holds its sessions' memory, and a new one is meant to replace
/// it.
impl Default for Versions {
    fn default() -> Self {
        Self::Word(VersionsWord::Latest)
    }
}

/// The section `[instances]`: sessions and threads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Instances {
    /// Sessions, each on a separate thread. Default: the node's `sessions`, one per core.
    pub count: Option<u32>,
    /// Intra-op threads of each session. Default: one, and all cores while the node is otherwise idle.
    pub threads: Option<u32>,
    /// Whether idle threads of a session spin. Faster for one caller, at the price of a whole core.
    pub spinning: Option<bool>,
}

impl Instances {
    /// Threads of each session.
    pub fn threads(&self) -> u32 {
        self.threads.unwrap_or(1)
    }

    /// Whether the settings fix the use of cores. If not, a request may borrow idle ones.
    pub fn is_explicit(&self) -> bool {
        *self != Self::default()
    }
}

/// The section `[batching]`: whether and how requests are batched along their first dimension.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Batching {
    /// `"auto"` batches if a measurement at load shows a gain. `"on"` and `"off"` override that.
    pub mode: BatchingMode,
    /// The maximum number of rows per batch. Default: with `auto`, the smallest size measured to reach 90% of the best
    /// throughput, and with `on`, 16.
    pub max_size: Option<u32>,
    /// How long a request may wait for others while a session is idle.
    pub max_delay: Span,
    /// The preferred batch sizes. A batch that reaches one starts without waiting for `max_delay`.
    pub preferred_sizes: Vec<u32>,
}

impl Default for Batching {
    fn default() -> Self {
        Self {
            mode: BatchingMode::Auto,
            max_size: None,
            max_delay: Span::default(),
            preferred_sizes: Vec::new(),
        }
    }
}

/// Whether requests are batched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum BatchingMode {
    /// If a measurement shows a gain.
    Auto,
    /// Always. The model fails to load if its shapes do not allow it.
    On,
    /// Never.
    Off,
}

/// The section `[queue]`: queue length, priorities and timeout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct QueueSettings {
    /// The maximum number of queued requests of this model. Default: the node's `queue_max`, which bounds those of all
    /// models.
    pub max: Option<u32>,
    /// The number of priority levels, with 1 as the highest. 0 disables priorities.
    pub priority_levels: u8,
    /// The priority of requests that name none. Default: the lowest.
    pub default_priority: Option<u8>,
    /// The longest time that a request may be queued, regardless of its deadline. Default: no limit.
    pub timeout: Option<Span>,
}

/// The section `[execution]`: execution providers and graph optimisation.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Execution {
    /// Execution providers in order of preference: `cpu`, `cuda`, `tensorrt`, `openvino`, ...
    pub providers: Vec<String>,
    /// The precision in which OpenVINO computes. `None` is FP32, unless its options name another.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub precision: Option<Precision>,
    /// Options of a provider, by its name, as ONNX Runtime documents them.
    pub options: BTreeMap<String, BTreeMap<String, toml::Value>>,
    /// The graph optimisation level.
    pub optimization: Optimization,
    /// Whether the optimised model, and a provider's engines, are kept on disk for the next start.
    pub cache: bool,
    /// Whether the providers were chosen automatically, as for a `config.pbtxt` that does not say where the model runs.
    /// An unavailable provider then causes no warning.
    #[serde(skip)]
    pub automatic: bool,
}

impl Default for Execution {
    fn default() -> Self {
        Self {
            providers: vec!["cpu".to_owned()],
            precision: None,
            options: BTreeMap::new(),
            optimization: Optimization::All,
            cache: false,
            automatic: false,
        }
    }
}

/// The type in which a model's FP32 operators compute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Precision {
    /// As exported.
    #[default]
    Fp32,
    /// bfloat16: the range of FP32, with 8 bits of mantissa.
    Bf16,
    /// Half precision.
    Fp16,
}

impl Precision {
    /// Returns the name that the settings use.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Fp32 => "fp32",
            Self::Bf16 => "bf16",
            Self::Fp16 => "fp16",
        }
    }
}

/// Also reads OpenVINO's names, in any case.
impl std::str::FromStr for Precision {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "fp32" | "f32" => Ok(Self::Fp32),
            "bf16" => Ok(Self::Bf16),
            "fp16" | "f16" => Ok(Self::Fp16),
            _ => Err(format!("invalid precision {text:?}: use fp32, bf16 or fp16")),
        }
    }
}

/// The level of graph optimisation at load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Optimization {
    /// No optimisation.
    Off,
    /// Rewrites that introduce no new operators.
    Basic,
    /// Also operator fusions.
    Extended,
    /// Also tensor layout changes, which account for half of the speed of convolutional networks.
    All,
}

/// The section `[limits]`: limits that reject a request or a model before it runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ModelLimits {
    /// The largest shape of each input, by name. Default: the model's own shape, with dynamic dimensions unlimited.
    pub max_shape: BTreeMap<String, Vec<u64>>,
    /// The maximum number of elements of all inputs together. Default: as many as the frame's payload limit allows.
    pub elements_max: Option<u64>,
    /// Operator domains beyond ONNX's own and Microsoft's that the model may use.
    pub domains: Vec<String>,
}

/// The section `[sequence]`: state that the node keeps between the requests of a sequence.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Sequence {
    /// The pairs of a state input and the output that returns its next value.
    pub states: Vec<State>,
    /// The idle time after which a sequence is dropped.
    pub idle_timeout: Span,
    /// The maximum number of concurrent sequences. Each holds its state in memory. Further ones are rejected as busy.
    pub max: u32,
}

impl Default for Sequence {
    fn default() -> Self {
        Self { states: Vec::new(), idle_timeout: Span(Duration::from_secs(60)), max: 1024 }
    }
}

/// One state of a sequence.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct State {
    /// The input that receives the state.
    pub input: String,
    /// The output that returns the next state.
    pub output: String,
    /// The state's shape at the start of a sequence, filled with zeros. Default: the input's, with 1 for dimensions
    /// that vary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shape: Option<Vec<u64>>,
}

/// The section `[cache]`: the response cache.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cache {
    /// The cache size. 0 disables it. Only for deterministic models.
    pub bytes_max: u64,
    /// The maximum age of an entry. Default: until it is evicted, or the version is unloaded.
    pub lifetime: Option<Span>,
}

/// The section `[generate]`: text generation with a language model.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Generate {
    /// The maximum number of concurrent generations.
    pub texts_max: u32,
    /// The maximum number of tokens of a prompt and its response together. Default: the model's context length.
    pub tokens_max: Option<u32>,
    /// The KV cache size for all generations together.
    pub cache_bytes_max: u64,
    /// Compute threads. Default: as measured at load.
    pub threads: Option<u32>,
    /// Whether the threads spin while a token is computed. Default: as measured at load.
    pub spinning: Option<bool>,
    /// Where responses put the model's reasoning. Default: in a separate field.
    pub reasoning: Option<ReasoningFormat>,
}

/// Where a response puts a model's reasoning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ReasoningFormat {
    /// In a separate field, where the protocol has one.
    Separate,
    /// In the text, as the model wrote it.
    Inline,
}

impl Default for Generate {
    fn default() -> Self {
        Self {
            texts_max: 8,
            tokens_max: None,
            cache_bytes_max: 4 << 30,
            threads: None,
            spinning: None,
            reasoning: None,
        }
    }
}

/// The section `[warmup]`: warm-up runs at load, before the first request.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Warmup {
    /// Runs per session. A model's first run allocates memory and plans its execution.
    pub runs: u32,
    /// The shape of each input with dynamic dimensions, by name. Default: 1 for the first dimension and 64 for the
    /// others, or 1 if the model rejects 64.
    pub shape: BTreeMap<String, Vec<u64>>,
}

impl Default for Warmup {
    fn default() -> Self {
        Self { runs: 1, shape: BTreeMap::new() }
    }
}
