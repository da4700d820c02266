//! The timeouts of all members, commands and clients that a cluster test starts.

use std::{ffi::OsStr, process::Command, time::Duration};

use lineside_client::Tries;
use lineside_mesh::testing::PATIENT_VARIABLE;
use tokio::time::Instant;

/// The deadline of a request that is expected to succeed: the longest that a gateway allows by default.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// The longest that the setting allows.
const STALL_AFTER: Duration = Duration::from_secs(10);

/// How soon a member gives up on a silent peer. Dial and idle timeouts are patient in both cases.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Timeouts {
    /// A busy or briefly frozen machine is no failure.
    Patient,
    /// The fast preset, and the default stall timeout and deadline: a request fails unless detection works.
    Detecting,
}

impl Timeouts {
    /// Settings that every release knows.
    pub(crate) fn settings(self) -> Vec<(&'static str, String)> {
        match self {
            Self::Patient => vec![
                ("member.probe_interval", "3s".to_owned()),
                ("member.probe_timeout", "1500ms".to_owned()),
                // Longer than a test waits, so a drain that hangs still fails it.
                ("member.drain_within", "2m".to_owned()),
                ("gateway.stall_after", format!("{STALL_AFTER:?}")),
                ("gateway.deadline", format!("{DEADLINE:?}")),
            ],
            Self::Detecting => vec![("member.preset", "fast".to_owned())],
        }
    }
}

/// A command of a `lineside` executable with patient dial and idle timeouts.
pub(crate) fn patient_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = lineside_lab::command(program);
    command.env(PATIENT_VARIABLE, "1");
    command
}

/// The retry rules of a test's client.
pub(crate) fn patient_tries() -> Tries {
    Tries { stall_after: Some(STALL_AFTER), ..Tries::default() }
}

/// Awaits what the manual promises within `limit`, which must leave room for a freeze of two seconds.
///
/// # Panics
/// It took longer.
pub async fn within<T>(limit: Duration, promised: impl Future<Output = T>) -> T {
    let started = Instant::now();
    let value = promised.await;
    assert!(started.elapsed() < limit, "it took {:?}, and {limit:?} are promised", started.elapsed());
    value
}
