//! Released types that cannot grow, as views of their successors.

use std::{net::SocketAddr, sync::Arc};

use governor::clock::Clock;
use lineside_certs::AccessRole;
use lineside_wire::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    admission::{
        auth::{Auth, LoginResponse},
        limit::{Allowances, ClientKey, Cost, Limiter, Limits, RateLimited},
    },
    config::Tls,
    flight::{Flight, source::Source},
    gateway::shared::Shared,
    telemetry::{
        recent::{Recent, RequestOutcome, RequestRecord},
        trace::RequestSpan,
    },
};

/// The fields of [`LoginRequest`](crate::admission::auth::LoginRequest) in 0.5.0.
#[derive(Serialize, Deserialize)]
pub struct LoginParams {
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase: Option<String>,
    #[serde(default)]
    pub is_engineer: bool,
}

/// The fields of [`LoginResponse`] in 0.5.0.
#[derive(Serialize, Deserialize)]
pub struct LoginCode {
    pub code: String,
    pub expires: u64,
    pub http: String,
    pub tls: Tls,
    #[serde(default)]
    pub lacks_passphrase: bool,
    #[serde(default)]
    pub is_engineer: bool,
}

/// For whom a code was made.
#[derive(Debug, PartialEq, Eq)]
pub struct Operator {
    /// For the log and for corrections.
    pub name: String,
    /// `lineside login` was given the passphrase of the CA key.
    pub has_passphrase: bool,
    /// Whether the session may change stations, too.
    pub is_engineer: bool,
}

impl Auth {
    /// A view of [`Self::issue_login_code`].
    pub fn make_login_code(&self, operator: Operator, http: SocketAddr) -> LoginCode {
        let Operator { name, has_passphrase, is_engineer } = operator;
        let role = if is_engineer { AccessRole::Engineer } else { AccessRole::Operator };
        let LoginResponse { code, expires, http, tls, lacks_passphrase, .. } =
            self.issue_login_code(name, role, has_passphrase, http);
        LoginCode { code, expires, http, tls, lacks_passphrase, is_engineer }
    }
}

/// The fields of [`RequestRecord`] in 0.5.0.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[schemars(rename = "RequestRecord")]
pub struct Record {
    pub number: u64,
    pub id: String,
    pub at: u64,
    pub route: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    #[serde(flatten)]
    pub source: Option<Arc<Source>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = ["ok", "nok", "unsure"]))]
    pub verdict: Option<&'static str>,
    pub attempts: u8,
    pub queue_us: u64,
    pub run_us: u64,
    pub total_us: u64,
    pub status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    pub kept: bool,
}

impl Record {
    /// A view of [`RequestRecord::new`].
    pub fn new(
        now_ms: u64,
        request: (String, &'static str, Instant),
        model: Option<String>,
        flight: Option<&Flight>,
        ended: &RequestOutcome<'_>,
    ) -> Self {
        RequestRecord::new(now_ms, request, model, flight, ended).into()
    }
}

impl From<RequestRecord> for Record {
    fn from(record: RequestRecord) -> Self {
        Self {
            number: record.number,
            id: record.id,
            at: record.at,
            route: record.route,
            model: record.model,
            node: record.node,
            source: record.source,
            verdict: record.verdict,
            attempts: record.attempts,
            queue_us: record.queue_us,
            run_us: record.run_us,
            total_us: record.total_us,
            status: record.status,
            code: record.code,
            message: record.message,
            kept: record.kept,
        }
    }
}

impl From<Record> for RequestRecord {
    fn from(record: Record) -> Self {
        Self {
            number: record.number,
            id: record.id,
            at: record.at,
            route: record.route,
            model: record.model,
            node: record.node,
            source: record.source,
            verdict: record.verdict,
            attempts: record.attempts,
            queue_us: record.queue_us,
            run_us: record.run_us,
            total_us: record.total_us,
            status: record.status,
            code: record.code,
            message: record.message,
            kept: record.kept,
        }
    }
}

impl Recent {
    /// A view of [`Self::push`].
    pub fn add(&self, record: Record) {
        self.push(record.into());
    }

    /// A view of [`Self::since`].
    pub fn show(&self, after: u64) -> (Vec<Record>, Vec<Record>) {
        let (good, failed) = self.since(after);
        [good, failed].map(|list| list.into_iter().map(Record::from).collect()).into()
    }
}

impl Shared {
    /// A view of [`Self::log_request`].
    pub fn note(&self, is_good: bool, span: Option<&RequestSpan>, record: impl FnOnce() -> Record) {
        self.log_request(is_good, span, || record().into());
    }
}

impl<C: Clock + Clone> Limits<C> {
    /// Charges a request that is not part of a batch, and records the remaining quotas in `allowances`.
    ///
    /// `key_limiter` replaces the default client limiter. `model_key` maps a model name to its key; its second
    /// argument tests whether a key already has a bucket.
    pub fn charge(
        &self,
        client: ClientKey,
        key_limiter: Option<&Limiter<C>>,
        cost: Cost<'_>,
        model_key: impl FnOnce(&str, &dyn Fn(ClientKey) -> bool) -> ClientKey,
        allowances: &mut Allowances,
    ) -> Result<(), RateLimited> {
        self.charge_in_batch(client, key_limiter, None, cost, model_key, allowances)
    }
}
