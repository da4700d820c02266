//! Enrolment with a token, and offline with files.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf};

use lineside_certs::{
    Authority, CertificateRequest, EnrolError, Identity, IdentityError, Subject, TOKEN_LIFETIME, Token,
    TokenOrder, enrolled_from_pem, enrolled_to_pem, request_from_pem,
};
use lineside_wire::{CSR_BYTES_MAX, Enrolled, JoinParams, Role, wall_clock};
use tempfile::TempDir;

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

    fn token(&self) -> Token {
        let order = TokenOrder { role: Role::Node, name: None, lifetime: TOKEN_LIFETIME, policy: None };
        self.authority.create_token(&order, wall_clock()).unwrap().at(vec!["127.0.0.1:7443".to_owned()])
    }

    /// Signs a PEM request, as `certs sign` does.
    fn signed(&self, request: &str) -> Enrolled {
        let subject = Subject::new(Role::Client, "camera-4");
        self.authority.sign(&request_from_pem(request).unwrap(), &subject, wall_clock()).unwrap()
    }
}

#[test]
fn one_line_makes_a_member() {
    let plant = Plant::new();
    let line = plant.token().to_string();

    let token: Token = line.parse().unwrap();
    let request = CertificateRequest::new();
    let exporter = [3; 32];
    let params: JoinParams = request.join_params(&token, Role::Node, "press", &exporter);
    let response = plant.authority.join(&params, &exporter, "10.0.0.7", wall_clock()).unwrap();
    let issued = request.complete(&response, Some(token.authority())).unwrap();
    Identity::store(&plant.place("press"), &issued).unwrap();

    let press = Identity::load(&plant.place("press")).unwrap();
    assert_eq!((press.cluster(), press.name()), (plant.authority.cluster(), "press"));
    assert_eq!(press.trust().stamp().number, Identity::of(&issued).unwrap().trust().stamp().number);
    press.check_validity(wall_clock()).unwrap();
}

#[test]
fn an_answer_of_another_authority_than_the_tokens_is_refused() {
    let plant = Plant::new();
    let elsewhere = Plant::new();
    let token = plant.token();
    let request = CertificateRequest::new();
    let response = elsewhere.signed(&request.pem());
    assert_eq!(request.complete(&response, Some(token.authority())).err(), Some(EnrolError::OtherAuthority));
    // The trust list and the certificate are from different clusters.
    let mixed = Enrolled { trust: plant.signed(&request.pem()).trust, ..response };
    assert_eq!(request.complete(&mixed, Some(token.authority())).err(), Some(EnrolError::NotSigned));
}

#[test]
fn a_machine_without_a_network_is_enrolled_by_files() {
    let plant = Plant::new();
    let stick = plant.place("camera");
    CertificateRequest::new().store(&stick).unwrap();
    let response = enrolled_to_pem(&plant.signed(&fs::read_to_string(stick.join("request.pem")).unwrap()));

    let request = CertificateRequest::load(&stick).unwrap();
    let issued = request.complete(&enrolled_from_pem(&response).unwrap(), None).unwrap();
    Identity::store(&plant.place("identity"), &issued).unwrap();
    CertificateRequest::remove(&stick).unwrap();
    assert_eq!(fs::read_dir(&stick).unwrap().count(), 0);
    let camera = Identity::load(&plant.place("identity")).unwrap();
    assert_eq!((camera.name(), camera.role()), ("camera-4", Role::Client));

    // The response for one machine is useless on another.
    let other = CertificateRequest::new();
    assert_eq!(
        other.complete(&enrolled_from_pem(&response).unwrap(), None).err(),
        Some(EnrolError::OtherKey)
    );
}

#[test]
fn an_answer_survives_the_file_also_during_a_rotation() {
    let plant = Plant::new();
    plant.authority.rotation_start(wall_clock()).unwrap();
    let response = plant.signed(&CertificateRequest::new().pem());
    assert_eq!(response.certificates.len(), 2, "the new authority's key, signed by the old one, goes along");
    let read = enrolled_from_pem(&enrolled_to_pem(&response)).unwrap();
    assert_eq!((read.certificates, read.trust, read.now), (response.certificates, response.trust, 0));
}

#[test]
fn a_damaged_answer_is_refused_wherever_it_was_cut() {
    let plant = Plant::new();
    let request = CertificateRequest::new();
    let whole = enrolled_to_pem(&plant.signed(&request.pem()));
    for length in (0..whole.len() - 1).step_by(3) {
        assert!(enrolled_from_pem(&whole[..length]).is_err(), "cut at {length}");
    }
    // Change one character within a block.
    for at in (40..whole.len()).step_by(97) {
        let other = if &whole[at..=at] == "A" { "B" } else { "A" };
        let mut damaged = whole.clone();
        damaged.replace_range(at..=at, other);
        let read = enrolled_from_pem(&damaged).and_then(|response| request.complete(&response, None));
        assert!(read.is_err(), "changed at {at}");
    }
    let twice = whole.clone() + &whole;
    assert!(matches!(enrolled_from_pem(&twice), Err(EnrolError::File(_))));
    assert!(matches!(enrolled_from_pem(&" ".repeat(3 << 20)), Err(EnrolError::File(_))));
    assert!(matches!(enrolled_from_pem(&request.pem()), Err(EnrolError::File(_))));
    assert_eq!(enrolled_from_pem("").err(), Some(EnrolError::NoCertificate));
}

#[test]
fn what_is_no_request_is_not_read() {
    let good = CertificateRequest::new();
    assert_eq!(request_from_pem(&good.pem()).unwrap(), good.csr());
    let long = good.pem().replace("\n-----END", &format!("{}\n-----END", "\nAAAA".repeat(CSR_BYTES_MAX / 3)));
    let wrong = [
        String::new(),
        "ls1.x".to_owned(),
        good.pem().replace("CERTIFICATE REQUEST", "CERTIFICATE"),
        good.pem() + &good.pem(),
        long,
        "x".repeat(1 << 20),
    ];
    for text in &wrong {
        let error = request_from_pem(text).unwrap_err();
        assert!(
            matches!(error, EnrolError::File(_)) && error.to_string().contains("copy it again"),
            "{error}"
        );
    }
}

#[test]
fn a_kept_request_is_private_whole_and_never_replaced() {
    let plant = Plant::new();
    let place = plant.place("camera");
    let missing = CertificateRequest::load(&place).unwrap_err();
    assert!(matches!(missing, IdentityError::RequestMissing(_)), "{missing}");
    let request = CertificateRequest::new();
    request.store(&place).unwrap();
    assert_eq!(CertificateRequest::load(&place).unwrap().csr(), request.csr());
    let again = CertificateRequest::new().store(&place).unwrap_err();
    assert!(matches!(again, IdentityError::RequestExists(_)), "{again}");

    let key = place.join("request.key");
    let file = place.join("request.pem");
    assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
    fs::set_permissions(&key, fs::Permissions::from_mode(0o640)).unwrap();
    assert!(CertificateRequest::load(&place).unwrap_err().to_string().contains("chmod 600"));
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();

    let good = fs::read(&file).unwrap();
    for damaged in [CertificateRequest::new().pem().into_bytes(), good[..good.len() / 2].to_vec()] {
        fs::write(&file, damaged).unwrap();
        let error = CertificateRequest::load(&place).unwrap_err();
        assert!(
            matches!(error, IdentityError::Damaged { .. }) && error.to_string().contains("request.pem"),
            "{error}"
        );
    }
    fs::write(&file, good).unwrap();
    fs::remove_file(&key).unwrap();
    let half = CertificateRequest::load(&place).unwrap_err();
    assert!(
        matches!(half, IdentityError::RequestMissing(_)) && half.to_string().contains("request.key"),
        "{half}"
    );
}

#[test]
fn a_client_identity_is_one_pair_of_files() {
    let plant = Plant::new();
    let issued = plant.authority.issue(&Subject::new(Role::Client, "camera-4"), wall_clock()).unwrap();
    let certificate = plant.place("camera.pem");
    let key = plant.place("camera.key");
    fs::write(&certificate, format!("{}{}", issued.certificate, issued.authority)).unwrap();
    fs::write(&key, &*issued.key).unwrap();
    let error = Identity::load_pair(&certificate, &key).unwrap_err();
    assert!(error.to_string().contains("chmod 600") && error.to_string().contains("camera.key"), "{error}");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o400)).unwrap();
    let camera = Identity::load_pair(&certificate, &key).unwrap();
    assert_eq!((camera.name(), camera.trust().stamp().number), ("camera-4", 0));

    // Without CA certificates, no peer could be verified.
    fs::write(&certificate, &issued.certificate).unwrap();
    let error = Identity::load_pair(&certificate, &key).unwrap_err();
    assert!(
        matches!(error, IdentityError::Damaged { .. }) && error.to_string().contains("camera.pem"),
        "{error}"
    );
    fs::write(&certificate, &issued.authority).unwrap();
    assert!(matches!(Identity::load_pair(&certificate, &key), Err(IdentityError::Damaged { .. })));
    let other = plant.authority.issue(&Subject::new(Role::Client, "camera-5"), wall_clock()).unwrap();
    fs::write(&certificate, format!("{}{}", other.certificate, other.authority)).unwrap();
    assert!(matches!(Identity::load_pair(&certificate, &key), Err(IdentityError::KeyMismatch(_))));
}

#[test]
fn an_answer_and_the_key_of_its_request_are_a_pair_too() {
    let plant = Plant::new();
    let place = plant.place("camera");
    CertificateRequest::new().store(&place).unwrap();
    let response = plant.signed(&fs::read_to_string(place.join("request.pem")).unwrap());
    fs::write(place.join("answer.pem"), enrolled_to_pem(&response)).unwrap();
    let camera = Identity::load_pair(&place.join("answer.pem"), &place.join("request.key")).unwrap();
    assert_eq!(camera.name(), "camera-4");
    assert!(0 < camera.trust().stamp().number);
}
