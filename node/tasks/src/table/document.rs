//! From the bytes of a request to rows: encoding and format. Pure.

use lineside_disk::text::with_line_feeds;
use lineside_wire::ImageFormat;

use super::{cell::ColumnType, columns::Columns, csv, json, number::Decimal, rows::Rows};
use crate::{error::TaskError, parameters::decode_document};

/// Reads a table with at least one row. `content_type` is in lower case, and may be empty.
///
/// # Errors
/// For the sender, with the line or row and the column.
pub(super) fn read(
    bytes: &[u8],
    content_type: &str,
    columns: &Columns,
    decimal: Option<Decimal>,
    threads: usize,
) -> Result<Rows, TaskError> {
    if let Some(format) = foreign_format(bytes) {
        return Err(TaskError::Sent(format!("the model takes a table as CSV or JSON, but this is {format}")));
    }
    let text = decode_document(bytes, content_type).map(with_line_feeds).map_err(|reason| {
        TaskError::Sent(format!(
            "the table {reason}, or send CSV with its own encoding in Content-Type: text/csv; charset=NAME"
        ))
    })?;
    let is_json = match content_type.split(';').next().unwrap_or_default().trim() {
        "text/csv" | "text/tab-separated-values" => false,
        media_type => media_type.ends_with("json") || text.trim_start().starts_with(['{', '[']),
    };
    let rows = if is_json {
        json::read(&text, columns, threads)?
    } else {
        csv::read(&text, columns, decimal, threads)?
    };
    if rows.len() == 0 { Err(TaskError::Sent("the table has no rows of data".to_owned())) } else { Ok(rows) }
}

/// What a file is that people send in place of CSV.
fn foreign_format(bytes: &[u8]) -> Option<&'static str> {
    Some(match bytes {
        [b'P', b'K', 3, 4, ..] => {
            "a workbook (.xlsx, .ods) or a ZIP archive: save the sheet as \"CSV UTF-8\""
        }
        [0xd0, 0xcf, 0x11, 0xe0, ..] => "an Excel workbook (.xls): save the sheet as \"CSV UTF-8\"",
        _ if ImageFormat::of(bytes).is_some() => "an image: check the model's name",
        [b'G', b'I', b'F', b'8', b'7' | b'9', b'a', ..]
        | [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P', ..] => {
            "an image: check the model's name"
        }
        [b'%', b'P', b'D', b'F', b'-', ..] => "a PDF: export the data as CSV",
        [b'P', b'A', b'R', b'1', .., b'P', b'A', b'R', b'1'] => "a Parquet file: export the data as CSV",
        [0x1f, 0x8b, ..] => "compressed with gzip: decompress it",
        _ => return None,
    })
}

/// For the fuzz target: why a model with the number `a` and the string `b` rejects these bytes.
///
/// They are also read for a model without column names.
#[must_use]
pub fn rejection(bytes: &[u8]) -> Option<String> {
    use lineside_wire::Datatype::{Bytes, Fp32, Int64};
    let of = |datatypes: [_; 2]| datatypes.map(|datatype| ColumnType { datatype, is_nullable: true }).into();
    drop(read(bytes, "", &Columns { types: of([Fp32, Int64]), names: None }, None, 1));
    let names = Some(vec!["a".to_owned(), "b".to_owned()]);
    read(bytes, "", &Columns { types: of([Fp32, Bytes]), names }, None, 1)
        .err()
        .map(|error| error.to_string())
}
