//! Checks the ports early, so that a member that cannot start neither creates a cluster nor spends a token.

use std::{
    io::ErrorKind,
    net::{TcpListener, UdpSocket},
};

use lineside_gateway::GatewayError;
use lineside_member_control::{error::MemberError, roles::Roles};
use lineside_member_serving::gateway::setup::not_serving;
use lineside_mesh::BindError;

use super::mesh_setup::bind_error;
use crate::config::Config;

/// Binds and releases each port, except those of the settings that are `reserved`.
///
/// # Errors
/// A port is unavailable. The error matches that of the real bind, which comes later and may still fail.
pub(crate) fn check(config: &Config, roles: Roles, reserved: &[&str]) -> Result<(), MemberError> {
    let address = config.member.listen;
    if !reserved.contains(&"member.listen") {
        UdpSocket::bind(address).map_err(|source| bind_error(&BindError::Listen { address, source }))?;
    }
    let http = (!reserved.contains(&"gateway.http")).then_some(config.gateway.http);
    let ports = [("http", http), ("grpc", config.gateway.grpc)];
    for (setting, address) in ports.into_iter().filter(|_| roles.gateway) {
        let Some(address) = address else { continue };
        TcpListener::bind(address).map_err(|source| {
            not_serving(&match source.kind() {
                ErrorKind::AddrInUse => GatewayError::PortTaken { setting, address },
                _ => GatewayError::Listen { setting, address, source },
            })
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_somebody_has_is_named_by_its_setting() {
        let members = UdpSocket::bind("127.0.0.1:0").unwrap();
        let http = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut config = Config::default();
        config.member.listen = "127.0.0.1:0".parse().unwrap();
        config.gateway.http = http.local_addr().unwrap();
        let node = Roles { node: true, gateway: false };
        let both = Roles { node: true, gateway: true };
        assert!(check(&config, node, &[]).is_ok(), "a node has no gateway");
        assert!(check(&config, both, &[]).unwrap_err().to_string().contains("--http"));
        config.member.listen = members.local_addr().unwrap();
        assert!(check(&config, node, &[]).unwrap_err().to_string().contains("--listen"));
    }
}
