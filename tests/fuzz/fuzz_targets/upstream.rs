//! See [`lineside_gateway_upstream::fuzz_response`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| lineside_gateway_upstream::fuzz_response(bytes));
