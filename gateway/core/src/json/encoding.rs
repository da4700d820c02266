//! JSON as programs on Windows send it: with a byte order mark, or in UTF-16. Pure.

use bytes::Bytes;
use lineside_disk::text::{NotText, read};
use lineside_wire::Fault;

use crate::transport::body::Reservation;

/// The byte order mark, which is optional and redundant in UTF-8.
pub const MARK: &[u8] = "\u{feff}".as_bytes();

/// Converts a JSON body to UTF-8 without a byte order mark. Only UTF-16 is copied, which grows the reservation.
///
/// Other encodings are left unchanged. If the body is then rejected, [`or_encoding`] explains why.
///
/// # Errors
/// The memory budget is exhausted.
pub fn utf8(json: Bytes, room: &mut Reservation) -> Result<Bytes, Fault> {
    match json[..] {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
            // Reserve for the copy, and for the UTF-8 text, which takes at most three bytes for every two.
            room.grow(json.len() + json.len() / 2 * 3)?;
            Ok(read(&json).map_or(json, Bytes::from))
        }
        _ if json.starts_with(MARK) => Ok(json.slice(MARK.len()..)),
        _ => Ok(json),
    }
}

/// Returns the fault for a rejected body: its encoding if that is the cause, else the parser's `fault`.
pub fn or_encoding(json: &[u8], fault: Fault) -> Fault {
    if std::str::from_utf8(json).is_ok() {
        return fault;
    }
    let why = match read(json) {
        Ok(_) => return fault,
        Err(NotText::OtherEncoding { expected, line }) => format!("its line {line} is not {expected}"),
        Err(NotText::ZeroBytes | NotText::UnknownCharset(_)) => "it contains NUL bytes".to_owned(),
    };
    let message = format!(
        "the text of the body cannot be read: {why}; send it as UTF-8 (in PowerShell: -ContentType 'application/json; \
         charset=utf-8')"
    );
    Fault { message, ..fault }
}

#[cfg(test)]
mod tests {
    use lineside_disk::text::variants;
    use lineside_wire::FaultCode;

    use super::*;
    use crate::transport::body::MemoryBudget;

    #[test]
    fn a_body_is_the_same_however_it_was_saved_and_only_utf16_takes_room() {
        let json = "{\n \"part\": \"Gehäuse\"\n}";
        for (name, bytes) in variants(json) {
            let room = MemoryBudget::new(10 * json.len());
            let mut reserved = room.reserve(0).expect("room");
            let text = utf8(bytes.into(), &mut reserved).expect("room");
            let value: serde_json::Value = serde_json::from_slice(&text).expect(name);
            assert_eq!(value["part"], "Gehäuse", "{name}");
            assert_eq!(room.reserve(10 * json.len()).is_err(), name.contains("UTF-16"), "{name}");
        }
        let mut full = MemoryBudget::new(3).reserve(0).expect("room");
        let refused = utf8(Bytes::from_static(b"\xff\xfe{\0}\0"), &mut full);
        assert_eq!(refused.map_err(|fault| fault.code), Err(FaultCode::Busy));
    }
}
