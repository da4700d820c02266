//! See [`lineside_fuzz::tool_calls`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| lineside_fuzz::tool_calls(bytes));
