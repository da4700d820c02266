//! The files of the usage: `current.json` with the hours in progress, and one such as `2027-01-31.json` for each day.
//!
//! Only the small first one is written every few seconds, which spares a flash card. An hour that has ended goes to its
//! day's file, and then out of the first. It has an id, so a crash between the two does not count it twice.

use std::{fs, io, path::PathBuf};

use lineside_disk::{StateFile, make_private_directory};
use lineside_wire::time;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{
    UsageQuery, UsageRow,
    counters::OTHER,
    report::{DAY_S, HOUR_S, Sums},
};

const CURRENT: &str = "current.json";

/// Pairs of client and model in an hour. Further ones count as one client, without a model.
const ROWS_MAX: usize = 4096;

/// Hours that wait in memory for a failing disk. The last one then takes all further counts.
const UNSAVED_MAX: usize = 24;

/// Days that are kept: a year, and the same month of the year before.
const DAYS_MAX: usize = 400;

/// The size of all files, beyond which the oldest days are deleted. A pair takes 150 bytes an hour.
const BYTES_MAX: u64 = 256 << 20;

#[derive(Clone, Serialize, Deserialize)]
struct Hour {
    id: u64,
    /// In seconds since 1970.
    start: u64,
    rows: Vec<UsageRow>,
}

pub(super) struct History {
    directory: PathBuf,
    /// Never held during I/O.
    state: Mutex<State>,
}

struct State {
    /// The last one takes new counts.
    hours: Vec<Hour>,
    is_saved: bool,
}

impl History {
    pub(super) fn open(directory: PathBuf) -> Self {
        let hours = file(directory.join(CURRENT)).read_or_reset().unwrap_or_else(|error| {
            tracing::error!(directory = %directory.display(), %error, "the usage of the last hour cannot be read");
            Vec::new()
        });
        Self { directory, state: Mutex::new(State { hours, is_saved: true }) }
    }

    /// Adds rows to the hour that has `now`, in seconds since 1970.
    pub(super) fn add(&self, rows: Vec<UsageRow>, now: u64) {
        if rows.is_empty() {
            return;
        }
        let (start, State { hours, is_saved }) = (now - now % HOUR_S, &mut *self.state.lock());
        if hours.last().is_none_or(|last| last.start != start && hours.len() < UNSAVED_MAX) {
            hours.push(Hour { id: rand::random(), start, rows: Vec::new() });
        }
        let Some(hour) = hours.last_mut() else { return };
        let mut sums = Sums::from_iter(std::mem::take(&mut hour.rows));
        for row in rows {
            if sums.len() < ROWS_MAX || sums.has(&row) {
                sums.add(row);
            } else {
                sums.add(UsageRow {
                    client: OTHER.to_owned(),
                    name: String::new(),
                    model: String::new(),
                    ..row
                });
            }
        }
        (hour.rows, *is_saved) = (sums.into_rows(), false);
    }

    /// Writes what has changed. Blocks, and must not run twice at once.
    pub(super) fn save(&self) -> io::Result<()> {
        let mut hours = match &mut *self.state.lock() {
            State { is_saved: true, .. } => return Ok(()),
            State { hours, is_saved } => {
                *is_saved = true;
                hours.clone()
            }
        };
        let last = hours.split_off(hours.len().saturating_sub(1));
        self.write(hours, &last).inspect_err(|_| self.state.lock().is_saved = false)
    }

    fn write(&self, ended: Vec<Hour>, last: &Vec<Hour>) -> io::Result<()> {
        if !self.directory.exists() {
            make_private_directory(&self.directory)?;
        }
        for hour in ended {
            let (id, date) = (hour.id, time::text(hour.start * 1000));
            let day = file(self.directory.join(format!("{}.json", &date[..10])));
            let mut hours = day.read_or_reset()?;
            hours.retain(|known| known.id != id);
            hours.push(hour);
            day.write(&hours)?;
            self.state.lock().hours.retain(|known| known.id != id);
            self.delete_oldest()?;
        }
        file(self.directory.join(CURRENT)).write(last)
    }

    /// Goes by count and not by age, so that a wrong clock deletes nothing.
    fn delete_oldest(&self) -> io::Result<()> {
        let mut bytes = 0;
        for (newer, (_, path)) in self.days()?.into_iter().rev().enumerate() {
            bytes += fs::metadata(&path)?.len();
            if newer >= DAYS_MAX || bytes > BYTES_MAX {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Returns the rows of a query, and stops once they are too many. Blocks.
    pub(super) fn rows(&self, query: &UsageQuery) -> io::Result<Vec<UsageRow>> {
        // First, so that an hour that moves to its file meanwhile is not missed.
        let current = self.state.lock().hours.clone();
        let ids = Vec::from_iter(current.iter().map(|hour| hour.id));
        let selected =
            |hour: Hour| hour.rows.into_iter().filter_map(move |row| query.select(hour.start, row));
        let mut sums = Sums::from_iter(current.into_iter().flat_map(selected));
        for (_, path) in self.days()?.into_iter().filter(|(start, _)| query.overlaps(*start, DAY_S)) {
            let unreadable =
                |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
            let hours = file(path.clone()).read().map_err(unreadable)?.unwrap_or_default();
            hours
                .into_iter()
                .filter(|hour| !ids.contains(&hour.id))
                .flat_map(selected)
                .for_each(|row| sums.add(row));
            if sums.is_too_large() {
                break;
            }
        }
        Ok(sums.into_rows())
    }

    /// Returns the files of days with their starts, the oldest first.
    fn days(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let day = |entry: fs::DirEntry| {
            let date = entry.file_name().to_str()?.strip_suffix(".json")?.to_owned();
            Some((time::parse(&format!("{date}T00:00:00Z"))? / 1000, entry.path()))
        };
        let mut days: Vec<_> = entries.into_iter().filter_map(day).collect();
        days.sort();
        Ok(days)
    }
}

fn file(path: PathBuf) -> StateFile<Vec<Hour>> {
    StateFile::new(path, BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;
    use crate::usage::{Counts, Step};

    const START: u64 = 20_000 * DAY_S;

    fn row(client: u32, model: &str) -> UsageRow {
        let counts = Counts { requests: 1, ..Counts::default() };
        UsageRow {
            time: None,
            client: client.to_string(),
            name: String::new(),
            model: model.to_owned(),
            counts,
        }
    }

    #[test]
    fn a_query_equals_the_sum_of_all_that_was_saved_through_crashes_and_clock_changes() {
        for seed in lineside_testing::seeds(8) {
            let (mut random, directory) = (StdRng::seed_from_u64(seed), tempfile::tempdir().unwrap());
            let (open, current) = (|| History::open(directory.path().into()), directory.path().join(CURRENT));
            let (mut history, mut now, mut events) = (open(), START, Vec::new());
            for _ in 0..60 {
                now = now + random.random_range(0..3 * HOUR_S) - HOUR_S / 2;
                let new = row(random.random_range(0..3), ["add", "embed"][random.random_range(0..2)]);
                let before = fs::read(&current).ok();
                history.add(vec![new.clone()], now);
                history.save().unwrap();
                match (random.random_range(0..6), before) {
                    // A crash before the last write loses that write alone.
                    (0, Some(before)) => {
                        fs::write(&current, before).unwrap();
                        history = open();
                        continue;
                    }
                    (1, _) => history = open(),
                    _ => {}
                }
                events.push((now, new));
            }
            let [since, until] = [0, 30].map(|from| START + random.random_range(from..from + 30) * HOUR_S);
            let query = UsageQuery {
                since: since + 59,
                until: Some(until),
                step: Some(Step::Day),
                ..UsageQuery::default()
            };
            let mut expected = BTreeMap::new();
            for (at, row) in events.into_iter().filter(|(at, _)| (since..until).contains(at)) {
                *expected.entry((Some(at / DAY_S * DAY_S), row.client, row.model)).or_insert(0) += 1;
            }
            let found = history.rows(&query).unwrap().into_iter();
            let found = BTreeMap::from_iter(
                found.map(|row| ((row.time, row.client, row.model), row.counts.requests)),
            );
            assert_eq!(found, expected, "seed {seed}");
        }
    }

    #[test]
    fn rows_and_days_are_bounded_and_the_total_stays() {
        let directory = tempfile::tempdir().unwrap();
        let history = History::open(directory.path().into());
        history.add((0..5000).map(|client| row(client, "add")).collect(), START);
        let rows = history.rows(&UsageQuery::default()).unwrap();
        assert_eq!((rows.len(), rows.iter().map(|row| row.counts.requests).sum()), (ROWS_MAX + 1, 5000_u64));

        for day in 0..DAYS_MAX as u64 {
            fs::write(directory.path().join(format!("{}.json", &time::text(day * DAY_S * 1000)[..10])), "[]")
                .unwrap();
        }
        history.add(vec![row(0, "add")], START + DAY_S);
        history.save().unwrap();
        let days = history.days().unwrap();
        assert_eq!((days.len(), days[0].0, days[DAYS_MAX - 1].0), (DAYS_MAX, DAY_S, START));
    }
}
