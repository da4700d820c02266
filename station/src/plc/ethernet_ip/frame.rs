//! Encodes EtherNet/IP requests, and parses their responses. Pure state. All numbers are little-endian.
//!
//! ```text
//! | command: 2 | length: 2 | session: 4 | status: 4 | context: 8, echoed | options: 4 | data |
//! data of a request:  items ► Unconnected Send to a slot ► Read Tag or Write Tag
//! data of a response: items ► | service: 1 | 0 | status: 1 | count: 1 | extended status: 2 × count | data |
//! ```

use crate::plc::protocol::PlcError;

pub(super) const HEADER_BYTES: usize = 24;

/// More than the 504 bytes of an unconnected message with its items.
const DATA_BYTES_MAX: usize = 600;

const REGISTER_SESSION: u16 = 0x65;
const SEND_RR_DATA: u16 = 0x6f;

const READ_TAG: u8 = 0x4c;
const WRITE_TAG: u8 = 0x4d;
const UNCONNECTED_SEND: u8 = 0x52;
/// Set in the service of a response.
const RESPONSE_BIT: u8 = 0x80;

const INT: [u8; 2] = [0xc3, 0];

/// Two items: an empty address, and the start of the unconnected data.
const ITEMS: [u8; 8] = [2, 0, 0, 0, 0, 0, 0xb2, 0];

/// The length of a whole response, by its header.
pub(super) fn length(header: &[u8]) -> Option<usize> {
    let data_bytes = usize::from(u16::from_le_bytes(*header.get(2..)?.first_chunk()?));
    (data_bytes <= DATA_BYTES_MAX).then_some(HEADER_BYTES + data_bytes)
}

/// One request at a time. A response is checked against the last one.
#[derive(Debug)]
pub(super) struct Session {
    tag: String,
    slot: u8,
    handle: [u8; 4],
    /// Counts the requests.
    context: u64,
}

impl Session {
    /// For a tag of at most 128 bytes.
    pub(super) fn new(tag: &str, slot: u8) -> Self {
        Self { tag: tag.to_owned(), slot, handle: [0; 4], context: 0 }
    }

    pub(super) fn register(&mut self) -> Vec<u8> {
        self.encapsulate(REGISTER_SESSION, &[1, 0, 0, 0])
    }

    pub(super) fn registered(&mut self, response: &[u8]) -> Result<(), PlcError> {
        self.handle = *response.get(4..).and_then(<[u8]>::first_chunk).ok_or(PlcError::Mismatch)?;
        self.data(response, REGISTER_SESSION).map(drop)
    }

    pub(super) fn read(&mut self, index: u16, count: u16) -> Vec<u8> {
        self.send(READ_TAG, index, &count.to_le_bytes())
    }

    pub(super) fn values(&self, response: &[u8], count: u16) -> Result<Vec<u16>, PlcError> {
        match self.service_data(response, READ_TAG)?.split_first_chunk() {
            Some((&INT, bytes)) if bytes.len() == 2 * usize::from(count) => {
                Ok(bytes.as_chunks().0.iter().copied().map(u16::from_le_bytes).collect())
            }
            Some((&INT, _)) | None => Err(PlcError::Mismatch),
            Some(_) => Err(self.rejected("it has another type; declare it as an array of INT")),
        }
    }

    pub(super) fn write(&mut self, index: u16, values: &[u16]) -> Vec<u8> {
        let words =
            [values.len() as u16].into_iter().chain(values.iter().copied()).flat_map(u16::to_le_bytes);
        self.send(WRITE_TAG, index, &INT.into_iter().chain(words).collect::<Vec<_>>())
    }

    pub(super) fn written(&self, response: &[u8]) -> Result<(), PlcError> {
        self.service_data(response, WRITE_TAG).map(drop)
    }

    /// Each part of the tag's name as a symbol, and then the index.
    fn path(&self, index: u16) -> Vec<u8> {
        let mut path = Vec::new();
        for name in self.tag.split('.') {
            path.extend([0x91, name.len() as u8].into_iter().chain(name.bytes()));
            path.resize(path.len().next_multiple_of(2), 0);
        }
        match index.to_le_bytes() {
            [low, 0] => path.extend([0x28, low]),
            [low, high] => path.extend([0x29, 0, low, high]),
        }
        path
    }

    fn send(&mut self, service: u8, index: u16, data: &[u8]) -> Vec<u8> {
        let sized = |bytes: Vec<u8>| [&(bytes.len() as u16).to_le_bytes()[..], &bytes].concat();
        let path = self.path(index);
        // Its length is even, so no padding follows.
        let request = [&[service, (path.len() / 2) as u8][..], &path, data].concat();
        // To the connection manager, with a timeout of 5 ticks of 1024 ms, and on through the backplane's port 1.
        let (manager, route) = ([UNCONNECTED_SEND, 2, 0x20, 6, 0x24, 1, 10, 5], [1, 0, 1, self.slot]);
        let routed = [&manager[..], &sized(request), &route].concat();
        self.encapsulate(SEND_RR_DATA, &[&[0; 6][..], &ITEMS, &sized(routed)].concat())
    }

    fn encapsulate(&mut self, command: u16, data: &[u8]) -> Vec<u8> {
        self.context += 1;
        let (command, length) = (command.to_le_bytes(), (data.len() as u16).to_le_bytes());
        [&command[..], &length, &self.handle, &[0; 4], &self.context.to_le_bytes(), &[0; 4], data].concat()
    }

    fn data<'a>(&self, response: &'a [u8], command: u16) -> Result<&'a [u8], PlcError> {
        let (header, data) = response.split_first_chunk::<HEADER_BYTES>().ok_or(PlcError::Mismatch)?;
        if header[..2] != command.to_le_bytes() || header[12..20] != self.context.to_le_bytes() {
            return Err(PlcError::Mismatch);
        }
        match u32::from_le_bytes([header[8], header[9], header[10], header[11]]) {
            0 if header[4..8] == self.handle && length(header) == Some(response.len()) => Ok(data),
            0 => Err(PlcError::Mismatch),
            status if command == REGISTER_SESSION => Err(PlcError::Rejected(format!(
                "a session (status {status:#x}); it may have no free connection"
            ))),
            // "Insufficient memory".
            2 => Err(PlcError::Busy("status 0x2".to_owned())),
            status => {
                Err(self.rejected(&format!("status {status:#x}; check `trigger.tag` and `trigger.slot`")))
            }
        }
    }

    fn service_data<'a>(&self, response: &'a [u8], service: u8) -> Result<&'a [u8], PlcError> {
        let parse = |data: &'a [u8]| {
            let (length, message) = data.get(6..)?.strip_prefix(&ITEMS)?.split_first_chunk()?;
            let (&[reply, _, status, count], rest) = message.split_first_chunk()?;
            let (extended, data) = rest.split_at_checked(2 * usize::from(count))?;
            let extended = extended.first_chunk().copied().map(u16::from_le_bytes);
            (usize::from(u16::from_le_bytes(*length)) == message.len())
                .then_some((reply, status, extended, data))
        };
        match parse(self.data(response, SEND_RR_DATA)?) {
            Some((reply, 0, _, data)) if reply == service | RESPONSE_BIT => Ok(data),
            // A request that did not reach the controller is answered by the connection manager.
            Some((reply, status @ 1.., extended, _))
                if [service, UNCONNECTED_SEND].map(|service| service | RESPONSE_BIT).contains(&reply) =>
            {
                let code = extended
                    .map_or(format!("{status:#04x}"), |extended| format!("{status:#04x}/{extended:#06x}"));
                if is_busy(status, extended) {
                    return Err(PlcError::Busy(format!("status {code}")));
                }
                Err(self.rejected(&format!("status {code}; {}", remedy(status, extended))))
            }
            Some(_) | None => Err(PlcError::Mismatch),
        }
    }

    fn rejected(&self, why: &str) -> PlcError {
        PlcError::Rejected(format!("the tag {} in slot {}: {why}", self.tag, self.slot))
    }
}

/// The controller lacks a resource, or its connection manager a buffer.
fn is_busy(status: u8, extended: Option<u16>) -> bool {
    matches!((status, extended), (0x02, _) | (0x01, Some(0x0301)))
}

fn remedy(status: u8, extended: Option<u16>) -> &'static str {
    match (status, extended) {
        (0xff, Some(0x2104 | 0x2105)) => "the array is too short: lengthen it, or lower `trigger.base`",
        (0xff, Some(0x2107)) => "declare it as an array of INT",
        (0x04 | 0x05, _) => {
            "check `trigger.tag` and `trigger.slot`, that the array is long enough, and that its External Access is \
             Read/Write"
        }
        (0x0f, _) => "set its External Access to Read/Write, and clear Constant",
        (0x10, _) => "the controller is in a download, or its key switch or safety lock forbids it",
        (0x01 | 0x08, _) => "set `trigger.slot` to the controller's slot, which is 0 for a CompactLogix",
        _ => "check `trigger.tag` and `trigger.slot`",
    }
}

/// Parses a response as that to each kind of request, for the fuzzer.
///
/// # Panics
///
/// If it is taken for the response to two kinds, or to the next request.
pub fn fuzz_responses(response: &[u8]) {
    let mut session = Session { handle: [1, 2, 3, 4], context: 2, ..Session::new("Line", 0) };
    let values = session.values(response, 3);
    assert!(values.iter().all(|values| values.len() == 3));
    let accepted = [values.is_ok(), session.written(response).is_ok(), session.registered(response).is_ok()];
    assert!(accepted.into_iter().filter(|is_ok| *is_ok).count() <= 1);
    session.read(0, 3);
    assert!(!accepted[0] || session.values(response, 3).is_err());
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::Index};

    use super::*;

    /// The response to `request` that carries this CIP message.
    fn response(request: &[u8], message: &[u8]) -> Vec<u8> {
        let data = [&[0; 6][..], &ITEMS, &(message.len() as u16).to_le_bytes(), message].concat();
        [&request[..2], &(data.len() as u16).to_le_bytes(), &request[4..HEADER_BYTES], &data].concat()
    }

    /// As pylogix 1.1.6 and Rockwell's "Logix 5000 Controllers Data Access" encode them.
    #[test]
    fn paths_have_each_member_and_the_shortest_index() {
        let path = |tag, index| Session::new(tag, 0).path(index);
        assert_eq!(path("Line", 10), b"\x91\x04Line\x28\x0a");
        assert_eq!(path("Program:A.Cam", 300), b"\x91\x09Program:A\0\x91\x03Cam\0\x29\0\x2c\x01");
    }

    #[test]
    fn rejections_name_the_setting() {
        let mut session = Session::new("Line", 3);
        let request = session.read(0, 1);
        for (message, words) in [
            (&[0xcc, 0, 0x04, 1, 0, 0][..], "External Access"),
            (&[0xcc, 0, 0x0f, 0], "External Access to Read/Write"),
            (&[0xcc, 0, 0xff, 1, 0x05, 0x21], "too short"),
            (&[0xd2, 0, 0x01, 1, 0x12, 0x03, 1, 0], "controller's slot"),
            (&[0xcc, 0, 0x02, 0], "is busy (status 0x02)"),
            (&[0xd2, 0, 0x01, 1, 0x01, 0x03, 1, 0], "is busy (status 0x01/0x0301)"),
            (&[0xcc, 0, 0, 0, 0xc4, 0, 1, 0, 0, 0], "array of INT"),
            (&[0xcd, 0, 0, 0], "does not match"),
        ] {
            let error = session.values(&response(&request, message), 1).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn values_come_only_from_the_whole_response_to_the_last_request(values in vec(any::<u16>(), 1..=38), cut: Index) {
            let (mut session, count) = (Session::new("Line", 0), values.len() as u16);
            let words = values.iter().flat_map(|value| value.to_le_bytes());
            let message: Vec<u8> = [0xcc, 0, 0, 0, 0xc3, 0].into_iter().chain(words).collect();
            let whole = response(&session.read(0, count), &message);
            prop_assert_eq!(session.values(&whole, count), Ok(values));
            prop_assert!(session.values(&whole[..cut.index(whole.len())], count).is_err());
            prop_assert!(session.values(&whole, count + 1).is_err() && session.written(&whole).is_err());
            session.read(0, count);
            prop_assert_eq!(session.values(&whole, count), Err(PlcError::Mismatch));
        }

        #[test]
        fn any_message_is_parsed_or_rejected(reply in 0xcc_u8..0xd3, rest in vec(prop_oneof![0_u8..2, Just(0xc3), any::<u8>()], 0..14)) {
            let request = Session { handle: [1, 2, 3, 4], context: 1, ..Session::new("Line", 0) }.read(0, 3);
            fuzz_responses(&response(&request, &[&[reply], &rest[..]].concat()));
        }
    }
}
