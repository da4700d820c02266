//! Execution providers: what computes a model, where the loaded library has it.
//!
//! A model's settings list them in the order of preference. All that the library has are handed to ONNX Runtime in that
//! order: an operator that the first does not know runs on the next. A provider that the library lacks, or whose driver does
//! not start, is left out and told. The CPU computes operators only where it is in the list.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use lineside_node_repository::settings::{Execution, Precision};
use lineside_util::spelling;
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
    /// The name in the settings, and others that it goes by.
    names: &'static [&'static str],
    /// Whether it computes on a device with memory of its own. OpenVINO does so where an option says it.
    is_device: bool,
    /// Whether the loaded library was built with it.
    has: fn() -> ort::Result<bool>,
    make: fn(ProviderContext<'_>) -> Result<ExecutionProviderDispatch, String>,
}

/// What a provider is made with.
#[derive(Clone, Copy)]
struct ProviderContext<'a> {
    /// Options of the settings, as texts.
    options: &'a BTreeMap<String, String>,
    /// Where it may keep what it compiles.
    kept: Option<&'a Path>,
    /// Threads of a session.
    threads: u32,
}

/// The name of the one that every library has.
pub const CPU: &str = "cpu";

const OPENVINO: &str = "openvino";

/// OpenVINO's option for the threads of a session.
const OPENVINO_THREADS: &str = "num_of_threads";

/// The order is the one in which they are listed for a person.
const KNOWN: [KnownProvider; 14] = [
    KnownProvider {
        names: &[CPU],
        is_device: false,
        has: || Ok(true),
        make: |_| Err("it takes no options".to_owned()),
    },
    KnownProvider {
        names: &["cuda"],
        is_device: true,
        has: ep::CUDA::is_available,
        make: |given| any(ep::CUDA::default(), given, &[]),
    },
    KnownProvider {
        names: &["tensorrt", "trt"],
        is_device: true,
        has: ep::TensorRT::is_available,
        make: |given| {
            let keeps = ["trt_engine_cache_path", "trt_timing_cache_path"];
            let switches = ["trt_engine_cache_enable", "trt_timing_cache_enable"];
            let provider = switched(ep::TensorRT::default(), given, &switches);
            any(provider, given, &keeps)
        },
    },
    KnownProvider {
        names: &["nvrtx", "tensorrt-rtx"],
        is_device: true,
        has: ep::NVRTX::is_available,
        make: |given| any(ep::NVRTX::default(), given, &["nv_runtime_cache_path"]),
    },
    KnownProvider {
        names: &[OPENVINO],
        is_device: false,
        has: ep::OpenVINO::is_available,
        make: |given| {
            let mut provider = ep::OpenVINO::default();
            // It has a pool of its own, of all cores unless it is told otherwise.
            if !given.options.contains_key(OPENVINO_THREADS) {
                provider = provider.with_arbitrary_config(OPENVINO_THREADS, given.threads.max(1));
            }
            any(provider, given, &["cache_dir"])
        },
    },
    KnownProvider { names: &["migraphx"], is_device: true, has: ep::MIGraphX::is_available, make: migraphx },
    KnownProvider {
        names: &["rocm"],
        is_device: true,
        has: ep::ROCm::is_available,
        make: |given| any(ep::ROCm::default(), given, &[]),
    },
    KnownProvider {
        names: &["directml", "dml"],
        is_device: true,
        has: ep::DirectML::is_available,
        make: directml,
    },
    KnownProvider {
        names: &["coreml"],
        is_device: true,
        has: ep::CoreML::is_available,
        make: |given| any(ep::CoreML::default(), given, &["ModelCacheDirectory"]),
    },
    KnownProvider {
        names: &["qnn"],
        is_device: true,
        has: ep::QNN::is_available,
        make: |given| any(ep::QNN::default(), given, &[]),
    },
    KnownProvider {
        names: &["xnnpack"],
        is_device: false,
        has: ep::XNNPACK::is_available,
        make: |given| any(ep::XNNPACK::default(), given, &[]),
    },
    KnownProvider {
        names: &["onednn", "dnnl"],
        is_device: false,
        has: ep::OneDNN::is_available,
        make: |given| any(ep::OneDNN::default(), given, &[]),
    },
    KnownProvider { names: &["acl"], is_device: false, has: ep::ACL::is_available, make: acl },
    KnownProvider {
        names: &["cann"],
        is_device: true,
        has: ep::CANN::is_available,
        make: |given| any(ep::CANN::default(), given, &[]),
    },
];

/// A provider of the list that the library has.
pub(super) struct UsableProvider {
    /// The name by which it is shown.
    pub(super) name: &'static str,
    /// `None` is the CPU, which needs no order.
    provider: Option<ExecutionProviderDispatch>,
    /// The same for a wide session, of a provider with its own threads.
    wide: Option<ExecutionProviderDispatch>,
    pub(super) precision: Option<Precision>,
    /// Whether it computes on a device with memory of its own, which has the weights once for each session.
    pub(super) is_device: bool,
}

impl UsableProvider {
    /// # Errors
    /// Its libraries are not there, or its driver does not start.
    pub(super) fn register(&self, builder: &mut SessionBuilder, is_wide: bool) -> ort::Result<()> {
        let provider = if is_wide { &self.wide } else { &self.provider };
        provider.as_ref().map_or(Ok(()), |provider| provider.register(builder))
    }

    pub(super) fn can_be_wide(&self) -> bool {
        self.name == CPU || self.wide.is_some()
    }
}

/// The providers of the list that can be tried, in its order, and what a person should know of the others. Behind the CPU
/// nothing is tried: it takes every model.
///
/// # Errors
/// A name is unknown, an option is wrong, or the library has none of the list.
pub(super) fn usable(
    runtime: &OnnxRuntime,
    options: &Options,
    kept: Option<&ProviderCache<'_>>,
) -> Result<(Vec<UsableProvider>, Vec<String>), OpenError> {
    let execution = &options.execution;
    let listed = execution.providers.iter().map(|name| known(name)).collect::<Result<Vec<_>, _>>()?;
    execution.options.keys().try_for_each(|name| known(name).map(drop))?;
    let mut found = Vec::new();
    let mut warnings = Vec::new();
    for known in listed {
        let name = known.names[0];
        if !(known.has)().unwrap_or(false) {
            if !execution.automatic {
                warnings.push(lacking(runtime, name));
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
        let (mut given, mut precision) = (options_of(execution, name), None);
        if name == OPENVINO
            && openvino::is_configurable(&runtime.name, execution.precision).map_err(invalid)?
        {
            let configured =
                openvino::configure(given, execution.precision, CpuSupport::detect()).map_err(invalid)?;
            (given, precision) = (configured.options, Some(configured.precision));
            warnings.extend(configured.warning);
        }
        let directory = kept.map(|kept| kept.directory(name)).transpose()?;
        let make = |threads| {
            (known.make)(ProviderContext { options: &given, kept: directory.as_deref(), threads })
                .map_err(invalid)
        };
        let wide = options.wide_threads.filter(|_| shares_cores(name, execution)).map(make).transpose()?;
        let is_device = known.is_device || computes_on_device(name, &given);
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
            has().join(", ")
        )));
    }
    Ok((found, warnings))
}

/// Whether a provider computes on a device with memory of its own.
pub fn is_device(name: &str) -> bool {
    KNOWN.iter().any(|known| known.is_device && known.names[0] == name)
}

/// Whether a provider computes on this machine's cores, with as many threads as the node gives it.
pub fn shares_cores(name: &str, execution: &Execution) -> bool {
    let is_managed = || {
        let options = options_of(execution, name);
        !computes_on_device(name, &options) && !options.contains_key(OPENVINO_THREADS)
    };
    name == CPU || (name == OPENVINO && is_managed())
}

/// A provider's options, under any of its names.
fn options_of(execution: &Execution, name: &str) -> BTreeMap<String, String> {
    let given =
        execution.options.iter().filter(|(of, _)| name_of(of) == Ok(name)).flat_map(|(_, options)| options);
    given.map(|(key, value)| (key.clone(), text(name, value))).collect()
}

/// The name by which a provider is shown.
pub(super) fn name_of(name: &str) -> Result<&'static str, OpenError> {
    Ok(known(name)?.names[0])
}

/// What the loaded library can compute with.
pub(super) fn has() -> Vec<&'static str> {
    let has = KNOWN.iter().filter(|known| (known.has)().unwrap_or(false));
    has.map(|known| known.names[0]).collect()
}

/// What a person should know of a provider that was left out.
pub(super) fn left_out(name: &str, reason: &str) -> String {
    // Behind the place in the engine's own source, and the kind of its error.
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

fn lacking(runtime: &OnnxRuntime, name: &str) -> String {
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
        has().join(", ")
    )
}

/// Where providers keep what they compile for one model.
pub(super) struct ProviderCache<'a> {
    /// The directory of all of them.
    pub(super) home: &'a Path,
    /// Names the model, the library and the machine.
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
    let wanted = wanted.strip_suffix("executionprovider").unwrap_or(&wanted);
    KNOWN.iter().find(|known| known.names.contains(&wanted)).ok_or_else(|| {
        let names = KNOWN.iter().flat_map(|known| known.names);
        let nearest = spelling::closest(wanted, names.copied(), |known| (known.len() - 1) / 2);
        let meant = nearest.map(|known| format!(": did you mean {known:?}?")).unwrap_or(";".to_owned());
        let all: Vec<_> = KNOWN.iter().map(|known| known.names[0]).collect();
        let name = lineside_node_repository::clipped(name, 64);
        let all = all.join(", ");
        OpenError::Provider(format!("there is no execution provider {name:?}{meant} known providers: {all}"))
    })
}

/// Whether the options have OpenVINO compute on a GPU or an NPU.
fn computes_on_device(name: &str, options: &BTreeMap<String, String>) -> bool {
    name == OPENVINO
        && options.get("device_type").is_some_and(|device| device.contains("GPU") || device.contains("NPU"))
}

/// A value of the settings as the provider takes it.
fn text(provider: &str, value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        // It refuses the digits that all others take, and with them the whole provider.
        toml::Value::Boolean(value) if provider == OPENVINO => value.to_string(),
        toml::Value::Boolean(true) => "1".to_owned(),
        toml::Value::Boolean(false) => "0".to_owned(),
        other => other.to_string(),
    }
}

/// A provider whose options are all texts. Those of `keeps` name the directory of what is kept, unless they are given.
fn any<P>(
    mut provider: P,
    given: ProviderContext<'_>,
    keeps: &[&str],
) -> Result<ExecutionProviderDispatch, String>
where
    P: ArbitrarilyConfigurableExecutionProvider + Into<ExecutionProviderDispatch>,
{
    if let Some(directory) = given.kept.and_then(Path::to_str) {
        for key in keeps.iter().filter(|key| !given.options.contains_key(**key)) {
            provider = provider.with_arbitrary_config(key, directory);
        }
    }
    for (key, value) in given.options {
        if key.contains('\0') || value.contains('\0') {
            return Err("an option holds a zero byte".to_owned());
        }
        provider = provider.with_arbitrary_config(key, value);
    }
    Ok(provider.into())
}

/// Turns on what keeps what is compiled, where it is kept.
fn switched<P: ArbitrarilyConfigurableExecutionProvider>(
    provider: P,
    given: ProviderContext<'_>,
    switches: &[&str],
) -> P {
    let wanted = switches.iter().filter(|key| given.kept.is_some() && !given.options.contains_key(**key));
    wanted.fold(provider, |provider, key| provider.with_arbitrary_config(key, "1"))
}

/// A provider with a few options, each of which `set` knows or not.
fn some<P: Into<ExecutionProviderDispatch>>(
    provider: P,
    given: ProviderContext<'_>,
    takes: &str,
    set: impl Fn(P, &str, &str) -> Result<P, String>,
) -> Result<ExecutionProviderDispatch, String> {
    let mut provider = provider;
    for (key, value) in given.options {
        provider = set(provider, key, value)
            .map_err(|reason| format!("the option {key} = {value:?}: {reason}; it takes {takes}"))?;
    }
    Ok(provider.into())
}

fn migraphx(given: ProviderContext<'_>) -> Result<ExecutionProviderDispatch, String> {
    let takes = "device_id, fp16, int8, exhaustive_tune, save_model, load_model and mem_limit";
    some(ep::MIGraphX::default(), given, takes, |provider, key, value| {
        Ok(match key {
            "device_id" => provider.with_device_id(number(value)?),
            "fp16" => provider.with_fp16(switch(value)?),
            "int8" => provider.with_int8(switch(value)?),
            "exhaustive_tune" => provider.with_exhaustive_tune(switch(value)?),
            "save_model" => provider.with_save_model(value),
            "load_model" => provider.with_load_model(value),
            "mem_limit" => provider.with_mem_limit(number(value)?),
            _ => return Err("it is unknown".to_owned()),
        })
    })
}

fn directml(given: ProviderContext<'_>) -> Result<ExecutionProviderDispatch, String> {
    some(ep::DirectML::default(), given, "device_id", |provider, key, value| match key {
        "device_id" => Ok(provider.with_device_id(number(value)?)),
        _ => Err("it is unknown".to_owned()),
    })
}

fn acl(given: ProviderContext<'_>) -> Result<ExecutionProviderDispatch, String> {
    some(ep::ACL::default(), given, "fast_math", |provider, key, value| match key {
        "fast_math" => Ok(provider.with_fast_math(switch(value)?)),
        _ => Err("it is unknown".to_owned()),
    })
}

fn number<N: std::str::FromStr>(value: &str) -> Result<N, String> {
    value.parse().map_err(|_| "it is not a number in the valid range".to_owned())
}

fn switch(value: &str) -> Result<bool, String> {
    match value {
        "1" | "true" => Ok(true),
        "0" | "false" => Ok(false),
        _ => Err("it is neither true nor false".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_provider_is_told_with_the_nearest_one() {
        let told = |name| known(name).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(told("cudda").contains("did you mean \"cuda\"?"), "{}", told("cudda"));
        assert!(told("tensor-rt").contains("did you mean \"tensorrt\"?"), "{}", told("tensor-rt"));
        assert!(!told("abacus").contains("did you mean"), "{}", told("abacus"));
        assert!(told("abacus").contains("cpu, cuda, tensorrt"), "{}", told("abacus"));
        assert_eq!(known("CUDAExecutionProvider").map(|known| known.names[0]).unwrap_or("none"), "cuda");
        assert_eq!(known("trt").map(|known| known.names[0]).unwrap_or("none"), "tensorrt");
    }

    #[test]
    fn a_provider_that_does_not_start_is_told_with_what_it_lacks() {
        let reason = "/src/provider_bridge_ort.cc:2043 Get() [ONNXRuntimeError] : 1 : FAIL : Failed to load library \
                      a.so with error: libcublas.so.13: cannot open shared object file: No such file or directory\n";
        let told = left_out("cuda", reason);
        assert!(
            told.starts_with("[execution] cuda does not start and is left out: Failed to load"),
            "{told}"
        );
        assert!(
            told.ends_with("directory; install what it needs where the system's loader finds it"),
            "{told}"
        );
        assert!(left_out("cuda", "no device").ends_with("left out: no device"));
    }

    #[test]
    fn options_are_handed_on_as_texts_and_wrong_ones_are_told() {
        assert_eq!(text("cuda", &toml::Value::Boolean(true)), "1");
        assert_eq!(text(OPENVINO, &toml::Value::Boolean(true)), "true");
        assert_eq!(text("cuda", &toml::Value::Integer(3)), "3");
        assert_eq!(text(OPENVINO, &toml::Value::String("GPU.0".to_owned())), "GPU.0");
        let options = BTreeMap::from([("warp_speed".to_owned(), "9".to_owned())]);
        let given = ProviderContext { options: &options, kept: None, threads: 1 };
        let refused = directml(given).err().unwrap_or_default();
        assert!(refused.contains("warp_speed") && refused.contains("device_id"), "{refused}");
        assert!(any(ep::CUDA::default(), given, &[]).is_ok());
    }
}
