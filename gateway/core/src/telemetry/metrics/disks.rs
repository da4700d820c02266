//! The space of this member's file systems.

use lineside_disk::Space;
use prometheus_client::{
    metrics::{family::Family, gauge::Gauge},
    registry::Registry,
};

type ByDirectory = Family<[(&'static str, &'static str); 1], Gauge>;

/// Gauges that the member sets, so that a scrape never waits for a disk.
#[derive(Debug, Default)]
pub(super) struct DiskGauges {
    size: ByDirectory,
    free: ByDirectory,
    reserve: ByDirectory,
}

impl DiskGauges {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("lineside_disk_size_bytes", "Size of the file system", self.size.clone());
        registry.register("lineside_disk_free_bytes", "Free space of the file system", self.free.clone());
        let help = "Free space below which jobs, models or backups are rejected";
        registry.register("lineside_disk_reserve_bytes", help, self.reserve.clone());
    }

    pub(super) fn set(&self, directory: &'static str, space: Space) {
        for (family, bytes) in
            [(&self.size, space.size), (&self.free, space.free), (&self.reserve, space.reserve)]
        {
            family.get_or_create(&[("directory", directory)]).set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
    }
}
