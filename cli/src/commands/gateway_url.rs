//! Finds the URL of a gateway for a link or a hint, and writes a first call to it.

use std::net::{Ipv4Addr, SocketAddr};

use lineside_certs::roles;
use lineside_client::{Client, Standing};
use lineside_wire::{Empty, MemberRow, NodeId};

use crate::{
    config::Config,
    member::{GatewayUrl, reachable},
};

/// The file in which a client keeps the CA's certificate.
const CA_FILE: &str = "lineside-ca.pem";

/// Asks a member for the URL of its gateway. Only it knows its flags and its own file of settings.
pub(super) async fn of_member(client: &Client, member: NodeId) -> Option<GatewayUrl> {
    client.ask_member(member, roles::MEMBER_URL, &Empty {}).await.ok()
}

/// Returns the URL of this machine's gateway, or else of another one that runs.
pub(super) async fn of_cluster(client: &Client, rows: &[MemberRow]) -> Option<GatewayUrl> {
    let own = client.credentials().identity().node();
    let is_gateway = |row: &&MemberRow| {
        row.state == Standing::Alive.as_str()
            && row.member.as_ref().is_some_and(|member| member.http.is_some())
    };
    of_member(client, rows.iter().filter(is_gateway).min_by_key(|row| row.node != own)?.node).await
}

/// Returns the URL that a gateway with these settings will have on this machine.
pub(super) fn of_settings(config: &Config) -> GatewayUrl {
    let http = config.gateway.http;
    let advertised = || reachable(config).first().map_or(Ipv4Addr::LOCALHOST.into(), SocketAddr::ip);
    let ip = if http.ip().is_unspecified() { advertised() } else { http.ip() };
    GatewayUrl::of(&config.gateway, SocketAddr::new(ip, http.port()))
}

/// Returns shell commands that list the models at `url`. They bring the CA's certificate along, since a client that
/// fetched it from the gateway could not know that it is the right one.
pub(super) fn first_call(url: &GatewayUrl, key: &str, ca_pem: &str) -> String {
    let call = format!("-H \"X-Api-Key: {key}\" {url}/v1/models");
    if url.needs_ca {
        format!("cat > {CA_FILE} <<'END'\n{ca_pem}END\ncurl --cacert {CA_FILE} {call}")
    } else {
        format!("curl {call}")
    }
}
