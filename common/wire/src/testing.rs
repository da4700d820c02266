//! Member and model fixtures for the tests of all crates. A test overrides the fields that matter to it.

use crate::{
    ClusterId, Datatype, LoadReport, MemberRow, MemberState, MembersResult, ModelInfo, ModelState,
    ModelVersion, NodeId, Role, Standing, TensorSpec,
};

/// Derives a member's id from the first bytes of its name.
#[must_use]
pub fn node_id(name: &str) -> NodeId {
    let mut bytes = [0; 16];
    for (byte, name_byte) in bytes.iter_mut().zip(name.bytes()) {
        *byte = name_byte;
    }
    NodeId::from_bytes(bytes)
}

/// A model that adds two vectors, in this state.
///
/// # Panics
/// `name` is not a valid model name.
#[must_use]
pub fn model(name: &str, state: ModelState) -> ModelInfo {
    let spec =
        |name: &str| TensorSpec { name: name.to_owned(), datatype: Datatype::Fp32, shape: vec![-1, 2] };
    ModelInfo {
        name: name.parse().expect("a model name"),
        version: ModelVersion(1),
        state,
        reason: (state == ModelState::Unavailable).then(|| "it is no ONNX model".to_owned()),
        inputs: vec![spec("a"), spec("b")],
        outputs: vec![spec("sum")],
        slots: 2,
        tasks: Vec::new(),
        engine: None,
    }
}

/// A node with these models and some load.
#[must_use]
pub fn member(name: &str, models: Vec<ModelInfo>) -> MemberState {
    MemberState {
        name: name.to_owned(),
        software: "0.7.0".to_owned(),
        epoch: 1,
        revision: 1,
        load: LoadReport { running: 1, queued: 2, slots: 4, limit: 0, call_us: 0 },
        models,
        certificate_generation: 1,
        ..MemberState::new(node_id(name), Role::Node, ([10, 0, 0, 7], 7443).into())
    }
}

/// The row of a [`member`] that is alive.
#[must_use]
pub fn row(name: &str, models: Vec<ModelInfo>) -> MemberRow {
    row_of(member(name, models))
}

/// The row of a live member with this state.
#[must_use]
pub fn row_of(member: MemberState) -> MemberRow {
    let mut row = MemberRow {
        name: member.name.clone(),
        role: Some(member.role),
        seen_ms_ago: 12,
        ..MemberRow::new(member.node, member.address, Standing::Alive)
    };
    row.member = Some(member);
    row
}

/// A member list, as returned by the first of `members`.
///
/// # Panics
/// `members` is empty.
#[must_use]
pub fn list(members: Vec<MemberRow>) -> MembersResult {
    let cluster = ClusterId::from_bytes([1; 16]);
    MembersResult { cluster, answered_by: members[0].node, members }
}
