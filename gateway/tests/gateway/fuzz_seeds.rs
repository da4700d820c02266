//! The fuzz targets of the gateway, on stable: see `tests/fuzz/src/stable.rs`.

#[expect(unreachable_pub, reason = "the fuzzer has it as a library")]
#[path = "../../../tests/fuzz/src/gateway.rs"]
mod gateway;
#[expect(dead_code, reason = "these seeds are written by hand")]
#[path = "../../../tests/fuzz/src/stable.rs"]
mod stable;

/// The number of mutated seeds per target: a second or two in an unoptimised build.
const NEIGHBOURS: usize = 20_000;

#[test]
fn every_seed_and_its_neighbours_pass_the_jsonrpc_target() {
    stable::try_all("jsonrpc", NEIGHBOURS, gateway::jsonrpc);
}

#[test]
fn every_seed_and_its_neighbours_pass_the_oip_target() {
    stable::try_all("oip", NEIGHBOURS, gateway::oip);
}

#[test]
fn every_seed_and_its_neighbours_pass_the_responses_parser() {
    stable::try_all("openai", NEIGHBOURS, gateway::responses);
}

#[test]
fn every_seed_and_its_neighbours_pass_the_ollama_parser() {
    stable::try_all("openai", NEIGHBOURS, gateway::ollama);
}

#[test]
fn every_seed_and_its_neighbours_pass_the_completions_parser() {
    stable::try_all("openai", NEIGHBOURS, gateway::completions);
}

#[test]
fn every_seed_and_its_neighbours_pass_the_checks_before_an_upstream() {
    stable::try_all("openai", NEIGHBOURS, gateway::egress);
    stable::try_all("bmp", NEIGHBOURS, gateway::egress);
}

#[test]
fn every_seed_and_its_neighbours_pass_the_batch_file_parser() {
    stable::try_all("openai", NEIGHBOURS, gateway::batch_file);
}
