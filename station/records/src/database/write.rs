//! Every change of the database. Each is one transaction.

use std::{collections::HashMap, ops::Range, path::Path};

use rusqlite::{Connection, OptionalExtension as _, TransactionBehavior, params};

use super::{Body, DatabaseError, OpenError, Row, connect, row::to_json, signed, unsigned};
use crate::{
    Correction, ImageInfo, Member, NoImage, Record, RecordId, images::size_on_disk, retention::Reading,
    series::SPANS_MS,
};

/// Free pages are given back beyond this size. Less is soon used again.
const FREE_BYTES_MAX: u64 = 2 << 20;
/// Most free pages that one transaction gives back.
const VACUUM_PAGES: u32 = 512;
/// Most records that one transaction deletes: twice a batch, so that deleting keeps up with writing.
const DELETED_MAX: i64 = 4096;

pub(super) const DELETE_ENTRIES: &str = "DELETE FROM entries WHERE (facet, time_ms, sequence) IN \
    (SELECT value, time_ms, sequence FROM records, json_each(facets) WHERE sequence >= ? AND sequence < ?)";

/// The oldest records with an image, of one class: 0 is OK or without a verdict, 1 any other verdict, 2 corrected.
const OLDEST_IMAGES: &str = "SELECT sequence, time_ms FROM entries WHERE facet IN \
    (SELECT id FROM facets WHERE label = '' AND has_image \
     AND iif(corrected, 2, verdict NOT IN ('ok', 'none')) = ?) ORDER BY sequence LIMIT ?";

/// The connection that writes.
#[derive(Debug)]
pub(crate) struct Database {
    db: Connection,
}

/// What the store holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage {
    /// The records' sequence numbers. The next record gets the end.
    pub(crate) sequences: Range<u64>,
    /// The pages in use.
    pub(crate) row_bytes: u64,
    pub(crate) image_bytes: u64,
    /// The clocks at the last commit.
    pub(crate) saved: Reading,
    /// The oldest record's time, and when it was written.
    pub(crate) oldest: Option<Reading>,
}

impl Usage {
    /// The room that the store needs on its disk, with that of a backup's snapshot.
    pub(crate) const fn footprint(&self) -> u64 {
        self.image_bytes + 2 * self.row_bytes
    }
}

/// An image that its row no longer names.
#[derive(Debug)]
pub(crate) struct DetachedImage {
    pub(crate) sequence: u64,
    pub(crate) info: ImageInfo,
    /// When it was written.
    pub(crate) store_ms: u64,
    pub(crate) is_ok: bool,
}

/// The ids of the facets that one transaction has used, by label, model, version, station, verdict, image, correction.
type FacetIds<'a> = HashMap<([&'a str; 5], bool, bool), i64>;

impl Database {
    pub(crate) fn open(directory: &Path) -> Result<(Self, Usage), OpenError> {
        let database = Self { db: connect(directory)? };
        database.db.set_prepared_statement_cache_capacity(32);
        let usage = database.usage().map_err(|error| OpenError::of(directory, &error.0))?;
        Ok((database, usage))
    }

    pub(crate) fn usage(&self) -> Result<Usage, DatabaseError> {
        let sql = "SELECT sequence, store_ms, time_ms FROM records ORDER BY sequence LIMIT 1";
        let reading = |row: &rusqlite::Row<'_>| {
            Ok((unsigned(row, 0)?, Reading { store_ms: unsigned(row, 1)?, wall_ms: unsigned(row, 2)? }))
        };
        let oldest = self.db.prepare_cached(sql)?.query_row((), reading).optional()?;
        let sql = "SELECT next_sequence, store_ms, wall_ms, image_bytes FROM state";
        let ((next, saved), image_bytes) =
            self.db.prepare_cached(sql)?.query_row((), |row| Ok((reading(row)?, unsigned(row, 3)?)))?;
        let pages = self.pragma("page_count")?.saturating_sub(self.pragma("freelist_count")?);
        Ok(Usage {
            sequences: oldest.map_or(next, |(first, _)| first)..next,
            row_bytes: pages * self.pragma("page_size")?,
            image_bytes,
            saved,
            oldest: oldest.map(|(_, reading)| reading),
        })
    }

    /// Appends rows, whose sequence numbers follow the last one, and saves the clocks.
    pub(crate) fn insert(&mut self, rows: &[Row], now: Reading) -> Result<(), DatabaseError> {
        let transaction = self.db.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let (mut ids, mut counts, mut image_bytes) = (FacetIds::new(), HashMap::new(), 0);
        for row in rows {
            let facets = add_entries(&transaction, row, &mut ids)?;
            let bytes = signed(row.body.image.as_ref().map_or(0, |image| size_on_disk(image.bytes)));
            transaction.prepare_cached("INSERT INTO records VALUES (?, ?, ?, ?, ?, ?, ?)")?.execute(
                params![
                    signed(row.sequence),
                    signed(row.time_ms),
                    signed(now.store_ms),
                    bytes,
                    to_json(&facets)?,
                    to_json(&row.body)?,
                    row.prediction,
                ],
            )?;
            image_bytes += bytes;
            for span_ms in SPANS_MS {
                *counts.entry((span_ms, row.time_ms - row.time_ms % span_ms, facets[0])).or_insert(0) += 1;
            }
        }
        let sql =
            "INSERT INTO counts VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE SET count = count + excluded.count";
        for ((span_ms, time_ms, facet), count) in counts {
            transaction.prepare_cached(sql)?.execute([signed(span_ms), signed(time_ms), facet, count])?;
        }
        let sql = "UPDATE state SET next_sequence = next_sequence + ?, image_bytes = image_bytes + ?, \
                   store_ms = ?, wall_ms = ?";
        let values = [signed(rows.len() as u64), image_bytes, signed(now.store_ms), signed(now.wall_ms)];
        transaction.prepare_cached(sql)?.execute(values)?;
        Ok(transaction.commit()?)
    }

    /// `None` if there is no such record.
    pub(crate) fn get(&self, id: &RecordId, member: &Member) -> Result<Option<Record>, DatabaseError> {
        Ok(Row::load(&self.db, id)?.map(|(row, _)| row.into_record(member)).transpose()?)
    }

    /// Sets or withdraws a correction, and notes an `image` that was stored for it. `None` if there is no such record.
    pub(crate) fn correct(
        &mut self,
        id: &RecordId,
        correction: Option<Correction>,
        image: Option<ImageInfo>,
        member: &Member,
    ) -> Result<Option<Record>, DatabaseError> {
        let transaction = self.db.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let Some((mut row, _)) = Row::load(&transaction, id)? else { return Ok(None) };
        row.body.correction = correction;
        if let Some(image) = image {
            let bytes = signed(size_on_disk(image.bytes));
            transaction.execute(
                "UPDATE records SET image_bytes = ? WHERE sequence = ?",
                [bytes, signed(row.sequence)],
            )?;
            transaction.execute("UPDATE state SET image_bytes = image_bytes + ?", [bytes])?;
            (row.body.image, row.body.no_image) = (Some(image), None);
        }
        rewrite(&transaction, &row)?;
        transaction.commit()?;
        Ok(Some(row.into_record(member)?))
    }

    /// Returns the sequence numbers of the records with an image, in order.
    pub(crate) fn image_sequences(&self) -> Result<Vec<u64>, DatabaseError> {
        let sql = "SELECT sequence FROM entries WHERE facet IN \
            (SELECT id FROM facets WHERE label = '' AND has_image) ORDER BY sequence";
        Ok(self.db.prepare(sql)?.query_map([], |row| unsigned(row, 0))?.collect::<Result<_, _>>()?)
    }

    /// Takes the oldest images of the least important class out of their rows: at least `needed` bytes if it has them,
    /// and at most `ahead` more in further images. The caller removes the files.
    pub(crate) fn detach_images(
        &mut self,
        needed: u64,
        ahead: u64,
    ) -> Result<Vec<DetachedImage>, DatabaseError> {
        let transaction = self.db.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let (mut detached, mut freed) = (Vec::new(), 0);
        for class in 0..3 {
            let read = |row: &rusqlite::Row<'_>| {
                Ok(RecordId {
                    sequence: unsigned(row, 0)?,
                    time_ms: unsigned(row, 1)?,
                    member: String::new(),
                })
            };
            let oldest: Vec<_> = transaction
                .prepare_cached(OLDEST_IMAGES)?
                .query_map([class, DELETED_MAX], read)?
                .collect::<Result<_, _>>()?;
            for id in oldest {
                let Some((mut row, _)) = Row::load(&transaction, &id)? else { continue };
                let Some(info) = row.body.image.take() else { continue };
                let bytes = size_on_disk(info.bytes);
                if freed >= needed && freed + bytes > needed + ahead {
                    break;
                }
                freed += bytes;
                row.body.no_image = Some(NoImage::DiskFull);
                rewrite(&transaction, &row)?;
                let sql = "UPDATE records SET image_bytes = 0 WHERE sequence = ? RETURNING store_ms";
                let store_ms = transaction
                    .prepare_cached(sql)?
                    .query_row([signed(id.sequence)], |row| unsigned(row, 0))?;
                detached.push(DetachedImage { sequence: id.sequence, info, store_ms, is_ok: class == 0 });
            }
            if !detached.is_empty() {
                break;
            }
        }
        transaction.execute("UPDATE state SET image_bytes = image_bytes - ?", [signed(freed)])?;
        transaction.commit()?;
        Ok(detached)
    }

    /// Deletes the oldest records: those written before `expired_ms`, and enough to free about `bytes` of rows. It may take
    /// several calls.
    pub(crate) fn delete_oldest(
        &mut self,
        usage: &Usage,
        bytes: u64,
        expired_ms: u64,
    ) -> Result<(), DatabaseError> {
        let transaction = self.db.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let row_bytes = usage.row_bytes / (usage.sequences.end - usage.sequences.start).max(1);
        let (mut end, mut freed, mut image_bytes) = (0, 0, 0);
        {
            let sql = "SELECT sequence, store_ms, image_bytes FROM records ORDER BY sequence LIMIT ?";
            let mut oldest = transaction.prepare_cached(sql)?;
            let mut rows = oldest.query([DELETED_MAX])?;
            while let Some(row) = rows.next()?
                && (freed < bytes || unsigned(row, 1)? < expired_ms)
            {
                end = row.get::<_, i64>(0)? + 1;
                image_bytes += unsigned(row, 2)?;
                freed += row_bytes;
            }
        }
        transaction.execute(DELETE_ENTRIES, [0, end])?;
        transaction.execute("DELETE FROM records WHERE sequence < ?", [end])?;
        transaction.execute("UPDATE state SET image_bytes = image_bytes - ?", [signed(image_bytes)])?;
        Ok(transaction.commit()?)
    }

    /// Deletes the counts before a time, and the facets that nothing uses any more.
    pub(crate) fn prune(&mut self, before_ms: u64) -> Result<(), DatabaseError> {
        let transaction = self.db.transaction_with_behavior(TransactionBehavior::Immediate)?;
        // Whole quarters of an hour, so that both spans have the same facets.
        let before_ms = before_ms - before_ms % SPANS_MS[1];
        for span_ms in SPANS_MS {
            let sql = "DELETE FROM counts WHERE span_ms = ? AND time_ms < ?";
            transaction.execute(sql, [span_ms, before_ms].map(signed))?;
        }
        let sql = "DELETE FROM facets WHERE NOT EXISTS (SELECT 1 FROM entries WHERE facet = id) \
                   AND id NOT IN (SELECT facet FROM counts WHERE span_ms = ?)";
        transaction.execute(sql, [signed(SPANS_MS[1])])?;
        Ok(transaction.commit()?)
    }

    /// Gives free pages back to the file system, if there are many.
    pub(crate) fn shrink(&self) -> Result<(), DatabaseError> {
        let free_pages = self.pragma("freelist_count")?;
        if free_pages * self.pragma("page_size")? > FREE_BYTES_MAX {
            // In steps, since each page that moves goes through the write-ahead log.
            for _ in 0..free_pages.div_ceil(VACUUM_PAGES.into()) {
                self.db.pragma(None, "incremental_vacuum", VACUUM_PAGES, |_| Ok(()))?;
            }
            self.db.pragma(None, "wal_checkpoint", "TRUNCATE", |_| Ok(()))?;
        }
        Ok(())
    }

    /// Moves the write-ahead log into the file. The next commit reuses the log's room, which a full disk still has.
    pub(crate) fn checkpoint(&self) -> Result<(), DatabaseError> {
        Ok(self.db.pragma_query(None, "wal_checkpoint", |_| Ok(()))?)
    }

    fn pragma(&self, name: &str) -> rusqlite::Result<u64> {
        self.db.pragma_query_value(None, name, |row| unsigned(row, 0))
    }
}

/// Stores a row's changed body, and moves it to the facets that match it now.
fn rewrite(db: &Connection, row: &Row) -> rusqlite::Result<()> {
    db.prepare_cached(DELETE_ENTRIES)?.execute([row.sequence, row.sequence + 1].map(signed))?;
    let facets = add_entries(db, row, &mut FacetIds::new())?;
    let values = (to_json(&facets)?, to_json(&row.body)?, signed(row.sequence));
    db.prepare_cached("UPDATE records SET facets = ?, body = ? WHERE sequence = ?")?.execute(values).map(drop)
}

/// Adds a record to its facets, and returns them. The first is the one without a label.
fn add_entries<'a>(db: &Connection, row: &'a Row, ids: &mut FacetIds<'a>) -> rusqlite::Result<Vec<i64>> {
    let labels = row.body.labels.iter().map(|found| found.label.as_str());
    let mut insert = db.prepare_cached("INSERT INTO entries VALUES (?, ?, ?, ?)")?;
    let add = |label| {
        let facet = facet_id(db, &row.body, label, ids)?;
        insert.execute((facet, signed(row.time_ms), signed(row.sequence), &row.body.part))?;
        Ok(facet)
    };
    [""].into_iter().chain(labels).map(add).collect()
}

fn facet_id<'a>(
    db: &Connection,
    body: &'a Body,
    label: &'a str,
    ids: &mut FacetIds<'a>,
) -> rusqlite::Result<i64> {
    let [version, station] = [&body.version, &body.station].map(|text| text.as_deref().unwrap_or_default());
    let (model, verdict) = (body.model.as_str(), body.verdict.name());
    let (has_image, corrected) = (body.image.is_some(), body.correction.is_some());
    let key = ([label, model, version, station, verdict], has_image, corrected);
    if let Some(id) = ids.get(&key) {
        return Ok(*id);
    }
    let values = (label, model, version, station, verdict, has_image, corrected);
    let sql = "SELECT id FROM facets \
               WHERE (label, model, version, station, verdict, has_image, corrected) = (?, ?, ?, ?, ?, ?, ?)";
    let id = match db.prepare_cached(sql)?.query_row(values, |row| row.get(0)).optional()? {
        Some(id) => id,
        None => db.prepare_cached("INSERT INTO facets VALUES (NULL, ?, ?, ?, ?, ?, ?, ?)")?.insert(values)?,
    };
    ids.insert(key, id);
    Ok(id)
}
