//! The fuzz target of the mesh, on stable: see `tests/fuzz/src/stable.rs`.

#[expect(unreachable_pub, reason = "the fuzzer has it as a library")]
#[path = "../../tests/fuzz/src/mesh.rs"]
mod mesh;
#[expect(dead_code, reason = "the tests of the wire write the seeds")]
#[path = "../../tests/fuzz/src/stable.rs"]
mod stable;

/// Neighbours that the target tries: a second or two in an unoptimised build.
const NEIGHBOURS: usize = 20_000;

#[test]
fn every_frame_that_members_send_and_its_neighbours_are_served() {
    stable::try_all("frame", NEIGHBOURS, mesh::serve);
}
