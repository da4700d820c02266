//! The CPU time and memory of processes, from `/proc`. Without `/proc`, all values are zero.

use std::time::Duration;

use procfs_core::{
    FromRead as _,
    process::{Stat, Status},
};
use serde::Serialize;

/// Ticks per second in `/proc/PID/stat`: a constant of Linux's user-space interface, whatever the kernel's own tick
/// rate.
const TICKS_PER_SECOND: u32 = 100;

/// CPU time and memory, of one process or of several together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Usage {
    /// User and system time.
    pub cpu: Duration,
    /// Resident memory, in bytes.
    pub memory: u64,
}

impl Usage {
    /// Returns the usage of a running process, or zero if it is not running.
    #[must_use]
    pub fn of(pid: Option<u32>) -> Self {
        let Some(pid) = pid else { return Self::default() };
        let ticks = Stat::from_file(format!("/proc/{pid}/stat")).map_or(0, |stat| stat.utime + stat.stime);
        let kibibytes = Status::from_file(format!("/proc/{pid}/status")).ok().and_then(|status| status.vmrss);
        Self { cpu: Duration::from_secs(ticks) / TICKS_PER_SECOND, memory: kibibytes.unwrap_or(0) * 1024 }
    }

    /// Returns the sum of both.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { cpu: self.cpu + other.cpu, memory: self.memory + other.memory }
    }

    /// Returns the CPU time used since `then`, with the current memory.
    #[must_use]
    pub fn since(self, then: Self) -> Self {
        Self { cpu: self.cpu.saturating_sub(then.cpu), memory: self.memory }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_process_has_zero_usage() {
        assert_eq!(Usage::of(None), Usage::default());
        assert_eq!(Usage::of(Some(u32::MAX)), Usage::default());
        assert_ne!(Usage::of(Some(std::process::id())), Usage::default());
    }

    #[test]
    fn earlier_cpu_time_is_subtracted() {
        let usage = |seconds, memory| Usage { cpu: Duration::from_secs(seconds), memory };
        assert_eq!(usage(9, 5).since(usage(4, 7)), usage(5, 5));
        assert_eq!(usage(1, 2).and(usage(3, 4)), usage(4, 6));
    }
}
