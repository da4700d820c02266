//! The fuzz targets of the wire, on stable: see `tests/fuzz/src/stable.rs`.

use std::collections::BTreeMap;

use lineside_wire::FRAME_HEAD_BYTES;

use crate::samples;

#[path = "../../../tests/fuzz/src/stable.rs"]
mod stable;
#[expect(unreachable_pub, reason = "the fuzzer has it as a library")]
#[path = "../../../tests/fuzz/src/wire.rs"]
mod wire;

/// The number of mutated seeds that each target tries: a second or two in an unoptimised build.
const NEIGHBOURS: usize = 20_000;

#[test]
fn every_seed_and_its_neighbours_pass_the_frame_target() {
    stable::try_all("frame", NEIGHBOURS, wire::frame);
}

#[test]
fn every_seed_and_its_neighbours_pass_the_message_target() {
    stable::try_all("message", NEIGHBOURS, wire::message);
}

#[test]
fn the_seeds_are_the_frames_that_members_send() {
    for target in ["frame", "message"] {
        let expected = expected(target);
        stable::write_if_wished(target, &expected);
        let stored = stable::seeds(target);
        for (name, bytes) in expected {
            assert_eq!(
                stored.get(&name),
                Some(&bytes),
                "tests/fuzz/seeds/{target}/{name} is not the sample; {}=1 writes it anew",
                stable::WRITE
            );
        }
    }
}

/// The samples in the form that a target reads.
fn expected(target: &str) -> BTreeMap<String, Vec<u8>> {
    let all = [samples::examples(), samples::broken(), samples::further()].concat();
    let seed = |(name, frame): (&str, Vec<u8>)| {
        let seed = if target == "frame" { Some(frame) } else { as_message(&frame) };
        seed.map(|seed| (name.to_owned(), seed))
    };
    all.into_iter().filter_map(seed).collect()
}

/// Returns a frame's length-prefixed document and its payload; `None` if the announced length exceeds a `u16`.
fn as_message(frame: &[u8]) -> Option<Vec<u8>> {
    let (head, rest) = frame.split_at(FRAME_HEAD_BYTES);
    let length = u16::try_from(u32::from_le_bytes(head[4..8].try_into().unwrap())).ok()?;
    Some([&length.to_le_bytes()[..], rest].concat())
}
