//! The memory that this process uses, and the memory that is available to it.

use procfs_core::{
    FromRead as _, Meminfo,
    process::{MMPermissions, MemoryMap, MemoryMaps, Status},
};

/// Returns the process's resident bytes without its program and libraries, which all models share. `None` if the
/// system does not report them.
pub fn resident_bytes() -> Option<u64> {
    let maps = MemoryMaps::from_file("/proc/self/smaps").ok()?;
    let is_code = |map: &&MemoryMap| map.perms.contains(MMPermissions::EXECUTE);
    let libraries =
        Vec::from_iter(maps.iter().filter(is_code).map(|map| map.inode).filter(|inode| *inode != 0));
    let data = maps.iter().filter(|map| !libraries.contains(&map.inode));
    Some(data.filter_map(|map| map.extension.map.get("Rss")).sum())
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
