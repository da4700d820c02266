//! A program that was off until its certificate ended.

use std::{net::SocketAddr, sync::Arc};

use lineside_certs::{Identity, IdentityError};
use lineside_disk::FileWorker;
use lineside_trust::{ExpiredAnswer, renew_expired};
use lineside_wire::Role;
use tracing::{info, warn};

use crate::ClientIdentity;

/// Checks the identity, and has its certificate renewed if it is over, at these addresses.
///
/// # Errors
/// It cannot be used, and nobody gave a new certificate for it.
pub(super) async fn make_valid(
    identity: &ClientIdentity,
    addresses: &[SocketAddr],
) -> Result<(), IdentityError> {
    let credentials = identity.credentials();
    let clock = identity.credentials().clock();
    let present = credentials.identity();
    let over = match present.check_validity(clock.now()) {
        // An admin's certificate is issued anew; a member's belongs to the member.
        Err(error @ IdentityError::Expired { .. }) if present.role() == Role::Client => error,
        valid_or_not => return valid_or_not,
    };
    let (issued, authority_now) = match renew_expired(&present, addresses).await {
        Ok(ExpiredAnswer::Renewed { issued, now }) => (issued, now),
        Ok(ExpiredAnswer::Revoked(_)) => {
            return Err(IdentityError::Revoked { name: present.name().to_owned() });
        }
        Err(refused) => {
            info!(reason = refused.reason, "the certificate has expired, and was not renewed");
            return Err(over);
        }
    };
    let renewed = Arc::new(Identity::of(&issued)?);
    info!(name = renewed.name(), "the CA renewed the expired certificate");
    credentials.replace(Arc::clone(&renewed));
    if renewed.expires_in(clock.now()).is_none() {
        warn!("a newly issued certificate has already expired by this machine's clock: set the clock");
        clock.correct(authority_now);
    }
    let home = identity.home().clone();
    let store = move || home.store_renewed(&issued).map_err(|error| error.to_string());
    if let Err(error) = FileWorker::default().run(store).await {
        warn!(%error, "the renewed certificate could not be written: the next start asks for another");
    }
    Ok(())
}
