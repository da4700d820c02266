//! An incomplete backup says what it lacks, and from when its copies are.

use super::{damage::TABLE, *};
use crate::{gaps, scrub::last_copies};

const RECORDS: &str = "records/records.db";

impl Machine {
    /// Makes a backup at the time `now` that cannot copy the `damaged` paths.
    fn back_up_without(&mut self, damaged: &[&str], now: u64) -> Summary {
        self.order.now = now;
        let damaged = damaged.iter().map(|path| (path.into(), "it is damaged".to_owned())).collect();
        add(&self.destination, &Order { damaged, ..self.order.clone() }).unwrap().summary
    }

    /// Each gap's path, whether it has a copy, and from when.
    fn gaps(&self, number: u64) -> Vec<(String, bool, Option<u64>)> {
        let gaps = self.destination.gaps(number, &self.path("scratch")).unwrap();
        gaps.iter().map(|gap| (gap.path.display().to_string(), gap.has_copy, gap.copy_time)).collect()
    }

    /// Makes a backup one of 0.6.0, with its notes or without.
    fn forget_gaps(&self, number: u64, keeps_notes: bool) {
        let mut manifest = self.destination.manifest(number).unwrap();
        manifest.gaps = None;
        manifest.summary.notes.retain(|_| keeps_notes);
        for suffix in ["", ".copy"] {
            fs::remove_file(self.path(&format!("nas/backups/{number:06}{suffix}"))).unwrap();
        }
        self.destination.commit(&manifest).unwrap();
    }

    fn last_copies(&self) -> Vec<u64> {
        last_copies(&self.destination, [PathBuf::new()].into(), &self.path("scratch")).unwrap()
    }
}

#[test]
fn a_copy_keeps_its_date_however_often_it_is_taken_over() {
    let mut machine = Machine::new();
    machine.order.keep = NonZeroU32::MIN;
    machine.write("data/teaching/good", b"image");
    machine.back_up_without(&[], 1000);
    machine.back_up_without(&["ca"], 2000);
    machine.back_up_without(&["ca", "teaching"], 3000);
    machine.back_up_without(&["ca", "secrets", "teaching/good"], 4000);
    let expected = [("ca", true, Some(1000)), ("secrets", false, None), ("teaching/good", true, Some(2000))];
    assert_eq!(machine.gaps(4), expected.map(|(path, has_copy, time)| (path.to_owned(), has_copy, time)));
    machine.back_up_without(&[], 5000);
    assert_eq!(machine.gaps(5), []);
}

#[test]
fn the_gaps_of_an_earlier_release_come_from_its_notes_and_its_files() {
    let mut machine = Machine::new();
    machine.back_up_without(&[], 1000);
    machine.back_up_without(&["ca"], 2000);
    machine.back_up_without(&["ca"], 3000);
    (1..=3).for_each(|number| machine.forget_gaps(number, true));
    machine.back_up_without(&["ca"], 4000);
    assert_eq!(machine.gaps(1), []);
    for number in 2..=4 {
        assert_eq!(machine.gaps(number), [("ca".to_owned(), true, Some(1000))]);
    }
    machine.destination.prune(NonZeroU32::new(2).unwrap(), &[], &mut Vec::new()).unwrap();
    assert_eq!(machine.gaps(3), [("ca".to_owned(), true, None)]);

    machine.write("data/records/images/0/1.png", b"image");
    machine.back_up_without(&[], 5000);
    let expected = [(RECORDS.to_owned(), false, None)];
    assert_eq!(machine.gaps(5), expected);
    machine.forget_gaps(5, false);
    assert_eq!(machine.gaps(5), expected);
}

#[test]
fn images_without_a_record_are_set_aside_beside_those_of_an_earlier_restore() {
    let mut machine = Machine::new();
    drop(machine.database("data/records/records.db", TABLE));
    machine.write("data/restored/incomplete/records/images/0/21.png", b"earlier");
    machine.write("data/records/images/0/20.png", b"recorded");
    machine.back_up();
    machine.write("data/records/images/0/21.png", b"later");
    fs::remove_file(machine.path("data/records/records.db")).unwrap();
    machine.back_up();
    machine.order.is_full = true;
    machine.back_up();
    for (number, recorded) in [(2, "records/images"), (3, "restored/incomplete/records/images.2")] {
        let (salvaged, files) = machine.salvage(number);
        assert_eq!((salvaged.gaps.len(), salvaged.leftovers.len(), salvaged.lost.len()), (1, 1, 0));
        let images = files.into_iter().filter(|(path, _)| path.extension().is_some_and(|it| it == "png"));
        let expected = [
            (format!("{recorded}/0/20.png"), "recorded"),
            ("restored/incomplete/records/images/0/21.png".to_owned(), "earlier"),
            ("restored/incomplete/records/images.2/0/21.png".to_owned(), "later"),
        ];
        let expected = expected.map(|(path, text)| (PathBuf::from(path), text.as_bytes().to_vec()));
        assert_eq!(BTreeMap::from_iter(images), BTreeMap::from(expected));
    }
}

#[test]
fn a_model_that_lacks_a_file_is_set_aside() {
    let mut machine = Machine::new();
    machine.write("data/models/a/model.onnx", b"weights");
    machine.write("data/models/a/model.toml", b"settings");
    machine.back_up_without(&["models/a/model.toml"], 1000);
    let restored = Vec::from_iter(machine.salvage(1).1.into_keys());
    assert_eq!(restored, ["ca/ca-g1.key", "restored/incomplete/models/a/model.onnx"].map(PathBuf::from));
}

#[test]
fn a_long_list_of_gaps_ends_with_their_directory() {
    let images = (0..100).map(|number| format!("records/images/{}/{number}.png", number % 2));
    let damaged =
        images.chain([RECORDS.to_owned()]).map(|path| (path.into(), ("unreadable".to_owned(), true)));
    let listed = gaps::list(&damaged.collect());
    assert_eq!(listed.len(), 21);
    assert_eq!([&listed[0].path, &listed[20].path], [RECORDS, "records/images"].map(Path::new));
    assert!(listed[20].why.starts_with("81 more"), "{listed:?}");
}

#[test]
fn the_last_good_copy_of_each_file_is_found_by_reading_it() {
    let mut machine = Machine::new();
    machine.order.is_full = true;
    machine.write("data/teaching/a", b"a");
    machine.write("data/teaching/b", b"b");
    for _ in 1..=4 {
        machine.back_up();
    }
    assert_eq!(machine.last_copies(), [4]);
    machine.back_up_without(&["teaching/a"], 2000);
    assert_eq!(machine.last_copies(), [5, 4]);
    machine.damage(4, "teaching/a");
    assert_eq!(machine.last_copies(), [5, 3]);
    machine.damage(3, "teaching/b");
    machine.damage(5, "teaching/b");
    assert_eq!(machine.last_copies(), [5, 4, 3]);
}

#[test]
fn retention_spares_the_good_copy_of_what_was_taken_over_damaged() {
    let mut machine = Machine::new();
    // Enough for a run to read only its share.
    machine.write("data/models/large", &vec![1; 65 << 20]);
    for text in ["first", "second"] {
        machine.write("data/teaching/a", text.as_bytes());
        machine.back_up();
    }
    machine.damage(2, "teaching/a");
    machine.order.keep = NonZeroU32::MIN;
    machine.back_up_without(&["teaching/a"], 2000);
    assert_eq!(machine.whole_backups(), [1]);
}
