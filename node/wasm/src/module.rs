//! Validates and compiles a module.

use lineside_node_repository::{LoadError, clipped};
use wasmi::{CompilationMode, Config, EnforcedLimits, Engine, Module};

/// Deepest nesting of calls. The frames are on the heap, not on the thread's stack.
pub(crate) const CALL_DEPTH_MAX: usize = 4096;

/// Locals and operands of all frames together, also on the heap.
const VALUE_STACK_BYTES_MAX: usize = 1 << 20;

/// Imports that an error names, and the characters of each name or reason: they come from the file.
const IMPORTS_NAMED_MAX: usize = 5;
const QUOTED_CHARS_MAX: usize = 200;

pub(crate) fn compile(bytes: &[u8]) -> Result<Module, LoadError> {
    if !bytes.starts_with(b"\0asm") {
        return Err(LoadError::Runtime(
            "the file is not a WebAssembly module in the binary format: compile it, or copy it again"
                .to_owned(),
        ));
    }
    // An engine frees code only when it is dropped, so each module has its own.
    let module = Module::new(&Engine::new(&config()), bytes).map_err(|error| {
        LoadError::Runtime(format!(
            "the WebAssembly module is rejected: {}; build a binary core module for wasm32, without SIMD, \
                 threads or exceptions",
            clipped(&error.to_string(), QUOTED_CHARS_MAX)
        ))
    })?;
    let name = |text: &str| clipped(text, QUOTED_CHARS_MAX).escape_debug().to_string();
    let imports: Vec<String> = (module.imports().take(IMPORTS_NAMED_MAX))
        .map(|import| format!("{}.{}", name(import.module()), name(import.name())))
        .collect();
    if imports.is_empty() {
        return Ok(module);
    }
    Err(LoadError::Runtime(format!(
        "the module imports {}, but no import is provided, so no WASI either: build it for a freestanding target, \
         as docs/guides/webassembly.md shows",
        imports.join(", ")
    )))
}

fn config() -> Config {
    let mut config = Config::default();
    config
        .consume_fuel(true)
        // Lazy translation would report some errors only in a request, and charge that request's fuel.
        .compilation_mode(CompilationMode::Eager)
        // Without these, a small file can take far more than linear time and memory to compile.
        .enforced_limits(EnforcedLimits::strict())
        .ignore_custom_sections(true)
        .set_max_recursion_depth(CALL_DEPTH_MAX)
        .set_max_stack_height(VALUE_STACK_BYTES_MAX);
    config
}
