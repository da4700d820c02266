//! The order of waiting jobs. Every query is one seek in an index, however long the queue is.
//!
//! Jobs start by their owner's priority, and each lower one leads once in [`Priority::TURNS`] starts. Within a model and
//! that priority, owners take turns. A job's own priority orders only the jobs of its owner. Within it, the owner's
//! sources take turns: each batch, each broker, and its single jobs together. Within a source, jobs start in the order
//! of their arrival.

use std::collections::BTreeMap;

use lineside_wire::{CallPriority, Priority};
use rusqlite::{OptionalExtension as _, Params, params, types::Value};

use super::Table;
use crate::{
    JobId, Owner, StoreError,
    job::{RANKS_APART, priority_of, rank_before},
};

/// A job's source, exactly as the index `jobs_by_source` has it.
const SOURCE: &str = "coalesce(broker, batch, '')";

/// The waiting jobs of model `?1`.
const WAITING: &str = "jobs INDEXED BY jobs_by_source WHERE status = 'waiting' AND model = ?1";

/// The maximum number of cursors. Beyond it, all are reset.
const CURSORS_MAX: usize = 16_384;

/// The cap on a reported queue position, so that a long queue does not slow down responses.
const AHEAD_MAX: i64 = 10_000;

/// The round-robin cursors.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    /// The owner served last, by model and the owners' priority.
    owners: BTreeMap<(String, Priority), Vec<u8>>,
    /// The source served last, by model, rank and owner.
    sources: BTreeMap<(String, i64, Vec<u8>), Value>,
    /// The jobs that have started, by model.
    starts: BTreeMap<String, u32>,
}

impl Table {
    pub(in crate::sqlite) fn models(&self) -> Result<Vec<(String, CallPriority)>, StoreError> {
        let mut models = self.db.prepare_cached(
            "WITH RECURSIVE each (model) AS (SELECT min(model) FROM jobs WHERE status = 'waiting' UNION ALL \
             SELECT (SELECT min(model) FROM jobs WHERE status = 'waiting' AND model > each.model) FROM each \
             WHERE each.model IS NOT NULL) \
             SELECT model FROM each WHERE model IS NOT NULL",
        )?;
        let models: Vec<String> = models.query_map((), |row| row.get(0))?.collect::<Result<_, _>>()?;
        let mut heads = Vec::new();
        for model in models {
            heads.extend(self.first("ORDER BY rank, owner", [&model])?.map(|head| (model, head)));
        }
        // The numbers of different owners are not comparable.
        let is_of_one = heads.array_windows().all(|[(_, one), (_, other)]| one.owner == other.owner);
        let priority = |rank| match priority_of(rank) {
            priority if is_of_one => priority,
            priority => CallPriority { requested: 0, ..priority },
        };
        Ok(heads.into_iter().map(|(model, head)| (model, priority(head.rank))).collect())
    }

    /// Ranks the present and future jobs of these owners by these priorities.
    pub(in crate::sqlite) fn set_priorities(
        &mut self,
        priorities: Vec<(Owner, Priority)>,
    ) -> Result<(), StoreError> {
        let priorities =
            BTreeMap::from_iter(priorities.into_iter().map(|(owner, it)| (owner.as_bytes().to_vec(), it)));
        for (owner, priority) in
            priorities.iter().filter(|(owner, it)| self.priorities.get(*owner) != Some(it))
        {
            self.run(
                "UPDATE jobs SET rank = (rank + ?3) % ?3 + ?2 WHERE owner = ?1 AND rank NOT BETWEEN ?2 AND ?2 + ?3",
                params![owner, rank_before(*priority), RANKS_APART],
            )?;
        }
        self.priorities = priorities;
        Ok(())
    }

    pub(super) fn priority(&self, owner: &Owner) -> Priority {
        self.priorities.get(owner.as_bytes()).copied().unwrap_or_default()
    }

    /// Returns the job of a model whose turn it is, and moves the cursors past it.
    pub(super) fn take_turn(&mut self, model: &str) -> Result<Option<JobId>, StoreError> {
        let Some(mut first) = self.first("ORDER BY rank, owner", [model])? else { return Ok(None) };
        let starts = self.cursors.starts.entry(model.to_owned()).or_default();
        *starts = (*starts + 1) % Priority::TURNS;
        if let Some(leading) = Priority::leading(*starts) {
            first = self
                .first("AND rank > ?2 ORDER BY rank, owner", params![model, rank_before(leading)])?
                .unwrap_or(first);
        }
        let level = (model.to_owned(), priority_of(first.rank).client);
        let mut next = self.next_owner(&level, first)?;
        let rank = next.rank;
        let of_owner = (model.to_owned(), rank, next.owner.clone());
        if let Some(last) = self.cursors.sources.get(&of_owner) {
            let later = format!("AND rank = ?2 AND owner = ?3 AND {SOURCE} > ?4 ORDER BY owner");
            next = self.first(&later, params![model, rank, of_owner.2, last])?.unwrap_or(next);
        }
        if self.cursors.sources.len() >= CURSORS_MAX {
            self.cursors = Cursors::default();
        }
        self.cursors.owners.insert(level, next.owner);
        self.cursors.sources.insert(of_owner, next.source);
        Ok(Some(JobId { member: self.member, number: next.number.cast_unsigned() }))
    }

    /// Returns the most urgent job of the owner whose turn it is. `first` is the first job of the owners' `level`.
    fn next_owner(
        &self,
        level @ (model, priority): &(String, Priority),
        first: Waiting,
    ) -> Result<Waiting, StoreError> {
        let last = self.cursors.owners.get(level).cloned().unwrap_or_default();
        let (mut candidates, mut head) = (Vec::new(), Some(first));
        // Two seeks for each priority that jobs have, of which few are in use.
        while let Some(first) = head {
            let rank = first.rank;
            let later =
                self.first("AND rank = ?2 AND owner > ?3 ORDER BY owner", params![model, rank, last])?;
            candidates.push(later.unwrap_or(first));
            let end = rank_before(*priority) + RANKS_APART;
            head =
                self.first("AND rank > ?2 AND rank < ?3 ORDER BY rank, owner", params![model, rank, end])?;
        }
        let next = candidates.into_iter().min_by_key(|job| (job.owner <= last, job.owner.clone(), job.rank));
        Ok(next.expect("the first job is a candidate"))
    }

    /// Counts the jobs that start before a waiting one: those of a higher priority, and earlier ones of its source.
    pub(super) fn ahead(&self, id: JobId, model: &str) -> Result<u64, StoreError> {
        let own = format!("SELECT rank, owner, {SOURCE}, seq FROM jobs WHERE number = ?1");
        let (rank, owner, source, seq): (i64, Value, Value, i64) =
            self.db.prepare_cached(&own)?.query_row([id.number.cast_signed()], |row| {
                Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?))
            })?;
        let mut count = self.db.prepare_cached(&format!(
            "SELECT count(*) FROM (SELECT 1 FROM (SELECT rank, owner FROM {WAITING} AND rank < ?2 LIMIT ?6) \
             WHERE rank < ?7 OR owner = ?3 UNION ALL \
             SELECT 1 FROM {WAITING} AND rank = ?2 AND owner = ?3 AND {SOURCE} = ?4 AND seq < ?5 LIMIT ?6)"
        ))?;
        let count: i64 = count.query_row(
            params![model, rank, owner, source, seq, AHEAD_MAX, rank_before(priority_of(rank).client)],
            |row| row.get(0),
        )?;
        Ok(count.cast_unsigned())
    }

    /// Returns the first waiting job that matches. `filter` must end with the start of an `ORDER BY` clause.
    fn first(&self, filter: &str, params: impl Params) -> Result<Option<Waiting>, StoreError> {
        let select =
            format!("SELECT number, rank, owner, {SOURCE} FROM {WAITING} {filter}, {SOURCE}, seq LIMIT 1");
        let first = self.db.prepare_cached(&select)?.query_row(params, |row| {
            Ok(Waiting { number: row.get(0)?, rank: row.get(1)?, owner: row.get(2)?, source: row.get(3)? })
        });
        Ok(first.optional()?)
    }
}

/// The place of a waiting job in the index.
struct Waiting {
    number: i64,
    rank: i64,
    owner: Vec<u8>,
    source: Value,
}
