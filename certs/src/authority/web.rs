//! Issues HTTPS certificates. They are for servers only and have no URI name, so they grant no membership.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, SystemTime},
};

use lineside_wire::{Enrolled, NodeId, WEB_NAMES_MAX, WebParams};
use rustls_pki_types::CertificateDer;
use serde_bytes::ByteBuf;

use super::{
    Authority, AuthorityError, RenewRefusal,
    enrol::{RENEWAL_WINDOW_DIVISOR, RENEWALS_MAX, enrolled},
    refusals::Kind,
    registry::seconds,
    template,
    transaction::Draft,
};
use crate::{
    PeerIdentity, WebName,
    audit::{Event, Line},
    csr,
    x509::{ParsedCertificate, permits},
};

/// The maximum lifetime of an HTTPS certificate, since clients do not check for revocation. A shorter member lifetime
/// applies to these certificates too.
const LIFETIME_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// The maximum number of requests tracked for rate limiting: the quota of every member of the largest cluster.
const RECENT_MAX: usize = 256 * RENEWALS_MAX;

/// The maximum number of names whose holder is tracked: one full certificate per member of the largest cluster.
const NAMES_MAX: usize = 256 * WEB_NAMES_MAX;

/// Recently issued HTTPS certificates. Losing them in a restart is harmless, since they only serve to limit the growth
/// of the audit log and to warn of duplicate names.
#[derive(Debug, Default)]
pub(super) struct Recent {
    /// The time and node of each recent request, oldest first.
    requests: VecDeque<(u64, NodeId)>,
    /// The holder and expiry time of each name's newest certificate.
    holders: BTreeMap<WebName, (NodeId, u64)>,
}

impl Recent {
    /// Returns whether a request exceeds the rate limit, and counts it if not.
    fn is_rate_limited(&mut self, node: NodeId, window: Duration, now: SystemTime) -> bool {
        let now = seconds(now);
        let begin = now.saturating_sub(window.as_secs());
        self.requests.retain(|(at, _)| (begin..=now).contains(at));
        let own = self.requests.iter().filter(|(_, requester)| *requester == node).count();
        if own >= RENEWALS_MAX || self.requests.len() >= RECENT_MAX {
            return true;
        }
        self.requests.push_back((now, node));
        false
    }

    /// Records `node` as the holder of `names`. Returns those for which another node has an unexpired certificate, with
    /// that node. Only an operator can determine the rightful owner. Loopback names are exempt, since every machine has
    /// them.
    fn assign(&mut self, names: &[WebName], node: NodeId, ends: u64, now: u64) -> Vec<(WebName, NodeId)> {
        self.holders.retain(|_, (_, ends)| now < *ends);
        let mut shared = Vec::new();
        for name in names.iter().filter(|name| !name.is_loopback()) {
            match self.holders.get(name) {
                Some((holder, _)) if *holder != node => shared.push((name.clone(), *holder)),
                None if self.holders.len() >= NAMES_MAX => continue,
                Some(_) | None => {}
            }
            self.holders.insert(name.clone(), (node, ends));
        }
        shared
    }
}

impl Authority {
    /// Serves `certs.web`: issues an HTTPS certificate to an authenticated peer. Names that violate the name
    /// constraints of any trusted CA are omitted.
    ///
    /// # Errors
    /// See [`RenewRefusal`].
    pub fn web(
        &self,
        peer: &PeerIdentity,
        params: &WebParams,
        now: SystemTime,
    ) -> Result<Enrolled, RenewRefusal> {
        self.transact(now, |draft| draft.web(peer, params))
    }
}

impl Draft<'_> {
    fn web(&mut self, peer: &PeerIdentity, params: &WebParams) -> Result<Enrolled, RenewRefusal> {
        let audit_line = |event| Line { node: Some(peer.node), role: Some(peer.role), ..Line::new(event) };
        match self.web_certificate(peer, params) {
            Ok((chain, line)) => {
                self.lines.push(line);
                let chain = chain.iter().map(|der| ByteBuf::from(der.to_vec())).collect();
                Ok(enrolled(&self.registry, chain, seconds(self.now)))
            }
            Err(refusal) => {
                let reason = Some(refusal.to_string());
                self.audit_refusal(Kind::Member, Line { reason, ..audit_line(Event::WebCertificateRefused) });
                Err(refusal)
            }
        }
    }

    fn web_certificate(
        &self,
        peer: &PeerIdentity,
        params: &WebParams,
    ) -> Result<(Vec<CertificateDer<'static>>, Line), RenewRefusal> {
        if !peer.role.is_member() {
            return Err(RenewRefusal::Role(peer.role));
        }
        if peer.cluster != self.registry.cluster || self.registry.is_revoked(peer.node, &peer.serial) {
            return Err(RenewRefusal::Revoked);
        }
        if self.registry.is_in_doubt(peer.node, &peer.serial, self.now) {
            return Err(RenewRefusal::InDoubt);
        }
        let csr = csr::read(&params.csr).map_err(|error| RenewRefusal::Request(error.to_string()))?;
        let (names, omitted) = self.web_names_of(params)?;
        let within = self.authority.lifetimes.member / RENEWAL_WINDOW_DIVISOR;
        let mut recent = self.authority.web.lock();
        if recent.is_rate_limited(peer.node, within, self.now) {
            return Err(RenewRefusal::TooOften { within });
        }
        drop(recent);
        self.check_current()?;
        let signer = self.held.issuing();
        let issuer = signer.issuer.as_ref().expect("it was checked");
        if signer.not_after <= self.now {
            return Err(AuthorityError::Expired(signer.not_after).into());
        }
        let lifetime = LIFETIME_MAX.min(self.authority.lifetimes.member);
        let params = template::web(peer.node, &names, lifetime, self.now, signer.not_after)
            .map_err(AuthorityError::from)?;
        let leaf = params.signed_by(&csr.key, issuer).map_err(AuthorityError::from)?;
        let leaf = CertificateDer::from(leaf);
        let parsed = ParsedCertificate::of(&leaf)
            .map_err(|_| AuthorityError::from(rcgen::Error::CouldNotParseCertificate))?;
        let mut recent = self.authority.web.lock();
        let shared = recent.assign(&names, peer.node, parsed.not_after, seconds(self.now));
        drop(recent);
        let names: Vec<_> = names.iter().map(ToString::to_string).collect();
        let line = Line {
            node: Some(peer.node),
            role: Some(peer.role),
            name: Some(names.join(" ")),
            serial: Some(parsed.serial),
            generation: Some(signer.generation),
            ends: Some(parsed.not_after),
            reason: warn_shared_names(peer.node, &shared),
            ignored: omitted.iter().map(ToString::to_string).collect(),
            ..Line::new(Event::WebCertificateIssued)
        };
        Ok((std::iter::once(leaf).chain(self.held.cross.clone()).collect(), line))
    }

    /// Splits the requested names into granted and omitted ones.
    fn web_names_of(&self, params: &WebParams) -> Result<(Vec<WebName>, Vec<WebName>), RenewRefusal> {
        if params.names.is_empty() || params.names.len() > WEB_NAMES_MAX {
            let text = format!("it has {} names; use 1 to {WEB_NAMES_MAX}", params.names.len());
            return Err(RenewRefusal::Request(text));
        }
        let names = params.names.iter().map(|name| name.parse::<WebName>());
        let names = names.collect::<Result<Vec<_>, _>>();
        let names = names.map_err(|error| RenewRefusal::Request(error.to_string()))?;
        // Clients reject the whole certificate if one name violates the constraints of any CA in the chain. CAs that
        // predate HTTPS support permit only the members' DNS names.
        let is_permitted =
            |name: &WebName| self.held.authorities.iter().all(|ca| permits(&ca.certificate, name));
        let (names, omitted): (Vec<_>, Vec<_>) = names.into_iter().partition(is_permitted);
        if names.is_empty() {
            Err(RenewRefusal::Request(
                "the CA certificate allows none of its names, because it predates HTTPS support: rotate it \
                 (`lineside certs rotate-ca`), or use IP addresses"
                    .to_owned(),
            ))
        } else {
            Ok((names, omitted))
        }
    }
}

/// Logs a warning for each name that two nodes share, and returns a summary for the audit log, if there are any.
fn warn_shared_names(node: NodeId, shared: &[(WebName, NodeId)]) -> Option<String> {
    for (name, holder) in shared {
        tracing::warn!(
            %name, %node, %holder,
            "two members have an HTTPS certificate for the same name: unless both should serve it, one can \
             impersonate the other"
        );
    }
    let each = |(name, holder): &(WebName, NodeId)| format!("{name} is in a certificate of {holder}, too");
    (!shared.is_empty()).then(|| shared.iter().map(each).collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::x509::since_1970;

    #[test]
    fn a_name_of_two_members_is_told_while_the_first_ones_certificate_is_good() {
        let mut recent = Recent::default();
        let [press, weld] = [1, 2].map(|n| NodeId::from_bytes([n; 16]));
        let names = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<WebName>>();
        let requested = names(&["press.local", "10.0.0.7", "localhost", "127.0.0.1", "::1"]);
        assert!(recent.assign(&requested, press, 1_000, 10).is_empty());
        assert!(recent.assign(&requested, press, 1_500, 500).is_empty(), "renewed");
        let both = recent.assign(&names(&["weld.local", "10.0.0.7", "localhost", "::1"]), weld, 2_000, 1_499);
        assert_eq!(both, [(names(&["10.0.0.7"]).remove(0), press)]);
        assert!(warn_shared_names(weld, &both).unwrap().contains("10.0.0.7 is in a certificate of 0101"));
        assert!(recent.assign(&names(&["press.local"]), weld, 3_000, 1_500).is_empty(), "it was over");
        assert_eq!(warn_shared_names(weld, &[]), None);
        for n in 0..=NAMES_MAX {
            recent.assign(&names(&[&format!("m{n}.local")]), press, 9_000, 1_500);
        }
        assert_eq!(recent.holders.len(), NAMES_MAX);
    }

    #[test]
    fn one_that_asks_without_end_is_told_to_wait_and_the_others_are_not() {
        let mut recent = Recent::default();
        let window = Duration::from_secs(3600);
        let [press, weld] = [1, 2].map(|n| NodeId::from_bytes([n; 16]));
        let at = since_1970(10_000);
        for _ in 0..RENEWALS_MAX {
            assert!(!recent.is_rate_limited(press, window, at));
        }
        assert!(recent.is_rate_limited(press, window, at));
        assert!(!recent.is_rate_limited(weld, window, at));
        assert!(!recent.is_rate_limited(press, window, at + window + Duration::from_secs(1)));
    }
}
