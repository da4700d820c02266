//! The standard `process_*` metrics of Prometheus' client libraries, read from `/proc` at each scrape.

use std::{fs, time::SystemTime};

use procfs_core::{FromRead as _, process::Stat};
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
    let stat = Stat::from_file("/proc/self/stat").ok();
    if let Some(stat) = &stat {
        let seconds = (stat.utime + stat.stime) as f64 / TICKS_PER_SECOND;
        registry.register("process_cpu_seconds", "User and system CPU time", ConstCounter::new(seconds));
    }
    let stat = stat.as_ref();
    if let Ok(start) = started_at.duration_since(SystemTime::UNIX_EPOCH) {
        let help = "Start of the process, in seconds since 1970";
        registry.register("process_start_time_seconds", help, ConstGauge::new(start.as_secs_f64()));
    }
    let page_bytes = rustix::param::page_size() as u64;
    let open = fs::read_dir("/proc/self/fd").ok().map(|entries| entries.count() as u64);
    for (name, help, value) in [
        ("process_resident_memory_bytes", "Resident memory", stat.map(|stat| stat.rss * page_bytes)),
        ("process_virtual_memory_bytes", "Virtual memory", stat.map(|stat| stat.vsize)),
        ("process_threads", "Threads", stat.map(|stat| stat.num_threads.unsigned_abs())),
        ("process_open_fds", "Open file descriptors", open),
        ("process_max_fds", "Limit of open file descriptors", getrlimit(Resource::Nofile).current),
    ] {
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)));
        }
    }
}
