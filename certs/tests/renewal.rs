//! Certificate renewal across trust list changes and CA rotations.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use lineside_certs::{
    Alarm, Authority, CertificateRequest, CertificateSummary, EnrolError, Identity, IdentityError, Issued,
    Revoke, Subject, Trust, TrustError,
};
use lineside_wire::{Enrolled, NodeId, RenewParams, Role, wall_clock};
use tempfile::TempDir;

const DAY: Duration = Duration::from_secs(24 * 3600);

struct Plant {
    home: TempDir,
    authority: Authority,
}

impl Plant {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let authority = Authority::create(&home.path().join("ca"), "plant 2", wall_clock()).unwrap();
        Self { home, authority }
    }

    fn place(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn member(&self, role: Role, name: &str) -> Identity {
        let issued = self.authority.issue(&Subject::new(role, name), wall_clock()).unwrap();
        Identity::store(&self.place(name), &issued).unwrap();
        self.load(name)
    }

    fn load(&self, name: &str) -> Identity {
        Identity::load(&self.place(name)).unwrap()
    }

    /// Returns the CA's response to a renewal request.
    fn response(&self, current: &Identity, request: &CertificateRequest) -> Enrolled {
        let params = RenewParams { csr: request.csr().to_vec().into() };
        self.authority.renew(current.holder(), &params, wall_clock()).unwrap()
    }

    fn renewed(&self, current: &Identity) -> Issued {
        let request = CertificateRequest::new();
        request.renew(current, &self.response(current, &request)).unwrap()
    }

    fn renew(&self, name: &str) -> Identity {
        Identity::store_renewed(&self.place(name), &self.renewed(&self.load(name))).unwrap();
        self.load(name)
    }
}

fn authorities(directory: &Path) -> usize {
    fs::read_to_string(directory.join("ca.pem")).unwrap().matches("BEGIN CERTIFICATE").count()
}

#[test]
fn a_renewed_member_is_the_same_with_another_key() {
    let plant = Plant::new();
    let before = plant.member(Role::Node, "press");
    let key = fs::read(plant.place("press").join("key.pem")).unwrap();
    let after = plant.renew("press");
    assert_eq!((after.node(), after.name(), after.role()), (before.node(), "press", Role::Node));
    assert_ne!(after.holder().serial, before.holder().serial);
    assert_ne!(fs::read(plant.place("press").join("key.pem")).unwrap(), key);
    // Derived secrets are stable, so peers still detect a restart at once after a renewal.
    assert_eq!(after.derive_secret("reset"), before.derive_secret("reset"));
    assert_eq!(plant.renew("press").derive_secret("reset"), before.derive_secret("reset"));
}

#[test]
fn a_trust_list_comes_along_and_is_never_taken_back() {
    let plant = Plant::new();
    let before = plant.member(Role::Node, "press");
    let stranger = NodeId::from_bytes([7; 16]);
    plant.authority.revoke(&Revoke::Node(stranger), wall_clock()).unwrap();
    let after = plant.renew("press");
    assert!(before.trust().stamp() < after.trust().stamp());

    // If the response has an older list, its certificate is accepted and its list ignored.
    let request = CertificateRequest::new();
    let mut response = plant.response(&after, &request);
    response.trust = before.trust().signed().unwrap().clone();
    let issued = request.renew(&after, &response).unwrap();
    assert_eq!(issued.trust.as_ref(), after.trust().signed());
    Identity::store_renewed(&plant.place("press"), &issued).unwrap();
    assert_eq!(plant.load("press").trust().stamp(), after.trust().stamp());
    Identity::store_trust(&plant.place("press"), before.trust()).unwrap();
    assert_eq!(plant.load("press").trust().stamp(), after.trust().stamp());
}

#[test]
fn a_newer_trust_list_is_stored_with_its_authorities() {
    let plant = Plant::new();
    let press = plant.member(Role::Node, "press");
    assert_eq!(authorities(&plant.place("press")), 1);
    plant.authority.rotation_start(wall_clock()).unwrap();
    let newer = press.trust().succeed(&plant.authority.trust().unwrap()).unwrap();
    let live = press.with_trust(newer.clone());
    Identity::store_trust(&plant.place("press"), &newer).unwrap();
    let found = plant.load("press");
    assert_eq!((found.trust().stamp(), live.trust().stamp()), (newer.stamp(), newer.stamp()));
    assert_eq!((found.holder(), authorities(&plant.place("press"))), (live.holder(), 2));

    // A damaged list on disk is overwritten.
    fs::write(plant.place("press").join("trust.bin"), b"half").unwrap();
    Identity::store_trust(&plant.place("press"), &newer).unwrap();
    assert_eq!(plant.load("press").trust().stamp(), newer.stamp());
}

#[test]
fn a_member_goes_through_a_rotation_by_renewals() {
    let plant = Plant::new();
    let before = plant.member(Role::Gateway, "gateway");
    plant.authority.rotation_start(wall_clock()).unwrap();
    // The member trusts only the first generation, which has cross-signed the second.
    let between = plant.renew("gateway");
    assert_eq!((before.holder().generation, between.holder().generation), (1, 2));
    assert_eq!((between.trust().issuing(), authorities(&plant.place("gateway"))), (2, 2));
    plant.authority.rotation_finish(wall_clock()).unwrap();
    let after = plant.renew("gateway");
    assert_eq!((after.holder().generation, authorities(&plant.place("gateway"))), (2, 1));
    assert_eq!(after.node(), before.node());
}

#[test]
fn a_member_that_knows_only_the_first_generation_takes_a_certificate_of_the_second() {
    let plant = Plant::new();
    let press = plant.member(Role::Node, "press");
    plant.authority.rotation_start(wall_clock()).unwrap();
    let request = CertificateRequest::new();
    let mut response = plant.response(&press, &request);
    response.trust = press.trust().signed().unwrap().clone();
    let issued = request.renew(&press, &response).unwrap();
    assert_eq!(Identity::of(&issued).unwrap().holder().generation, 2);
    // Without the cross-certificate, there is no path to a trusted CA.
    response.certificates.truncate(1);
    assert_eq!(request.renew(&press, &response).err(), Some(EnrolError::NotSigned));
}

#[test]
fn a_member_that_missed_a_whole_rotation_is_told_to_join_anew() {
    let plant = Plant::new();
    let press = plant.member(Role::Node, "press");
    plant.authority.rotation_start(wall_clock()).unwrap();
    let between = plant.authority.trust().unwrap();
    plant.authority.rotation_finish(wall_clock()).unwrap();
    let latest = plant.authority.trust().unwrap();
    let trust = press.trust().succeed(&between).unwrap().succeed(&latest).unwrap();
    Identity::store_trust(&plant.place("press"), &trust).unwrap();
    let error = Identity::load(&plant.place("press")).unwrap_err();
    assert!(matches!(error, IdentityError::Retired { generation: 1, .. }), "{error}");
    assert!(error.to_string().contains("lineside token create"), "{error}");

    // A renewal response that was still in flight repairs the identity.
    let issued = plant.renewed(&press.with_trust(trust));
    Identity::store_renewed(&plant.place("press"), &issued).unwrap();
    assert_eq!(plant.load("press").node(), press.node());
}

#[test]
fn what_is_no_renewal_of_this_member_is_refused() {
    let plant = Plant::new();
    let press = plant.member(Role::Node, "press");
    let weld = plant.member(Role::Node, "weld");
    let request = CertificateRequest::new();
    let response = plant.response(&press, &request);

    let other_key = CertificateRequest::new().renew(&press, &response).err().unwrap();
    assert_eq!(other_key, EnrolError::OtherKey);
    let other_member = request.renew(&weld, &response).err().unwrap();
    assert!(matches!(other_member, EnrolError::OtherMember { .. }), "{other_member}");

    let elsewhere = Plant::new();
    let stranger = elsewhere.member(Role::Node, "press");
    let mut of_strangers = response.clone();
    of_strangers.trust = elsewhere.authority.trust().unwrap();
    elsewhere.authority.revoke(&Revoke::Node(weld.node()), wall_clock()).unwrap();
    let newer_of_strangers = Enrolled { trust: elsewhere.authority.trust().unwrap(), ..response.clone() };
    for foreign in [of_strangers, newer_of_strangers] {
        let error = request.renew(&press, &foreign).err().unwrap();
        assert!(matches!(error, EnrolError::Trust(TrustError::OtherCluster { .. })), "{error}");
    }
    let error = request.renew(&press, &elsewhere.response(&stranger, &request)).err().unwrap();
    assert!(matches!(error, EnrolError::OtherMember { .. }), "{error}");

    for (certificates, expected) in [(0, EnrolError::NoCertificate), (9, EnrolError::TooManyCertificates(9))]
    {
        let certificates = vec![response.certificates[0].clone(); certificates];
        let refused = request.renew(&press, &Enrolled { certificates, ..response.clone() });
        assert_eq!(refused.err(), Some(expected));
    }
    let certificates = vec![b"0\x03abc".to_vec().into()];
    let error = request.renew(&press, &Enrolled { certificates, ..response.clone() }).err().unwrap();
    assert!(matches!(error, EnrolError::Certificate(_)), "{error}");

    // The CA's clock is behind, so the new certificate expires before the current one.
    let params = RenewParams { csr: request.csr().to_vec().into() };
    let yesterday = wall_clock() - DAY;
    if let Ok(response) = plant.authority.renew(press.holder(), &params, yesterday) {
        assert_eq!(request.renew(&press, &response).err(), Some(EnrolError::EndsEarlier));
    }
    request.renew(&press, &response).unwrap();
}

#[test]
fn a_member_that_was_revoked_says_so_at_its_next_start() {
    let plant = Plant::new();
    let press = plant.member(Role::Node, "press");
    plant.authority.revoke(&Revoke::Node(press.node()), wall_clock()).unwrap();
    let trust = press.trust().succeed(&plant.authority.trust().unwrap()).unwrap();
    Identity::store_trust(&plant.place("press"), &trust).unwrap();
    let error = plant.load("press").check_validity(wall_clock()).unwrap_err();
    assert!(matches!(error, IdentityError::Revoked { .. }), "{error}");
}

#[test]
fn trust_without_a_list_is_never_written() {
    let plant = Plant::new();
    let press = plant.member(Role::Node, "press");
    let pem = fs::read(plant.place("press").join("ca.pem")).unwrap();
    let list = fs::read(plant.place("press").join("trust.bin")).unwrap();
    let certificate = rustls_pki_types::pem::PemObject::from_pem_slice(&pem).unwrap();
    Identity::store_trust(&plant.place("press"), &Trust::bare(vec![certificate]).unwrap()).unwrap();
    assert_eq!(fs::read(plant.place("press").join("trust.bin")).unwrap(), list);
    assert_eq!(plant.load("press").trust().stamp(), press.trust().stamp());
}

#[test]
fn a_certificate_shows_who_signed_it_and_when_it_is_renewed() {
    let plant = Plant::new();
    let press = plant.member(Role::Node, "press");
    let shown = |name: &str, file: &str| {
        let pem = fs::read_to_string(plant.place(name).join(file)).unwrap();
        CertificateSummary::of_pem(&pem).unwrap()
    };
    let summary = shown("press", "cert.pem");
    assert_eq!((summary.generation, summary.serial.as_str()), (Some(1), press.holder().serial.as_str()));
    let seconds = |at: SystemTime| at.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    assert_eq!(summary.renewal_from, Some(seconds(press.renewal().due_at(0.0))));
    assert_eq!(summary.renewal_until, Some(seconds(press.renewal().due_at(1.0))));
    assert_eq!(summary.alarm(wall_clock()), Alarm::None);
    assert_eq!(summary.alarm(wall_clock() + 12 * DAY), Alarm::Warn);
    assert_eq!(summary.alarm(wall_clock() + 15 * DAY), Alarm::Expired);
    plant.member(Role::Admin, "anna");
    for unrenewed in [shown("press", "ca.pem"), shown("anna", "cert.pem")] {
        assert_eq!((unrenewed.renewal_from, unrenewed.renewal_until), (None, None));
    }
}
