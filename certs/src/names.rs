//! The canonical names of clusters and members in certificates.

use lineside_wire::{ClusterId, NodeId, Role};

use crate::PeerIdentityError;

/// Returns the server name for dialling a member whose id is known. Standard verification then authenticates the id.
#[must_use]
pub fn server_name_of(node: NodeId, cluster: ClusterId) -> String {
    format!("{node}.{}", cluster_domain(cluster))
}

/// Returns the server name for dialling a seed, whose id is not yet known. Every node and gateway has this name.
///
/// Use [`peer_identity`](crate::peer_identity) to identify the peer after the handshake.
#[must_use]
pub fn server_name_of_any_member(cluster: ClusterId) -> String {
    format!("member.{}", cluster_domain(cluster))
}

/// Parses a member's URI name, `spiffe://<cluster id>/<role>/<node id>`. Accepts only the canonical form.
///
/// # Errors
/// The URI has any other form: upper case, another scheme or role, or leading or trailing characters.
pub fn parse_member_uri(uri: &str) -> Result<(ClusterId, Role, NodeId), PeerIdentityError> {
    let parsed = (|| {
        let mut parts = uri.strip_prefix("spiffe://")?.split('/');
        let cluster = parts.next()?.parse().ok()?;
        let role = parts.next()?.parse().ok()?;
        let node = parts.next()?.parse().ok()?;
        parts.next().is_none().then_some((cluster, role, node))
    })();
    parsed.ok_or_else(|| PeerIdentityError::NotAMember(uri.chars().take(120).collect()))
}

/// The URI name in a member's certificate.
pub(crate) fn member_uri(cluster: ClusterId, role: Role, node: NodeId) -> String {
    format!("{}/{role}/{node}", cluster_uri(cluster))
}

/// The URI name in a CA certificate.
pub(crate) fn cluster_uri(cluster: ClusterId) -> String {
    format!("spiffe://{cluster}")
}

pub(crate) fn parse_cluster_uri(uri: &str) -> Option<ClusterId> {
    uri.strip_prefix("spiffe://")?.parse().ok()
}

/// The common name of a CA: `<cluster> CA g1`.
pub(crate) fn authority_name(cluster_name: &str, generation: u32) -> String {
    // X.509 limits a common name to 64 characters.
    let ending = format!(" CA g{generation}");
    let shown: String = cluster_name.chars().take(64 - ending.len()).collect();
    shown + &ending
}

/// Parses the generation from a CA's common name.
pub(crate) fn generation_of(authority_name: &str) -> Option<u32> {
    let (_, number) = authority_name.rsplit_once(" CA g")?;
    number.parse().ok().filter(|generation: &u32| *generation != 0 && generation.to_string() == number)
}

/// The DNS domain of a cluster's members. Name constraints keep its CA from signing for another cluster's domain.
pub(crate) fn cluster_domain(cluster: ClusterId) -> String {
    format!("{cluster}.lineside.internal")
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId::from_bytes([0xc1; 16]);
    const NODE: NodeId = NodeId::from_bytes([0xde; 16]);

    #[test]
    fn every_role_can_be_read_from_its_name() {
        for role in Role::ALL {
            assert_eq!(parse_member_uri(&member_uri(CLUSTER, role, NODE)), Ok((CLUSTER, role, NODE)));
        }
    }

    #[test]
    fn an_authoritys_name_tells_its_generation_however_long_it_is() {
        for name in ["plant 2", &"x".repeat(64), "a CA g7"] {
            for generation in [1, 2, 10, u32::MAX] {
                let full = authority_name(name, generation);
                assert!(full.len() <= 64, "{full}");
                assert_eq!(generation_of(&full), Some(generation), "{full}");
            }
        }
    }

    #[test]
    fn a_members_name_has_exactly_one_spelling() {
        let uri = member_uri(CLUSTER, Role::Gateway, NODE);
        let wrong = [
            uri.to_uppercase(),
            uri.replace("de", "DE"),
            uri.replace("c1", "C1"),
            format!("{uri}/"),
            format!("{uri}/x"),
            format!("{uri}?x"),
            format!("{uri}#x"),
            format!("{uri} "),
            format!(" {uri}"),
            format!("{uri}0"),
            uri.replace("gateway", "root"),
            uri.replace("gateway", "Gateway"),
            uri.replace("gateway", ""),
            uri.replace("gateway", "gateway/node"),
            uri.replace("spiffe", "http"),
            uri.replace("spiffe", "SPIFFE"),
            uri.replace("//", "/"),
            uri.replace("//", "//user@"),
            cluster_uri(CLUSTER),
            String::new(),
        ];
        for uri in wrong {
            assert!(parse_member_uri(&uri).is_err(), "{uri:?} was taken for a member");
        }
    }

    #[test]
    fn a_long_stranger_is_not_repeated_in_full() {
        let error = parse_member_uri(&"ü".repeat(10_000)).unwrap_err();
        assert!(error.to_string().len() < 400, "{error}");
    }
}
