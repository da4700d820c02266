//! Encodes S7 requests, and parses their responses. Pure state. All numbers are big-endian.
//!
//! ```text
//! packet    | 3 | 0 | length: 2 | 2 | 0xf0 | 0x80 if last | fragment of a PDU |      RFC 1006, ISO 8073
//! request   | 0x32 | 1 | 0: 2 | reference: 2 | lengths: 2 + 2 | parameters | data |
//! response  | 0x32 | 3 | 0: 2 | reference: 2 | lengths: 2 + 2 | error: 2 | parameters | data |
//! ```

use crate::plc::protocol::PlcError;

pub(super) const HEADER_BYTES: usize = 4;

/// The size that is offered. The longest message, a read of the whole map, fits the 240 bytes of the smallest CPU.
const PDU_BYTES: u16 = 480;

const CONNECTION_REQUEST: u8 = 0xe0;
const CONNECTION_CONFIRM: u8 = 0xd0;
const DATA: u8 = 0xf0;
const LAST_FRAGMENT: u8 = 0x80;

/// The first byte of the CPU's access point.
const PROGRAMMING_CONSOLE: u8 = 1;
const OPERATOR_PANEL: u8 = 2;

const PROTOCOL: u8 = 0x32;
const JOB: u8 = 1;
/// A response that is only an error, and one with parameters.
const ACK: u8 = 2;
const ACK_DATA: u8 = 3;

const SETUP: u8 = 0xf0;
const READ: u8 = 4;
const WRITE: u8 = 5;

const ITEM_GOOD: u8 = 0xff;
/// Data whose length counts bits.
const IN_BITS: u8 = 4;

const PUT_GET: &str = "permit access with PUT/GET in the CPU's protection settings";
const BLOCK: &str = "check `trigger.db` and `trigger.base`, that the block is long enough, and that its \"Optimized \
                     block access\" is off";

/// The bytes of a packet after its header.
pub(super) fn packet_bytes(header: [u8; HEADER_BYTES]) -> Option<usize> {
    let [3, _, high, low] = header else { return None };
    let length = u16::from_be_bytes([high, low]);
    usize::from(length).checked_sub(HEADER_BYTES).filter(|_| length <= 2 * PDU_BYTES)
}

pub(super) fn connection_request(rack: u8, slot: u8, is_console: bool) -> Vec<u8> {
    let kind = if is_console { PROGRAMMING_CONSOLE } else { OPERATOR_PANEL };
    // Packets of up to 1024 bytes, our access point, and the CPU's.
    let parameters = [0xc0, 1, 10, 0xc1, 2, 1, 0, 0xc2, 2, kind, rack << 5 | slot];
    packet(&[&[17, CONNECTION_REQUEST, 0, 0, 0, 1, 0][..], &parameters].concat())
}

pub(super) fn is_connection_confirm(packet: &[u8]) -> bool {
    packet.get(1).is_some_and(|kind| kind & 0xf0 == CONNECTION_CONFIRM)
}

fn packet(body: &[u8]) -> Vec<u8> {
    [&[3, 0][..], &((HEADER_BYTES + body.len()) as u16).to_be_bytes(), body].concat()
}

/// Joins the fragments of a PDU. Some CPUs send empty ones.
#[derive(Default)]
pub(super) struct Reassembly(Vec<u8>);

impl Reassembly {
    /// Returns the PDU with its last fragment.
    pub(super) fn push(&mut self, packet: &[u8]) -> Result<Option<Vec<u8>>, PlcError> {
        let [2, DATA, flags, fragment @ ..] = packet else { return Err(PlcError::Mismatch) };
        if self.0.len() + fragment.len() > usize::from(PDU_BYTES) {
            return Err(PlcError::Mismatch);
        }
        self.0.extend(fragment);
        Ok((flags & LAST_FRAGMENT != 0 && !self.0.is_empty()).then(|| std::mem::take(&mut self.0)))
    }
}

/// One request at a time. A response is checked against the last one.
#[derive(Debug)]
pub(super) struct Session {
    db: u16,
    /// Counts the requests.
    reference: u16,
}

impl Session {
    pub(super) fn new(db: u16) -> Self {
        Self { db, reference: 0 }
    }

    pub(super) fn setup(&mut self) -> Vec<u8> {
        // One request at a time, in each direction.
        self.job(&[&[SETUP, 0, 0, 1, 0, 1][..], &PDU_BYTES.to_be_bytes()].concat(), &[])
    }

    pub(super) fn set_up(&self, response: &[u8]) -> Result<(), PlcError> {
        let (parameters, _) = self.parts(response)?;
        if let [SETUP, _, _, _, _, _, _, _] = parameters { Ok(()) } else { Err(PlcError::Mismatch) }
    }

    pub(super) fn read(&mut self, word: u16, count: u16) -> Vec<u8> {
        self.job(&self.item(READ, word, count), &[])
    }

    pub(super) fn values(&self, response: &[u8], count: u16) -> Result<Vec<u16>, PlcError> {
        match self.item_data(response, READ)? {
            [IN_BITS, high, low, bytes @ ..]
                if u16::from_be_bytes([*high, *low]) == 16 * count
                    && bytes.len() == 2 * usize::from(count) =>
            {
                Ok(bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect())
            }
            _ => Err(PlcError::Mismatch),
        }
    }

    pub(super) fn write(&mut self, word: u16, values: &[u16]) -> Vec<u8> {
        let count = values.len() as u16;
        let words = [IN_BITS.into(), 16 * count].into_iter().chain(values.iter().copied());
        self.job(&self.item(WRITE, word, count), &words.flat_map(u16::to_be_bytes).collect::<Vec<_>>())
    }

    pub(super) fn written(&self, response: &[u8]) -> Result<(), PlcError> {
        self.item_data(response, WRITE).map(drop)
    }

    /// One item: so many bytes of the data block, from an address in bits.
    fn item(&self, function: u8, word: u16, count: u16) -> Vec<u8> {
        let area_and_address = (0x8400_0000 | (16 * u32::from(word))).to_be_bytes();
        let (bytes, db) = ((2 * count).to_be_bytes(), self.db.to_be_bytes());
        [&[function, 1, 0x12, 10, 0x10, 2][..], &bytes, &db, &area_and_address].concat()
    }

    fn job(&mut self, parameters: &[u8], data: &[u8]) -> Vec<u8> {
        self.reference = self.reference.wrapping_add(1);
        let numbers = [0, self.reference, parameters.len() as u16, data.len() as u16].map(u16::to_be_bytes);
        packet(
            &[&[2, DATA, LAST_FRAGMENT, PROTOCOL, JOB][..], numbers.as_flattened(), parameters, data]
                .concat(),
        )
    }

    /// The parameters and the data of a response.
    fn parts<'a>(&self, response: &'a [u8]) -> Result<(&'a [u8], &'a [u8]), PlcError> {
        let Some((header @ [PROTOCOL, ACK | ACK_DATA, ..], rest)) = response.split_first_chunk::<12>() else {
            return Err(PlcError::Mismatch);
        };
        let [reference, parameters, data, error] =
            [4, 6, 8, 10].map(|at| u16::from_be_bytes([header[at], header[at + 1]]));
        if reference != self.reference {
            return Err(PlcError::Mismatch);
        }
        if error != 0 {
            let remedy = if error == 0x8104 { PUT_GET } else { BLOCK };
            return Err(PlcError::Rejected(format!("DB{} (error {error:#06x}); {remedy}", self.db)));
        }
        let parts = rest.split_at_checked(parameters.into());
        parts.filter(|(_, rest)| rest.len() == usize::from(data)).ok_or(PlcError::Mismatch)
    }

    /// What follows the one item's return code.
    fn item_data<'a>(&self, response: &'a [u8], function: u8) -> Result<&'a [u8], PlcError> {
        match self.parts(response)? {
            (parameters, _) if parameters != [function, 1] => Err(PlcError::Mismatch),
            (_, [ITEM_GOOD, data @ ..]) => Ok(data),
            (_, &[code, ..]) => {
                let remedy =
                    if code == 3 { "turn off the block's write protection, and the CPU's" } else { BLOCK };
                Err(PlcError::Rejected(format!("DB{} (code {code:#04x}); {remedy}", self.db)))
            }
            (_, []) => Err(PlcError::Mismatch),
        }
    }
}

/// Parses a stream of packets, and each PDU in it as the response to each kind of request, for the fuzzer.
///
/// # Panics
///
/// If a PDU is taken for the response to two kinds, or to the next request.
pub fn fuzz_responses(mut bytes: &[u8]) {
    let mut reassembly = Reassembly::default();
    while let Some((&header, rest)) = bytes.split_first_chunk()
        && let Some((packet, rest)) = packet_bytes(header).and_then(|length| rest.split_at_checked(length))
        && let Ok(response) = reassembly.push(packet)
    {
        bytes = rest;
        let (Some(response), mut session) = (response, Session { db: 1, reference: 2 }) else { continue };
        let values = session.values(&response, 3);
        assert!(values.iter().all(|values| values.len() == 3));
        let accepted =
            [values.is_ok(), session.written(&response).is_ok(), session.set_up(&response).is_ok()];
        assert!(accepted.into_iter().filter(|is_ok| *is_ok).count() <= 1);
        session.read(0, 3);
        assert!(!accepted[0] || session.values(&response, 3).is_err());
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::Index};

    use super::*;

    fn response(reference: u16, error: u16, parameters: &[u8], data: &[u8]) -> Vec<u8> {
        let numbers = [0, reference, parameters.len() as u16, data.len() as u16, error].map(u16::to_be_bytes);
        let kind = if parameters.is_empty() { ACK } else { ACK_DATA };
        [&[PROTOCOL, kind][..], numbers.as_flattened(), parameters, data].concat()
    }

    #[test]
    fn rejections_name_the_setting() {
        for (response, words) in [
            (response(0, 0x8104, &[], &[]), "PUT/GET"),
            (response(0, 0, &[READ, 1], &[0x0a, 0, 0, 0]), "Optimized block access"),
            (response(0, 0, &[READ, 1], &[0x05, 0, 0, 0]), "long enough"),
            (response(0, 0, &[WRITE, 1], &[ITEM_GOOD]), "does not match"),
        ] {
            let error = Session::new(7).values(&response, 1).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn values_come_only_from_the_whole_response_to_the_last_request(values in vec(any::<u16>(), 1..=38), cut: Index) {
            let (mut session, count) = (Session::new(1), values.len() as u16);
            session.read(0, count);
            let data: Vec<u8> = [0xff04, 16 * count].iter().chain(&values).flat_map(|word| word.to_be_bytes()).collect();
            let whole = response(1, 0, &[READ, 1], &data);
            let ((first, last), mut reassembly) = (whole.split_at(cut.index(whole.len())), Reassembly::default());
            prop_assert_eq!(reassembly.push(&[&[2, DATA, 0], first].concat()), Ok(None));
            prop_assert_eq!(reassembly.push(&[&[2, DATA, LAST_FRAGMENT], last].concat()), Ok(Some(whole.clone())));
            prop_assert_eq!(session.values(&whole, count), Ok(values));
            prop_assert!(session.values(first, count).is_err());
            prop_assert!(session.values(&whole, count + 1).is_err() && session.written(&whole).is_err());
            session.read(0, count);
            prop_assert_eq!(session.values(&whole, count), Err(PlcError::Mismatch));
        }

        #[test]
        fn any_response_is_parsed_or_rejected(
            function in prop_oneof![Just(READ), Just(WRITE), Just(SETUP)],
            data in vec(prop_oneof![0_u8..5, Just(ITEM_GOOD), any::<u8>()], 0..12),
        ) {
            fuzz_responses(&packet(&[&[2, DATA, LAST_FRAGMENT][..], &response(2, 0, &[function, 1], &data)].concat()));
        }
    }
}
