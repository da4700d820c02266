//! Validates settings, both on their own and against their model.
//!
//! Keys of tasks and of `[sequence]` are interpreted where they are used. This module checks what nothing else does.
//! Each limit marks where a value is probably a typo, and its comment says what such a value would cost.

use std::{collections::BTreeMap, collections::BTreeSet, time::Duration};

use lineside_wire::TensorSpec;

use super::{
    SettingError, Settings, Versions,
    declared::{Dims, unknown_tensor_message},
    nearest,
};
use crate::{Signature, layout::VERSIONS_MAX};
use lineside_wire::versions::PLACE_BYTES_MAX;

/// The maximum number of instances. Each is a thread and a session, and the largest machines at a line have half as
/// many cores.
pub(crate) const INSTANCES_MAX: u32 = 256;

/// The maximum number of concurrent generations. More than eight add little throughput.
const TEXTS_MAX: u32 = 64;

/// The maximum number of threads of an instance, for the same reason as [`INSTANCES_MAX`].
pub(crate) const THREADS_MAX: u32 = 256;

/// The largest batch, in rows. Measurements stop at 16, and a GPU benefits up to a few hundred.
pub(crate) const BATCH_MAX: u32 = 1024;

/// The longest batching delay. A longer wait would call for a different kind of system.
pub(crate) const DELAY_MAX: Duration = Duration::from_secs(10);

/// The maximum number of priority levels. Each has its own queue, which is checked for every run.
pub(crate) const PRIORITY_LEVELS_MAX: u8 = 16;

/// The maximum number of warm-up runs per session.
pub(crate) const WARMUP_RUNS_MAX: u32 = 1000;

/// The maximum number of elements of a synthetic input: 64 MiB of FP32, four times the largest image that models take.
pub const ELEMENTS_MAX: u64 = 1 << 24;

/// The largest response cache. 1 TiB exceeds the memory of any node.
pub(crate) const CACHE_BYTES_MAX: u64 = 1 << 40;

/// The maximum number of concurrent sequences. Each holds its state in memory.
pub(crate) const SEQUENCES_MAX: u32 = 1 << 20;

/// The maximum number of states of a sequence: as many as a call can have tensors.
pub(crate) const STATES_MAX: usize = 256;

impl Settings {
    /// Validates the settings. With a signature, also checks that they match that model.
    ///
    /// # Errors
    /// The first invalid key, with the reason.
    pub fn check(&self, signature: Option<&Signature>) -> Result<(), SettingError> {
        self.check_versions()?;
        self.check_place()?;
        self.check_rollout()?;
        if self.keep_loaded == Some(true) && self.idle_timeout.is_some() {
            return Err(SettingError::new("idle_timeout", "keep_loaded is true: leave out one of the two"));
        }
        self.check_numbers()?;
        self.check_batching()?;
        self.check_queue()?;
        self.check_execution()?;
        self.check_sequence()?;
        self.check_cache()?;
        self.check_shapes(signature.map(|signature| &signature.inputs[..]))?;
        match (&self.declared, signature) {
            (Some(declared), Some(signature)) => declared.check(signature),
            _ => Ok(()),
        }
    }

    fn check_place(&self) -> Result<(), SettingError> {
        let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '=' | ',' | ' ');
        match self.place.find(|c| !is_legal(c)) {
            None if PLACE_BYTES_MAX < self.place.len() => Err(SettingError::new(
                "place",
                format!("it has over {PLACE_BYTES_MAX} characters: name fewer labels"),
            )),
            None => Ok(()),
            Some(_) => Err(SettingError::new("place", "write labels as \"line=4\", several with commas")),
        }
    }

    fn check_versions(&self) -> Result<(), SettingError> {
        let invalid = |reason: &str| Err(SettingError::new("versions", reason));
        match &self.versions {
            Versions::Word(_) => Ok(()),
            Versions::Latest { latest: 0 } => invalid("no version would serve: write { latest = 1 } or more"),
            Versions::Latest { .. } => Ok(()),
            Versions::Only(only) if only.is_empty() => {
                invalid("no version would serve: name one, or write \"all\"")
            }
            Versions::Only(only) if only.len() > VERSIONS_MAX => {
                invalid(&format!("{} are named: a node takes {VERSIONS_MAX} at most", only.len()))
            }
            Versions::Only(only) => match first_duplicate(only) {
                Some(version) => invalid(&format!("{version} is named twice")),
                None => Ok(()),
            },
        }
    }

    fn check_numbers(&self) -> Result<(), SettingError> {
        if let Some(count) = self.instances.count {
            check_range("instances.count", u64::from(count), 1, u64::from(INSTANCES_MAX))?;
        }
        check_range("instances.threads", u64::from(self.instances.threads()), 1, u64::from(THREADS_MAX))?;
        check_range("warmup.runs", u64::from(self.warmup.runs), 0, u64::from(WARMUP_RUNS_MAX))?;
        let generate = &self.generate;
        check_range("generate.texts_max", u64::from(generate.texts_max), 1, u64::from(TEXTS_MAX))?;
        check_range("generate.cache_bytes_max", generate.cache_bytes_max, 1 << 20, CACHE_BYTES_MAX)?;
        if let Some(tokens) = generate.tokens_max {
            check_range("generate.tokens_max", u64::from(tokens), 2, u64::from(u32::MAX))?;
        }
        if let Some(threads) = generate.threads {
            check_range("generate.threads", u64::from(threads), 1, u64::from(THREADS_MAX))?;
        }
        if self.limits.elements_max == Some(0) {
            return Err(SettingError::new(
                "limits.elements_max",
                "every request would be rejected: write 1 or more",
            ));
        }
        if self.limits.domains.iter().any(String::is_empty) {
            Err(SettingError::new("limits.domains", "a domain has no name; ONNX's own need not be named"))
        } else {
            Ok(())
        }
    }

    fn check_batching(&self) -> Result<(), SettingError> {
        let batching = &self.batching;
        if let Some(size) = batching.max_size {
            check_range("batching.max_size", u64::from(size), 1, u64::from(BATCH_MAX))?;
        }
        if batching.max_delay.0 > DELAY_MAX {
            let reason = format!("{} is more than {DELAY_MAX:?}", batching.max_delay);
            return Err(SettingError::new("batching.max_delay", reason));
        }
        let invalid = |reason: String| Err(SettingError::new("batching.preferred_sizes", reason));
        let sizes = &batching.preferred_sizes;
        if let Some(pair) = sizes.windows(2).find(|pair| pair[1] <= pair[0]) {
            return invalid(format!(
                "{} comes after {}: write them in ascending order, each once",
                pair[1], pair[0]
            ));
        }
        let max_size = batching.max_size.unwrap_or(BATCH_MAX);
        match (sizes.first(), sizes.last()) {
            (Some(0), _) => invalid("a batch size must be at least 1".to_owned()),
            (_, Some(last)) if max_size < *last => {
                invalid(format!("{last} is more than the {max_size} rows that a run may have (max_size)"))
            }
            _ => Ok(()),
        }
    }

    fn check_queue(&self) -> Result<(), SettingError> {
        let queue = &self.queue;
        if queue.max == Some(0) {
            return Err(SettingError::new("queue.max", "no request could be queued or run: write 1 or more"));
        }
        let levels = queue.priority_levels;
        check_range("queue.priority_levels", u64::from(levels), 0, u64::from(PRIORITY_LEVELS_MAX))?;
        match queue.default_priority {
            Some(_) if levels == 0 => {
                return Err(SettingError::new(
                    "queue.default_priority",
                    "there are no priorities: set priority_levels",
                ));
            }
            Some(priority) => {
                check_range("queue.default_priority", u64::from(priority), 1, u64::from(levels))?;
            }
            None => {}
        }
        match queue.timeout {
            Some(timeout) if timeout.0.is_zero() => Err(SettingError::new(
                "queue.timeout",
                "every queued request would time out: leave the key out for no limit",
            )),
            _ => Ok(()),
        }
    }

    fn check_execution(&self) -> Result<(), SettingError> {
        let providers = &self.execution.providers;
        if providers.is_empty() {
            return Err(SettingError::new(
                "execution.providers",
                "no provider is listed: name one, such as \"cpu\"",
            ));
        }
        if let Some(provider) = first_duplicate(providers) {
            return Err(SettingError::new("execution.providers", format!("{provider:?} is named twice")));
        }
        let is_reduced =
            self.execution.precision.is_some_and(|precision| precision != super::Precision::Fp32);
        let has_openvino = providers.iter().any(|name| name.to_ascii_lowercase().starts_with("openvino"));
        let is_only_cpu = providers.iter().all(|name| name == "cpu");
        if self.execution.precision.is_some() && !has_openvino && (is_reduced || !is_only_cpu) {
            let reason = "only `openvino` applies it: add that to the providers, or remove this key";
            return Err(SettingError::new("execution.precision", reason));
        }
        let unknown = self.execution.options.keys().find(|of| !providers.contains(of));
        unknown.map_or(Ok(()), |of| {
            let known: Vec<_> = providers.iter().map(String::as_str).collect();
            let near =
                nearest(of, &known).map(|near| format!("; did you mean {near:?}?")).unwrap_or_default();
            Err(SettingError::new("execution.options", format!("{of:?} is not among the providers{near}")))
        })
    }

    fn check_sequence(&self) -> Result<(), SettingError> {
        let Some(sequence) = &self.sequence else { return Ok(()) };
        let invalid = |reason: String| Err(SettingError::new("sequence.states", reason));
        let states = &sequence.states;
        if states.is_empty() {
            return invalid("no state is listed: name the state's input and output".to_owned());
        }
        if states.len() > STATES_MAX {
            return invalid(format!("there are {} states: at most {STATES_MAX} are allowed", states.len()));
        }
        let inputs: Vec<_> = states.iter().map(|state| &state.input).collect();
        let outputs: Vec<_> = states.iter().map(|state| &state.output).collect();
        if let Some(name) = first_duplicate(&inputs).or_else(|| first_duplicate(&outputs)) {
            return invalid(format!("{name:?} is listed twice as a state"));
        }
        check_range("sequence.max", u64::from(sequence.max), 1, u64::from(SEQUENCES_MAX))?;
        if sequence.idle_timeout.0.is_zero() {
            Err(SettingError::new("sequence.idle_timeout", "every sequence would expire immediately"))
        } else {
            Ok(())
        }
    }

    fn check_cache(&self) -> Result<(), SettingError> {
        check_range("cache.bytes_max", self.cache.bytes_max, 0, CACHE_BYTES_MAX)?;
        if self.cache.bytes_max > 0 && self.sequence.is_some() {
            let reason = "with [sequence], the same inputs give different responses: leave one of them out";
            return Err(SettingError::new("cache.bytes_max", reason));
        }
        match self.cache.lifetime {
            Some(lifetime) if lifetime.0.is_zero() => Err(SettingError::new(
                "cache.lifetime",
                "no response would be cached: leave the key out for no limit",
            )),
            _ => Ok(()),
        }
    }

    fn check_shapes(&self, inputs: Option<&[TensorSpec]>) -> Result<(), SettingError> {
        shapes("limits.max_shape", &self.limits.max_shape, inputs, |dim, real| real <= dim)?;
        shapes("warmup.shape", &self.warmup.shape, inputs, |dim, real| real == dim)?;
        for (name, shape) in &self.warmup.shape {
            let elements = shape.iter().try_fold(1_u64, |product, dim| product.checked_mul(*dim));
            if elements.is_none_or(|elements| elements > ELEMENTS_MAX) {
                let reason = format!("{name:?} would have more than {ELEMENTS_MAX} elements");
                return Err(SettingError::new("warmup.shape", reason));
            }
        }
        Ok(())
    }
}

/// Checks that each shape names an existing input, and is compatible with that input's shape.
fn shapes(
    key: &'static str,
    shapes: &BTreeMap<String, Vec<u64>>,
    inputs: Option<&[TensorSpec]>,
    fits: impl Fn(u64, u64) -> bool,
) -> Result<(), SettingError> {
    for (name, shape) in shapes {
        let invalid = |reason: String| Err(SettingError::new(key, format!("{name:?} {reason}")));
        if shape.contains(&0) {
            return invalid("has a dimension of 0: write 1 or more".to_owned());
        }
        let Some(inputs) = inputs else { continue };
        let Some(spec) = inputs.iter().find(|spec| spec.name == *name) else {
            return invalid(unknown_tensor_message("input", name, inputs));
        };
        // The input's rank is unknown, or it is a scalar. Requests will reveal which.
        if spec.shape.is_empty() {
            continue;
        }
        let real = |dim: &i64| u64::try_from(*dim).ok();
        let fits_one = |(dim, spec): (&u64, &i64)| real(spec).is_none_or(|real| fits(*dim, real));
        if shape.len() != spec.shape.len() || !shape.iter().zip(&spec.shape).all(fits_one) {
            return invalid(format!("cannot be {shape:?}: the model's shape is {}", Dims(&spec.shape)));
        }
    }
    Ok(())
}

fn check_range(key: &'static str, number: u64, min: u64, max: u64) -> Result<(), SettingError> {
    if (min..=max).contains(&number) {
        Ok(())
    } else {
        Err(SettingError::new(key, format!("{number} is not within {min} to {max}")))
    }
}

fn first_duplicate<T: Ord>(items: &[T]) -> Option<&T> {
    let mut seen = BTreeSet::new();
    items.iter().find(|item| !seen.insert(*item))
}

#[cfg(test)]
mod tests {
    use lineside_wire::Datatype;

    use super::*;
    use crate::settings::Source;

    fn model() -> Signature {
        let spec = |name: &str, shape: &[i64]| TensorSpec {
            name: name.to_owned(),
            datatype: Datatype::Fp32,
            shape: shape.to_vec(),
        };
        Signature { inputs: vec![spec("picture", &[-1, 3, -1, -1])], outputs: vec![spec("label", &[-1])] }
    }

    /// Returns the error message for a settings file, or an empty string if it is valid.
    fn error_of(text: &str) -> String {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("weld.toml"), text).unwrap();
        let read = Source::read(root.path(), "weld.toml".as_ref(), &[]);
        match read {
            Ok((source, settings)) => match settings.check(Some(&model())) {
                Ok(()) => String::new(),
                Err(error) => source.tell(&error),
            },
            Err(message) => message.to_string(),
        }
    }

    #[test]
    fn defaults_and_settings_that_match_the_model_are_valid() {
        assert_eq!(Settings::default().check(None), Ok(()));
        let text = "versions = { latest = 2 }\n[instances]\ncount = 4\nthreads = 2\nspinning = true\n\
                    [batching]\nmode = \"on\"\nmax_size = 8\nmax_delay = \"2ms\"\npreferred_sizes = [4, 8]\n\
                    [queue]\nmax = 9\npriority_levels = 3\ndefault_priority = 2\ntimeout = \"1s\"\n\
                    [execution]\nproviders = [\"cuda\", \"cpu\"]\n[execution.options.cuda]\ndevice_id = 1\n\
                    [limits.max_shape]\npicture = [8, 3, 640, 640]\n[cache]\nbytes_max = 9\nlifetime = \"1m\"\n\
                    [warmup]\nruns = 2\n[warmup.shape]\npicture = [1, 3, 32, 32]\n";
        assert_eq!(error_of(text), "");
    }

    #[test]
    fn each_invalid_key_is_reported_with_its_line_and_reason() {
        let many = format!("versions = {:?}", (1..=1025).collect::<Vec<_>>());
        for (text, line, words) in [
            ("versions = []", 1, "versions: no version would serve"),
            ("versions = { latest = 0 }", 1, "versions: no version would serve"),
            ("versions = [1, 1]", 1, "versions: 1 is named twice"),
            (&many, 1, "versions: 1025 are named: a node takes 1024 at most"),
            ("[instances]\ncount = 0", 2, "instances.count: 0 is not within 1 to 256"),
            ("[instances]\n\nthreads = 257", 3, "instances.threads: 257 is not within 1 to 256"),
            ("[batching]\nmax_size = 1025", 2, "batching.max_size: 1025 is not within 1 to 1024"),
            ("[batching]\nmax_delay = \"11s\"", 2, "batching.max_delay: 11s is more than 10s"),
            ("[batching]\npreferred_sizes = [8, 4]", 2, "4 comes after 8"),
            ("[batching]\npreferred_sizes = [0, 4]", 2, "a batch size must be at least 1"),
            ("[batching]\nmax_size = 4\npreferred_sizes = [8]", 3, "8 is more than the 4 rows"),
            ("[queue]\nmax = 0", 2, "queue.max: no request could be queued"),
            ("[queue]\npriority_levels = 17", 2, "queue.priority_levels: 17 is not within 0 to 16"),
            ("[queue]\ndefault_priority = 1", 2, "set priority_levels"),
            ("[queue]\npriority_levels = 2\ndefault_priority = 3", 3, "3 is not within 1 to 2"),
            ("[queue]\ntimeout = \"0s\"", 2, "queue.timeout: every queued request"),
            ("[execution]\nprecision = \"bf16\"", 2, "only `openvino` applies it"),
            ("[execution]\nproviders = [\"cuda\"]\nprecision = \"fp32\"", 3, "only `openvino` applies it"),
            ("[execution]\nproviders = []", 2, "no provider is listed"),
            ("[execution]\nproviders = [\"cpu\", \"cpu\"]", 2, "\"cpu\" is named twice"),
            (
                "[execution]\nproviders = [\"cuda\"]\n[execution.options.cudo]\na = 1",
                3,
                "did you mean \"cuda\"?",
            ),
            ("[limits]\nelements_max = 0", 2, "every request would be rejected"),
            ("[limits.max_shape]\npictur = [1, 3, 4, 4]", 1, "did you mean \"picture\"?"),
            ("[limits.max_shape]\npicture = [1, 2, 4, 4]", 1, "the model's shape is [-1, 3, -1, -1]"),
            ("[limits.max_shape]\npicture = [1, 3]", 1, "cannot be [1, 3]"),
            ("[warmup.shape]\npicture = [1, 4, 4, 4]", 1, "cannot be [1, 4, 4, 4]"),
            ("[warmup.shape]\npicture = [1, 3, 0, 4]", 1, "has a dimension of 0"),
            ("[warmup.shape]\npicture = [1, 3, 90000, 90000]", 1, "more than 16777216 elements"),
            ("[warmup]\nruns = 1001", 2, "warmup.runs: 1001 is not within 0 to 1000"),
            ("[sequence]", 1, "no state is listed"),
            ("[sequence]\nmax = 0\nstates = [{ input = \"a\", output = \"b\" }]", 2, "sequence.max: 0"),
            ("[cache]\nbytes_max = 2000000000000", 2, "cache.bytes_max: 2000000000000 is not within"),
            (
                "[cache]\nbytes_max = 1\n[sequence]\nstates = [{ input = \"a\", output = \"b\" }]",
                2,
                "different responses",
            ),
        ] {
            let message = error_of(text);
            assert!(message.contains(words), "{text}: {message}");
            assert!(message.contains(&format!("line {line}, ")), "{text}: {message}");
        }
    }

    #[test]
    fn invalid_version_policy_lists_the_valid_forms() {
        let forms = "\"latest\", \"all\", { latest = 2 } or [1, 3]";
        for text in ["versions = 3", "versions = \"newest\"", "versions = { oldest = 1 }", "versions = {}"] {
            let message = error_of(text);
            assert!(
                message.starts_with("weld.toml line 1, versions: ") && message.contains(forms),
                "{text}: {message}"
            );
        }
        let message = error_of("versions = [1, \"a\"]");
        assert!(message.contains("invalid type: string \"a\""), "{message}");
    }
}
