//! Certificate templates. The CA sets every field, since honouring a request would let any requester obtain a CA
//! certificate.

use std::time::{Duration, SystemTime};

use lineside_wire::{ClusterId, NodeId};
use rand::RngExt as _;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, GeneralSubtree,
    IsCa, KeyUsagePurpose, NameConstraints, SanType, SerialNumber, string::Ia5String,
};

use crate::{
    Subject, WebName,
    names::{
        authority_name, cluster_domain, cluster_uri, member_uri, server_name_of, server_name_of_any_member,
    },
    web_name,
};

/// The CA certificate outlives the machines. Its key can be rotated earlier.
pub(crate) const AUTHORITY_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// How far certificates are backdated to allow for clock skew. A day covers a hardware clock set to any time zone.
///
/// Backdating is capped at a tenth of the lifetime, since a holder may schedule its renewal from `notBefore`.
/// Handshakes ignore it (see `tls::validity`).
const BACKDATED: Duration = Duration::from_secs(24 * 3600);
/// How far a CA certificate is backdated. Nothing is scheduled from its `notBefore`, and HTTPS clients would reject all
/// that it signs if it was created while the clock was ahead.
const AUTHORITY_BACKDATED: Duration = Duration::from_secs(365 * 24 * 3600);

/// The template of a self-signed CA certificate. The caller has checked that `name` is ASCII.
///
/// The path length constraint, which other TLS implementations enforce, allows one intermediate: the next generation's
/// [`cross`] certificate during a rotation.
pub(crate) fn authority(
    cluster: ClusterId,
    name: &str,
    generation: u32,
    now: SystemTime,
) -> Result<CertificateParams, rcgen::Error> {
    signing(cluster, name, generation, 1, now, now + AUTHORITY_LIFETIME)
}

/// The template of a cross-certificate, which the previous generation signs for members that do not trust the new one
/// yet.
pub(crate) fn cross(
    cluster: ClusterId,
    name: &str,
    generation: u32,
    now: SystemTime,
    signer_ends: SystemTime,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = signing(cluster, name, generation, 0, now, signer_ends.min(now + AUTHORITY_LIFETIME))?;
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn signing(
    cluster: ClusterId,
    name: &str,
    generation: u32,
    authorities_below: u8,
    now: SystemTime,
    ends: SystemTime,
) -> Result<CertificateParams, rcgen::Error> {
    // The name includes the generation: two CAs with the same name would break verification of each other's
    // certificates.
    let mut params = base(&authority_name(name, generation), now, ends);
    params.not_before = (now - AUTHORITY_BACKDATED).into();
    // The id distinguishes clusters with the same name, so that a foreign certificate fails with an unknown issuer
    // rather than a bad signature.
    params.distinguished_name.push(DnType::OrganizationName, cluster.to_string());
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(authorities_below));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.name_constraints =
        Some(NameConstraints { permitted_subtrees: permitted(cluster), excluded_subtrees: Vec::new() });
    params.subject_alt_names = vec![SanType::URI(Ia5String::try_from(cluster_uri(cluster))?)];
    Ok(params)
}

/// Returns a CA's name constraints: its members' domain, and the private domains for HTTPS. Clients can thus trust the
/// CA without trusting it for public names.
///
/// webpki rejects URI name constraints. IP address constraints make BoringSSL, and so the official gRPC clients, reject
/// every certificate with an address, so only the CA host restricts addresses.
fn permitted(cluster: ClusterId) -> Vec<GeneralSubtree> {
    let domains = web_name::DOMAINS.iter().map(|domain| (*domain).to_owned());
    std::iter::once(cluster_domain(cluster)).chain(domains).map(GeneralSubtree::DnsName).collect()
}

/// The template of an HTTPS server certificate for `names`. It has no URI name, so it does not identify a member.
pub(crate) fn web(
    node: NodeId,
    names: &[WebName],
    lifetime: Duration,
    now: SystemTime,
    authority_ends: SystemTime,
) -> Result<CertificateParams, rcgen::Error> {
    // The space keeps verifiers from treating the common name as a DNS name.
    let mut params = base(&format!("https {node}"), now, authority_ends.min(now + lifetime));
    let names = names.iter().map(|name| {
        Ok(match name {
            WebName::Address(address) => SanType::IpAddress(*address),
            WebName::Dns(name) => SanType::DnsName(Ia5String::try_from(name.as_str())?),
        })
    });
    params.subject_alt_names = names.collect::<Result<_, rcgen::Error>>()?;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(end_entity(params))
}

/// The template of a member's certificate. It expires no later than the CA's, whose expiry peers do not check.
pub(crate) fn leaf(
    cluster: ClusterId,
    subject: &Subject,
    lifetime: Duration,
    now: SystemTime,
    authority_ends: SystemTime,
) -> Result<CertificateParams, rcgen::Error> {
    let Subject { role, node, name } = subject;
    let mut params = base(name, now, authority_ends.min(now + lifetime));
    let uri = Ia5String::try_from(member_uri(cluster, *role, *node))?;
    let own = Ia5String::try_from(server_name_of(*node, cluster))?;
    params.subject_alt_names = vec![SanType::URI(uri), SanType::DnsName(own)];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if role.is_member() {
        let any = Ia5String::try_from(server_name_of_any_member(cluster))?;
        params.subject_alt_names.push(SanType::DnsName(any));
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    Ok(end_entity(params))
}

/// The template of the server certificate that a CA host presents to joiners. It has no URI name, so it does not
/// identify a member and has no other use.
pub(crate) fn join(
    cluster: ClusterId,
    node: NodeId,
    lifetime: Duration,
    now: SystemTime,
    authority_ends: SystemTime,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = base(&format!("join {node}"), now, authority_ends.min(now + lifetime));
    let any = Ia5String::try_from(server_name_of_any_member(cluster))?;
    params.subject_alt_names = vec![SanType::DnsName(any)];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(end_entity(params))
}

fn end_entity(mut params: CertificateParams) -> CertificateParams {
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params
}

fn base(common_name: &str, now: SystemTime, ends: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    // The bits 01 and 126 random bits: positive and of fixed length, so that it is formatted the same everywhere.
    let mut serial: [u8; 16] = rand::rng().random();
    serial[0] = serial[0] & 0x3f | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    let lifetime = ends.duration_since(now).unwrap_or_default();
    params.not_before = (now - BACKDATED.min(lifetime / 10)).into();
    params.not_after = ends.into();
    params
}
