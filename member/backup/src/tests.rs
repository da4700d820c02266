mod damage;
mod gaps;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Permissions},
    num::NonZeroU32,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};

use lineside_disk::cut::{self, Step};
use lineside_wire::{ClusterId, NodeId};
use rusqlite::Connection;
use tempfile::TempDir;

use crate::{
    BackupError, Destination, Order, Progress, Sources, Summary, create,
    create::add,
    index::{Entry, Index},
    packs::{Content, PackReader, PackWriter},
    verify,
};

const PASSPHRASE: &str = "four plain short words";

/// A data directory and its destination.
struct Machine {
    home: TempDir,
    order: Order,
    destination: Destination,
}

impl Machine {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let order = Order {
            retention: crate::Retention::Set,
            damaged: Vec::new(),
            addresses: Vec::new(),
            data_dir: home.path().join("data"),
            sources: Sources::default(),
            name: "press".to_owned(),
            node: NodeId::from_bytes([1; 16]),
            cluster: ClusterId::from_bytes([2; 16]),
            replaces: None,
            directory: home.path().join("nas"),
            may_create: true,
            expects_backups: false,
            is_full: false,
            keep: NonZeroU32::MAX,
            now: 1000,
        };
        fs::create_dir(&order.directory).unwrap();
        let destination = Destination::init(&order.directory, PASSPHRASE, Progress::default()).unwrap();
        let machine = Self { home, order, destination };
        machine.write("data/ca/ca-g1.key", b"the key of the CA");
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), bytes).unwrap();
    }

    /// Stays open, so that its rows are in the write-ahead log.
    fn database(&self, name: &str, sql: &str) -> Connection {
        self.write(name, b"");
        let db = Connection::open(self.path(name)).unwrap();
        db.execute_batch(&format!("PRAGMA journal_mode = WAL; {sql}")).unwrap();
        db
    }

    fn back_up(&self) -> Summary {
        add(&self.destination, &self.order).unwrap().summary
    }

    fn restore(&self, number: u64) -> Result<PathBuf, BackupError> {
        let to = tempfile::tempdir_in(self.home.path()).unwrap().keep();
        let salvaged = crate::salvage(&self.destination, number, &to, &self.path("scratch"))?;
        if salvaged.lost.is_empty() { Ok(to) } else { Err(BackupError::Damaged(salvaged.damage.join(", "))) }
    }

    fn whole_backups(&self) -> Vec<u64> {
        let results = verify(&self.destination, &self.path("scratch")).unwrap();
        results.into_iter().filter_map(|(number, result)| result.ok().map(|_| number)).collect()
    }
}

/// The contents of all files below a directory.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).into_iter().map(|(path, bytes)| (name.join(path), bytes)));
        } else {
            found.insert(name, fs::read(entry.path()).unwrap());
        }
    }
    found
}

#[test]
fn a_restore_has_all_that_cannot_be_made_again() {
    let mut machine = Machine::new();
    for name in
        ["data/cache/x", "data/state/budgets", "data/state/new", "etc/own.toml", "etc/pass", "srv/add/1"]
    {
        machine.write(name, name.as_bytes());
    }
    symlink(machine.path("etc/pass"), machine.path("srv/add/2")).unwrap();
    fs::create_dir(machine.path("data/copies")).unwrap();
    let key = machine.path("data/ca/ca-g1.key");
    fs::set_permissions(&key, Permissions::from_mode(0o400)).unwrap();
    let pass = machine.path("etc/pass");
    machine.order.sources = Sources {
        name: None,
        settings: Some(machine.path("etc/own.toml")),
        models: Some(machine.path("srv")),
        files: [("pass".to_owned(), pass.clone())].into(),
    };

    let notes = machine.back_up().notes;
    assert!(
        notes.len() == 2 && notes[0].contains("a link out") && notes[1].contains("state/new"),
        "{notes:?}"
    );
    let restored = machine.restore(1).unwrap();
    let expected = [
        (PathBuf::from("ca/ca-g1.key"), "the key of the CA"),
        ("models/add/1".into(), "srv/add/1"),
        ("own-settings.toml".into(), "etc/own.toml"),
        ("state/new".into(), "data/state/new"),
        (crate::copy_of(&pass), "etc/pass"),
    ];
    assert_eq!(
        files(&restored),
        BTreeMap::from(expected.map(|(path, text)| (path, text.as_bytes().to_vec())))
    );
    assert!(restored.join("copies").is_dir());
    let [before, after] = [key, restored.join("ca/ca-g1.key")].map(|path| fs::metadata(path).unwrap());
    assert_eq!(after.permissions(), before.permissions());
    assert_eq!(after.modified().unwrap(), before.modified().unwrap());
    for (path, bytes) in files(&machine.order.directory) {
        let text = String::from_utf8_lossy(&bytes);
        assert!(
            ["the key of", "ca-g1.key", "\"press\""].iter().all(|plain| !text.contains(plain)),
            "{path:?}"
        );
    }
}

#[test]
fn a_later_backup_copies_only_what_is_new() {
    let machine = Machine::new();
    let db = machine.database(
        "data/records/records.db",
        "CREATE TABLE records (sequence INTEGER PRIMARY KEY, image_bytes, body);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
         INSERT INTO records SELECT i, i = 1, zeroblob(2000) FROM n",
    );
    machine.write("data/records/images/0/1.png", &vec![1; 1 << 20]);
    machine.write("data/models/add/1", &vec![2; 1 << 20]);
    let first = machine.back_up();
    assert!(first.copied_bytes > 5 << 20 && first.notes.is_empty(), "{first:?}");

    db.execute_batch("INSERT INTO records VALUES (2001, 1, ''), (2002, 1, '')").unwrap();
    machine.write("data/records/images/2/2001.png", b"new");
    let second = machine.back_up();
    assert!(second.copied_bytes < 1 << 20, "{second:?}");
    assert_eq!(second.notes, ["records/images lacks the images of 1 records"]);
    for (number, count) in [(1, 2000), (2, 2002)] {
        let restored = machine.restore(number).unwrap();
        let db = Connection::open(restored.join("records/records.db")).unwrap();
        assert_eq!(
            db.query_row("SELECT count(*) FROM records", (), |row| row.get::<_, i64>(0)).unwrap(),
            count
        );
        assert_eq!(files(&restored.join("records/images")).len() as u64, number);
    }
}

#[test]
fn jobs_come_with_the_payloads_that_their_rows_name() {
    let machine = Machine::new();
    let _db = machine.database(
        "data/jobs/jobs.db",
        "CREATE TABLE requests (file); CREATE TABLE answers (file); CREATE TABLE documents (file);
         INSERT INTO requests VALUES ('1.request'), (NULL); INSERT INTO answers VALUES ('1.answer')",
    );
    for name in ["1.request", "1.answer", "2.request"] {
        machine.write(&format!("data/jobs/payloads/{name}"), b"a body");
    }
    assert_eq!(machine.back_up().notes, [""; 0]);
    let names: Vec<_> = files(&machine.restore(1).unwrap().join("jobs")).into_keys().collect();
    assert_eq!(names, ["jobs.db", "payloads/1.answer", "payloads/1.request"].map(PathBuf::from));
    assert!(!machine.path("data/jobs/snapshot").exists());
}

#[test]
fn retention_frees_what_only_old_backups_had() {
    let mut machine = Machine::new();
    machine.order.keep = NonZeroU32::new(2).unwrap();
    machine.write("data/models/old/1", &vec![1; 1 << 20]);
    machine.back_up();
    fs::remove_dir_all(machine.path("data/models/old")).unwrap();
    for _ in 0..3 {
        machine.back_up();
    }
    assert_eq!(machine.whole_backups(), [3, 4]);
    assert!(files(&machine.order.directory).values().map(Vec::len).sum::<usize>() < 1 << 19);
    assert_eq!(
        files(&machine.restore(3).unwrap()).into_keys().collect::<Vec<_>>(),
        [Path::new("ca/ca-g1.key")]
    );
}

#[test]
fn retention_counts_only_readable_backups_and_spares_the_packs_of_missing_ones() {
    let mut machine = Machine::new();
    machine.order.keep = NonZeroU32::new(2).unwrap();
    machine.back_up();
    machine.write("nas/backups/000002", b"damaged");
    machine.write("nas/backups/7", b"no manifest");
    machine.back_up();
    assert_eq!(machine.whole_backups(), [1, 3]);

    machine.order.expects_backups = true;
    fs::rename(machine.path("nas/backups"), machine.path("away")).unwrap();
    assert!(matches!(add(&machine.destination, &machine.order), Err(BackupError::Unmounted(_))));
    fs::rename(machine.path("away"), machine.path("nas/backups")).unwrap();
    assert_eq!(machine.whole_backups(), [1, 3]);
}

#[test]
fn a_link_in_a_destination_is_not_followed() {
    let machine = Machine::new();
    machine.back_up();
    for name in files(&machine.order.directory).into_keys().filter(|name| name.iter().count() == 2) {
        let path = machine.order.directory.join(name);
        fs::rename(&path, machine.path("elsewhere")).unwrap();
        symlink(machine.path("elsewhere"), &path).unwrap();
        assert!(matches!(machine.restore(1), Err(BackupError::Outside(_))));
        fs::rename(machine.path("elsewhere"), &path).unwrap();
    }
}

#[test]
fn a_kill_at_any_step_leaves_a_whole_backup() {
    let mut machine = Machine::new();
    machine.order.keep = NonZeroU32::MIN;
    for (round, step) in (0..).zip(Step::ALL) {
        let last = machine.back_up().number;
        assert_eq!(machine.whole_backups(), [last]);
        machine.write("data/secrets/camera", &[round]);
        assert!(cut::during(0, step, || machine.back_up()).is_none());
        assert_eq!(machine.whole_backups().first(), Some(&last), "{step:?}");
    }
    // As a kill in the middle of a pack leaves it.
    machine.write("nas/packs/00000000000000ff", b"half");
    let last = machine.back_up().number;
    assert_eq!(machine.whole_backups(), [last]);
    assert!(!machine.path("nas/packs/00000000000000ff").exists());
}

#[test]
fn a_path_that_leads_out_or_a_newer_release_is_not_restored() {
    let machine = Machine::new();
    machine.back_up();
    let (destination, mut manifest) = (&machine.destination, machine.destination.manifest(1).unwrap());
    let scratch = tempfile::tempdir().unwrap();
    let index =
        Index::load(&mut PackReader::new(destination, &BTreeSet::new()), &[], scratch.path()).unwrap();
    index.put(Path::new("../escaped"), &Entry::default()).unwrap();
    let (path, mut packs) = (index.close().unwrap(), PackWriter::new(destination, None).unwrap());
    manifest.index = packs.store(&fs::File::open(&path).unwrap(), &path, Content::Changing, &[]).unwrap().0;
    manifest.summary.number = 2;
    destination.commit(&manifest).unwrap();
    assert!(matches!(machine.restore(2), Err(BackupError::Outside(_))));
    assert!(!machine.path("escaped").exists());

    (manifest.summary.number, manifest.summary.release) = (3, "99.0.0".to_owned());
    destination.commit(&manifest).unwrap();
    assert!(matches!(machine.restore(3), Err(BackupError::Newer(_))));
    machine.write("nas/lineside-backup.json", br#"{"format": 2}"#);
    machine.write("nas/lineside-backup.json.copy", br#"{"format": 2}"#);
    let opened = Destination::open(&machine.order.directory, PASSPHRASE, Progress::default());
    assert!(matches!(opened, Err(BackupError::Newer(_))));
}

#[test]
fn only_the_member_and_its_replacement_add_backups() {
    let mut machine = Machine::new();
    machine.back_up();
    let old = std::mem::replace(&mut machine.order.node, NodeId::from_bytes([3; 16]));
    assert!(matches!(add(&machine.destination, &machine.order), Err(BackupError::Foreign(_))));
    machine.order.replaces = Some(old);
    machine.back_up();
    (machine.order.node, machine.order.replaces) = (old, None);
    assert!(matches!(add(&machine.destination, &machine.order), Err(BackupError::Foreign(_))));
}

#[test]
fn a_destination_that_is_not_mounted_gets_nothing() {
    let machine = Machine::new();
    let attempt = |directory: &str, may_create, expects_backups| {
        let order = Order {
            directory: machine.path(directory),
            may_create,
            expects_backups,
            ..machine.order.clone()
        };
        create(&order, PASSPHRASE, Progress::default()).unwrap_err()
    };
    fs::create_dir(machine.path("mnt")).unwrap();
    assert!(matches!(attempt("mnt", true, true), BackupError::Unmounted(_)));
    assert!(matches!(attempt("mnt/press", false, false), BackupError::NoDirectory(_)));
    assert!(matches!(attempt("mnt/nas/press", true, false), BackupError::NoDirectory(_)));
    assert!(matches!(attempt("data/backups", true, false), BackupError::InDataDirectory(_)));
    assert_eq!(fs::read_dir(machine.path("mnt")).unwrap().count(), 0);
}
