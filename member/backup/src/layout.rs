//! What a backup does with each path of the data directory. Pure.

use std::path::{Component, Path, PathBuf};

/// In a backup, the member's own settings file. No data directory has this path.
pub const OWN_SETTINGS: &str = "own-settings.toml";

/// In the data directory: what a restore brought from elsewhere on the lost machine.
pub const RESTORED_DIRECTORY: &str = "restored";

pub(crate) const MODELS: &str = "models";

/// In a backup, `DATA/models` of a member whose repository is elsewhere.
pub(crate) const UNUSED_MODELS: &str = "restored/unused-models";

/// In a restored data directory: what is left of the models and stores that have lost a file.
pub(crate) const LEFTOVERS: &str = "restored/incomplete";

pub(crate) const RECORDS: &str = "records/records.db";
pub(crate) const IMAGES: &str = "records/images";
pub(crate) const JOBS: &str = "jobs/jobs.db";
pub(crate) const PAYLOADS: &str = "jobs/payloads";

/// What a member cannot safely run without, and the large files among that. Both as in [`RULES`].
const VITAL: [&str; 10] = [
    "ca/",
    "identity/",
    "settings.*",
    OWN_SETTINGS,
    "secrets/",
    "restored/",
    "state/",
    "copies/*.json",
    "records/owners.json",
    "jobs/webhook.key",
];
const NOT_VITAL: [&str; 3] = ["*/audit.jsonl*", "restored/*models/", "restored/incomplete/"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// Copied again until none of these files changes, so that they are all of one moment.
    Together,
    /// Copied as it is found: it stands alone, and may change all the time.
    Alone,
    /// A database, or the files that its rows name. They are copied around a snapshot.
    Database,
    /// Not copied: the member creates it again, or does without.
    Recreatable,
}

/// The first match counts. `*` stands for any text within a name, and a final `/` includes all below.
const RULES: &[(&str, Rule)] = &[
    // Where a directory is a file system of its own.
    ("lost+found/", Rule::Recreatable),
    ("*/lost+found/", Rule::Recreatable),
    ("ca/lock", Rule::Recreatable),
    ("ca/audit.jsonl*", Rule::Alone),
    ("ca/", Rule::Together),
    ("identity/", Rule::Together),
    ("settings.toml", Rule::Together),
    ("settings.toml.before", Rule::Together),
    ("settings.toml.old", Rule::Together),
    ("settings.toml.trial", Rule::Together),
    ("settings.guard.toml", Rule::Together),
    ("settings.restored.toml", Rule::Together),
    ("settings.revisions.json", Rule::Together),
    (OWN_SETTINGS, Rule::Together),
    ("secrets/", Rule::Together),
    ("restored/", Rule::Together),
    ("models/", Rule::Together),
    ("copies/*.part/", Rule::Recreatable),
    ("copies/", Rule::Together),
    ("teaching/work/", Rule::Recreatable),
    ("teaching/", Rule::Together),
    ("commissioning/*/work/", Rule::Recreatable),
    ("commissioning/*/running", Rule::Recreatable),
    ("commissioning/", Rule::Alone),
    ("records", Rule::Alone),
    ("records/owners.json", Rule::Alone),
    ("records/records.db*", Rule::Database),
    ("records/images/", Rule::Database),
    ("records/snapshot/", Rule::Recreatable),
    ("jobs", Rule::Alone),
    ("jobs/clock", Rule::Alone),
    ("jobs/webhook.key", Rule::Alone),
    ("jobs/jobs.db*", Rule::Database),
    ("jobs/payloads/", Rule::Database),
    ("jobs/snapshot/", Rule::Recreatable),
    // Replicas of the jobs that the gateways have in their own stores.
    ("jobs/engine/", Rule::Recreatable),
    ("state", Rule::Alone),
    ("state/applied.json", Rule::Alone),
    ("state/audit.jsonl*", Rule::Alone),
    ("state/clock", Rule::Alone),
    // Its absence would switch model sharing on.
    ("state/epoch", Rule::Alone),
    ("state/gateway.json", Rule::Alone),
    ("state/joined", Rule::Alone),
    ("state/legacy-models", Rule::Alone),
    ("state/members", Rule::Alone),
    ("state/quality.json", Rule::Alone),
    // An old copy forgets less than none.
    ("state/quotas-day", Rule::Alone),
    ("state/quotas-month", Rule::Alone),
    ("state/record-gateways.json", Rule::Alone),
    ("state/rollouts.json", Rule::Alone),
    ("state/served.json", Rule::Alone),
    ("usage/", Rule::Alone),
    ("access.jsonl*", Rule::Recreatable),
    // Other ports are taken on another machine.
    ("settings.ports.toml", Rule::Recreatable),
    ("state/member-models", Rule::Recreatable),
    ("state/addresses.json", Rule::Recreatable),
    ("state/backup.json", Rule::Recreatable),
    // An old copy would bring spent budget back.
    ("state/budgets", Rule::Recreatable),
    ("state/cordoned", Rule::Recreatable),
    // A restored member has to hear from the other one, or from a person.
    ("state/pairs.json", Rule::Recreatable),
    ("state/original.json", Rule::Recreatable),
    ("state/runs", Rule::Recreatable),
    ("state/*.damaged", Rule::Recreatable),
    ("cache/", Rule::Recreatable),
    ("log/", Rule::Recreatable),
    ("request/", Rule::Recreatable),
    ("run/", Rule::Recreatable),
    ("web/", Rule::Recreatable),
];

/// The rule for a path relative to the data directory; `None` for one that Lineside does not create.
pub(crate) fn rule(path: &Path) -> Option<Rule> {
    let path = path.to_string_lossy();
    if is_unfinished(&path) {
        return Some(Rule::Recreatable);
    }
    RULES.iter().find(|(pattern, _)| matches(pattern, &path)).map(|(_, rule)| *rule)
}

/// Whether a path is written anew and twice in each backup, and restored only together with all others like it.
pub(crate) fn is_vital(path: &Path) -> bool {
    let path = path.to_string_lossy();
    let fits = |pattern: &&str| matches(pattern, &path);
    VITAL.iter().any(fits) && !NOT_VITAL.iter().any(fits)
}

/// Whether `entry`, which is directly below a top directory, must not be used without the file `lost`.
pub(crate) fn depends_on(entry: &Path, lost: &Path) -> bool {
    // Without its settings a model gives other results, and without its newest version an older one would serve.
    let model = |path: &Path| {
        let (top, name) = (path.iter().next()?.to_str()?, path.iter().nth(1)?.to_str()?);
        [MODELS, "copies"].contains(&top).then(|| name.split('.').next().map(str::to_owned))?
    };
    // A new database would give their names to other rows.
    let is_of_database =
        [(RECORDS, IMAGES), (JOBS, PAYLOADS)].map(|(db, files)| (Path::new(db), Path::new(files)));
    is_of_database.contains(&(lost, entry))
        || model(lost).is_some() && model(lost) == model(entry) && !is_vital(entry)
}

/// Where a backup, and a restored data directory, has the file with this absolute path.
#[must_use]
pub fn copy_of(file: &Path) -> PathBuf {
    let names = file.components().filter(|part| matches!(part, Component::Normal(_)));
    Path::new(RESTORED_DIRECTORY).join(names.collect::<PathBuf>())
}

/// Whether a path from a backup stays below the directory that it is restored to.
pub(crate) fn is_inside(path: &Path) -> bool {
    path.file_name().is_some() && path.components().all(|part| matches!(part, Component::Normal(_)))
}

fn matches(pattern: &str, path: &str) -> bool {
    let mut names = path.split('/');
    let fits = |part: &str, name: &str| match part.split_once('*') {
        Some((start, end)) => name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => part == name,
    };
    pattern.split_terminator('/').all(|part| names.next().is_some_and(|name| fits(part, name)))
        && (pattern.ends_with('/') || names.next().is_none())
}

/// Whether it is the temporary file of an atomic write.
fn is_unfinished(path: &str) -> bool {
    let mark = path.strip_suffix(".tmp").and_then(|rest| rest.rsplit_once('.'));
    mark.is_some_and(|(_, mark)| mark.len() == 16 && mark.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_new_path_has_no_rule_until_it_is_listed() {
        for (path, expected) in [
            ("ca/ca-g2.key", Some(Rule::Together)),
            ("ca/registry.json.0123456789abcdef.tmp", Some(Rule::Recreatable)),
            ("models/weld/notes.tmp", Some(Rule::Together)),
            ("copies/weld.3.0123456789ab.part/weld", Some(Rule::Recreatable)),
            ("records/records.db-wal", Some(Rule::Database)),
            ("commissioning/cell@2/work/caps", Some(Rule::Recreatable)),
            ("commissioning/cell@2/records.json", Some(Rule::Alone)),
            ("state", Some(Rule::Alone)),
            ("state/new", None),
            ("records/new", None),
            ("cables", None),
        ] {
            assert_eq!(rule(Path::new(path)), expected, "{path}");
        }
    }

    #[test]
    fn every_path_of_the_manual_has_a_rule() {
        let page = include_str!("../../../docs/reference/data-directory.md");
        let (tables, _) = page.split_once("## Storage formats").unwrap();
        let cells = tables.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
        let paths: Vec<_> = cells.map(|(path, _)| path.trim_end_matches('/')).collect();
        assert!(paths.len() > 30, "{paths:?}");
        let unlisted: Vec<_> = paths.into_iter().filter(|path| rule(Path::new(path)).is_none()).collect();
        assert_eq!(unlisted, [""; 0], "list them in RULES");
    }

    proptest! {
        #[test]
        fn an_accepted_path_stays_inside(path in "[a./]{0,10}") {
            let leaves = path.starts_with('/') || path.split('/').any(|name| name == "..");
            prop_assert!(!(leaves && is_inside(Path::new(&path))));
            prop_assert!(is_inside(&copy_of(Path::new(&path))));
        }
    }
}
