//! Conversions between columns and Rust types.

use lineside_wire::NodeId;
use rusqlite::Row;
use serde::Deserialize;

use super::payload::Body;
use crate::{Attempt, Job, JobId, Owner, Status, UnixMs, job::priority_of};

/// The columns that [`job`] reads, in its order.
pub(super) const JOB: &str = "number, owner, model, version, status, rank, created_at, scheduled_at, cancel_at, started_at, \
                              ended_at, expires_at, attempt, attempts_before, attempts, custom_id, change, known_as, copies";

/// The status of a job that must not run until it is known whether another member has taken it over.
pub(super) const HELD: &str = "held";

/// Converts to SQLite's signed integer, saturating. Larger times and sizes are effectively infinite.
pub(super) fn sql(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

pub(super) fn job(member: NodeId, row: &Row<'_>) -> rusqlite::Result<Job> {
    let time = |column: usize| row.get::<_, Option<i64>>(column).map(|time| time.map(i64::cast_unsigned));
    let status: String = row.get(4)?;
    let attempts: String = row.get(14)?;
    let owner = row.get_ref(1)?.as_blob()?;
    let known_as: Option<String> = row.get(17)?;
    Ok(Job {
        id: JobId { member, number: row.get::<_, i64>(0)?.cast_unsigned() },
        known_as: known_as.and_then(|id| id.parse().ok()),
        owner: Owner::from_bytes(owner).ok_or(rusqlite::Error::InvalidColumnName("owner".to_owned()))?,
        model: row.get(2)?,
        version: row.get(3)?,
        status: self::status(&status),
        priority: priority_of(row.get(5)?).requested,
        created_at: time(6)?.unwrap_or_default(),
        scheduled_at: time(7)?,
        cancel_at: time(8)?,
        started_at: time(9)?,
        ended_at: time(10)?,
        expires_at: time(11)?,
        attempt: row.get(12)?,
        tries: row.get::<_, u32>(12)?.saturating_sub(row.get(13)?),
        attempts: serde_json::from_str(&attempts).unwrap_or_default(),
        custom_id: row.get(15)?,
        copies: row.get(18)?,
        ahead: None,
        change: time(16)?.unwrap_or_default(),
    })
}

fn status(word: &str) -> Status {
    if word == HELD {
        return Status::Delayed;
    }
    // A status from a later release reads as failed, so that the job is left alone.
    Status::ALL.into_iter().find(|known| known.as_str() == word).unwrap_or(Status::Failed)
}

/// Returns the job's `attempts` column with one more failed attempt.
pub(super) fn with_attempt(job: &Job, reason: &str, now: UnixMs) -> String {
    let mut attempts = job.attempts.clone();
    attempts.push(Attempt { number: job.attempt, ended_at: now, reason: reason.to_owned() });
    serde_json::to_string(&attempts).expect("texts and numbers")
}

/// Reads `head`, `body`, `file` and `bytes`.
pub(super) fn payload<H: for<'de> Deserialize<'de>>(row: &Row<'_>) -> rusqlite::Result<(H, Body)> {
    let head: String = row.get("head")?;
    let head = serde_json::from_str(&head).map_err(|error| {
        rusqlite::Error::FromSqlConversionFailure(0, rusqlite::types::Type::Text, Box::new(error))
    })?;
    let body = match row.get::<_, Option<String>>("file")? {
        Some(name) => Body::File { name, bytes: row.get::<_, i64>("bytes")?.cast_unsigned() },
        None => Body::Row(row.get::<_, Vec<u8>>("body")?.into()),
    };
    Ok((head, body))
}
