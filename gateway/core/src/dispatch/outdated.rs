//! Keeps a generation away from nodes of older releases, which would ignore one of its options. Pure.

use lineside_wire::{Fault, MemberRow, ModelInfo, ModelName, ModelState, NodeId, Standing, TEXT_REVISION};

use crate::errors::invalid;

/// Returns the nodes that serve `model` and do not know `option`.
///
/// # Errors
/// No other node serves it.
pub(super) fn outdated_nodes(
    rows: &[MemberRow],
    model: &ModelName,
    option: &str,
) -> Result<Vec<NodeId>, Fault> {
    let revision = |row: &MemberRow| {
        let is_served = |known: &&ModelInfo| known.name == *model && known.state == ModelState::Ready;
        let served = row.member.as_ref()?.models.iter().filter(is_served);
        served.filter_map(|known| known.engine.as_ref()?.text).map(|text| text.revision).max()
    };
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let replicas = present.filter_map(|row| Some((row, revision(row)?)));
    let (outdated, current): (Vec<_>, Vec<_>) = replicas.partition(|(_, revision)| *revision < TEXT_REVISION);
    match outdated.first() {
        Some((row, _)) if current.is_empty() => Err(invalid(format!(
            "{option} is not supported by the nodes that serve {model}, because they run an older release: upgrade \
             {}, or leave it out",
            row.name
        ))),
        _ => Ok(outdated.iter().map(|(row, _)| row.node).collect()),
    }
}
