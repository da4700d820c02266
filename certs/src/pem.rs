//! Strict PEM parsing: a truncated or incomplete block is an error, and is never skipped.

use ::pem::{EncodeConfig, LineEnding, Pem};
use rustls_pki_types::CertificateDer;

/// The label of a certificate.
pub(crate) const CERTIFICATE: &str = "CERTIFICATE";
/// The label of a certificate signing request.
pub(crate) const REQUEST: &str = "CERTIFICATE REQUEST";
/// The label of a trust list with its signatures, in MessagePack.
pub(crate) const TRUST: &str = "LINESIDE TRUST";

#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidPem {
    #[error("it is not PEM: {0}")]
    Malformed(#[from] ::pem::PemError),
    #[error("one of its blocks is cut off")]
    Truncated,
    #[error("it holds no {0}")]
    Nothing(&'static str),
    #[error("it has an unexpected {0:?} block")]
    OtherBlock(String),
}

/// Encodes one PEM block.
pub(crate) fn write(label: &str, bytes: &[u8]) -> String {
    ::pem::encode_config(&Pem::new(label, bytes), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// Encodes certificates as consecutive PEM blocks.
pub(crate) fn certificates<'a>(chain: impl IntoIterator<Item = &'a CertificateDer<'a>>) -> String {
    chain.into_iter().map(|certificate| write(CERTIFICATE, certificate)).collect()
}

/// Parses all blocks. Text between them is ignored, except that a line with a leading dash indicates a truncated block.
pub(crate) fn read(text: &[u8]) -> Result<Vec<Pem>, InvalidPem> {
    let blocks = ::pem::parse_many(text)?;
    // The library skips a block that lacks its end.
    let delimiters = text.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"-")).count();
    if delimiters == 2 * blocks.len() { Ok(blocks) } else { Err(InvalidPem::Truncated) }
}

/// Parses one or more certificates, and rejects any other block.
pub(crate) fn read_certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, InvalidPem> {
    let blocks = read(text)?;
    if let Some(other) = blocks.iter().find(|block| block.tag() != CERTIFICATE) {
        return Err(InvalidPem::OtherBlock(other.tag().chars().take(40).collect()));
    }
    if blocks.is_empty() {
        Err(InvalidPem::Nothing("certificate"))
    } else {
        Ok(blocks.into_iter().map(|block| block.into_contents().into()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bundle() -> String {
        format!("{}{}", write(CERTIFICATE, &[7; 100]), write(CERTIFICATE, &[8; 48]))
    }

    #[test]
    fn what_is_written_is_read() {
        let read = read_certificates(bundle().as_bytes()).unwrap();
        assert_eq!(read, [CertificateDer::from(vec![7; 100]), CertificateDer::from(vec![8; 48])]);
        assert!(bundle().lines().all(|line| line.len() <= 64));
        let with_words = format!("subject=press\n\n{}issuer=plant\r\n", bundle().replace('\n', "\r\n"));
        assert_eq!(read_certificates(with_words.as_bytes()).unwrap(), read);
    }

    #[test]
    fn a_bundle_that_lost_its_end_is_damaged_wherever_it_was_cut() {
        let whole = bundle();
        let first = write(CERTIFICATE, &[7; 100]).len();
        for length in 0..whole.len() {
            let read = read_certificates(&whole.as_bytes()[..length]);
            // Truncation between the blocks is undetectable, and the final line break is optional.
            let looks_whole = length == first || length == first - 1 || length == whole.len() - 1;
            assert_eq!(read.is_ok(), looks_whole, "cut at {length}: {read:?}");
        }
    }

    #[test]
    fn what_does_not_belong_together_is_damaged() {
        let whole = bundle();
        let wrong = [
            whole.replacen("-----END CERTIFICATE-----\n", "", 1),
            whole.replacen("-----BEGIN CERTIFICATE-----\n", "", 1) + "-",
            whole.replacen("END CERTIFICATE", "END KEY", 1),
            whole.replacen("Bwc", "B?c", 1),
            whole.replacen("Bwc", "Bw", 1),
            whole.clone() + &write(TRUST, b"list"),
            "words only\n".to_owned(),
        ];
        for text in wrong {
            assert!(read_certificates(text.as_bytes()).is_err(), "{text}");
        }
        assert!(read_certificates(&[0xff, 0xfe]).is_err());
    }
}
