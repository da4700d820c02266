//! `member.resources`: this machine's CPU, memory and disk usage. An open web UI polls them, since they change too
//! often for gossip.

use std::{fs, path::PathBuf};

use lineside_disk::FileWorker;
use lineside_gateway::management::{Resources, Usage};
use lineside_mesh::{Incoming, Served};
use lineside_wire::PayloadBuilder;

/// Reads resource usage off the network thread.
#[derive(Clone)]
pub struct ResourceMeter {
    data_dir: PathBuf,
    files: FileWorker,
}

impl ResourceMeter {
    pub fn new(data_dir: PathBuf) -> Self {
        Self { data_dir, files: FileWorker::default() }
    }

    pub fn serve(&self, call: Incoming) -> Served {
        let Self { data_dir, files } = self.clone();
        Served::Later(Box::pin(async move {
            let read = move || {
                let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
                let stat = text("/proc/stat");
                let disk = rustix::fs::statvfs(&data_dir).ok().map(|disk| {
                    // As `df` counts: blocks that are reserved for root are neither used nor available.
                    let used = disk.f_blocks.saturating_sub(disk.f_bfree).saturating_mul(disk.f_frsize);
                    Usage { used, total: used.saturating_add(disk.f_bavail.saturating_mul(disk.f_frsize)) }
                });
                let cgroup = lineside_disk::cgroup::memory()
                    .map(|cgroup| Usage { used: cgroup.used, total: cgroup.limit });
                Ok(Resources {
                    cores: cores(&stat),
                    cpu: cpu(&stat),
                    memory: memory(&text("/proc/meminfo"))
                        .into_iter()
                        .chain(cgroup)
                        .min_by_key(|usage| usage.total),
                    disk,
                })
            };
            call.reply.answer(&files.run(read).await.unwrap_or_default(), None, PayloadBuilder::new());
        }))
    }
}

fn cores(stat: &str) -> Option<u32> {
    let lines = stat.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu "));
    u32::try_from(lines.count()).ok().filter(|cores| *cores > 0)
}

fn cpu(stat: &str) -> Option<Usage> {
    // The columns after the eighth are part of the first two.
    let columns = stat.lines().find_map(|line| line.strip_prefix("cpu "))?.split_whitespace().take(8);
    let ticks: Vec<u64> = columns.map(|column| column.parse().ok()).collect::<Option<_>>()?;
    let [_, _, _, idle, waiting, ..] = ticks[..] else { return None };
    let total: u64 = ticks.iter().sum();
    Some(Usage { used: total - idle - waiting, total })
}

fn memory(meminfo: &str) -> Option<Usage> {
    let bytes = |name: &str| {
        let kib = meminfo.lines().find_map(|line| line.strip_circumfix(name, "kB"))?;
        kib.trim().parse::<u64>().ok()?.checked_mul(1024)
    };
    let total = bytes("MemTotal:")?;
    Some(Usage { used: total.saturating_sub(bytes("MemAvailable:")?), total })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_and_caches_are_not_used() {
        let stat =
            "cpu  10 1 5 70 4 0 2 8 3 0\ncpu0 5 0 2 35 2 0 1 4 0 0\ncpu1 5 1 3 35 2 0 1 4 3 0\nctxt 7\n";
        assert_eq!((cpu(stat), cores(stat)), (Some(Usage { used: 26, total: 100 }), Some(2)));
        let meminfo = "MemTotal:  8 kB\nMemFree:  1 kB\nMemAvailable:  6 kB\n";
        assert_eq!(memory(meminfo), Some(Usage { used: 2048, total: 8192 }));
        assert_eq!((cpu(""), cores(""), memory("")), (None, None, None));
    }
}
