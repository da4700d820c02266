//! Parses a certificate signing request (CSR, PKCS #10), of which only the public key is used.
//!
//! The CA decides on names, lifetime and basic constraints: honouring the request would let any requester obtain a CA
//! certificate. Requested extensions are only recorded in the audit log.

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use lineside_wire::CSR_BYTES_MAX;
use rcgen::{PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm};
use x509_parser::{
    certification_request::X509CertificationRequest,
    oid_registry::OID_SIG_ECDSA_WITH_SHA256,
    prelude::{FromDer, GeneralName, ParsedExtension},
};

/// The fixed prefix of every P-256 SPKI, before the point: algorithm, curve and lengths.
const SPKI_HEAD: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86,
    0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];
/// The length of an uncompressed point: a marker and two coordinates.
const POINT_BYTES: usize = 65;
/// How many requested extensions and names are audited, which is enough to show what was attempted.
const EXTENSIONS_MAX: usize = 8;
/// The maximum length of the description of an extension or a parse error, in characters.
const DESCRIPTION_CHARS_MAX: usize = 80;

/// A public key, ECDSA on P-256.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicKey(Vec<u8>);

impl PublicKey {
    /// Encodes the key as a DER `SubjectPublicKeyInfo`, as in certificates.
    pub(crate) fn spki(&self) -> Vec<u8> {
        [&SPKI_HEAD, &self.0[..]].concat()
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// A CSR whose signature proves possession of the private key.
#[derive(Debug)]
pub(crate) struct Csr {
    /// The key to certify.
    pub(crate) key: PublicKey,
    /// Human-readable descriptions of the requested extensions, none of which is granted.
    pub(crate) extensions: Vec<String>,
}

/// The reason why a certificate signing request is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CsrError {
    /// The request exceeds the size limit, and was not parsed.
    #[error("it has {0} bytes, but the limit is {CSR_BYTES_MAX}")]
    TooLong(usize),
    /// The request is not valid PKCS #10.
    #[error("it is not a certificate request (PKCS #10, DER): {0}")]
    Unreadable(String),
    /// The key is not ECDSA on P-256.
    #[error("its key is not ECDSA on P-256, the only supported type")]
    OtherKey,
    /// The signature is invalid: the sender lacks the private key, or the request was modified in transit.
    #[error(
        "its own signature (ECDSA with SHA-256) is wrong: it was changed, or made without the private key"
    )]
    Signature,
}

/// Validates a certificate signing request as the CA does, and returns its key as a DER `SubjectPublicKeyInfo`.
///
/// # Errors
/// The CA would reject the request.
pub fn key_of_request(der: &[u8]) -> Result<Vec<u8>, CsrError> {
    read(der).map(|csr| csr.key.spki())
}

/// Parses and verifies a CSR. Rejects trailing bytes.
pub(crate) fn read(der: &[u8]) -> Result<Csr, CsrError> {
    if der.len() > CSR_BYTES_MAX {
        return Err(CsrError::TooLong(der.len()));
    }
    let (rest, request) = X509CertificationRequest::from_der(der).map_err(|error| {
        CsrError::Unreadable(error.to_string().chars().take(DESCRIPTION_CHARS_MAX).collect())
    })?;
    if !rest.is_empty() {
        return Err(CsrError::Unreadable(format!("{} bytes follow it", rest.len())));
    }
    let spki = request.certification_request_info.subject_pki.raw;
    let point = spki.strip_prefix(&SPKI_HEAD).filter(|point| point.len() == POINT_BYTES && point[0] == 4);
    let point = point.ok_or(CsrError::OtherKey)?;
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point);
    let signed = request.certification_request_info.raw;
    if request.signature_algorithm.algorithm != OID_SIG_ECDSA_WITH_SHA256
        || key.verify(signed, &request.signature_value.data).is_err()
    {
        return Err(CsrError::Signature);
    }
    Ok(Csr { key: PublicKey(point.to_vec()), extensions: extensions(&request) })
}

fn extensions(request: &X509CertificationRequest<'_>) -> Vec<String> {
    let mut extensions = Vec::new();
    for extension in request.requested_extensions().into_iter().flatten() {
        match extension {
            ParsedExtension::SubjectAlternativeName(names) => {
                extensions.extend(names.general_names.iter().map(|name| match name {
                    GeneralName::URI(uri) => format!("URI {uri}"),
                    GeneralName::DNSName(dns) => format!("DNS {dns}"),
                    other => format!("{other:?}"),
                }));
            }
            ParsedExtension::BasicConstraints(constraints) => {
                extensions.push(format!("CA:{}", constraints.ca));
            }
            _ => extensions.push("another extension".to_owned()),
        }
        if extensions.len() >= EXTENSIONS_MAX {
            break;
        }
    }
    extensions.truncate(EXTENSIONS_MAX);
    extensions.iter().map(|description| description.chars().take(DESCRIPTION_CHARS_MAX).collect()).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P384_SHA384, PKCS_ED25519, PKCS_RSA_SHA256};

    use super::*;

    fn request(key: &KeyPair) -> Vec<u8> {
        CertificateParams::default().serialize_request(key).unwrap().der().to_vec()
    }

    #[test]
    fn a_request_gives_its_key_and_nothing_else() {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let csr = read(&request(&key)).unwrap();
        assert_eq!(csr.key.spki(), key.subject_public_key_info());
        assert!(csr.extensions.is_empty(), "{:?}", csr.extensions);
    }

    #[test]
    fn keys_of_other_kinds_are_refused() {
        for kind in [&PKCS_ECDSA_P384_SHA384, &PKCS_ED25519, &PKCS_RSA_SHA256] {
            let key = KeyPair::generate_for(kind).unwrap();
            assert_eq!(read(&request(&key)).unwrap_err(), CsrError::OtherKey);
        }
    }

    #[test]
    fn a_request_that_is_too_long_is_not_looked_at() {
        assert_eq!(read(&vec![0x30; 1 << 20]).unwrap_err(), CsrError::TooLong(1 << 20));
    }

    #[test]
    fn no_changed_byte_brings_in_another_key_and_none_panics() {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let good = request(&key);
        let original = read(&good).unwrap();
        for at in 0..good.len() {
            for flip in [0x01, 0x80, 0xff] {
                let mut bytes = good.clone();
                bytes[at] ^= flip;
                // Bytes that the signature does not cover, such as the outermost tag, may be parsed leniently.
                let same = read(&bytes)
                    .map_or(true, |csr| csr.key == original.key && csr.extensions == original.extensions);
                assert!(same, "byte {at} was changed and something else was read");
            }
            assert!(read(&good[..at]).is_err());
        }
        assert!(matches!(read(&[&good[..], b"x"].concat()), Err(CsrError::Unreadable(_))));
    }
}
