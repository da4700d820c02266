//! A first backup beside `cp -a` and `sync`, its memory, and what it adds to a part's time.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::ensure;
use bytes::Bytes;
use lineside_certs::disk::{SECRET_MODE, write_whole};
use lineside_lab::{
    command,
    line::{Camera, station_settings},
    trays::PIPELINE,
};
use lineside_records::{Member, NewRecord, Settings, Store, Verdict};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    Bench, percentile, search,
    trigger::{STATION, inspect},
    up::{NAME, Up, now_ms},
};
use crate::{compare::Spread, member::now};

const RECORDS: u64 = 100_000;
/// One record in so many has an image.
const RECORDS_PER_IMAGE: u64 = 10;
const IMAGE_BYTES: usize = 50_000;
/// Records between two flushes: few enough that the store drops no image.
const BATCH: u64 = 1024;
const DAY_MS: u64 = 24 * 3_600_000;
const MEMORY_POLL: Duration = Duration::from_millis(20);

/// A running member with records.
struct Filled {
    up: Up,
    home: PathBuf,
}

pub(super) fn run(bench: &Bench<'_>) -> anyhow::Result<()> {
    let camera = bench.runtime.block_on(Camera::start())?;
    let settings = station_settings(STATION, NAME, PIPELINE.name, &camera, true);
    let p99 = |up: &Up| -> anyhow::Result<f64> {
        let parts = bench.runtime.block_on(inspect(up, &camera, bench.args.triggers))?;
        Ok(percentile(&parts.iter().map(|times| times.total).collect::<Vec<_>>(), 0.99))
    };
    let quiet = p99(&Up::start(bench, tempfile::tempdir()?, &settings)?)?;

    let Filled { up, home } = start(bench, RECORDS, &settings)?;
    let (mut copies, mut backups) = (Vec::new(), Vec::new());
    for _ in 0..bench.args.pairs {
        let mut copy = Command::new("sh");
        copy.args(["-ec", "cp -a data models to; sync"]).current_dir(&home);
        copies.push(first_time(&home, &mut copy)?);
        backups.push(first_time(&home, &mut backup(&bench.binary, &home))?);
    }
    let ratios = backups.iter().zip(&copies).map(|(backup, copy)| backup / copy).collect();
    println!("a first backup of {RECORDS} records and {} images", RECORDS / RECORDS_PER_IMAGE);
    println!("  backup {} s, cp -a and sync {} s", Spread::of(backups), Spread::of(copies));
    println!("  ratio {}, wanted at most 2", Spread::of(ratios));
    let memory = peak_mib(&mut backup(&bench.binary, &home))?;

    let (binary, is_done) = (&bench.binary, AtomicBool::new(false));
    let busy = thread::scope(|scope| {
        let backups = scope.spawn(|| -> anyhow::Result<()> {
            while !is_done.load(Ordering::Relaxed) {
                ensure!(backup(binary, &home).status()?.success(), "a backup failed");
            }
            Ok(())
        });
        let busy = p99(&up);
        is_done.store(true, Ordering::Relaxed);
        backups.join().expect("it does not panic").and(busy)
    })?;
    println!("  trigger to result at p99: {quiet:.2} ms, and {busy:.2} ms during backups");
    println!("  added {:.2} ms, wanted below 5 ms", busy - quiet);
    drop(up);

    let tenfold = start(bench, 10 * RECORDS, "")?;
    let more = peak_mib(&mut backup(&bench.binary, &tenfold.home))?;
    println!("  peak memory {memory} MiB, and {more} MiB for ten times the data, wanted the same");
    Ok(())
}

fn start(bench: &Bench<'_>, records: u64, settings: &str) -> anyhow::Result<Filled> {
    let directory = tempfile::tempdir()?;
    let home = directory.path().to_owned();
    bench.runtime.block_on(fill(&home.join("data/records"), records))?;
    write_whole(&home.join("passphrase"), b"four plain short words", SECRET_MODE)?;
    Ok(Filled { up: Up::start(bench, directory, settings)?, home })
}

/// The command for a backup that copies everything.
fn backup(binary: &Path, home: &Path) -> Command {
    let mut backup = command(binary);
    backup.arg("backup").arg(home.join("to")).args(["--full", "--keep", "1"]);
    backup.arg("--data-dir").arg(home.join("data")).arg("--passphrase-file").arg(home.join("passphrase"));
    backup.stdout(Stdio::null()).stderr(Stdio::null());
    backup
}

/// The seconds that a command takes to fill an empty `to`.
fn first_time(home: &Path, command: &mut Command) -> anyhow::Result<f64> {
    let emptied = Command::new("sh").args(["-ec", "rm -rf to; mkdir to; sync"]).current_dir(home).status()?;
    let begun = now();
    ensure!(emptied.success() && command.status()?.success(), "{command:?} failed");
    Ok(begun.elapsed().as_secs_f64())
}

fn peak_mib(command: &mut Command) -> anyhow::Result<u64> {
    let (mut child, mut peak_kib) = (command.spawn()?, 0);
    while child.try_wait()?.is_none() {
        let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
        let field = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
        peak_kib = field.and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(peak_kib);
        thread::sleep(MEMORY_POLL);
    }
    ensure!(child.wait()?.success(), "{command:?} failed");
    Ok(peak_kib >> 10)
}

/// Writes yesterday's records as a member does.
async fn fill(directory: &Path, count: u64) -> anyhow::Result<()> {
    let member = Member { id: NAME.to_owned(), name: NAME.to_owned() };
    let store = Store::open(directory, member, &Settings::default())?;
    let (mut random, time_ms) = (StdRng::seed_from_u64(0), now_ms() - DAY_MS);
    let image: Bytes = (0..IMAGE_BYTES).map(|_| random.random::<u8>()).collect();
    for index in 0..count {
        let has_image = index.is_multiple_of(RECORDS_PER_IMAGE);
        store.submit(NewRecord {
            time_ms: time_ms + index,
            verdict: if has_image { Verdict::Nok } else { Verdict::Ok },
            image: has_image.then(|| image.clone()),
            ..search::record(index, count, &mut random)
        });
        if index.is_multiple_of(BATCH) {
            store.flush().await;
        }
    }
    store.close().await;
    let health = store.health();
    ensure!((health.records, health.images_dropped) == (count, 0), "some were dropped: {:?}", health.problem);
    Ok(())
}
