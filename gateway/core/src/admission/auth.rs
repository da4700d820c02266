//! Authentication and permissions, without I/O.
//!
//! A caller is identified by its certificate (QUIC, HTTPS), else by its API key, else by its address.

mod account;
mod credential;
mod delegation;
mod keyless;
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
    sync::{Arc, OnceLock},
};

use arc_swap::ArcSwap;
use http::{HeaderMap, StatusCode};
use lineside_balancer::Policy;
use lineside_certs::{ApiKeyId, Clock, ListedClient, PeerIdentity, Trust, UnknownPolicy, roles};
use lineside_jobs::Owner;
use lineside_wire::{ApiKey, ClientPolicy, Fault, FaultCode, Role, method, time::unix_seconds};
use tokio::sync::watch;

use super::{
    egress::Egress,
    limit::{Batch, ClientKey, Limiter, NameHasher, address_key, machine_key},
    quota::Quotas,
    rejections::{Reason, RejectionCounters},
};
use crate::{
    config::{LiveConfig, ModelControl},
    errors::{Rejection, shown_name},
};
pub use account::{Account, Terms};
use credential::Credential;
pub use delegation::Delegation;
use keyless::Sender;
pub(crate) use login::Logins;
pub use login::{LOGIN_LIFETIME, Session};
pub use login_call::{LoginParams, LoginResult};
use parking_lot::Mutex;
pub use permission::Permission;
use permission::UI_ACTIONS;
pub(crate) use ring::KeyRing;
pub use scope::redact_members;
pub use sessions::{CODE_LIFETIME, SESSION_LIFETIME};

/// The error code for a missing or invalid key.
const UNAUTHENTICATED: &str = "UNAUTHENTICATED";

/// The message is the same for all causes, so that guessing reveals nothing.
const INVALID_KEY: &str = "the API key is not valid here: it is not known, was revoked, or has expired; on the CA \
                           host, `lineside keys list` shows the keys, and `lineside keys create --name NAME` makes one";

const MALFORMED_KEY: &str = "the API key is in a wrong form or place: send one key, as `X-Api-Key: KEY` or as \
                             `Authorization: Bearer KEY`, without quotes or a byte order mark";

/// The sender of a request.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The caller's address. Behind a trusted proxy, the address that the proxy forwards.
    pub address: IpAddr,
    pub who: Who,
    /// The policy of a key, or of a certificate that has one.
    pub account: Option<Arc<Account>>,
    /// The key under which the rate limits charge the caller.
    pub charged: ClientKey,
    /// Set while the caller sends a batch, whose calls the rate limits admit as one request.
    pub(crate) batch: Option<Batch>,
    /// Whether the caller uses QUIC. `model_control` is a setting for HTTP and gRPC.
    pub(crate) is_peer: bool,
    /// The request's own restrictions on leaving the cluster.
    egress: Egress,
}

/// How a caller is authenticated.
#[derive(Clone, Debug)]
pub enum Who {
    /// No verified credentials. The owner tells such clients apart.
    Anonymous(Owner),
    /// A valid API key of the cluster.
    Key(Arc<ApiKey>),
    /// A certificate of the cluster.
    Certificate(Arc<PeerIdentity>),
    /// This process on behalf of a job's owner, or another gateway on behalf of its client.
    Internal { owner: Owner, is_operator: bool },
}

/// The remote end of a connection.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The socket's peer address.
    pub address: IpAddr,
    /// The TLS client certificate.
    pub certificate: Option<Arc<PeerIdentity>>,
}

/// Formats the caller for logs.
impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.who {
            Who::Key(key) => write!(f, "API key {} ({}) at {}", key.name, ApiKeyId(*key.id), self.address),
            Who::Certificate(peer) => write!(f, "{} {} ({})", peer.role, peer.name, peer.node),
            Who::Anonymous(_) | Who::Internal { .. } => write!(f, "anonymous client at {}", self.address),
        }
    }
}

/// Authenticates callers and decides what they may do.
pub struct Auth {
    config: LiveConfig,
    /// The clock for key expiry. It is never earlier than the build time.
    clock: Clock,
    pub keys: Arc<ArcSwap<KeyRing>>,
    pub quotas: Quotas,
    /// The number of key lists that have been set; 0 before the first.
    pub keys_changed: watch::Sender<u64>,
    /// Serialises key updates, since each carries over the rate limit state of the previous one.
    updating: Mutex<()>,
    /// The web UI's keys, which are valid only in this process.
    login: Logins,
    /// Limits attempts with invalid keys.
    failed_keys: Limiter,
    names: NameHasher,
    rejections: Arc<RejectionCounters>,
    /// Once set, every request is rejected with this reason.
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
            quotas: Quotas::default(),
            keys_changed: watch::Sender::new(0),
            updating: Mutex::default(),
            login: Logins::default(),
            failed_keys: Limiter::for_failed_keys(),
            names,
            rejections,
            shut: OnceLock::new(),
        }
    }

    /// Replaces the keys and policies by those of a trust list, immediately and for open connections too. A client with
    /// its own rate limit keeps its usage while that limit is unchanged.
    ///
    /// Call this at startup and whenever the trust list changes. No key is valid before the first call. If each list is
    /// applied promptly, a revocation or an update reaches every gateway within five seconds.
    pub fn set_trust(&self, trust: &Trust) {
        self.set_clients(trust.clients());
    }

    /// Replaces the clients by keys that come from no trust list.
    pub fn set_keys(&self, keys: Vec<ApiKey>) {
        self.set_clients(keys.into_iter().map(ListedClient::from));
    }

    /// Replaces the clients.
    pub fn set_clients(&self, clients: impl IntoIterator<Item = ListedClient>) {
        let _guard = self.updating.lock();
        let next = KeyRing::new(clients, &self.keys.load(), &self.quotas);
        self.keys.store(Arc::new(next));
        self.keys_changed.send_modify(|changes| *changes += 1);
    }

    /// Rejects every further request with this reason, over HTTP and QUIC, until the process exits.
    ///
    /// This is for a member that the cluster has removed, whose responses are no longer authoritative. Health checks
    /// and metrics are still served.
    pub fn shut(&self, why: &'static str) {
        let _already_set = self.shut.set(why);
    }

    pub fn is_open(&self) -> Result<(), Fault> {
        self.shut.get().map_or(Ok(()), |why| Err(Fault::new(FaultCode::Draining, *why)))
    }

    /// Evicts the buckets of keys and addresses whose quota is full again.
    pub(crate) fn forget_idle(&self) {
        self.keys.load().forget_idle();
        self.failed_keys.forget_idle();
    }

    /// Authenticates the sender of a request.
    ///
    /// # Errors
    /// 401 if a required key is missing, or a key is invalid. 403 for an unknown host without a key. 429 if the address
    /// has presented too many invalid keys.
    pub fn caller(&self, origin: &Origin, headers: &HeaderMap) -> Result<Caller, Rejection> {
        let config = self.config.get();
        let sender = Sender::of(origin.address, headers, &config);
        let address = sender.address();
        let (key, name) = match Credential::of(headers) {
            Credential::Key(text) => {
                let key = self.keys.load().find(text, unix_seconds(self.clock.now()));
                let key = key.or_else(|| self.find_login(text, origin, headers).map(with_account));
                (Some(key.ok_or_else(|| self.reject_key(address, INVALID_KEY))?), None)
            }
            Credential::Malformed => return Err(self.reject_key(address, MALFORMED_KEY)),
            Credential::Name(name) => (None, Some(name)),
            Credential::None => (None, None),
        };
        let (charged, who, account) = match (&origin.certificate, key) {
            (Some(peer), _) => {
                (ClientKey::Peer(peer.node), Who::Certificate(Arc::clone(peer)), self.account_of(peer)?)
            }
            (None, Some((key, account))) => (ClientKey::Key(*key.id), Who::Key(key), Some(account)),
            (None, None) => {
                sender.admit(headers, &config).inspect_err(|_| self.rejections.caller(Reason::NoKey))?;
                let address = machine_key(address);
                let named = |name| ClientKey::Name { name: self.names.hash_at(name, address), address };
                (
                    name.map_or(ClientKey::Address(address), named),
                    Who::Anonymous(sender.owner(name, headers)),
                    None,
                )
            }
        };
        Ok(Caller {
            address,
            who,
            account,
            charged,
            batch: None,
            is_peer: false,
            egress: Egress::of(headers),
        })
    }

    /// Passes on a caller, unless it has no credential but a key in its query, where none is read.
    ///
    /// # Errors
    /// Those of an invalid key.
    pub fn check_query(&self, caller: Caller, query: Option<&str>) -> Result<Caller, Rejection> {
        match (&caller.who, query.map(str::as_bytes).and_then(credential::find_key)) {
            (Who::Anonymous(_), Some(_)) => Err(self.reject_key(caller.address, MALFORMED_KEY)),
            _ => Ok(caller),
        }
    }

    /// Returns an anonymous caller for a public endpoint, without checking any key.
    pub fn anybody(&self, origin: &Origin, headers: &HeaderMap) -> Caller {
        let sender = Sender::of(origin.address, headers, &self.config.get());
        let address = sender.address();
        Caller {
            address,
            who: Who::Anonymous(sender.owner(None, headers)),
            account: None,
            charged: ClientKey::Address(machine_key(address)),
            batch: None,
            is_peer: false,
            egress: Egress::of(headers),
        }
    }

    /// Returns the caller of a QUIC connection.
    ///
    /// # Errors
    /// Its policy has not reached this gateway.
    pub fn peer(&self, peer: &Arc<PeerIdentity>, address: IpAddr) -> Result<Caller, Fault> {
        Ok(Caller {
            address,
            who: Who::Certificate(Arc::clone(peer)),
            account: self.account_of(peer)?,
            charged: ClientKey::Peer(peer.node),
            batch: None,
            is_peer: true,
            egress: Egress::default(),
        })
    }

    /// Returns the caller on whose behalf a job runs; `None` if its key, or its certificate's policy, is no longer valid.
    pub fn job_owner(&self, owner: Owner) -> Option<Caller> {
        let internal = Caller::internal(owner, false);
        match owner {
            Owner::Key(id) => {
                let (key, account) = self.key_with_account(id)?;
                Some(Caller { who: Who::Key(key), account: Some(account), ..internal })
            }
            Owner::Certificate(node) => {
                let account = self.keys.load().of_holder(node);
                (account.is_some() || !node.has_policy_mark()).then_some(Caller { account, ..internal })
            }
            Owner::Loopback | Owner::Keyless(_) => Some(internal),
        }
    }

    fn account_of(&self, peer: &PeerIdentity) -> Result<Option<Arc<Account>>, Fault> {
        match (peer.role == Role::Client).then(|| self.keys.load().of_holder(peer.node)).flatten() {
            None if peer.is_issued_with_policy() => Err(UnknownPolicy.into()),
            account => Ok(account),
        }
    }

    /// Returns a call's affinity key: `own`, or else the client's identity under rendezvous balancing.
    ///
    /// That identity is the same at every gateway: the id of a key or certificate, or an address.
    pub fn affinity(&self, caller: &Caller, own: Option<String>) -> Option<String> {
        if own.is_some() || self.config.get().balancing != Policy::Rendezvous {
            return own;
        }
        Some(match &caller.who {
            Who::Key(key) => format!("{:016x}", u64::from_be_bytes(*key.id)),
            Who::Certificate(peer) => peer.node.to_string(),
            Who::Anonymous(_) | Who::Internal { .. } => caller.address.to_string(),
        })
    }

    /// Checks that the caller has `permission` for `model`.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, naming what the caller lacks, or `DRAINING` after [`Self::shut`].
    pub fn may(&self, caller: &Caller, permission: Permission, model: Option<&str>) -> Result<(), Fault> {
        self.is_open()?;
        let allowed = self.check_permission(caller, permission, model);
        if allowed.is_err() {
            self.rejections.caller(Reason::NotAllowed);
            let from = caller.address;
            let asked = permission.name();
            tracing::debug!(%from, asked, "permission denied");
        }
        allowed
    }

    /// Returns whether the caller has `permission`, for filtering what it is shown. Counts no rejection.
    pub fn allows(&self, caller: &Caller, permission: Permission, model: Option<&str>) -> bool {
        self.check_permission(caller, permission, model).is_ok()
    }

    /// Whether the caller may see the clients and error messages of other requests.
    pub fn sees_clients(&self, caller: &Caller) -> bool {
        // A command on a member's machine has that member's identity, and can read its access log anyway.
        let is_member =
            matches!(&caller.who, Who::Certificate(peer) if caller.is_peer && peer.role.is_member());
        is_member || self.allows(caller, Permission::Pictures, None)
    }

    /// Returns the caller's privileged methods: those that change state or reveal other callers' data.
    pub fn changes_of(&self, caller: &Caller) -> Vec<&'static str> {
        let allowed = UI_ACTIONS.into_iter().filter(|permission| self.allows(caller, *permission, None));
        allowed.flat_map(Permission::methods).copied().collect()
    }

    /// Returns the names of all methods that the caller may call.
    pub fn rights_of(&self, caller: &Caller) -> Vec<&'static str> {
        let allowed = Permission::ALL.into_iter().filter(|permission| self.allows(caller, *permission, None));
        allowed.flat_map(Permission::methods).copied().collect()
    }

    /// Whether the caller's credential still stands for what it did. A WebSocket or a stream can outlive its key, or be
    /// older than the policy of its certificate.
    pub(crate) fn is_valid(&self, caller: &Caller) -> bool {
        match &caller.who {
            Who::Key(key) => self.keys.load().has(key, unix_seconds(self.clock.now())) || self.is_login(key),
            Who::Certificate(peer) if peer.role == Role::Client && caller.account.is_none() => {
                self.keys.load().of_holder(peer.node).is_none()
            }
            Who::Anonymous(_) | Who::Certificate(_) | Who::Internal { .. } => true,
        }
    }

    /// The key with this id, if it is valid now.
    pub fn key_of(&self, id: [u8; 8]) -> Option<Arc<ApiKey>> {
        self.key_with_account(id).map(|(key, _)| key)
    }

    fn key_with_account(&self, id: [u8; 8]) -> Option<(Arc<ApiKey>, Arc<Account>)> {
        let now = unix_seconds(self.clock.now());
        self.keys.load().get(id, now).or_else(|| self.login.get(id, now).map(with_account))
    }

    fn check_permission(
        &self,
        caller: &Caller,
        permission: Permission,
        model: Option<&str>,
    ) -> Result<(), Fault> {
        let control = self.config.get().model_control;
        if permission.changes() && control == ModelControl::Off && !caller.is_peer {
            return denied(format!(
                "{} is disabled on this gateway (gateway.model_control = \"off\"): use `lineside models`",
                permission.name()
            ));
        }
        match &caller.who {
            Who::Anonymous(_) | Who::Internal { .. } if permission.is_operator_only() => denied(format!(
                "{0} needs an API key that names it; on the CA host: lineside keys create --name NAME \
                 --method {0}",
                permission.name()
            )),
            Who::Anonymous(_) if permission.changes() && control != ModelControl::Open => denied(format!(
                "{0} needs an API key that allows it; on the CA host: lineside keys create --name NAME \
                 --method {0}",
                permission.name()
            )),
            Who::Internal { .. } if permission.changes() => {
                denied(format!("jobs are not allowed to call {}", permission.name()))
            }
            Who::Anonymous(_) | Who::Internal { .. } => Ok(()),
            Who::Key(_) if !self.is_valid(caller) => denied(
                "the API key was revoked or has expired since this connection was opened; open another one with a key that \
                 is valid"
                    .to_owned(),
            ),
            // Jobs and logs are not listed by model, and a station can be given any, so the scope could not be applied.
            Who::Key(_) if matches!(permission, Permission::AllJobs | Permission::Stations | Permission::Logs) && caller.is_scoped() => {
                denied(format!("{} is not allowed for a key that is limited to some models", permission.name()))
            }
            Who::Key(_) => Ok(()),
            Who::Certificate(_) if !self.is_valid(caller) => {
                denied("the certificate got a policy after this connection was opened; open another one".to_owned())
            }
            Who::Certificate(_) if control == ModelControl::Open && !permission.is_operator_only() => Ok(()),
            Who::Certificate(peer) => check_role(peer.role, permission),
        }?;
        let Some(account) = &caller.account else { return Ok(()) };
        // A QUIC client finds the gateways in the member list.
        if caller.is_peer && permission == Permission::Cluster {
            return Ok(());
        }
        let key = matches!(caller.who, Who::Key(_)).then_some(ApiKeyId(account.id));
        check_policy(&account.terms().policy, (&account.name, key), permission, model)
    }

    /// Counts an invalid key, and returns its rejection.
    ///
    /// A valid key is accepted even from a throttled address, so machines behind one router cannot lock each other out.
    fn reject_key(&self, address: IpAddr, text: &'static str) -> Rejection {
        let rejection = || Rejection::new(StatusCode::UNAUTHORIZED, UNAUTHENTICATED, text);
        self.count_invalid_key(address).err().unwrap_or_else(rejection)
    }

    /// Counts an invalid key or login code, and fails once the address has presented too many.
    fn count_invalid_key(&self, address: IpAddr) -> Result<(), Rejection> {
        self.rejections.caller(Reason::KeyNotValid);
        let charged = self.failed_keys.charge(ClientKey::Address(address_key(address)), 1);
        charged.map(drop).map_err(|limited| {
            self.rejections.limited(limited.limit);
            limited.with_jitter(rand::random()).into()
        })
    }
}

fn with_account(login: Arc<ApiKey>) -> (Arc<ApiKey>, Arc<Account>) {
    let account = Account::of_login(&login);
    (login, account)
}

/// Checks the methods and models of a key, or of a certificate if there is no `key`. A listing names no model, and is
/// filtered by the scope instead.
///
/// # Errors
/// `PERMISSION_DENIED`, naming what the client lacks.
pub fn check_policy(
    policy: &ClientPolicy,
    (name, key): (&str, Option<ApiKeyId>),
    permission: Permission,
    model: Option<&str>,
) -> Result<(), Fault> {
    let (lack, flag) = if !permission.methods().iter().any(|method| policy.methods.allows(method)) {
        (
            format!("call {}: it may call {}", permission.name(), policy.methods.patterns.join(", ")),
            "--method",
        )
    } else if let Some(model) = model.filter(|model| !policy.may_use(model)) {
        (format!("use the model {:?}: it may use {}", shown_name(model), policy.models.join(", ")), "--model")
    } else {
        return Ok(());
    };
    let (client, command) = match key {
        Some(id) => (format!("the API key {name:?} ({id})"), "keys"),
        None => (format!("the certificate {name:?}"), "certs"),
    };
    denied(format!(
        "{client} may not {lack}; {flag} of `lineside {command} update` on the CA host changes that"
    ))
}

fn check_role(role: Role, permission: Permission) -> Result<(), Fault> {
    let may = match permission {
        // These are not calls between members, so the role table lacks them, or a node accepts them only from itself.
        Permission::Logging
        | Permission::Cordon
        | Permission::Drain
        | Permission::Invite
        | Permission::Pictures
        | Permission::Logs
        | Permission::Keys => role == Role::Admin,
        // A member has records and jobs on its disk.
        Permission::Records | Permission::Correct | Permission::AllJobs => role != Role::Client,
        // Existing certificates may predate this permission.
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

#[cfg(test)]
mod tests;
