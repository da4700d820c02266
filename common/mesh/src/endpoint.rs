//! The socket, and quinn's endpoint on it.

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
        ALPN, INCOMING_BYTES_MAX, INCOMING_BYTES_TOTAL_MAX, INCOMING_MAX, LONG_PACKETS_ID_BYTES, MTU_MAX,
        SOCKET_BUFFER_BYTES,
    },
    runtime::Runtime,
    socket,
};

/// A bound UDP socket with the buffers that bulk transfers need.
fn socket(address: SocketAddr) -> std::io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        // Whatever the system's default: "any address" means those of IPv4, too.
        socket.set_only_v6(false)?;
    }
    // The kernel may grant less (net.core.rmem_max); then bulk is slower and nothing is wrong.
    drop(socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES));
    drop(socket.set_send_buffer_size(SOCKET_BUFFER_BYTES));
    socket.bind(&address.into())?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// A socket that reaches members of both families, where this system has IPv6.
pub(crate) fn dialling_socket() -> (SocketAddr, std::io::Result<std::net::UdpSocket>) {
    let both = SocketAddr::from(([0; 8], 0));
    let v4 = SocketAddr::from(([0; 4], 0));
    match socket(both) {
        Ok(socket) => (both, Ok(socket)),
        Err(_) => (v4, socket(v4)),
    }
}

/// An endpoint that listens there, or one that only dials.
///
/// The keys for stateless resets and connection ids come from the identity, so that a restarted process can tell
/// its peers at once that their old connections are gone; they would otherwise wait for the idle timeout.
pub(crate) fn open(
    config: &MeshConfig,
    credentials: &Credentials,
    server: Option<quinn::ServerConfig>,
) -> Result<(Endpoint, Arc<socket::Socket>), BindError> {
    let identity = credentials.identity();
    let (address, socket) = match config.listen {
        Some(address) => (address, socket(address)),
        None => dialling_socket(),
    };
    let socket =
        socket.and_then(socket::Socket::new).map_err(|source| BindError::Listen { address, source })?;
    // Calls leave by the endpoints that only dial.
    let socket = Arc::new(if config.listen.is_none() { socket.with_errors() } else { socket });
    let reset_secret = identity.derive_secret("lineside quic stateless reset");
    let reset_key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, &reset_secret);
    let mut endpoint_config = EndpointConfig::new(Arc::new(reset_key));
    let secret = identity.derive_secret("lineside quic connection ids");
    let cid_key = u64::from_le_bytes(*secret.first_chunk().expect("a secret has 32 bytes"));
    // What we take in one packet; how long they are is the sender's affair.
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

/// The settings with which members are let in, and strangers who join, when there are certificates for those.
pub(crate) fn server(
    config: &MeshConfig,
    credentials: &Credentials,
    joining: Option<&JoinCertificates>,
) -> Result<quinn::ServerConfig, BindError> {
    let joining = joining.map(|certificates| Joining { alpn: JOIN_ALPN, certificates });
    let tls = server_config_by(&credentials.identity(), credentials.clock(), &[ALPN], joining)?;
    let tls = QuicServerConfig::try_from(tls).map_err(|error| BindError::Settings(error.to_string()))?;
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(tls));
    server
        .transport_config(config.transport())
        // Members have fixed addresses and are dialled again when those change.
        .migration(false)
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size(INCOMING_BYTES_MAX)
        .incoming_buffer_size_total(INCOMING_BYTES_TOTAL_MAX);
    Ok(server)
}

/// The same, for a dialler that asks for long packets.
pub(crate) fn with_long_packets(
    server: &quinn::ServerConfig,
    config: &MeshConfig,
) -> Arc<quinn::ServerConfig> {
    let mut server = server.clone();
    server.transport_config(config.with_long_packets().transport());
    Arc::new(server)
}

/// The settings with which this identity dials.
pub(crate) fn client(
    config: &MeshConfig,
    identity: &Identity,
    clock: &Clock,
) -> Result<quinn::ClientConfig, BindError> {
    let tls = QuicClientConfig::try_from(client_config_by(identity, clock, &[ALPN])?)
        .map_err(|error| BindError::Settings(error.to_string()))?;
    let mut client = quinn::ClientConfig::new(Arc::new(tls));
    client.transport_config(config.transport());
    if config.has_long_packets() {
        let id = || RandomConnectionIdGenerator::new(LONG_PACKETS_ID_BYTES).generate_cid();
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
