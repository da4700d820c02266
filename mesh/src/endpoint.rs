//! Builds the UDP socket, quinn's endpoint, and its client and server configs.

use std::{net::SocketAddr, sync::Arc};

use lineside_certs::{
    Clock, Credentials, Identity, JoinCertificates, Joining, client_config_by, server_config_by,
};
use quinn::{
    Endpoint, EndpointConfig,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};
use quinn_proto::{ConnectionIdGenerator as _, HashedConnectionIdGenerator, RandomConnectionIdGenerator};
use socket2::{Domain, Protocol, Socket, Type};

use crate::{
    BindError, JOIN_ALPN, MeshConfig,
    config::{
        ALPN, Flow, INCOMING_BYTES_MAX, INCOMING_BYTES_TOTAL_MAX, INCOMING_MAX, LARGE_MTU_CID_BYTES, MTU_MAX,
        PACED_CID_BYTES, SOCKET_BUFFER_BYTES,
    },
    runtime::Runtime,
    system,
};

/// Binds a UDP socket with buffers sized for bulk transfers.
fn bind_socket(address: SocketAddr) -> std::io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        // `[::]` must include IPv4, whatever the system's default.
        socket.set_only_v6(false)?;
    }
    // The kernel may grant less (net.core.rmem_max), which only slows bulk transfers.
    drop(socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES));
    drop(socket.set_send_buffer_size(SOCKET_BUFFER_BYTES));
    socket.bind(&address.into())?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// Binds a dual-stack socket to an ephemeral port, falling back to IPv4.
pub(crate) fn dialling_socket() -> (SocketAddr, std::io::Result<std::net::UdpSocket>) {
    let dual_stack = SocketAddr::from(([0; 8], 0));
    let v4 = SocketAddr::from(([0; 4], 0));
    match bind_socket(dual_stack) {
        Ok(socket) => (dual_stack, Ok(socket)),
        Err(_) => (v4, bind_socket(v4)),
    }
}

/// Opens the endpoint.
///
/// The keys for stateless resets and connection ids are derived from the identity. A restarted process can therefore
/// reset its old connections at once, and its peers need not wait for the idle timeout.
pub(crate) fn open(
    config: &MeshConfig,
    credentials: &Credentials,
    server: Option<quinn::ServerConfig>,
) -> Result<(Endpoint, Arc<system::Socket>), BindError> {
    let identity = credentials.identity();
    let (address, socket) = match config.listen {
        Some(address) => (address, bind_socket(address)),
        None => dialling_socket(),
    };
    let socket =
        socket.and_then(system::Socket::new).map_err(|source| BindError::Listen { address, source })?;
    // ICMP reports speed up the failover of calls, which are sent from dial-only endpoints.
    let socket = Arc::new(if config.listen.is_none() { socket.with_errors() } else { socket });
    let reset_secret = identity.derive_secret("lineside quic stateless reset");
    let reset_key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, &reset_secret);
    let mut endpoint_config = EndpointConfig::new(Arc::new(reset_key));
    let secret = identity.derive_secret("lineside quic connection ids");
    let cid_key = u64::from_le_bytes(*secret.first_chunk().expect("a secret has 32 bytes"));
    // This is only the receive limit. The sender chooses the packet size.
    endpoint_config.max_udp_payload_size(MTU_MAX).map_err(|error| BindError::Settings(error.to_string()))?;
    endpoint_config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(cid_key)));
    let endpoint = Endpoint::new_with_abstract_socket(
        endpoint_config,
        server,
        Arc::clone(&socket) as _,
        Arc::new(Runtime),
    );
    Ok((endpoint.map_err(|source| BindError::Listen { address, source })?, socket))
}

/// Builds the server config. With `joining`, it also accepts the join protocol.
pub(crate) fn server_config(
    config: &MeshConfig,
    credentials: &Credentials,
    joining: Option<&JoinCertificates>,
) -> Result<quinn::ServerConfig, BindError> {
    let joining = joining.map(|certificates| Joining { alpn: JOIN_ALPN, certificates });
    let tls = server_config_by(&credentials.identity(), credentials.clock(), &[ALPN], joining)?;
    let tls = QuicServerConfig::try_from(tls).map_err(|error| BindError::Settings(error.to_string()))?;
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(tls));
    server
        .transport_config(config.transport(Flow::Free))
        // A NAT may give a peer another port at any time.
        .migration(true)
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size(INCOMING_BYTES_MAX)
        .incoming_buffer_size_total(INCOMING_BYTES_TOTAL_MAX);
    Ok(server)
}

/// Derives the server config for clients that request a large MTU.
pub(crate) fn with_large_mtu(
    server: &quinn::ServerConfig,
    config: &MeshConfig,
    flow: Flow,
) -> Arc<quinn::ServerConfig> {
    let mut server = server.clone();
    server.transport_config(config.with_large_mtu().transport(flow));
    Arc::new(server)
}

/// Builds the client config for `identity`.
pub(crate) fn client_config(
    config: &MeshConfig,
    identity: &Identity,
    clock: &Clock,
    flow: Flow,
) -> Result<quinn::ClientConfig, BindError> {
    let tls = QuicClientConfig::try_from(client_config_by(identity, clock, &[ALPN])?)
        .map_err(|error| BindError::Settings(error.to_string()))?;
    let mut client = quinn::ClientConfig::new(Arc::new(tls));
    client.transport_config(config.transport(flow));
    if config.has_large_mtu() {
        let length = if flow == Flow::Paced { PACED_CID_BYTES } else { LARGE_MTU_CID_BYTES };
        let id = move || RandomConnectionIdGenerator::new(length).generate_cid();
        client.initial_dst_cid_provider(Arc::new(id));
    }
    Ok(client)
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

    use super::*;

    fn assert_dialling_socket_reaches(ip: IpAddr) {
        let (address, socket) = dialling_socket();
        let peer = UdpSocket::bind((ip, 0)).expect("loopback");
        let mut to = peer.local_addr().expect("bound");
        if let (IpAddr::V4(ip), true) = (ip, address.is_ipv6()) {
            to.set_ip(ip.to_ipv6_mapped().into());
        }
        socket.expect("a socket").send_to(b"hello", to).expect("sent");
        assert_eq!(peer.recv(&mut [0; 8]).expect("received"), 5);
    }

    #[test]
    fn a_dialling_socket_reaches_ipv4() {
        assert_dialling_socket_reaches(Ipv4Addr::LOCALHOST.into());
    }

    /// Many containers have no IPv6 address, not even on loopback.
    #[test]
    #[ignore = "needs IPv6"]
    fn a_dialling_socket_reaches_ipv6() {
        assert_dialling_socket_reaches(Ipv6Addr::LOCALHOST.into());
    }
}
