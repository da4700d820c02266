//! `lineside certs init | admin | issue`: identities whose key is made here.

use std::path::{Path, PathBuf};

use clap::Args;
use lineside_certs::{AUTHORITY_DIRECTORY, IDENTITY_DIRECTORY, Identity, IdentityError, Subject, disk};
use lineside_wire::Role;

use super::{
    identity_facts,
    local_authority::{AuthorityArgs, now, unusable_authority, unusable_identity},
};
use crate::{
    exit::{Exit, Failure, OrFail as _, Outcome},
    output::{self, Format},
    shared_args::{SettingsArgs, flags},
};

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
        let (data, identity, flag) = self.make()?;
        let cluster = identity.cluster();
        let node = identity.node();
        let name = identity.name();
        let directories = [AUTHORITY_DIRECTORY, IDENTITY_DIRECTORY].map(|name| data.join(name));
        let [authority, own] = directories.each_ref().map(|directory| directory.display());
        let text = format!(
            "cluster    {cluster}\nnode       {node} ({name})\nauthority  {authority}\nidentity   {own}\n"
        );
        let mut facts = identity_facts(identity.role(), node, name, &directories[1]);
        facts["cluster"] = cluster.to_string().into();
        facts["authority"] = authority.to_string().into();
        format.write(text, &facts)?;
        output::note(format_args!(
            "\nAnyone who has {authority} can admit members, and without it no one can. `lineside certs \
             passphrase` encrypts its key.\nBack it up: lineside backup DIR{flag}\nStart this member: lineside \
             up{flag}\nCreate a join command for each further machine: lineside token create{flag}",
        ));
        Ok(Exit::Ok)
    }

    /// The data directory and its new identity, and the flag that names that directory.
    fn make(self) -> Result<(PathBuf, Identity, String), Failure> {
        let config = self.settings.load(flags([("member.name", "--name", self.name)]))?.config;
        let data = config.data_dir();
        let name = config.name();
        let what = format!("cannot create a cluster in {}", data.display());
        prepare(&data, &what)?;
        let (identity, made) = Identity::ensure(&data, &name, Role::Node, true, now())
            .map_err(|error| unusable_identity(&what, &error))?;
        if !made {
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
        let out = self.out.clone();
        let subject = self.make()?;
        write(format, &subject, &out)?;
        output::note(format_args!(
            "\nValid for a day, and not renewed. To use it:\n  lineside models load MODEL --identity {}",
            out.display()
        ));
        Ok(Exit::Ok)
    }

    fn make(self) -> Result<Subject, Failure> {
        make(self.ca, Role::Admin, &self.name, &self.out)
    }
}

impl IssueArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let role = self.role;
        let out = self.out.clone();
        let subject = self.make()?;
        write(format, &subject, &out)?;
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

    fn make(self) -> Result<Subject, Failure> {
        make(self.ca, self.role, &self.name, &self.out)
    }
}

/// Writes whose identity is in a directory now.
fn write(format: Format, subject: &Subject, out: &Path) -> anyhow::Result<()> {
    let Subject { role, node, name } = subject;
    let text = format!("{role} {node} ({name}) in {}\n", out.display());
    format.write(text, &identity_facts(*role, *node, name, out))
}

/// Makes an identity, key and all, in a directory.
fn make(ca: AuthorityArgs, role: Role, name: &str, out: &Path) -> Result<Subject, Failure> {
    let what = format!("cannot create an identity for {name:?}");
    let ca = ca.open(&what)?;
    check_free(out)?;
    let subject = Subject::new(role, name);
    let issued = ca.authority.issue(&subject, ca.now).map_err(|error| unusable_authority(&what, &error))?;
    let what = format!("cannot write the identity to {}", out.display());
    Identity::store(out, &issued).map_err(|error| unusable_identity(&what, &error))?;
    Ok(subject)
}

/// Makes sure of a place for an identity before something is used up for it: a token, a line in the audit log.
pub(super) fn check_free(out: &Path) -> Result<(), Failure> {
    let what = format!("cannot write the identity to {}", out.display());
    match Identity::load(out) {
        Err(IdentityError::Missing(_)) => prepare(out, &what),
        Ok(_) | Err(_) => {
            let error = IdentityError::Exists(out.to_owned());
            Err(unusable_identity(&what, &error))
        }
    }
}

/// Makes a directory that only its owner can enter; closes one that is there and empty.
pub(super) fn prepare(directory: &Path, what: &str) -> Result<(), Failure> {
    let made = disk::make_private_directory(directory).and_then(|()| disk::tighten_if_empty(directory));
    made.or_fail(Exit::Failure, what, "name a directory that this user may write")?;
    disk::check_directory(directory).or_fail(Exit::Config, what, "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::certs::tests::TestMachine;

    #[test]
    fn a_cluster_is_made_once() {
        let machine = TestMachine::empty("press");
        let init = || InitArgs { settings: machine.settings(), name: Some("press".to_owned()) }.make();
        let (_, identity, flag) = init().unwrap();
        assert!(flag.starts_with(" --data-dir "), "{flag}");
        assert_eq!((identity.name(), identity.role()), ("press", Role::Node));
        let refused = init().map(drop).unwrap_err();
        assert!(refused.text().contains("never replaced"), "{}", refused.text());
        assert_eq!(machine.identity().node(), identity.node());
    }

    #[test]
    fn an_admin_is_made_for_a_day_and_never_over_another_identity() {
        let machine = TestMachine::founded("press");
        let out = machine.beside("me");
        let admin = || AdminArgs { ca: machine.ca(), name: "me".to_owned(), out: out.clone() }.make();
        let subject = admin().unwrap();
        let made = Identity::load(&out).unwrap();
        assert_eq!((made.role(), made.node(), made.name()), (Role::Admin, subject.node, "me"));
        let day = std::time::Duration::from_secs(24 * 3600);
        assert!(made.expires_in(now()).unwrap() <= day);
        assert!(admin().unwrap_err().text().contains("never replaced"));
    }

    #[test]
    fn an_identity_for_another_machine_is_of_the_same_cluster() {
        let machine = TestMachine::founded("press");
        let out = machine.beside("weld");
        let order = |name: &str| IssueArgs {
            ca: machine.ca(),
            role: Role::Gateway,
            name: name.to_owned(),
            out: out.clone(),
        };
        assert!(order("we/ld").make().unwrap_err().text().contains("cannot be a name"));
        order("weld").make().unwrap();
        let made = Identity::load(&out).unwrap();
        assert_eq!((made.cluster(), made.role()), (machine.identity().cluster(), Role::Gateway));
    }

    #[test]
    fn who_has_no_authority_hears_where_to_go() {
        let machine = TestMachine::empty("weld");
        let admin = AdminArgs { ca: machine.ca(), name: "me".to_owned(), out: machine.beside("me") };
        let refused = admin.make().unwrap_err();
        assert_eq!(refused.exit, Exit::Failure);
        assert!(refused.text().contains("on a CA host"), "{}", refused.text());
        assert!(!machine.beside("me").exists());
    }
}
