//! Decides whether a client may write its words, from what it reads there. Pure state.
//!
//! ```text
//! start, reconnection, pause ─► watching ── zeros, its own words, or a heartbeat that stands still ─► writing
//!                                  └─ other data, or a heartbeat that runs: no write
//! writing ── a foreign heartbeat ─► an OK waits ── it keeps changing ─► no OK, until it ends
//! ```
//!
//! Of two stations that both write, neither yields: the one that stayed might have the wrong camera.

#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use crate::{
    machine::{HEARTBEAT_INTERVAL, Outcome, StationSignals},
    registers::{self, HEARTBEAT_WORD, StationWords},
};

/// A heartbeat that stands still for five beats has stopped. So after a pause as long, another station may have begun.
pub(super) const QUIET: Duration = Duration::from_millis(500);

/// The same for a heartbeat that was seen running.
const ENDED_AFTER: Duration = Duration::from_secs(1);

/// Longest wait for such a heartbeat to return: a restart of its member, or of the PLC.
const RETURN_WITHIN: Duration = Duration::from_secs(60);

/// Most time that one read accounts for. Nothing is known about the rest of a longer gap.
const STEP_MAX: Duration = Duration::from_millis(150);

/// How long the station writes without reading its own words, until it says that it cannot check.
const ECHO_WITHIN: Duration = Duration::from_secs(2);

/// Changes of a foreign heartbeat that make it a running one. A PLC's restart may clear it and restore it once.
const CHANGES_MIN: u32 = 2;

/// Writes that are remembered, for a PLC that shows them late, or copies the block back at the end of its scan.
const WRITES_MAX: u16 = 16;

/// What the guard has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// It is not known yet whether the heartbeat there runs.
    Watching,
    /// Another station's heartbeat ran there first.
    Taken,
    /// No station has written these words.
    ForeignData(StationWords),
    /// The station is the only writer.
    Sole,
    /// A foreign heartbeat was read, which a PLC may have restored.
    Suspect,
    /// Another station writes too.
    SecondWriter,
    /// Reads do not show what was written.
    Unchecked,
}

/// The guard of one station's words. It outlasts connections.
#[derive(Debug, Default)]
pub(super) struct Guard {
    is_writing: bool,
    last_read: Option<Instant>,
    /// Oldest first.
    written: VecDeque<StationWords>,
    /// Whether a read has ever shown what was written.
    has_echo: bool,
    /// For how long the station has written.
    writing_time: Duration,
    /// Whether reads seem to show other memory. An echo disproves it.
    reads_elsewhere: bool,
    foreign: Option<ForeignHeartbeat>,
    /// The first words that no station has written. Later ones would change the message, which is gossiped.
    data: Option<StationWords>,
    /// What is added to the station's heartbeat.
    heartbeat_offset: u16,
}

/// A series of heartbeats that this station has not written.
#[derive(Clone, Copy, Debug)]
struct ForeignHeartbeat {
    value: u16,
    changed_at: Instant,
    /// The observed time since its last change, and that from its first value to then.
    quiet: Duration,
    run_time: Duration,
    changes: u32,
    /// Changes that fell, or rose faster than a heartbeat.
    jumps: u32,
}

impl Finding {
    pub(super) fn may_write(self) -> bool {
        match self {
            Self::Watching | Self::Taken | Self::ForeignData(_) => false,
            Self::Sole | Self::Suspect | Self::SecondWriter | Self::Unchecked => true,
        }
    }

    /// The word in a station's status.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Sole | Self::Suspect => "ok",
            Self::Watching | Self::Taken => "taken",
            Self::ForeignData(_) => "foreign_data",
            Self::SecondWriter => "second_writer",
            Self::Unchecked => "unchecked",
        }
    }

    /// What is wrong with the words that the `settings` choose. The text follows "the PLC at …".
    pub(super) fn problem(self, settings: &str) -> Option<String> {
        Some(match self {
            Self::Watching | Self::Sole | Self::Suspect | Self::Unchecked => return None,
            Self::Taken => format!(
                "has another station's heartbeat in this station's registers, so nothing is written: stop that \
                 station, or correct {settings}. This one starts within a minute after that one has ended"
            ),
            Self::ForeignData(words) => format!(
                "holds other data in this station's registers, so nothing is written: offsets 10 to 21 are {words:?}. \
                 Correct {settings}, or set them to 0 if they are the station's. If the PLC returns other memory, set \
                 `trigger.read_back = false`"
            ),
            Self::SecondWriter => format!(
                "has a second writer in this station's registers, so no part is OK: stop the other station, or \
                 correct {settings}"
            ),
        })
    }
}

impl Guard {
    /// The next read decides anew whether the station may write.
    pub(super) fn reconnect(&mut self) {
        self.is_writing = false;
    }

    /// Lets the station write whatever it reads, until a read shows its own words.
    pub(super) fn assume_other_memory(&mut self) {
        self.reads_elsewhere = true;
        self.is_writing |= !self.has_echo;
    }

    /// Takes the words as they were just read. Returns whether somebody has written a new heartbeat there.
    pub(super) fn read(&mut self, words: &StationWords, now: Instant) -> bool {
        let gap = self.last_read.replace(now).map_or(Duration::ZERO, |last| now - last);
        self.advance(gap.min(STEP_MAX));
        self.is_writing &= gap < QUIET;
        let (heartbeat, is_plausible) = (words[HEARTBEAT_WORD], registers::is_plausible(words));
        self.has_echo |= heartbeat != 0 && self.written.contains(words);
        // The PLC may have changed other words. The counters tell an earlier write from a station that is just behind.
        let is_own = self.written.back().is_some_and(|last| last[HEARTBEAT_WORD] == heartbeat)
            || self.written.iter().any(|own| own[HEARTBEAT_WORD..] == words[HEARTBEAT_WORD..]);
        // Before the first write, 0 beside other words is the heartbeat of a station that has just started.
        let is_cleared = heartbeat == 0 && (self.is_writing || *words == StationWords::default());
        let is_foreign = !is_own
            && !is_cleared
            && (is_plausible || self.has_echo)
            && self.foreign.is_none_or(|foreign| foreign.value != heartbeat);
        if is_foreign {
            self.follow(heartbeat, now);
        }
        let is_erratic = !self.has_echo && self.recent_foreign().is_some_and(ForeignHeartbeat::is_erratic);
        if self.is_writing {
            self.reads_elsewhere |= is_erratic;
        } else {
            let is_stations = is_plausible || is_own && heartbeat != 0;
            let is_data = (!is_stations || is_erratic) && !self.lacks_echo();
            self.data = is_data.then(|| self.data.unwrap_or(*words));
            self.is_writing = !is_data && self.rival().is_none();
        }
        if !self.is_writing {
            // The other station's heartbeat may pass through the earlier ones.
            self.written.drain(..self.written.len().saturating_sub(1));
        }
        is_foreign && self.rival().is_some()
    }

    /// Notes the signals that are about to be written.
    pub(super) fn write(&mut self, signals: &StationSignals) {
        let words = registers::station_words(signals);
        if self.written.back() != Some(&words) {
            if self.written.len() == usize::from(WRITES_MAX) {
                self.written.pop_front();
            }
            self.written.push_back(words);
        }
    }

    pub(super) fn finding(&self) -> Finding {
        let is_running = self.rival().map(ForeignHeartbeat::is_running);
        match (self.is_writing, is_running) {
            (false, Some(true)) => self.data.map_or(Finding::Taken, Finding::ForeignData),
            (false, _) => self.data.map_or(Finding::Watching, Finding::ForeignData),
            (true, Some(true)) => Finding::SecondWriter,
            (true, Some(false)) => Finding::Suspect,
            (true, None) if self.lacks_echo() => Finding::Unchecked,
            (true, None) => Finding::Sole,
        }
    }

    /// Whether the station may write without another read.
    pub(super) fn is_settled(&self, now: Instant) -> bool {
        self.is_writing && self.rival().is_none() && self.last_read.is_some_and(|last| now - last < QUIET)
    }

    /// The signals as the PLC may get them, after it has got those that were `written`.
    pub(super) fn filter(&self, signals: StationSignals, written: Option<&StationSignals>) -> StationSignals {
        let heartbeat = signals.heartbeat.wrapping_add(self.heartbeat_offset);
        let StationSignals { counts, offer, hash, .. } = signals;
        let is_new_ok = signals.result == Some(Outcome::Ok)
            && written.is_none_or(|written| written.deadline != signals.deadline);
        if is_new_ok && self.finding() == Finding::Suspect {
            return StationSignals {
                busy: true,
                heartbeat,
                counts,
                offer,
                hash,
                ..StationSignals::default()
            };
        }
        StationSignals { heartbeat, ..signals }
    }

    fn advance(&mut self, step: Duration) {
        if let Some(foreign) = &mut self.foreign {
            foreign.quiet += step;
        }
        if self.is_writing {
            self.writing_time += step;
        }
    }

    fn follow(&mut self, value: u16, now: Instant) {
        let recent = self.recent_foreign();
        self.foreign =
            Some(recent.map_or(ForeignHeartbeat::new(value, now), |recent| recent.next(value, now)));
        // A station that is just ahead takes this one's heartbeats for its own earlier ones, and would notice nothing.
        let lead = self.written.back().map(|own| value.wrapping_sub(own[HEARTBEAT_WORD]));
        if self.is_writing && self.rival().is_some() && lead.is_some_and(|lead| lead <= WRITES_MAX) {
            self.heartbeat_offset = self.heartbeat_offset.wrapping_add(3 * WRITES_MAX);
        }
    }

    /// The foreign heartbeat, until it has stopped.
    fn recent_foreign(&self) -> Option<ForeignHeartbeat> {
        self.foreign.filter(|foreign| {
            let timeout = if !foreign.is_running() {
                QUIET
            } else if self.written.is_empty() {
                // A station that is moved ends at once. One that goes on beside this one is not displaced by a restart.
                foreign.run_time.clamp(ENDED_AFTER, RETURN_WITHIN)
            } else {
                ENDED_AFTER
            };
            foreign.quiet < timeout
        })
    }

    /// The same, if it may be a station's. Other memory changes for its own reasons, so there it has to run evenly.
    fn rival(&self) -> Option<ForeignHeartbeat> {
        self.recent_foreign()
            .filter(|foreign| !self.lacks_echo() || !self.reads_elsewhere && foreign.is_running())
    }

    pub(super) fn lacks_echo(&self) -> bool {
        !self.has_echo && (self.reads_elsewhere || ECHO_WITHIN <= self.writing_time)
    }
}

impl ForeignHeartbeat {
    fn new(value: u16, now: Instant) -> Self {
        Self { value, changed_at: now, quiet: Duration::ZERO, run_time: Duration::ZERO, changes: 0, jumps: 0 }
    }

    fn next(self, value: u16, now: Instant) -> Self {
        // The earlier value may have been read late.
        let beats_max = (now - self.changed_at + QUIET).as_millis() / HEARTBEAT_INTERVAL.as_millis();
        let is_jump = beats_max < u128::from(value.wrapping_sub(self.value));
        Self {
            run_time: self.run_time + self.quiet,
            changes: self.changes.saturating_add(1),
            jumps: self.jumps.saturating_add(is_jump.into()),
            ..Self::new(value, now)
        }
    }

    fn is_running(self) -> bool {
        CHANGES_MIN <= self.changes
    }

    /// Whether it changes as a measured value does. A station's jumps only at its restart.
    fn is_erratic(self) -> bool {
        CHANGES_MIN <= self.jumps && self.changes / 4 < self.jumps
    }
}
