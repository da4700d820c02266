//! Restores a backup into an empty data directory. Files are staged in `run/`, so that a failure changes nothing.

use std::{
    fs, io,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf, absolute},
    sync::Arc,
};

use lineside_backup::{
    Attempts, BackupError, Destination, Gap, OWN_SETTINGS, RESTORED_DIRECTORY, Salvaged, Scratch, Status,
    Summary, copy_of, salvage,
};
use lineside_certs::{AUTHORITY_DIRECTORY, Authority, Clock, Credentials, IDENTITY_DIRECTORY, Identity};
use lineside_discovery::remembered_addresses;
use lineside_disk::{self as disk, SECRET_MODE, text};
use lineside_gateway::upstream::budget::Budgets;
use lineside_member_config::{Config, PushedSettings, RESTORED_FILE, restored_settings};
use lineside_member_control::{
    authority::restore::{ReplaceOptions, Replaced, replace_identity},
    data_dir::{self, DataDirLock, STATE_DIRECTORY},
    error::{FailureKind, MemberError, OrFail as _},
};
use lineside_member_serving::records::add_owner;
use lineside_wire::wall_clock;
use serde::Serialize;

use super::{Original, revocations::Revocations};

const NOTHING_RESTORED: &str = "nothing was restored";

/// Entries that an empty data directory may contain. A start without an identity creates the first four.
const TOLERATED: [&str; 6] = ["run", "cache", "log", STATE_DIRECTORY, "models", "lost+found"];

/// A backup that is unpacked but not yet installed. Dropping it leaves the data directory unchanged.
pub struct Restore {
    config: Config,
    summary: Summary,
    status: Status,
    lost: Vec<String>,
    damage: Vec<String>,
    gaps: Vec<Gap>,
    leftovers: Vec<String>,
    revocations: Revocations,
    /// `None` for a forced restore, which replaces even a running original.
    original: Option<Original>,
    staged: Scratch,
    _lock: DataDirLock,
    created: Created,
}

/// The result of a restore.
#[derive(Debug, Serialize)]
pub struct Restored {
    /// The restored backup.
    pub backup: Summary,
    /// The new identity, and the revocation status of the old one.
    pub identity: Replaced,
    /// Notes for the operator on what differs from the original machine.
    pub notes: Vec<String>,
}

/// The directories that were created for the lock. They are removed on drop.
struct Created {
    run: Option<PathBuf>,
    data_dir: Option<PathBuf>,
}

impl Restore {
    /// Unpacks and checks a backup, by default the newest at the destination in `directory`.
    ///
    /// # Errors
    /// The data directory is in use or not empty, the backup cannot be read, or it needs a token.
    pub fn unpack(
        config: Config,
        (destination, directory): (&Destination, &Path),
        number: Option<u64>,
        has_token: bool,
    ) -> Result<Self, MemberError> {
        let unreadable = |error: BackupError| {
            MemberError::new(FailureKind::Failed, NOTHING_RESTORED, &error, error.remedy())
        };
        let numbers = destination.numbers().map_err(unreadable)?;
        let number = number.or(numbers.last().copied()).unwrap_or_default();
        if !destination.summary(number).map_err(unreadable)?.has_ca && !has_token {
            let remedy = "on a CA host, run `lineside token create` (with --role gateway for a `lineside gateway`), \
                          and add --join TOKEN here";
            return Err(MemberError::new(
                FailureKind::Config,
                NOTHING_RESTORED,
                "the backup has no CA",
                remedy,
            ));
        }
        let data_dir = config.data_dir();
        Self::check_empty(&config)?;
        let missing = |path: PathBuf| Some(path).filter(|path| !path.exists());
        let created = Created { run: missing(data_dir.join("run")), data_dir: missing(data_dir.clone()) };
        let lock = match data_dir::lock(&data_dir) {
            Ok(lock) => lock,
            Err(error) => {
                // Another process may be using the directories by now.
                created.keep();
                return Err(error);
            }
        };
        let staged = Scratch::new(data_dir.join("run/restore")).map_err(unreadable)?;
        let index = data_dir.join("run/restore-index");
        let Salvaged { summary, lost, damage, gaps, leftovers, .. } =
            salvage(destination, number, staged.path(), &index).map_err(unreadable)?;
        let revocations = Revocations::read(destination, &numbers, &summary, &index);
        let remembered = remembered_addresses(&staged.path().join(STATE_DIRECTORY));
        let original = Some(Original {
            node: summary.node,
            name: summary.name.clone(),
            addresses: [&number]
                .into_iter()
                .chain(numbers.last())
                .flat_map(|it| destination.addresses(*it))
                .collect(),
            others: remembered.into_iter().chain(config.member.seeds.iter().copied()).collect(),
        });
        // When an older backup is restored, the newest may come from yet another machine.
        let newest = numbers.iter().rev().find_map(|number| destination.summary(*number).ok());
        let mut status = Status { replaces: newest.map(|newest| newest.node), ..Status::default() };
        // A backup is as old as its oldest part.
        let time = gaps.iter().filter_map(|gap| gap.copy_time).fold(summary.time, u64::min);
        status.set(directory, Attempts { succeeded: Some(time), ..Attempts::default() });
        Ok(Self {
            config,
            summary,
            status,
            lost,
            damage,
            gaps,
            leftovers,
            revocations,
            original,
            staged,
            _lock: lock,
            created,
        })
    }

    /// Returns the items that were skipped because the backup is damaged.
    #[must_use]
    pub fn lost(&self) -> &[String] {
        &self.lost
    }

    /// Returns what the backup lacks, or has only from an earlier run.
    #[must_use]
    pub fn gaps(&self) -> &[Gap] {
        &self.gaps
    }

    /// Replaces the original even if it is running.
    pub fn force(&mut self) {
        self.original = None;
    }

    /// Probes for the original with the staged identity, and fails if it responds.
    fn check_original(&self) -> Result<(), MemberError> {
        let Some(original) = &self.original else { return Ok(()) };
        let identity = Identity::load(&self.staged.path().join(IDENTITY_DIRECTORY));
        let identity = identity.or_fail(FailureKind::Config, "the backup's identity cannot be used", "")?;
        let credentials =
            Credentials::new(Arc::new(identity), Clock::kept_in(&self.staged.path().join(STATE_DIRECTORY)));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.or_fail(
            FailureKind::Failed,
            NOTHING_RESTORED,
            "raise the system's limit of open files",
        )?;
        runtime.block_on(original.check_gone(&credentials, NOTHING_RESTORED))
    }

    /// Checks that a restore may use the data directory.
    ///
    /// # Errors
    /// The directory is in use, or contains files that the restore would replace.
    pub fn check_empty(config: &Config) -> Result<(), MemberError> {
        let data_dir = config.data_dir();
        let (why, remedy) = if data_dir::is_in_use(&data_dir) {
            ("is in use by a running member".to_owned(), "name an empty directory with --data-dir")
        } else {
            let entries = fs::read_dir(&data_dir).into_iter().flatten().flatten();
            let mut others = entries.filter(|entry| !TOLERATED.iter().any(|name| entry.file_name() == *name));
            let Some(entry) = others.find(|entry| !is_free(&entry.path())) else { return Ok(()) };
            let why = format!("is not empty: it has {}", entry.file_name().display());
            (why, "move it away, or name an empty directory with --data-dir")
        };
        let why = format!("the data directory {} {why}", data_dir.display());
        Err(MemberError::new(FailureKind::Failed, NOTHING_RESTORED, why, remedy))
    }

    /// Whether the backup has a CA whose key is encrypted.
    #[must_use]
    pub fn is_ca_locked(&self) -> bool {
        Authority::is_locked(&self.staged.path().join(AUTHORITY_DIRECTORY)).unwrap_or(false)
    }

    /// Gives the member a new identity, and installs its files. Must not be called inside a runtime.
    ///
    /// # Errors
    /// A join would revoke the running original, no new identity can be obtained, or a write fails.
    pub fn finish(mut self, options: &ReplaceOptions<'_>) -> Result<Restored, MemberError> {
        let mut notes = self.adapt().or_fail(FailureKind::Failed, NOTHING_RESTORED, "check the disk")?;
        // A member may have started and exited before the lock was taken.
        if !is_free(&self.config.data_dir().join(IDENTITY_DIRECTORY)) {
            let why = "the data directory has got an identity meanwhile";
            return Err(MemberError::new(FailureKind::Failed, NOTHING_RESTORED, why, "try again"));
        }
        // Joining revokes the original immediately, so check first. A restored CA changes only the staged files, so its
        // check runs later, with a new certificate that cannot have expired.
        if let (Some(token), Some(original)) = (options.token, &mut self.original) {
            original
                .others
                .extend(token.addresses().iter().filter_map(|it| it.to_socket_addrs().ok()).flatten());
            self.check_original()?;
        }
        let kept = self.revocations.apply(self.staged.path(), options.ca_passphrase);
        kept.or_fail(FailureKind::Failed, NOTHING_RESTORED, "")?;
        let identity = replace_identity(&self.config, self.staged.path(), &self.summary.name, options)?;
        if let Some(original) = self.original.as_ref().filter(|_| options.token.is_none()) {
            let running = self.check_original().err();
            notes.extend(
                running.map(|error| format!("{}, so the copy does not start: {}", error.why, error.remedy)),
            );
            original.write(self.staged.path()).or_fail(
                FailureKind::Failed,
                NOTHING_RESTORED,
                "check the disk",
            )?;
        }
        let installed = self.install();
        self.created.keep();
        let remedy = "check the disk, empty the data directory, and restore again";
        installed.or_fail(FailureKind::Failed, "the restored files cannot be put in place", remedy)?;
        Ok(Restored { backup: self.summary, identity, notes })
    }

    /// Adapts the staged files to the new machine and identity. Returns notes for the operator.
    fn adapt(&self) -> io::Result<Vec<String>> {
        let (staged, old) = (self.staged.path(), &self.summary);
        let data_dir = absolute(self.config.data_dir())?;
        let restored = staged.join(RESTORED_DIRECTORY);
        disk::make_private_subdirectory(&restored)?;
        let mut notes = self.adapt_settings(&data_dir)?;
        notes.extend(self.damage.iter().map(|what| format!("the backup is damaged: {what}")));
        notes.extend(self.leftovers.iter().map(|what| format!("set aside: {what}")));
        notes.extend(self.revocations.unreadable.iter().map(|number| {
            format!("backup {number} is unreadable, so later revocations may be missing: check `lineside keys list`")
        }));
        self.status.write(staged)?;
        Budgets::count_today_as_used(&staged.join(STATE_DIRECTORY), wall_clock())?;
        if staged.join("records/records.db").exists() {
            add_owner(&staged.join("records"), old.node)?;
        }
        let pushed = PushedSettings::of(staged.to_owned()).read()?.unwrap_or_default();
        if String::from_utf8_lossy(&pushed).contains(&old.node.short()) {
            notes.push(format!("the pushed settings name the old id {}: push them with the name", old.node));
        }
        let (mut models, has_models) = (data_dir.join("models"), !is_free(&staged.join("models")));
        if !is_free(&models) && staged.join("models").exists() {
            models = data_dir.join(RESTORED_DIRECTORY).join("models");
            // The backup may contain models that an earlier restore set aside.
            let aside = restored.join("models");
            if aside.exists() {
                fs::remove_dir_all(&aside)?;
            }
            fs::rename(staged.join("models"), aside)?;
        }
        let repository = absolute(self.config.models_dir())?;
        if has_models && models != repository {
            notes.push(format!(
                "the models are in {}: move them to {}",
                models.display(),
                repository.display()
            ));
        } else if has_models && old.sources.models.is_some() {
            notes.push(format!("the models are now in {}: start without --models", models.display()));
        }
        if let Some(name) = self.config.member.name.as_ref().filter(|name| **name != old.name) {
            notes.push(format!(
                "member.name is {name} here: remove it, or the stations of {} do not run",
                old.name
            ));
        }
        if let Some(later) = self.status.replaces.filter(|node| *node != old.node) {
            notes.push(format!(
                "{later} has replaced that machine before: on a CA host, run `lineside certs revoke {later} --force`"
            ));
        }
        if self.is_ca_locked() && self.config.certs.passphrase_file.0.is_none() {
            let note = "the CA key is encrypted: without certs.passphrase_file, this member admits, renews and \
                        revokes nobody";
            notes.push(note.to_owned());
        }
        Ok(notes)
    }

    /// Carries over the original's local settings, except those specific to that machine.
    fn adapt_settings(&self, data_dir: &Path) -> io::Result<Vec<String>> {
        let (staged, old, mut notes) = (self.staged.path(), &self.summary, Vec::new());
        let read = |name: &str| fs::read(staged.join(name)).ok().and_then(|bytes| text::read(bytes).ok());
        let (earlier, own) =
            (read(RESTORED_FILE).unwrap_or_default(), read(OWN_SETTINGS).unwrap_or_default());
        let mut relocated = old.sources.files.clone();
        relocated.retain(|_, file| !file.exists() && staged.join(copy_of(file)).exists());
        let mut unreferenced = relocated.clone();
        let mut adapt = |key: &str, text: &str| {
            let fits = match key {
                "member.data_dir" | "node.models" => return None,
                "member.advertise" => false,
                "member.listen" => !is_foreign_address(text),
                // Keep these settings, because the default may expose the gateway to another network.
                "gateway.http" | "gateway.grpc" if is_foreign_address(text) => {
                    let file = data_dir.join(RESTORED_FILE);
                    notes.push(format!(
                        "{key} = {text:?} is no address of this machine: change it in {} before the start",
                        file.display()
                    ));
                    true
                }
                "node.onnxruntime" | "certs.passphrase_file" => Path::new(text).exists(),
                _ => true,
            };
            if !fits {
                notes.push(format!("{key} = {text:?} was of the old machine, and is not set here"));
                return None;
            }
            unreferenced.remove(text);
            Some(match (relocated.get(text), Path::new(text).strip_prefix(&old.data_dir)) {
                (Some(file), _) => data_dir.join(copy_of(file)).display().to_string(),
                (None, Ok(below)) => data_dir.join(below).display().to_string(),
                (None, Err(_)) if text == old.node.to_string() => old.name.clone(),
                (None, Err(_)) => text.to_owned(),
            })
        };
        let original = Path::new(RESTORED_DIRECTORY).join("lineside.toml");
        let settings = restored_settings(&earlier, &own, &old.name, &mut adapt).unwrap_or_else(|_| {
            notes.push(format!("{} is not valid TOML, and is not used", data_dir.join(&original).display()));
            format!("member.name = {:?}\n", old.name)
        });
        disk::write_whole(&staged.join(RESTORED_FILE), settings.as_bytes(), SECRET_MODE)?;
        if staged.join(OWN_SETTINGS).exists() {
            fs::rename(staged.join(OWN_SETTINGS), staged.join(original))?;
        }
        // Pushed settings are signed and cannot be rewritten, so their files must be copied to the original paths.
        for file in unreferenced.values() {
            let copy = data_dir.join(copy_of(file));
            notes.push(format!("the settings need {}: copy {} there", file.display(), copy.display()));
        }
        Ok(notes)
    }

    /// Moves the staged files into place. The identity comes last, so that no member starts from a partial restore.
    fn install(&self) -> io::Result<()> {
        let (staged, data_dir) = (self.staged.path(), self.config.data_dir());
        let names = fs::read_dir(staged)?.map(|entry| entry.map(|entry| entry.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.sort_by_key(|name| name == IDENTITY_DIRECTORY);
        if data_dir.join(STATE_DIRECTORY).exists() {
            fs::remove_dir_all(data_dir.join(STATE_DIRECTORY))?;
        }
        names.iter().try_for_each(|name| disk::rename(&staged.join(name), &data_dir.join(name)))
    }
}

impl Created {
    fn keep(mut self) {
        self.run.take();
        self.data_dir.take();
    }
}

impl Drop for Created {
    fn drop(&mut self) {
        drop(self.run.as_ref().map(fs::remove_dir_all));
        drop(self.data_dir.as_ref().map(fs::remove_dir));
    }
}

/// Whether a setting is an IP address, with or without a port, that this machine does not have.
fn is_foreign_address(text: &str) -> bool {
    let ip = text.parse::<SocketAddr>().map(|address| address.ip()).or_else(|_| text.parse::<IpAddr>());
    ip.is_ok_and(|ip| UdpSocket::bind((ip, 0)).is_err())
}

/// Whether `path` can be a rename target: it is missing, or an empty directory that is neither a symlink nor a mount
/// point.
fn is_free(path: &Path) -> bool {
    let Ok(metadata) = fs::symlink_metadata(path) else { return true };
    let parent = path.parent().and_then(|parent| parent.metadata().ok());
    metadata.is_dir()
        && parent.is_some_and(|parent| parent.dev() == metadata.dev())
        && fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}
