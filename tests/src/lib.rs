//! The harness for the cluster tests in `tests/tests/stories`, which run real processes.
//!
//! ```text
//!   TestCluster ── a CA, a model repository, and the members that a test starts
//!     ├─ Member    one process of the `lineside` binary: killed, stopped, paused, restarted
//!     ├─ Http      a plain HTTP client of a gateway
//!     ├─ Outsider  a peer with its own identity, which sends messages that no member would
//!     ├─ Load      a load generator over HTTP and QUIC, with a tally of the results and a ledger of every call
//!     └─ Relay     seeded link faults before a member: loss, delay, duplication, corruption, a small MTU, one-way links
//! ```
//!
//! Everything runs on 127.0.0.1, on reserved ports, in a directory that is removed with the cluster. A test waits for a
//! state with [`eventually`], never for a duration. A failing test prints the logs of its members.
//!
//! The binary under test is in the test's own target directory, where `cargo test --workspace` has just built it. If it
//! is missing or older than its sources, it is built once.

mod add;
mod binary;
mod clock;
mod gossip;
mod library;
mod load;
mod mdns;
mod member;
mod outsider;
mod plan;
mod released;
mod service;
mod slot;
mod test_cluster;
mod timeouts;

pub use add::{Addends, SumResponse, add_by_http, add_by_quic};
pub use binary::lineside;
pub use clock::SkewedClock;
pub use gossip::{GossipIdentity, GossipPacket, GossipState};
pub use library::library;
pub use lineside_lab::reserved_address;
pub use lineside_lab::{Http, HttpAnswer};
pub use lineside_testing::{PATIENCE, eventually};
pub use load::{Load, Tally};
pub use mdns::MdnsRecord;
pub use member::{CommandOutput, Member};
pub use outsider::Outsider;
pub use plan::Plan;
pub use released::released_binary;
pub use slot::Slot;
pub use test_cluster::TestCluster;
pub use timeouts::{patient_environment, within};
