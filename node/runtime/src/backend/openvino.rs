//! Converts a model's settings to OpenVINO's options. Pure, except for [`CpuSupport::detect`].
//!
//! By default OpenVINO chooses a precision for the machine. It accepts any string as a precision, and silently uses
//! FP32 if the CPU lacks the requested one. So the precision is always set explicitly, and is validated here.

use std::collections::BTreeMap;

use lineside_node_repository::{LoadError, settings::Precision};
use serde_json::{Map, Value};

/// The option with OpenVINO's own properties, as JSON by device.
const CONFIG: &str = "load_config";
const HINT: &str = "INFERENCE_PRECISION_HINT";
const DEVICES: [&str; 3] = ["CPU", "GPU", "NPU"];

/// The reduced precisions that OpenVINO supports on this machine's CPU.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CpuSupport {
    bf16: bool,
    /// With only AVX-512, OpenVINO emulates bfloat16 in software.
    emulated_bf16: bool,
    fp16: bool,
}

impl CpuSupport {
    #[cfg(target_arch = "x86_64")]
    pub(super) fn detect() -> Self {
        use std::arch::is_x86_feature_detected as has;
        let converts = has!("avxneconvert") && has!("avxvnniint8");
        Self {
            bf16: has!("avx512bf16") || converts,
            emulated_bf16: has!("avx512bw") && has!("avx512vl") && has!("avx512dq"),
            fp16: has!("avx512fp16") || converts,
        }
    }

    #[cfg(not(target_arch = "x86_64"))]
    pub(super) fn detect() -> Self {
        Self::default()
    }
}

/// The options for OpenVINO, and the precision that results.
#[derive(Debug)]
pub(super) struct OpenVinoConfig {
    pub(super) options: BTreeMap<String, String>,
    /// The precision on the first device.
    pub(super) precision: Precision,
    pub(super) warning: Option<String>,
}

/// Returns whether a library, named as in `onnxruntime 1.24.1`, accepts OpenVINO's properties as JSON. An older one
/// gets only the model's own options.
///
/// # Errors
/// The library is too old, and the settings specify a precision.
pub(super) fn is_configurable(library: &str, precision: Option<Precision>) -> Result<bool, LoadError> {
    let minor =
        library.strip_prefix("onnxruntime 1.").and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
    match (minor, precision) {
        (Some(..23), Some(_)) => Err(LoadError::Settings(format!(
            "{library} is too old for [execution] precision: run `lineside runtime install --provider openvino`"
        ))),
        (Some(..23), None) => Ok(false),
        _ => Ok(true),
    }
}

/// Adds the precision to a model's own options.
///
/// # Errors
/// The options are malformed, or contradict `precision`.
pub(super) fn configure(
    mut options: BTreeMap<String, String>,
    precision: Option<Precision>,
    cpu: CpuSupport,
) -> Result<OpenVinoConfig, LoadError> {
    let malformed =
        || format!("the option {CONFIG} must be JSON, such as '{{\"CPU\": {{\"NUM_STREAMS\": \"1\"}}}}'");
    let config = options.get(CONFIG).map_or(Ok(BTreeMap::new()), |text| serde_json::from_str(text));
    let mut config: BTreeMap<String, Map<String, Value>> =
        config.map_err(|_| LoadError::Settings(malformed()))?;
    let requested = requested_precision(precision, &options, &config)?;
    let mut first = None;
    for device in devices(options.get("device_type").map_or("", String::as_str)) {
        let (precision, warning) = effective_precision(device, requested, cpu);
        let properties = config.entry(device.to_owned()).or_default();
        properties.insert(HINT.to_owned(), precision.as_str().replace("fp", "f").into());
        if device == "CPU" {
            // OpenVINO would pin every session to the first core, which halves the throughput of two sessions.
            properties.entry("ENABLE_CPU_PINNING").or_insert_with(|| "NO".into());
        }
        first.get_or_insert((precision, warning));
    }
    options.insert(
        CONFIG.to_owned(),
        serde_json::to_string(&config).map_err(|_| LoadError::Settings(malformed()))?,
    );
    let (precision, warning) = first.unwrap_or_default();
    Ok(OpenVinoConfig { options, precision, warning })
}

/// Returns the devices in a `device_type` such as `GPU.1` or `AUTO:GPU,CPU`, in order.
fn devices(device_type: &str) -> Vec<&'static str> {
    let mut named: Vec<_> = DEVICES.into_iter().filter(|device| device_type.contains(device)).collect();
    named.sort_by_key(|device| device_type.find(device));
    if named.is_empty() { vec!["CPU"] } else { named }
}

/// Returns the requested precision, on which the setting and the provider's own options must agree.
fn requested_precision(
    setting: Option<Precision>,
    options: &BTreeMap<String, String>,
    config: &BTreeMap<String, Map<String, Value>>,
) -> Result<Precision, LoadError> {
    // `ACCURACY` keeps the model's own types.
    let option = options.get("precision").map(|text| if text == "ACCURACY" { "fp32" } else { text });
    let hints =
        config.values().filter_map(|properties| Some(properties.get(HINT)?.as_str().unwrap_or_default()));
    let mut requested = setting;
    for named in option.into_iter().chain(hints) {
        let named = named.parse().map_err(LoadError::Settings)?;
        let first = *requested.get_or_insert(named);
        if first != named {
            let (first, named) = (first.as_str(), named.as_str());
            return Err(LoadError::Settings(format!(
                "both {first} and {named} are named: keep only [execution] precision"
            )));
        }
    }
    Ok(requested.unwrap_or_default())
}

/// Returns the precision that a device will use, and a warning if it is emulated or differs from the requested one.
fn effective_precision(device: &str, requested: Precision, cpu: CpuSupport) -> (Precision, Option<String>) {
    let precision = match (device, requested) {
        ("NPU", _) => Precision::Fp16,
        ("CPU", Precision::Bf16) if cpu.bf16 => requested,
        ("CPU", Precision::Bf16) if cpu.emulated_bf16 => {
            let warning = "[execution] this CPU has no bf16 instructions: openvino emulates them, which is slower than fp32";
            return (requested, Some(warning.to_owned()));
        }
        ("CPU", Precision::Fp16) if cpu.fp16 => requested,
        ("GPU", Precision::Fp16) => requested,
        _ => Precision::Fp32,
    };
    let warning = (precision != requested).then(|| {
        format!(
            "[execution] this {device} has no {}: openvino computes in {}",
            requested.as_str(),
            precision.as_str()
        )
    });
    (precision, warning)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NATIVE: CpuSupport = CpuSupport { bf16: true, emulated_bf16: true, fp16: false };

    fn configure_with(
        options: &[(&str, &str)],
        precision: Option<Precision>,
        cpu: CpuSupport,
    ) -> Result<OpenVinoConfig, LoadError> {
        configure(
            options.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect(),
            precision,
            cpu,
        )
    }

    fn config(configured: &OpenVinoConfig) -> Value {
        serde_json::from_str(&configured.options[CONFIG]).unwrap()
    }

    #[test]
    fn fp32_is_the_default_on_a_cpu_with_bfloat16_and_on_a_gpu() {
        let configured = configure_with(&[("device_type", "AUTO:GPU.1,CPU")], None, NATIVE).unwrap();
        let expected = json!({"CPU": {HINT: "f32", "ENABLE_CPU_PINNING": "NO"}, "GPU": {HINT: "f32"}});
        assert_eq!(
            (config(&configured), configured.precision, configured.warning),
            (expected, Precision::Fp32, None)
        );
    }

    #[test]
    fn a_precision_that_the_device_lacks_is_not_reported_as_used() {
        let emulated = CpuSupport { bf16: false, ..NATIVE };
        for (device, requested, cpu, used, warning) in [
            ("CPU", Precision::Bf16, NATIVE, "bf16", ""),
            ("CPU", Precision::Bf16, emulated, "bf16", "emulates"),
            ("CPU", Precision::Bf16, CpuSupport::default(), "fp32", "has no bf16"),
            ("CPU", Precision::Fp16, NATIVE, "fp32", "has no fp16"),
            ("GPU", Precision::Fp16, NATIVE, "fp16", ""),
            ("NPU", Precision::Fp32, NATIVE, "fp16", "has no fp32"),
        ] {
            let configured = configure_with(&[("device_type", device)], Some(requested), cpu).unwrap();
            assert_eq!(configured.precision.as_str(), used);
            assert_eq!(config(&configured)[device][HINT].as_str().unwrap().parse(), Ok(configured.precision));
            let message = configured.warning.unwrap_or_default();
            assert!(message.contains(warning) && message.is_empty() == warning.is_empty(), "{message}");
        }
    }

    #[test]
    fn an_old_library_keeps_its_own_options_and_rejects_a_precision() {
        assert_eq!(is_configurable("onnxruntime 1.24.1 (b5963e82)", Some(Precision::Bf16)), Ok(true));
        assert_eq!(is_configurable("onnxruntime 1.20.0", None), Ok(false));
        assert!(is_configurable("onnxruntime 1.20.0", Some(Precision::Fp32)).is_err());
    }

    #[test]
    fn the_provider_s_own_options_are_kept_and_checked() {
        let own = r#"{"CPU": {"INFERENCE_PRECISION_HINT": "bf16", "ENABLE_CPU_PINNING": "YES"}}"#;
        let configured = configure_with(&[(CONFIG, own)], None, NATIVE).unwrap();
        assert_eq!((config(&configured), configured.precision), (own.parse().unwrap(), Precision::Bf16));
        for (option, precision, reason) in [
            ((CONFIG, own), Some(Precision::Fp32), "both fp32 and bf16"),
            (("precision", "FP16"), Some(Precision::Fp32), "both fp32 and fp16"),
            (
                (CONFIG, r#"{"CPU": {"INFERENCE_PRECISION_HINT": "best"}}"#),
                None,
                "invalid precision \"best\"",
            ),
            ((CONFIG, "config.json"), None, "must be JSON"),
        ] {
            let error = configure_with(&[option], precision, NATIVE).unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
    }
}
