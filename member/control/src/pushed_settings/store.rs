//! The pushed settings and their revisions on disk, and every change to them. Blocks on files, and reads no clock.
//!
//! A change is recorded as pending before `settings.toml` is touched. After a crash or a trial, the text of that file
//! therefore shows whether the change was kept.

mod diagnosis;
mod transaction;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    path::Path,
    time::Duration,
};

use lineside_certs::{
    AuditEvent, AuditLog, Credentials, Identity, InvalidRevision, Subject, Trust, revisions_digest,
};
use lineside_disk as disk;
use lineside_disk::StateFile;
use lineside_member_config::{
    Config, ConfigSource, PushedSettings, Settings, Stamp,
    merge::entries,
    revisions::{REVISIONS_MAX, RevisionLog, requires_keys},
    trim_superseded,
};
use lineside_wire::{
    Diagnostic, RevisionId, Role, SettingsParams, SettingsResult, SettingsRevision, SettingsState,
    SettingsStep,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    applied::{Applied, PushedKeys},
    compare, diagnostics,
};
use crate::{authority::ca_key, data_dir::state_directory};

/// Relative to the data directory.
const RECORD_FILE: &str = "settings.revisions.json";

/// Allows for JSON escaping, which takes up to six bytes per byte of the log.
const RECORD_BYTES_MAX: u64 = 64 << 20;

/// How long a push keeps other pushes out after its last call. The command renews it every five seconds.
const LEASE: Duration = Duration::from_secs(30);

const ROLLED_BACK: &str = "it has rolled the new settings back: it could not start with them, or its health was not confirmed in time; \
 its log says why";

const IN_PROGRESS: &str =
    "another push is in progress: push again when it has ended, or 30 s after it was interrupted";

/// The content of [`RECORD_FILE`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    log: RevisionLog,
    /// The revisions that were dropped from the log, in order of removal.
    superseded: Vec<SettingsRevision>,
    pending: Option<Pending>,
    /// Set from joining until the revisions of the cluster have arrived.
    joining: bool,
    /// Members to query at the next start.
    peers: Vec<SocketAddr>,
}

impl Record {
    fn insert(&mut self, revisions: Vec<SettingsRevision>) {
        let (before, known) = (self.log.revisions().to_vec(), self.superseded.len());
        self.log.insert(revisions);
        self.superseded.extend(before.into_iter().filter(|old| self.log.get(old.header.id).is_none()));
        if known < self.superseded.len() {
            trim_superseded(&mut self.superseded);
        }
    }
}

/// A change by signed revisions that is neither kept nor rolled back yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Pending {
    cause: Cause,
    /// The text of `settings.toml` with the change.
    text: String,
    /// The keys that differ from the text before, for the audit log.
    #[serde(default)]
    keys: String,
    /// Whether the member restarted for the change. Only then does discarding it count as a rollback.
    restarted: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Cause {
    /// `config push`, which confirms the trial. The revision enters the log when it is kept.
    Push(SettingsRevision),
    /// Relayed revisions. The member confirms the trial itself.
    Relay { revisions: Vec<RevisionId>, served_models: bool },
}

/// The reload or restart that changed files require.
#[derive(Clone, Copy, Debug, Default)]
pub struct Effects {
    pub reloads: bool,
    pub(super) restarts: bool,
}

/// The facts about a member and its cluster on which reconciling depends.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Observation {
    /// Whether the revisions of all present members have been fetched, and there is such a member.
    pub is_synced: bool,
    /// Whether this member has loaded its models and is in contact with a peer.
    pub(super) is_up: bool,
    pub(super) serves_models: bool,
    pub(super) may_restart: bool,
    pub peers: Vec<SocketAddr>,
}

/// The pushed settings of one member.
pub struct SettingsStore {
    source: ConfigSource,
    pushed: PushedSettings,
    /// The settings that the process started with: those that need a restart are still in force.
    started: Settings,
    labels: BTreeMap<String, String>,
    has_gateway: bool,
    credentials: Credentials,
    pub(super) audit_log: AuditLog,
    record: Record,
    /// The record as it is on disk.
    saved: Record,
    /// The log of the last snapshot.
    published: Option<RevisionLog>,
    lease_until: Instant,
    /// Offered revisions for this member whose signature it cannot verify, and whether each requires keys.
    unverified: BTreeMap<RevisionId, (InvalidRevision, bool)>,
    /// The CA generation and the digest for which signatures were last renewed.
    renewed: (u32, u32),
    is_waiting: bool,
    effects: Effects,
}

/// Records that a machine has just joined, so that it requires keys until it has the revisions of its cluster.
pub fn mark_joining(data_dir: &Path, peers: Vec<SocketAddr>) -> io::Result<()> {
    write(data_dir, &Record { joining: true, peers, ..Record::default() })
}

impl SettingsStore {
    pub fn load(
        source: ConfigSource,
        started: &Settings,
        has_gateway: bool,
        credentials: Credentials,
        now: Instant,
    ) -> Self {
        let pushed = source.pushed();
        let record = read(pushed.directory()).unwrap_or_else(|error| {
            tracing::warn!(%error, file = RECORD_FILE, "unreadable revisions of the settings are fetched again");
            Record::default()
        });
        Self {
            source,
            pushed,
            started: started.clone(),
            labels: started.config.member.labels_by_name(),
            has_gateway,
            credentials,
            audit_log: AuditLog::new(state_directory(&started.config)),
            saved: record.clone(),
            record,
            published: None,
            // A push that restarted this member needs a moment to find it again.
            lease_until: now + LEASE,
            unverified: BTreeMap::new(),
            renewed: (0, 0),
            is_waiting: false,
            effects: Effects::default(),
        }
    }

    pub fn state(&self) -> SettingsState {
        SettingsState {
            digest: revisions_digest(self.record.log.revisions()),
            joining: self.record.joining,
            waiting: self.is_waiting,
            changing: self.record.pending.is_some(),
        }
    }

    /// Clears the joining flag of a machine that created its own cluster after trying to join another.
    pub fn set_founder(&mut self) {
        self.record.joining = false;
    }

    pub(super) fn revisions(&self) -> &[SettingsRevision] {
        self.record.log.revisions()
    }

    pub(super) fn superseded(&self) -> &[SettingsRevision] {
        &self.record.superseded
    }

    pub fn peers(&self) -> &[SocketAddr] {
        &self.record.peers
    }

    /// Returns the signals that are due. A restart stays due, and stops all further changes in this process.
    pub fn take_effects(&mut self) -> Effects {
        let effects = self.effects;
        self.effects.reloads = false;
        effects
    }

    /// Returns a new snapshot if the log has changed, and no change is in progress.
    pub(super) fn take_applied(&mut self) -> Option<Applied> {
        let log = &self.record.log;
        if self.published.as_ref() == Some(log) || self.pushed.is_new() {
            return None;
        }
        let config = self.source.settings().ok()?.config.into();
        let selected = log.revisions().iter().filter(|revision| revision.selects(&self.labels));
        let revisions = selected
            .map(|it| (it.header.id.counter, PushedKeys::of(&it.text), log.is_applied(it.header.id)))
            .collect();
        self.published = Some(log.clone());
        Some(Applied { config, revisions })
    }

    /// The settings that a push would give this member, if they can be read.
    pub(super) fn preview(&self, push: &str) -> io::Result<Option<Box<Config>>> {
        let loaded = self.source.settings_with(self.pushed.with(push)?.as_bytes());
        Ok(loaded.ok().map(|loaded| Box::new(loaded.config)))
    }

    /// Carries out one step of a push. The inner error is the reason for rejecting it.
    pub(super) fn step(
        &mut self,
        params: SettingsParams,
        now: Instant,
    ) -> io::Result<Result<SettingsResult, &'static str>> {
        let SettingsParams { step, text, revision } = params;
        self.settle()?;
        let id = revision.as_ref().map(|header| header.id);
        let revision = revision.map(|header| SettingsRevision { header, text: text.clone() });
        let is_owner = match &self.record.pending {
            Some(Pending { cause: Cause::Push(pending), .. }) => id == Some(pending.header.id),
            Some(Pending { cause: Cause::Relay { .. }, .. }) => false,
            None => id.is_none(),
        };
        let is_applied = id.is_some_and(|id| self.record.log.is_applied(id));
        let mut result = SettingsResult::default();
        match step {
            SettingsStep::List => result.revisions = self.record.log.revisions().to_vec(),
            SettingsStep::Check => result = self.compare(&self.pushed.with(&text)?),
            SettingsStep::Apply => {
                // An abandoned push gives way. A relayed change ends by itself, at the latest with its trial.
                let is_relay =
                    matches!(self.record.pending, Some(Pending { cause: Cause::Relay { .. }, .. }));
                if self.pushed.is_new() && !is_owner && (is_relay || now < self.lease_until) {
                    return Ok(Err(IN_PROGRESS));
                }
                self.lease_until = now + LEASE;
                result = self.apply(&text, revision)?;
            }
            SettingsStep::Renew if is_owner => self.lease_until = now + LEASE,
            SettingsStep::Renew => {}
            SettingsStep::Restart if is_owner => self.restart()?,
            SettingsStep::Keep if is_owner && self.pushed.is_new() => self.keep()?,
            // The response to the first attempt was lost.
            SettingsStep::Keep if is_applied => {}
            SettingsStep::Restart | SettingsStep::Keep => return Ok(Err(ROLLED_BACK)),
            SettingsStep::TakeBack => {
                // Other members may have kept it. What failed on one member is not tried on those that had not
                // restarted.
                if let Some(id) = id.filter(|_| !is_applied) {
                    self.record.log.set_rolled_back(id);
                }
                if is_owner {
                    self.effects.restarts |= self.pushed.is_on_trial();
                    self.roll_back()?;
                }
            }
        }
        self.save()?;
        Ok(Ok(result))
    }

    /// Stores the validly signed revisions among those received from another member.
    pub fn receive(&mut self, revisions: Vec<SettingsRevision>) {
        let identity = self.credentials.identity();
        let trust = identity.trust();
        let mut accepted = Vec::new();
        for revision in revisions.into_iter().take(REVISIONS_MAX) {
            let held = self.record.log.get(revision.header.id);
            if held == Some(&revision) {
                continue;
            }
            match trust.verify_revision(&revision) {
                Ok(_) if held.is_some_and(|held| rank(trust, &revision) <= rank(trust, held)) => {}
                Ok(_) => accepted.push(revision),
                Err(reason) => {
                    let matters = revision.selects(&self.labels) && self.record.log.lacks(&revision);
                    if matters && self.unverified.len() < REVISIONS_MAX {
                        self.unverified
                            .insert(revision.header.id, (reason, requires_keys(&revision) == Some(true)));
                    }
                }
            }
        }
        self.record.insert(accepted);
        self.unverified.retain(|id, _| self.record.log.get(*id).is_none());
    }

    /// Clears the unverified revisions, before all members are queried again.
    pub(super) fn forget_unverified(&mut self) {
        self.unverified.clear();
    }

    /// Clears the joining flag once the revisions have arrived. Makes the gateway require keys for as long as it may be
    /// missing that setting.
    pub fn update_guard(&mut self, is_synced: bool) -> io::Result<()> {
        // Only a joining member heeds an unverified revision: otherwise any node could lock all clients out.
        if is_synced && !self.unverified.values().any(|(_, requires_keys)| *requires_keys) {
            self.record.joining = false;
        }
        let is_needed = self.record.joining || self.record.log.misses_required_keys(&self.labels);
        self.effects.reloads |= self.pushed.set_guard(self.has_gateway && is_needed)?;
        Ok(())
    }

    /// Moves this member towards the desired settings, and reports where it differs.
    pub(super) fn reconcile(&mut self, seen: &Observation, now: Instant) -> io::Result<Vec<Diagnostic>> {
        let mut found = Vec::new();
        self.is_waiting = false;
        if !self.effects.restarts {
            self.settle()?;
            self.end_pending(seen, now)?;
            // The guard comes first: applying may fail, or take a restart.
            self.update_guard(seen.is_synced)?;
            if !self.pushed.is_new() {
                found = self.catch_up(seen)?;
                self.update_guard(seen.is_synced)?;
            }
        }
        self.renew_signatures();
        if !seen.peers.is_empty() {
            self.record.peers.clone_from(&seen.peers);
        }
        found.extend(self.diagnose(now)?);
        match self.save() {
            // Peer addresses are only hints, so a failure to save them alone is not a settings problem.
            Err(_) if self.record.log == self.saved.log => Ok(found),
            saved => saved.map(|()| found),
        }
    }

    /// Rolls back settings that are still on trial.
    pub(super) fn end_trial(&mut self) -> io::Result<()> {
        if self.pushed.is_on_trial() {
            tracing::error!("this member's health with the new settings was not confirmed: rolling back");
            self.roll_back()?;
            self.effects.restarts = true;
        }
        Ok(())
    }

    fn apply(&mut self, push: &str, revision: Option<SettingsRevision>) -> io::Result<SettingsResult> {
        if let Some(revision) = &revision {
            let verified = self.credentials.identity().trust().verify_revision(revision);
            let admitted = verified
                .map_err(|error| error.to_string())
                .and_then(|_| self.record.log.admit(revision).map_err(|error| error.to_string()));
            if let Err(reason) = admitted {
                return Ok(SettingsResult { mistakes: vec![reason], ..SettingsResult::default() });
            }
        }
        if self.record.pending.is_some() {
            self.roll_back()?;
        }
        let text = self.pushed.with(push)?;
        let result = self.compare(&text);
        if result.mistakes.is_empty() {
            let is_signed = revision.is_some();
            let keys = self.changed_keys(&text)?;
            self.begin(revision.map(Cause::Push), &text)?;
            // An unsigned push has no pending record, so it cannot be audited later, when it is kept.
            if !is_signed {
                let id = RevisionId { counter: 0, id: 0 };
                self.audit(&SettingsRevision::unsigned(id, None, push.to_owned()), &keys);
            }
        }
        Ok(result)
    }

    /// Confirms the trial of relayed settings, or rolls back an interrupted push.
    fn end_pending(&mut self, seen: &Observation, now: Instant) -> io::Result<()> {
        let is_on_trial = self.pushed.is_on_trial();
        match self.record.pending.as_ref().map(|pending| &pending.cause) {
            Some(Cause::Relay { served_models, .. }) if is_on_trial => {
                if seen.is_up && (seen.serves_models || !served_models) { self.keep() } else { Ok(()) }
            }
            // A write failed between replacing the settings and keeping them: begin again.
            Some(Cause::Relay { .. }) => self.roll_back(),
            // If another member kept the push, it comes back by relay.
            Some(Cause::Push(_)) if !is_on_trial && self.lease_until <= now => self.roll_back(),
            Some(Cause::Push(_)) | None => Ok(()),
        }
    }

    /// Applies the outstanding revisions, and reports those that are invalid here.
    fn catch_up(&mut self, seen: &Observation) -> io::Result<Vec<Diagnostic>> {
        let current = self.text()?;
        let check = |text: &str| self.compare(text).mistakes.into_iter().next().map_or(Ok(()), Err);
        let update = self.record.log.update(&current, &self.labels, check);
        let invalid = update.invalid.iter().map(|(id, reason)| diagnostics::invalid(*id, reason)).collect();
        if update.applies.is_empty() {
            return Ok(invalid);
        }
        let needs_restart = update.text != current && !self.compare(&update.text).later.is_empty();
        if needs_restart && !seen.may_restart {
            self.is_waiting = true;
            return Ok(invalid);
        }
        tracing::info!(revisions = ?update.applies, needs_restart, "applying relayed settings");
        let cause = Cause::Relay { revisions: update.applies, served_models: seen.serves_models };
        self.begin(Some(cause), &update.text)?;
        if needs_restart { self.restart() } else { self.keep() }.map(|()| invalid)
    }

    /// On the CA host, signs revisions again under a new CA: members that join after the rotation do not trust the old
    /// one.
    fn renew_signatures(&mut self) {
        let identity = self.credentials.identity();
        let trust = identity.trust();
        let attempt = (trust.issuing(), self.state().digest);
        if std::mem::replace(&mut self.renewed, attempt) == attempt {
            return;
        }
        let is_outdated = |revision: &&SettingsRevision| match trust.verify_revision(revision) {
            Ok(signer) => signer.generation < trust.issuing(),
            // The revision was verified when it entered the log, and the rotation has finished since.
            Err(InvalidRevision::UnknownAuthority) => true,
            Err(InvalidRevision::Revoked | InvalidRevision::NotSigned) => false,
        };
        let outdated: Vec<_> = self.record.log.revisions().iter().filter(is_outdated).cloned().collect();
        if outdated.is_empty() {
            return;
        }
        let Some(authority) = ca_key::open(&self.started.config, &identity).ok().and_then(|ca| ca.authority)
        else {
            return;
        };
        let issued =
            authority.issue(&Subject::new(Role::Admin, identity.name()), self.credentials.clock().now());
        match issued
            .map_err(|error| error.to_string())
            .and_then(|issued| Identity::of(&issued).map_err(|error| error.to_string()))
        {
            Ok(admin) => {
                self.record.log.insert(outdated.into_iter().filter_map(|old| admin.sign_revision(old)));
            }
            Err(error) => {
                tracing::warn!(error, "pushed settings cannot be signed under the new CA: push them again");
            }
        }
    }

    /// The keys that these settings set, change or unset. A revision's own do not tell: an undo may repeat all the others.
    fn changed_keys(&self, text: &str) -> io::Result<String> {
        let (old, new) = (entries(&self.text()?), entries(text));
        let mut keys = BTreeSet::from_iter(old.keys().chain(new.keys()).map(String::as_str));
        keys.retain(|key| old.get(*key) != new.get(*key));
        Ok(if keys.is_empty() { "no key".to_owned() } else { Vec::from_iter(keys).join(", ") })
    }

    /// Writes the keys that a revision has changed to the audit log, without their values, which may be secrets.
    fn audit(&self, revision: &SettingsRevision, keys: &str) {
        let how = match self.credentials.identity().trust().verify_revision(revision) {
            Ok(signer) => format!("revision {}, signed by {}", revision.header.id, signer.name),
            Err(_) => "unsigned, for this member only".to_owned(),
        };
        let by = Stamp::of(&revision.text).map_or("an administrator", |stamp| stamp.author);
        self.audit_log.note_blocking(AuditEvent::SettingsChanged, keys, by, &how);
    }

    fn compare(&self, text: &str) -> SettingsResult {
        compare(&self.source, &self.started, self.has_gateway, text)
    }

    fn text(&self) -> io::Result<String> {
        Ok(self.pushed.read()?.and_then(|bytes| disk::text::read(bytes).ok()).unwrap_or_default())
    }

    pub fn save(&mut self) -> io::Result<()> {
        if self.record != self.saved {
            write(self.pushed.directory(), &self.record)?;
            self.saved = self.record.clone();
        }
        Ok(())
    }
}

/// Orders editions of one revision: a valid signature, then more deliveries, then a newer CA. The rest breaks ties.
fn rank<'a>(trust: &Trust, revision: &'a SettingsRevision) -> (bool, usize, u32, &'a [u8]) {
    let generation = trust.verify_revision(revision).ok().map(|signer| signer.generation);
    let header = &revision.header;
    (generation.is_some(), header.delivered.len(), generation.unwrap_or(0), &header.signature[..])
}

fn read(data_dir: &Path) -> io::Result<Record> {
    Ok(StateFile::new(data_dir.join(RECORD_FILE), RECORD_BYTES_MAX).read()?.unwrap_or_default())
}

fn write(data_dir: &Path, record: &Record) -> io::Result<()> {
    StateFile::new(data_dir.join(RECORD_FILE), RECORD_BYTES_MAX).write(record)
}

#[cfg(test)]
mod tests;
