//! Authentication and permissions. Knows no socket.
//!
//! A caller is the certificate that it shows (QUIC, HTTPS), else the API key that it sends, else its address.

mod delegation;
mod login;
mod login_call;
mod owner;
mod permission;
mod ring;
mod scope;
mod sessions;

use std::{
    fmt,
    net::IpAddr,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::SystemTime,
};

use arc_swap::ArcSwap;
use http::{HeaderMap, StatusCode, header};
use lineside_balancer::Policy;
use lineside_certs::{API_KEY_MARK, ApiKeyId, Clock, PeerIdentity, roles};
use lineside_jobs::Owner;
use lineside_wire::{ApiKey, Fault, FaultCode, Role, method};
use tokio::sync::watch;

pub use super::compat::{LoginCode, LoginParams, Operator};
use super::{
    egress::Egress,
    limit::{Batch, ClientKey, Limiter, NameHasher, address_key, machine_key},
    rejections::{Reason, RejectionCounters},
};
use crate::{
    config::{KeysMode, LiveConfig, ModelControl},
    errors::{Rejection, shown_name},
    transport::{
        headers::{self, OptionalHeaders as _},
        proxies,
    },
};
pub use delegation::{Delegation, KeyRequest};
pub(crate) use login::Logins;
pub use login::{LOGIN_LIFETIME, Session};
pub use login_call::{LoginRequest, LoginResponse};
use permission::OFFERED;
pub use permission::Permission;
pub(crate) use ring::KeyRing;
pub use sessions::{CODE_LIFETIME, SESSION_LIFETIME};

/// How `Authorization` carries a key.
const BEARER: &str = "bearer ";

/// Begins the name of a sub-protocol of WebSocket that carries a key.
const KEY_PROTOCOL: &[u8] = b"lineside-key.";

/// Name of the rejection of whoever shows no key, or none that is valid.
const UNAUTHENTICATED: &str = "UNAUTHENTICATED";

/// Who asks.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Where it is; behind a trusted proxy, where that says.
    pub address: IpAddr,
    pub who: Who,
    /// Under which name it is charged.
    pub charged: ClientKey,
    /// Set while it sends a batch, whose calls the rate limits admit as one request.
    pub(crate) batch: Option<Batch>,
    /// Whether it calls over QUIC: `model_control` is about HTTP and gRPC.
    pub(crate) is_peer: bool,
    /// What its request says about leaving the cluster.
    egress: Egress,
}

/// Who vouches for a caller.
#[derive(Clone, Debug)]
pub enum Who {
    /// Nobody.
    Anonymous,
    /// A key of the cluster, which is valid.
    Key(Arc<ApiKey>),
    /// A certificate of the cluster.
    Certificate(Arc<PeerIdentity>),
    /// This process, for the maker of a job, or another gateway, for whoever asked it.
    Internal { owner: Owner, is_operator: bool },
}

/// Where a connection comes from.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The other end of the socket.
    pub address: IpAddr,
    /// The certificate that it showed by TLS.
    pub certificate: Option<Arc<PeerIdentity>>,
}

/// As a log names it.
impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.who {
            Who::Key(key) => write!(f, "API key {} ({}) at {}", key.name, ApiKeyId(*key.id), self.address),
            Who::Certificate(peer) => write!(f, "{} {} ({})", peer.role, peer.name, peer.node),
            Who::Anonymous | Who::Internal { .. } => write!(f, "anonymous client at {}", self.address),
        }
    }
}

/// Authenticates callers and decides what they may do.
pub struct Auth {
    config: LiveConfig,
    /// By which keys expire: never before this software was built.
    clock: Clock,
    pub keys: Arc<ArcSwap<KeyRing>>,
    /// Counts the lists of keys; 0 before the first.
    pub keys_changed: watch::Sender<u64>,
    /// One list of keys after the other: each carries over the counts of the one before.
    updating: Mutex<()>,
    /// Keys of this process alone, for the web UI.
    login: Logins,
    /// Attempts with invalid keys.
    failed_keys: Limiter,
    names: NameHasher,
    rejections: Arc<RejectionCounters>,
    /// Why every request is rejected.
    shut: OnceLock<&'static str>,
}

impl Auth {
    pub(crate) fn new(
        config: LiveConfig,
        clock: Clock,
        names: NameHasher,
        rejections: Arc<RejectionCounters>,
    ) -> Self {
        Self {
            config,
            clock,
            keys: Arc::default(),
            keys_changed: watch::Sender::new(0),
            updating: Mutex::default(),
            login: Logins::default(),
            failed_keys: Limiter::for_failed_keys(),
            names,
            rejections,
            shut: OnceLock::new(),
        }
    }

    /// Puts other keys in force, at once and for every connection, those that are open too. A key that has a limit of its
    /// own keeps its count while that limit stays the same.
    ///
    /// Whoever runs a gateway gives it the keys of the trust list at its start, and again whenever another list is in force:
    /// `auth.set_keys(trust.keys().to_vec())`, with [`Trust::keys`](lineside_certs::Trust::keys). Until then no key is
    /// valid. A list that is taken in time makes a revocation reach every gateway within five seconds.
    pub fn set_keys(&self, keys: Vec<ApiKey>) {
        let _one_at_a_time = self.updating.lock().unwrap_or_else(PoisonError::into_inner);
        let next = KeyRing::new(keys, &self.keys.load());
        self.keys.store(Arc::new(next));
        self.keys_changed.send_modify(|changes| *changes += 1);
    }

    /// From now on every request is rejected for this reason, over HTTP and QUIC, until the process ends: the cluster
    /// has taken this member out, and what it answers is nobody's word. Health and metrics still answer.
    pub fn shut(&self, why: &'static str) {
        let _the_first_reason_stays = self.shut.set(why);
    }

    pub fn is_open(&self) -> Result<(), Fault> {
        self.shut.get().map_or(Ok(()), |why| Err(Fault::new(FaultCode::Draining, *why)))
    }

    /// Forgets keys and addresses that have their full quotas again.
    pub(crate) fn forget_idle(&self) {
        self.keys.load().forget_idle();
        self.failed_keys.forget_idle();
    }

    /// Who sends a request with this head.
    ///
    /// # Errors
    /// 401: a key is needed and none is there, or the one that is there is not valid. 429: this address has shown more of
    /// those than it may.
    pub fn caller(&self, origin: &Origin, headers: &HeaderMap) -> Result<Caller, Rejection> {
        let config = self.config.get();
        let address = proxies::client(origin.address, headers, &config.trusted_proxies);
        let caller = |who, charged| {
            Ok(Caller { address, who, charged, batch: None, is_peer: false, egress: Egress::of(headers) })
        };
        if let Some(peer) = &origin.certificate {
            return caller(Who::Certificate(Arc::clone(peer)), ClientKey::Peer(peer.node));
        }
        let shown = shown(headers);
        if let Some(text) = shown.filter(|text| text.starts_with(API_KEY_MARK.as_bytes())) {
            let key = self.keys.load().find(text, seconds(self.clock.now()));
            let key = key.or_else(|| self.find_login(text, origin, headers));
            let key = key.map_or_else(|| Err(self.not_valid(address)), Ok)?;
            let charged = ClientKey::Key(*key.id);
            return caller(Who::Key(key), charged);
        }
        match (config.keys, shown) {
            (KeysMode::Required, _) => {
                self.rejections.caller(Reason::NoKey);
                Err(needed())
            }
            (KeysMode::Optional, Some(name)) => {
                let address = machine_key(address);
                let name = self.names.hash_at(name, address);
                caller(Who::Anonymous, ClientKey::Name { name, address })
            }
            (KeysMode::Optional, None) => caller(Who::Anonymous, ClientKey::Address(machine_key(address))),
        }
    }

    /// Whoever it is that asks for what everybody may see: no key is looked at.
    pub fn anybody(&self, origin: &Origin, headers: &HeaderMap) -> Caller {
        let address = proxies::client(origin.address, headers, &self.config.get().trusted_proxies);
        let charged = ClientKey::Address(machine_key(address));
        Caller {
            address,
            who: Who::Anonymous,
            charged,
            batch: None,
            is_peer: false,
            egress: Egress::of(headers),
        }
    }

    /// Who calls over QUIC.
    pub fn peer(&self, peer: &Arc<PeerIdentity>, address: IpAddr) -> Caller {
        let charged = ClientKey::Peer(peer.node);
        Caller {
            address,
            who: Who::Certificate(Arc::clone(peer)),
            charged,
            batch: None,
            is_peer: true,
            egress: Egress::default(),
        }
    }

    /// Which key draws a call to one node: its own, else its client where that is set. Every gateway has the same word for a
    /// client: a key's id, a certificate's, an address.
    pub fn affinity(&self, caller: &Caller, own: Option<String>) -> Option<String> {
        if own.is_some() || self.config.get().balancing != Policy::Rendezvous {
            return own;
        }
        Some(match &caller.who {
            Who::Key(key) => format!("{:016x}", u64::from_be_bytes(*key.id)),
            Who::Certificate(peer) => peer.node.to_string(),
            Who::Anonymous | Who::Internal { .. } => caller.address.to_string(),
        })
    }

    /// Whether the caller may do this, with this model.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, with what the caller lacks; `DRAINING` from a gateway that was shut.
    pub fn may(&self, caller: &Caller, permission: Permission, model: Option<&str>) -> Result<(), Fault> {
        self.is_open()?;
        let allowed = self.judge(caller, permission, model);
        if allowed.is_err() {
            self.rejections.caller(Reason::NotAllowed);
            let from = caller.address;
            let asked = permission.name();
            tracing::debug!(%from, asked, "permission denied");
        }
        allowed
    }

    /// The same for whoever is only shown what it may: nothing is rejected, so nothing is counted.
    pub fn allows(&self, caller: &Caller, permission: Permission, model: Option<&str>) -> bool {
        self.judge(caller, permission, model).is_ok()
    }

    /// Whether the caller may see who sent other requests, and their error messages.
    pub fn sees_clients(&self, caller: &Caller) -> bool {
        // A command on a member's machine has that member's identity, and can read its access log anyway.
        let is_member =
            matches!(&caller.who, Who::Certificate(peer) if caller.is_peer && peer.role.is_member());
        is_member || self.allows(caller, Permission::Pictures, None)
    }

    /// The methods that change something, or show what others sent, and that a caller may call.
    pub fn changes_of(&self, caller: &Caller) -> Vec<&'static str> {
        let allowed = OFFERED.into_iter().filter(|permission| self.allows(caller, *permission, None));
        allowed.flat_map(Permission::methods).copied().collect()
    }

    /// All rights of a caller, by the names of their methods.
    pub fn rights_of(&self, caller: &Caller) -> Vec<&'static str> {
        let allowed = Permission::ALL.into_iter().filter(|permission| self.allows(caller, *permission, None));
        allowed.flat_map(Permission::methods).copied().collect()
    }

    /// Whether the key that a caller came with is valid still: a WebSocket or a stream can outlive it.
    pub(crate) fn is_valid(&self, caller: &Caller) -> bool {
        match &caller.who {
            Who::Key(key) => self.keys.load().has(key, seconds(self.clock.now())) || self.is_login(key),
            Who::Anonymous | Who::Certificate(_) | Who::Internal { .. } => true,
        }
    }

    /// The key with this id, if it is valid now.
    pub fn key_of(&self, id: [u8; 8]) -> Option<Arc<ApiKey>> {
        let now = seconds(self.clock.now());
        self.keys.load().get(id, now).or_else(|| self.login.get(id, now))
    }

    fn judge(&self, caller: &Caller, permission: Permission, model: Option<&str>) -> Result<(), Fault> {
        let control = self.config.get().model_control;
        if permission.changes() && control == ModelControl::Off && !caller.is_peer {
            return denied(format!(
                "{} is disabled on this gateway (gateway.model_control = \"off\"): use `lineside models`",
                permission.name()
            ));
        }
        match &caller.who {
            Who::Anonymous | Who::Internal { .. } if permission.is_operators() => denied(format!(
                "{0} needs an API key that names it; on the CA host: lineside keys create --name NAME \
                 --method {0}",
                permission.name()
            )),
            Who::Anonymous if permission.changes() && control != ModelControl::Open => denied(format!(
                "{0} needs an API key that allows it; on the CA host: lineside keys create --name NAME \
                 --method {0}",
                permission.name()
            )),
            Who::Internal { .. } if permission.changes() => {
                denied(format!("jobs are not allowed to call {}", permission.name()))
            }
            Who::Anonymous | Who::Internal { .. } => Ok(()),
            Who::Key(_) if !self.is_valid(caller) => denied(
                "the API key was revoked or has expired since this connection was opened; open another one with a key that \
                 is valid"
                    .to_owned(),
            ),
            // Jobs are not listed by model, and a station can be given any, so the scope could not be applied.
            Who::Key(_) if matches!(permission, Permission::AllJobs | Permission::Stations) && caller.is_scoped() => {
                denied(format!("{} is not allowed for a key that is limited to some models", permission.name()))
            }
            Who::Key(key) => key_may(key, permission, model),
            Who::Certificate(_) if control == ModelControl::Open && !permission.is_operators() => Ok(()),
            Who::Certificate(peer) => role_may(peer.role, permission),
        }
    }

    /// The rejection of a key that is not valid. One text for all reasons: whoever guesses learns nothing. A key that is
    /// valid is let in from an address that has tried too many others: machines behind one router do not shut each other
    /// out.
    fn not_valid(&self, address: IpAddr) -> Rejection {
        if let Err(limited) = self.count_guess(address) {
            return limited;
        }
        let text = "the API key is not valid here: it is not known, was revoked, or has expired; on the CA \
                    host, `lineside keys list` shows the keys, and `lineside keys create --name NAME` makes \
                    one";
        Rejection::new(StatusCode::UNAUTHORIZED, UNAUTHENTICATED, text)
    }

    /// Counts a key or login code that is not valid, and fails once the address has shown too many.
    fn count_guess(&self, address: IpAddr) -> Result<(), Rejection> {
        self.rejections.caller(Reason::KeyNotValid);
        let charged = self.failed_keys.charge(ClientKey::Address(address_key(address)), 1);
        charged.map(drop).map_err(|limited| {
            self.rejections.limited(limited.limit);
            limited.with_jitter(rand::random()).into()
        })
    }
}

/// The rejection of whoever shows no key where one is needed.
fn needed() -> Rejection {
    let text = "an API key is needed here: send one as X-Api-Key or as Authorization: Bearer; on the CA \
                host, `lineside keys create --name NAME` makes one";
    Rejection::new(StatusCode::UNAUTHORIZED, UNAUTHENTICATED, text)
}

/// The key, or the name, that a head shows: what is a key of a cluster before what is a name, `X-Api-Key` before
/// `Authorization`.
fn shown(headers: &HeaderMap) -> Option<&[u8]> {
    let own = headers.first(&headers::API_KEY).map(|value| value.as_bytes().trim_ascii());
    let bearer = headers.first(&header::AUTHORIZATION).and_then(|value| {
        let (scheme, text) = value.as_bytes().split_at_checked(BEARER.len())?;
        scheme.eq_ignore_ascii_case(BEARER.as_bytes()).then(|| text.trim_ascii())
    });
    // A browser lets a page set no other header of a request for a WebSocket.
    let offered = headers.has(&header::SEC_WEBSOCKET_PROTOCOL).then(|| offered(headers)).flatten();
    let is_key = |text: &&[u8]| text.starts_with(API_KEY_MARK.as_bytes());
    let shown = own.filter(is_key).or_else(|| bearer.filter(is_key)).or(offered).or(own).or(bearer);
    shown.filter(|text| !text.is_empty())
}

/// The key among the sub-protocols of a WebSocket.
fn offered(headers: &HeaderMap) -> Option<&[u8]> {
    let lines = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).into_iter();
    let mut names = lines.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    names.find_map(|name| name.trim_ascii().strip_prefix(KEY_PROTOCOL))
}

/// What a key's own words allow. A list of models is asked for without one, and has those that the key may use.
fn key_may(key: &ApiKey, permission: Permission, model: Option<&str>) -> Result<(), Fault> {
    let name = &key.name;
    let id = ApiKeyId(*key.id);
    if !permission.methods().iter().any(|method| key.may_call(method)) {
        return denied(format!(
            "the API key {name:?} ({id}) may not call {0}: it may call {1}; on the CA host: lineside keys \
             create --name {name:?} --method {0}",
            permission.name(),
            key.methods.join(", "),
        ));
    }
    match model {
        Some(model) if !key.may_use(model) => {
            let model = shown_name(model);
            denied(format!(
                "the API key {name:?} ({id}) may not use the model {model:?}: it may use {}; on the CA host: \
                 lineside keys create --name {name:?} --model {model:?}",
                key.models.join(", "),
            ))
        }
        Some(_) | None => Ok(()),
    }
}

fn role_may(role: Role, permission: Permission) -> Result<(), Fault> {
    let may = match permission {
        // No calls between members, so not in their table; or orders that a node takes from itself alone.
        Permission::Logging
        | Permission::Cordon
        | Permission::Drain
        | Permission::Invite
        | Permission::Pictures
        | Permission::Keys => role == Role::Admin,
        // A member has records and jobs on its disk.
        Permission::Records | Permission::Correct | Permission::AllJobs => role != Role::Client,
        // Certificates were issued before there was this right.
        Permission::Stations => {
            return denied(format!(
                "no certificate may call {}: use `lineside login --role engineer`",
                permission.name()
            ));
        }
        Permission::Push => roles::may(role, method::MODELS_OFFER),
        other => other.methods().iter().any(|method| roles::may(role, method)),
    };
    if may {
        Ok(())
    } else {
        denied(format!(
            "a certificate of the role {role} may not call {}; an admin's may (`lineside certs admin`)",
            permission.name()
        ))
    }
}

fn denied<T>(text: String) -> Result<T, Fault> {
    Err(Fault::new(FaultCode::PermissionDenied, text))
}

/// Whole seconds since 1970.
fn seconds(at: SystemTime) -> u64 {
    at.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests;
