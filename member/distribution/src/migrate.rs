//! Reads what earlier releases stored about models. Pure.
//!
//! Up to 0.2.0, a removal named one content and was ordered by time. Such removals stay in force until they expire, or
//! until the desired state restores their version.

use lineside_wire::{DesiredVersion, ModelRemoval, VersionState};

use crate::{DesiredState, KnownModels, desired::FIRST_COUNTER};

/// Up to 0.7.0, this label ends the `place` of each replica of a pipeline or a WebAssembly model.
const FORMAT_LABEL: &str = "lineside:formats=2";

/// Returns the part of a replica's `place` that its settings name.
pub(crate) fn stated_place(place: &str) -> &str {
    place.trim_end_matches(FORMAT_LABEL).trim_end_matches(',')
}

/// Whether a command has put a content back into service after its removal.
pub(crate) fn is_restored(entry: &DesiredVersion, removal: &ModelRemoval) -> bool {
    entry.state == VersionState::Active
        && entry.manifest == Some(removal.manifest)
        && FIRST_COUNTER < entry.revision.counter
        && removal.at_ms < entry.at_ms
}

/// Ends the removals whose versions a command has restored.
pub(crate) fn end_removals(desired: &DesiredState, known: &mut KnownModels, now_ms: u64) {
    let ended = Vec::from_iter(known.removals.iter().filter(|it| !it.restored).filter_map(|removal| {
        let entry = desired.entry(&removal.name, removal.version).filter(|it| is_restored(it, removal))?;
        Some(ModelRemoval { at_ms: entry.at_ms, restored: true, ..removal.clone() })
    }));
    known.merge(ended.iter(), now_ms);
}
