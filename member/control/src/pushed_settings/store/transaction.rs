//! Begins a change to the pushed settings, and keeps it or rolls it back.

use std::io;

use super::{Cause, Pending, SettingsStore};

impl SettingsStore {
    pub(super) fn begin(&mut self, cause: Option<Cause>, text: &str) -> io::Result<()> {
        let keys = self.changed_keys(text)?;
        self.record.pending =
            cause.map(|cause| Pending { cause, text: text.to_owned(), keys, restarted: false });
        self.save()?;
        self.pushed.replace(text.as_bytes())?;
        self.effects.reloads = true;
        Ok(())
    }

    pub(super) fn restart(&mut self) -> io::Result<()> {
        if let Some(pending) = &mut self.record.pending {
            pending.restarted = true;
        }
        self.save()?;
        self.pushed.order_trial()?;
        self.effects.restarts = true;
        Ok(())
    }

    pub(super) fn keep(&mut self) -> io::Result<()> {
        self.pushed.keep()?;
        self.finish(true)
    }

    pub(super) fn roll_back(&mut self) -> io::Result<()> {
        self.pushed.take_back()?;
        self.effects.reloads = true;
        self.finish(false)
    }

    /// Records the outcome of a change that ended without this store: by a failed start, or before a crash.
    pub(super) fn settle(&mut self) -> io::Result<()> {
        match &self.record.pending {
            Some(pending) if !self.pushed.is_new() => self.finish(self.text()? == pending.text),
            _ => Ok(()),
        }
    }

    pub(super) fn finish(&mut self, is_kept: bool) -> io::Result<()> {
        let Some(Pending { cause, keys, restarted, .. }) = self.record.pending.take() else { return Ok(()) };
        let ids = match cause {
            Cause::Relay { revisions, .. } => revisions,
            Cause::Push(revision) => {
                let id = revision.header.id;
                if is_kept {
                    self.audit(&revision, &keys);
                }
                // A copy that was relayed in the meantime may be a later edition.
                if is_kept && self.record.log.get(id).is_none() {
                    self.record.insert(vec![revision]);
                }
                vec![id]
            }
        };
        for id in ids {
            if is_kept {
                self.record.log.set_applied(id);
            } else if restarted {
                self.record.log.set_rolled_back(id);
            }
        }
        self.save()
    }
}
