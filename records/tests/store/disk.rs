//! A stalled disk, a full disk and a crash. The last two run this test binary again, as a child.

use std::{
    env, fs,
    io::Write as _,
    path::Path,
    process::{Command, Stdio},
};

use lineside_records::{NoImage, Settings};
use lineside_testing::eventually;

use crate::harness::{all, bad_part, files, jpeg, number, open, sql};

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
    for part in 0..20 {
        store.submit(bad_part(part, 1 << 20));
    }
    store.flush().await;
    let records = all(&store).await;
    assert_eq!(
        (records.len(), records[0].no_image, records[19].no_image),
        (20, Some(NoImage::DiskFull), None)
    );
    assert!(store.health().problem.unwrap().contains("the disk is full"));

    let mut file = fs::File::create(&ballast).unwrap();
    while file.write_all(&[1; 65_536]).is_ok() {}
    drop(file);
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

        let store = open(directory.path(), &settings);
        store.flush().await;
        let records = all(&store).await;
        assert!(records.len() >= 10);
        assert_eq!(files(&images).len(), records.len());
        for record in records {
            assert!(store.image(&record.id).await.unwrap().1 == jpeg(number(&record), 200_000));
        }
        store.close().await;
    }
}
