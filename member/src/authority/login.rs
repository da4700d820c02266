//! `login.create`: a single-use code for the web UI of this member's gateway.

use lineside_gateway::{GatewayRpc, LoginCode, LoginParams};
use lineside_mesh::Incoming;
use lineside_wire::{Fault, FaultCode, MemberState, Role, decode_part};

use crate::cluster::address::dialable;

/// Longest name of a person, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// Makes a code for a command on this machine, or for an admin.
pub(crate) fn create(
    call: &Incoming,
    local: &MemberState,
    gateway: Option<&GatewayRpc>,
) -> Result<LoginCode, Fault> {
    // On a CA host a session creates keys, which the stolen certificate of another member must not be able to.
    if call.peer.node != local.node && call.peer.role != Role::Admin {
        let text =
            format!("a login is created only by `lineside login` on {} itself, or by an admin", local.name);
        return Err(Fault::new(FaultCode::PermissionDenied, text));
    }
    let Some(gateway) = gateway else {
        let text = format!("{} has no gateway: run it on a machine that serves the web UI", local.name);
        return Err(Fault::new(FaultCode::InvalidRequest, text));
    };
    let LoginParams { name } = decode_part(&call.params)?;
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        let text = format!("the name must have 1 to {NAME_BYTES_MAX} bytes and no control character");
        return Err(Fault::new(FaultCode::InvalidParams, text));
    }
    // A machine without a network has no address to tell others.
    let http = local.http.unwrap_or_else(|| dialable(gateway.shared().config().http));
    Ok(gateway.shared().make_login_code(name, http))
}
