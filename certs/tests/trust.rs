//! The effect of a real CA's trust lists on TLS handshakes.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use lineside_certs::{
    Authority, Clock, Identity, JoinCertificates, Joining, PeerIdentity, PresentedAuthority, Revoke, Subject,
    Trust, TrustDecision, TrustError, client_config_by, join_client_config, join_server_name, peer_identity,
    provider, server_config_by, server_name_of, server_name_of_any_member, web_client_verifier, web_provider,
};
use lineside_wire::{Role, SignedTrust, wall_clock};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection,
    pki_types::{CertificateDer, PrivateKeyDer},
};
use rustls_pki_types::pem::PemObject as _;
use tempfile::TempDir;

const ALPN: &[u8] = b"lineside/1";
const JOIN_ALPN: &[u8] = b"lineside-join/1";

struct TestCa {
    _home: TempDir,
    authority: Authority,
}

impl TestCa {
    fn open() -> Self {
        let home = tempfile::tempdir().unwrap();
        let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
        Self { _home: home, authority }
    }

    fn trust_list(&self) -> SignedTrust {
        self.authority.trust().unwrap()
    }

    fn member(&self, role: Role, name: &str) -> Identity {
        let issued = self.authority.issue(&Subject::new(role, name), wall_clock()).unwrap();
        let identity = Identity::of(&issued).unwrap();
        identity.with_trust(Trust::own(&self.trust_list()).unwrap())
    }

    fn revoke(&self, member: &Identity) {
        self.authority.revoke(&Revoke::Node(member.node()), wall_clock()).unwrap();
    }

    fn join_certificates(&self, ca: &Identity) -> JoinCertificates {
        self.authority.join_certificates(ca.node(), wall_clock()).unwrap()
    }
}

/// Returns the member's identity with a newer trust list applied.
fn with_list(member: &Identity, signed: &SignedTrust) -> Identity {
    member.with_trust(member.trust().succeed(signed).unwrap())
}

fn server(identity: &Identity, joining: Option<&JoinCertificates>) -> Arc<ServerConfig> {
    let joining = joining.map(|certificates| Joining { alpn: JOIN_ALPN, certificates });
    server_config_by(identity, &Clock::system(), &[ALPN], joining).unwrap()
}

fn client(identity: &Identity) -> Arc<ClientConfig> {
    client_config_by(identity, &Clock::system(), &[ALPN]).unwrap()
}

fn joiner(authority: &[u8; 32]) -> (Arc<ClientConfig>, PresentedAuthority) {
    join_client_config(authority, &Clock::system(), JOIN_ALPN).unwrap()
}

/// Runs a handshake until it completes or either side rejects it.
fn handshake(
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    name: &str,
) -> Result<(ClientConnection, ServerConnection), rustls::Error> {
    let mut client = ClientConnection::new(client, name.to_owned().try_into().unwrap())?;
    let mut server = ServerConnection::new(server)?;
    for _ in 0..10 {
        let mut wire = Vec::new();
        client.write_tls(&mut wire).unwrap();
        server.read_tls(&mut &wire[..]).unwrap();
        let accepted = server.process_new_packets();
        let mut wire = Vec::new();
        server.write_tls(&mut wire).unwrap();
        client.read_tls(&mut &wire[..]).unwrap();
        // Only the rejecting side has the reason. The other just receives an alert.
        match (client.process_new_packets(), accepted) {
            (Err(rustls::Error::AlertReceived(_)), Err(error)) | (Err(error), _) | (Ok(_), Err(error)) => {
                return Err(error);
            }
            (Ok(_), Ok(_)) => {}
        }
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok((client, server))
}

fn connect(dialling: &Identity, accepting: &Identity) -> Result<(), rustls::Error> {
    let name = server_name_of(accepting.node(), accepting.cluster());
    handshake(client(dialling), server(accepting, None), &name).map(drop)
}

fn is_revoked(result: &Result<(), rustls::Error>) -> bool {
    matches!(result, Err(rustls::Error::InvalidCertificate(CertificateError::Revoked)))
}

#[test]
fn who_is_revoked_is_refused_by_those_who_have_heard_of_it_in_both_directions() {
    let ca = TestCa::open();
    let press = ca.member(Role::Node, "press");
    let gateway = ca.member(Role::Gateway, "gateway");
    let before = ca.trust_list();
    connect(&gateway, &press).unwrap();
    ca.revoke(&press);
    connect(&gateway, &press).unwrap();
    let gateway = with_list(&gateway, &ca.trust_list());
    assert_eq!(gateway.trust().judge(press.holder()), TrustDecision::Revoked);
    assert!(is_revoked(&connect(&gateway, &press)) && is_revoked(&connect(&press, &gateway)));
    let weld = ca.member(Role::Node, "weld");
    connect(&gateway, &weld).unwrap();
    // Replaying the earlier list cannot undo the revocation.
    assert!(matches!(gateway.trust().succeed(&before), Err(TrustError::Older { .. })));
    assert!(matches!(gateway.trust().succeed(&ca.trust_list()), Err(TrustError::SameNumber(_))));
}

#[test]
fn one_certificate_alone_can_be_revoked_and_its_node_stays() {
    let ca = TestCa::open();
    let press = ca.member(Role::Node, "press");
    let gateway = ca.member(Role::Gateway, "gateway");
    let serial = press.holder().serial.clone();
    ca.authority.revoke(&Revoke::Serial(serial), wall_clock()).unwrap();
    let gateway = with_list(&gateway, &ca.trust_list());
    assert!(is_revoked(&connect(&press, &gateway)));
    let role = press.role();
    let node = press.node();
    let name = press.name().to_owned();
    let issued = ca.authority.issue(&Subject { role, node, name }, wall_clock()).unwrap();
    connect(&Identity::of(&issued).unwrap(), &gateway).unwrap();
}

#[test]
fn a_rotation_lets_everybody_meet_until_it_ends() {
    let ca = TestCa::open();
    let old = ca.member(Role::Node, "old");
    let other = ca.member(Role::Node, "other");
    ca.authority.rotation_start(wall_clock()).unwrap();
    let new = ca.member(Role::Node, "new");
    let peer: &PeerIdentity = new.holder();
    assert_eq!((peer.generation, old.trust().issuing(), new.trust().issuing()), (2, 1, 2));
    let updated = with_list(&other, &ca.trust_list());
    for (one, another) in [(&old, &new), (&updated, &new), (&old, &updated)] {
        connect(one, another).unwrap();
        connect(another, one).unwrap();
        assert_eq!(one.trust().judge(another.holder()), TrustDecision::Trusted);
    }
    // The revocations of both generations apply at a member that has the new list.
    ca.revoke(&new);
    ca.revoke(&old);
    let updated = with_list(&updated, &ca.trust_list());
    assert!(is_revoked(&connect(&updated, &new)) && is_revoked(&connect(&updated, &old)));

    ca.authority.rotation_finish(wall_clock()).unwrap();
    let after = with_list(&updated, &ca.trust_list());
    assert_eq!(after.trust().judge(other.holder()), TrustDecision::UnknownAuthority);
    assert!(connect(&other, &after).is_err());
    assert_eq!(other.trust().succeed(&ca.trust_list()).unwrap_err(), TrustError::NotSigned);
    connect(&ca.member(Role::Node, "last"), &ca.member(Role::Node, "late")).unwrap();
}

#[test]
fn what_was_signed_by_a_clock_that_was_ahead_is_taken_by_those_whose_clocks_are_right() {
    let ca = TestCa::open();
    let press = ca.member(Role::Node, "press");
    let month = Duration::from_secs(30 * 24 * 3600);
    let now = wall_clock();
    let signed = |at: SystemTime| {
        let issued = ca.authority.issue(&Subject::new(Role::Node, "weld"), at).unwrap();
        Identity::of(&issued).unwrap().with_trust(Trust::own(&ca.trust_list()).unwrap())
    };
    let early = signed(now + month);
    assert!(now < early.not_before());
    connect(&press, &early).unwrap();
    connect(&early, &press).unwrap();
    let over = signed(now - month);
    for refused in [connect(&press, &over), connect(&over, &press)] {
        let error = refused.unwrap_err();
        assert!(
            matches!(error, rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { .. })),
            "{error}"
        );
    }
    // The clock of a joining or returning machine may be wrong in either direction.
    for at in [now - month, now + month] {
        let certificates = ca.authority.join_certificates(press.node(), at).unwrap();
        let (joining, _) = joiner(&ca.authority.fingerprint());
        let name = join_server_name(&ca.authority.fingerprint());
        handshake(joining, server(&press, Some(&certificates)), &name).unwrap();
    }
}

#[test]
fn a_joiner_meets_the_authority_of_its_token_and_no_other() {
    let ours = TestCa::open();
    let theirs = TestCa::open();
    let holder = ours.member(Role::Node, "ca");
    let certificates = ours.join_certificates(&holder);
    let server = || server(&holder, Some(&certificates));
    let token = ours.authority.fingerprint();
    let (config, presented) = joiner(&token);
    let (client, server_side) = handshake(config, server(), &join_server_name(&token)).unwrap();
    assert_eq!(presented.instead(), None);
    assert_eq!((client.alpn_protocol(), server_side.peer_certificates()), (Some(JOIN_ALPN), None));

    let foreign = theirs.authority.fingerprint();
    let (config, presented) = joiner(&foreign);
    assert!(handshake(config, server(), &join_server_name(&foreign)).is_err());
    assert_eq!(presented.instead(), Some(Some(token)));
}

#[test]
fn during_a_rotation_tokens_of_both_generations_meet_their_authority() {
    let ca = TestCa::open();
    let first = ca.authority.fingerprint();
    ca.authority.rotation_start(wall_clock()).unwrap();
    let second = ca.authority.fingerprint();
    assert_ne!(first, second);
    let holder = ca.member(Role::Node, "ca");
    let certificates = ca.join_certificates(&holder);
    for token in [first, second] {
        let (config, _) = joiner(&token);
        handshake(config, server(&holder, Some(&certificates)), &join_server_name(&token)).unwrap();
    }
}

#[test]
fn members_are_judged_as_ever_where_strangers_may_join() {
    let ca = TestCa::open();
    let elsewhere = TestCa::open();
    let holder = ca.member(Role::Node, "ca");
    let press = ca.member(Role::Node, "press");
    let certificates = ca.join_certificates(&holder);
    let name = server_name_of(holder.node(), holder.cluster());
    let (_, accepted) = handshake(client(&press), server(&holder, Some(&certificates)), &name).unwrap();
    assert!(accepted.peer_certificates().is_some());
    // A client that offers both protocols gets the member protocol and certificate.
    let mut both = ClientConfig::clone(&client(&press));
    both.alpn_protocols = vec![JOIN_ALPN.to_vec(), ALPN.to_vec()];
    let (dialled, _) = handshake(Arc::new(both), server(&holder, Some(&certificates)), &name).unwrap();
    assert_eq!(dialled.alpn_protocol(), Some(ALPN));
    // A foreign client certificate is rejected in the join protocol too.
    let mut stranger = ClientConfig::clone(&client(&elsewhere.member(Role::Node, "stranger")));
    stranger.dangerous().set_certificate_verifier(joiner_verifier(&ca));
    stranger.alpn_protocols = vec![JOIN_ALPN.to_vec()];
    let join_name = join_server_name(&ca.authority.fingerprint());
    assert!(handshake(Arc::new(stranger), server(&holder, Some(&certificates)), &join_name).is_err());
    ca.revoke(&press);
    let holder = with_list(&holder, &ca.trust_list());
    let refused = handshake(client(&press), server(&holder, Some(&certificates)), &name).map(drop);
    assert!(is_revoked(&refused));
}

/// Returns a verifier that accepts any server certificate, so that only the server can reject the handshake.
fn joiner_verifier(ca: &TestCa) -> Arc<dyn rustls::client::danger::ServerCertVerifier> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.authority.certificate().as_bytes()).unwrap()).unwrap();
    #[derive(Debug)]
    struct Any(Arc<rustls::client::WebPkiServerVerifier>);
    impl rustls::client::danger::ServerCertVerifier for Any {
        fn verify_server_cert(
            &self,
            _: &CertificateDer<'_>,
            _: &[CertificateDer<'_>],
            _: &rustls::pki_types::ServerName<'_>,
            _: &[u8],
            _: rustls::pki_types::UnixTime,
        ) -> Result<rustls::client::danger::ServerCertVerified, rustls::Error> {
            Ok(rustls::client::danger::ServerCertVerified::assertion())
        }
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            self.0.verify_tls12_signature(message, certificate, signed)
        }
        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            self.0.verify_tls13_signature(message, certificate, signed)
        }
        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.0.supported_verify_schemes()
        }
    }
    let webpki = rustls::client::WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
    Arc::new(Any(webpki.build().unwrap()))
}

#[test]
fn who_shows_the_right_authority_without_its_signature_is_no_office() {
    let ca = TestCa::open();
    let token = ca.authority.fingerprint();
    let authority = CertificateDer::from_pem_slice(ca.authority.certificate().as_bytes()).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let name = format!("member.{}.lineside.internal", ca.authority.cluster());
    let forged = rcgen::CertificateParams::new(vec![name]).unwrap().self_signed(&key).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![forged.der().clone(), authority], key)
        .unwrap();
    config.alpn_protocols = vec![JOIN_ALPN.to_vec()];
    let (client, presented) = joiner(&token);
    assert!(handshake(client, Arc::new(config), &join_server_name(&token)).is_err());
    assert_eq!(presented.instead(), None, "the authority was there, and had not signed");
}

/// Issues a certificate and key for use with a plain rustls configuration.
fn pair(ca: &TestCa, role: Role, name: &str) -> (Identity, CertificateDer<'static>, PrivateKeyDer<'static>) {
    let issued = ca.authority.issue(&Subject::new(role, name), wall_clock()).unwrap();
    let certificate = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
    (Identity::of(&issued).unwrap(), certificate, key)
}

/// Connects to a gateway with an optional client certificate, and returns the peer that the gateway authenticates.
fn connect_https(
    gateway: &TestCa,
    client_certificate: Option<(CertificateDer<'static>, PrivateKeyDer<'static>)>,
) -> Result<Option<PeerIdentity>, rustls::Error> {
    let trust = Trust::own(&gateway.trust_list()).unwrap();
    let (_, certificate, key) = pair(gateway, Role::Gateway, "gateway");
    let server = ServerConfig::builder_with_provider(web_provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(web_client_verifier(&trust).unwrap())
        .with_single_cert(vec![certificate], key)?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(trust.authorities_pem().as_bytes()).unwrap())?;
    let client = ClientConfig::builder_with_provider(web_provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let client = match client_certificate {
        None => client.with_no_client_auth(),
        Some((certificate, key)) => client.with_client_auth_cert(vec![certificate], key)?,
    };
    let name = server_name_of_any_member(gateway.authority.cluster());
    let (_, server) = handshake(Arc::new(client), Arc::new(server), &name)?;
    Ok(server.peer_certificates().map(|chain| peer_identity(chain).unwrap()))
}

#[test]
fn a_client_of_https_may_show_a_certificate_of_the_cluster_and_no_other() {
    let ours = TestCa::open();
    let theirs = TestCa::open();
    assert_eq!(connect_https(&ours, None), Ok(None));
    let (camera, certificate, key) = pair(&ours, Role::Client, "camera");
    let seen = connect_https(&ours, Some((certificate.clone(), key.clone_key()))).unwrap().unwrap();
    assert_eq!(&seen, camera.holder());
    let (_, foreign, foreign_key) = pair(&theirs, Role::Client, "camera");
    assert!(connect_https(&ours, Some((foreign, foreign_key))).is_err());
    ours.revoke(&camera);
    assert!(is_revoked(&connect_https(&ours, Some((certificate, key))).map(drop)));
}

#[test]
fn only_https_may_speak_anything_older_than_members_do() {
    assert!(provider().cipher_suites.iter().all(|suite| suite.tls13().is_some()));
    let first = web_provider().cipher_suites[0].suite();
    assert_eq!(first, provider().cipher_suites[0].suite());
}
