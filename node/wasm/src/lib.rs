//! WebAssembly modules as models: a user's own rule or transform, alone or as a step of a pipeline.
//!
//! ```text
//!   settings ───> module ───────────> instance ──────────────────> abi
//!   `[wasm]`      compiled once,      one per call: memory, fuel   tensors in and out of
//!                 no imports          in slices, the stop flag     the module's memory
//! ```
//!
//! `docs/reference/webassembly.md` specifies the ABI, and `example/` has its C header.
//!
//! **Invariants:** only this crate names `wasmi`. A module reaches nothing but its own memory, and nothing outlives a call.
//! Whatever a module does, it fails only its own call.

mod abi;
mod instance;
mod module;
mod settings;
#[cfg(test)]
mod tests;

use std::{
    fs::File,
    io::Read as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use lineside_node_repository::Signature;
use lineside_node_runtime::backend::{RunError, Session, Stopper, guarded};
use lineside_wire::Tensor;

#[doc(hidden)]
pub use abi::fuzz_result;
use instance::Instance;
use settings::WasmSettings;

/// Largest module file. Rules have kilobytes, and a module is compiled in the node's own process.
const MODULE_BYTES_MAX: u64 = 8 << 20;

/// Estimated size of the interpreter's code, as a multiple of the file's.
const COMPILED_SIZE_FACTOR: u64 = 8;

/// A compiled module with its settings. Clones share the code.
#[derive(Clone)]
pub struct WasmModel {
    module: wasmi::Module,
    settings: Arc<WasmSettings>,
    file_bytes: u64,
}

/// Why a module does not load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WasmError {
    /// The line of the settings file; `None` where the error has no place in it.
    pub line: Option<usize>,
    /// What is wrong, and what to do.
    pub message: String,
}

impl WasmModel {
    /// Compiles a module, and instantiates it once to check its exports and its start function.
    ///
    /// # Errors
    /// The `[wasm]` section of `settings_text` is missing or wrong, or the module is invalid, has imports, lacks an export
    /// or exceeds a limit.
    pub fn open(file: &Path, settings_text: &str) -> Result<Self, WasmError> {
        let mut bytes = Vec::new();
        File::open(file)
            .and_then(|file| file.take(MODULE_BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|error| WasmError::from(format!("{} cannot be read: {error}", file.display())))?;
        Self::compile(&bytes, settings_text)
    }

    fn compile(bytes: &[u8], settings_text: &str) -> Result<Self, WasmError> {
        let settings = Arc::new(WasmSettings::parse(settings_text)?);
        let file_bytes = bytes.len() as u64;
        if file_bytes > MODULE_BYTES_MAX {
            let mib = MODULE_BYTES_MAX >> 20;
            return Err(format!("the module is larger than {mib} MiB: optimize and strip it").into());
        }
        let checked = guarded(|| {
            let module = module::compile(bytes).map_err(|error| error.to_string())?;
            Instance::new(&module, &settings, &StopFlag::default()).map_err(|error| error.to_string())?;
            Ok::<_, String>(module)
        });
        let module =
            checked.map_err(|panic| format!("wasmi failed on the module: {panic}; please report this"))??;
        Ok(Self { module, settings, file_bytes })
    }

    /// The inputs and outputs that `[wasm]` declares.
    #[must_use]
    pub fn signature(&self) -> &Signature {
        &self.settings.signature
    }

    /// An estimate of the memory that it keeps between calls. A running call takes up to `memory_bytes_max` more.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.file_bytes * COMPILED_SIZE_FACTOR
    }

    /// A session, which costs nothing until it runs.
    #[must_use]
    pub fn session(&self) -> Box<dyn Session> {
        Box::new(WasmSession { model: self.clone(), stop: Arc::default() })
    }
}

impl From<String> for WasmError {
    fn from(message: String) -> Self {
        Self { line: None, message }
    }
}

struct WasmSession {
    model: WasmModel,
    stop: Arc<StopFlag>,
}

impl Session for WasmSession {
    fn signature(&self) -> &Signature {
        self.model.signature()
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        Arc::clone(&self.stop) as _
    }

    fn run(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        let WasmModel { module, settings, .. } = &self.model;
        let layout = abi::InputLayout::new(&settings.signature.inputs, inputs, settings.memory_bytes_max)?;
        let mut instance = Instance::new(module, settings, &self.stop)?;
        instance.initialize()?;
        let address = instance.alloc(layout.bytes())?;
        layout.write(instance.memory(), address)?;
        let result = instance.run(address, layout.count())?;
        abi::read_result(instance.memory(), result, &settings.signature.outputs, wanted)
    }

    fn is_on_cpu(&self) -> bool {
        true
    }
}

/// Ends a run before its next slice of fuel.
#[derive(Default)]
struct StopFlag(AtomicBool);

impl StopFlag {
    fn check(&self) -> Result<(), RunError> {
        if self.0.load(Ordering::Acquire) { Err(RunError::Stopped) } else { Ok(()) }
    }
}

impl Stopper for StopFlag {
    fn stop(&self) {
        self.0.store(true, Ordering::Release);
    }

    fn reset(&self) {
        self.0.store(false, Ordering::Release);
    }
}
