//! Finds what is wrong with this member's pushed settings.

use lineside_member_config::{ChangedKeys, Origin, Settings, merge::entries};
use lineside_wire::Diagnostic;
use std::io;
use tokio::time::Instant;

use super::{SettingsStore, diagnostics};

impl SettingsStore {
    pub(super) fn diagnose(&self, now: Instant) -> io::Result<Vec<Diagnostic>> {
        let log = &self.record.log;
        let mut found: Vec<_> =
            log.rolled_back(&self.labels).into_iter().map(diagnostics::rolled_back).collect();
        found.extend(self.unverified.iter().map(|(id, (reason, _))| diagnostics::unverified(*id, *reason)));
        found.extend(self.pushed.guard().map(|_| diagnostics::guarded(self.record.joining)));
        found.extend(self.is_waiting.then(diagnostics::waiting));
        if self.pushed.is_new() {
            // The file is expected to differ during a change. Only an unsigned push can stay in that state.
            let is_abandoned = self.record.pending.is_none() && self.lease_until <= now;
            found.extend(
                (is_abandoned && !log.outstanding(&self.labels).is_empty()).then(diagnostics::blocked),
            );
            return Ok(found);
        }
        let current = self.text()?;
        found.extend(diagnostics::drift(&log.drift(&current, &self.labels)));
        found.extend(diagnostics::unsigned(&log.unsigned(&current, &self.labels)));
        found.extend(self.overridden(&current));
        let files = self.source.settings().map(|loaded| loaded.pushed_files).unwrap_or_default();
        found.extend(
            files.iter().filter(|file| file.is_outside).map(|pushed| diagnostics::outside(&pushed.file)),
        );
        Ok(found)
    }

    /// Reports pushed keys to which the environment or a flag gives another value.
    fn overridden(&self, current: &str) -> Vec<Diagnostic> {
        let pushed = entries(current);
        if pushed.is_empty() {
            return Vec::new();
        }
        let (Ok(alone), Ok(all)) =
            (Settings::load_file(&self.pushed.file(), current.as_bytes()), self.source.settings())
        else {
            return Vec::new();
        };
        let changed = ChangedKeys::between(&alone, &all);
        let keys = changed.live.iter().chain(&changed.later).filter(|key| pushed.contains_key(*key));
        keys.filter(|key| matches!(all.origin(key), Origin::Environment { .. } | Origin::Flag { .. }))
            .map(|key| diagnostics::overridden(key, all.origin(key)))
            .collect()
    }
}
