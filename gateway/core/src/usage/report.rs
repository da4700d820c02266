//! A query for usage, and its result. Pure.

use std::collections::BTreeMap;

use lineside_wire::{Fault, FaultCode, Quota};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The most rows of a report, which keeps it within one response.
const ROWS_MAX: usize = 5000;

pub(super) const HOUR_S: u64 = 3600;
pub(super) const DAY_S: u64 = 24 * HOUR_S;

/// What was used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Counts {
    /// Inferences that succeeded.
    pub requests: u64,
    /// Those that were invalid, not allowed, beyond a limit, or turned away by a busy cluster.
    pub rejected: u64,
    /// Those that the cluster failed, or whose client stopped waiting.
    pub failed: u64,
    /// Rows of tensors and tables, texts, documents and generations.
    pub rows: u64,
    /// Tokens of prompts, completions, and embedded or ranked texts.
    pub tokens: u64,
    /// Run time on the nodes, in microseconds.
    pub compute_us: u64,
}

/// What one client has used of one model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UsageRow {
    /// The start of the hour or day in seconds since 1970, if the query has a step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<u64>,
    /// The id of a key or certificate, the address of a client without one, or `internal`.
    pub client: String,
    /// The name of the key or certificate.
    pub name: String,
    /// Empty if a request was rejected before it named a model that exists.
    pub model: String,
    #[serde(flatten)]
    pub counts: Counts,
}

/// What a client has used of one quota in its present period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaRow {
    pub client: String,
    pub name: String,
    #[schemars(with = "String")]
    pub quota: Quota,
    /// In the quota's unit; compute time in microseconds.
    pub limit: u64,
    pub used: u64,
    /// The end of the period, in seconds since 1970.
    pub returns: u64,
}

/// The time that one row covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    Hour,
    Day,
}

/// The params of `usage.query`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UsageQuery {
    /// From the hour that has this time, in seconds since 1970; default: all that is kept.
    pub since: u64,
    /// Without the hours that begin at this time or later.
    pub until: Option<u64>,
    /// A row for each hour or day, in UTC; default: one for the whole time.
    pub step: Option<Step>,
    /// Only the client with this name or id.
    pub client: Option<String>,
    /// Only this model.
    pub model: Option<String>,
}

/// The result of `usage.query`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UsageReport {
    /// The start of the first hour, in seconds since 1970.
    pub since: u64,
    pub rows: Vec<UsageRow>,
    pub quotas: Vec<QuotaRow>,
    /// The names of the gateways whose counts are lacking.
    pub missing: Vec<String>,
}

/// Rows, summed by time, client and model.
#[derive(Default)]
pub(super) struct Sums(BTreeMap<(Option<u64>, String, String), (String, Counts)>);

impl Counts {
    pub(super) const FIELDS: usize = 6;

    pub(super) const fn fields(self) -> [u64; Self::FIELDS] {
        [self.requests, self.rejected, self.failed, self.rows, self.tokens, self.compute_us]
    }
}

impl From<[u64; Self::FIELDS]> for Counts {
    fn from([requests, rejected, failed, rows, tokens, compute_us]: [u64; Self::FIELDS]) -> Self {
        Self { requests, rejected, failed, rows, tokens, compute_us }
    }
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        let (own, other) = (self.fields(), other.fields());
        *self = std::array::from_fn(|at| own[at].saturating_add(other[at])).into();
    }
}

impl Sums {
    pub(super) fn add(&mut self, UsageRow { time, client, name, model, counts }: UsageRow) {
        let (known_name, sum) = self.0.entry((time, client, model)).or_default();
        *sum += counts;
        if !name.is_empty() {
            *known_name = name;
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn has(&self, row: &UsageRow) -> bool {
        self.0.contains_key(&(row.time, row.client.clone(), row.model.clone()))
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.len() > ROWS_MAX
    }

    pub(super) fn into_rows(self) -> Vec<UsageRow> {
        let rows = self.0.into_iter();
        rows.map(|((time, client, model), (name, counts))| UsageRow { time, client, name, model, counts })
            .collect()
    }
}

impl FromIterator<UsageRow> for Sums {
    fn from_iter<I: IntoIterator<Item = UsageRow>>(rows: I) -> Self {
        let mut sums = Self::default();
        rows.into_iter().for_each(|row| sums.add(row));
        sums
    }
}

impl UsageQuery {
    pub(super) const fn first_hour(&self) -> u64 {
        self.since - self.since % HOUR_S
    }

    /// Whether any hour that begins within `length` seconds from `start` counts.
    pub(super) fn overlaps(&self, start: u64, length: u64) -> bool {
        self.first_hour() < start + length && self.until.is_none_or(|until| start < until)
    }

    pub(super) fn has_client(&self, id: &str, name: &str) -> bool {
        self.client.as_ref().is_none_or(|wanted| wanted == id || wanted == name)
    }

    /// Returns a row of the hour at `hour` as the report has it, unless it is left out.
    pub(super) fn select(&self, hour: u64, row: UsageRow) -> Option<UsageRow> {
        let time = self.step.map(|step| if step == Step::Day { hour - hour % DAY_S } else { hour });
        let is_wanted =
            self.has_client(&row.client, &row.name) && self.model.as_ref().is_none_or(|it| *it == row.model);
        (is_wanted && self.overlaps(hour, HOUR_S)).then_some(UsageRow { time, ..row })
    }
}

impl UsageReport {
    pub(super) fn new(query: &UsageQuery) -> Self {
        Self { since: query.first_hour(), ..Self::default() }
    }

    /// Adds the parts of other gateways.
    ///
    /// # Errors
    /// The sum has too many rows.
    pub fn with(mut self, others: Vec<Self>) -> Result<Self, Fault> {
        let mut sums = Sums::from_iter(std::mem::take(&mut self.rows));
        for other in others {
            other.rows.into_iter().for_each(|row| sums.add(row));
            for own in &mut self.quotas {
                let like =
                    other.quotas.iter().find(|it| it.client == own.client && it.quota.is_like(&own.quota));
                own.used = own.used.saturating_add(like.map_or(0, |like| like.used));
            }
        }
        self.rows = sums.into_rows();
        self.rows.sort_by(|a, b| (a.time, &a.name).cmp(&(b.time, &b.name)));
        self.check_size()
    }

    pub(super) fn check_size(self) -> Result<Self, Fault> {
        if self.rows.len() <= ROWS_MAX {
            return Ok(self);
        }
        let text = format!(
            "the usage has over {ROWS_MAX} rows: ask for a shorter time, longer steps, or one client or model"
        );
        Err(Fault::new(FaultCode::LimitExceeded, text))
    }
}
