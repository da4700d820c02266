//! Validates the greeting that peers exchange in `hello`.

use lineside_certs::PeerIdentity;
use lineside_wire::{Fault, FaultCode, Greeting, PROTOCOL_VERSION};
use tokio::time::Instant;

use crate::AddressBook;

/// The oldest release whose members can be in a cluster with this one.
const RELEASE_MIN: [u32; 3] = [0, 7, 0];

/// Validates a peer's greeting against its certificate and the local greeting.
///
/// # Errors
/// The protocol version or the cluster differs, the member state does not match the certificate, or its release is
/// too old, which `book` then remembers.
pub(crate) fn check(
    theirs: Greeting,
    own: &Greeting,
    peer: &PeerIdentity,
    book: &AddressBook,
) -> Result<Greeting, Fault> {
    let reject = |text: String| Err(Fault::new(FaultCode::PermissionDenied, text));
    if theirs.protocol != PROTOCOL_VERSION {
        return reject(format!(
            "protocol {} is not supported, only {PROTOCOL_VERSION}: bring both machines to the same release",
            theirs.protocol
        ));
    }
    if theirs.cluster != own.cluster || peer.cluster != own.cluster {
        return reject(format!(
            "this member belongs to the cluster {}, not to {}",
            own.cluster, theirs.cluster
        ));
    }
    match &theirs.member {
        Some(member) if member.node != peer.node => {
            reject(format!("{} claims to be {}, whose certificate it does not hold", peer.node, member.node))
        }
        Some(member) if member.role != peer.role => reject(format!(
            "{} claims the role {}, but its certificate has {}",
            peer.node, member.role, peer.role
        )),
        Some(_) if !peer.role.is_member() => {
            reject(format!("the role {} cannot be a cluster member", peer.role))
        }
        Some(member) if is_too_old(&member.software) => {
            let text = format!(
                "{} runs Lineside {}, and members of this release need 0.7.0 or later: upgrade it",
                member.name, member.software
            );
            book.record_outdated(member.node, &text, Instant::now());
            reject(text)
        }
        Some(_) | None => Ok(theirs),
    }
}

fn is_too_old(software: &str) -> bool {
    let numbers: Result<Vec<u32>, _> = software.split('.').map(str::parse).collect();
    numbers.is_ok_and(|numbers| numbers[..] < RELEASE_MIN[..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_compare_by_number() {
        assert!(["0.1.0", "0.6.0", "0.6.12"].into_iter().all(is_too_old));
        assert!(!["0.7.0", "0.10.0", "1.0.0", "0.8.0-rc.1"].into_iter().any(is_too_old));
    }
}
