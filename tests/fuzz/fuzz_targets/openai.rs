//! See [`lineside_fuzz::openai`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| lineside_fuzz::openai(bytes));
