//! Filters, and pages that can be merged across members.

use serde::{Deserialize, Serialize};

use lineside_wire::matches_pattern;

use crate::{Record, RecordId, StoreError, Verdict};

/// Most records in a page.
pub const PAGE_RECORDS_MAX: usize = 1000;

/// Which records are wanted. All conditions must hold, and text must match exactly.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
// A member must not ignore a condition that a newer one sends.
#[serde(default, deny_unknown_fields)]
pub struct Filter {
    /// At this time or later, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// Before this time.
    pub until_ms: Option<u64>,
    /// Of this model.
    pub model: Option<String>,
    /// Of the models that the caller may see: see [`in_scope`].
    pub scope: Option<Vec<String>>,
    /// Of this station.
    pub station: Option<String>,
    /// With one of these verdicts, whatever a correction says. Empty: with any.
    pub verdicts: Vec<Verdict>,
    /// With this among its [`labels`](crate::Record::labels). If no record has it, in another case of its ASCII letters.
    pub label: Option<String>,
    /// With this part number.
    pub part: Option<String>,
    /// Of this version.
    pub version: Option<String>,
    /// With or without a correction.
    pub corrected: Option<bool>,
    /// With or without an image.
    pub has_image: Option<bool>,
}

impl Filter {
    pub(crate) fn validate(&self) -> Result<(), StoreError> {
        let texts = [
            ("model", &self.model),
            ("station", &self.station),
            ("label", &self.label),
            ("part", &self.part),
            ("version", &self.version),
        ];
        match texts.iter().find(|(_, text)| text.as_deref() == Some("")) {
            Some((name, _)) => {
                Err(StoreError::Invalid(format!("`{name}` is empty: leave it out to match all")))
            }
            None => Ok(()),
        }
    }
}

/// Whether `model` matches one of a key's patterns. `None` allows every model.
#[must_use]
pub fn in_scope(scope: Option<&[String]>, model: &str) -> bool {
    scope.is_none_or(|patterns| patterns.iter().any(|pattern| matches_pattern(pattern, model)))
}

/// A request for one page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Search {
    /// Which records.
    pub filter: Filter,
    /// The previous page's [`RecordPage::next`]. It may be the id of another member's record.
    pub cursor: Option<RecordId>,
    /// Most records, from 1 to [`PAGE_RECORDS_MAX`].
    pub limit: usize,
}

impl Search {
    /// Checks the limit and the filter.
    ///
    /// # Errors
    ///
    /// [`StoreError::Invalid`].
    pub fn validate(&self) -> Result<(), StoreError> {
        if !(1..=PAGE_RECORDS_MAX).contains(&self.limit) {
            return Err(StoreError::Invalid(format!("`limit` must be from 1 to {PAGE_RECORDS_MAX}")));
        }
        self.filter.validate()
    }
}

/// Records, newest first. Large records end a page before its limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[non_exhaustive]
pub struct RecordPage {
    /// The newest first.
    pub records: Vec<Record>,
    /// The cursor for the next page; `None` at the end.
    #[schemars(with = "Option<String>")]
    pub next: Option<RecordId>,
}

impl RecordPage {
    /// Merges the members' pages for one [`Search`].
    #[must_use]
    pub fn merge(pages: impl IntoIterator<Item = Self>, limit: usize) -> Self {
        let mut merged = Self::default();
        for page in pages {
            merged.records.extend(page.records);
            merged.next = merged.next.max(page.next);
        }
        // Below the end of one member's page, that member may have records that are not here.
        merged.records.retain(|record| Some(&record.id) >= merged.next.as_ref());
        merged.records.sort_by(|a, b| b.id.cmp(&a.id));
        if merged.records.len() > limit {
            merged.records.truncate(limit);
            merged.next = merged.records.last().map(|record| record.id.clone());
        }
        merged
    }
}
