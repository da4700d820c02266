//! HTTPS: the server certificate, and optional client certificates.
//!
//! A client certificate is verified in the handshake, and again as the trust list changes or time passes, since a
//! connection can outlive its certificate.

use std::{
    io,
    ops::Range,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use lineside_certs::{
    CertificateSummary, Clock, PeerIdentity, Trust, TrustDecision, peer_identity, web_client_verifier,
    web_provider,
};
use rustls::{
    InconsistentKeys, ServerConfig,
    server::NoServerSessionStorage,
    sign::CertifiedKey,
    version::{TLS12, TLS13},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, server::TlsStream};

/// The handshake timeout. Three round trips with the slowest board on the line take a tenth of it.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// The ALPN id of HTTP/2.
pub const H2: &[u8] = b"h2";

/// The TLS configuration for HTTPS. It can be replaced while serving, and open connections keep their server
/// certificate.
#[derive(Debug)]
pub struct WebTls {
    config: ArcSwap<ServerConfig>,
    /// Verifies client certificates.
    clients: ArcSwapOption<ClientTrust>,
    /// When the certificate is valid, in seconds since 1970; `None` while there is none.
    validity: ArcSwapOption<Range<u64>>,
}

#[derive(Debug)]
struct ClientTrust {
    trust: Trust,
    clock: Clock,
}

/// Why a certificate cannot be used for HTTPS.
#[derive(Debug, thiserror::Error)]
pub enum WebTlsError {
    /// A file is unreadable, or is not a certificate or key.
    #[error("{path}: {reason}")]
    File {
        /// The file's path.
        path: String,
        /// The problem and its remedy.
        reason: String,
    },
    /// The certificate and the key do not match, or rustls rejects them.
    #[error("the HTTPS certificate cannot be used: {0}")]
    Unusable(String),
}

impl WebTls {
    /// Creates the configuration for this chain, leaf first. `clients` verifies client certificates, which stay
    /// optional. With `None`, none is requested.
    ///
    /// # Errors
    /// The chain and the key do not match.
    pub fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        clients: Option<(&Trust, &Clock)>,
    ) -> Result<Self, WebTlsError> {
        let validity = ArcSwapOption::new(validity(&chain));
        let config = server_config(chain, key, clients)?;
        Ok(Self {
            config: ArcSwap::from_pointee(config),
            clients: ArcSwapOption::new(clients.map(ClientTrust::of)),
            validity,
        })
    }

    /// Creates a configuration without a certificate. No handshake succeeds until [`WebTls::replace`].
    ///
    /// # Errors
    /// The crypto provider does not support TLS, which is a bug.
    pub fn pending() -> Result<Self, WebTlsError> {
        let builder = ServerConfig::builder_with_details(web_provider(), Arc::new(Clock::system()))
            .with_protocol_versions(&[&TLS13, &TLS12])
            .map_err(|error| WebTlsError::Unusable(error.to_string()))?
            .with_no_client_auth();
        // An empty resolver never returns a certificate.
        let config = builder.with_cert_resolver(Arc::new(rustls::server::ResolvesServerCertUsingSni::new()));
        Ok(Self {
            config: ArcSwap::from_pointee(config),
            clients: ArcSwapOption::empty(),
            validity: ArcSwapOption::empty(),
        })
    }

    /// Replaces the chain and key for new connections, and the trust list for open ones too. A connection whose
    /// certificate is no longer trusted is closed at its next read or write.
    ///
    /// # Errors
    /// Those of [`WebTls::new`]. The previous configuration is kept.
    pub fn replace(
        &self,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        clients: Option<(&Trust, &Clock)>,
    ) -> Result<(), WebTlsError> {
        let validity = validity(&chain);
        let config = server_config(chain, key, clients)?;
        self.validity.store(validity);
        self.clients.store(clients.map(ClientTrust::of));
        self.config.store(Arc::new(config));
        Ok(())
    }

    /// Whether there is no certificate yet.
    pub(crate) fn is_pending(&self) -> bool {
        self.validity.load().is_none()
    }

    /// Returns when the certificate is valid, in seconds since 1970; `None` without one.
    #[must_use]
    pub fn validity(&self) -> Option<Range<u64>> {
        self.validity.load().as_deref().cloned()
    }

    /// Returns the time until the certificate expires; zero if it has expired, or there is none.
    #[must_use]
    pub fn left(&self, now: SystemTime) -> Duration {
        let expiry = UNIX_EPOCH + Duration::from_secs(self.validity().map_or(0, |validity| validity.end));
        expiry.duration_since(now).unwrap_or_default()
    }

    /// Reads chain and key from PEM files.
    ///
    /// # Errors
    /// A file is unusable, or the two do not match. The error names the file, the problem and the remedy.
    pub fn read(
        chain: &Path,
        key: &Path,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), WebTlsError> {
        let failed =
            |path: &Path, reason: String| WebTlsError::File { path: path.display().to_string(), reason };
        let bytes = |path: &Path| {
            lineside_disk::secret::read_pem(path).map_err(|error| {
                let hint = "check the path, and that this user may read it";
                failed(path, format!("it cannot be read ({error}); {hint}"))
            })
        };
        let pem = bytes(chain)?;
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
        let certificates = certificates.map_err(|error| {
            failed(chain, format!("it is damaged ({error}); write the certificate again"))
        })?;
        if certificates.is_empty() {
            let reason = "it holds no certificate; it must be PEM, the own certificate first";
            return Err(failed(chain, reason.to_owned()));
        }
        let private = PrivateKeyDer::from_pem_slice(&bytes(key)?).map_err(|error| {
            let hint = "it must be PEM, and without a passphrase";
            failed(key, format!("it holds no private key ({error}); {hint}"))
        })?;
        CertifiedKey::from_der(certificates.clone(), private.clone_key(), &web_provider()).map_err(
            |error| match error {
                rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                    let hint = "the certificate and the key must match";
                    failed(key, format!("it is not the key of {}; {hint}", chain.display()))
                }
                error => {
                    let hint =
                        "it must be X.509 version 3, with an ECDSA, Ed25519 or RSA key of at least 2048 bits";
                    failed(chain, format!("it cannot be used ({error}); {hint}"))
                }
            },
        )?;
        Ok((certificates, private))
    }

    /// Performs the handshake on a new connection.
    ///
    /// # Errors
    /// The handshake fails or times out, or the client's certificate is not trusted.
    pub async fn accept(self: &Arc<Self>, stream: TcpStream) -> io::Result<Encrypted> {
        let acceptor = TlsAcceptor::from(self.config.load_full());
        let stream = tokio::time::timeout(HANDSHAKE_MAX, acceptor.accept(stream)).await??;
        let chain = stream
            .get_ref()
            .1
            .peer_certificates()
            .map(|chain| chain.iter().cloned().map(CertificateDer::into_owned).collect::<Vec<_>>());
        let shown = chain.map(|chain| {
            let identity = peer_identity(&chain).map_err(io::Error::other)?;
            Ok::<_, io::Error>(Shown {
                tls: Arc::clone(self),
                identity: Arc::new(identity),
                chain,
                verified_by: None,
            })
        });
        let mut shown = shown.transpose()?;
        if shown.as_mut().is_some_and(|shown| !shown.stands()) {
            return Err(io::Error::other("the client's certificate is not trusted"));
        }
        Ok(Encrypted { stream, shown })
    }
}

impl ClientTrust {
    fn of((trust, clock): (&Trust, &Clock)) -> Arc<Self> {
        Arc::new(Self { trust: trust.clone(), clock: clock.clone() })
    }
}

/// A TLS connection, and its client certificate.
pub struct Encrypted {
    pub stream: TlsStream<TcpStream>,
    pub shown: Option<Shown>,
}

impl Encrypted {
    /// Checks that the client's certificate is still trusted, which can change while the connection is open.
    pub fn check(&mut self) -> io::Result<()> {
        if self.shown.as_mut().is_none_or(Shown::stands) {
            Ok(())
        } else {
            Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "the client's certificate is no longer trusted",
            ))
        }
    }
}

/// A cluster certificate that a client has presented.
pub struct Shown {
    tls: Arc<WebTls>,
    pub identity: Arc<PeerIdentity>,
    chain: Vec<CertificateDer<'static>>,
    /// The trust list that last accepted the certificate.
    verified_by: Option<Arc<ClientTrust>>,
}

impl Shown {
    /// Whether the certificate is still trusted. This is cheap while the trust list is unchanged.
    pub fn stands(&mut self) -> bool {
        let clients = self.tls.clients.load();
        let Some(clients) = &*clients else { return false };
        if !self.verified_by.as_ref().is_some_and(|verified_by| Arc::ptr_eq(verified_by, clients)) {
            if clients.trust.judge_shown(&self.identity, &self.chain) != TrustDecision::Trusted {
                return false;
            }
            self.verified_by = Some(Arc::clone(clients));
        }
        clients.clock.now() < self.identity.not_after
    }
}

/// Returns when the leaf certificate expires, in seconds since 1970; 0 if it cannot be parsed.
fn validity(chain: &[CertificateDer<'static>]) -> Option<Arc<Range<u64>>> {
    let own = chain.first().and_then(|own| CertificateSummary::of_der(own).ok());
    own.map(|own| Arc::new(own.not_before..own.not_after))
}

fn server_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    clients: Option<(&Trust, &Clock)>,
) -> Result<ServerConfig, WebTlsError> {
    let unusable = |error: &dyn std::fmt::Display| WebTlsError::Unusable(error.to_string());
    let clock = clients.map_or_else(Clock::system, |(_, clock)| clock.clone());
    // Some clients on the line support nothing newer than TLS 1.2.
    let builder = ServerConfig::builder_with_details(web_provider(), Arc::new(clock))
        .with_protocol_versions(&[&TLS13, &TLS12])
        .map_err(|error| unusable(&error))?;
    let builder = match clients {
        Some((trust, _)) => {
            builder.with_client_cert_verifier(web_client_verifier(trust).map_err(|error| unusable(&error))?)
        }
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_single_cert(chain, key).map_err(|error| unusable(&error))?;
    config.alpn_protocols = vec![H2.to_vec(), b"http/1.1".to_vec()];
    config.max_early_data_size = 0;
    if clients.is_some() {
        // Session resumption would skip certificate verification, and readmit a revoked client.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
    }
    Ok(config)
}
