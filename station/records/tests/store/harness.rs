//! A store in a temporary directory, and records for it.

use std::{
    fs,
    path::{Path, PathBuf},
    time::SystemTime,
};

use bytes::Bytes;
use lineside_records::{Correction, Filter, Member, NewRecord, Record, Search, Settings, Store, Verdict};
use lineside_testing::PATIENCE;
use lineside_wire::wall_clock;

pub(crate) const DAY_MS: u64 = 86_400_000;

pub(crate) fn member(id: &str) -> Member {
    Member { id: id.to_owned(), name: format!("{id}-name") }
}

pub(crate) fn open(directory: &Path, settings: &Settings) -> Store {
    Store::open(directory, member("press"), settings).unwrap()
}

pub(crate) fn now_ms() -> u64 {
    wall_clock().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as u64
}

/// A file that begins as a JPEG does, and differs for each `number`.
pub(crate) fn jpeg(number: u64, length: usize) -> Bytes {
    let head = [b"\xff\xd8\xff".as_slice(), &number.to_be_bytes()].concat();
    // Unlike `resize`, this is fast in a debug build.
    let mut file = vec![number as u8; length];
    for (byte, value) in file.iter_mut().zip(head) {
        *byte = value;
    }
    file.into()
}

/// A bad part with this number, and an image of `image_bytes`.
pub(crate) fn bad_part(number: u64, image_bytes: usize) -> NewRecord {
    NewRecord {
        time_ms: now_ms(),
        model: "welds".to_owned(),
        part: Some(number.to_string()),
        verdict: Verdict::Nok,
        image: (image_bytes > 0).then(|| jpeg(number, image_bytes)),
        ..NewRecord::default()
    }
}

pub(crate) fn number(record: &Record) -> u64 {
    record.part.as_ref().unwrap().parse().unwrap()
}

pub(crate) fn correction(verdict: Verdict) -> Correction {
    Correction { by: "anna".to_owned(), time_ms: 7, verdict, label: Some("dust".to_owned()) }
}

/// Every record, newest first.
pub(crate) async fn all(store: &Store) -> Vec<Record> {
    let mut search = Search { filter: Filter::default(), cursor: None, limit: 1000 };
    let mut records = Vec::new();
    loop {
        let page = store.search(search.clone()).await.unwrap();
        records.extend(page.records);
        let Some(next) = page.next else { return records };
        search.cursor = Some(next);
    }
}

/// Every file below a directory.
pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

pub(crate) fn sql(directory: &Path, statements: &str) -> rusqlite::Connection {
    let db = rusqlite::Connection::open(directory.join("records.db")).unwrap();
    db.busy_timeout(PATIENCE).unwrap();
    db.execute_batch(statements).unwrap();
    db
}
