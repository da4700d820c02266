//! See [`lineside_fuzz::plc`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| lineside_fuzz::plc(bytes));
