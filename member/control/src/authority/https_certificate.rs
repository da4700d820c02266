//! Loads the gateway's HTTPS certificate at startup. [`manager`] keeps it up to date.

mod files;
pub mod manager;
mod names;
mod renewal_plan;
mod request;
mod url;

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use lineside_certs::{CertificateSummary, Credentials, Renewal, WebCertificate};
use lineside_gateway::WebTls;
use lineside_member_config::{Config, Tls};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::time::Instant;

use crate::error::{FailureKind, MemberError, OrFail as _};
use files::{CertificateFiles, FileWatch};
use renewal_plan::RenewalPlan;
pub use url::GatewayUrl;

/// Holds the HTTPS certificate issued by the cluster's CA. Relative to the data directory.
const DIRECTORY: &str = "web";

/// The gateway's certificate and its source, to be handed to the manager.
pub struct HttpsCertificate {
    pub tls: Arc<WebTls>,
    certified: Option<CertifiedKey>,
    source: Source,
}

/// A certificate chain and its private key.
struct CertifiedKey {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

/// Where the gateway's certificate comes from.
enum Source {
    Files(FileWatch),
    Cluster { plan: Box<RenewalPlan>, certificate: Option<Arc<WebCertificate>> },
}

/// Prepares HTTPS as configured. Returns `None` if it is off.
///
/// # Errors
/// The configured files cannot be used, or other users can read the stored key of the cluster-issued certificate.
pub fn open(config: &Config, credentials: &Credentials) -> Result<Option<HttpsCertificate>, MemberError> {
    let (certified, source) = match config.gateway.tls {
        Tls::Off => return Ok(None),
        Tls::Files => {
            let pair = CertificateFiles::of(config);
            let (stamps, read) = pair.stat_and_read();
            let (chain, key) = read.or_fail(
                FailureKind::Config,
                "HTTPS cannot be served",
                "name a certificate and its key in gateway.tls_certificate and gateway.tls_key",
            )?;
            let certified = CertifiedKey { chain, key };
            let mut watched = FileWatch::new(pair, stamps);
            watched.set_validity(certified.validity());
            (Some(certified), Source::Files(watched))
        }
        Tls::Auto | Tls::Cluster => {
            let directory = config.data_dir().join(DIRECTORY);
            let stored = WebCertificate::load(&directory).or_fail(
                FailureKind::Config,
                "the HTTPS certificate cannot be used",
                format!("remove {}: a new one is then requested", directory.display()),
            )?;
            let now = credentials.clock().now();
            let stored = stored.filter(|stored| now < stored.life().not_after);
            let current =
                stored.as_ref().map(|stored| (stored.names().iter().cloned().collect(), stored.life()));
            let plan = Box::new(RenewalPlan::new(current, rand::random(), Instant::now()));
            (
                stored.as_ref().map(CertifiedKey::of),
                Source::Cluster { plan, certificate: stored.map(Arc::new) },
            )
        }
    };
    let tls = match &certified {
        Some(certified) => {
            let identity = credentials.identity();
            let (chain, key) = certified.pair();
            WebTls::new(chain, key, Some((identity.trust(), credentials.clock())))
        }
        None => WebTls::pending(),
    };
    let tls = tls.or_fail(FailureKind::Config, "HTTPS cannot be served", "")?;
    Ok(Some(HttpsCertificate { tls: Arc::new(tls), certified, source }))
}

impl CertifiedKey {
    fn of(certificate: &WebCertificate) -> Self {
        Self { chain: certificate.chain(), key: certificate.key() }
    }

    /// Returns the validity period of the leaf certificate.
    fn validity(&self) -> Option<Renewal> {
        let first = CertificateSummary::of_der(self.chain.first()?).ok()?;
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        Some(Renewal { not_before: at(first.not_before), not_after: at(first.not_after) })
    }

    fn pair(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        (self.chain.clone(), self.key.clone_key())
    }
}

#[cfg(test)]
mod tests {
    use lineside_certs::Identity;
    use lineside_wire::{Role, wall_clock};

    use super::*;

    /// Creates a member that serves HTTPS with its own identity certificate.
    fn machine(home: &std::path::Path) -> (Credentials, Config) {
        let now = wall_clock();
        let (identity, _) =
            Identity::ensure(home, "press", Role::Node, true, now).expect("a fresh directory");
        let mut config = Config::default();
        config.member.data_dir = Some(home.to_owned());
        config.gateway.tls = Tls::Files;
        let file = |name: &str| Some(home.join("identity").join(name));
        config.gateway.tls_certificate = file("cert.pem");
        config.gateway.tls_key = file("key.pem");
        (Credentials::from(identity), config)
    }

    #[test]
    fn files_are_read_before_the_first_client_comes() {
        let home = tempfile::tempdir().expect("a directory");
        let (credentials, mut config) = machine(home.path());
        let web = open(&config, &credentials).expect("they fit").expect("there is HTTPS");
        assert!(web.certified.is_some());
        config.gateway.tls = Tls::Off;
        assert!(open(&config, &credentials).expect("nothing is read").is_none());
    }

    #[test]
    fn a_file_that_cannot_be_used_stops_the_start_and_is_named() {
        let home = tempfile::tempdir().expect("a directory");
        let (credentials, mut config) = machine(home.path());
        let broken = home.path().join("broken.pem");
        std::fs::write(&broken, "no certificate").expect("writable");
        config.gateway.tls_certificate = Some(broken);
        let refused = open(&config, &credentials).err().expect("it is no certificate");
        assert_eq!(refused.kind, FailureKind::Config);
        assert!(refused.to_string().contains("broken.pem"), "{refused}");
    }

    #[test]
    fn a_gateway_of_the_cluster_opens_without_a_certificate_and_asks_for_one() {
        let home = tempfile::tempdir().expect("a directory");
        let (credentials, mut config) = machine(home.path());
        config.gateway.tls = Tls::Cluster;
        let web = open(&config, &credentials).expect("nothing is needed").expect("there is HTTPS");
        assert!(web.certified.is_none());
        let Source::Cluster { plan, .. } = web.source else { panic!("of the cluster") };
        let wanted = names::wanted(&config.gateway, std::net::Ipv4Addr::LOCALHOST.into());
        assert!(plan.is_due(&wanted, credentials.clock().now(), Instant::now()));
    }
}
