//! Decides when to reload the certificate and key files. Pure, apart from the file access itself.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf, time::SystemTime};

use lineside_certs::{Alarm, Renewal};
use lineside_gateway::{WebTls, WebTlsError};
use lineside_member_config::Config;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::time::Instant;

use super::manager::POLL_INTERVAL;

pub(super) type ReadResult = Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), WebTlsError>;

/// The paths of a certificate and its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CertificateFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

/// The modification time and length of both files, or `None` for a missing file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FileStamps([Option<(SystemTime, u64)>; 2]);

impl CertificateFiles {
    /// Returns the configured paths. Validation has ensured that both are set.
    pub(super) fn of(config: &Config) -> Self {
        let path = |file: &Option<PathBuf>| file.clone().unwrap_or_default();
        let gateway = &config.gateway;
        Self { certificate: path(&gateway.tls_certificate), key: path(&gateway.tls_key) }
    }

    pub(super) fn stat(&self) -> FileStamps {
        FileStamps([&self.certificate, &self.key].map(|path| {
            let metadata = fs::metadata(path).ok()?;
            Some((metadata.modified().ok()?, metadata.len()))
        }))
    }

    /// Takes the stamps before reading, so that a concurrent write is detected as a change.
    pub(super) fn stat_and_read(&self) -> (FileStamps, ReadResult) {
        let stamps = self.stat();
        if self.is_world_accessible() {
            tracing::warn!(
                key = %self.key.display(),
                "every user of this machine can read the key of the HTTPS certificate: restrict it with \
                 chmod o-rwx"
            );
        }
        (stamps, WebTls::read(&self.certificate, &self.key))
    }

    /// Whether all local users have access to the key. Group access may be intentional.
    fn is_world_accessible(&self) -> bool {
        fs::metadata(&self.key).is_ok_and(|metadata| metadata.permissions().mode() & 0o007 != 0)
    }
}

/// Tracks the files' stamps as of the last read and the last poll.
#[derive(Debug)]
pub(super) struct FileWatch {
    pair: CertificateFiles,
    read: FileStamps,
    seen: FileStamps,
    /// `None` before the first poll, which is due immediately.
    next_poll: Option<Instant>,
    /// The validity period of the certificate in use.
    validity: Option<Renewal>,
    /// Whether the approaching expiry has been logged.
    warned: bool,
}

impl FileWatch {
    pub(super) fn new(pair: CertificateFiles, read: FileStamps) -> Self {
        Self { pair, seen: read.clone(), read, next_poll: None, validity: None, warned: false }
    }

    /// Whether a poll is due. Polls are rate-limited, because only a pause between two of them distinguishes stable
    /// files from files being written.
    pub(super) fn is_due(&mut self, at: Instant) -> bool {
        let is_due = self.next_poll.is_none_or(|due| due <= at);
        if is_due {
            self.next_poll = Some(at + POLL_INTERVAL);
        }
        is_due
    }

    /// Records the validity period of a newly installed certificate.
    pub(super) fn set_validity(&mut self, validity: Option<Renewal>) {
        self.validity = validity;
        self.warned = false;
    }

    /// Returns true once per certificate, when it is about to expire or has expired.
    pub(super) fn take_expiry_warning(&mut self, now: SystemTime) -> bool {
        let soon = self.validity.is_some_and(|validity| validity.alarm(now) >= Alarm::Error);
        soon && !std::mem::replace(&mut self.warned, true)
    }

    pub(super) const fn pair(&self) -> &CertificateFiles {
        &self.pair
    }

    pub(super) fn set_paths(&mut self, pair: CertificateFiles) {
        self.pair = pair;
    }

    /// Whether the files have changed and are stable again. They are written one after the other, so an earlier read
    /// could find a mismatched pair.
    pub(super) fn needs_reload(&mut self, stamps: FileStamps) -> bool {
        let is_stable = self.seen == stamps;
        let is_new = self.read != stamps;
        self.seen = stamps;
        is_stable && is_new
    }

    /// Records a read, successful or not, so that the same files are not read again.
    pub(super) fn mark_read(&mut self, stamps: FileStamps) {
        self.read = stamps.clone();
        self.seen = stamps;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns stamps with these modification times, in seconds.
    fn written(certificate: u64, key: u64) -> FileStamps {
        let at = |seconds| Some((SystemTime::UNIX_EPOCH + Duration::from_secs(seconds), 100));
        FileStamps([at(certificate), at(key)])
    }

    #[test]
    fn a_new_pair_is_read_once_it_is_at_rest_and_only_once() {
        let mut watched = FileWatch::new(CertificateFiles::default(), written(0, 0));
        assert!(!watched.needs_reload(written(0, 0)));
        assert!(!watched.needs_reload(written(5, 0)), "the key is still to come");
        assert!(!watched.needs_reload(written(5, 6)), "it came just now");
        assert!(watched.needs_reload(written(5, 6)));
        watched.mark_read(written(5, 6));
        assert!(!watched.needs_reload(written(5, 6)));
    }

    #[test]
    fn files_that_are_gone_for_a_moment_are_read_when_they_are_back() {
        let mut watched = FileWatch::new(CertificateFiles::default(), written(0, 0));
        let gone = FileStamps([None, None]);
        assert!(!watched.needs_reload(gone.clone()));
        assert!(watched.needs_reload(gone.clone()), "and then told as missing, once");
        watched.mark_read(gone.clone());
        assert!(!watched.needs_reload(gone));
        assert!(!watched.needs_reload(written(9, 9)));
        assert!(watched.needs_reload(written(9, 9)));
    }

    #[test]
    fn they_are_looked_at_once_in_a_while_and_not_whenever_somebody_asks() {
        let start = Instant::now();
        let mut watched = FileWatch::new(CertificateFiles::default(), written(0, 0));
        let polls = (0..1000).filter(|n| watched.is_due(start + POLL_INTERVAL * *n / 100)).count();
        assert_eq!(polls, 10);
    }

    #[test]
    fn a_certificate_that_nobody_replaced_in_time_is_told_once() {
        let day = |n: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(n * 24 * 3600);
        let mut watched = FileWatch::new(CertificateFiles::default(), written(0, 0));
        assert!(!watched.take_expiry_warning(day(500)), "nothing is known of it");
        watched.set_validity(Some(Renewal { not_before: day(100), not_after: day(190) }));
        assert!(
            !watched.take_expiry_warning(day(160))
                && watched.take_expiry_warning(day(185))
                && !watched.take_expiry_warning(day(191))
        );
        watched.set_validity(Some(Renewal { not_before: day(1), not_after: day(2) }));
        assert!(watched.take_expiry_warning(day(191)));
    }

    #[test]
    fn a_key_that_every_user_can_read_is_noticed() {
        let home = tempfile::tempdir().expect("a directory");
        let key = home.path().join("key.pem");
        fs::write(&key, "key").expect("writable");
        let pair = CertificateFiles { certificate: PathBuf::new(), key: key.clone() };
        for (mode, is_world_accessible) in [(0o600, false), (0o640, false), (0o644, true)] {
            fs::set_permissions(&key, fs::Permissions::from_mode(mode)).expect("ours");
            assert_eq!(pair.is_world_accessible(), is_world_accessible, "{mode:o}");
        }
    }

    #[test]
    fn files_are_looked_at_by_time_and_length() {
        let home = tempfile::tempdir().expect("a directory");
        let [certificate, key] = ["cert.pem", "key.pem"].map(|name| home.path().join(name));
        let pair = CertificateFiles { certificate: certificate.clone(), key };
        assert_eq!(pair.stat(), FileStamps([None, None]));
        fs::write(&certificate, "one").expect("writable");
        let before = pair.stat();
        fs::write(&certificate, "longer").expect("writable");
        assert_ne!(pair.stat(), before);
        let (_, read) = pair.stat_and_read();
        let text = read.expect_err("it is no certificate").to_string();
        assert!(text.contains("cert.pem"), "{text}");
    }
}
