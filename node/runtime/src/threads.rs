//! The cores and the scheduling priority of inference threads.

use std::num::NonZeroUsize;

pub use lineside_disk::cpu::cores;

/// How much nicer than the process inference threads are. They yield to the network and gossip threads, so that a node which computes on
/// every core is not declared dead.
pub const NICENESS: i32 = 5;

/// Like [`cores`], but counts a core's hardware threads once: they share its vector units, so one run gains nothing
/// from them.
pub fn physical_cores() -> NonZeroUsize {
    #[cfg(target_os = "linux")]
    if let Ok(allowed) = rustix::thread::sched_getaffinity(None) {
        let cpus = (0..rustix::thread::CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu));
        let siblings = |cpu| {
            std::fs::read_to_string(format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list"))
        };
        let distinct: Result<std::collections::BTreeSet<String>, _> = cpus.map(siblings).collect();
        if let Some(count) = distinct.ok().and_then(|distinct| NonZeroUsize::new(distinct.len())) {
            return count.min(cores());
        }
    }
    cores()
}

/// Lowers the calling thread's priority permanently.
pub fn yield_to_the_network() {
    lineside_disk::cpu::lower_priority(NICENESS);
}
