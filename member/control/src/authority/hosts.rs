//! The methods that replicate the CA across machines: `certs.host`, `certs.replace` and `trust.merge`.

use std::{io, sync::Arc, time::SystemTime};

use futures_util::future::BoxFuture;
use lineside_certs::{AUTHORITY_DIRECTORY, Authority, Identity, disk, roles};
use lineside_member_config::Config;
use lineside_mesh::{Incoming, Served};
use lineside_trust::Offer;
use lineside_wire::{Empty, Fault, FaultCode, PayloadBuilder, RenewExpiredParams, SignedTrust, decode_part};
use serde::{Deserialize, Serialize};

use super::{
    ca_key::{self, LocalCa},
    ca_worker::{CaHandle, renew_fault},
};
use crate::data_dir::{JOINED_FILE, state_directory};

const LOCKED: &str = "the key is encrypted: name a readable file with its passphrase in certs.passphrase_file there, \
                      and restart that member";

/// The result of `certs.host`: the CA is stored.
#[derive(Debug, Serialize, Deserialize)]
pub struct HostAdded {
    /// Why the member cannot sign with the stored CA.
    #[serde(default)]
    pub problem: Option<String>,
}

/// Serves one call for the member `own`. The mesh has checked the caller's role.
pub fn serve(call: Incoming, ca: &CaHandle, own: Arc<Identity>) -> Served {
    if call.method == roles::CERTS_HOST {
        let from = format!("{} {} ({})", call.peer.role, call.peer.name, call.peer.node);
        let transfer = call.payload.clone();
        let installed = ca.install(move |config, now| install(config, &transfer, &own, &from, now));
        return respond(call, async move {
            let (is_open, problem) = installed.await?;
            Ok::<_, Fault>(HostAdded { problem: problem.or_else(|| (!is_open).then(|| LOCKED.to_owned())) })
        });
    }
    let revoked = revoke(&call, ca);
    respond(call, async move { revoked?.await })
}

/// Stores a transfer, and opens the CA.
fn install(
    config: &Config,
    transfer: &[u8],
    own: &Identity,
    from: &str,
    now: SystemTime,
) -> Result<LocalCa, Fault> {
    let failed = |reason: String| {
        tracing::warn!(from, reason, "a transfer of the CA failed");
        Fault::new(FaultCode::InvalidRequest, reason)
    };
    mark_joined(config).map_err(|error| failed(format!("cannot write to its data directory: {error}")))?;
    let directory = config.data_dir().join(AUTHORITY_DIRECTORY);
    let is_unpublished = Authority::import(&directory, transfer, (own.node(), own.trust()), from, now)
        .map_err(|error| failed(error.to_string()))?;
    let ca = ca_key::open(config, own).map_err(|error| failed(error.to_string()))?;
    if let Some(authority) = ca.authority.as_ref().filter(|_| is_unpublished)
        && let Err(error) = authority.publish(now)
    {
        tracing::warn!(%error, "this host's own revocations wait for the next trust list");
    }
    Ok(ca)
}

/// Marks a member that was enrolled by copying files as joined. With a CA it would otherwise count as the founder, and
/// duplicate the upstream budgets.
fn mark_joined(config: &Config) -> io::Result<()> {
    let joined = state_directory(config).join(JOINED_FILE);
    if disk::is_there(&config.data_dir().join(AUTHORITY_DIRECTORY))? || disk::is_there(&joined)? {
        return Ok(());
    }
    disk::write_whole(&joined, b"", disk::SECRET_MODE)
}

/// Queues the revocations of `certs.replace` or `trust.merge`.
fn revoke(call: &Incoming, ca: &CaHandle) -> Result<BoxFuture<'static, Result<Empty, Fault>>, Fault> {
    let by = call.peer.node;
    if call.method == roles::CERTS_REPLACE {
        let proof: RenewExpiredParams = decode_part(&call.params)?;
        return Ok(ca.run_for(by, move |authority, now| {
            authority.replace(by, &proof, now).map(|()| Empty {}).map_err(|refusal| renew_fault(&refusal))
        }));
    }
    let Offer { signatures } = decode_part(&call.params)?;
    let list = SignedTrust { document: call.payload.to_vec().into(), signatures };
    Ok(ca.run_for(by, move |authority, now| match authority.merge_revocations(&list, now) {
        Ok(_) => Ok(Empty {}),
        Err(error) => Err(Fault::new(FaultCode::InvalidRequest, error.to_string())),
    }))
}

fn respond<T: Serialize + Send + 'static>(
    call: Incoming,
    result: impl Future<Output = Result<T, Fault>> + Send + 'static,
) -> Served {
    Served::Later(Box::pin(async move {
        match result.await {
            Ok(result) => call.reply.answer(&result, None, PayloadBuilder::new()),
            Err(fault) => call.reply.fail(&fault, None),
        }
    }))
}
