//! HTTPS certificates: the names that they are valid for, and the uses that must fail.

use std::{fs, os::unix::fs::PermissionsExt as _, sync::Arc, time::Duration};

use lineside_certs::{
    Authority, CertificateRequest, EnrolError, Identity, PeerIdentityError, RenewRefusal, Revoke, Subject,
    WebCertificate, client_config, peer_identity, provider, server_config, server_name_of,
};
use lineside_wire::{Enrolled, Role, WEB_NAMES_MAX, WebParams, wall_clock};
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
};
use tempfile::TempDir;

struct Plant {
    home: TempDir,
    authority: Authority,
    press: Identity,
}

impl Plant {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let authority = Authority::create(&home.path().join("ca"), "plant 2", wall_clock()).unwrap();
        let press = member(&authority, &home, Role::Node, "press");
        Self { home, authority, press }
    }

    fn response(&self, request: &CertificateRequest, names: &[&str]) -> Result<Enrolled, RenewRefusal> {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        let params = WebParams { csr: request.csr().to_vec().into(), names };
        self.authority.web(self.press.holder(), &params, wall_clock())
    }

    fn certificate(&self, names: &[&str]) -> WebCertificate {
        let request = CertificateRequest::new();
        WebCertificate::of(&request, &self.press, &self.response(&request, names).unwrap()).unwrap()
    }
}

fn member(authority: &Authority, home: &TempDir, role: Role, name: &str) -> Identity {
    let issued = authority.issue(&Subject::new(role, name), wall_clock()).unwrap();
    Identity::store(&home.path().join(name), &issued).unwrap();
    Identity::load(&home.path().join(name)).unwrap()
}

/// Creates a verifier that trusts only the CAs in this PEM text.
fn verifier(authorities: &str) -> Arc<WebPkiServerVerifier> {
    let mut roots = RootCertStore::empty();
    for authority in CertificateDer::pem_slice_iter(authorities.as_bytes()) {
        roots.add(authority.unwrap()).unwrap();
    }
    WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build().unwrap()
}

/// Verifies a certificate for `name`, as a client that trusts only `authorities` would.
fn verify(authorities: &str, certificate: &WebCertificate, name: &str) -> Result<(), rustls::Error> {
    let verifier = verifier(authorities);
    let chain = certificate.chain();
    let name = ServerName::try_from(name.to_owned()).unwrap();
    verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now()).map(drop)
}

#[test]
fn a_client_that_trusts_the_authority_believes_every_name_and_no_other() {
    let plant = Plant::new();
    let names = ["localhost", "press.local", "gateway.plant2.lan", "10.0.0.7", "127.0.0.1", "fd00::7"];
    let certificate = plant.certificate(&names);
    let authorities = plant.press.trust().authorities_pem();
    for name in names {
        verify(&authorities, &certificate, name).unwrap_or_else(|error| panic!("{name}: {error}"));
    }
    for other in ["weld.local", "press.lan", "10.0.0.8", "::1"] {
        assert!(verify(&authorities, &certificate, other).is_err(), "{other}");
    }
    let issued_names: Vec<_> = certificate.names().iter().map(ToString::to_string).collect();
    assert_eq!(issued_names, names);
}

#[test]
fn the_authority_speaks_for_nothing_public_and_for_no_member() {
    let plant = Plant::new();
    let member = server_name_of(plant.press.node(), plant.press.cluster());
    for name in ["example.org", "8.8.8.8", "press", "*.local", &member, "member.lineside.internal"] {
        let refused = plant.response(&CertificateRequest::new(), &["press.local", name]).unwrap_err();
        assert!(
            matches!(&refused, RenewRefusal::Request(text) if text.contains(&name[..name.len().min(40)])),
            "{refused}"
        );
    }
    let too_many = vec!["press.local"; WEB_NAMES_MAX + 1];
    assert!(plant.response(&CertificateRequest::new(), &too_many).is_err());
    assert!(plant.response(&CertificateRequest::new(), &[]).is_err());
    let audit_log = fs::read_to_string(plant.home.path().join("ca/audit.jsonl")).unwrap();
    assert_eq!(audit_log.matches("web_certificate_refused").count(), 8, "{audit_log}");
}

/// Browsers could use such names, but a joiner would mistake a server with a certificate for a member's name for a CA
/// host.
#[test]
fn the_authority_signs_no_name_under_internal() {
    let plant = Plant::new();
    let member = format!("member.{}.lineside.internal", plant.press.cluster());
    for name in ["vision.internal", "vision.plant.internal", "VISION.INTERNAL", &member] {
        let refused = plant.response(&CertificateRequest::new(), &[name]).unwrap_err();
        assert!(refused.to_string().contains("names under .internal are reserved"), "{name}: {refused}");
    }
}

#[test]
fn whoever_stole_the_key_of_the_authority_is_believed_for_no_public_name() {
    let plant = Plant::new();
    let read = |name: &str| fs::read_to_string(plant.home.path().join("ca").join(name)).unwrap();
    let key = KeyPair::from_pem(&read("ca-g1.key")).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&read("ca-g1.pem"), key).unwrap();
    let own = KeyPair::generate().unwrap();
    for (name, is_accepted) in [
        ("press.local", true),
        ("10.0.0.7", true),
        ("example.org", false),
        ("local.example.org", false),
        // IP address constraints would break BoringSSL clients, so only the CA host restricts addresses.
        ("8.8.8.8", true),
    ] {
        let params = CertificateParams::new([name.to_owned()]).unwrap();
        let certificate = params.signed_by(&own, &issuer).unwrap();
        let authorities = plant.press.trust().authorities_pem();
        let name = name.to_owned().try_into().unwrap();
        let verifier = verifier(&authorities);
        let verdict = verifier.verify_server_cert(certificate.der(), &[], &name, &[], UnixTime::now());
        assert_eq!(verdict.is_ok(), is_accepted, "{name:?}: {verdict:?}");
    }
}

#[test]
fn whoever_lost_its_right_or_is_no_member_gets_none() {
    let plant = Plant::new();
    let client = member(&plant.authority, &plant.home, Role::Client, "camera");
    let params = WebParams {
        csr: CertificateRequest::new().csr().to_vec().into(),
        names: vec!["press.local".to_owned()],
    };
    let now = wall_clock();
    assert!(matches!(
        plant.authority.web(client.holder(), &params, now),
        Err(RenewRefusal::Role(Role::Client))
    ));
    plant.authority.revoke(&Revoke::Node(plant.press.node()), now).unwrap();
    assert!(matches!(plant.authority.web(plant.press.holder(), &params, now), Err(RenewRefusal::Revoked)));
}

#[test]
fn it_is_told_in_the_diary_with_its_names() {
    let plant = Plant::new();
    plant.certificate(&["press.local", "10.0.0.7"]);
    let audit_log = fs::read_to_string(plant.home.path().join("ca/audit.jsonl")).unwrap();
    let line = audit_log.lines().last().unwrap();
    assert!(line.contains(r#""event":"web_certificate_issued""#), "{line}");
    assert!(line.contains(r#""name":"press.local 10.0.0.7""#), "{line}");
    // An HTTPS certificate grants no membership, so the registry does not list it.
    assert_eq!(plant.authority.issued().unwrap().len(), 1);
}

#[test]
fn nobody_is_a_member_by_it_neither_answering_nor_dialling() {
    let plant = Plant::new();
    let gateway = member(&plant.authority, &plant.home, Role::Gateway, "gateway");
    let certificate = plant.certificate(&["press.local"]);
    assert_eq!(peer_identity(&certificate.chain()), Err(PeerIdentityError::UriCount(0)));

    // Present it as a member's server certificate.
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(certificate.chain(), certificate.key())
        .unwrap();
    config.alpn_protocols = vec![b"lineside/1".to_vec()];
    let name = server_name_of(plant.press.node(), plant.press.cluster());
    assert!(handshake(client_config(&gateway, &[b"lineside/1"]).unwrap(), Arc::new(config), &name).is_err());

    // Present it as a member's client certificate.
    let mut roots = RootCertStore::empty();
    let authorities = plant.press.trust().authorities_pem();
    roots.add(CertificateDer::from_pem_slice(authorities.as_bytes()).unwrap()).unwrap();
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(certificate.chain(), certificate.key())
        .unwrap();
    config.alpn_protocols = vec![b"lineside/1".to_vec()];
    let name = server_name_of(gateway.node(), gateway.cluster());
    assert!(handshake(Arc::new(config), server_config(&gateway, &[b"lineside/1"]).unwrap(), &name).is_err());
}

/// Runs a handshake until it completes or either side rejects it.
fn handshake(
    dialling: Arc<ClientConfig>,
    accepting: Arc<ServerConfig>,
    name: &str,
) -> Result<(), rustls::Error> {
    let mut client = ClientConnection::new(dialling, name.to_owned().try_into().unwrap())?;
    let mut server = ServerConnection::new(accepting)?;
    for _ in 0..10 {
        let mut wire = Vec::new();
        client.write_tls(&mut wire).unwrap();
        server.read_tls(&mut &wire[..]).unwrap();
        server.process_new_packets()?;
        let mut wire = Vec::new();
        server.write_tls(&mut wire).unwrap();
        client.read_tls(&mut &wire[..]).unwrap();
        client.process_new_packets()?;
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(())
}

#[test]
fn during_a_rotation_clients_of_the_old_and_of_the_new_authority_get_in() {
    let plant = Plant::new();
    let old = plant.press.trust().authorities_pem();
    let before = plant.certificate(&["press.local", "10.0.0.7"]);
    plant.authority.rotation_start(wall_clock()).unwrap();
    let after = plant.certificate(&["press.local", "10.0.0.7"]);
    for (authorities, name) in [
        (&old, "press.local"),
        (&old, "10.0.0.7"),
        (&plant.authority.certificate(), "press.local"),
        (&plant.authority.certificate(), "10.0.0.7"),
    ] {
        verify(authorities, &after, name).unwrap();
    }
    let trust = plant.press.trust().succeed(&plant.authority.trust().unwrap()).unwrap();
    assert!(after.is_of(&trust) && !before.is_of(&trust), "the one from before is to be replaced");
    assert!(before.is_of(plant.press.trust()));
}

#[test]
fn it_lives_as_long_as_members_certificates_and_a_month_at_most() {
    let plant = Plant::new();
    let day = Duration::from_secs(24 * 3600);
    // Measure from now, since the certificate is backdated by a day.
    let days = |certificate: &WebCertificate| {
        let left = certificate.life().not_after.duration_since(wall_clock()).unwrap();
        (left + day / 2).as_secs() / day.as_secs()
    };
    assert_eq!(days(&plant.certificate(&["press.local"])), 14);
    let lifetimes = lineside_certs::Lifetimes { member: 365 * day, ..Default::default() };
    let authority = Authority::load(&plant.home.path().join("ca")).unwrap().with_lifetimes(lifetimes);
    let request = CertificateRequest::new();
    let params = WebParams { csr: request.csr().to_vec().into(), names: vec!["press.local".to_owned()] };
    let response = authority.web(plant.press.holder(), &params, wall_clock()).unwrap();
    assert_eq!(days(&WebCertificate::of(&request, &plant.press, &response).unwrap()), 30);
}

#[test]
fn an_answer_is_taken_only_for_the_own_key_and_from_the_own_authority() {
    let plant = Plant::new();
    let ours = CertificateRequest::new();
    let theirs = CertificateRequest::new();
    let response = plant.response(&theirs, &["press.local"]).unwrap();
    assert_eq!(WebCertificate::of(&ours, &plant.press, &response).unwrap_err(), EnrolError::OtherKey);
    let elsewhere = Plant::new();
    let response = elsewhere.response(&ours, &["press.local"]).unwrap();
    assert!(WebCertificate::of(&ours, &plant.press, &response).is_err());
}

#[test]
fn it_is_kept_privately_and_half_of_a_new_pair_is_not_used() {
    let plant = Plant::new();
    let directory = plant.home.path().join("web");
    assert!(WebCertificate::load(&directory).unwrap().is_none());
    let [first, second] = ["press.local", "weld.local"].map(|name| plant.certificate(&[name]));
    first.store(&directory).unwrap();
    let mode = |name: &str| fs::metadata(directory.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(""), mode("key.pem")), (0o700, 0o600));
    let kept = WebCertificate::load(&directory).unwrap().unwrap();
    assert_eq!((kept.chain(), kept.names(), kept.life()), (first.chain(), first.names(), first.life()));

    // Simulate a power cut after the key is written.
    let certificate = fs::read(directory.join("cert.pem")).unwrap();
    second.store(&directory).unwrap();
    fs::write(directory.join("cert.pem"), certificate).unwrap();
    assert!(WebCertificate::load(&directory).unwrap().is_none());
    fs::write(directory.join("cert.pem"), "nonsense").unwrap();
    assert!(WebCertificate::load(&directory).unwrap().is_none());
    fs::set_permissions(directory.join("key.pem"), fs::Permissions::from_mode(0o644)).unwrap();
    assert!(WebCertificate::load(&directory).is_err());
}
