//! `lineside certs show`: prints this machine's identity, the CAs that it trusts, and the time of its next renewal.

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use clap::Args;
use lineside_certs::{
    AUTHORITY_DIRECTORY, Authority, CertificateSummary, Clock, IDENTITY_DIRECTORY, Identity, IdentityError,
    Renewal, Trust,
};
use lineside_wire::{ClusterId, NodeId, Role, TrustList, decode_part, display::printable};
use serde::Serialize;

use super::local_authority::seconds;
use crate::{
    commands::unusable::unusable_identity,
    exit::{Exit, Failure, OrFail as _, Outcome},
    member::state_directory,
    output::{self, Format, FormatArgs, Table, until, utc},
    shared_args::SettingsArgs,
};

/// The text that precedes the generation number in a CA's name.
const GENERATION_MARK: &str = " CA g";

/// `lineside certs show`.
#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// A directory with certificates [default: the identity and the CA in the data directory]
    dir: Option<PathBuf>,
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// The command's output.
#[derive(Debug, Serialize)]
struct CertificateReport {
    identity: Option<OwnCertificate>,
    trust: Option<TrustSummary>,
    authority_key: Option<AuthorityKey>,
    certificates: Vec<CertificateFile>,
}

#[derive(Debug, Serialize)]
struct OwnCertificate {
    subject: String,
    role: Role,
    node: NodeId,
    cluster: ClusterId,
    serial: String,
    /// The generation of the CA that signed the certificate.
    generation: u32,
    not_before: u64,
    not_after: u64,
    expired: bool,
    renewal: RenewalTime,
}

/// When a certificate is renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "state")]
enum RenewalTime {
    /// At a time between `from` and `to`, in seconds since 1970.
    Later { from: u64, to: u64 },
    /// The renewal is overdue or imminent. `from` and `to` remain for programs that read them.
    Due { since: u64, from: u64, to: u64 },
    /// Soon, whatever the certificate's age, because the cluster has a new CA.
    NewAuthority { generation: u32 },
    /// Never: an admin certificate is replaced instead.
    Never,
    /// The certificate has expired, and can no longer be renewed.
    TooLate,
}

/// A summary of the trust list.
#[derive(Debug, Serialize)]
struct TrustSummary {
    /// The number of the trust list; 0 if there is none yet.
    number: u64,
    signed_at: Option<u64>,
    /// The generation that signs new certificates.
    issuing: u32,
    authorities: Vec<TrustedAuthority>,
    revoked_certificates: usize,
    revoked_nodes: usize,
}

/// A trusted CA.
#[derive(Debug, Serialize)]
struct TrustedAuthority {
    generation: u32,
    name: String,
    not_after: u64,
}

/// The CA key on this machine.
#[derive(Debug, Serialize)]
struct AuthorityKey {
    directory: PathBuf,
    encrypted: bool,
}

/// A certificate and its file.
#[derive(Debug, Serialize)]
struct CertificateFile {
    file: PathBuf,
    #[serde(flatten)]
    certificate: CertificateSummary,
    expired: bool,
}

impl ShowArgs {
    pub(super) fn run(self) -> Outcome {
        let format = self.format.output;
        let clock = self.clock()?;
        let now = clock.now();
        let (summary, problem) = self.report(now)?;
        match format {
            Format::Json => output::json(&summary)?,
            Format::Table => output::data(summary.text(seconds(now), clock.behind()))?,
        }
        match problem {
            Some(failure) => Err(failure),
            None => Ok(Exit::Ok),
        }
    }

    /// Returns the local member's clock if its own certificates are shown, and otherwise the system clock.
    fn clock(&self) -> Result<Clock, Failure> {
        match self.dir {
            Some(_) => Ok(Clock::system()),
            None => Ok(Clock::kept_in(&state_directory(&self.settings.clone().load(Vec::new())?.config))),
        }
    }

    /// Collects the report. Also returns a failure if the identity is unusable or a certificate is unreadable.
    fn report(self, now: SystemTime) -> Result<(CertificateReport, Option<Failure>), Failure> {
        let is_named = self.dir.is_some();
        let directories = match self.dir {
            Some(directory) => vec![directory],
            None => {
                let data = self.settings.load(Vec::new())?.config.data_dir();
                vec![data.join(IDENTITY_DIRECTORY), data.join(AUTHORITY_DIRECTORY)]
            }
        };
        let mut certificates = Vec::new();
        let mut unreadable = None;
        for directory in &directories {
            let (found, failure) = certificates_in(directory, now);
            certificates.extend(found);
            unreadable = unreadable.or(failure);
        }
        let (identity, problem) = match Identity::load(&directories[0]) {
            Ok(identity) => (Some(identity), None),
            Err(IdentityError::Missing(_)) => (None, None),
            // A directory that the user named may hold certificates that do not form an identity.
            Err(IdentityError::Incomplete(_)) if is_named => (None, None),
            Err(error) => {
                let what = format!("the identity in {} cannot be used", directories[0].display());
                (None, Some(unusable_identity(&what, &error)))
            }
        };
        // The identity's own error is more informative than a read error.
        let problem = problem.or(unreadable);
        if certificates.is_empty() && problem.is_none() {
            let places: Vec<_> =
                directories.iter().map(|directory| directory.display().to_string()).collect();
            let remedy = "create a cluster with `lineside up`, join one with a command from `lineside token create`, or \
             name an identity directory";
            return Err(Failure::new(Exit::Failure, "there is no certificate", places.join(", "), remedy));
        }
        let trust = identity.as_ref().and_then(|identity| TrustSummary::of(identity.trust()));
        let issuing = trust.as_ref().map_or(0, |trust| trust.issuing);
        let authority_key = directories.iter().find_map(|directory| AuthorityKey::in_directory(directory));
        let identity = identity.map(|identity| OwnCertificate::of(&identity, issuing, now));
        Ok((CertificateReport { identity, trust, authority_key, certificates }, problem))
    }
}

impl OwnCertificate {
    fn of(identity: &Identity, issuing: u32, now: SystemTime) -> Self {
        let holder = identity.holder();
        Self {
            subject: holder.name.clone(),
            role: holder.role,
            node: holder.node,
            cluster: holder.cluster,
            serial: holder.serial.clone(),
            generation: holder.generation,
            not_before: seconds(identity.not_before()),
            not_after: seconds(identity.not_after()),
            expired: identity.expires_in(now).is_none(),
            renewal: {
                let not_before = identity.not_before();
                let not_after = identity.not_after();
                RenewalTime::of(
                    holder.role,
                    &Renewal { not_before, not_after },
                    (holder.generation, issuing),
                    now,
                )
            },
        }
    }
}

impl RenewalTime {
    /// Returns the renewal time of a certificate of generation `own`, while generation `issuing` signs.
    fn of(role: Role, renewal: &Renewal, (own, issuing): (u32, u32), now: SystemTime) -> Self {
        // The holder has chosen a random time between these two.
        let [from, to] = [0.0, 1.0].map(|fraction| seconds(renewal.due_at(fraction)));
        let expiry = seconds(renewal.not_after);
        let now = seconds(now);
        match role {
            Role::Admin => Self::Never,
            Role::Node | Role::Gateway | Role::Client if expiry <= now => Self::TooLate,
            Role::Node | Role::Gateway | Role::Client if own < issuing => {
                Self::NewAuthority { generation: issuing }
            }
            Role::Node | Role::Gateway | Role::Client if from <= now => Self::Due { since: from, from, to },
            Role::Node | Role::Gateway | Role::Client => Self::Later { from, to },
        }
    }

    fn text(self, now: u64) -> String {
        match self {
            Self::Later { from, to } => {
                format!(
                    "in {} to {}, automatically ({} to {})",
                    until(from, now),
                    until(to, now),
                    utc(from),
                    utc(to)
                )
            }
            Self::Due { since, .. } => {
                format!("due since {}; automatically, as soon as a CA host is reached", utc(since))
            }
            Self::NewAuthority { generation } => {
                format!("soon, automatically: generation {generation} of the CA signs now")
            }
            Self::Never => "never; `lineside certs admin` creates another".to_owned(),
            Self::TooLate => {
                "too late: move the identity directory away, and join again with a token".to_owned()
            }
        }
    }
}

impl TrustSummary {
    /// Returns `None` if the trust list cannot be decoded, which loading it has ruled out.
    fn of(trust: &Trust) -> Option<Self> {
        let revoked_certificates = trust.revoked_certificates();
        if let Some(signed) = trust.signed() {
            let list: TrustList = decode_part(&signed.document).ok()?;
            let authorities = list.authorities.iter().filter_map(|authority| {
                let summary = CertificateSummary::of_der(&authority.certificate.as_slice().into()).ok()?;
                Some(TrustedAuthority::of(authority.generation, summary))
            });
            return Some(Self {
                number: list.number,
                signed_at: Some(list.signed_at),
                issuing: list.issuing,
                authorities: authorities.collect(),
                revoked_certificates,
                revoked_nodes: list.revoked_nodes.len(),
            });
        }
        let summary = CertificateSummary::of_pem(&trust.authorities_pem()).ok()?;
        let generation =
            summary.subject.rsplit_once(GENERATION_MARK).and_then(|(_, number)| number.parse().ok());
        Some(Self {
            number: 0,
            signed_at: None,
            issuing: trust.issuing(),
            authorities: vec![TrustedAuthority::of(generation.unwrap_or(0), summary)],
            revoked_certificates,
            revoked_nodes: 0,
        })
    }
}

impl TrustedAuthority {
    fn of(generation: u32, summary: CertificateSummary) -> Self {
        Self { generation, name: summary.subject, not_after: summary.not_after }
    }
}

impl AuthorityKey {
    fn in_directory(directory: &Path) -> Option<Self> {
        let encrypted = Authority::is_locked(directory).ok()?;
        Some(Self { directory: directory.to_owned(), encrypted })
    }
}

impl CertificateReport {
    fn text(&self, now: u64, clock_behind: Option<Duration>) -> String {
        let mut text = String::new();
        let mut line = |label: &str, value: String| {
            let value = printable(&value);
            writeln!(text, "{label:<12} {value}").expect("writing to memory does not fail");
        };
        if let Some(own) = &self.identity {
            line("subject", own.subject.clone());
            line("role", own.role.to_string());
            line("node", own.node.to_string());
            line("cluster", own.cluster.to_string());
            line("certificate", format!("{}, of generation {}", own.serial, own.generation));
            let left = until(own.not_after, now);
            let left = if own.expired { left } else { format!("{left} left") };
            line("valid", format!("{} to {} ({left})", utc(own.not_before), utc(own.not_after)));
            line("renewal", own.renewal.text(now));
        }
        if let Some(trust) = &self.trust {
            let signed = match trust.signed_at {
                Some(at) => format!("number {}, signed {}", trust.number, utc(at)),
                None => "none yet".to_owned(),
            };
            line("trust list", signed);
            for authority in &trust.authorities {
                let status = if authority.generation == trust.issuing { "signs" } else { "is still trusted" };
                let expiry = utc(authority.not_after);
                let left = until(authority.not_after, now);
                line(
                    "authority",
                    format!(
                        "generation {} {status}, {}, until {expiry} ({left})",
                        authority.generation, authority.name
                    ),
                );
            }
            line(
                "revoked",
                format!("{} certificates, {} nodes", trust.revoked_certificates, trust.revoked_nodes),
            );
        }
        if let Some(AuthorityKey { directory, encrypted }) = &self.authority_key {
            let how = if *encrypted { "encrypted with a passphrase" } else { "without a passphrase" };
            line("key", format!("the CA key is here, {how}: {}", directory.display()));
        }
        if let Some(behind) = clock_behind {
            let behind = behind.as_secs();
            line("clock", format!("this machine's is at least {behind} s behind: set it"));
        }
        let gap = if text.is_empty() { "" } else { "\n" };
        format!("{text}{gap}{}", table(&self.certificates, now))
    }
}

/// Returns the certificates in a directory, if it exists, and the failure for the first unreadable file.
fn certificates_in(directory: &Path, now: SystemTime) -> (Vec<CertificateFile>, Option<Failure>) {
    let Ok(entries) = std::fs::read_dir(directory) else { return (Vec::new(), None) };
    let mut files: Vec<_> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "pem"));
    files.sort();
    let mut found = Vec::new();
    let mut unreadable = None;
    for file in files {
        match certificate_in(&file) {
            Ok(Some(certificate)) => {
                let expired = certificate.expires_in(now).is_none();
                found.push(CertificateFile { file, certificate, expired });
            }
            Ok(None) => {}
            Err(failure) => unreadable = unreadable.or(Some(failure)),
        }
    }
    (found, unreadable)
}

/// Reads the certificate in a file; `None` if the file holds only a key.
fn certificate_in(file: &Path) -> Result<Option<CertificateSummary>, Failure> {
    let what = format!("cannot read {}", file.display());
    let remedy = "restore it from a backup";
    let pem = std::fs::read_to_string(file).or_fail(Exit::Failure, &what, remedy)?;
    if pem.contains("PRIVATE KEY-----") && !pem.contains("CERTIFICATE-----") {
        return Ok(None);
    }
    let damaged = |_| Failure::new(Exit::Config, &what, "its certificate is damaged or truncated", remedy);
    CertificateSummary::of_pem(&pem).map(Some).map_err(damaged)
}

fn table(found: &[CertificateFile], now: u64) -> Table {
    let mut table = Table::new(["NAME", "ROLE", "NODE", "CLUSTER", "ENDS", "FILE"]);
    for CertificateFile { file, certificate, .. } in found {
        let cluster = certificate.cluster.or(certificate.authority_of);
        table.row([
            certificate.subject.clone(),
            certificate.role.map_or_else(|| "authority".to_owned(), |role| role.to_string()),
            certificate.node.map(|node| node.short()).unwrap_or_default(),
            cluster.map(|cluster| cluster.short()).unwrap_or_default(),
            until(certificate.not_after, now),
            file.display().to_string(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::commands::certs::{local_authority::now, tests::TestMachine};

    fn report(
        machine: &TestMachine,
        dir: Option<PathBuf>,
    ) -> Result<(CertificateReport, Option<Failure>), Failure> {
        ShowArgs { dir, settings: machine.settings(), format: FormatArgs { output: Format::Table } }
            .report(now())
    }

    #[test]
    fn a_certificate_is_renewed_before_half_its_life_and_soon_under_a_new_authority() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let renewal = Renewal { not_before: at(1_000), not_after: at(2_000) };
        let of = |role, generations, now| RenewalTime::of(role, &renewal, generations, at(now));
        assert_eq!(of(Role::Node, (1, 1), 1_399), RenewalTime::Later { from: 1_400, to: 1_500 });
        assert_eq!(of(Role::Node, (1, 1), 1_400), RenewalTime::Due { since: 1_400, from: 1_400, to: 1_500 });
        assert_eq!(of(Role::Client, (1, 2), 1_001), RenewalTime::NewAuthority { generation: 2 });
        assert_eq!(of(Role::Admin, (1, 2), 1_999), RenewalTime::Never);
        assert_eq!(of(Role::Gateway, (1, 2), 2_000), RenewalTime::TooLate);
        let texts = [RenewalTime::Never, RenewalTime::TooLate, RenewalTime::Due { since: 5, from: 5, to: 6 }]
            .map(|renews| renews.text(9));
        assert!(
            texts[0].contains("certs admin")
                && texts[1].contains("join again")
                && texts[2].contains("due since")
        );
    }

    #[test]
    fn a_member_shows_its_identity_and_trust_list() {
        let machine = TestMachine::founded("press");
        let (summary, problem) = report(&machine, None).unwrap();
        assert!(problem.is_none());
        let text = summary.text(seconds(now()), None);
        for expected in
            ["subject      press", "role         node", "generation 1 signs", "0 certificates, 0 nodes"]
        {
            assert!(text.contains(expected), "{expected:?} is not in {text}");
        }
        assert!(text.contains("without a passphrase") && text.contains("d left"), "{text}");
        let json = serde_json::to_value(&summary).unwrap();
        assert_eq!(
            (&json["identity"]["generation"], &json["identity"]["renewal"]["state"]),
            (&1.into(), &"later".into())
        );
        let late = summary.text(u64::MAX / 2, Some(Duration::from_secs(90)));
        assert!(late.contains("expired") && late.contains("90 s behind"), "{late}");
    }

    #[test]
    fn a_directory_is_shown_also_when_its_identity_cannot_be_used() {
        let machine = TestMachine::founded("press");
        let identity = machine.data().join(IDENTITY_DIRECTORY);
        fs::write(identity.join("key.pem"), "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n")
            .unwrap();
        let (summary, problem) = report(&machine, Some(identity)).unwrap();
        assert!(summary.identity.is_none() && summary.certificates.len() == 2, "{summary:?}");
        assert_eq!(problem.unwrap().exit, Exit::Config);
    }

    #[test]
    fn one_damaged_file_does_not_hide_the_others() {
        let machine = TestMachine::founded("press");
        fs::write(
            machine.data().join(IDENTITY_DIRECTORY).join("cert.pem"),
            "-----BEGIN CERTIFICATE-----\nAAAA",
        )
        .unwrap();
        let (summary, problem) = report(&machine, None).unwrap();
        assert_eq!(summary.certificates.len(), 2, "{summary:?}");
        assert!(problem.unwrap().text().contains("join again"));

        fs::write(machine.authority().join("ca-g1.pem"), "-----BEGIN CERTIFICATE-----\nAAAA").unwrap();
        let (_, problem) = report(&machine, Some(machine.authority())).unwrap();
        let text = problem.unwrap().text();
        assert!(text.contains("ca-g1.pem") && text.contains("damaged or truncated"), "{text}");
    }

    #[test]
    fn a_machine_without_certificates_fails_with_a_remedy() {
        let failure = report(&TestMachine::empty("weld"), None).map(drop).unwrap_err();
        assert!(failure.text().contains("lineside token create"), "{}", failure.text());
    }
}
