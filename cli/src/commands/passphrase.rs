//! Reads the CA key's passphrase from a file that only its owner can read, or from the terminal. It never comes from an
//! argument or an environment variable, which other users of the machine could see.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
};

use clap::Args;
use lineside_certs::{PassphraseFileError, read_passphrase};
use zeroize::Zeroizing;

use crate::{
    config::Config,
    exit::{Exit, Failure},
};

/// The remedy for a file that does not contain a valid passphrase.
const FILE_FORMAT_REMEDY: &str = "write the passphrase into it as its only line";

/// The flag of every command that uses the CA key.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct PassphraseArgs {
    /// A file with the CA key's passphrase, readable only by its owner [default: certs.passphrase_file, else a prompt]
    #[arg(long, value_name = "FILE")]
    pub(crate) passphrase_file: Option<PathBuf>,
}

impl PassphraseArgs {
    /// Reads the existing passphrase of an encrypted key.
    pub(crate) fn present(&self, config: &Config) -> Result<Zeroizing<String>, Failure> {
        match self.file(config) {
            Some(file) => read_file(file),
            None => prompt_for("Passphrase of the CA key: "),
        }
    }

    /// Reads a new passphrase for an unencrypted key. The prompt asks twice.
    pub(crate) fn fresh(&self, config: &Config) -> Result<Zeroizing<String>, Failure> {
        fresh(self.file(config))
    }

    /// Returns the file that the flag or the settings name, if any.
    fn file<'a>(&'a self, config: &'a Config) -> Option<&'a Path> {
        self.passphrase_file.as_deref().or(config.certs.passphrase_file.0.as_deref())
    }
}

/// Reads a new passphrase from `file`, or else prompts for it twice.
pub(crate) fn fresh(file: Option<&Path>) -> Result<Zeroizing<String>, Failure> {
    let Some(file) = file else {
        let passphrase = prompt_for("New passphrase of the CA key: ")?;
        return if *passphrase == *prompt_for("Repeat it: ")? {
            Ok(passphrase)
        } else {
            Err(Failure::new(Exit::Failure, "no passphrase was set", "the two entries differ", "try again"))
        };
    };
    let passphrase = read_file(file)?;
    if passphrase.contains('\n') {
        return Err(unusable(
            file,
            "it has several lines, which cannot be typed at a prompt",
            FILE_FORMAT_REMEDY,
        ));
    }
    Ok(passphrase)
}

/// Reads the passphrase from a file.
fn read_file(file: &Path) -> Result<Zeroizing<String>, Failure> {
    read_passphrase(file).map_err(|error| {
        let remedy = match &error {
            PassphraseFileError::Unreadable(_) => {
                "name an existing, readable file with --passphrase-file or certs.passphrase_file"
            }
            // The error includes its own remedy.
            PassphraseFileError::Unsafe(_) => "",
            PassphraseFileError::TooLong | PassphraseFileError::NoText | PassphraseFileError::Empty => {
                FILE_FORMAT_REMEDY
            }
        };
        unusable(file, error, remedy)
    })
}

fn unusable(file: &Path, why: impl Display, remedy: &str) -> Failure {
    Failure::new(Exit::Config, format!("cannot use the passphrase in {}", file.display()), why, remedy)
}

/// Prompts on the terminal, without echo.
fn prompt_for(prompt: &str) -> Result<Zeroizing<String>, Failure> {
    let typed = rpassword::prompt_password(prompt).map(Zeroizing::new).map_err(|error| {
        Failure::new(
            Exit::Failure,
            "the passphrase of the CA key is needed, and cannot be prompted for",
            format!("there is no terminal ({error})"),
            "write it to a file with mode 0600, and name that with --passphrase-file, certs.passphrase_file \
             or, to replace a passphrase, --new-passphrase-file",
        )
    })?;
    if typed.is_empty() {
        Err(Failure::new(Exit::Failure, "no passphrase was given", "", "try again"))
    } else {
        Ok(typed)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    fn passphrase_file_with(text: &[u8], mode: u32) -> (tempfile::TempDir, PathBuf) {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("passphrase");
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        (home, file)
    }

    #[test]
    fn an_invalid_passphrase_file_is_rejected_with_a_remedy() {
        for text in [&b""[..], b"\n", &[b'x'; 5000], &[0xff, 0xfe]] {
            let (_home, file) = passphrase_file_with(text, 0o600);
            let rejection = read_file(&file).unwrap_err();
            assert!(rejection.exit == Exit::Config && rejection.text().contains("its only line"), "{text:?}");
        }
    }

    #[test]
    fn a_new_passphrase_has_one_line_but_an_existing_one_may_have_several() {
        let (_home, file) = passphrase_file_with(b"two short\nlines of words\n", 0o600);
        assert_eq!(*read_file(&file).unwrap(), "two short\nlines of words");
        assert!(fresh(Some(&file)).unwrap_err().text().contains("several lines"));
    }

    #[test]
    fn a_passphrase_that_others_can_read_is_rejected_with_a_remedy() {
        let (_home, file) = passphrase_file_with(b"four plain short words", 0o640);
        let rejection = read_file(&file).unwrap_err();
        assert_eq!(rejection.exit, Exit::Config);
        assert!(rejection.text().contains("chmod 600"), "{}", rejection.text());
        let missing = read_file(Path::new("/no/such/file")).unwrap_err();
        assert!(missing.text().contains("--passphrase-file"), "{}", missing.text());
    }

    #[test]
    fn the_flag_wins_over_the_setting() {
        let (_home, one) = passphrase_file_with(b"four plain short words", 0o600);
        let (_other, another) = passphrase_file_with(b"four other short words", 0o600);
        let mut config = Config::default();
        config.certs.passphrase_file.0 = Some(one);
        let none = PassphraseArgs::default();
        assert_eq!(*none.present(&config).unwrap(), "four plain short words");
        let named = PassphraseArgs { passphrase_file: Some(another) };
        assert_eq!(*named.present(&config).unwrap(), "four other short words");
        assert_eq!(*named.fresh(&config).unwrap(), "four other short words");
    }
}
