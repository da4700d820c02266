//! The memory of a WebAssembly module that has returned its result.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    _ = lineside_node_wasm::fuzz_result(bytes);
});
