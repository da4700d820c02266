//! The fuzz targets of tensor responses and predictions, on stable: see `tests/fuzz/src/stable.rs`.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

#[expect(unreachable_pub, reason = "the fuzzer has it as a library")]
#[path = "../../../tests/fuzz/src/prediction.rs"]
mod prediction;
#[expect(dead_code, reason = "no test writes these seeds")]
#[path = "../../../tests/fuzz/src/stable.rs"]
mod stable;

#[test]
fn every_seed_and_its_neighbours_pass_the_upstream_target() {
    stable::try_all("upstream", 20_000, lineside_gateway_upstream::fuzz_response);
}

#[test]
fn every_seed_and_its_neighbours_pass_the_prediction_target() {
    stable::try_all("prediction", 5_000, prediction::prediction);
}
