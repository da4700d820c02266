//! Selects and configures the execution providers that run a model.
//!
//! A model's settings list providers in order of preference. Those that the loaded library has are registered in that
//! order, so an operator that the first does not support falls back to the next. A provider that the library lacks, or
//! whose driver does not start, is skipped with a warning. The CPU runs operators only if it is listed.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use lineside_node_repository::{
    LoadError,
    settings::{Execution, Precision},
};
use lineside_wire::spelling;
use ort::{
    ep::{self, ArbitrarilyConfigurableExecutionProvider, ExecutionProvider, ExecutionProviderDispatch},
    session::builder::SessionBuilder,
};

use super::{
    OpenError, Options,
    library::OnnxRuntime,
    openvino::{self, CpuSupport},
};

/// A provider that the settings can name.
struct KnownProvider {
    /// The canonical name, followed by its aliases.
    names: &'static [&'static str],
    /// Whether the provider runs on a device with its own memory. For OpenVINO, that depends on an option.
    is_device: bool,
    /// Returns whether the loaded library was built with the provider.
    is_available: fn() -> ort::Result<bool>,
    make: fn(ProviderContext<'_>) -> Result<ExecutionProviderDispatch, LoadError>,
}

/// The inputs for configuring a provider.
#[derive(Clone, Copy)]
struct ProviderContext<'a> {
    /// The options from the settings, as strings.
    options: &'a BTreeMap<String, String>,
    /// The directory in which the provider may cache what it compiles.
    cache_dir: Option<&'a Path>,
    /// The threads per session.
    threads: u32,
}

/// The name of the CPU provider, which every library has.
pub const CPU: &str = "cpu";

const OPENVINO: &str = "openvino";

/// OpenVINO's option for the threads of a session.
const OPENVINO_THREADS: &str = "num_of_threads";

/// All providers, in the order in which messages list them.
const KNOWN: [KnownProvider; 14] = [
    KnownProvider {
        names: &[CPU],
        is_device: false,
        is_available: || Ok(true),
        make: |_| Err(LoadError::Settings("it takes no options".to_owned())),
    },
    KnownProvider {
        names: &["cuda"],
        is_device: true,
        is_available: ep::CUDA::is_available,
        make: |context| with_any_options(ep::CUDA::default(), context, &[]),
    },
    KnownProvider {
        names: &["tensorrt", "trt"],
        is_device: true,
        is_available: ep::TensorRT::is_available,
        make: |context| {
            let cache_keys = ["trt_engine_cache_path", "trt_timing_cache_path"];
            let switches = ["trt_engine_cache_enable", "trt_timing_cache_enable"];
            let provider = with_caching(ep::TensorRT::default(), context, &switches);
            with_any_options(provider, context, &cache_keys)
        },
    },
    KnownProvider {
        names: &["nvrtx", "tensorrt-rtx"],
        is_device: true,
        is_available: ep::NVRTX::is_available,
        make: |context| with_any_options(ep::NVRTX::default(), context, &["nv_runtime_cache_path"]),
    },
    KnownProvider {
        names: &[OPENVINO],
        is_device: false,
        is_available: ep::OpenVINO::is_available,
        make: |context| {
            let mut provider = ep::OpenVINO::default();
            // OpenVINO has its own thread pool, which uses all cores by default.
            if !context.options.contains_key(OPENVINO_THREADS) {
                provider = provider.with_arbitrary_config(OPENVINO_THREADS, context.threads.max(1));
            }
            with_any_options(provider, context, &["cache_dir"])
        },
    },
    KnownProvider {
        names: &["migraphx"],
        is_device: true,
        is_available: ep::MIGraphX::is_available,
        make: migraphx,
    },
    KnownProvider {
        names: &["rocm"],
        is_device: true,
        is_available: ep::ROCm::is_available,
        make: |context| with_any_options(ep::ROCm::default(), context, &[]),
    },
    KnownProvider {
        names: &["directml", "dml"],
        is_device: true,
        is_available: ep::DirectML::is_available,
        make: directml,
    },
    KnownProvider {
        names: &["coreml"],
        is_device: true,
        is_available: ep::CoreML::is_available,
        make: |context| with_any_options(ep::CoreML::default(), context, &["ModelCacheDirectory"]),
    },
    KnownProvider {
        names: &["qnn"],
        is_device: true,
        is_available: ep::QNN::is_available,
        make: |context| with_any_options(ep::QNN::default(), context, &[]),
    },
    KnownProvider {
        names: &["xnnpack"],
        is_device: false,
        is_available: ep::XNNPACK::is_available,
        make: |context| with_any_options(ep::XNNPACK::default(), context, &[]),
    },
    KnownProvider {
        names: &["onednn", "dnnl"],
        is_device: false,
        is_available: ep::OneDNN::is_available,
        make: |context| with_any_options(ep::OneDNN::default(), context, &[]),
    },
    KnownProvider { names: &["acl"], is_device: false, is_available: ep::ACL::is_available, make: acl },
    KnownProvider {
        names: &["cann"],
        is_device: true,
        is_available: ep::CANN::is_available,
        make: |context| with_any_options(ep::CANN::default(), context, &[]),
    },
];

/// A listed provider that the library has.
pub(super) struct UsableProvider {
    /// The canonical name.
    pub(super) name: &'static str,
    /// `None` for the CPU, which needs no registration.
    provider: Option<ExecutionProviderDispatch>,
    /// The configuration for a wide session (one that runs a request on all cores), if the provider has its own
    /// threads.
    wide: Option<ExecutionProviderDispatch>,
    pub(super) precision: Option<Precision>,
    /// Whether the provider runs on a device with its own memory, which holds a copy of the weights for each session.
    pub(super) is_device: bool,
}

impl UsableProvider {
    /// Registers the provider with a session's builder.
    ///
    /// # Errors
    /// The provider's libraries are missing, or its driver does not start.
    pub(super) fn register(&self, builder: &mut SessionBuilder, is_wide: bool) -> ort::Result<()> {
        let provider = if is_wide { &self.wide } else { &self.provider };
        provider.as_ref().map_or(Ok(()), |provider| provider.register(builder))
    }

    pub(super) fn can_be_wide(&self) -> bool {
        self.name == CPU || self.wide.is_some()
    }
}

/// Returns the listed providers that can be tried, in order, and warnings about the others. Providers after the CPU are
/// ignored, since it runs every model.
///
/// # Errors
/// A name is unknown, an option is invalid, or the library has none of the listed providers.
pub(super) fn usable(
    runtime: &OnnxRuntime,
    options: &Options,
    cache: Option<&ProviderCache<'_>>,
) -> Result<(Vec<UsableProvider>, Vec<String>), OpenError> {
    let execution = &options.execution;
    let listed = execution.providers.iter().map(|name| known(name)).collect::<Result<Vec<_>, _>>()?;
    execution.options.keys().try_for_each(|name| known(name).map(drop))?;
    let mut found = Vec::new();
    let mut warnings = Vec::new();
    for known in listed {
        let name = known.names[0];
        if !(known.is_available)().unwrap_or(false) {
            if !execution.automatic {
                warnings.push(missing_warning(runtime, name));
            }
            continue;
        }
        if name == CPU {
            found.push(UsableProvider {
                name,
                provider: None,
                wide: None,
                precision: Some(Precision::Fp32),
                is_device: false,
            });
            break;
        }
        let invalid = |reason| OpenError::Provider(format!("{name}: {reason}"));
        let (mut own_options, mut precision) = (options_of(execution, name), None);
        if name == OPENVINO
            && openvino::is_configurable(&runtime.name, execution.precision).map_err(invalid)?
        {
            let configured = openvino::configure(own_options, execution.precision, CpuSupport::detect())
                .map_err(invalid)?;
            (own_options, precision) = (configured.options, Some(configured.precision));
            warnings.extend(configured.warning);
        }
        let directory = cache.map(|cache| cache.directory(name)).transpose()?;
        let make = |threads| {
            (known.make)(ProviderContext { options: &own_options, cache_dir: directory.as_deref(), threads })
                .map_err(invalid)
        };
        let wide = options.wide_threads.filter(|_| shares_cores(name, execution)).map(make).transpose()?;
        let is_device = known.is_device || computes_on_device(name, &own_options);
        found.push(UsableProvider {
            name,
            provider: Some(make(options.threads)?),
            wide,
            precision,
            is_device,
        });
    }
    if found.is_empty() {
        let listed = execution.providers.join(", ");
        return Err(OpenError::Provider(format!(
            "{} has {} and none of [execution] providers ({listed}): add \"{CPU}\" to them, or install a library with \
             one and name its file in node.onnxruntime",
            runtime.name,
            available().join(", ")
        )));
    }
    Ok((found, warnings))
}

/// Returns whether a provider runs on a device with its own memory.
pub fn is_device(name: &str) -> bool {
    KNOWN.iter().any(|known| known.is_device && known.names[0] == name)
}

/// Returns whether a provider runs on this machine's cores, with the number of threads that the node gives it.
pub fn shares_cores(name: &str, execution: &Execution) -> bool {
    let is_managed = || {
        let options = options_of(execution, name);
        !computes_on_device(name, &options) && !options.contains_key(OPENVINO_THREADS)
    };
    name == CPU || (name == OPENVINO && is_managed())
}

/// Returns a provider's options, under any of its names.
fn options_of(execution: &Execution, name: &str) -> BTreeMap<String, String> {
    let options =
        execution.options.iter().filter(|(of, _)| name_of(of) == Ok(name)).flat_map(|(_, options)| options);
    options.map(|(key, value)| (key.clone(), option_string(name, value))).collect()
}

/// Returns a provider's canonical name.
pub(super) fn name_of(name: &str) -> Result<&'static str, OpenError> {
    Ok(known(name)?.names[0])
}

/// Returns the providers that the loaded library has.
pub(super) fn available() -> Vec<&'static str> {
    let providers = KNOWN.iter().filter(|known| (known.is_available)().unwrap_or(false));
    providers.map(|known| known.names[0]).collect()
}

/// Returns the warning for a provider that was skipped because it does not start.
pub(super) fn skipped_warning(name: &str, reason: &str) -> String {
    // Strip the location in ONNX Runtime's source, and the error code.
    let marked =
        reason.rsplit_once("[ONNXRuntimeError] : ").and_then(|(_, rest)| rest.splitn(3, " : ").nth(2));
    let reason = marked.unwrap_or(reason).trim();
    let remedy = if reason.contains("cannot open shared object file") {
        "; install what it needs where the system's loader finds it"
    } else if reason.contains("can't protect") {
        "; it compiles code, which the service may do only with the drop-in accelerator.conf"
    } else {
        ""
    };
    format!("[execution] {name} does not start and is left out: {reason}{remedy}")
}

fn missing_warning(runtime: &OnnxRuntime, name: &str) -> String {
    let remedy = match name {
        OPENVINO | "cuda" | "tensorrt" => {
            format!(
                "run `lineside runtime install --provider {name}` and restart, or name a library with it in node.onnxruntime"
            )
        }
        _ => "install a library with it and name its file in node.onnxruntime".to_owned(),
    };
    format!(
        "[execution] {name} is not in {}, which has {}: to use it, {remedy}",
        runtime.name,
        available().join(", ")
    )
}

/// The location of the providers' caches for one model.
pub(super) struct ProviderCache<'a> {
    /// The parent directory of all caches.
    pub(super) home: &'a Path,
    /// Identifies the model, the library and the machine.
    pub(super) key: &'a str,
}

impl ProviderCache<'_> {
    fn directory(&self, provider: &str) -> Result<PathBuf, OpenError> {
        let directory = self.home.join(format!("{}-{provider}", self.key));
        std::fs::create_dir_all(&directory).map_err(|error| {
            OpenError::Provider(format!("{provider}: {} cannot be created: {error}", directory.display()))
        })?;
        Ok(directory)
    }
}

fn known(name: &str) -> Result<&'static KnownProvider, OpenError> {
    let wanted = name.to_ascii_lowercase();
    let wanted = wanted.trim_suffix("executionprovider");
    KNOWN.iter().find(|known| known.names.contains(&wanted)).ok_or_else(|| {
        let names = KNOWN.iter().flat_map(|known| known.names);
        let nearest = spelling::closest(wanted, names.copied(), |known| (known.len() - 1) / 2);
        let suggestion = nearest.map(|known| format!(": did you mean {known:?}?")).unwrap_or(";".to_owned());
        let all: Vec<_> = KNOWN.iter().map(|known| known.names[0]).collect();
        let name = lineside_node_repository::clipped(name, 64);
        let all = all.join(", ");
        OpenError::Provider(format!(
            "there is no execution provider {name:?}{suggestion} known providers: {all}"
        ))
    })
}

/// Returns whether the options make OpenVINO run on a GPU or an NPU.
fn computes_on_device(name: &str, options: &BTreeMap<String, String>) -> bool {
    name == OPENVINO
        && options.get("device_type").is_some_and(|device| device.contains("GPU") || device.contains("NPU"))
}

/// Converts a setting's value to the string that the provider expects.
fn option_string(provider: &str, value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        // OpenVINO rejects the `1` and `0` that all others accept, and then fails to start.
        toml::Value::Boolean(value) if provider == OPENVINO => value.to_string(),
        toml::Value::Boolean(true) => "1".to_owned(),
        toml::Value::Boolean(false) => "0".to_owned(),
        other => other.to_string(),
    }
}

/// Configures a provider that accepts arbitrary string options. The options in `cache_keys` default to the cache
/// directory.
fn with_any_options<P>(
    mut provider: P,
    context: ProviderContext<'_>,
    cache_keys: &[&str],
) -> Result<ExecutionProviderDispatch, LoadError>
where
    P: ArbitrarilyConfigurableExecutionProvider + Into<ExecutionProviderDispatch>,
{
    if let Some(directory) = context.cache_dir.and_then(Path::to_str) {
        for key in cache_keys.iter().filter(|key| !context.options.contains_key(**key)) {
            provider = provider.with_arbitrary_config(key, directory);
        }
    }
    for (key, value) in context.options {
        if key.contains('\0') || value.contains('\0') {
            return Err(LoadError::Settings("an option holds a zero byte".to_owned()));
        }
        provider = provider.with_arbitrary_config(key, value);
    }
    Ok(provider.into())
}

/// Enables a provider's caches by default, if there is a cache directory.
fn with_caching<P: ArbitrarilyConfigurableExecutionProvider>(
    provider: P,
    context: ProviderContext<'_>,
    switches: &[&str],
) -> P {
    let wanted =
        switches.iter().filter(|key| context.cache_dir.is_some() && !context.options.contains_key(**key));
    wanted.fold(provider, |provider, key| provider.with_arbitrary_config(key, "1"))
}

/// Configures a provider with a fixed set of options. `set` applies an option, or rejects it.
fn with_known_options<P: Into<ExecutionProviderDispatch>>(
    provider: P,
    context: ProviderContext<'_>,
    supported: &str,
    set: impl Fn(P, &str, &str) -> Result<P, LoadError>,
) -> Result<ExecutionProviderDispatch, LoadError> {
    let mut provider = provider;
    for (key, value) in context.options {
        provider = set(provider, key, value).map_err(|reason| {
            LoadError::Settings(format!("the option {key} = {value:?}: {reason}; it takes {supported}"))
        })?;
    }
    Ok(provider.into())
}

fn migraphx(context: ProviderContext<'_>) -> Result<ExecutionProviderDispatch, LoadError> {
    let supported = "device_id, fp16, int8, exhaustive_tune, save_model, load_model and mem_limit";
    with_known_options(ep::MIGraphX::default(), context, supported, |provider, key, value| {
        Ok(match key {
            "device_id" => provider.with_device_id(number(value)?),
            "fp16" => provider.with_fp16(boolean(value)?),
            "int8" => provider.with_int8(boolean(value)?),
            "exhaustive_tune" => provider.with_exhaustive_tune(boolean(value)?),
            "save_model" => provider.with_save_model(value),
            "load_model" => provider.with_load_model(value),
            "mem_limit" => provider.with_mem_limit(number(value)?),
            _ => return Err(LoadError::Settings("it is unknown".to_owned())),
        })
    })
}

fn directml(context: ProviderContext<'_>) -> Result<ExecutionProviderDispatch, LoadError> {
    with_known_options(ep::DirectML::default(), context, "device_id", |provider, key, value| match key {
        "device_id" => Ok(provider.with_device_id(number(value)?)),
        _ => Err(LoadError::Settings("it is unknown".to_owned())),
    })
}

fn acl(context: ProviderContext<'_>) -> Result<ExecutionProviderDispatch, LoadError> {
    with_known_options(ep::ACL::default(), context, "fast_math", |provider, key, value| match key {
        "fast_math" => Ok(provider.with_fast_math(boolean(value)?)),
        _ => Err(LoadError::Settings("it is unknown".to_owned())),
    })
}

fn number<N: std::str::FromStr>(value: &str) -> Result<N, LoadError> {
    value.parse().map_err(|_| LoadError::Settings("it is not a number in the valid range".to_owned()))
}

fn boolean(value: &str) -> Result<bool, LoadError> {
    match value {
        "1" | "true" => Ok(true),
        "0" | "false" => Ok(false),
        _ => Err(LoadError::Settings("it is neither true nor false".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_a_misspelt_provider_suggests_the_nearest_name() {
        let message = |name| known(name).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(message("cudda").contains("did you mean \"cuda\"?"), "{}", message("cudda"));
        assert!(message("tensor-rt").contains("did you mean \"tensorrt\"?"), "{}", message("tensor-rt"));
        assert!(!message("abacus").contains("did you mean"), "{}", message("abacus"));
        assert!(message("abacus").contains("cpu, cuda, tensorrt"), "{}", message("abacus"));
        assert_eq!(known("CUDAExecutionProvider").map(|known| known.names[0]).unwrap_or("none"), "cuda");
        assert_eq!(known("trt").map(|known| known.names[0]).unwrap_or("none"), "tensorrt");
    }

    #[test]
    fn the_warning_for_a_provider_that_does_not_start_names_the_missing_library() {
        let reason = "/src/provider_bridge_ort.cc:2043 Get() [ONNXRuntimeError] : 1 : FAIL : Failed to load library \
                      a.so with error: libcublas.so.13: cannot open shared object file: No such file or directory\n";
        let message = skipped_warning("cuda", reason);
        assert!(
            message.starts_with("[execution] cuda does not start and is left out: Failed to load"),
            "{message}"
        );
        assert!(
            message.ends_with("directory; install what it needs where the system's loader finds it"),
            "{message}"
        );
        assert!(skipped_warning("cuda", "no device").ends_with("left out: no device"));
    }

    #[test]
    fn options_are_passed_as_strings_and_unknown_ones_are_rejected() {
        assert_eq!(option_string("cuda", &toml::Value::Boolean(true)), "1");
        assert_eq!(option_string(OPENVINO, &toml::Value::Boolean(true)), "true");
        assert_eq!(option_string("cuda", &toml::Value::Integer(3)), "3");
        assert_eq!(option_string(OPENVINO, &toml::Value::String("GPU.0".to_owned())), "GPU.0");
        let options = BTreeMap::from([("warp_speed".to_owned(), "9".to_owned())]);
        let context = ProviderContext { options: &options, cache_dir: None, threads: 1 };
        let error = directml(context).err().unwrap().to_string();
        assert!(
            error.to_string().contains("warp_speed") && error.to_string().contains("device_id"),
            "{error}"
        );
        assert!(with_any_options(ep::CUDA::default(), context, &[]).is_ok());
    }
}
