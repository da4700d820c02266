//! Warns of the clients that have used most or all of a quota.

use lineside_diagnosis::capacity;
use lineside_gateway::{Shared, quota::end_of_period, usage};
use lineside_wire::Diagnostic;

/// The most warnings of one gateway, since they are gossiped with its state.
const WARNINGS_MAX: usize = 8;

/// Returns the warnings, first those of quotas that are used up.
pub(super) fn warnings(gateway: &Shared) -> Vec<Diagnostic> {
    let mut quotas = usage::quotas(&gateway.auth);
    quotas.sort_by_key(|(.., it)| it.everywhere < it.quota.amount);
    let warnings = quotas.iter().filter_map(|(_, name, it)| {
        capacity::quota(name, it.quota, it.everywhere, end_of_period(gateway.now_ms(), it.returns_in))
    });
    warnings.take(WARNINGS_MAX).collect()
}
