//! The files of offline enrolment, which a person carries between machines. They are text, and contain no secrets.
//!
//! ```text
//! Lineside: a request for a certificate. Nothing in this file is secret.
//! name: press
//!
//! -----BEGIN CERTIFICATE REQUEST-----
//! MIHn…
//! -----END CERTIFICATE REQUEST-----
//! ```
//!
//! The header above the PEM blocks is for people; only the blocks are verified cryptographically. These files are kept
//! on USB sticks, whose file systems have neither permissions nor hard links, and may come back with other line
//! endings.

use std::{
    fmt,
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Write as _},
    path::Path,
};

use anyhow::anyhow;
use lineside_wire::display::printable;

use crate::exit::{Exit, Failure, OrFail as _};

/// The size limit for reading a file, in bytes. The largest possible response is smaller.
const FILE_BYTES_MAX: u64 = 2 << 20;

/// The file name that means stdin.
const STDIN: &str = "-";

/// The start of a PEM block.
const PEM_BEGIN: &str = "-----BEGIN ";

/// A header for people, followed by PEM blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PemFile {
    header: String,
    pem: String,
}

impl PemFile {
    /// Creates a file with a title line and these PEM blocks.
    pub(super) fn new(title: &str, pem: String) -> Self {
        Self { header: format!("{title}\n"), pem }
    }

    /// Adds a field to the header.
    pub(super) fn with_field(mut self, key: &str, value: impl fmt::Display) -> Self {
        let value = printable(&value.to_string());
        self.header.push_str(&format!("{key}: {value}\n"));
        self
    }

    /// Returns the value of the first header field with this key.
    pub(super) fn field(&self, key: &str) -> Option<&str> {
        self.header.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(": "))
    }

    pub(super) fn pem(&self) -> &str {
        &self.pem
    }

    /// Splits a file's text into the header and the PEM blocks.
    fn parse(text: &str) -> Self {
        let at = text.find(PEM_BEGIN).unwrap_or(text.len());
        let (header, pem) = text.split_at(at);
        Self { header: format!("{}\n", header.trim_end()), pem: pem.to_owned() }
    }

    /// Reads a file, or stdin for `-`, without validating its content.
    pub(super) fn read(file: &Path, what: &str) -> Result<Self, Failure> {
        let text = if file.as_os_str() == STDIN {
            read_bounded(io::stdin().lock())
        } else {
            File::open(file).and_then(read_bounded)
        };
        let text = text.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => anyhow!("{} is not a text file", file.display()),
            _ => anyhow!("{}: {error}", file.display()),
        });
        let remedy = "name a file that `lineside certs request` or `lineside certs sign` wrote";
        text.map(|text| Self::parse(&text)).or_fail(Exit::Failure, what, remedy)
    }

    /// Writes a new file, with the file system's default permissions. An existing file is never replaced.
    pub(super) fn write(&self, file: &Path) -> Result<(), Failure> {
        write_atomically(file, self.to_string().as_bytes()).or_fail(
            Exit::Failure,
            format!("cannot write {}", file.display()),
            "pass --out with a new file on a disk with free space",
        )
    }
}

impl fmt::Display for PemFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}", self.header, self.pem)
    }
}

fn read_bounded(from: impl io::Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    from.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 <= FILE_BYTES_MAX {
        lineside_disk::text::read(bytes).map_err(|_| io::ErrorKind::InvalidData.into())
    } else {
        Err(io::Error::other(format!("it is longer than {FILE_BYTES_MAX} bytes")))
    }
}

/// Writes a file atomically, without relying on permissions or hard links.
fn write_atomically(file: &Path, bytes: &[u8]) -> io::Result<()> {
    if fs::symlink_metadata(file).is_ok() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    let mut temporary = file.as_os_str().to_owned();
    temporary.push(".part");
    let opened = OpenOptions::new().write(true).create(true).truncate(true).open(&temporary);
    let written = opened.and_then(|mut opened| {
        opened.write_all(bytes)?;
        // The USB stick may be removed immediately afterwards.
        opened.sync_all()?;
        lineside_disk::rename(temporary.as_ref(), file)
    });
    if written.is_err() {
        drop(fs::remove_file(&temporary));
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_file() -> PemFile {
        let pem = "-----BEGIN CERTIFICATE REQUEST-----\nBwcH\n-----END CERTIFICATE REQUEST-----\n";
        PemFile::new("a request", pem.to_owned()).with_field("name", "press")
    }

    #[test]
    fn a_file_round_trips_with_lf_and_crlf() {
        let text = request_file().to_string();
        for text in [text.clone(), text.replace('\n', "\r\n")] {
            let read = PemFile::parse(&text);
            assert_eq!(read.field("name"), Some("press"));
            assert_eq!(read.pem().replace("\r\n", "\n"), request_file().pem());
        }
        let without_block = PemFile::parse("hello");
        assert_eq!((without_block.field("name"), without_block.pem()), (None, ""));
    }

    #[test]
    fn a_field_value_cannot_inject_lines() {
        let request_file = request_file().with_field("of", "press\nrenews: x");
        assert_eq!(PemFile::parse(&request_file.to_string()).field("renews"), None);
    }

    #[test]
    fn an_existing_file_is_not_replaced_and_no_temporary_file_remains() {
        let stick = tempfile::tempdir().unwrap();
        let file = stick.path().join("request.pem");
        request_file().write(&file).unwrap();
        assert_eq!(PemFile::read(&file, "cannot read").unwrap().to_string(), format!("{}", request_file()));
        let failure = request_file().with_field("name", "weld").write(&file).unwrap_err();
        assert!(failure.text().contains("a new file"), "{}", failure.text());
        assert!(request_file().write(&stick.path().join("no/such/place")).is_err());
        assert_eq!(fs::read_dir(stick.path()).unwrap().count(), 1);
        fs::write(&file, "x".repeat(3 << 20)).unwrap();
        assert!(PemFile::read(&file, "cannot read").unwrap_err().text().contains("longer than"));
    }
}
