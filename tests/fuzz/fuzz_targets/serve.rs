//! See [`lineside_fuzz::serve`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| lineside_fuzz::serve(bytes));
