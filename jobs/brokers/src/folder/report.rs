//! Shows in the status which files of a folder get no result, and why.

use std::{ffi::OsString, io, path::Path};

use lineside_wire::display::printable;

use super::{
    files::{DEPTH_MAX, ENTRIES_MAX, Listing},
    watch::StuckFiles,
};
use crate::{BrokerConfig, health::Health};

/// The maximum number of file names in one message.
const NAMES_MAX: usize = 3;

/// Reports a scan's findings, and clears those that no longer apply.
pub(super) fn scan(health: &Health, config: &BrokerConfig, listing: &Listing, stuck: &StuckFiles) {
    let advice = if config.recursive {
        format!("They are unreadable, more than {DEPTH_MAX} levels deep, or named done or failed")
    } else {
        "Set recursive = true to include them".to_owned()
    };
    health.warn("subfolders", message("subfolders are skipped", &listing.subfolders, &advice));
    health.warn(
        "special",
        message("links and special files are skipped", &listing.special, "Copy files instead"),
    );
    health.warn(
        "empty",
        message("empty files are skipped", &stuck.empty, "Check their writer, or delete them"),
    );
    let advice = "They change before they have a result: write less often, or use a new name for each";
    health.warn("unsettled", message("files never settle", &stuck.unsettled, advice));
    health.problem("failing", message("files cannot be processed", &stuck.failing, "They are retried"));
    let full = || {
        format!(
            "the folder is full: it has more than {ENTRIES_MAX} entries, and the rest are not processed. Move \
             finished files elsewhere, or set finished = \"move\""
        )
    };
    health.problem("entries", listing.is_truncated.then(full));
}

/// Reports whether the folder's disk is full. `is_rejected` says that a write has just failed for that reason.
pub(super) fn disk(health: &Health, directory: &Path, is_rejected: bool) {
    // Some file systems report no sizes, or no inodes.
    let is_full = is_rejected
        || rustix::fs::statvfs(directory).is_ok_and(|disk| {
            (disk.f_blocks > 0 && disk.f_bavail == 0) || (disk.f_files > 0 && disk.f_favail == 0)
        });
    let full = || {
        format!("the disk of {} is full, so no result can be written: free some space", directory.display())
    };
    health.problem("disk", is_full.then(full));
}

/// Sets or clears the warning that inotify has failed.
pub(super) fn events(health: &Health, error: Option<&io::Error>) {
    let message = |error| {
        format!(
            "changes are noticed late, because inotify failed: {error}. Raise fs.inotify.max_user_instances and \
             fs.inotify.max_user_watches with sysctl"
        )
    };
    health.warn("events", error.map(message));
}

fn message(what: &str, names: &[OsString], advice: &str) -> Option<String> {
    if names.is_empty() {
        return None;
    }
    // The same names give the same message, in whatever order they were found.
    let mut first: Vec<_> = names.iter().collect();
    if first.len() > NAMES_MAX {
        first.select_nth_unstable(NAMES_MAX);
        first.truncate(NAMES_MAX);
    }
    first.sort_unstable();
    // A name may contain a terminal's control characters.
    let shown: Vec<_> = first.iter().map(|name| printable(&name.to_string_lossy())).collect();
    let more = match names.len() - shown.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!("{what}: {}{more}. {advice}", shown.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_files_are_warnings_and_a_full_folder_is_a_problem_until_they_are_gone() {
        let (health, config) = (Health::default(), BrokerConfig::default());
        health.set_connected();
        let stuck = StuckFiles {
            empty: ["e", "d", "c", "b", "a\n"].map(OsString::from).into(),
            ..StuckFiles::default()
        };
        scan(&health, &config, &Listing { is_truncated: true, ..Listing::default() }, &stuck);
        let status = health.status(&config);
        assert!(
            status.warnings[0].starts_with("empty files are skipped: a?, b, c and 2 more. "),
            "{status:?}"
        );
        assert!(status.problem.unwrap().starts_with("the folder is full"));
        scan(&health, &config, &Listing::default(), &StuckFiles::default());
        let status = health.status(&config);
        assert_eq!((status.problem, status.warnings), (None, Vec::new()));
        disk(&health, Path::new("/srv/camera"), true);
        assert!(health.status(&config).problem.unwrap().contains("/srv/camera is full"));
    }
}
