//! Binds the mesh port.

use std::{io::ErrorKind, sync::Arc};

use lineside_certs::Credentials;
use lineside_member_control::{
    authority::ca_worker::CaHandle,
    cluster::address::bind_address,
    error::{FailureKind, MemberError},
};
use lineside_member_serving::rpc::{mesh_adapters::MemberPresence, service::MemberService};
use lineside_mesh::{AddressBook, BindError, Mesh, MeshConfig, Timing};

use crate::config::Config;

/// Binds the mesh. On a CA host, the same port also accepts join requests.
pub(super) fn listen(
    config: &Config,
    credentials: &Credentials,
    presence: &Arc<MemberPresence>,
    service: &Arc<MemberService>,
    ca: &CaHandle,
    addresses: AddressBook,
) -> Result<Mesh, MemberError> {
    let mesh_config = MeshConfig {
        timing: Timing::of_gossip(),
        addresses,
        ..MeshConfig::listening(bind_address(config.member.listen))
    };
    let mesh = Mesh::bind(mesh_config, credentials.clone(), presence.clone(), service.clone())
        .map_err(|error| bind_error(&error))?;
    if ca.is_open() {
        mesh.set_enrolment(Some(Arc::new(ca.clone())));
    }
    Ok(mesh)
}

/// Converts a bind failure into an error with a remedy.
pub(super) fn bind_error(error: &BindError) -> MemberError {
    let (why, remedy) = match error {
        BindError::Listen { address, source } if source.kind() == ErrorKind::AddrNotAvailable => (
            format!("{} is not an address of this machine", address.ip()),
            "name one of its own with --listen, or 0.0.0.0",
        ),
        BindError::Listen { address, source } if source.kind() == ErrorKind::AddrInUse => (
            format!("{address} (UDP) is in use, probably by another member"),
            "stop that one, or choose another port with --listen; port 0 takes a free one",
        ),
        _ => (error.to_string(), "choose another address with --listen"),
    };
    MemberError::new(FailureKind::Failed, "cannot listen for members", why, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_cannot_be_had_names_what_to_do() {
        let address = ([10, 9, 9, 9], 7443).into();
        let message =
            |kind: ErrorKind| bind_error(&BindError::Listen { address, source: kind.into() }).to_string();
        assert!(message(ErrorKind::AddrNotAvailable).contains("not an address of this machine"));
        assert!(message(ErrorKind::AddrInUse).contains("another member"));
        assert!(message(ErrorKind::PermissionDenied).contains("cannot listen on 10.9.9.9:7443"));
    }
}
