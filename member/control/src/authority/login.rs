//! `login.create`: a single-use code for the web UI of this member's gateway.

use std::sync::Arc;

use lineside_certs::PeerIdentity;
use lineside_gateway::{GatewayRpc, LoginParams, LoginResult};
use lineside_mesh::{Incoming, Served};
use lineside_wire::{Fault, FaultCode, MemberState, PayloadBuilder, Role, decode_part};
use zeroize::Zeroizing;

use super::{ca_worker::CaHandle, passphrase_guard::PassphraseGuard};
use crate::cluster::address::dialable;

/// Maximum length of a user name.
const NAME_BYTES_MAX: usize = 64;

/// Serves one call. `ca` is set on a CA host.
pub fn serve(
    call: Incoming,
    local: Arc<MemberState>,
    gateway: Option<GatewayRpc>,
    ca: Option<CaHandle>,
) -> Served {
    Served::Later(Box::pin(async move {
        let guard = ca.map(|ca| ca.guard).unwrap_or_default();
        match create(&call.peer, &call.params, &local, gateway.as_ref(), &guard).await {
            Ok(code) => call.reply.answer(&code, None, PayloadBuilder::new()),
            Err(fault) => call.reply.fail(&fault, None),
        }
    }))
}

/// Creates a login code for a local command or an admin.
async fn create(
    peer: &PeerIdentity,
    params: &[u8],
    local: &MemberState,
    gateway: Option<&GatewayRpc>,
    guard: &PassphraseGuard,
) -> Result<LoginResult, Fault> {
    // A session on a CA host can create keys, which must not be possible with another member's stolen certificate.
    if peer.node != local.node && peer.role != Role::Admin {
        let text =
            format!("a login is created only by `lineside login` on {} itself, or by an admin", local.name);
        return Err(Fault::new(FaultCode::PermissionDenied, text));
    }
    let Some(gateway) = gateway else {
        let text = format!("{} has no gateway: run it on a machine that serves the web UI", local.name);
        return Err(Fault::new(FaultCode::InvalidRequest, text));
    };
    let request: LoginParams = decode_part(params)?;
    let role = request.role;
    let LoginParams { name, passphrase, .. } = request;
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        let text = format!("the name must have 1 to {NAME_BYTES_MAX} bytes and no control character");
        return Err(Fault::new(FaultCode::InvalidParams, text));
    }
    let http = local.http.unwrap_or_else(|| dialable(gateway.shared().config().http));
    let is_locked = guard.is_locked().await;
    // Any passphrase opens an unencrypted key, and must not count as verified if the key is encrypted later.
    let passphrase = passphrase.map(Zeroizing::new).filter(|_| is_locked);
    let has_passphrase = passphrase.is_some();
    if let Some(passphrase) = passphrase {
        guard.check(passphrase).await?;
    }
    let mut response = gateway.shared().auth.issue_login_code(name, role, has_passphrase, http);
    response.lacks_passphrase = is_locked && !has_passphrase;
    Ok(response)
}
