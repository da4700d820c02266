//! See [`lineside_fuzz::camera`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| lineside_fuzz::camera(bytes));
