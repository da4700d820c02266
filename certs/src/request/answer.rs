//! Validation of the CA's response to a certificate request.
//!
//! A response arrives over an authenticated connection, or unauthenticated on a USB stick. Both get the same checks:
//! the certificate must be for the request's key, and signed by a CA in the accompanying trust list.

use lineside_wire::{Enrolled, SignedTrust};
use rustls_pki_types::CertificateDer;
use serde_bytes::ByteBuf;

use super::CertificateRequest;
use crate::{
    Identity, Issued, PeerIdentity, PeerIdentityError, Trust, TrustError,
    chain::{CHAIN_MAX, is_trusted_client},
    csr,
    identity::files,
    peer::holder,
    pem,
    x509::{ParsedCertificate, since_1970},
};

/// The maximum size of a response file, in bytes. It fits a trust list with the maximum number of revocations.
const RESPONSE_BYTES_MAX: usize = 2 << 20;

/// The maximum size of a request file, in bytes. This crate writes about 400, but other tools prepend a description.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// The reason why the response to a certificate request is rejected. Nothing was stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnrolError {
    /// The file is damaged or of the wrong kind.
    #[error("the file is damaged or of the wrong kind ({0}): create and copy it again")]
    File(String),
    /// The response contains no certificate.
    #[error("no certificate in this file: run `lineside certs sign` again")]
    NoCertificate,
    /// The certificate chain is too long.
    #[error(
        "the file holds {0} certificates, at most {CHAIN_MAX} are allowed: run `lineside certs sign` again"
    )]
    TooManyCertificates(usize),
    /// The certificate cannot be parsed, or does not identify a member.
    #[error("{0}: run `lineside certs sign` again")]
    Certificate(#[from] PeerIdentityError),
    /// The certificate is for the key of another request.
    #[error(
        "the certificate is for another key: it belongs to one request, on one machine; install the one for \
         this request, or make a new request (`lineside certs request`)"
    )]
    OtherKey,
    /// The accompanying trust list is invalid.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// The response is not from the CA that the token pins.
    #[error(
        "the response does not come from the token's CA: nothing was stored; does the address in \
         the token belong to another cluster?"
    )]
    OtherAuthority,
    /// No CA in the trust list signed the certificate.
    #[error("no CA of the cluster signed this certificate: it was changed in transit; have it signed again")]
    NotSigned,
    /// The certificate is for a member other than the requester.
    #[error("the renewed certificate is another member's ({found}, not {own}): the current one is kept")]
    OtherMember {
        /// The role and node id in the certificate.
        found: String,
        /// The role and node id of the requester.
        own: String,
    },
    /// The renewed certificate expires before the current one.
    #[error(
        "the renewed certificate expires before the current one, which is kept: check the CA host's clock"
    )]
    EndsEarlier,
}

pub(super) fn complete(
    request: &CertificateRequest,
    answer: &Enrolled,
    expected: Option<&[u8; 32]>,
) -> Result<Issued, EnrolError> {
    let (chain, _) = chain_of(request, answer)?;
    let trust = Trust::own(&answer.trust)?;
    // The expected CA must have signed the list, not just appear in it: a member that impersonates a CA host could add
    // a CA of its own.
    if expected.is_some_and(|expected| !trust.is_signed_by(expected)) {
        return Err(EnrolError::OtherAuthority);
    }
    issued(request, &chain, &trust)
}

pub(super) fn renew(
    request: &CertificateRequest,
    current: &Identity,
    answer: &Enrolled,
) -> Result<Issued, EnrolError> {
    let (chain, holder) = chain_of(request, answer)?;
    if (holder.cluster, holder.role, holder.node) != current.member() {
        let name = |peer: &PeerIdentity| format!("{} {}", peer.role, peer.node);
        return Err(EnrolError::OtherMember { found: name(&holder), own: name(current.holder()) });
    }
    // If the current certificate is not yet valid by the CA's time, the CA's clock was ahead and has been corrected. A
    // response from a file carries no time.
    let was_ahead = answer.now != 0 && since_1970(answer.now) < current.not_before();
    if holder.not_after < current.not_after() && !was_ahead {
        return Err(EnrolError::EndsEarlier);
    }
    // A CA host that has not received the latest change still renews, with an older list than the local one.
    let known = current.trust();
    let trust = match known.succeed(&answer.trust) {
        Ok(newer) => newer,
        Err(TrustError::Older { .. } | TrustError::SameNumber(_)) => known.clone(),
        Err(error) => return Err(error.into()),
    };
    issued(request, &chain, &trust)
}

/// Returns the response's chain and its holder, after checking that the leaf is for the request's key.
fn chain_of<'a>(
    request: &CertificateRequest,
    answer: &'a Enrolled,
) -> Result<(Vec<CertificateDer<'a>>, PeerIdentity), EnrolError> {
    if answer.certificates.len() > CHAIN_MAX {
        return Err(EnrolError::TooManyCertificates(answer.certificates.len()));
    }
    let chain: Vec<_> = answer.certificates.iter().map(|der| CertificateDer::from(&der[..])).collect();
    let parsed = ParsedCertificate::of(chain.first().ok_or(EnrolError::NoCertificate)?)?;
    let own = csr::read(&request.csr).expect("it was made or read before").key;
    if rcgen::PublicKeyData::der_bytes(&own) != parsed.public_key {
        return Err(EnrolError::OtherKey);
    }
    Ok((chain, holder(&parsed)?))
}

fn issued(
    request: &CertificateRequest,
    chain: &[CertificateDer<'_>],
    trust: &Trust,
) -> Result<Issued, EnrolError> {
    if !is_trusted_client(trust, chain) {
        return Err(EnrolError::NotSigned);
    }
    Ok(Issued {
        certificate: pem::certificates(chain),
        key: request.key.clone(),
        authority: trust.authorities_pem(),
        trust: trust.signed().cloned(),
    })
}

/// Decodes a PEM request to DER of at most [`CSR_BYTES_MAX`](lineside_wire::CSR_BYTES_MAX) bytes, without parsing the
/// DER.
///
/// # Errors
/// The text is too long, or is not a certificate request.
pub fn request_from_pem(text: &str) -> Result<Vec<u8>, EnrolError> {
    let mut blocks = blocks_of(text, REQUEST_BYTES_MAX)?;
    match (blocks.pop(), blocks.len()) {
        (Some(block), 0) if block.tag() == pem::REQUEST => {
            if block.contents().len() <= lineside_wire::CSR_BYTES_MAX {
                Ok(block.into_contents())
            } else {
                Err(EnrolError::File("a request is shorter".to_owned()))
            }
        }
        (_, _) => Err(EnrolError::File(format!("it must hold exactly one {:?}", pem::REQUEST))),
    }
}

/// Encodes the output of `lineside certs sign` as PEM: the certificates and the trust list. The CA's time is omitted,
/// since it would be stale on arrival.
#[must_use]
pub fn enrolled_to_pem(answer: &Enrolled) -> String {
    let chain: Vec<_> = answer.certificates.iter().map(|der| CertificateDer::from(&der[..])).collect();
    pem::certificates(&chain) + &pem::write(pem::TRUST, &files::trust_to_bytes(&answer.trust))
}

/// Decodes the output of [`enrolled_to_pem`], with `now` set to 0. Validate the result with
/// [`CertificateRequest::complete`].
///
/// # Errors
/// The text is too long, damaged, or of the wrong kind.
pub fn enrolled_from_pem(text: &str) -> Result<Enrolled, EnrolError> {
    let mut certificates = Vec::new();
    let mut trust = None::<SignedTrust>;
    for block in blocks_of(text, RESPONSE_BYTES_MAX)? {
        match (block.tag(), &trust) {
            (pem::CERTIFICATE, _) => certificates.push(ByteBuf::from(block.into_contents())),
            (pem::TRUST, None) => {
                trust = Some(files::trust_from_bytes(block.contents()).map_err(EnrolError::File)?);
            }
            (other, _) => return Err(EnrolError::File(format!("unexpected {other:?} block"))),
        }
    }
    match (certificates.len(), trust) {
        (0, _) => Err(EnrolError::NoCertificate),
        (count, _) if count > CHAIN_MAX => Err(EnrolError::TooManyCertificates(count)),
        (_, None) => Err(EnrolError::File(format!("it holds no {:?}", pem::TRUST))),
        (_, Some(trust)) => Ok(Enrolled { certificates, trust, now: 0 }),
    }
}

fn blocks_of(text: &str, bytes_max: usize) -> Result<Vec<::pem::Pem>, EnrolError> {
    if text.len() <= bytes_max {
        pem::read(text.as_bytes()).map_err(|error| EnrolError::File(error.to_string()))
    } else {
        Err(EnrolError::File(format!("it is longer than {bytes_max} bytes")))
    }
}
