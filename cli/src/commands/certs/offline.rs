//! `lineside certs request | sign | install`: enrols a machine that cannot reach a CA host, through files that contain
//! no secrets. The private key is generated on that machine and never leaves it.

use std::{
    fs,
    path::{Path, PathBuf},
};

use clap::Args;
use lineside_certs::{
    CertificateRequest, IDENTITY_DIRECTORY, Identity, IdentityError, IssuedRow, Subject, enrolled_from_pem,
    enrolled_to_pem, request_from_pem,
};
use lineside_wire::{NodeId, Role};

use super::{
    create::create_private_directory,
    identity_json,
    local_authority::{AuthorityArgs, seconds},
    pem_file::PemFile,
};
use crate::{
    commands::{
        connect::running_here,
        unusable::{unusable_authority, unusable_identity},
    },
    config::Config,
    exit::{Exit, Failure, OrFail as _, Outcome},
    output::{self, Format, utc},
    shared_args::{SettingsArgs, flags},
};

/// The subdirectory of the data directory that holds the pending request and its key.
const REQUEST_DIRECTORY: &str = "request";

const NAME: &str = "name";
/// The header field of a request that names the node whose certificate is to be renewed.
const RENEWS: &str = "renews";

/// `lineside certs request`.
#[derive(Debug, Args)]
pub(crate) struct RequestArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// The name to request for this machine [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// The file to carry to the CA host [default: stdout]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// `lineside certs sign`.
#[derive(Debug, Args)]
pub(crate) struct SignArgs {
    /// The file that `lineside certs request` wrote; - reads stdin
    file: PathBuf,
    #[command(flatten)]
    ca: AuthorityArgs,
    /// The machine's role: node, gateway, client or admin
    #[arg(long, required_unless_present = "node")]
    role: Option<Role>,
    /// The machine's name
    #[arg(long, required_unless_present = "node")]
    name: Option<String>,
    /// Renew the certificate of this node, by id or id prefix
    #[arg(long, value_name = "ID")]
    node: Option<String>,
    /// The file to carry back [default: stdout]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// `lineside certs install`.
#[derive(Debug, Args)]
pub(crate) struct InstallArgs {
    /// The file that `lineside certs sign` wrote; - reads stdin
    file: PathBuf,
    #[command(flatten)]
    settings: SettingsArgs,
}

impl RequestArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let out = self.out.clone();
        check_new(out.as_deref())?;
        let config = self.load()?;
        let (pem_file, existing) = create_request(&config)?;
        write_output(&pem_file, out.as_deref(), format)?;
        let file = out.as_ref().map_or_else(|| "FILE".to_owned(), |file| file.display().to_string());
        let how = match existing {
            Some(node) => format!("--node {node}"),
            None => format!("--role node --name {}", pem_file.field(NAME).unwrap_or("NAME")),
        };
        output::note(format_args!(
            "\nCarry it to the CA host, and the signed file back (neither is secret):\n  there  lineside \
             certs sign {file} {how} --out ANSWER\n  here   lineside certs install ANSWER{}",
            config.data_dir_flag(),
        ));
        Ok(Exit::Ok)
    }

    fn load(self) -> Result<Config, Failure> {
        Ok(self.settings.load(flags([("member.name", "--name", self.name)]))?.config)
    }
}

/// Creates the request file. Also returns the id of the node to renew, if this machine has an identity.
fn create_request(config: &Config) -> Result<(PemFile, Option<NodeId>), Failure> {
    let data = config.data_dir();
    let what = format!("cannot create a request in {}", data.display());
    create_private_directory(&data, &what)?;
    let existing = load_identity(&data, &what)?;
    let directory = data.join(REQUEST_DIRECTORY);
    let request = match CertificateRequest::load(&directory) {
        // Reuse the pending request, whose file may have been lost.
        Ok(request) => request,
        Err(IdentityError::RequestMissing(_)) => {
            let request = CertificateRequest::new();
            request.store(&directory).map_err(|error| unusable_identity(&what, &error))?;
            request
        }
        Err(error) => return Err(unusable_identity(&what, &error)),
    };
    let name = existing.as_ref().map_or_else(|| config.name(), |identity| identity.name().to_owned());
    let title = "Lineside: a request for a certificate. Nothing in this file is secret.";
    let pem_file = PemFile::new(title, request.pem()).with_field(NAME, name);
    let node = existing.map(|identity| identity.node());
    let pem_file = node.iter().fold(pem_file, |pem_file, node| pem_file.with_field(RENEWS, node));
    Ok((pem_file, node))
}

impl SignArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let out = self.out.clone();
        let (pem_file, subject) = self.sign()?;
        write_output(&pem_file, out.as_deref(), format)?;
        let Subject { role, node, name } = subject;
        output::note(format_args!(
            "\nsigned for the {role} {node} ({name}). On that machine: lineside certs install {}",
            out.as_ref().map_or_else(|| "FILE".to_owned(), |file| file.display().to_string()),
        ));
        Ok(Exit::Ok)
    }

    fn sign(self) -> Result<(PemFile, Subject), Failure> {
        let what = "cannot sign the request";
        // Check first, so that no certificate is issued that cannot be written.
        check_new(self.out.as_deref())?;
        let ca = self.ca.open(what)?;
        let pem_file = PemFile::read(&self.file, what)?;
        let remedy = "create another with `lineside certs request`";
        let csr = request_from_pem(pem_file.pem()).or_fail(Exit::Failure, what, remedy)?;
        let issued = ca.authority.issued().map_err(|error| unusable_authority(what, &error))?;
        let subject = match &self.node {
            Some(wanted) => renewal_subject(&issued, wanted, self.role, self.name)?,
            None => new_subject(&pem_file, self.role, self.name)?,
        };
        let enrolled = ca.authority.sign(&csr, &subject, ca.now);
        let enrolled = enrolled.map_err(|error| unusable_authority(what, &error))?;
        let title = "Lineside: the answer to a request. Nothing in this file is secret.";
        let response = PemFile::new(title, enrolled_to_pem(&enrolled))
            .with_field(NAME, &subject.name)
            .with_field("role", subject.role)
            .with_field("node", subject.node)
            .with_field("signed", utc(seconds(ca.now)));
        Ok((response, subject))
    }
}

/// Returns the subject for a request signed without `--node`. Rejects a renewal request, because its machine could not
/// install a certificate with a new node id.
fn new_subject(pem_file: &PemFile, role: Option<Role>, name: Option<String>) -> Result<Subject, Failure> {
    if let Some(node) = pem_file.field(RENEWS) {
        return Err(Failure::new(
            Exit::Failure,
            "cannot sign the request for a new machine",
            format!("it comes from a machine that has an identity already, and asks to renew it: {node}"),
            format!("add --node {node}, if you trust whoever brought it"),
        ));
    }
    match (role, name) {
        (Some(role), Some(name)) => Ok(Subject::new(role, name)),
        _ => Err(Failure::new(Exit::Usage, "cannot sign the request", "", "pass --role and --name")),
    }
}

/// Returns the subject for a request signed with `--node`: that of the node's newest certificate.
fn renewal_subject(
    issued: &[IssuedRow],
    wanted: &str,
    role: Option<Role>,
    name: Option<String>,
) -> Result<Subject, Failure> {
    let mut rows: Vec<&IssuedRow> = Vec::new();
    for row in issued.iter().filter(|row| !wanted.is_empty() && row.node.to_string().starts_with(wanted)) {
        match rows.iter_mut().find(|seen| seen.node == row.node) {
            Some(seen) if seen.issued < row.issued => *seen = row,
            Some(_) => {}
            None => rows.push(row),
        }
    }
    let what = format!("cannot renew the certificate of {wanted:?}");
    let (node, known_role, known_name) = match rows[..] {
        [row] => (row.node, Some(row.role), Some(row.name.clone())),
        [] => match wanted.parse::<NodeId>() {
            Ok(node) if role.is_some() && name.is_some() => (node, None, None),
            _ => {
                let why = "no certificate of such a node is known here";
                let remedy = "`lineside certs issued` lists them; for an unlisted node, pass the full id, --role and \
                 --name";
                return Err(Failure::new(Exit::Failure, what, why, remedy));
            }
        },
        _ => {
            let ids: Vec<_> = rows.iter().map(|row| format!("{} {}", row.name, row.node)).collect();
            let why = format!("it matches {}", ids.join(", "));
            return Err(Failure::new(Exit::Failure, what, why, "pass a longer id prefix"));
        }
    };
    match (known_role.or(role), role) {
        (Some(current), Some(requested)) if current != requested => Err(Failure::new(
            Exit::Failure,
            what,
            format!("it is a {current}, not a {requested}: a renewal cannot change the role"),
            "omit --role; another role needs a new identity in an empty data directory",
        )),
        (Some(role), _) => Ok(Subject { role, node, name: name.or(known_name).unwrap_or_default() }),
        (None, _) => Err(Failure::new(Exit::Usage, what, "", "pass its --role")),
    }
}

impl InstallArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let config = self.settings.clone().load(Vec::new())?.config;
        let (identity, was_renewed) = self.install(&config.data_dir())?;
        let role = identity.role();
        let node = identity.node();
        let name = identity.name();
        let cluster = identity.cluster();
        let mut json = identity_json(role, node, name, &config.data_dir().join(IDENTITY_DIRECTORY));
        json["cluster"] = cluster.to_string().into();
        format.write(format_args!("{role} {node} ({name}) of the cluster {cluster}\n"), &json)?;
        let expiry = utc(seconds(identity.not_after()));
        let next_step = match (running_here(&config).is_ok(), identity.role()) {
            (true, _) => "The local member uses it after its next start.".to_owned(),
            (false, Role::Node) => "Start it: lineside up, or lineside node".to_owned(),
            (false, Role::Gateway) => "Start it: lineside gateway".to_owned(),
            (false, Role::Client | Role::Admin) => "Commands on this machine use it.".to_owned(),
        };
        let done = if was_renewed { "renewed" } else { "installed" };
        output::note(format_args!("\n{done}, valid until {expiry}. {next_step}"));
        Ok(Exit::Ok)
    }

    /// Installs the certificate. Returns this machine's identity, and whether it is a renewal.
    fn install(self, data: &Path) -> Result<(Identity, bool), Failure> {
        let what = format!("cannot install {}", self.file.display());
        let request_directory = data.join(REQUEST_DIRECTORY);
        let request = CertificateRequest::load(&request_directory).map_err(|error| match error {
            IdentityError::RequestMissing(_) => Failure::new(
                Exit::Failure,
                &what,
                format!("there is no pending request in {}", request_directory.display()),
                "it was created on another machine or with another --data-dir, or is already installed: see \
                 `lineside certs show`, or run `lineside certs request` again",
            ),
            error => unusable_identity(&what, &error),
        })?;
        let pem_file = PemFile::read(&self.file, &what)?;
        let again = "sign this machine's request again with `lineside certs sign`";
        let response = enrolled_from_pem(pem_file.pem()).or_fail(Exit::Failure, &what, again)?;
        let directory = data.join(IDENTITY_DIRECTORY);
        let existing = load_identity(data, &what)?;
        let stored = match &existing {
            Some(existing) => {
                let issued = request.renew(existing, &response).or_fail(Exit::Failure, &what, again)?;
                Identity::store_renewed(&directory, &issued)
            }
            None => {
                create_private_directory(data, &what)?;
                let issued = request.complete(&response, None).or_fail(Exit::Failure, &what, again)?;
                Identity::store(&directory, &issued)
            }
        };
        let identity = stored.and_then(|()| Identity::load(&directory));
        let identity = identity.map_err(|error| unusable_identity(&what, &error))?;
        // Remove the request last, so that the installation can be repeated until the identity is complete.
        CertificateRequest::remove(&request_directory).or_fail(
            Exit::Failure,
            format!(
                "the identity is installed, but the used request in {} is still there",
                request_directory.display()
            ),
            "remove that directory: it contains the identity's private key",
        )?;
        Ok((identity, existing.is_some()))
    }
}

/// Loads the identity in a data directory, if there is one. An unusable identity is an error.
fn load_identity(data: &Path, what: &str) -> Result<Option<Identity>, Failure> {
    match Identity::load(&data.join(IDENTITY_DIRECTORY)) {
        Ok(identity) => Ok(Some(identity)),
        Err(IdentityError::Missing(_)) => Ok(None),
        Err(error) => Err(unusable_identity(what, &error)),
    }
}

/// Checks that the output file does not exist yet.
fn check_new(out: Option<&Path>) -> Result<(), Failure> {
    match out {
        Some(file) if fs::symlink_metadata(file).is_ok() => Err(Failure::new(
            Exit::Failure,
            format!("cannot write {}", file.display()),
            "it already exists, and is never overwritten",
            "name another file with --out",
        )),
        Some(_) | None => Ok(()),
    }
}

/// Writes a request or response to the file `out`, or prints it.
fn write_output(pem_file: &PemFile, out: Option<&Path>, format: Format) -> Result<(), Failure> {
    match out {
        Some(file) => {
            pem_file.write(file)?;
            format.write(format_args!("{}\n", file.display()), &serde_json::json!({"file": file}))?;
        }
        None => format.write(pem_file, &serde_json::json!({"text": pem_file.to_string()}))?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::certs::tests::{TestMachine, issued};

    fn request(machine: &TestMachine) -> PathBuf {
        let out = machine.outside_path("request.txt");
        let _ = fs::remove_file(&out);
        let args = RequestArgs { settings: machine.settings(), name: Some("weld".to_owned()), out: None };
        create_request(&args.load().unwrap()).unwrap().0.write(&out).unwrap();
        out
    }

    fn sign(ca: &TestMachine, file: PathBuf, node: Option<NodeId>) -> Result<PathBuf, Failure> {
        let new = node.is_none();
        let args = SignArgs {
            file,
            ca: ca.ca(),
            role: new.then_some(Role::Node),
            name: new.then(|| "weld".to_owned()),
            node: node.map(|node| node.to_string()),
            out: None,
        };
        let response = ca.outside_path("answer.txt");
        let _ = fs::remove_file(&response);
        args.sign()?.0.write(&response)?;
        Ok(response)
    }

    fn install(machine: &TestMachine, file: PathBuf) -> Result<(Identity, bool), Failure> {
        InstallArgs { file, settings: machine.settings() }.install(&machine.data())
    }

    #[test]
    fn nothing_is_signed_if_the_output_file_exists() {
        let ca = TestMachine::founded("press");
        let weld = TestMachine::empty("weld");
        let request_file = request(&weld);
        let args = SignArgs {
            file: request_file.clone(),
            ca: ca.ca(),
            role: Some(Role::Node),
            name: Some("weld".to_owned()),
            node: None,
            out: Some(request_file),
        };
        let failure = args.sign().map(drop).unwrap_err();
        assert!(failure.text().contains("already exists"), "{}", failure.text());
        let ca = ca.ca().open("").unwrap();
        assert_eq!(ca.authority.issued().unwrap().len(), 1, "only its own");
    }

    #[test]
    fn an_offline_machine_joins_and_renews_with_files() {
        let ca = TestMachine::founded("press");
        let weld = TestMachine::empty("weld");
        let request_file = request(&weld);
        assert_eq!(
            fs::read(&request_file).unwrap(),
            fs::read(request(&weld)).unwrap(),
            "another key was made"
        );
        let response = sign(&ca, request_file, None).unwrap();
        for file in [weld.outside_path("request.txt"), response.clone()] {
            assert!(!fs::read_to_string(file).unwrap().contains("PRIVATE"), "a key is on the stick");
        }
        let (first, was_renewed) = install(&weld, response.clone()).unwrap();
        assert_eq!((first.role(), first.name(), was_renewed), (Role::Node, "weld", false));
        assert_eq!(first.cluster(), ca.identity().cluster());
        assert!(!weld.data().join(REQUEST_DIRECTORY).join("request.key").exists(), "a used key was left");
        let again = install(&weld, response).map(drop).unwrap_err();
        assert!(again.text().contains("no pending request"), "{}", again.text());

        let request_file = request(&weld);
        let without_node = sign(&ca, request_file.clone(), None).unwrap_err();
        assert!(without_node.text().contains(&format!("--node {}", first.node())), "{}", without_node.text());
        let response = sign(&ca, request_file, Some(first.node())).unwrap();
        let (second, was_renewed) = install(&weld, response).unwrap();
        assert_eq!((second.node(), was_renewed), (first.node(), true));
        assert_ne!(second.holder().serial, first.holder().serial);
    }

    #[test]
    fn a_response_for_another_machine_is_not_installed() {
        let ca = TestMachine::founded("press");
        let weld = TestMachine::empty("weld");
        let paint = TestMachine::empty("paint");
        let response = sign(&ca, request(&weld), None).unwrap();
        request(&paint);
        assert!(install(&paint, response.clone()).is_err(), "a certificate for another key was installed");
        assert!(!paint.data().join(IDENTITY_DIRECTORY).join("cert.pem").exists());
        let (first, _) = install(&weld, response).unwrap();

        // The key is right, but the operator signed it for another node's id.
        let request_file = request(&weld);
        let wrong = sign(&ca, request_file, Some(ca.identity().node())).unwrap();
        assert!(install(&weld, wrong).is_err(), "the machine became another one");
        assert_eq!(weld.identity().holder(), first.holder());
    }

    #[test]
    fn an_invalid_request_is_not_signed() {
        let ca = TestMachine::founded("press");
        let file = ca.outside_path("no-request.txt");
        let pem =
            |label: &str, base64: &str| format!("-----BEGIN {label}-----\n{base64}\n-----END {label}-----\n");
        for text in [
            "hello".to_owned(),
            pem("CERTIFICATE", "MAA="),
            pem("CERTIFICATE REQUEST", "MAA="),
            pem("CERTIFICATE REQUEST", &"AAAA".repeat(2000)),
            "x".repeat(1 << 20),
        ] {
            fs::write(&file, text).unwrap();
            let failure = sign(&ca, file.clone(), None).unwrap_err();
            assert!(failure.text().contains("cannot sign the request\n  why: "), "{}", failure.text());
            assert_eq!(failure.exit, Exit::Failure);
        }
    }

    #[test]
    fn a_renewal_is_for_one_known_node_and_keeps_its_role() {
        let mut newer = issued("press", 1, "0c");
        newer.issued = 20;
        newer.name = "press-2".to_owned();
        let rows = [issued("press", 1, "0a"), newer, issued("weld", 2, "0b")];
        let subject = renewal_subject(&rows, "01", None, None).unwrap();
        assert_eq!((subject.node, subject.name.as_str()), (NodeId::from_bytes([1; 16]), "press-2"));
        let other = renewal_subject(&rows, "01", Some(Role::Gateway), None).unwrap_err();
        assert!(other.text().contains("cannot change the role"), "{}", other.text());
        assert!(renewal_subject(&rows, "0", None, None).unwrap_err().text().contains("it matches press-2"));
        assert!(renewal_subject(&rows, "ff", None, None).unwrap_err().text().contains("certs issued"));
        let id = NodeId::from_bytes([9; 16]).to_string();
        let unknown = renewal_subject(&rows, &id, Some(Role::Client), Some("camera".to_owned())).unwrap();
        assert_eq!((unknown.role, unknown.name.as_str()), (Role::Client, "camera"));
    }
}
