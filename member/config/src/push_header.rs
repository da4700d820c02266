//! What a push says beside its settings. Pure.
//!
//! Revisions are signed and stored as one TOML text, so this is written as comments: first the header, last the stamp.

use std::fmt;

use lineside_wire::display::one_line;

pub(crate) const REPLACES_ALL: &str = "# In the place of all that was pushed before.\n";
pub(crate) const UNSETS: &str = "# Removed from the pushed settings: ";
const STAMP: &str = "# Pushed at ";

/// What a push removes from the settings that were pushed before. It keeps all other keys that it does not set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushHeader<'a> {
    /// Whether it removes everything.
    pub replaces_all: bool,
    /// Keys such as `gateway.burst`.
    pub unset: Vec<&'a str>,
}

/// When a revision was pushed, and by whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp<'a> {
    /// In the format of RFC 3339.
    pub time: &'a str,
    /// The name of a user or an API key.
    pub author: &'a str,
}

impl<'a> PushHeader<'a> {
    /// The header of a push that replaces everything.
    pub const REPLACE_ALL: Self = Self { replaces_all: true, unset: Vec::new() };

    /// Reads the header of a push.
    pub fn of(push: &'a str) -> Self {
        let unset = push.lines().map_while(|line| line.strip_prefix(UNSETS)).collect();
        Self { replaces_all: push.starts_with(REPLACES_ALL), unset }
    }
}

/// Formats the lines that precede the settings.
impl fmt::Display for PushHeader<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.replaces_all {
            return f.write_str(REPLACES_ALL);
        }
        self.unset.iter().try_for_each(|key| writeln!(f, "{UNSETS}{key}"))
    }
}

impl<'a> Stamp<'a> {
    /// Reads the stamp of a push, if it has one.
    pub fn of(push: &'a str) -> Option<Self> {
        let (time, author) = push.lines().next_back()?.strip_prefix(STAMP)?.split_once(" by ")?;
        Some(Self { time, author })
    }

    /// Returns `push` with this stamp.
    pub fn append_to(self, push: &str) -> String {
        let gap = if push.ends_with('\n') { "" } else { "\n" };
        format!("{push}{gap}{STAMP}{} by {}\n", self.time, one_line(self.author))
    }
}
