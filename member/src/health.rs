//! Health checks that observe trends over time. Their results are gossiped as diagnostics in this member's state.
//!
//! ```text
//! roster ──► survey ─┬─► versions ──────┐
//! request counters ──┴─► rejections ────┼─► diagnostics ─► gossip ─► Roster::diagnostics ─► status, web UI, metrics
//! job store, webhooks ─► waiting_jobs ──┤
//! folders, brokers ────► brokers ───────┤
//! clock, secret files ► machine ────────┤
//! file systems ────────► disks ─────────┤
//! sessions' time ──────► saturation ────┤
//! keys, certificates ──► expiry ────────┤
//! paths ───────────────► network ───────┤
//! upstreams and routes ► upstreams ─────┤
//! verdicts ────────────► quality ───────┘
//! ```
//!
//! This file is the driver; the modules are pure, except `disks`.

mod disks;
mod links;
mod machine;
mod network;
mod other_cluster;
mod quotas;
mod rejections;
mod saturation;
mod survey;
mod upstreams;
mod versions;
mod waiting_jobs;

use std::{sync::Arc, time::Duration};

use lineside_certs::{ApiKeyId, ApiKeyState, Authority, Credentials};
use lineside_diagnosis::{capacity, expiry, subject};
use lineside_discovery::Discovery;
use lineside_disk::{FileWorker, secret};
use lineside_gateway::{Services, Tls};
use lineside_member_control::{
    authority::ca_worker::CaHandle,
    cluster::{brokers, local_member::LocalMember, state::ClusterState},
};
use lineside_member_serving::{quality, rpc::service::MemberService};
use lineside_mesh::{AddressBook, PathKind};
use lineside_wire::{
    Diagnostic, MemberRow, ModelName, NodeId, Severity, Standing, problem, time::unix_seconds,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::config::{Config, Settings};
use links::SlowLinks;
use network::{Indirect, Unreachable};
use rejections::Rejections;
use saturation::Saturation;
use survey::Survey;
use versions::Differences;
use waiting_jobs::WaitingJobs;

/// Interval between model checks. Short, so that few responses fall into a sample that spans two versions.
const MODELS_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between job checks, each of which queries the job store.
const JOBS_INTERVAL: Duration = Duration::from_secs(2);

/// Interval between upstream checks. They send no requests, but each change of a message is gossiped.
const UPSTREAMS_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between machine checks, which read files.
const MACHINE_INTERVAL: Duration = Duration::from_secs(5);

/// Interval between the checks of free space, of busy sessions and of expiry times.
const CAPACITY_INTERVAL: Duration = Duration::from_secs(2);

/// How long a gateway may take to meet a CA host and get its first HTTPS certificate.
const FIRST_CERTIFICATE_WAIT: Duration = Duration::from_secs(60);

/// Runs the health checks, and publishes their diagnostics.
pub(crate) struct HealthMonitor {
    pub(crate) local: Arc<LocalMember>,
    pub(crate) discovery: Discovery,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) addresses: AddressBook,
    pub(crate) credentials: Credentials,
    pub(crate) ca: CaHandle,
    pub(crate) gateway: Option<Arc<Services>>,
    pub(crate) node: Option<lineside_node::Node>,
    pub(crate) service: Arc<MemberService>,
    pub(crate) settings: watch::Receiver<Arc<Config>>,
}

impl HealthMonitor {
    /// Keeps this member's diagnostics up to date, until it is aborted.
    pub(crate) async fn run(self) -> &'static str {
        // Separate loops, so that a hung disk under the job store does not stall the model checks.
        tokio::join!(
            self.check_members(),
            self.check_jobs(),
            self.check_upstreams(),
            self.check_quality(),
            self.check_machine(),
            self.check_disks(),
            self.check_saturation(),
            self.check_expiry(),
            self.check_other_clusters()
        );
        "the health monitor"
    }

    async fn check_members(&self) {
        let mut differences = Differences::default();
        let mut rejections = Rejections::default();
        let mut unreachable = Unreachable::default();
        let mut slow_links = SlowLinks::default();
        let mut roster = self.cluster_state.roster();
        let mut survey = Survey::of(roster.rows());
        loop {
            sleep(MODELS_INTERVAL).await;
            let latest = self.cluster_state.roster();
            if !Arc::ptr_eq(&latest, &roster) {
                survey = Survey::of(latest.rows());
                roster = latest;
            }
            let now = Instant::now();
            self.publish(subject::VERSIONS, differences.check(&survey, now));
            let indirect = Vec::from_iter(roster.rows().iter().filter_map(|row| self.indirect(row)));
            self.publish(
                subject::NETWORK,
                unreachable.check(roster.rows(), &indirect, self.gateway.is_some(), now),
            );
            let outdated = self.addresses.outdated(now).into_iter().map(|message| Diagnostic {
                severity: Severity::Problem,
                about: subject::SOFTWARE.to_owned(),
                model: None,
                message,
            });
            self.publish(subject::SOFTWARE, outdated.collect());
            self.publish(subject::LINKS, slow_links.check(roster.rows(), &self.cluster_state.links(), now));
            if let Some(gateway) = &self.gateway {
                self.publish(
                    subject::REQUESTS,
                    rejections.check(gateway.shared.request_counts(), &survey, now),
                );
                let mut hung = gateway.shared.timeouts.hung(now);
                hung.retain(|model| survey.0.contains_key(model));
                let failing =
                    self.cluster_state.failing_models().into_iter().filter(|it| !hung.contains(&it.model));
                self.publish(subject::EJECTED, failing.map(|it| failing_model(it.model, &it.node)).collect());
                self.publish(subject::TIMEOUTS, hung.into_iter().map(hung_model).collect());
            }
        }
    }

    fn indirect<'a>(&self, row: &'a MemberRow) -> Option<Indirect<'a>> {
        let tried =
            self.addresses.unreachable_at(row.node).filter(|_| row.state == Standing::Alive.as_str())?;
        let (own, config) = (self.local.state(), Arc::clone(&self.settings.borrow()));
        let pairs = config.stations.iter().filter(|station| {
            let has = |name: &str, node: NodeId| {
                station.members().any(|one| one == name || one == node.to_string())
            };
            station.standby.is_some() && has(&own.name, own.node) && has(&row.name, row.node)
        });
        let is_relayed = self.addresses.path(row.node) == PathKind::Relayed;
        Some(Indirect { row, tried, is_relayed, pairs: pairs.map(|station| station.name.clone()).collect() })
    }

    async fn check_jobs(&self) {
        let Some(gateway) = &self.gateway else { return };
        let mut waiting = WaitingJobs::default();
        loop {
            sleep(JOBS_INTERVAL).await;
            let Some(jobs) = gateway.jobs() else { continue };
            let webhooks = jobs.failing_webhooks().into_iter().map(|message| Diagnostic {
                severity: Severity::Warning,
                about: subject::WEBHOOKS.to_owned(),
                model: None,
                message,
            });
            self.publish(subject::WEBHOOKS, webhooks.collect());
            self.publish(problem::BROKERS, brokers::diagnostics(&jobs.brokers()));
            // The job runner logs store failures. Keep the previous result.
            if let Ok(percent) = jobs.fill_percent().await {
                self.publish(subject::JOB_STORE, Vec::from_iter(capacity::job_store(percent)));
            }
            let Ok(mut wanted) = jobs.waiting_models().await else { continue };
            // Jobs for routed models are queued for a target, or wait for an upstream whose problem is already
            // reported.
            wanted.retain(|model| !gateway.shared.routing.covers(model));
            let roster = self.cluster_state.roster();
            self.publish(subject::WAITING_JOBS, waiting.check(&wanted, roster.models(), Instant::now()));
        }
    }

    async fn check_upstreams(&self) {
        while self.gateway.is_some() {
            sleep(UPSTREAMS_INTERVAL).await;
            let lost =
                self.gateway.as_ref().and_then(|gateway| gateway.shared.access_log.problem(Instant::now()));
            self.warn(subject::ACCESS_LOG, lost.map(|why| format!("the access log loses lines: {why}")));
            let unsaved = self.service.usage.get().and_then(|keeper| keeper.problem());
            self.warn(
                subject::USAGE,
                unsaved.map(|why| format!("the usage is not saved, and a restart loses it: {why}")),
            );
            let Some(gateway) = self.service.gateway.get() else { continue };
            for (about, problems) in upstreams::problems(&gateway.upstreams()) {
                self.publish(about, problems);
            }
            self.publish(subject::QUOTAS, quotas::warnings(gateway.shared()));
        }
    }

    async fn check_quality(&self) {
        let Some(gateway) = &self.gateway else { return };
        let mut writer = quality::BaselineWriter::new(&self.settings.borrow());
        loop {
            let config = Arc::clone(&self.settings.borrow());
            let warnings = gateway.shared.metrics.quality.check(&config.quality, Instant::now());
            self.publish(subject::QUALITY, warnings.iter().map(quality::diagnostic).collect());
            writer.save(&gateway.shared.metrics.quality, &warnings).await;
            sleep(MODELS_INTERVAL).await;
        }
    }

    async fn check_machine(&self) {
        let worker = FileWorker::default();
        loop {
            self.publish(subject::CLOCK, Vec::from_iter(machine::clock(self.credentials.clock().behind())));
            if let Some(gateway) = &self.gateway {
                let ip = gateway.shared.config().virtual_ip;
                let unchecked = ip.filter(|_| !gateway.shared.virtual_ip.take_checked());
                self.publish(subject::VIRTUAL_IP, Vec::from_iter(unchecked.map(machine::no_keepalived)));
            }
            let mut files = Settings::from(Config::clone(&self.settings.borrow())).files();
            if !files.is_empty() {
                let empty = worker
                    .run(move || Ok(files.into_iter().filter(|file| secret::is_empty(&file.path)).collect()));
                files = empty.await.unwrap_or_default();
            }
            self.publish(subject::SECRETS, files.iter().map(machine::empty_file).collect());
            sleep(MACHINE_INTERVAL).await;
        }
    }

    async fn check_disks(&self) {
        let worker = FileWorker::default();
        loop {
            let config = Arc::clone(&self.settings.borrow());
            let jobs_percent = self.gateway.as_ref().and_then(|gateway| gateway.jobs()?.disk_free_percent());
            // A disk that hangs keeps its previous result.
            if let Ok(found) = worker.run(move || Ok(disks::measure(&config, jobs_percent))).await {
                if let Some(gateway) = &self.gateway {
                    found.iter().for_each(|disk| gateway.shared.metrics.set_disk(disk.name, disk.space));
                }
                self.publish(subject::DISK, found.iter().filter_map(disks::Disk::diagnostic).collect());
            }
            sleep(CAPACITY_INTERVAL).await;
        }
    }

    async fn check_saturation(&self) {
        let Some(node) = &self.node else { return };
        let mut saturation = Saturation::default();
        loop {
            let own = self.local.state();
            let (busy, warnings) =
                saturation.check(node.usage(), (&own.models, node.load().slots), Instant::now());
            self.service.resources.set_busy(busy);
            self.publish(subject::CAPACITY, warnings);
            drop(own);
            sleep(CAPACITY_INTERVAL).await;
        }
    }

    async fn check_expiry(&self) {
        let mut changes = self.credentials.changes();
        let (mut expired, mut read_at) = (Vec::new(), None);
        let certificate_due_at = tokio::time::Instant::now() + FIRST_CERTIFICATE_WAIT;
        loop {
            let identity = self.credentials.identity();
            let trust = identity.trust();
            // The trust list omits a key from a day after its expiry, but the CA's registry keeps it.
            if self.ca.is_open() && read_at.replace(trust.stamp()) != Some(trust.stamp()) {
                expired = self.ca.run(Authority::keys).await.unwrap_or_default();
                expired.retain(|key| key.state == ApiKeyState::Expired);
            }
            let now = unix_seconds(self.credentials.clock().now());
            if self.gateway.is_some() || self.ca.is_open() {
                let listed = trust.keys().iter().map(|key| (key.expires, ApiKeyId(*key.id), &key.name));
                let keys = listed.chain(expired.iter().map(|key| (key.expires, key.id, &key.name)));
                let keys =
                    keys.filter_map(|(expires, id, name)| Some((expires?, id.to_string(), name.clone())));
                self.publish(subject::API_KEYS, expiry::api_keys(keys, now));
                let ca = trust
                    .issuing_authority_expires()
                    .and_then(|expires| expiry::ca_certificate(expires, now));
                self.publish(subject::CA_CERTIFICATE, Vec::from_iter(ca));
            }
            let tls = self.gateway.as_ref().and_then(|gateway| gateway.shared.tls.as_ref());
            let is_from_files = self.settings.borrow().gateway.tls == Tls::Files;
            let https = tls.and_then(|tls| match tls.validity() {
                Some(validity) => expiry::https_certificate(validity, is_from_files, now),
                None => {
                    (certificate_due_at <= tokio::time::Instant::now()).then(expiry::no_https_certificate)
                }
            });
            self.publish(subject::HTTPS_CERTIFICATE, Vec::from_iter(https));
            tokio::select! {
                () = sleep(CAPACITY_INTERVAL) => {}
                Ok(()) = changes.changed() => {}
            }
        }
    }

    async fn check_other_clusters(&self) {
        let mut reported = None;
        loop {
            sleep(MODELS_INTERVAL).await;
            let own = self.local.state();
            // A member that has joined, or has had peers, is in the right cluster.
            let is_alone = own.authority
                && self.cluster_state.is_complete()
                && self.cluster_state.roster().rows().len() == 1
                && self.discovery.awaited().is_empty();
            let other = self.discovery.foreign_members().into_iter().min().filter(|_| is_alone);
            if std::mem::replace(&mut reported, other) != other {
                let advice = other.map(|address| {
                    other_cluster::advice(&own, address, &self.settings.borrow().unused_data_dir_flag())
                });
                self.warn(
                    subject::OTHER_CLUSTER,
                    advice.inspect(|advice| tracing::warn!("{}: {advice}", own.name)),
                );
            }
        }
    }

    fn warn(&self, about: &str, message: Option<String>) {
        let warning = |message| Diagnostic {
            severity: Severity::Warning,
            about: about.to_owned(),
            model: None,
            message,
        };
        self.publish(about, Vec::from_iter(message.map(warning)));
    }

    fn publish(&self, about: &str, mut diagnostics: Vec<Diagnostic>) {
        diagnostics.sort();
        // Truncate as `set_diagnostics` does, or a long list would never compare equal.
        diagnostics.truncate(problem::DIAGNOSTICS_PER_SUBJECT_MAX);
        // Fast path: an update would clone the whole state.
        if self.local.state().diagnostics.iter().filter(|own| own.about == about).eq(&diagnostics) {
            return;
        }
        if let Some(state) = self.local.set_diagnostics(about, diagnostics) {
            self.discovery.own(state);
        }
    }
}

fn failing_model(model: ModelName, node: &str) -> Diagnostic {
    let message = format!(
        "{model} fails or hangs on {node}, so its requests go to any other node that has it. Check the log of {node}, or \
         restart it"
    );
    Diagnostic {
        severity: Severity::Problem,
        about: subject::EJECTED.to_owned(),
        model: Some(model),
        message,
    }
}

fn hung_model(model: ModelName) -> Diagnostic {
    let message = format!(
        "the last requests for {model} have all timed out on its nodes: the model hangs, or is slower than its callers' \
         timeouts. Check its nodes with `lineside models`, and roll back a new version"
    );
    Diagnostic {
        severity: Severity::Problem,
        about: subject::TIMEOUTS.to_owned(),
        model: Some(model),
        message,
    }
}
