//! Signs trust lists and their certificate revocation lists (CRLs), and verifies the lists of other CA hosts.

use std::time::{Duration, SystemTime};

use lineside_wire::{SignedTrust, TrustList, TrustSignature, TrustedAuthority};
use rcgen::{
    CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber,
    SigningKey as _,
};
use rustls_pki_types::CertificateRevocationListDer;
use serde_bytes::ByteBuf;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

use super::{
    AuthorityError,
    keys::AuthorityKeys,
    registry::{ListedKeys, Plan, PublishedList, Registry, RemoteAuthority, RemoteList},
};
use crate::{
    Trust, TrustError,
    trust::{encode, signed_bytes},
    x509::{ParsedCertificate, since_1970},
};

/// The time until a CRL's `nextUpdate`. A stale CRL is cause for an alarm but not an outage, since it is still the
/// newest one known.
const CRL_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);

/// The highest list number accepted from another CA host, so that the number can always be incremented.
const NUMBER_MAX: u64 = 1 << 62;

/// Signs the next trust list with a number greater than `above`, and makes it current. `remote` is another CA host's
/// list, which may have newer CRLs for generations whose keys this host lacks.
pub(super) fn publish(
    registry: &mut Registry,
    held: &AuthorityKeys,
    above: u64,
    remote: Option<&Trust>,
    now: SystemTime,
) -> Result<(), AuthorityError> {
    let plan = registry.plan(above, now);
    let document = document(registry, held, remote, &plan)?;
    let bytes = signed_bytes(&document);
    let keys = held.authorities.iter().filter_map(|ca| Some((ca.generation, ca.issuer.as_ref()?.key())));
    let signatures = keys.map(|(generation, key)| {
        Ok(TrustSignature { generation, signature: ByteBuf::from(key.sign(&bytes)?) })
    });
    let signatures = signatures.collect::<Result<Vec<_>, AuthorityError>>()?;
    let signed = SignedTrust { document: ByteBuf::from(document), signatures };
    // Never publish a list that members would reject.
    let stamp = Trust::own(&signed)?.stamp();
    registry.publish(PublishedList::of(&signed, stamp.number, stamp.hash, plan.signed_at));
    Ok(())
}

fn document(
    registry: &Registry,
    held: &AuthorityKeys,
    remote: Option<&Trust>,
    plan: &Plan,
) -> Result<Vec<u8>, AuthorityError> {
    // A generation whose key this host lacks keeps its newest known CRL.
    let before = if held.authorities.iter().all(|authority| authority.issuer.is_some()) {
        None
    } else {
        Some(Trust::own(&registry.trust.signed())?)
    };
    let mut authorities = Vec::new();
    for (authority, (generation, revoked)) in held.authorities.iter().zip(&plan.authorities) {
        let crl = if let Some(issuer) = &authority.issuer {
            revocation_list(issuer, plan, revoked)?
        } else {
            let known = before.iter().chain(remote).flat_map(|trust| &trust.roots);
            let known =
                known.filter(|root| root.generation == *generation).max_by_key(|root| root.crl_number);
            let known = known.and_then(|root| root.crl.clone());
            known.ok_or(AuthorityError::LeftBehind { issuing: plan.issuing })?
        };
        authorities.push(TrustedAuthority {
            generation: *generation,
            certificate: ByteBuf::from(authority.certificate.to_vec()),
            crl: ByteBuf::from(crl.to_vec()),
        });
    }
    let list = TrustList {
        cluster: registry.cluster,
        number: plan.number,
        signed_at: plan.signed_at,
        issuing: plan.issuing,
        authorities,
        revoked_nodes: plan.revoked_nodes.clone(),
        keys: plan.keys.clone(),
        revoked_keys: plan.revoked_keys.clone(),
    };
    Ok(encode(&list, &plan.revisions))
}

/// Signs a CRL. It takes the number of its trust list, so CRL numbers only increase too.
fn revocation_list(
    issuer: &Issuer<'static, KeyPair>,
    plan: &Plan,
    revoked: &[(String, u64)],
) -> Result<CertificateRevocationListDer<'static>, AuthorityError> {
    let revoked_certs = revoked.iter().map(|(serial, at)| RevokedCertParams {
        serial_number: SerialNumber::from(hex::decode(serial).unwrap_or_default()),
        revocation_time: since_1970(*at).into(),
        reason_code: None,
        invalidity_date: None,
    });
    let this_update = since_1970(plan.signed_at);
    let params = CertificateRevocationListParams {
        this_update: this_update.into(),
        next_update: (this_update + CRL_LIFETIME).into(),
        crl_number: SerialNumber::from(plan.number),
        issuing_distribution_point: None,
        revoked_certs: revoked_certs.collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    Ok(params.signed_by(issuer)?.into())
}

/// Verifies and parses a trust list that another CA host published.
pub(super) fn read(
    signed: &SignedTrust,
    registry: &Registry,
    held: &AuthorityKeys,
) -> Result<(RemoteList, Trust), AuthorityError> {
    let trust = Trust::own(signed)?;
    if trust.cluster() != registry.cluster {
        return Err(TrustError::OtherCluster { found: trust.cluster(), own: registry.cluster }.into());
    }
    let bytes = signed_bytes(&signed.document);
    let is_trusted = signed.signatures.iter().any(|signature| {
        let signer = held.authorities.iter().find(|ca| ca.generation == signature.generation);
        signer.is_some_and(|signer| signer.has_signed(&bytes, &signature.signature))
    });
    if !is_trusted {
        return Err(TrustError::NotSigned.into());
    }
    let mut authorities = Vec::new();
    for root in &trust.roots {
        let unreadable = |error: String| AuthorityError::Trust(TrustError::Damaged(error));
        let parsed =
            ParsedCertificate::of(&root.certificate).map_err(|error| unreadable(error.to_string()))?;
        let fingerprint = parsed.spki_sha256;
        if registry.generation(root.generation).is_some_and(|ours| ours.fingerprint != fingerprint) {
            return Err(TrustError::OtherAuthority(root.generation).into());
        }
        let crl = root.crl.as_ref().map_or(&[][..], |crl| crl.as_ref());
        let revoked = revoked_in(crl).map_err(unreadable)?;
        authorities.push(RemoteAuthority {
            generation: root.generation,
            fingerprint,
            crl_number: root.crl_number,
            revoked,
        });
    }
    let stamp = trust.stamp();
    if stamp.number > NUMBER_MAX {
        return Err(TrustError::Damaged(format!("its number {} cannot be incremented", stamp.number)).into());
    }
    let list: TrustList = rmp_serde::from_slice(&signed.document)
        .map_err(|error| AuthorityError::Trust(TrustError::Damaged(error.to_string())))?;
    let published = PublishedList::of(signed, stamp.number, stamp.hash, list.signed_at);
    let nodes = trust.revoked_nodes.clone();
    let keys = ListedKeys {
        live: trust.keys().iter().map(|key| (*key.id, key.clone())).collect(),
        revoked: trust.revoked_keys.clone(),
        revisions: trust.revisions.clone(),
    };
    Ok((RemoteList { published, authorities, nodes, keys }, trust))
}

/// Returns the serial numbers in a CRL, with their revocation times.
fn revoked_in(crl: &[u8]) -> Result<Vec<(String, u64)>, String> {
    let (_, crl) = CertificateRevocationList::from_der(crl).map_err(|error| error.to_string())?;
    let revoked = crl.iter_revoked_certificates();
    Ok(revoked
        .map(|one| {
            let at = u64::try_from(one.revocation_date.timestamp()).unwrap_or(0);
            (hex::encode(one.raw_serial()), at)
        })
        .collect())
}
