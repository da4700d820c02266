//! The fuzz target of tensor responses and predictions, on stable: see `tests/fuzz/src/stable.rs`.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

#[expect(dead_code, reason = "these seeds are written by hand")]
#[path = "../../../tests/fuzz/src/stable.rs"]
mod stable;

#[test]
fn every_seed_and_its_neighbours_pass_the_upstream_target() {
    stable::try_all("upstream", 20_000, lineside_gateway_upstream::fuzz_response);
}
