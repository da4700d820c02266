//! Parses the requests of a Modbus TCP client, and encodes the responses.
//!
//! ```text
//! | transaction: 2 | protocol: 2, zero | length: 2 | unit: 1 | function: 1 | data |    big-endian; length counts from unit
//! ```
//!
//! `tokio-modbus` has a server, but its parser panics on a malformed request for function 15.

use std::ops::Range;

/// The bytes before the function code.
pub(super) const HEADER_BYTES: usize = 7;

/// The longest function code and data that the specification allows.
pub(super) const BODY_BYTES_MAX: usize = 253;

const READ_HOLDING_REGISTERS: u8 = 3;
const WRITE_SINGLE_REGISTER: u8 = 6;
const WRITE_MULTIPLE_REGISTERS: u8 = 16;
const READ_WRITE_MULTIPLE_REGISTERS: u8 = 23;

/// The specification's limit. That of a write follows from [`BODY_BYTES_MAX`].
const READ_REGISTERS_MAX: u16 = 125;

/// Set in the function code of an exception response.
const EXCEPTION_BIT: u8 = 0x80;

/// The start of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    transaction: [u8; 2],
    unit: u8,
    /// From 1 to [`BODY_BYTES_MAX`].
    pub(super) body_bytes: usize,
}

/// A write, a read, or a write and then a read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Operation {
    /// The first address, and at least one value.
    pub(super) write: Option<(usize, Vec<u16>)>,
    pub(super) read: Option<Range<usize>>,
}

/// Why a request is rejected. Nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exception {
    IllegalFunction = 1,
    IllegalDataAddress = 2,
    IllegalDataValue = 3,
    ServerDeviceFailure = 4,
}

impl Header {
    /// `None` if this is not Modbus TCP. The start of the next request is then unknown.
    pub(super) fn parse(bytes: [u8; HEADER_BYTES]) -> Option<Self> {
        let [first, second, 0, 0, 0, length, unit] = bytes else { return None };
        let body_bytes = usize::from(length).checked_sub(1)?;
        (1..=BODY_BYTES_MAX).contains(&body_bytes).then_some(Self {
            transaction: [first, second],
            unit,
            body_bytes,
        })
    }

    /// The response to the request `body`, from the values that it read.
    pub(super) fn respond(self, body: &[u8], result: Result<Vec<u16>, Exception>) -> Vec<u8> {
        let function = body.first().copied().unwrap_or_default();
        let mut response = vec![self.transaction[0], self.transaction[1], 0, 0, 0, 0, self.unit];
        match result {
            Err(exception) => response.extend([function | EXCEPTION_BIT, exception as u8]),
            // A write is confirmed with its function, its address, and its value or quantity.
            Ok(values) if values.is_empty() => response.extend(body.iter().take(5)),
            Ok(values) => {
                response.extend([function, (2 * values.len()) as u8]);
                response.extend(values.iter().flat_map(|value| value.to_be_bytes()));
            }
        }
        response[5] = (response.len() - HEADER_BYTES + 1) as u8;
        response
    }
}

impl Operation {
    /// Parses a function code and its data.
    pub(super) fn parse(body: &[u8]) -> Result<Self, Exception> {
        let operation = match body {
            [READ_HOLDING_REGISTERS, data @ ..] => {
                read(data).map(|read| Self { write: None, read: Some(read) })
            }
            [WRITE_SINGLE_REGISTER, data @ ..] => pair(data)
                .map(|(address, value)| Self { write: Some((address.into(), vec![value])), read: None }),
            [WRITE_MULTIPLE_REGISTERS, data @ ..] => {
                write(data).map(|write| Self { write: Some(write), read: None })
            }
            [READ_WRITE_MULTIPLE_REGISTERS, data @ ..] => data
                .split_at_checked(4)
                .and_then(|(first, rest)| Some(Self { read: Some(read(first)?), write: Some(write(rest)?) })),
            _ => return Err(Exception::IllegalFunction),
        };
        operation.ok_or(Exception::IllegalDataValue)
    }
}

/// Whether a request writes, also with a function that is not supported.
pub(super) fn is_write(body: &[u8]) -> bool {
    matches!(
        body,
        [5 | WRITE_SINGLE_REGISTER | 15 | WRITE_MULTIPLE_REGISTERS | 22 | READ_WRITE_MULTIPLE_REGISTERS, ..]
    )
}

fn pair(data: &[u8]) -> Option<(u16, u16)> {
    let &[a, b, c, d] = data else { return None };
    Some((u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])))
}

fn read(data: &[u8]) -> Option<Range<usize>> {
    let (address, quantity) = pair(data)?;
    let start = usize::from(address);
    (1..=READ_REGISTERS_MAX).contains(&quantity).then(|| start..start + usize::from(quantity))
}

fn write(data: &[u8]) -> Option<(usize, Vec<u16>)> {
    let (head, rest) = data.split_at_checked(4)?;
    let (address, quantity) = pair(head)?;
    let (&byte_count, bytes) = rest.split_first()?;
    let is_consistent = bytes.len() == usize::from(byte_count) && bytes.len() == 2 * usize::from(quantity);
    let values = bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes);
    (is_consistent && quantity > 0).then(|| (address.into(), values.collect()))
}

/// Parses a client's stream of requests and responds to each, for the fuzzer.
///
/// # Panics
///
/// If a response is not a valid frame, or does not match its request.
pub fn fuzz_requests(mut bytes: &[u8]) {
    while let Some((&header, rest)) = bytes.split_first_chunk()
        && let Some(header) = Header::parse(header)
        && let Some((body, rest)) = rest.split_at_checked(header.body_bytes)
    {
        let result =
            Operation::parse(body).map(|operation| vec![0; operation.read.map_or(0, |read| read.len())]);
        let response = header.respond(body, result);
        let (&head, tail) = response.split_first_chunk().expect("a response has a header");
        assert_eq!(Header::parse(head), Some(Header { body_bytes: tail.len(), ..header }));
        assert_eq!(tail[0] | EXCEPTION_BIT, body[0] | EXCEPTION_BIT);
        bytes = rest;
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    const HEADER: Header = Header { transaction: [0x12, 0x34], unit: 9, body_bytes: 0 };

    /// The examples of sections 6.3, 6.6, 6.12 and 6.17 of the Modbus Application Protocol Specification V1.1b3.
    #[test]
    fn examples_of_the_specification_are_parsed_and_answered() {
        let check = |body: &[u8], write, read, values: &[u16], response: &[u8]| {
            assert_eq!(Operation::parse(body), Ok(Operation { write, read }));
            let header = [0x12, 0x34, 0, 0, 0, response.len() as u8 + 1, 9];
            assert_eq!(HEADER.respond(body, Ok(values.to_vec())), [&header, response].concat());
        };
        check(&[3, 0, 0x6b, 0, 3], None, Some(107..110), &[555, 0, 100], &[3, 6, 2, 0x2b, 0, 0, 0, 0x64]);
        check(&[6, 0, 1, 0, 3], Some((1, vec![3])), None, &[], &[6, 0, 1, 0, 3]);
        check(&[16, 0, 1, 0, 2, 4, 0, 10, 1, 2], Some((1, vec![10, 258])), None, &[], &[16, 0, 1, 0, 2]);
        check(
            &[23, 0, 3, 0, 6, 0, 14, 0, 3, 6, 0, 0xff, 0, 0xff, 0, 0xff],
            Some((14, vec![255; 3])),
            Some(3..9),
            &[0xfe, 0xacd, 1, 3, 13, 0xff],
            &[23, 12, 0, 0xfe, 10, 0xcd, 0, 1, 0, 3, 0, 13, 0, 0xff],
        );
    }

    #[test]
    fn malformed_requests_get_exceptions() {
        assert_eq!(Operation::parse(&[15, 0, 0, 0xff, 0xff, 1, 0]), Err(Exception::IllegalFunction));
        let malformed: [&[u8]; 5] = [
            &[3, 0, 0, 0, 0],
            &[3, 0, 0, 0, 126],
            &[16, 0, 0, 0, 0, 0],
            &[16, 0, 0, 0, 2, 2, 0, 1],
            &[16, 0, 0, 0, 1, 3, 0, 1],
        ];
        for body in malformed {
            assert_eq!(Operation::parse(body), Err(Exception::IllegalDataValue), "{body:?}");
        }
        let response = HEADER.respond(&[3, 0, 0, 0, 1], Err(Exception::IllegalDataAddress));
        assert_eq!(response, [0x12, 0x34, 0, 0, 0, 3, 9, 0x83, 2]);
    }

    #[test]
    fn header_needs_protocol_zero_and_a_length_within_the_limits() {
        let body_bytes =
            |protocol, high, low| Some(Header::parse([0, 0, 0, protocol, high, low, 1])?.body_bytes);
        assert_eq!([body_bytes(0, 0, 2), body_bytes(0, 0, 254)], [Some(1), Some(253)]);
        for (protocol, high, low) in [(1, 0, 6), (0, 0, 0), (0, 0, 1), (0, 0, 255), (0, 1, 6)] {
            assert_eq!(body_bytes(protocol, high, low), None);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn write_is_parsed_whole_or_not_at_all(address: u16, values in vec(any::<u16>(), 1..=123), cut in 1_usize..7) {
            let mut body = vec![16];
            body.extend(address.to_be_bytes());
            body.extend([0, values.len() as u8, 2 * values.len() as u8]);
            body.extend(values.iter().flat_map(|value| value.to_be_bytes()));
            prop_assert_eq!(Operation::parse(&body[..body.len() - cut]), Err(Exception::IllegalDataValue));
            prop_assert_eq!(Operation::parse(&body), Ok(Operation { write: Some((address.into(), values)), read: None }));
            body.push(0);
            prop_assert_eq!(Operation::parse(&body), Err(Exception::IllegalDataValue));
        }

        #[test]
        fn any_request_gets_a_valid_response(
            function in prop_oneof![Just(3), Just(6), Just(15), Just(16), Just(23), any::<u8>()],
            data in vec(prop_oneof![0_u8..3, any::<u8>()], 0..14),
        ) {
            fuzz_requests(&[&[0, 1, 0, 0, 0, data.len() as u8 + 2, 1, function], &data[..]].concat());
        }
    }
}
