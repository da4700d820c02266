//! `lineside certs passphrase`: encrypts the CA key, so that a copy of the CA's files is not enough to sign.

use std::path::PathBuf;

use clap::Args;

use super::local_authority::{AuthorityArgs, LocalAuthority};
use crate::{
    commands::{
        connect::{members_from_here, running_here},
        passphrase,
        unusable::unusable_authority,
    },
    exit::{Exit, Failure, Outcome},
    output::{self, Format},
};

/// `lineside certs passphrase`.
#[derive(Debug, Args)]
pub(crate) struct PassphraseCommandArgs {
    #[command(flatten)]
    ca: AuthorityArgs,
    /// A file with the new passphrase, if the key already has one [default: prompt for it]
    #[arg(long, value_name = "FILE")]
    new_passphrase_file: Option<PathBuf>,
    /// Remove the passphrase
    #[arg(long, conflicts_with = "new_passphrase_file")]
    remove: bool,
}

impl PassphraseCommandArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let remove = self.remove;
        let ca = self.change()?;
        let done = if remove { "the key is no longer encrypted" } else { "the key is encrypted" };
        let directory = ca.directory();
        let json = serde_json::json!({"authority": directory, "encrypted": !remove});
        format.write(format_args!("{}: {done}\n", directory.display()), &json)?;
        if remove {
            return Ok(Exit::Ok);
        }
        output::note(
            "\nThe passphrase cannot be recovered: without it, or an unencrypted backup of the key, no \
             machine can\njoin again, and certificates expire. Earlier backups are not encrypted.",
        );
        if ca.config.certs.passphrase_file.0.is_none() {
            output::note(
                "A member on this machine needs it to admit machines and to renew certificates: write it to \
                 a\nfile with mode 0600 and set certs.passphrase_file.",
            );
        }
        let own = running_here(&ca.config).ok().map(|member| member.node);
        let members = own.and_then(|_| members_from_here(&ca.config).ok()).unwrap_or_default();
        let hosts = members
            .into_iter()
            .filter(|row| Some(row.node) != own && row.member.as_ref().is_some_and(|it| it.authority));
        let hosts = Vec::from_iter(hosts.map(|row| row.name));
        let others =
            if hosts.is_empty() { "any other CA host".to_owned() } else { output::abbreviated_list(&hosts) };
        output::note(format_args!(
            "Only this machine's copy is encrypted. The key on {others} is unchanged: run this there, too."
        ));
        if own.is_some() {
            output::note("The local member keeps the key unlocked until it exits.");
        }
        Ok(Exit::Ok)
    }

    fn change(self) -> Result<LocalAuthority, Failure> {
        let what = "cannot change the passphrase of the CA key";
        let flag = self.ca.passphrase.clone();
        let ca = self.ca.open(what)?;
        let new = match (self.remove, ca.locked) {
            (true, true) => None,
            (true, false) => {
                let why = "the CA key has none";
                return Err(Failure::new(Exit::Failure, "there is no passphrase to remove", why, ""));
            }
            (false, true) => Some(passphrase::fresh(self.new_passphrase_file.as_deref())?),
            (false, false) if self.new_passphrase_file.is_some() => {
                Some(passphrase::fresh(self.new_passphrase_file.as_deref())?)
            }
            (false, false) => Some(flag.fresh(&ca.config)?),
        };
        let new = new.as_ref().map(|text| text.as_str());
        ca.authority.set_passphrase(new).map_err(|error| unusable_authority(what, &error))?;
        Ok(ca)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use lineside_certs::Authority;

    use super::*;
    use crate::commands::{certs::tests::TestMachine, passphrase::PassphraseArgs};

    fn passphrase(machine: &TestMachine, name: &str, text: &str) -> PathBuf {
        let file = machine.outside_path(name);
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        file
    }

    #[test]
    fn a_key_is_locked_opened_with_its_passphrase_and_unlocked_again() {
        let machine = TestMachine::founded("press");
        let one = passphrase(&machine, "one", "four plain short words");
        let two = passphrase(&machine, "two", "four other short words");
        let ca = |file: &PathBuf| AuthorityArgs {
            settings: machine.settings(),
            passphrase: PassphraseArgs { passphrase_file: Some(file.clone()) },
        };
        let change = |file, new, remove| {
            let ca = ca(file);
            PassphraseCommandArgs { ca, new_passphrase_file: new, remove }.change()
        };
        change(&one, None, false).map(drop).unwrap();
        assert!(Authority::is_locked(&machine.authority()).unwrap());
        assert!(ca(&one).open("cannot").is_ok());
        let wrong = ca(&two).open("cannot make a token").map(drop).unwrap_err();
        assert!(wrong.text().contains("passphrase"), "{}", wrong.text());

        change(&one, Some(two.clone()), false).map(drop).unwrap();
        assert!(ca(&one).open("cannot").is_err() && ca(&two).open("cannot").is_ok());
        change(&two, None, true).map(drop).unwrap();
        assert!(!Authority::is_locked(&machine.authority()).unwrap());
        let nothing = change(&two, None, true).map(drop).unwrap_err();
        assert!(nothing.text().contains("has none"), "{}", nothing.text());
    }
}
