//! Stations with real sockets on loopback. The camera, the model and the PLC are the test's own.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod calls;
mod harness;
mod modbus_client;
mod modbus_server;
mod one_writer;
#[expect(dead_code, reason = "the seeds are never written anew")]
#[path = "../../../tests/fuzz/src/stable.rs"]
mod stable;
mod standby;
#[expect(unreachable_pub, reason = "the fuzzer's crate exports them")]
#[path = "../../../tests/fuzz/src/station.rs"]
mod targets;

#[test]
fn fuzz_targets_pass_their_seeds_and_the_neighbours() {
    stable::try_all("modbus", 3_000, targets::modbus);
    stable::try_all("plc", 3_000, targets::plc);
    stable::try_all("camera", 3_000, targets::camera);
}
