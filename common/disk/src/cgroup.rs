//! The limits of this process's cgroup, as a container or a systemd unit sets it.

use std::{
    fs,
    path::{Path, PathBuf},
};

const ROOT: &str = "/sys/fs/cgroup";
const MEMBERSHIPS: &str = "/proc/self/cgroup";

/// cgroup v1 reports "no limit" as a number above this.
const UNLIMITED: u64 = 1 << 60;

/// A cgroup's memory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Memory {
    /// The lowest limit above which the kernel throttles or kills a process.
    pub limit: u64,
    /// The part of it that is not available. The page cache is, since the kernel can reclaim it, but not shared memory.
    pub used: u64,
}

/// Returns the memory that the process's cgroup and its ancestors allow, if any has a limit.
#[must_use]
pub fn memory() -> Option<Memory> {
    memory_below(Path::new(ROOT), &fs::read_to_string(MEMBERSHIPS).ok()?)
}

/// Returns the lowest CPU quota of the process's cgroup and its ancestors, rounded up to whole cores.
#[must_use]
pub fn cpu_quota() -> Option<usize> {
    cpu_quota_below(Path::new(ROOT), &fs::read_to_string(MEMBERSHIPS).ok()?)
}

fn memory_below(root: &Path, memberships: &str) -> Option<Memory> {
    let limit_and_room = |group: &PathBuf| {
        let stat = read(group, "memory.stat");
        let field = |name: &str| stat.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
        let limits = ["memory.max", "memory.high", "memory.limit_in_bytes"]
            .map(|file| read(group, file).trim().parse().ok());
        // That of cgroup v1 includes the ancestors that a container cannot see.
        let limit = limits.into_iter().chain([field("hierarchical_memory_limit ")]).flatten().min();
        let used = [("total_rss ", "anon "), ("total_shmem ", "shmem ")];
        let used: u64 = used.into_iter().filter_map(|(v1, v2)| field(v1).or_else(|| field(v2))).sum();
        limit.filter(|limit| *limit < UNLIMITED).map(|limit| (limit, limit.saturating_sub(used)))
    };
    let groups = groups(root, memberships, "memory");
    let (limit, room) =
        groups.iter().filter_map(limit_and_room).reduce(|a, b| (a.0.min(b.0), a.1.min(b.1)))?;
    Some(Memory { limit, used: limit - room })
}

fn cpu_quota_below(root: &Path, memberships: &str) -> Option<usize> {
    let quota = |group: &PathBuf| {
        let text =
            ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"].map(|file| read(group, file)).concat();
        let mut numbers = text.split_whitespace().map(|number| number.parse::<usize>().ok());
        Some(numbers.next()??.div_ceil(numbers.next()??.max(1)))
    };
    groups(root, memberships, "cpu").iter().filter_map(quota).min()
}

/// Returns the directories of the process's cgroup and its ancestors, in cgroup v2 and in the controller's own hierarchy.
fn groups(root: &Path, memberships: &str, controller: &str) -> Vec<PathBuf> {
    let hierarchies = memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    hierarchies
        .filter(|(controllers, _)| {
            controllers.is_empty() || controllers.split(',').any(|it| it == controller)
        })
        // The last ancestor is the mount's root, where a container without a cgroup namespace finds its own.
        .flat_map(|(controllers, group)| {
            Path::new(group).ancestors().map(move |it| root.join(controllers).join(it))
        })
        .collect()
}

fn read(group: &Path, file: &str) -> String {
    fs::read_to_string(group.join(file)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            fs::create_dir_all(root.path().join(name).parent().unwrap()).unwrap();
            fs::write(root.path().join(name), text).unwrap();
        }
        root
    }

    fn memory_with(memberships: &str, files: &[(&str, &str)]) -> Option<(u64, u64)> {
        memory_below(root_with(files).path(), memberships).map(|memory| (memory.limit, memory.used))
    }

    #[test]
    fn throttling_shared_memory_and_a_full_or_hidden_parent_count() {
        let files = [
            ("a/b/memory.max", "900\n"),
            ("a/b/memory.high", "600\n"),
            ("a/b/memory.stat", "anon 70\nfile 400\nshmem 30\nshmem_thp 9\n"),
            ("a/memory.max", "2000\n"),
            ("a/memory.stat", "anon 1800\n"),
        ];
        assert_eq!(
            [&files[..3], &files].map(|files| memory_with("0::/a/b\n", files)),
            [Some((600, 100)), Some((600, 400))]
        );
        let stat = "shmem 1\nhierarchical_memory_limit 512\ntotal_rss 70\ntotal_shmem 30\n";
        assert_eq!(memory_with("4:memory:/docker/1\n", &[("memory/memory.stat", stat)]), Some((512, 100)));
    }

    #[test]
    fn the_lowest_cpu_quota_is_rounded_up() {
        let quota = |memberships, files: &[_]| cpu_quota_below(root_with(files).path(), memberships);
        let files = [("a/b/cpu.max", "max 100000\n"), ("a/cpu.max", "190000 100000\n")];
        assert_eq!([&files[..1], &files].map(|files| quota("0::/a/b\n", files)), [None, Some(2)]);
        let v1 = |text| {
            let files =
                [("cpu,cpuacct/cpu.cfs_quota_us", text), ("cpu,cpuacct/cpu.cfs_period_us", "50000\n")];
            quota("3:cpu,cpuacct:/docker/1\n", &files)
        };
        assert_eq!([v1("-1\n"), v1("150000\n")], [None, Some(3)]);
    }

    #[test]
    fn the_lowest_limit_of_any_ancestor_counts() {
        let files = [
            ("a/b/c/memory.max", "max\n"),
            ("a/b/memory.max", "900\n"),
            ("a/memory.max", "500\n"),
            ("a/memory.stat", "anon 70\nfile 400\n"),
        ];
        assert_eq!(memory_with("0::/a/b/c\n", &files), Some((500, 70)));
        assert_eq!(memory_with("0::/a/b/c\n", &files[..1]), None);
    }

    #[test]
    fn cgroup_v1_container_finds_its_limit_at_the_root() {
        let with_limit = |text| {
            memory_with("5:cpu:/\n4:memory:/docker/1\n0::/\n", &[("memory/memory.limit_in_bytes", text)])
        };
        assert_eq!([with_limit("512\n"), with_limit("9223372036854771712\n")], [Some((512, 0)), None]);
    }
}
