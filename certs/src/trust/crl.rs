//! Parses certificate revocation lists (CRLs).

use std::collections::BTreeSet;

use lineside_wire::REVOKED_MAX;
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

/// A parsed CRL, whose signature is not yet verified.
pub(super) struct Crl {
    /// The CRL number, which increases with each list of a CA.
    pub(super) number: u64,
    /// The revoked serial numbers, in lower-case hexadecimal.
    pub(super) serials: BTreeSet<String>,
    /// The bytes that `signature` covers.
    pub(super) signed: Vec<u8>,
    pub(super) signature: Vec<u8>,
}

/// Parses a CA's CRL. Rejects trailing bytes.
///
/// # Errors
/// The CRL is malformed, belongs to another CA, or has too many entries.
pub(super) fn read(der: &[u8], authority: &CertificateDer<'_>) -> Result<Crl, String> {
    let (rest, crl) = CertificateRevocationList::from_der(der).map_err(|error| error.to_string())?;
    if !rest.is_empty() {
        return Err(format!("{} bytes follow it", rest.len()));
    }
    // The TLS verifier uses a different parser, which must accept the CRL too.
    webpki::BorrowedCertRevocationList::from_der(der).map_err(|error| error.to_string())?;
    let (_, authority) = X509Certificate::from_der(authority).map_err(|error| error.to_string())?;
    if crl.issuer().as_raw() != authority.subject().as_raw() {
        return Err("it belongs to another CA".to_owned());
    }
    let number = crl.crl_number().ok_or("it has no number")?;
    let number = u64::try_from(number).map_err(|_| format!("the number {number} is too large"))?;
    let revoked = &crl.tbs_cert_list.revoked_certificates;
    if revoked.len() > REVOKED_MAX {
        return Err(format!("it has more than {REVOKED_MAX} certificates"));
    }
    let serials = revoked.iter().map(|entry| hex::encode(entry.raw_serial())).collect();
    let signed = crl.tbs_cert_list.as_ref().to_vec();
    Ok(Crl { number, serials, signed, signature: crl.signature_value.data.to_vec() })
}
