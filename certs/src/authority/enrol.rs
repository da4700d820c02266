//! The CA's side of enrolment and renewal.

use lineside_wire::{Enrolled, JoinParams, RenewExpiredParams, RenewParams};
use rcgen::PublicKeyData;
use rustls_pki_types::CertificateDer;
use serde_bytes::ByteBuf;
use zeroize::Zeroizing;

use super::{
    AuthorityError, JoinRefusal, RenewRefusal, Subject, check_name,
    refusals::Kind,
    registry::{Certificate, Registry, TokenRefusal, Used, seconds},
    transaction::{Draft, NewCertificate},
};
use crate::{
    PeerIdentity, TokenId, Trust,
    audit::{Event, Line},
    chain::is_trusted_client,
    csr::{self, Csr, CsrError},
    peer::holder,
    renewal_proof::is_valid_proof,
    token::TokenKey,
    x509::{ParsedCertificate, sha256},
};

/// The maximum length of a joiner's address in the audit log, in characters.
const FROM_CHARS_MAX: usize = 64;

/// The maximum number of certificates per node within a fourteenth of their lifetime, which is a day for two weeks. It
/// allows for hourly retries whose responses are all lost. More would evict other nodes' certificates from the
/// registry.
pub(super) const RENEWALS_MAX: usize = 32;
pub(super) const RENEWAL_WINDOW_DIVISOR: u32 = 14;

impl From<TokenRefusal> for JoinRefusal {
    fn from(refusal: TokenRefusal) -> Self {
        match refusal {
            TokenRefusal::Unknown => Self::Unknown,
            TokenRefusal::Expired => Self::Expired,
            TokenRefusal::Used => Self::Used,
            TokenRefusal::OtherRole(role) => Self::OtherRole(role),
        }
    }
}

impl From<CsrError> for AuthorityError {
    fn from(error: CsrError) -> Self {
        Self::Request(error.to_string())
    }
}

impl Draft<'_> {
    /// See [`Authority::join`](super::Authority::join).
    pub(super) fn join(
        &mut self,
        params: &JoinParams,
        exporter: &[u8; 32],
        from: &str,
    ) -> Result<Enrolled, JoinRefusal> {
        let from: String = from.chars().take(FROM_CHARS_MAX).collect();
        let token = TokenId(*params.token);
        let audit_line = |event| Line {
            token: Some(token.to_string()),
            from: Some(from.clone()),
            role: Some(params.role),
            ..Line::new(event)
        };
        let joined =
            self.admit(token, params, exporter).and_then(|(name, csr)| self.enrol(token, params, name, &csr));
        match joined {
            Ok((used, fresh)) => {
                let event = if fresh { Event::TokenUsed } else { Event::TokenAnsweredAgain };
                let node = Some(used.node);
                let serial = Some(used.serial);
                self.lines.push(Line { node, serial, ..audit_line(event) });
                let certificates = used.certificates.into_iter().map(|der| ByteBuf::from(der.0)).collect();
                Ok(enrolled(&self.registry, certificates, seconds(self.now)))
            }
            Err(refusal) => {
                let kind = match refusal {
                    JoinRefusal::Unknown => Kind::Unauthenticated,
                    _ => Kind::Joiner,
                };
                self.audit_refusal(
                    kind,
                    Line { reason: Some(refusal.to_string()), ..audit_line(Event::TokenRefused) },
                );
                Err(refusal)
            }
        }
    }

    /// Validates the proof, the token and the CSR in that order, so that no unauthenticated CSR is parsed.
    fn admit(
        &self,
        token: TokenId,
        params: &JoinParams,
        exporter: &[u8; 32],
    ) -> Result<(Option<String>, Csr), JoinRefusal> {
        let key = self.registry.token_key(token);
        // Verify the proof for an unknown token too, so that timing does not reveal which tokens exist.
        let checked = TokenKey(Zeroizing::new(key.unwrap_or_default()));
        let is_valid = checked.accepts(&params.proof, exporter, params.role, &params.name, &params.csr);
        if key.is_none() || !is_valid {
            return Err(JoinRefusal::Unknown);
        }
        let name = self.registry.admit(token, params.role, self.now)?;
        let csr = csr::read(&params.csr).map_err(|error| {
            if self.registry.is_used(token) {
                // A used token gets the same error whether or not the CSR is valid.
                JoinRefusal::Used
            } else {
                JoinRefusal::Request(error.to_string())
            }
        })?;
        Ok((name, csr))
    }

    /// Audits a rejection, subject to the rate limit. Discards the pending audit lines, whose changes did not take
    /// effect.
    pub(super) fn audit_refusal(&mut self, kind: Kind, line: Line) {
        let mut refusals = self.authority.refusals.lock();
        let suppressed = refusals.count(kind, seconds(self.now));
        self.lines = suppressed.map(|left_out| Line { left_out, ..line }).into_iter().collect();
    }

    /// Consumes the token, or looks up its earlier use with the same key. Also returns whether this is the first use.
    fn enrol(
        &mut self,
        token: TokenId,
        params: &JoinParams,
        name: Option<String>,
        csr: &Csr,
    ) -> Result<(Used, bool), JoinRefusal> {
        let key = sha256(&csr.key.spki());
        if let Some(used) = self.registry.previous_use(token, &key)? {
            return Ok((used.clone(), false));
        }
        let name = name.unwrap_or_else(|| params.name.clone());
        check_name(&name).map_err(|error| JoinRefusal::Request(error.to_string()))?;
        let policy = self.registry.token_policy(token);
        let subject =
            if policy.is_some() { Subject::with_policy(name) } else { Subject::new(params.role, name) };
        let certified = self.certify(&csr.key, &subject)?;
        if let Some(policy) = policy {
            self.set_holder_policy((subject.node, subject.name), &policy, &format!("token {token}"))?;
        }
        let used = Used {
            at: seconds(self.now),
            node: certified.row.node,
            key,
            serial: certified.row.serial.clone(),
            certificates: certified.chain.iter().map(|der| Certificate(der.to_vec())).collect(),
        };
        self.registry.use_token(token, used.clone())?;
        let line = certified.line(Event::CertificateIssued);
        self.lines.push(Line { ignored: csr.extensions.clone(), ..line });
        Ok((used, true))
    }

    /// See [`Authority::renew`](super::Authority::renew).
    pub(super) fn renew(
        &mut self,
        peer: &PeerIdentity,
        params: &RenewParams,
    ) -> Result<Enrolled, RenewRefusal> {
        match self.try_renew(peer, params) {
            Ok(certified) => Ok(self.enrolled(&certified)),
            Err(refusal) => {
                self.audit_refused_renewal(peer, &refusal);
                Err(refusal)
            }
        }
    }

    /// See [`Authority::renew_expired`](super::Authority::renew_expired).
    pub(super) fn renew_expired(
        &mut self,
        params: &RenewExpiredParams,
        exporter: &[u8; 32],
        from: &str,
    ) -> Result<Enrolled, RenewRefusal> {
        let Some(peer) = self.authenticate_holder(params, exporter) else {
            let from = Some(from.chars().take(FROM_CHARS_MAX).collect());
            let reason = Some(RenewRefusal::Unknown.to_string());
            self.audit_refusal(
                Kind::Unauthenticated,
                Line { from, reason, ..Line::new(Event::RenewalRefused) },
            );
            return Err(RenewRefusal::Unknown);
        };
        let renewal = RenewParams { csr: params.csr.clone() };
        match self.check_renewable(&peer).and_then(|()| self.try_renew(&peer, &renewal)) {
            Ok(certified) => Ok(self.enrolled(&certified)),
            Err(refusal) => {
                self.audit_refused_renewal(&peer, &refusal);
                match refusal {
                    // All other members reject this peer's handshake, so it can only learn of its revocation here.
                    // Return the trust list without a certificate.
                    RenewRefusal::Revoked => Ok(enrolled(&self.registry, Vec::new(), seconds(self.now))),
                    refusal => Err(refusal),
                }
            }
        }
    }

    /// Authenticates the holder of a possibly expired certificate. A currently trusted CA must have signed the
    /// certificate, and the certificate's key the proof.
    pub(super) fn authenticate_holder(
        &self,
        params: &RenewExpiredParams,
        exporter: &[u8; 32],
    ) -> Option<PeerIdentity> {
        let certificate = CertificateDer::from(&params.certificate[..]);
        let parsed = ParsedCertificate::of(&certificate).ok()?;
        if !is_valid_proof(&parsed.public_key, params, exporter) {
            return None;
        }
        let trust = Trust::own(&self.registry.trust.signed()).ok()?;
        is_trusted_client(&trust, &[certificate]).then(|| holder(&parsed).ok()).flatten()
    }

    /// Checks that the registry permits renewing a possibly expired certificate.
    fn check_renewable(&self, peer: &PeerIdentity) -> Result<(), RenewRefusal> {
        if self.registry.is_revoked(peer.node, &peer.serial) {
            return Err(RenewRefusal::Revoked);
        }
        match self.registry.find(peer.node, &peer.serial) {
            // Another CA host issued the certificate, and may be lost. A revocation would still be in the merged lists.
            None if self.registry.may_be_newest(peer, self.now) => Ok(()),
            None => Err(RenewRefusal::Unknown),
            Some(row) if row.revoked.is_some() => Err(RenewRefusal::Revoked),
            Some(row) if self.registry.is_beyond_renewal(row, self.now) => {
                Err(RenewRefusal::TooLate { within: self.authority.lifetimes.renew_expired_within })
            }
            Some(_) => Ok(()),
        }
    }

    fn audit_refused_renewal(&mut self, peer: &PeerIdentity, refusal: &RenewRefusal) {
        let line = Line {
            node: Some(peer.node),
            role: Some(peer.role),
            name: Some(peer.name.clone()),
            serial: Some(peer.serial.clone()),
            reason: Some(refusal.to_string()),
            ..Line::new(Event::RenewalRefused)
        };
        self.audit_refusal(Kind::Member, line);
    }

    fn try_renew(
        &mut self,
        peer: &PeerIdentity,
        params: &RenewParams,
    ) -> Result<NewCertificate, RenewRefusal> {
        if peer.role == lineside_wire::Role::Admin {
            return Err(RenewRefusal::Role(peer.role));
        }
        if peer.cluster != self.registry.cluster || self.registry.is_revoked(peer.node, &peer.serial) {
            return Err(RenewRefusal::Revoked);
        }
        if self.registry.is_in_doubt(peer.node, &peer.serial, self.now) {
            return Err(RenewRefusal::InDoubt);
        }
        let within = self.authority.lifetimes.of(peer.role) / RENEWAL_WINDOW_DIVISOR;
        if self.registry.issued_within(peer.node, within, self.now) >= RENEWALS_MAX {
            return Err(RenewRefusal::TooOften { within });
        }
        let csr = csr::read(&params.csr).map_err(|error| RenewRefusal::Request(error.to_string()))?;
        let subject = Subject { role: peer.role, node: peer.node, name: peer.name.clone() };
        let certified = self.certify(&csr.key, &subject)?;
        let line = certified.line(Event::CertificateRenewed);
        self.lines.push(Line { replaces: Some(peer.serial.clone()), ignored: csr.extensions, ..line });
        Ok(certified)
    }

    /// See [`Authority::sign`](super::Authority::sign).
    pub(super) fn sign(&mut self, csr: &[u8], subject: &Subject) -> Result<Enrolled, AuthorityError> {
        let csr = csr::read(csr)?;
        let certified = self.issue(&csr.key, subject, csr.extensions)?;
        Ok(self.enrolled(&certified))
    }

    /// Issues a certificate at an operator's request.
    pub(super) fn issue(
        &mut self,
        key: &impl PublicKeyData,
        subject: &Subject,
        ignored: Vec<String>,
    ) -> Result<NewCertificate, AuthorityError> {
        let certified = self.certify(key, subject)?;
        self.lines.push(Line { ignored, ..certified.line(Event::CertificateIssued) });
        Ok(certified)
    }

    fn enrolled(&self, certified: &NewCertificate) -> Enrolled {
        let bytes = |one: &CertificateDer<'_>| ByteBuf::from(one.to_vec());
        enrolled(&self.registry, certified.chain.iter().map(bytes).collect(), seconds(self.now))
    }
}

pub(super) fn enrolled(registry: &Registry, certificates: Vec<ByteBuf>, now: u64) -> Enrolled {
    Enrolled { certificates, trust: registry.trust.signed(), now }
}
