//! The fuzz target for predictions, on stable: see `tests/fuzz/src/stable.rs`.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

#[expect(unreachable_pub, reason = "the fuzzer has it as a library")]
#[path = "../../../tests/fuzz/src/prediction.rs"]
mod prediction;
#[expect(dead_code, reason = "these seeds are a node's responses")]
#[path = "../../../tests/fuzz/src/stable.rs"]
mod stable;

#[test]
fn every_seed_and_its_neighbours_pass_the_prediction_target() {
    stable::try_all("prediction", 5_000, prediction::prediction);
}
