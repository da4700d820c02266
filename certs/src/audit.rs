//! The CA's audit log: one JSON object per line for everything that was issued, rejected or revoked.
//!
//! A line is synced to disk before the result is returned. Rejections, which any peer can cause, are written without a
//! sync and are rate-limited: see [`refusals`](crate::authority). The log contains no secrets: tokens appear by their
//! id. Each line is also emitted as an event of the `tracing` target `audit`.

mod changes;

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    path::Path,
    time::SystemTime,
};

use lineside_wire::{ContentHash, ModelName, ModelVersion, NodeId, Role, time::unix_seconds};
use parking_lot::Mutex;
use serde::Serialize;
use x509_parser::time::ASN1Time;

pub use self::changes::{AuditEvent, AuditLog};
use crate::disk::{self, SECRET_MODE};

const FILE: &str = "audit.jsonl";
const OLDER_FILE: &str = "audit.jsonl.1";
/// The size at which the file is rotated, in bytes. The two files together hold on the order of 100,000 lines.
const BYTES_MAX: u64 = 16 * 1024 * 1024;

static WRITING: Mutex<()> = Mutex::new(());

/// An event of the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Event {
    AuthorityCreated,
    TokenCreated,
    TokenUsed,
    /// The response to a join was sent again, for the same token and public key.
    TokenAnsweredAgain,
    TokenRefused,
    TokenRevoked,
    CertificateIssued,
    CertificateRenewed,
    RenewalRefused,
    WebCertificateIssued,
    WebCertificateRefused,
    CertificateRevoked,
    NodeRevoked,
    ApiKeyCreated,
    ApiKeyUpdated,
    ApiKeyRotated,
    /// The policy of a client's certificate was changed.
    PolicyUpdated,
    ApiKeyRevoked,
    RotationStarted,
    RotationFinished,
    PassphraseSet,
    PassphraseRemoved,
    /// The CA was exported for another member. Only that member's log records whether it arrived.
    CaKeySent,
    CaKeyReceived,
    CaRestored,
    CaResumed,
    ModelSigned,
    /// A model was added to the cluster through the member that owns this log.
    ModelBrought,
    /// The trust list of another CA host was merged.
    TrustMerged,
    /// The change in the preceding lines could not be written, and did not take effect.
    NotDone,
    #[serde(untagged)]
    Change(AuditEvent),
}

/// An entry of the audit log. Fields that do not apply to the event are omitted.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Line {
    pub(crate) event: Event,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// The id of an API key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<NodeId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) role: Option<Role>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) serial: Option<String>,
    /// The serial number of the certificate that a renewal replaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replaces: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) generation: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<String>,
    /// The content hash of the model's files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) contents: Option<String>,
    /// The expiry time, in seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ends: Option<u64>,
    /// The address or name of the requester.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    /// How many rejections of the same kind were suppressed before this one.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) left_out: u64,
    /// Requested extensions or names that were not granted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) ignored: Vec<String>,
    /// The number of the resulting trust list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trust: Option<u64>,
}

impl Line {
    pub(crate) const fn new(event: Event) -> Self {
        Self {
            event,
            token: None,
            key: None,
            node: None,
            role: None,
            name: None,
            serial: None,
            replaces: None,
            generation: None,
            model: None,
            version: None,
            contents: None,
            ends: None,
            from: None,
            reason: None,
            left_out: 0,
            ignored: Vec::new(),
            trust: None,
        }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
const fn is_zero(count: &u64) -> bool {
    *count == 0
}

#[derive(Serialize)]
struct DatedLine<'a> {
    at: String,
    #[serde(flatten)]
    line: &'a Line,
}

/// Records that the author `by` added a model to the cluster through this member.
///
/// `directory` is the member's own, since only a CA host has the CA's log.
///
/// # Errors
/// The log cannot be written.
pub fn note_model(
    directory: &Path,
    (name, version, contents): (&ModelName, ModelVersion, ContentHash),
    by: &str,
    now: SystemTime,
) -> io::Result<()> {
    let line = Line {
        model: Some(name.to_string()),
        version: Some(version.to_string()),
        contents: Some(contents.to_string()),
        from: Some(by.to_owned()),
        ..Line::new(Event::ModelBrought)
    };
    append(directory, &[line], now)
}

/// Appends lines to the audit log in `directory`, and syncs it to disk.
pub(crate) fn append(directory: &Path, lines: &[Line], now: SystemTime) -> io::Result<()> {
    write(directory, lines, now)?.map_or(Ok(()), |file| file.sync_all())
}

/// Appends lines without syncing. This suffices for rejections, which grant nothing.
pub(crate) fn append_unsynced(directory: &Path, lines: &[Line], now: SystemTime) -> io::Result<()> {
    write(directory, lines, now).map(drop)
}

/// Appends lines, rotating the log if it is full. Returns the file, or `None` if `lines` is empty.
fn write(directory: &Path, lines: &[Line], now: SystemTime) -> io::Result<Option<File>> {
    if lines.is_empty() {
        return Ok(None);
    }
    let at = rfc3339(now);
    let texts: Vec<String> = lines
        .iter()
        .map(|line| serde_json::to_string(&DatedLine { at: at.clone(), line }))
        .collect::<Result<_, _>>()
        .map_err(io::Error::other)?;
    // Two threads that both rotate would drop the older file.
    let _guard = WRITING.lock();
    let mut file = open(directory)?;
    if file.metadata()?.len() >= BYTES_MAX {
        std::fs::rename(directory.join(FILE), directory.join(OLDER_FILE))?;
        file = open(directory)?;
    }
    if file.metadata()?.len() == 0 {
        // Syncing a new file does not make its name durable.
        disk::sync_directory(directory)?;
    }
    let mut bytes = texts.join("\n") + "\n";
    if has_partial_line(&mut file)? {
        bytes.insert(0, '\n');
    }
    file.write_all(bytes.as_bytes())?;
    for text in &texts {
        tracing::info!(target: "audit", line = %text, "audit");
    }
    Ok(Some(file))
}

fn open(directory: &Path) -> io::Result<File> {
    disk::open_to_append(&directory.join(FILE), SECRET_MODE)
}

/// Returns whether a power cut left an incomplete last line, which would corrupt the next one.
fn has_partial_line(file: &mut File) -> io::Result<bool> {
    if file.metadata()?.len() == 0 {
        return Ok(false);
    }
    let mut last = [0];
    file.seek(SeekFrom::End(-1))?;
    file.read_exact(&mut last)?;
    Ok(last != *b"\n")
}

/// Formats a time as RFC 3339, in UTC.
fn rfc3339(at: SystemTime) -> String {
    let seconds = unix_seconds(at);
    let at = i64::try_from(seconds).ok().and_then(|seconds| ASN1Time::from_timestamp(seconds).ok());
    let Some(at) = at else { return format!("{seconds} s after 1970") };
    let at = at.to_datetime();
    let year = at.year();
    let month = u8::from(at.month());
    let day = at.day();
    format!("{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z", at.hour(), at.minute(), at.second())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::x509::since_1970;

    fn lines(directory: &Path) -> Vec<String> {
        fs::read_to_string(directory.join(FILE)).unwrap().lines().map(str::to_owned).collect()
    }

    #[test]
    fn a_line_says_when_and_what_and_no_more() {
        let home = tempfile::tempdir().unwrap();
        let line = Line { token: Some("0102".to_owned()), ..Line::new(Event::TokenRevoked) };
        append(home.path(), &[line], since_1970(1_795_514_820)).unwrap();
        let expected = r#"{"at":"2026-11-24T10:07:00Z","event":"token_revoked","token":"0102"}"#;
        assert_eq!(lines(home.path()), [expected]);
    }

    #[test]
    fn a_line_that_was_cut_off_does_not_take_the_next_one_along() {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join(FILE), "{\"at\":").unwrap();
        append(home.path(), &[Line::new(Event::NodeRevoked)], SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(lines(home.path()).len(), 2);
        assert!(lines(home.path())[1].ends_with(r#""event":"node_revoked"}"#));
    }

    #[test]
    fn a_long_diary_is_begun_anew_and_the_one_before_it_kept() {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join(FILE), vec![b'\n'; usize::try_from(BYTES_MAX).unwrap()]).unwrap();
        append(home.path(), &[Line::new(Event::NodeRevoked)], SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(lines(home.path()).len(), 1);
        assert_eq!(fs::metadata(home.path().join(OLDER_FILE)).unwrap().len(), BYTES_MAX);
    }
}
