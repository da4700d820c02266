//! The fuzz target of a node, on stable: see `tests/fuzz/src/stable.rs`.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

#[expect(unreachable_pub, reason = "the fuzzer has it as a library")]
#[path = "../../tests/fuzz/src/node.rs"]
mod node;
#[expect(dead_code, reason = "these seeds are models")]
#[path = "../../tests/fuzz/src/stable.rs"]
mod stable;

use lineside_node::fuzzing::{bmp, gguf, model, pipeline, table};

/// Neighbours that the target tries: a second or two in an unoptimised build.
const NEIGHBOURS: usize = 5_000;

#[test]
fn every_seed_and_its_neighbours_pass_the_model_target() {
    stable::try_all("model", NEIGHBOURS, node::model);
}

#[test]
fn every_seed_and_its_neighbours_pass_the_gguf_target() {
    stable::try_all("gguf", NEIGHBOURS, node::gguf);
}

#[test]
fn every_seed_and_its_neighbours_pass_the_table_target() {
    stable::try_all("table", NEIGHBOURS, node::table);
    for (name, bytes) in stable::seeds("table") {
        assert_eq!(table(&bytes), !name.starts_with("refused-"), "{name}");
    }
}

#[test]
fn every_seed_and_its_neighbours_pass_the_bmp_target() {
    stable::try_all("bmp", NEIGHBOURS, node::bmp);
    for (name, bytes) in stable::seeds("bmp") {
        assert_eq!(bmp(&bytes), !name.starts_with("general-"), "{name}");
    }
}

#[test]
fn every_seed_and_its_neighbours_pass_the_pipeline_target() {
    stable::try_all("pipeline", NEIGHBOURS, node::pipeline);
    for (name, bytes) in stable::seeds("pipeline") {
        assert_eq!(pipeline(&bytes), !name.starts_with("refused-"), "{name}");
    }
}

#[test]
fn seeds_are_models_but_for_those_that_say_what_is_wrong_with_them() {
    for (name, bytes) in stable::seeds("model") {
        assert_eq!(model(&bytes), !name.starts_with("refused-"), "{name}");
    }
    for (name, bytes) in stable::seeds("gguf") {
        assert_eq!(gguf(&bytes), !name.starts_with("refused-"), "{name}");
    }
}

#[test]
fn every_seed_and_its_neighbours_pass_the_tool_calls_target() {
    stable::try_all("tool_calls", NEIGHBOURS / 10, node::tool_calls);
}
