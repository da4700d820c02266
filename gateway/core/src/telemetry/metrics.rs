//! The gateway's Prometheus metrics.
//!
//! Every label has a bounded set of values: routes, statuses and results are closed sets, nodes are members, keys are
//! those of the key ring, and a model becomes a label only once the cluster is known to have it. Counting takes only a
//! read lock, to look up the model.

mod attempts;
mod cluster;
mod diagnostics;
mod disks;
mod http;
mod inferences;
mod keys;
mod links;
mod machines;
mod membership;
mod plain;
mod process;
mod requests;
mod trust;

use std::{
    sync::{Arc, atomic::AtomicI64},
    time::Duration,
};

use lineside_balancer::{Panic, TryCounts};
use lineside_diagnosis::ClusterDiagnostic;
use lineside_wire::{MembersResult, ModelInfo, ModelName, ModelState, ModelVersion};
use prometheus_client::{
    encoding::text,
    metrics::{
        counter::{ConstCounter, Counter},
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};

pub use lineside_records::quality;

pub use inferences::{Outcome, Pending, STEPS, Totals, longest};
pub use links::{register_bodies, register_links};
pub use machines::Machines;
pub use plain::{CONTENT_TYPE as PLAIN, plain, wants_plain};
pub use requests::RequestCounts;

use crate::{
    admission::{capacity::CapacityGauges, rejections},
    cluster::{GatewayLoad, MembershipReport, TrustReport},
    telemetry::recent::RequestOutcome,
};

/// The media type of [`Metrics::text`].
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The status that is counted when a client disconnected before its response. Never sent.
pub const CLIENT_GONE: u16 = 499;

/// The counters of one gateway, over all its shards.
pub struct Metrics {
    started_at: std::time::SystemTime,
    registry: Registry,
    http: Arc<http::Requests>,
    inferences: Arc<inferences::Inferences>,
    requests: Arc<requests::ModelRequests>,
    pub(crate) keys: keys::KeyRequests,
    /// Verdicts and scores, and the warnings about them.
    pub quality: quality::Quality,
    pub capacity: CapacityGauges,
    disks: disks::DiskGauges,
    attempts: Counter,
    failovers: Counter,
    pub(crate) rejections: Arc<rejections::RejectionCounters>,
    pub handshakes_failed: Counter,
    sockets: Gauge<i64, AtomicI64>,
    pub socket_messages: Counter,
    pub(crate) spans_dropped: Counter,
}

/// Counts one WebSocket until it is dropped.
pub struct CountedSocket<'a>(&'a Metrics);

impl Drop for CountedSocket<'_> {
    fn drop(&mut self) {
        self.0.sockets.dec();
    }
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::default();
        let http = Arc::<http::Requests>::default();
        let inferences = Arc::<inferences::Inferences>::default();
        let requests = Arc::<requests::ModelRequests>::default();
        let capacity = CapacityGauges::default();
        let rejections = Arc::<rejections::RejectionCounters>::default();
        let attempts = Counter::default();
        let failovers = Counter::default();
        let handshakes_failed = Counter::default();
        let r = &mut registry;
        r.register_collector(Box::new(Arc::clone(&http)));
        r.register_collector(Box::new(Arc::clone(&inferences)));
        r.register_collector(Box::new(Arc::clone(&requests)));
        let quality = quality::Quality::default();
        r.register_collector(Box::new(quality.clone()));
        r.register("lineside_http_in_flight", "Requests in progress", capacity.in_flight.clone());
        r.register("lineside_http_connections", "Open connections", capacity.connections.clone());
        r.register("lineside_infer_attempts", "Inference attempts", attempts.clone());
        let help = "Inference attempts after the first";
        r.register("lineside_failovers", help, failovers.clone());
        r.register_collector(Box::new(Arc::clone(&rejections)));
        let help = "Failed TLS handshakes with clients";
        r.register("lineside_tls_handshakes_failed", help, handshakes_failed.clone());
        let sockets = Gauge::default();
        let socket_messages = Counter::default();
        r.register("lineside_websockets", "Open WebSockets", sockets.clone());
        let help = "WebSocket messages received";
        r.register("lineside_websocket_messages", help, socket_messages.clone());
        let spans_dropped = Counter::default();
        let help = "Spans that did not reach the collector";
        r.register("lineside_trace_spans_dropped", help, spans_dropped.clone());
        let disks = disks::DiskGauges::default();
        disks.register(r);
        Self {
            started_at: lineside_wire::wall_clock(),
            registry,
            disks,
            http,
            inferences,
            requests,
            keys: keys::KeyRequests::default(),
            quality,
            capacity,
            attempts,
            failovers,
            rejections,
            handshakes_failed,
            sockets,
            socket_messages,
            spans_dropped,
        }
    }
}

impl Metrics {
    /// Counts a WebSocket while it is open.
    pub fn socket(&self) -> CountedSocket<'_> {
        self.sockets.inc();
        CountedSocket(self)
    }

    /// Sets the space of the file system that has one of the member's directories.
    pub fn set_disk(&self, directory: &'static str, space: lineside_disk::Space) {
        self.disks.set(directory, space);
    }

    /// Counts a completed request. `route` is one of [`LABELS`](crate::endpoints::LABELS).
    pub fn count_http(&self, route: &'static str, code: u16, took: Duration) {
        self.http.count(route, code, took);
    }

    /// Counts an inference as pending until the returned guard is dropped.
    pub fn pending(&self, model: &ModelName) -> Pending {
        self.inferences.begin(model)
    }

    /// Counts a finished inference. `model` is `None` unless the cluster is known to have the requested model.
    pub fn inferred(&self, model: Option<&ModelName>, outcome: Outcome<'_>) {
        self.inferences.count(model, outcome);
        let attempts = u64::from(outcome.attempts());
        self.attempts.inc_by(attempts);
        self.failovers.inc_by(attempts.saturating_sub(1));
    }

    /// Counts the response to a request for a model, under the name that the client sent. `exists` returns whether the
    /// cluster has that model.
    pub fn responded(&self, model: &str, route: &'static str, status: u16, exists: impl FnOnce() -> bool) {
        self.requests.count(model, route, status, exists);
    }

    /// Like [`Self::responded`], but also counts a rejection for [`Self::model_rejections`].
    #[inline]
    pub fn count_response(
        &self,
        model: &str,
        route: &'static str,
        outcome: &RequestOutcome<'_>,
        exists: impl FnOnce() -> bool,
    ) {
        self.responded(model, route, outcome.status, exists);
        if outcome.status >= 400 {
            self.requests.count_unsuccessful(model, route, outcome.result());
        }
    }

    /// Returns each model's numbers of rate-limited requests, and of all other rejected ones, since the start.
    pub fn model_rejections(&self) -> Vec<(String, (u64, u64))> {
        self.requests.rejections()
    }

    /// Returns this gateway's load, for the web UI of any gateway. The counters know nothing of the last minute.
    pub fn load(&self) -> GatewayLoad {
        let (limited, rejected) = self.keys.unsuccessful.rejections();
        GatewayLoad {
            limited,
            rejected,
            limited_now: 0,
            rejected_now: 0,
            traffic: Vec::new(),
            inferences: self.attempts.get().saturating_sub(self.failovers.get()),
            in_flight: self.capacity.in_flight.get(),
        }
    }

    /// Returns the requests of each model by route.
    pub fn request_counts(&self) -> Vec<(ModelName, Vec<RequestCounts>)> {
        self.requests.counts()
    }

    /// Counts a model's verdict on a part.
    pub fn judged(&self, model: &ModelName, version: ModelVersion, verdict: &str) {
        self.inferences.judge(model, version, verdict);
    }

    /// Returns each model's totals since the start.
    pub fn totals(&self) -> Vec<(ModelName, Totals)> {
        self.inferences.totals()
    }

    /// Returns each model's `BUSY` inferences since the start, which are both rejections and part of [`Totals::failed`].
    pub fn busy_inferences(&self) -> Vec<(ModelName, u64)> {
        self.inferences.busy()
    }

    /// Encodes all metrics as text, with the cluster's current state.
    ///
    /// `web` is the time until the HTTPS certificate expires: `None` without HTTPS, and zero before the first
    /// certificate. `scrape` is this scrape's registry, and already holds the metrics of other services.
    pub fn text(
        &self,
        (members, diagnostics): (MembersResult, Vec<ClusterDiagnostic>),
        models: &[ModelInfo],
        (tries, panic): (Option<TryCounts>, Option<Panic>),
        (membership, trust): (Option<MembershipReport>, Option<TrustReport>),
        web: Option<Duration>,
        mut scrape: Registry,
    ) -> String {
        if let Some(left) = web {
            let help = "Time until the HTTPS certificate expires, or 0 without one";
            let left = i64::try_from(left.as_secs()).unwrap_or(i64::MAX);
            scrape.register("lineside_web_certificate_expiry_seconds", help, ConstGauge::new(left));
        }
        if let Some(tries) = tries {
            scrape.register_collector(Box::new(attempts::Snapshot(tries)));
        }
        if let Some(Panic { is_on, leases }) = panic {
            let help =
                "1 in panic mode: so many nodes are ejected that they were called in the last ten seconds";
            scrape.register("lineside_panic_mode", help, ConstGauge::new(i64::from(is_on)));
            let help = "Calls to ejected nodes in panic mode";
            scrape.register("lineside_panic_calls", help, ConstCounter::new(leases));
        }
        if let Some(membership) = membership {
            scrape.register_collector(Box::new(membership::Snapshot(membership)));
        }
        if let Some(trust) = trust {
            scrape.register_collector(Box::new(trust::Snapshot(trust)));
        }
        let models_ready = models.iter().filter(|model| model.state == ModelState::Ready).count();
        scrape.register_collector(Box::new(diagnostics::Snapshot { diagnostics, models_ready }));
        scrape.register_collector(Box::new(cluster::Snapshot::new(members, models_ready)));
        process::register(&mut scrape, self.started_at);
        let mut out = String::new();
        let written = text::encode_registry(&mut out, &self.registry)
            .and_then(|()| text::encode_registry(&mut out, &scrape))
            .and_then(|()| text::encode_eof(&mut out));
        written.expect("a string takes any text");
        out
    }
}

/// Sanitises text from a model's settings or from another member for use as a label value. The encoder escapes nothing.
pub(crate) fn label_value(text: &str) -> String {
    /// Longest label value, in characters.
    const CHARS_MAX: usize = 64;
    let plain = |c: char| if c.is_control() || matches!(c, '"' | '\\') { '_' } else { c };
    text.chars().take(CHARS_MAX).map(plain).collect()
}

#[cfg(test)]
mod tests {
    use lineside_wire::{ClusterId, FaultCode, LoadReport, NodeId, RunReport};

    use super::*;
    use crate::admission::{
        limit::{Limit, Overload},
        rejections::Reason,
    };

    fn report() -> RunReport {
        let node = NodeId::from_bytes([1; 16]);
        let load = LoadReport { running: 0, queued: 0, slots: 1, limit: 0, call_us: 0 };
        RunReport { node, load, queue_us: 250, model_load_us: 0, run_us: 1_500, attempts: 3, batch: 8 }
    }

    fn text(metrics: &Metrics) -> String {
        let members = MembersResult {
            cluster: ClusterId::from_bytes([1; 16]),
            answered_by: NodeId::from_bytes([2; 16]),
            members: Vec::new(),
        };
        let trust = TrustReport {
            certificate_left: Duration::from_secs(90),
            renewals: 2,
            renewals_failed: 1,
            trust_number: 7,
        };
        let tries = TryCounts { tries: [9, 1, 2, 3, 4, 7, 5], refused: 6, ..TryCounts::default() };
        let membership = MembershipReport {
            turn_age: Duration::from_millis(1_500),
            suspicion_multiplier: 3,
            disagreements: vec![("down_and_answers", 2), ("alive_and_fails", 0)],
            rejected: vec![("foreign_cluster_record", 7)],
        };
        metrics.text(
            (members, vec![ClusterDiagnostic::problem("unserved", "no node serves it".to_owned())]),
            &[],
            (Some(tries), Some(Panic { is_on: true, leases: 4 })),
            (Some(membership), Some(trust)),
            Some(Duration::from_secs(80)),
            Registry::default(),
        )
    }

    #[test]
    fn what_was_counted_can_be_read() {
        let metrics = Metrics::default();
        let add: ModelName = "add".parse().expect("a name");
        metrics.count_http("infer", 200, Duration::from_micros(700));
        metrics.count_http("infer", 200, Duration::from_secs(100));
        metrics.count_http("infer", 299, Duration::ZERO);
        metrics.inferred(Some(&add), Outcome::Answered(&report(), Duration::from_millis(2)));
        metrics.judged(&add, ModelVersion(2), "N\"OK");
        metrics.responded("add", "predict", 400, || true);
        let _waits = metrics.pending(&add);
        drop(metrics.pending(&add));
        let _unheard_of = metrics.pending(&"subtract".parse().expect("a name"));
        metrics.rejections.limited(Limit::Model);
        metrics.rejections.caller(Reason::NoKey);
        metrics.rejections.overload(Overload::Share(9));
        metrics.inferred(None, Outcome::Failed(FaultCode::ModelNotFound, 0));
        let text = text(&metrics);
        for line in [
            "lineside_http_requests_total{route=\"infer\",code=\"200\"} 2",
            "lineside_http_requests_total{route=\"infer\",code=\"other\"} 1",
            "lineside_http_request_duration_seconds_bucket{le=\"0.001\",route=\"infer\"} 2",
            "lineside_http_request_duration_seconds_bucket{le=\"+Inf\",route=\"infer\"} 3",
            "lineside_infer_requests_total{model=\"add\",result=\"ok\"} 1",
            "lineside_infer_requests_total{model=\"add\",result=\"LOST\"} 0",
            "lineside_infer_requests_total{model=\"unknown\",result=\"MODEL_NOT_FOUND\"} 1",
            "lineside_infer_duration_seconds_bucket{le=\"0.001536\",model=\"add\"} 0",
            "lineside_infer_duration_seconds_bucket{le=\"0.002048\",model=\"add\"} 1",
            "lineside_infer_duration_seconds_bucket{le=\"+Inf\",model=\"add\"} 1",
            "lineside_infer_duration_seconds_sum{model=\"add\"} 0.002",
            "lineside_infer_pending{model=\"add\"} 1",
            "lineside_infer_seconds_total{model=\"add\"} 0.002",
            "lineside_infer_queue_seconds_total{model=\"add\"} 0.00025",
            "lineside_infer_run_seconds_total{model=\"add\"} 0.0015",
            "lineside_infer_batch_rows_total{model=\"add\"} 8",
            "lineside_verdicts_total{model=\"add\",version=\"2\",verdict=\"N_OK\"} 1",
            "lineside_model_requests_total{model=\"add\",route=\"predict\",result=\"rejected\"} 1",
            "lineside_degraded 1",
            "lineside_models_expected 1",
            "lineside_diagnostics{severity=\"problem\",about=\"unserved\",model=\"\"} 1",
            "lineside_infer_attempts_total 3",
            "lineside_failovers_total 2",
            "lineside_members{state=\"suspect\"} 0",
            "lineside_ca_hosts 0",
            "lineside_tries_total{why=\"first\"} 9",
            "lineside_tries_total{why=\"hedge\"} 4",
            "lineside_tries_refused_total 6",
            "lineside_panic_mode 1",
            "lineside_panic_calls_total 4",
            "lineside_certificate_expiry_seconds 90",
            "lineside_certificate_renewals_total{result=\"ok\"} 2",
            "lineside_certificate_renewals_total{result=\"failed\"} 1",
            "lineside_trust_list_number 7",
            "lineside_gossip_turn_age_seconds 1.5",
            "lineside_gossip_suspicion_multiplier 3",
            "lineside_membership_disagreements_total{kind=\"down_and_answers\"} 2",
            "lineside_discovery_rejected_total{reason=\"foreign_cluster_record\"} 7",
            "lineside_web_certificate_expiry_seconds 80",
            "lineside_rate_limited_total{limit=\"model\"} 1",
            "lineside_rate_limited_total{limit=\"client\"} 0",
            "lineside_callers_refused_total{reason=\"no_key\"} 1",
            "lineside_busy_total{reason=\"full\"} 0",
            "lineside_busy_total{reason=\"share\"} 1",
            "lineside_tls_handshakes_failed_total 0",
        ] {
            assert!(text.lines().any(|there| there == line), "no {line} in\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn verdicts_of_the_oldest_versions_make_room_for_new_ones() {
        let metrics = Metrics::default();
        let add: ModelName = "add".parse().expect("a name");
        metrics.inferred(Some(&add), Outcome::Answered(&report(), Duration::ZERO));
        (1..=100).for_each(|version| metrics.judged(&add, ModelVersion(version), "OK"));
        let text = text(&metrics);
        assert_eq!(text.matches("lineside_verdicts_total{").count(), inferences::VERDICT_SERIES_MAX);
        assert!(text.contains("version=\"100\""));
    }

    #[test]
    fn a_flood_of_models_does_not_become_a_flood_of_labels() {
        let metrics = Metrics::default();
        for i in 0..2 * inferences::MODELS_MAX {
            let model = format!("m{i}").parse().expect("a name");
            drop(metrics.pending(&model));
            metrics.inferred(Some(&model), Outcome::Failed(FaultCode::Busy, 1));
        }
        let lines = text(&metrics)
            .lines()
            .filter(|line| line.starts_with("lineside_infer_requests_total") && !line.ends_with(" 0"))
            .count();
        assert_eq!(lines, inferences::MODELS_MAX + 1);
    }
}
