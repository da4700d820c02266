//! Damage at either end stays small, is named, and is repaired.

use std::os::unix::fs::FileExt as _;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;
use crate::{Retention, Salvaged, salvage};

pub(super) const TABLE: &str = "CREATE TABLE records (sequence INTEGER PRIMARY KEY, image_bytes, body);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20)
    INSERT INTO records SELECT i, 0, zeroblob(2000) FROM n";

impl Machine {
    pub(super) fn salvage(&self, number: u64) -> (Salvaged, BTreeMap<PathBuf, Vec<u8>>) {
        let to = tempfile::tempdir().unwrap();
        (salvage(&self.destination, number, to.path(), &self.path("scratch")).unwrap(), files(to.path()))
    }

    /// Changes a byte in a file's first chunk.
    pub(super) fn damage(&self, number: u64, name: &str) {
        let (manifest, scratch) = (self.destination.manifest(number).unwrap(), tempfile::tempdir().unwrap());
        let index = Index::load(
            &mut PackReader::new(&self.destination, &manifest.mirrored),
            &manifest.index,
            scratch.path(),
        );
        let chunk = index.unwrap().get(Path::new(name)).unwrap().unwrap().chunks[0];
        let path = self.destination.pack_path(chunk.pack);
        let mut bytes = fs::read(&path).unwrap();
        bytes[chunk.offset as usize] ^= 1;
        fs::write(path, bytes).unwrap();
    }
}

#[test]
fn each_file_of_a_destination_can_be_flipped_truncated_or_deleted() {
    let seed = std::env::var("SEED").map_or(95, |seed| seed.parse().unwrap());
    let (mut random, mut machine) = (StdRng::seed_from_u64(seed), Machine::new());
    for round in 1..=2 {
        for name in ["secrets/camera", "records/images/0/a", "records/images/0/b", "teaching/good"] {
            machine.write(
                &format!("data/{name}{round}"),
                &Vec::from_iter((0..3000).map(|_| random.random::<u8>())),
            );
        }
        machine.back_up();
    }
    // These images have no database, so they are set aside.
    let unpack = |machine: &Machine, number| {
        let (salvaged, files) = machine.salvage(number);
        let original = |path: &Path| path.trim_prefix("restored/incomplete").to_owned();
        (salvaged, BTreeMap::from_iter(files.into_iter().map(|(path, bytes)| (original(&path), bytes))))
    };
    let (stored, expected) =
        (files(&machine.order.directory), [1, 2].map(|number| unpack(&machine, number).1));
    assert_eq!(expected[1], files(&machine.order.data_dir));
    for (name, bytes) in stored.iter().filter(|(_, bytes)| !bytes.is_empty()) {
        let (at, mut flipped) = (random.random_range(0..bytes.len()), bytes.clone());
        flipped[at] ^= 1 << random.random_range(0..8);
        for damaged in [Some(&flipped[..]), Some(&bytes[..at]), None] {
            let case = format!("seed {seed}: {name:?} at {at}, length {:?}", damaged.map(<[u8]>::len));
            fs::remove_dir_all(&machine.order.directory).unwrap();
            for (other, whole) in &stored {
                let bytes = if other == name { damaged } else { Some(&whole[..]) };
                bytes.into_iter().for_each(|bytes| machine.write(&format!("nas/{}", other.display()), bytes));
            }
            let is_key_file = name.iter().count() == 1;
            let whole_key = is_key_file.then(|| {
                let opened = Destination::open(&machine.order.directory, PASSPHRASE, Progress::default());
                std::mem::replace(&mut machine.destination, opened.expect(&case))
            });
            let mut named = String::new();
            for (number, expected) in (1..).zip(&expected) {
                let (Salvaged { lost, damage, .. }, restored) = unpack(&machine, number);
                let mut rest = expected.clone();
                rest.retain(|path, _| !lost.contains(&path.display().to_string()));
                assert!(restored == rest && restored.contains_key(Path::new("ca/ca-g1.key")), "{case}");
                named += &damage.concat();
            }
            assert!(named.contains(name.to_str().unwrap()), "{case}: {named}");
            assert_ne!(machine.whole_backups(), [1, 2], "{case}");
            machine.back_up();
            assert!(machine.whole_backups().contains(&3) && unpack(&machine, 3).1 == expected[1], "{case}");
            machine.destination = whole_key.unwrap_or(machine.destination);
        }
    }
}

#[test]
fn a_backup_finds_and_repairs_older_damage_by_itself() {
    let machine = Machine::new();
    drop(machine.database("data/records/records.db", TABLE));
    // Enough for each run to read only its share.
    machine.write("data/records/images/0/1.png", &vec![1; 65 << 20]);
    machine.back_up();
    machine.damage(1, "records/images/0/1.png");
    let notes = Vec::from_iter((0..7).flat_map(|_| machine.back_up().notes));
    assert!(notes.len() == 1 && notes[0].contains("the destination was damaged"), "{notes:?}");
    assert!(machine.whole_backups().contains(&8));
}

#[test]
fn what_depends_on_a_lost_file_is_set_aside() {
    let machine = Machine::new();
    drop(machine.database("data/records/records.db", TABLE));
    for name in [
        "models/a/1/model.onnx",
        "models/a/model.toml",
        "copies/a.2.ff/x",
        "models/b.onnx",
        "records/images/0/1.png",
    ] {
        machine.write(&format!("data/{name}"), b"bytes");
    }
    machine.back_up();
    machine.damage(1, "models/a/model.toml");
    machine.damage(1, "records/records.db");
    let (salvaged, restored) = machine.salvage(1);
    let in_use = Vec::from_iter(restored.keys().filter(|name| !name.starts_with("restored/incomplete")));
    assert_eq!(in_use, ["ca/ca-g1.key", "models/b.onnx"].map(Path::new));
    assert_eq!((salvaged.lost.len(), restored.len()), (5, 5));
}

#[test]
fn a_damaged_source_blocks_nothing_and_keeps_its_last_good_copy() {
    let mut machine = Machine::new();
    machine.order.keep = NonZeroU32::MIN;
    drop(machine.database("data/records/records.db", TABLE));
    machine.back_up();
    let mut expected = machine.salvage(1).1;
    let database = fs::File::options().write(true).open(machine.path("data/records/records.db")).unwrap();
    database.write_all_at(&[0; 4096], 3 * 4096).unwrap();
    machine.write("data/ca/ca-g1.key", b"damaged");
    machine.write("data/secrets/new", b"new");
    expected.insert("secrets/new".into(), b"new".to_vec());
    machine.order.damaged = vec![("ca".into(), "it is damaged".to_owned())];
    for (is_full, left) in [(false, &[2][..]), (true, &[2, 3]), (false, &[2, 3, 4])] {
        machine.order.is_full = is_full;
        assert_eq!(add(&machine.destination, &machine.order).unwrap().damaged.len(), 2);
        assert_eq!(machine.whole_backups(), left);
        assert!(machine.salvage(2).1 == expected);
    }
}

#[test]
fn retention_belongs_to_the_destination() {
    let mut machine = Machine::new();
    for (retention, keep, deleted) in [
        (Retention::Stored, 1, &[][..]),
        (Retention::Stored, 1, &[]),
        (Retention::SetIfMissing, 3, &[]),
        (Retention::SetIfMissing, 1, &[1]),
        (Retention::Stored, 1, &[2]),
        (Retention::Set, 2, &[3, 4]),
    ] {
        machine.order.keep = NonZeroU32::new(keep).unwrap();
        let order = Order { retention, ..machine.order.clone() };
        assert_eq!(add(&machine.destination, &order).unwrap().deleted, deleted);
    }
}
