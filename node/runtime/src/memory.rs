//! The memory that this process uses, and the memory that is available to it.

use procfs_core::{FromRead as _, Meminfo, process::Status};

/// Returns the process's resident set size in bytes, or `None` if the system does not report it.
pub fn resident_bytes() -> Option<u64> {
    Status::from_file("/proc/self/status").ok()?.vmrss?.checked_mul(1024)
}

/// Returns the bytes of the process's writable memory, resident or not, which `RLIMIT_DATA` counts. `None` if the
/// system does not report them.
pub(crate) fn writable_bytes() -> Option<u64> {
    Status::from_file("/proc/self/status").ok()?.vmdata?.checked_mul(1024)
}

/// Returns the bytes that both the machine and the cgroup can provide without swapping, or `None` if the system does
/// not report them.
pub fn available_bytes() -> Option<u64> {
    let of_machine = Meminfo::from_file("/proc/meminfo").ok()?.mem_available?;
    let of_cgroup = lineside_disk::cgroup::memory().map(|cgroup| cgroup.limit.saturating_sub(cgroup.used));
    Some(of_machine.min(of_cgroup.unwrap_or(u64::MAX)))
}

/// Returns the bytes of the machine's memory, or the cgroup's limit if that is lower. `None` if the system does not
/// report them.
pub fn total_bytes() -> Option<u64> {
    let of_machine = Meminfo::from_file("/proc/meminfo").ok()?.mem_total;
    Some(lineside_disk::cgroup::memory().map_or(of_machine, |cgroup| cgroup.limit.min(of_machine)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_reports_the_memory_in_use() {
        let before = resident_bytes().unwrap();
        let taken = std::hint::black_box(vec![1_u8; 64 << 20]);
        assert!(before + (32 << 20) < resident_bytes().unwrap());
        assert!(64 << 20 < writable_bytes().unwrap());
        drop(taken);
    }
}
