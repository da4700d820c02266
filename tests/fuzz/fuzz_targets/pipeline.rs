//! See [`lineside_fuzz::pipeline`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| lineside_fuzz::pipeline(bytes));
