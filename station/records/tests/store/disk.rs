//! A stalled disk, a full disk and a crash. The last two run this test binary again, as a child.

use std::{
    env, fs,
    io::Write as _,
    path::Path,
    process::{Command, Stdio},
};

use lineside_disk::Space;
use lineside_records::{NewRecord, NoImage, Record, Settings, Verdict};
use lineside_testing::eventually;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::harness::{all, bad_part, correction, files, jpeg, number, open, sql};

/// Tells a child its directory.
const CHILD: &str = "RECORDS_TEST_DIRECTORY";

#[tokio::test]
async fn stalled_writer_blocks_no_caller_and_keeps_every_row() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), &Settings::default());
    store.submit(bad_part(0, 0));
    store.flush().await;
    let other_program = sql(directory.path(), "BEGIN IMMEDIATE");
    store.submit(bad_part(1, 100));
    eventually("the image is written", async || files(&directory.path().join("images")).len() == 1).await;

    for (part, bytes) in [(2, 1 << 20), (3, 64 << 20), (4, 0)] {
        store.submit(bad_part(part, bytes));
    }
    assert_eq!(all(&store).await.len(), 1);
    let health = store.health();
    assert_eq!((health.queued, health.images_dropped), (4, 1));

    drop(other_program);
    store.flush().await;
    let reasons: Vec<_> = all(&store).await.iter().map(|record| record.no_image).collect();
    assert_eq!(
        reasons,
        [Some(NoImage::NotSent), Some(NoImage::DiskSlow), None, None, Some(NoImage::NotSent)]
    );
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn full_disk_costs_images_first_and_no_row_that_can_wait() {
    let Some(disk) = env::var_os(CHILD) else {
        return run_on_small_disk("disk::full_disk_costs_images_first_and_no_row_that_can_wait");
    };
    let (directory, ballast) = (Path::new(&disk).join("records"), Path::new(&disk).join("ballast"));
    let store = open(&directory, &Settings::default());
    for part in 0..19 {
        store.submit(bad_part(part, 100_000));
    }
    store.flush().await;
    // Not even all stored images together have this one's size.
    leave_free(&ballast, 2 << 20);
    store.submit(bad_part(19, 3 << 20));
    store.flush().await;
    let reasons: Vec<_> = all(&store).await.iter().map(|record| record.no_image).collect();
    assert_eq!(reasons, [[Some(NoImage::DiskFull)].as_slice(), &[None; 19]].concat());
    assert!(store.health().problem.unwrap().contains("is full, and deleting images makes no room"));

    leave_free(&ballast, 0);
    for part in 20..5000 {
        store.submit(bad_part(part, 0));
    }
    store.flush().await;
    let health = store.health();
    assert!(health.queued > 0 && health.problem.unwrap().contains("free some disk space"));
    assert_eq!(all(&store).await.len() as u64, health.records);

    fs::remove_file(ballast).unwrap();
    eventually("the queue is written", async || store.health().records == 5000).await;
    assert_eq!(store.health().records_dropped, 0);
    assert!(all(&store).await.iter().map(number).eq((0..5000).rev()));
}

/// Compares the store with the rule, after each of random steps: new images, corrections, another program, a restart.
#[tokio::test]
#[ignore = "needs user namespaces"]
async fn stored_images_give_way_only_to_newer_records_and_in_order() {
    let Some(disk) = env::var_os(CHILD) else {
        return run_on_small_disk("disk::stored_images_give_way_only_to_newer_records_and_in_order");
    };
    let (directory, ballast) = (Path::new(&disk).join("records"), Path::new(&disk).join("ballast"));
    let mut random = StdRng::seed_from_u64(lineside_testing::seed());
    let settings = Settings { ok_image_share: 1.0, ..Settings::default() };
    let mut store = open(&directory, &settings);
    let bytes = |record: &Record| record.image.as_ref().map_or(0, |image| image.bytes);
    let rank = |record: &Record| (record.correction.is_some(), record.verdict != Verdict::Ok, number(record));
    let (mut before, mut replaced) = (Vec::<Record>::new(), 0);
    for step in 0..400 {
        let mut incoming = 0;
        match random.random_range(0..20) {
            0 if step > 100 => leave_free(&ballast, random.random_range(2 << 20..30 << 20)),
            1 => drop(fs::remove_file(&ballast)),
            2 => {
                store.close().await;
                store = open(&directory, &settings);
            }
            3 if !before.is_empty() => {
                let id = &before[random.random_range(0..before.len())].id;
                store.correct(id, Some(correction(Verdict::Nok))).await.unwrap();
            }
            _ => {
                incoming = 4096 * random.random_range(1..400);
                let verdict = [Verdict::Ok, Verdict::Nok][random.random_range(0..2)];
                // The order is that of arrival, whatever the clock says.
                let time_ms = random.random_range(1..1 << 40);
                store.submit(NewRecord {
                    verdict,
                    time_ms,
                    ..bad_part(before.len() as u64, incoming as usize)
                });
            }
        }
        store.flush().await;
        let mut after = all(&store).await;
        after.sort_by_key(number);
        assert_eq!(after.len(), before.len() + usize::from(incoming > 0), "no row is deleted");
        let mut stored: Vec<_> = before.iter().filter(|record| bytes(record) > 0).collect();
        stored.sort_by_key(|record| rank(record));
        let is_gone = |record: &&&Record| after[number(record) as usize].no_image == Some(NoImage::DiskFull);
        let gone: Vec<_> = stored.iter().filter(is_gone).map(|record| bytes(record)).collect();
        assert!(stored[..gone.len()].iter().all(|record| is_gone(&record)), "step {step}: the order");
        // The last image may be larger than needed, and a thousandth of the store may go ahead.
        let but_last: u64 = gone.iter().rev().skip(1).sum();
        assert!(gone.is_empty() || (incoming > 0 && but_last < incoming + 72_000), "step {step}: {gone:?}");
        assert!(incoming == 0 || bytes(&after[before.len()]) == incoming, "step {step}: the new image");
        assert_eq!(files(&directory.join("images")).len(), after.iter().filter(|one| bytes(one) > 0).count());
        let space = Space::of(&directory).unwrap();
        // SQLite's log takes up to 4 MiB.
        assert!(
            ballast.exists() || space.available() + (5 << 20) > space.headroom(),
            "step {step}: {space:?}"
        );
        (before, replaced) = (after, replaced + gone.len());
    }
    assert!(replaced > 100, "{replaced}");
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn deleting_stops_while_a_snapshot_holds_the_images() {
    let Some(disk) = env::var_os(CHILD) else {
        return run_on_small_disk("disk::deleting_stops_while_a_snapshot_holds_the_images");
    };
    let (directory, snapshot) = (Path::new(&disk).join("records"), Path::new(&disk).join("snapshot"));
    let store = open(&directory, &Settings::default());
    let record = async |parts: std::ops::Range<u64>| {
        for part in parts {
            store.submit(bad_part(part, 500_000));
            store.flush().await;
        }
        store.retention().images_replaced
    };
    let replaced = record(0..120).await;
    fs::create_dir(&snapshot).unwrap();
    for (number, image) in files(&directory.join("images")).iter().enumerate() {
        fs::hard_link(image, snapshot.join(number.to_string())).unwrap();
    }
    let in_vain = record(120..180).await - replaced;
    assert!(replaced > 0 && (1..=5).contains(&in_vain), "{replaced}, {in_vain}");
    assert!(Space::of(&directory).unwrap().available() > 8 << 20);
    assert!(store.health().problem.unwrap().contains("snapshots"));

    fs::remove_dir_all(snapshot).unwrap();
    let dropped = store.health().images_dropped;
    record(180..200).await;
    assert_eq!((store.health().images_dropped, store.health().records), (dropped, 200));
}

/// Has a file take all of its disk but so many bytes.
fn leave_free(ballast: &Path, bytes: u64) {
    let mut file = fs::File::create(ballast).unwrap();
    let length = Space::of(ballast).unwrap().free.saturating_sub(bytes);
    file.write_all(&vec![1; length as usize]).unwrap();
}

/// Runs a test with a file system of 72 MiB, in a mount namespace of its own.
fn run_on_small_disk(test: &str) {
    let disk = tempfile::tempdir().unwrap();
    let script = format!(r#"mount -t tmpfs -o size=72m tmpfs "${CHILD}" && exec "$@""#);
    let output = Command::new("unshare")
        .args(["--map-root-user", "--mount", "sh", "-c", &script, "sh"])
        .arg(env::current_exe().unwrap())
        .args(["--ignored", "--exact", test])
        .env(CHILD, disk.path())
        .output()
        .expect("`unshare` is installed");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("1 passed"), "{text}{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn killed_process_leaves_whole_images_and_no_orphans() {
    let settings = Settings { bytes_max: 16 << 20, ..Settings::default() };
    if let Some(directory) = env::var_os(CHILD) {
        let store = open(Path::new(&directory), &settings);
        // However late they are killed, three children stay below the orphan 999.
        for part in 0..300 {
            store.submit(bad_part(part, 200_000));
            if part % 10 == 9 {
                store.flush().await;
            }
        }
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let images = directory.path().join("images");
    for sequence in [15, 55, 83] {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", "disk::killed_process_leaves_whole_images_and_no_orphans"]);
        let mut child = command.env(CHILD, directory.path()).stdout(Stdio::null()).spawn().unwrap();
        eventually("the child writes images", async || {
            (sequence..1000).any(|later| images.join(format!("0/{later}.jpg")).exists())
        })
        .await;
        child.kill().unwrap();
        child.wait().unwrap();
        // Wherever the kill landed, there is an orphan on each side.
        for orphan in ["0/0.jpg", "0/999.jpg", "7/7000.png"] {
            fs::create_dir_all(images.join(&orphan[..1])).unwrap();
            fs::write(images.join(orphan), "half").unwrap();
        }
        if sequence > 50 {
            fs::write(images.join("0/1.jpg"), "evicted, and not yet removed").unwrap();
        }

        let store = open(directory.path(), &settings);
        store.flush().await;
        let mut records = all(&store).await;
        records.retain(|record| record.image.is_some());
        assert!(records.len() >= 10);
        assert_eq!(files(&images).len(), records.len());
        for record in records {
            assert!(store.image(&record.id).await.unwrap().1 == jpeg(number(&record), 200_000));
        }
        store.close().await;
    }
}
