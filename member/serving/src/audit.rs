//! Names the author of a change that came over QUIC.

use lineside_mesh::Incoming;

/// The caller, as the audit log names it.
pub(crate) fn author(call: &Incoming) -> String {
    format!("{} {} ({})", call.peer.role, call.peer.name, call.peer.node)
}
