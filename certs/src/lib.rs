//! Identities, the cluster's certificate authority (CA), and TLS configuration.
//!
//! A cluster is defined by its CA. A member holds a certificate that the CA signed, with exactly one URI name. Every
//! connection between members uses mutual TLS 1.3. A member is dialled by a DNS name that contains its id, so standard
//! verification authenticates it, and this crate implements no path validation of its own. The table in [`roles`] lists
//! the methods that each role may call, and everything else is denied.
//!
//! A *CA host* is a member that has the CA's key. Each *rotation* of that key starts a new *generation* of the CA. The
//! *trust list* is a signed document with the trusted generations, the revocations and the API keys.
//!
//! ```text
//!  DATA/ca/ca-g1.key ──signs──► DATA/ca/ca-g1.pem     CN=<cluster> CA g1, only for *.<cluster id>.lineside.internal
//!        │                                             and private HTTPS names
//!        │      └──────signs──► trust list            CAs, revocations, an increasing number
//!        └─────────────signs──► DATA/identity/cert.pem   + key.pem + ca.pem + trust.bin
//!                               URI  spiffe://<cluster id>/<node | gateway | client | admin>/<node id>
//!                               DNS  <node id>.<cluster id>.lineside.internal
//!                               DNS  member.<cluster id>.lineside.internal      (node, gateway)
//!                               EKU  clientAuth; also serverAuth                (node, gateway)
//! ```
//!
//! | Topic | Start at |
//! |---|---|
//! | Storage: atomic, private, never overwritten by a new identity | [`disk`], [`Authority`], [`Identity`] |
//! | Enrolment, with a token or offline with files | [`Token`], [`CertificateRequest`] |
//! | API keys for HTTP clients | [`WholeApiKey`] |
//! | The renewal schedule and its clock | [`Renewal`], [`Clock`] |
//! | Trusted CAs and revocations | [`Trust`] |
//! | Updating the identity of a running process | [`Credentials`] |
//! | TLS configuration | [`server_config`], [`client_config`] |
//! | Identifying a peer | [`peer_identity`] |
//! | Authorising a call | [`roles::may`] |
//! | HTTPS certificates and their names | [`WebCertificate`], [`WebName`] |
//! | Signatures of pushed settings | [`Identity::sign_revision`], [`Trust::verify_revision`] |
//! | Handshake errors | [`Refusal`] |
//!
//! ```
//! use std::time::SystemTime;
//!
//! use lineside_certs::{Authority, CertificateRequest, Identity, Token, TokenOrder, TOKEN_LIFETIME};
//! use lineside_certs::{client_config, roles};
//! use lineside_wire::{Role, method};
//!
//! # let data = tempfile::tempdir()?;
//! # let data = data.path();
//! # let exporter = [0; 32]; // Keying material exported from the TLS connection to the CA host.
//! let now = SystemTime::now();
//! let authority = Authority::create(&data.join("ca"), "plant 2", now)?;
//! let order = TokenOrder { role: Role::Client, name: None, lifetime: TOKEN_LIFETIME, policy: None };
//! let line = authority.create_token(&order, now)?.at(vec!["10.0.0.7:7443".to_owned()]).to_string();
//!
//! // On the new machine: generate a key. Neither the key nor the token's secret is ever sent.
//! let token: Token = line.parse()?;
//! let request = CertificateRequest::new();
//! let params = request.join_params(&token, Role::Client, "camera-4", &exporter);
//! let answer = authority.join(&params, &exporter, "10.0.0.31", now)?; // Over the network.
//! let issued = request.complete(&answer, Some(token.authority()))?;
//! Identity::store(&data.join("camera-4"), &issued)?;
//!
//! let camera = Identity::load(&data.join("camera-4"))?;
//! camera.check_validity(now)?;
//! assert_eq!((camera.cluster(), camera.name()), (authority.cluster(), "camera-4"));
//! assert!(roles::may(camera.role(), method::INFER) && !roles::may(camera.role(), method::MODELS_LOAD));
//! let tls = client_config(&camera, &[b"lineside/1"])?;
//! # drop(tls);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Limits
//!
//! * The CA certificate is valid for ten years. By default a member's lasts two weeks, a client's a month and an
//!   admin's a day: see [`Lifetimes`]. Members renew in the first half of that time, so the CA may be offline for a
//!   week.
//! * Peers check the expiry of a member's certificate, but not of the CA's. So no certificate is issued to outlast its
//!   CA.
//! * A revocation takes effect on a machine only when the trust list reaches it. An isolated machine accepts a revoked
//!   certificate until it expires.
//! * A client completes its handshake before the server has verified the client's certificate, so a peer is up only
//!   once it has responded to a call.
//! * If two processes initialise the same directory at once, one creates the cluster and the other gets an error.
//! * Peers check a certificate's `notAfter` but not its `notBefore`, so a CA whose clock was briefly ahead locks no
//!   member out.
//! * A saved time that is days ahead, but within the validity of the local certificate, is used until the system clock
//!   catches up or most other members contradict it.
//! * Files are protected by permission bits and `flock`, so only Unix is supported. On a file system without locks,
//!   only one process may use an identity at a time, and a CA cannot make changes.
//!
//! **Invariant:** this crate opens no socket and loads no model.
//!
//! # Files
//!
//! - A client's policy: its format, its revisions, its enforcement: `common/wire/src/policy.rs`,
//!   `trust/revisions.rs`, `gateway/core/src/admission/auth/account.rs`.
//! - A method between members: `common/wire/src/calls.rs`, `roles.rs`, `member/serving/src/rpc/service.rs`.
//! - Joining, renewal, revocation: `authority/`, `mesh/trust/src/`.

mod access_role;
mod api_key;
mod audit;
mod authority;
mod chain;
mod clock;
mod credentials;
mod crypto;
mod csr;
mod encoding;
mod error;
mod identity;
mod migrate;
mod names;
mod passphrase;
mod peer;
mod pem;
mod refusal;
mod renewal;
mod renewal_proof;
mod request;
pub mod roles;
mod settings;
mod show;
mod tls;
mod token;
mod trust;
mod web_certificate;
mod web_name;
mod x509;

pub use access_role::AccessRole;
pub use api_key::{API_KEY_MARK, ApiKeyId, InvalidApiKey, InvalidApiKeyId, WholeApiKey};
pub use audit::{AuditEvent, AuditLog, note_model};
pub use authority::{
    API_KEY_LIFETIME, API_KEY_LIFETIME_MAX, API_KEY_LOGGING, API_KEY_METHODS, API_KEY_PUSH, ApiKeyOrder,
    ApiKeyRow, ApiKeyState, Authority, AuthorityError, CA_HELD, Clients, Issued, IssuedRow, JoinCertificates,
    JoinRefusal, KeyGrant, KeyRotation, Lifetimes, NAME_BYTES_MAX, RenewRefusal, Revoke, Rotation,
    StatedCertificate, StatedKey, Subject, TOKEN_LIFETIME, TOKEN_LIFETIME_MAX, TokenOrder, TokenRow,
    TokenState, TransferError,
};
pub use clock::Clock;
pub use credentials::Credentials;
pub use crypto::{provider, web_provider};
pub use csr::{CsrError, key_of_request};
pub use error::IdentityError;
pub use identity::{AUTHORITY_DIRECTORY, IDENTITY_DIRECTORY, Identity};
/// Atomic writes and permission checks, which this crate uses for its files.
pub use lineside_disk as disk;
pub use names::{parse_member_uri, server_name_of, server_name_of_any_member};
pub use passphrase::{DataKey, PassphraseFileError, SealError, read_passphrase};
pub use peer::{PeerIdentity, peer_identity};
pub use refusal::Refusal;
pub use renewal::{Alarm, Renewal};
pub use renewal_proof::RENEW_EXPORTER_LABEL;
pub use request::{CertificateRequest, EnrolError, enrolled_from_pem, enrolled_to_pem, request_from_pem};
pub use settings::{InvalidRevision, revisions_digest};
pub use show::CertificateSummary;
pub use tls::{
    Joining, PresentedAuthority, TlsError, client_config, client_config_by, device_client_config,
    join_client_config, join_server_name, outside_client_config, server_config, server_config_by,
    system_roots, web_client_verifier,
};
pub use token::{
    InvalidToken, InvalidTokenId, JOIN_EXPORTER_LABEL, TOKEN_ADDRESSES_MAX, TOKEN_BYTES_MAX, Token, TokenId,
};
pub use trust::{ListedClient, Trust, TrustDecision, TrustError, UnknownPolicy};
pub use web_certificate::WebCertificate;
pub use web_name::{InvalidWebName, WebName};
pub use x509::{PeerIdentityError, server_names};
