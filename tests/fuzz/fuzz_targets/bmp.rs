//! See [`lineside_fuzz::bmp`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| lineside_fuzz::bmp(bytes));
