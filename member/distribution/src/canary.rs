//! The lines that `models push --canary` adds to a version's `model.toml`. Pure.
//!
//! Nodes of every release read the key `rollout` there. The lines are marked, so that no later version inherits them.

use std::ops::Range;

/// The suffix that marks the added line.
const ADDED_SUFFIX: &str = " # set by --canary, for this version only\n";

/// The prefix that comments out each line of the overridden `rollout`.
const OVERRIDDEN_PREFIX: &str = "# overridden by --canary: ";

/// Returns `settings` with a rollout that starts at `percent`. `own` is the byte range of their existing `rollout`.
#[must_use]
pub fn with_canary(settings: &str, own: Range<usize>, percent: u8) -> String {
    let last_step = if percent < 100 { ", 100%" } else { "" };
    let (mut text, mut at) = (format!("rollout = \"{percent}%{last_step}\"{ADDED_SUFFIX}"), 0);
    for line in settings.split_inclusive('\n') {
        let is_own = at < own.end && own.start < at + line.len();
        text.extend([if is_own { OVERRIDDEN_PREFIX } else { "" }, line]);
        at += line.len();
    }
    text
}

/// Undoes [`with_canary`]. Returns `None` if `settings` do not come from it.
#[must_use]
pub fn without_canary(settings: &str) -> Option<String> {
    let mut lines = settings.split_inclusive('\n');
    lines
        .next()?
        .ends_with(ADDED_SUFFIX)
        .then(|| lines.map(|line| line.trim_prefix(OVERRIDDEN_PREFIX)).collect())
}
