//! `member.resources`: this machine's CPU, memory and disk usage. An open web UI and scrapes poll them, since they
//! change too often for gossip.

use std::{path::PathBuf, sync::Arc};

use lineside_disk::FileWorker;
use lineside_gateway::management::{Resources, Usage};
use lineside_mesh::{Incoming, Served};
use lineside_wire::PayloadBuilder;
use parking_lot::Mutex;
use procfs_core::{CpuTime, ExplicitSystemInfo, FromRead as _, FromReadSI as _, KernelStats, Meminfo};

/// Ticks are only compared with each other, so their length does not matter.
const ANY_SYSTEM: ExplicitSystemInfo = ExplicitSystemInfo {
    boot_time_secs: 0,
    ticks_per_second: 100,
    page_size: 4096,
    is_little_endian: cfg!(target_endian = "little"),
};

/// Reads resource usage off the network thread.
#[derive(Clone)]
pub struct ResourceMeter {
    data_dir: PathBuf,
    files: FileWorker,
    busy: Arc<Mutex<Option<Usage>>>,
}

impl ResourceMeter {
    pub fn new(data_dir: PathBuf) -> Self {
        Self { data_dir, files: FileWorker::default(), busy: Arc::default() }
    }

    /// Sets [`Resources::busy`].
    pub fn set_busy(&self, busy: Usage) {
        *self.busy.lock() = Some(busy);
    }

    pub fn serve(&self, call: Incoming) -> Served {
        let (Self { data_dir, files, .. }, busy) = (self.clone(), *self.busy.lock());
        Served::Later(Box::pin(async move {
            let read = move || {
                let stat = KernelStats::from_file("/proc/stat", &ANY_SYSTEM).ok();
                let machine = Meminfo::from_file("/proc/meminfo").ok().and_then(|memory| {
                    Some(Usage {
                        used: memory.mem_total.saturating_sub(memory.mem_available?),
                        total: memory.mem_total,
                    })
                });
                let disk = rustix::fs::statvfs(&data_dir).ok().map(|disk| {
                    // As `df` counts: blocks that are reserved for root are neither used nor available.
                    let used = disk.f_blocks.saturating_sub(disk.f_bfree).saturating_mul(disk.f_frsize);
                    Usage { used, total: used.saturating_add(disk.f_bavail.saturating_mul(disk.f_frsize)) }
                });
                let cgroup = lineside_disk::cgroup::memory()
                    .map(|cgroup| Usage { used: cgroup.used, total: cgroup.limit });
                Ok(Resources {
                    cores: stat.as_ref().and_then(|stat| stat.cpu_time.len().try_into().ok()),
                    cpu: stat.map(|stat| cpu(&stat.total)),
                    memory: machine.into_iter().chain(cgroup).min_by_key(|usage| usage.total),
                    disk,
                    busy,
                })
            };
            call.reply.answer(&files.run(read).await.unwrap_or_default(), None, PayloadBuilder::new());
        }))
    }
}

/// The time of guests is part of `user` and `nice`.
fn cpu(ticks: &CpuTime) -> Usage {
    let others: u64 = [ticks.irq, ticks.softirq, ticks.steal].into_iter().flatten().sum();
    let used = ticks.user + ticks.nice + ticks.system + others;
    Usage { used, total: used + ticks.idle + ticks.iowait.unwrap_or(0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_is_not_used() {
        let stat = "cpu  10 1 5 70 4 0 2 8 3 0\nctxt 7\nbtime 1\nprocesses 1\n";
        let stat = KernelStats::from_read(stat.as_bytes(), &ANY_SYSTEM).unwrap();
        assert_eq!(cpu(&stat.total), Usage { used: 26, total: 100 });
    }
}
