//! Test fixtures: nodes as candidates and as rows of the member list.

use lineside_wire::{LoadReport, MemberRow, ModelInfo, ModelName, ModelState, ModelVersion, Standing};

pub(crate) use lineside_wire::testing::node_id as id;

use crate::{Candidate, Served, Serves};

pub(crate) fn add() -> ModelName {
    "add".parse().unwrap()
}

/// A node that serves [`add`] and has nothing to do.
pub(crate) fn node(name: &str, slots: u32) -> Candidate {
    Candidate {
        node: id(name),
        name: name.into(),
        address: ([127, 0, 0, 1], 7443).into(),
        standing: Standing::Alive,
        draining: false,
        weight: 100,
        epoch: 1,
        slots,
        load: Some(LoadReport { running: 0, queued: 0, slots, limit: 0, call_us: 0 }),
        serves: Serves::Models(vec![Served {
            name: add(),
            version: ModelVersion(1),
            state: ModelState::Ready,
            on_demand: false,
            is_withdrawn: false,
            default: Some(ModelVersion(1)),
        }]),
    }
}

/// A node in the member list.
pub(crate) fn row_of(name: &str, state: Standing, models: Vec<ModelInfo>) -> MemberRow {
    MemberRow { state: state.to_string(), ..lineside_wire::testing::row(name, models) }
}
