//! This process's share of the CPU: its cores, the priority of its threads, and their wait for a core.

use std::{fs, num::NonZeroUsize, thread, time::Duration};

/// How much nicer than the process its background work is. Beside a busy program it gets a tenth of a core, and beside
/// an inference a quarter.
pub const BACKGROUND_NICENESS: i32 = 10;

/// Returns the logical cores that this process may use, within its affinity mask and its cgroup's quota. A part of a
/// core counts as one.
#[must_use]
pub fn cores() -> NonZeroUsize {
    let rounded_down = thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    #[cfg(target_os = "linux")]
    if let Some(quota) = crate::cgroup::cpu_quota()
        && let Ok(allowed) = rustix::thread::sched_getaffinity(None)
    {
        return NonZeroUsize::new(quota.min(allowed.count() as usize)).unwrap_or(rounded_down);
    }
    rounded_down
}

/// Makes this thread, and those that it starts, so much nicer than the process was at its start. Never raises a priority.
pub fn lower_priority(niceness: i32) {
    // Elsewhere this would slow down the whole process.
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{getpid, getpriority_process, setpriority_process};

        static AT_START: std::sync::LazyLock<i32> =
            std::sync::LazyLock::new(|| getpriority_process(Some(getpid())).unwrap_or(0));
        let current = getpriority_process(None).unwrap_or(0);
        let _always_permitted = setpriority_process(None, current.max(*AT_START + niceness));
    }
    #[cfg(not(target_os = "linux"))]
    let _ = niceness;
}

/// Returns the longest total time that any thread of a process was runnable without a core, or 0 if that is unknown.
#[must_use]
pub fn wait_time(process: u32) -> Duration {
    let of_thread = |thread: fs::DirEntry| {
        fs::read_to_string(thread.path().join("schedstat")).ok()?.split(' ').nth(1)?.parse().ok()
    };
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    Duration::from_nanos(threads.filter_map(of_thread).max().unwrap_or(0))
}
