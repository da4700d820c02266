//! Keeps the gateway's HTTPS certificate up to date, along with the trust list that verifies client certificates.
//!
//! ```text
//!   gateway.tls = "files":    two files ── changed? ──────────────────────────────────┐
//!   gateway.tls = "cluster":  DATA/web ── due? names? ── certs.web ──► here or holder ─┴─► WebTls ─► every shard
//!   Credentials: another trust list ───────────────────────────────────────────────────┘    └► keys ─► Shared
//! ```
//!
//! The decisions are made in [`files`](super::files) and [`renewal_plan`](super::renewal_plan), both pure. The manager
//! never blocks, so a hung disk or peer delays neither another certificate nor a revocation.

use std::{path::PathBuf, sync::Arc, time::Duration};

use lineside_certs::{Credentials, TrustDecision, WebCertificate, WebName};
use lineside_disk::{FileWorkError, FileWorker};
use lineside_gateway::{Shared, WebTlsError};
use lineside_member_config::Config;
use lineside_mesh::{Destination, Mesh};
use lineside_trust::TrustCallError;
use lineside_wire::{MemberRow, NodeId};
use rand::seq::SliceRandom as _;
use tokio::{
    sync::watch,
    task::{JoinError, JoinSet},
    time::{Instant, sleep},
};

use super::{
    CertifiedKey, DIRECTORY, HttpsCertificate, Source,
    files::{CertificateFiles, FileStamps, ReadResult},
    names,
    renewal_plan::RenewalPlan,
    request,
};
use crate::{
    authority::ca_worker::CaHandle,
    cluster::{local_member::LocalMember, state::ClusterState},
};

/// How often the files, this member's names and the expiry are checked.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum number of CA hosts to try in one attempt.
const HOLDERS_MAX: usize = 4;

/// The manager's dependencies.
pub struct Parts {
    pub credentials: Credentials,
    pub shared: Arc<Shared>,
    pub local: Arc<LocalMember>,
    pub cluster_state: Arc<ClusterState>,
    pub mesh: Mesh,
    pub ca: Option<CaHandle>,
    /// The effective settings. Notifies on every reload.
    pub settings: watch::Receiver<Arc<Config>>,
}

/// The result of a background job.
enum JobResult {
    Polled(FileStamps),
    Read(Box<(FileStamps, ReadResult)>),
    Issued(Result<Box<WebCertificate>, TrustCallError>),
    Stored(Result<(), FileWorkError>),
}

/// Maintains the gateway's certificate, and the credentials that it accepts.
pub struct HttpsCertificateManager {
    parts: Parts,
    web: Option<HttpsCertificate>,
    directory: PathBuf,
    files: FileWorker,
    jobs: JoinSet<JobResult>,
    /// Whether a certificate job is running. They run one at a time.
    busy: bool,
}

impl HttpsCertificateManager {
    /// Creates the manager, and installs the current API keys. `web` is `None` if HTTPS is off.
    pub fn new(parts: Parts, web: Option<HttpsCertificate>) -> Self {
        let directory = parts.settings.borrow().data_dir().join(DIRECTORY);
        let files = FileWorker::default();
        let mut manager = Self { parts, web, directory, files, jobs: JoinSet::new(), busy: false };
        manager.adopt_keys();
        manager.check_issuer();
        manager
    }

    /// Runs until it is aborted. If a dependency stops, returns its name.
    pub async fn run(mut self) -> &'static str {
        let mut trust = self.parts.credentials.changes();
        loop {
            self.start_due_job();
            tokio::select! {
                changed = trust.changed() => {
                    if changed.is_err() {
                        return "the identity";
                    }
                    self.adopt_keys();
                    self.check_issuer();
                    self.refresh_trust();
                }
                // A read of the former paths must not end after that of the new ones.
                Ok(()) = self.parts.settings.changed(), if !self.busy => self.reload(),
                Some(done) = self.jobs.join_next() => if self.finish_job(done).is_err() {
                    return "the manager of the HTTPS certificate";
                },
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Installs the trust list's API keys. A revoked member rejects all clients, because it no longer receives key
    /// revocations or model updates.
    fn adopt_keys(&self) {
        let identity = self.parts.credentials.identity();
        self.parts.shared.auth.set_trust(identity.trust());
        if identity.trust().judge(identity.holder()) == TrustDecision::Revoked {
            self.parts
                .shared
                .auth
                .shut("this member was revoked and removed from the cluster; try another member");
        }
    }

    /// Records whether the certificate chains to the CA that currently signs.
    fn check_issuer(&mut self) {
        if let Some(HttpsCertificate {
            source: Source::Cluster { plan, certificate: Some(certificate) },
            ..
        }) = &mut self.web
        {
            plan.set_issuer_current(certificate.is_of(self.parts.credentials.identity().trust()));
        }
    }

    /// Starts a file poll or a renewal, if one is due.
    fn start_due_job(&mut self) {
        if self.busy {
            return;
        }
        let Some(web) = &mut self.web else { return };
        match &mut web.source {
            Source::Files(watched) => {
                if watched.take_expiry_warning(self.parts.credentials.clock().now()) {
                    tracing::error!(
                        left_s = web.tls.left(self.parts.credentials.clock().now()).as_secs(),
                        certificate = %watched.pair().certificate.display(),
                        "the HTTPS certificate expires soon or has expired: write a new one to the same files"
                    );
                }
                if !watched.is_due(Instant::now()) {
                    return;
                }
                let pair = watched.pair().clone();
                let files = self.files.clone();
                self.jobs.spawn(async move {
                    JobResult::Polled(files.run(move || Ok(pair.stat())).await.unwrap_or_default())
                });
                self.busy = true;
            }
            Source::Cluster { .. } => self.start_renewal(),
        }
    }

    fn start_renewal(&mut self) {
        let Some(HttpsCertificate { source: Source::Cluster { plan, .. }, .. }) = &mut self.web else {
            return;
        };
        let identity = self.parts.credentials.identity();
        let at = Instant::now();
        let own = self.parts.local.state();
        // A member that only its own machine can join may still serve clients on others.
        let advertised = own.http.filter(|_| own.address.ip().is_loopback()).unwrap_or(own.address);
        let names = names::wanted(&self.parts.settings.borrow().gateway, advertised.ip());
        if !plan.is_due(&names, self.parts.credentials.clock().now(), at) {
            return;
        }
        let ca = self.parts.ca.clone().filter(CaHandle::is_open);
        let mut holders = holders(self.parts.cluster_state.roster().rows(), identity.node());
        if ca.is_none() && holders.is_empty() {
            return log_failure(plan, "no CA host is available", at);
        }
        holders.shuffle(&mut rand::rng());
        holders.truncate(HOLDERS_MAX);
        plan.set_requested(names.clone());
        let mesh = self.parts.mesh.clone();
        self.jobs.spawn(async move {
            let names = names.iter().map(ToString::to_string).collect();
            let issued = request::send(&identity, ca, &mesh, &holders, names).await;
            JobResult::Issued(issued.map(Box::new))
        });
        self.busy = true;
    }

    fn finish_job(&mut self, done: Result<JobResult, JoinError>) -> Result<(), JoinError> {
        match done? {
            JobResult::Polled(stamps) => {
                self.busy = false;
                if let Some(HttpsCertificate { source: Source::Files(watched), .. }) = &mut self.web
                    && watched.needs_reload(stamps)
                {
                    self.read_files();
                }
            }
            JobResult::Read(read) => {
                self.busy = false;
                let (stamps, read) = *read;
                self.install_files(stamps, read);
            }
            JobResult::Issued(issued) => {
                self.busy = false;
                self.install_issued(issued);
            }
            JobResult::Stored(Ok(())) => {}
            JobResult::Stored(Err(error)) => tracing::warn!(
                %error,
                "the HTTPS certificate could not be saved: it is in use, and a restart requests a new one"
            ),
        }
        Ok(())
    }

    /// Rereads the configured certificate files after a settings reload.
    fn reload(&mut self) {
        let settings = Arc::clone(&self.parts.settings.borrow_and_update());
        if let Some(HttpsCertificate { source: Source::Files(watched), .. }) = &mut self.web {
            watched.set_paths(CertificateFiles::of(&settings));
            self.read_files();
        }
    }

    fn read_files(&mut self) {
        let Some(HttpsCertificate { source: Source::Files(watched), .. }) = &self.web else { return };
        let pair = watched.pair().clone();
        self.busy = true;
        let files = self.files.clone();
        self.jobs.spawn(async move {
            let read = files.run(move || Ok(pair.stat_and_read())).await;
            let failed = |error: FileWorkError| {
                let path = "the HTTPS certificate".to_owned();
                (FileStamps::default(), Err(WebTlsError::File { path, reason: error.to_string() }))
            };
            JobResult::Read(Box::new(read.unwrap_or_else(failed)))
        });
    }

    fn install_files(&mut self, stamps: FileStamps, read: ReadResult) {
        let installed = read.and_then(|(chain, key)| {
            let certified = CertifiedKey { chain, key };
            let life = certified.validity();
            self.replace(certified).map(|()| life)
        });
        let Some(HttpsCertificate { source: Source::Files(watched), .. }) = &mut self.web else { return };
        watched.mark_read(stamps);
        match installed {
            Ok(life) => {
                watched.set_validity(life);
                tracing::info!(
                    certificate = %watched.pair().certificate.display(),
                    "HTTPS certificate loaded; new connections use it"
                );
            }
            Err(error) => tracing::warn!(
                %error,
                "the files for HTTPS cannot be used; the previous certificate stays in use"
            ),
        }
    }

    fn install_issued(&mut self, issued: Result<Box<WebCertificate>, TrustCallError>) {
        let at = Instant::now();
        let installed = issued.and_then(|certificate| {
            self.replace(CertifiedKey::of(&certificate))
                .map_err(|error| TrustCallError::Failed(error.to_string()))?;
            Ok(certificate)
        });
        let Some(HttpsCertificate { source: Source::Cluster { plan, certificate: held }, .. }) =
            &mut self.web
        else {
            return;
        };
        match installed {
            Ok(certificate) => {
                let certificate = Arc::<WebCertificate>::from(certificate);
                let omitted = plan.issued(certificate.names(), certificate.life(), rand::random(), at);
                log_issued(&certificate, &omitted);
                *held = Some(Arc::clone(&certificate));
                let directory = self.directory.clone();
                let files = self.files.clone();
                self.jobs.spawn(async move {
                    let store = move || certificate.store(&directory).map_err(|error| error.to_string());
                    JobResult::Stored(files.run(store).await)
                });
            }
            Err(reason) => log_failure(plan, &reason.to_string(), at),
        }
    }

    /// Installs a certificate. On failure, the previous one stays in use.
    fn replace(&mut self, certified: CertifiedKey) -> Result<(), WebTlsError> {
        let Some(web) = &mut self.web else { return Ok(()) };
        let identity = self.parts.credentials.identity();
        let (chain, key) = certified.pair();
        web.tls.replace(chain, key, Some((identity.trust(), self.parts.credentials.clock())))?;
        web.certified = Some(certified);
        Ok(())
    }

    /// Reinstalls the current certificate with the current trust list.
    fn refresh_trust(&mut self) {
        let Some(certified) = self.web.as_mut().and_then(|web| web.certified.take()) else { return };
        let (chain, key) = certified.pair();
        if let Err(error) = self.replace(certified) {
            tracing::warn!(%error, "HTTPS client certificates are still checked against the previous trust \
                                    list");
            if let Some(web) = &mut self.web {
                web.certified = Some(CertifiedKey { chain, key });
            }
        }
    }
}

fn log_issued(certificate: &WebCertificate, omitted: &[WebName]) {
    let texts = |names: &[WebName]| names.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    tracing::info!(
        names = texts(certificate.names()),
        good_for_s = certificate.life().validity().as_secs(),
        "the CA issued an HTTPS certificate, which new connections use"
    );
    if !omitted.is_empty() {
        tracing::warn!(
            names = texts(omitted),
            "the HTTPS certificate is not valid for these names: the CA predates HTTPS support and cannot \
             sign them; rotate it with `lineside certs rotate-ca`, or have clients use the IP address"
        );
    }
}

fn log_failure(plan: &mut RenewalPlan, reason: &str, at: Instant) {
    match (plan.failed(at), plan.has_certificate()) {
        (false, _) => tracing::debug!(reason, "no certificate for HTTPS yet"),
        (true, true) => {
            tracing::warn!(
                reason,
                "cannot renew the HTTPS certificate; keeping the current one and retrying"
            );
        }
        (true, false) => {
            tracing::warn!(
                reason,
                "there is no certificate for HTTPS yet, so HTTPS is unavailable; retrying"
            );
        }
    }
}

/// Returns the other CA hosts that are present.
fn holders(rows: &[MemberRow], this: NodeId) -> Vec<Destination> {
    let hosts = rows.iter().filter(|row| {
        let has_key = row.member.as_ref().is_some_and(|state| state.authority);
        has_key && row.node != this && row.state.parse().is_ok_and(lineside_wire::Standing::is_present)
    });
    hosts.map(Destination::from).collect()
}
