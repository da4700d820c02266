//! From the bytes of a request to rows: encoding and format. Pure.

use lineside_disk::text::{self, NotText};

use super::{
    cell::{ColumnType, Row},
    columns::Columns,
    csv::{self, Dialect},
    json,
    number::Decimal,
};

/// Windows-1252 from 0x80 to 0x9f. The rest of it is Latin-1.
const WINDOWS_1252: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}', '\u{90}',
    '‘', '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

/// The names of that encoding in a content type.
const WINDOWS_1252_NAMES: [&str; 4] = ["windows-1252", "cp1252", "iso-8859-1", "latin1"];

/// Reads a table with at least one row. `content_type` is in lower case, and may be empty.
///
/// # Errors
/// For the sender, with the line or row and the column.
pub(super) fn read(
    bytes: &[u8],
    content_type: &str,
    columns: &Columns,
    decimal: Option<Decimal>,
) -> Result<Vec<Row>, String> {
    if let Some(format) = foreign_format(bytes) {
        return Err(format!("the model takes a table as CSV or JSON, but this is {format}"));
    }
    let (media_type, parameters) = content_type.split_once(';').unwrap_or((content_type, ""));
    let (text, is_unicode) = decode(bytes).map_err(|reason| format!("the table {reason}"))?;
    let is_json = match media_type.trim() {
        "text/csv" | "text/tab-separated-values" => false,
        media_type => media_type.ends_with("json") || text.trim_start().starts_with(['{', '[']),
    };
    let rows = if !is_json {
        let is_declared =
            WINDOWS_1252_NAMES.iter().any(|name| parameters.trim_end_matches('"').ends_with(name));
        csv::read(&text, columns, Dialect { decimal, is_encoding_guessed: !is_unicode && !is_declared })?
    } else if is_unicode {
        json::read(&text, columns)?
    } else {
        return Err("the table is not UTF-8, which JSON requires".to_owned());
    };
    if rows.is_empty() { Err("the table has no rows of data".to_owned()) } else { Ok(rows) }
}

/// The text, and whether it was UTF-8 or UTF-16. Excel's plain "CSV" is in the code page of Windows.
fn decode(bytes: &[u8]) -> Result<(String, bool), NotText> {
    match text::read(bytes.to_vec()) {
        Err(NotText::OtherEncoding { .. }) if !bytes.starts_with("\u{feff}".as_bytes()) => {
            let decode = |byte: &u8| match *byte {
                0x80..0xa0 => WINDOWS_1252[usize::from(byte - 0x80)],
                latin => char::from(latin),
            };
            Ok((text::read(bytes.iter().map(decode).collect::<String>().into_bytes())?, false))
        }
        text => Ok((text?, true)),
    }
}

/// What a file is that people send in place of CSV.
fn foreign_format(bytes: &[u8]) -> Option<&'static str> {
    Some(match bytes {
        [b'P', b'K', 3, 4, ..] => {
            "a workbook (.xlsx, .ods) or a ZIP archive: save the sheet as \"CSV UTF-8\""
        }
        [0xd0, 0xcf, 0x11, 0xe0, ..] => "an Excel workbook (.xls): save the sheet as \"CSV UTF-8\"",
        [0x89, b'P', b'N', b'G', ..]
        | [0xff, 0xd8, 0xff, ..]
        | [b'B', b'M', _, _, _, _, 0, 0, 0, 0, ..]
        | [b'I', b'I', 42 | 43, 0, ..]
        | [b'M', b'M', 0, 42 | 43, ..]
        | [b'G', b'I', b'F', b'8', b'7' | b'9', b'a', ..]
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
    drop(read(bytes, "", &Columns { types: of([Fp32, Int64]), names: None }, None));
    let names = Some(vec!["a".to_owned(), "b".to_owned()]);
    read(bytes, "", &Columns { types: of([Fp32, Bytes]), names }, None).err()
}
