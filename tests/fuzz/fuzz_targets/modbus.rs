//! See [`lineside_fuzz::modbus`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| lineside_fuzz::modbus(bytes));
