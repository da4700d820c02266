//! Searches.
//!
//! A search selects the facets that match, and reads the newest entries of each. Every entry that it reads matches,
//! so its cost depends on the number of facets and on the limit, and not on the number of records.

use std::{
    collections::{BTreeSet, HashMap},
    path::Path,
};

use rusqlite::{Connection, OptionalExtension as _, params};

use super::{DatabaseError, OpenError, Row, connect_to_read, signed, unsigned};
use crate::{Filter, Member, Record, RecordId, RecordPage, Search, Series, SeriesQuery, Verdict, in_scope};

/// A page ends once its rows have this size, so that it fits a message between members.
const PAGE_BYTES_MAX: usize = 2 << 20;

const FACETS: &str = "SELECT id, model, verdict FROM facets WHERE label = ?1 AND model = coalesce(?2, model) \
    AND version = coalesce(?3, version) AND station = coalesce(?4, station) \
    AND has_image = coalesce(?5, has_image) AND corrected = coalesce(?6, corrected)";
/// It reads all facets, so it runs only for a label that no record has as it is written.
const SPELLING: &str = "SELECT label FROM facets WHERE label = ?1 \
    UNION ALL SELECT label FROM facets WHERE label = ?1 COLLATE NOCASE LIMIT 1";
const ENTRIES: &str = "SELECT time_ms, sequence FROM entries WHERE facet = ?1 AND ?2 IS NULL \
    AND time_ms >= ?3 AND (time_ms, sequence) < (?4, ?5) ORDER BY time_ms DESC, sequence DESC";
const ENTRIES_OF_PART: &str = "SELECT time_ms, sequence FROM entries INDEXED BY entries_by_part \
    WHERE facet = ?1 AND part = ?2 \
    AND time_ms >= ?3 AND (time_ms, sequence) < (?4, ?5) ORDER BY time_ms DESC, sequence DESC";
const COUNTS: &str =
    "SELECT time_ms, facet, count FROM counts WHERE span_ms = ? AND time_ms >= ? AND time_ms < ?";

/// A record's time and sequence number: its place in a search.
type Position = (u64, u64);

/// A connection that only reads.
#[derive(Debug)]
pub(crate) struct Reader {
    db: Connection,
    member: Member,
}

impl Reader {
    pub(crate) fn open(directory: &Path, member: Member) -> Result<Self, OpenError> {
        Ok(Self { db: connect_to_read(directory).map_err(|error| OpenError::of(directory, &error))?, member })
    }

    pub(crate) fn get(&self, id: &RecordId) -> Result<Option<Record>, DatabaseError> {
        Ok(Row::load(&self.db, id)?.map(|(row, _)| row.into_record(&self.member)).transpose()?)
    }

    pub(crate) fn search(&self, search: &Search) -> Result<RecordPage, DatabaseError> {
        // One snapshot: a correction moves a record to other facets.
        let _snapshot = self.db.unchecked_transaction()?;
        let (mut page, mut bytes) = (RecordPage::default(), 0);
        for (time_ms, sequence) in self.newest(search, search.limit + 1)? {
            if page.records.len() == search.limit || bytes >= PAGE_BYTES_MAX {
                page.next = page.records.last().map(|record| record.id.clone());
                break;
            }
            let id = RecordId { time_ms, sequence, member: String::new() };
            let (row, size) = Row::load(&self.db, &id)?.ok_or(rusqlite::Error::QueryReturnedNoRows)?;
            bytes += size;
            page.records.push(row.into_record(&self.member)?);
        }
        Ok(page)
    }

    /// Fills `series`, which is [`Series::empty`] of `query`.
    pub(crate) fn count(&self, query: &SeriesQuery, series: &mut Series) -> Result<(), DatabaseError> {
        let (Some(span_ms), Some(first)) = (query.span_ms(), series.buckets.first()) else { return Ok(()) };
        let _snapshot = self.db.unchecked_transaction()?;
        let facets: HashMap<i64, Verdict> = self.facets(&query.filter())?.into_iter().collect();
        let mut counts = self.db.prepare_cached(COUNTS)?;
        let mut rows = counts.query([span_ms, first.time_ms, query.until_ms].map(signed))?;
        while let Some(row) = rows.next()? {
            if let Some(verdict) = facets.get(&row.get(1)?) {
                series.count(unsigned(row, 0)?, *verdict, unsigned(row, 2)?);
            }
        }
        Ok(())
    }

    /// The `count` newest matches, newest first.
    fn newest(&self, search: &Search, count: usize) -> rusqlite::Result<Vec<Position>> {
        let filter = &search.filter;
        let since = signed(filter.since_ms.unwrap_or(0));
        let (time_ms, sequence) = self.end(search);
        let mut entries =
            self.db.prepare_cached(if filter.part.is_some() { ENTRIES_OF_PART } else { ENTRIES })?;
        let mut newest = BTreeSet::new();
        // Later facets tend to have the newer records, and leave the earlier ones little to add.
        for (facet, _) in self.facets(filter)?.into_iter().rev() {
            let mut rows =
                entries.query(params![facet, filter.part, since, signed(time_ms), signed(sequence)])?;
            while let Some(row) = rows.next()? {
                let position = (unsigned(row, 0)?, unsigned(row, 1)?);
                newest.insert(position);
                if newest.len() > count && newest.pop_first() == Some(position) {
                    break;
                }
            }
        }
        Ok(newest.into_iter().rev().collect())
    }

    /// The first position that is too new.
    fn end(&self, search: &Search) -> Position {
        let until = (search.filter.until_ms.unwrap_or(u64::MAX), 0);
        let Some(cursor) = &search.cursor else { return until };
        // Two members can have the same position. Their ids decide, as they do in `RecordPage::merge`.
        until.min((cursor.time_ms, cursor.sequence + u64::from(self.member.id < cursor.member)))
    }

    /// The facets that match, in the order of their creation.
    fn facets(&self, filter: &Filter) -> rusqlite::Result<Vec<(i64, Verdict)>> {
        let spelling = |label| {
            self.db.prepare_cached(SPELLING)?.query_row([label], |row| row.get::<_, String>(0)).optional()
        };
        let label = match &filter.label {
            Some(label) => spelling(label)?.unwrap_or_else(|| label.clone()),
            None => String::new(),
        };
        let Filter { model, version, station, has_image, corrected, .. } = filter;
        let mut statement = self.db.prepare_cached(FACETS)?;
        let mut rows = statement.query(params![label, model, version, station, has_image, corrected])?;
        let mut facets = Vec::new();
        while let Some(row) = rows.next()? {
            let verdict = row.get_ref(2)?.as_str()?.parse().unwrap_or(Verdict::Error);
            if (filter.verdicts.is_empty() || filter.verdicts.contains(&verdict))
                && in_scope(filter.scope.as_deref(), row.get_ref(1)?.as_str()?)
            {
                facets.push((row.get(0)?, verdict));
            }
        }
        facets.sort_unstable();
        Ok(facets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::{connect, write::DELETE_ENTRIES};

    /// The database has no statistics, so an empty one gets the same plans as a full one.
    #[test]
    fn every_statement_seeks_and_none_sorts() {
        let directory = tempfile::tempdir().unwrap();
        let db = connect(directory.path()).unwrap();
        let plan = |sql: &str| {
            let mut plan = db.prepare(&format!("EXPLAIN QUERY PLAN {sql}")).unwrap();
            let steps = plan.raw_query().mapped(|row| row.get::<_, String>(3));
            steps.map(Result::unwrap).collect::<Vec<_>>().join("; ")
        };
        let range = "time_ms>? AND (time_ms,sequence)<(?,?))";
        for (sql, end) in [
            (FACETS, "(label=?)".to_owned()),
            (ENTRIES, format!("PRIMARY KEY (facet=? AND {range}")),
            (ENTRIES_OF_PART, format!("COVERING INDEX entries_by_part (facet=? AND part=? AND {range}")),
            (COUNTS, "PRIMARY KEY (span_ms=? AND time_ms>? AND time_ms<?)".to_owned()),
        ] {
            let plan = plan(sql);
            assert!(plan.starts_with("SEARCH") && plan.ends_with(&end) && !plan.contains(';'), "{plan}");
        }
        let plan = plan(DELETE_ENTRIES);
        assert!(plan.contains("PRIMARY KEY (facet=? AND time_ms=? AND sequence=?)"), "{plan}");
        assert!(!plan.contains("SCAN records"), "{plan}");
    }
}
