//! Checks that the stores of a data directory can be used.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::anyhow;
use lineside_backup::{Progress, Summary, check_database};
use lineside_certs::{AUTHORITY_DIRECTORY, Authority, AuthorityError, IDENTITY_DIRECTORY, Identity};
use lineside_jobs::{Limits, SqliteStore};
use lineside_records::{Member, Settings, Store};

/// Checks the CA, the settings files and the desired state without changing them, and returns the damaged files.
pub(super) fn damaged_files(data_dir: &Path) -> Vec<(PathBuf, String)> {
    check_small_stores(data_dir)
        .into_iter()
        .filter_map(|(name, outcome)| Some((name.into(), outcome.err()?.to_string())))
        .collect()
}

/// Opens each store of an unpacked backup as a member would, which may change it.
pub(super) fn open_all(
    data_dir: &Path,
    backup: &Summary,
    progress: &Progress,
) -> Vec<(&'static str, anyhow::Result<()>)> {
    let mut stores = vec![(IDENTITY_DIRECTORY, outcome(Identity::load(&data_dir.join(IDENTITY_DIRECTORY))))];
    stores.extend(check_small_stores(data_dir));
    let mut database = |name: &'static str, open: &dyn Fn(&Path) -> anyhow::Result<()>| {
        let file = data_dir.join(name).join(name).with_extension("db");
        // Check the file first, since opening the job store would replace a damaged one.
        let opened = || outcome(check_database(&file, progress)).and_then(|()| open(&data_dir.join(name)));
        stores.extend(file.exists().then(|| (name, opened())));
    };
    database("records", &|directory| {
        let member = Member { id: backup.node.to_string(), name: backup.name.clone() };
        let store = Store::open(directory, member, &Settings::default())?;
        outcome(
            tokio::runtime::Builder::new_current_thread()
                .build()
                .map(|runtime| runtime.block_on(store.close())),
        )
    });
    database("jobs", &|directory| {
        outcome(SqliteStore::open(directory, backup.node, Limits::default(), backup.time * 1000))
    });
    stores
}

/// Checks the CA, the settings files and the desired state. Missing files are skipped.
fn check_small_stores(data_dir: &Path) -> Vec<(&'static str, anyhow::Result<()>)> {
    let ca = match Authority::load(&data_dir.join(AUTHORITY_DIRECTORY)) {
        Err(AuthorityError::Missing(_)) => None,
        // An encrypted or retired key is not damaged, nor is one that others can read.
        Err(
            AuthorityError::Locked(_)
            | AuthorityError::LeftBehind { .. }
            | AuthorityError::Busy(_)
            | AuthorityError::Unsafe(_),
        ) => Some(Ok(())),
        loaded => Some(outcome(loaded)),
    };
    let parse = |name: &'static str| {
        let bytes = fs::read(data_dir.join(name)).ok()?;
        // The parser's message is omitted, because it may quote a secret.
        let is_valid = match name {
            "settings.toml" => {
                lineside_disk::text::read(bytes).is_ok_and(|text| text.parse::<toml::Table>().is_ok())
            }
            _ => serde_json::from_slice::<serde::de::IgnoredAny>(&bytes).is_ok(),
        };
        Some((name, is_valid.ok_or_else(|| anyhow!("it is damaged"))))
    };
    let files =
        ["settings.toml", "settings.revisions.json", "copies/desired.json"].into_iter().filter_map(parse);
    ca.map(|ca| (AUTHORITY_DIRECTORY, ca)).into_iter().chain(files).collect()
}

fn outcome<T, E: std::fmt::Display>(result: Result<T, E>) -> anyhow::Result<()> {
    result.map(drop).map_err(|error| anyhow!("{error}"))
}
