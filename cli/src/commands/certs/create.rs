//! `lineside certs init | admin | issue`: creates identities whose keys are generated on this machine.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use lineside_certs::{
    AUTHORITY_DIRECTORY, IDENTITY_DIRECTORY, Identity, IdentityError, Lifetimes, Subject, disk,
};
use lineside_wire::{Role, duration};

use super::{
    identity_json,
    local_authority::{AuthorityArgs, now},
};
use crate::{
    commands::unusable::{unusable_authority, unusable_identity},
    exit::{Exit, Failure, OrFail as _, Outcome},
    output::{self, Format},
    shared_args::{SettingsArgs, flags},
};

/// The longest lifetime of an admin. Another CA host remembers a revoked serial number for at least this long.
const ADMIN_LIFETIME_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// `lineside certs init`.
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// The name of the cluster and of this machine [default: the host name]
    #[arg(long)]
    name: Option<String>,
}

/// `lineside certs admin`.
#[derive(Debug, Args)]
pub(crate) struct AdminArgs {
    #[command(flatten)]
    ca: AuthorityArgs,
    /// The admin's name
    #[arg(long, default_value = "admin")]
    name: String,
    /// How long it is valid, up to 365d, such as for a CI job [default: 24h]
    #[arg(long, value_name = "TIME", value_parser = admin_lifetime)]
    expires: Option<Duration>,
    /// The directory to create, for --identity of other commands
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// `lineside certs issue`.
#[derive(Debug, Args)]
pub(crate) struct IssueArgs {
    #[command(flatten)]
    ca: AuthorityArgs,
    /// The role: node, gateway, client or admin
    #[arg(long)]
    role: Role,
    /// The name in the certificate
    #[arg(long)]
    name: String,
    /// The directory to create; copy it to <data directory>/identity on the target machine
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

impl InitArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let (data, identity, flag) = self.create()?;
        let cluster = identity.cluster();
        let node = identity.node();
        let name = identity.name();
        let directories = [AUTHORITY_DIRECTORY, IDENTITY_DIRECTORY].map(|name| data.join(name));
        let [authority, own] = directories.each_ref().map(|directory| directory.display());
        let text = format!(
            "cluster    {cluster}\nnode       {node} ({name})\nauthority  {authority}\nidentity   {own}\n"
        );
        let mut json = identity_json(identity.role(), node, name, &directories[1]);
        json["cluster"] = cluster.to_string().into();
        json["authority"] = authority.to_string().into();
        format.write(text, &json)?;
        output::note(format_args!(
            "\nAnyone who has {authority} can admit members, and without it no one can. `lineside certs \
             passphrase` encrypts its key.\nBack it up: lineside backup DIR{flag}\nStart this member: lineside \
             up{flag}\nCreate a join command for each further machine: lineside token create{flag}",
        ));
        Ok(Exit::Ok)
    }

    /// Creates the cluster. Returns the data directory, its new identity, and the flag that selects that directory.
    fn create(self) -> Result<(PathBuf, Identity, String), Failure> {
        let config = self.settings.load(flags([("member.name", "--name", self.name)]))?.config;
        let data = config.data_dir();
        let name = config.name();
        let what = format!("cannot create a cluster in {}", data.display());
        create_private_directory(&data, &what)?;
        let (identity, is_new) = Identity::ensure(&data, &name, Role::Node, true, now())
            .map_err(|error| unusable_identity(&what, &error))?;
        if !is_new {
            let what = format!("{} already belongs to the cluster {}", data.display(), identity.cluster());
            let remedy = "nothing was changed; `lineside certs show` shows it, and another --data-dir creates another \
             cluster";
            return Err(Failure::new(Exit::Failure, what, "an identity is never replaced", remedy));
        }
        Ok((data, identity, config.data_dir_flag()))
    }
}

impl AdminArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let (out, lifetime) = (
            self.out.clone(),
            match self.expires {
                None => "a day".to_owned(),
                Some(it) if it.as_secs() % 86_400 == 0 => format!("{}d", it.as_secs() / 86_400),
                Some(it) => duration::display(it).to_string(),
            },
        );
        let subject = self.create()?;
        print_identity(format, &subject, &out)?;
        output::note(format_args!(
            "\nValid for {lifetime}, and not renewed. To use it:\n  lineside models load MODEL --identity {}\nTo revoke it: \
             lineside certs revoke {}",
            out.display(),
            subject.node
        ));
        Ok(Exit::Ok)
    }

    fn create(self) -> Result<Subject, Failure> {
        create(self.ca, (Role::Admin, self.expires), &self.name, &self.out)
    }
}

impl IssueArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let role = self.role;
        let out = self.out.clone();
        let subject = self.create()?;
        print_identity(format, &subject, &out)?;
        output::note(match role {
            Role::Node | Role::Gateway => format!(
                "\nOn that machine:\n  copy {} to DATA/{IDENTITY_DIRECTORY}, readable by its owner only, then delete it \
                 here\n  lineside {role} --data-dir DATA",
                out.display(),
            ),
            Role::Client | Role::Admin => {
                format!("\nTo use it:\n  lineside members --identity {}", out.display())
            }
        });
        Ok(Exit::Ok)
    }

    fn create(self) -> Result<Subject, Failure> {
        create(self.ca, (self.role, None), &self.name, &self.out)
    }
}

fn admin_lifetime(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_secs(60)..=ADMIN_LIFETIME_MAX;
    duration::parse(text)
        .filter(|it| allowed.contains(it))
        .ok_or("expected a duration from 1m to 365d, such as 90d")
}

/// Prints the subject and the directory of a new identity.
fn print_identity(format: Format, subject: &Subject, out: &Path) -> anyhow::Result<()> {
    let Subject { role, node, name } = subject;
    let text = format!("{role} {node} ({name}) in {}\n", out.display());
    format.write(text, &identity_json(*role, *node, name, out))
}

/// Creates an identity, including its key, in the directory `out`. Only an admin has its own lifetime.
fn create(
    ca: AuthorityArgs,
    (role, lifetime): (Role, Option<Duration>),
    name: &str,
    out: &Path,
) -> Result<Subject, Failure> {
    let what = format!("cannot create an identity for {name:?}");
    let ca = ca.open(&what)?;
    check_free(out)?;
    let subject = Subject::new(role, name);
    let usual = ca.config.lifetimes();
    let authority =
        ca.authority.with_lifetimes(Lifetimes { admin: lifetime.unwrap_or(usual.admin), ..usual });
    let issued = authority.issue(&subject, ca.now).map_err(|error| unusable_authority(&what, &error))?;
    let what = format!("cannot write the identity to {}", out.display());
    Identity::store(out, &issued).map_err(|error| unusable_identity(&what, &error))?;
    Ok(subject)
}

/// Checks that `out` can take a new identity, before a token or an audit log entry is spent on it.
pub(super) fn check_free(out: &Path) -> Result<(), Failure> {
    let what = format!("cannot write the identity to {}", out.display());
    match Identity::load(out) {
        Err(IdentityError::Missing(_)) => create_private_directory(out, &what),
        Ok(_) | Err(_) => {
            let error = IdentityError::Exists(out.to_owned());
            Err(unusable_identity(&what, &error))
        }
    }
}

/// Creates a directory that only its owner can access, or restricts an existing empty one.
pub(super) fn create_private_directory(directory: &Path, what: &str) -> Result<(), Failure> {
    let result = disk::make_private_directory(directory).and_then(|()| disk::tighten_if_empty(directory));
    result.or_fail(Exit::Failure, what, "name a directory that this user may write")?;
    disk::check_directory(directory).or_fail(Exit::Config, what, "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::certs::tests::TestMachine;

    #[test]
    fn a_cluster_is_created_only_once() {
        let machine = TestMachine::empty("press");
        let init = || InitArgs { settings: machine.settings(), name: Some("press".to_owned()) }.create();
        let (_, identity, flag) = init().unwrap();
        assert!(flag.starts_with(" --data-dir "), "{flag}");
        assert_eq!((identity.name(), identity.role()), ("press", Role::Node));
        let failure = init().map(drop).unwrap_err();
        assert!(failure.text().contains("never replaced"), "{}", failure.text());
        assert_eq!(machine.identity().node(), identity.node());
    }

    #[test]
    fn an_admin_identity_lasts_a_day_and_never_replaces_another() {
        let machine = TestMachine::founded("press");
        let out = machine.outside_path("me");
        let admin = || {
            AdminArgs { expires: None, ca: machine.ca(), name: "me".to_owned(), out: out.clone() }.create()
        };
        let subject = admin().unwrap();
        let identity = Identity::load(&out).unwrap();
        assert_eq!((identity.role(), identity.node(), identity.name()), (Role::Admin, subject.node, "me"));
        let day = std::time::Duration::from_secs(24 * 3600);
        assert!(identity.expires_in(now()).unwrap() <= day);
        assert!(admin().unwrap_err().text().contains("never replaced"));
    }

    #[test]
    fn an_identity_for_another_machine_is_of_the_same_cluster() {
        let machine = TestMachine::founded("press");
        let out = machine.outside_path("weld");
        let args = |name: &str| IssueArgs {
            ca: machine.ca(),
            role: Role::Gateway,
            name: name.to_owned(),
            out: out.clone(),
        };
        assert!(args("we/ld").create().unwrap_err().text().contains("cannot be a name"));
        args("weld").create().unwrap();
        let identity = Identity::load(&out).unwrap();
        assert_eq!((identity.cluster(), identity.role()), (machine.identity().cluster(), Role::Gateway));
    }

    #[test]
    fn without_a_ca_the_failure_points_to_a_ca_host() {
        let machine = TestMachine::empty("weld");
        let admin = AdminArgs {
            expires: None,
            ca: machine.ca(),
            name: "me".to_owned(),
            out: machine.outside_path("me"),
        };
        let failure = admin.create().unwrap_err();
        assert_eq!(failure.exit, Exit::Failure);
        assert!(failure.text().contains("on a CA host"), "{}", failure.text());
        assert!(!machine.outside_path("me").exists());
    }
}
