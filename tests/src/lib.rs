//! Whole clusters of real processes, for the stories in `tests/stories`.
//!
//! ```text
//!   TestCluster ── an authority, a model repository, and the members that a story starts
//!     ├─ Member    one process of the `lineside` binary: killed, stopped, paused, restarted
//!     ├─ Http      asks a gateway as any HTTP client does
//!     ├─ Outsider  dials members with an identity of its own, and sends what no member would
//!     ├─ Load      callers over HTTP and QUIC that keep asking, a tally of what they got, and a ledger of every call
//!     └─ weather   a seeded relay before a member: packets are lost, late, doubled, damaged, too long, one way only
//! ```
//!
//! Everything happens on 127.0.0.1, on reserved ports, in a directory that goes with the floor. A story
//! waits for a state with [`eventually`], never for a time. When one fails, the logs of its members are printed.
//!
//! The binary that is tested is the one beside the test: `cargo test --workspace` has just built it. Where it is
//! missing or older than its sources, it is built once.

mod add;
mod binary;
mod clock;
mod library;
mod load;
mod member;
mod outsider;
mod packet;
mod plan;
mod record;
mod released;
mod service;
mod slot;
mod test_cluster;
mod timeouts;

pub use add::{Added, Addends, add_by_http, add_by_quic};
pub use binary::lineside;
pub use clock::WrongClock;
pub use library::library;
pub use lineside_lab::reserved_address;
pub use lineside_lab::{Http, HttpAnswer};
pub use lineside_testing::{PATIENCE, eventually};
pub use load::{Load, Tally};
pub use member::{Ended, Member};
pub use outsider::Outsider;
pub use packet::{Life, Packet, Standing};
pub use plan::Plan;
pub use record::Record;
pub use released::Release;
pub use slot::Slot;
pub use test_cluster::TestCluster;
pub use timeouts::{patient_environment, within};
