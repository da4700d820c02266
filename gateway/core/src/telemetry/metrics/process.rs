//! The standard `process_*` metrics of Prometheus' client libraries, read from `/proc` at each scrape.

use std::{fs, time::SystemTime};

use prometheus_client::{
    metrics::{counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};
use rustix::process::{Resource, getrlimit};

/// The unit of the times in `/proc/self/stat`: `USER_HZ`, which is the same on every supported architecture.
const TICKS_PER_SECOND: f64 = 100.0;

/// Registers the metrics of this process. One that the system does not report is omitted.
///
/// `started_at` is not the system's figure, which stays when a member restarts in place and its counters begin anew.
pub(super) fn register(registry: &mut Registry, started_at: SystemTime) {
    let [stat, status] =
        ["/proc/self/stat", "/proc/self/status"].map(|path| fs::read_to_string(path).unwrap_or_default());
    if let (Some(user), Some(kernel)) = (seconds(&stat, 14), seconds(&stat, 15)) {
        registry.register(
            "process_cpu_seconds",
            "User and system CPU time",
            ConstCounter::new(user + kernel),
        );
    }
    if let Ok(start) = started_at.duration_since(SystemTime::UNIX_EPOCH) {
        let help = "Start of the process, in seconds since 1970";
        registry.register("process_start_time_seconds", help, ConstGauge::new(start.as_secs_f64()));
    }
    let bytes = |name: &str| number(&status, name).map(|kib| kib.saturating_mul(1024));
    let open = fs::read_dir("/proc/self/fd").ok().map(|entries| entries.count() as u64);
    for (name, help, value) in [
        ("process_resident_memory_bytes", "Resident memory", bytes("VmRSS:")),
        ("process_virtual_memory_bytes", "Virtual memory", bytes("VmSize:")),
        ("process_threads", "Threads", number(&status, "Threads:")),
        ("process_open_fds", "Open file descriptors", open),
        ("process_max_fds", "Limit of open file descriptors", getrlimit(Resource::Nofile).current),
    ] {
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)));
        }
    }
}

/// Returns a time of `/proc/self/stat`, by its field's number in `proc(5)`.
fn seconds(stat: &str, field: usize) -> Option<f64> {
    // The second field is the program's name in parentheses, and may contain any character.
    let ticks: f64 = stat.rsplit_once(')')?.1.split_whitespace().nth(field - 3)?.parse().ok()?;
    Some(ticks / TICKS_PER_SECOND)
}

/// Returns the number on the line that begins with `name`.
fn number(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_whatever_the_name_of_the_program() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 90 0 0 0 250 50 0 0 20 0 9 0 1200 4096 3";
        assert_eq!(
            [14, 15, 22, 99].map(|field| seconds(stat, field)),
            [Some(2.5), Some(0.5), Some(12.0), None]
        );
        assert_eq!(number("VmSize:\t 9 kB\nVmRSS:\t 4 kB\n", "VmRSS:"), Some(4));
    }
}
