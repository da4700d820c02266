//! The rows of the methods about inspection records.

use lineside_gateway_core::admission::auth::Permission;
use lineside_wire::{Fault, gateway_method};

use super::{JSON, Method, MethodSpec, Param, needed, optional, row};
use crate::{methods::Params, records::Call};

/// A method for inspection records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordMethod {
    Search,
    Get,
    Series,
    Correct,
}

impl RecordMethod {
    /// Decodes the params of this method.
    ///
    /// # Errors
    /// The params are invalid.
    pub fn read(self, params: &impl Params) -> Result<Call, Fault> {
        match self {
            Self::Search => params.read().map(Call::Search),
            Self::Get => params.read().map(Call::Get),
            Self::Series => params.read().map(Call::Series),
            Self::Correct => params.read().map(Call::Correct),
        }
    }
}

const ID: Param = needed("id", "Text", "The id of a record.");
const FROM: Param = optional("from", "Count", "The earliest time, in milliseconds since 1970.");
const TO: Param = optional("to", "Count", "The end of the period, which is not part of it.");
const MODEL: Param = optional("model", "Text", "Only those of this model.");
const VERSION: Param = optional("version", "Text", "Only those of this version.");
const STATION: Param = optional("station", "Text", "Only those of this station.");

const SEARCH: &[Param] = &[
    FROM,
    TO,
    MODEL,
    VERSION,
    STATION,
    optional("part", "Text", "Only those with this part number."),
    optional("label", "Text", "Only those with this label."),
    optional("verdict", "RecordVerdicts", "Only those with one of these verdicts."),
    optional("image", "Flag", "Only those with an image, or without one."),
    optional("corrected", "Flag", "Only those with a correction, or without one."),
    optional("limit", "Count", "Maximum number of records."),
    optional("cursor", "Text", "The `next` of the page before."),
];

const SERIES: &[Param] =
    &[FROM, TO, optional("step", "Milliseconds", "The length of a bucket."), MODEL, VERSION, STATION];

const CORRECT: &[Param] = &[
    ID,
    needed("verdict", "TrueVerdict", "The true verdict; null withdraws the correction."),
    optional("label", "Text", "The true label."),
];

const fn of(
    method: RecordMethod,
    name: &'static str,
    takes: &'static [Param],
    gives: &'static str,
    summary: &'static str,
) -> MethodSpec {
    let permission =
        if matches!(method, RecordMethod::Correct) { Permission::Correct } else { Permission::Records };
    MethodSpec { wires: JSON, ..row(Method::Records(method), name, Some(permission), takes, gives, summary) }
}

pub(super) const ROWS: &[MethodSpec] = &[
    of(
        RecordMethod::Search,
        "records.search",
        SEARCH,
        "Records",
        "Searches the cluster's inspection records, newest first.",
    ),
    of(RecordMethod::Get, "records.get", &[ID], "Record", "Returns one inspection record."),
    of(
        RecordMethod::Series,
        "records.series",
        SERIES,
        "RecordSeries",
        "Counts the records per verdict and time bucket.",
    ),
    of(
        RecordMethod::Correct,
        gateway_method::RECORDS_CORRECT,
        CORRECT,
        "Record",
        "Marks the verdict of a record as wrong.",
    ),
];
