//! Operations on inspection records.

use super::{BINARY, Endpoint, JSON, Operation};
use crate::admission::auth::Permission;

/// An endpoint for inspection records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordAction {
    Search,
    Series,
    Csv,
    Get,
    Image,
    Correct,
}

const fn reads(
    action: RecordAction,
    label: &'static str,
    id: &'static str,
    paths: &'static [&'static str],
) -> Operation {
    Operation::get(Endpoint::Records(action), label, "Records", id, paths).needs(Permission::Records)
}

pub(super) const OPERATIONS: &[Operation] = &[
    reads(RecordAction::Search, "records", "searchRecords", &["/v1/records"])
        .describe("Search records", "The records of the whole cluster, newest first.")
        .with(&[
            "From",
            "To",
            "OfModel",
            "OfVersion",
            "OfStation",
            "OfPart",
            "OfLabel",
            "Verdicts",
            "HasImage",
            "Corrected",
            "Limit",
            "Cursor",
        ])
        .gives(&[(JSON, "Records")])
        .errors(&[503]),
    reads(RecordAction::Series, "record_series", "countRecords", &["/v1/records/series"])
        .describe("Count verdicts over time", "Covers the last 8 hours by default.")
        .with(&["From", "To", "Step", "OfModel", "OfVersion", "OfStation"])
        .gives(&[(JSON, "RecordSeries")])
        .errors(&[503]),
    reads(RecordAction::Csv, "record_csv", "downloadRecords", &["/v1/records/csv"])
        .describe("Download records", "All matching records, as CSV.")
        .with(&[
            "From",
            "To",
            "OfModel",
            "OfVersion",
            "OfStation",
            "OfPart",
            "OfLabel",
            "Verdicts",
            "HasImage",
            "Corrected",
            "Partial",
            "Separator",
        ])
        .gives(&[("text/csv", "Text")])
        .errors(&[503]),
    reads(RecordAction::Get, "record", "getRecord", &["/v1/records/{record}"])
        .describe("Get a record", "From whichever member keeps it.")
        .gives(&[(JSON, "Record")])
        .errors(&[404, 503]),
    reads(RecordAction::Image, "record_image", "getRecordImage", &["/v1/records/{record}/image"])
        .describe("Get a record's image", "The image as the model received it.")
        .gives(&[("image/*", "Binary"), (BINARY, "Binary")])
        .errors(&[404, 503]),
    Operation::post(
        Endpoint::Records(RecordAction::Correct),
        "record_correction",
        "Records",
        "correctRecord",
        &["/v1/records/{record}/correction"],
    )
    .describe(
        "Correct a verdict",
        "The record keeps the model's verdict beside the correction. Also needs `records`.",
    )
    .needs(Permission::Correct)
    .takes(&[(JSON, "Correction")])
    .gives(&[(JSON, "Record")])
    .errors(&[404, 503]),
];
