//! See [`lineside_fuzz::prediction`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| lineside_fuzz::prediction(bytes));
