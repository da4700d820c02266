//! The metrics of the stations that run in this process.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;
use lineside_records::quality::StationQuality;
use lineside_station::{ErrorCode, Inspection, Observer, StationConfig, Status};
use lineside_wire::{time::unix_ms, wall_clock};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge, histogram::Histogram},
};
use tokio::time::Instant;

use crate::quality;

/// Upper bounds of the buckets, in seconds: from a small model behind a fast camera to far beyond the default deadline.
const BUCKETS: [f64; 13] = [0.005, 0.01, 0.02, 0.05, 0.1, 0.15, 0.2, 0.3, 0.5, 1.0, 2.0, 5.0, 10.0];

/// The errors that may be due to this machine or its cable, and not to the part or the recipe.
const MACHINE_ERRORS: [ErrorCode; 8] = [
    ErrorCode::CameraDown,
    ErrorCode::NoImage,
    ErrorCode::FrozenImage,
    ErrorCode::OldImage,
    ErrorCode::DamagedImage,
    ErrorCode::Overloaded,
    ErrorCode::InferenceFailed,
    ErrorCode::Deadline,
];

/// A station's metrics beyond its own counts.
#[derive(Debug)]
pub(crate) struct Tally {
    /// When the station started, and so began to count, in milliseconds since 1970.
    pub(super) since_ms: u64,
    /// Errors by reason. Every reason is present from the start, so that the first error shows as an increase.
    errors: BTreeMap<&'static str, AtomicU64>,
    /// The number of [`MACHINE_ERRORS`] since the last verdict.
    errors_in_a_row: AtomicU64,
    durations: Histogram,
    quality: ArcSwap<StationQuality>,
}

impl Tally {
    pub(super) fn new(quality: StationQuality) -> Self {
        let errors = ErrorCode::ALL.iter().map(|code| (code.name(), AtomicU64::new(0))).collect();
        Self {
            since_ms: unix_ms(wall_clock()),
            errors,
            errors_in_a_row: AtomicU64::new(0),
            durations: Histogram::new(BUCKETS),
            quality: ArcSwap::from_pointee(quality),
        }
    }

    /// Switches the quality counters to the models of these settings.
    pub(super) fn follow(&self, config: &StationConfig) {
        self.quality.store(Arc::new(self.quality_for(config)));
    }

    pub(super) fn quality_for(&self, config: &StationConfig) -> StationQuality {
        self.quality.load().with_models(&config.name, &config.models())
    }

    pub(super) fn errors_in_a_row(&self) -> u64 {
        self.errors_in_a_row.load(Ordering::Relaxed)
    }

    pub(super) fn stand_by(&self) {
        self.errors_in_a_row.store(0, Ordering::Relaxed);
        self.quality.load().stand_by();
    }
}

impl Observer for Tally {
    fn observe(&self, inspection: &Inspection) {
        self.quality.load().observe(&inspection.model, quality::part(inspection), Instant::now());
        self.durations.observe(inspection.total.as_secs_f64());
        match inspection.result.error() {
            Some(code) => {
                _ = self.errors_in_a_row.fetch_add(MACHINE_ERRORS.contains(&code).into(), Ordering::Relaxed);
            }
            None => self.errors_in_a_row.store(0, Ordering::Relaxed),
        }
        if let Some(count) = inspection.error.as_ref().and_then(|error| self.errors.get(error.name)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// This member's side of a station with a standby.
#[derive(Debug)]
pub(crate) struct PairMetrics {
    pub(super) is_active: bool,
    pub(super) is_standby_ready: bool,
    pub(super) takeovers: u64,
}

/// The stations at the moment of a scrape, and those with a standby by name.
#[derive(Debug)]
pub(super) struct Snapshot(pub(super) Vec<(Status, Arc<Tally>)>, pub(super) Vec<(String, PairMetrics)>);

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "Results of a station: ok, nok or error";
        let mut family =
            encoder.encode_descriptor("lineside_station_results", help, None, MetricType::Counter)?;
        for (Status { name, counts, .. }, _) in &self.0 {
            for (verdict, count) in [("ok", counts.ok), ("nok", counts.nok), ("error", counts.errors)] {
                let labels = [("station", name.as_str()), ("verdict", verdict)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "Results that are errors, by reason";
        let mut family =
            encoder.encode_descriptor("lineside_station_errors", help, None, MetricType::Counter)?;
        for (status, tally) in &self.0 {
            for (reason, count) in &tally.errors {
                let labels = [("station", status.name.as_str()), ("reason", reason)];
                ConstCounter::new(count.load(Ordering::Relaxed)).encode(family.encode_family(&labels)?)?;
            }
        }
        let (name, help) =
            ("lineside_station_missed_triggers", "Triggers that came while the station was busy");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (Status { name, counts, .. }, _) in &self.0 {
            ConstCounter::new(counts.missed).encode(family.encode_family(&[("station", name.as_str())])?)?;
        }
        let (name, help) = ("lineside_station_duration_seconds", "Time from trigger to result");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (status, tally) in &self.0 {
            tally.durations.encode(family.encode_family(&[("station", status.name.as_str())])?)?;
        }
        let (name, help) =
            ("lineside_station_camera_dropped_images", "Images that were damaged, or may have been old");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (Status { name, camera, .. }, _) in &self.0 {
            ConstCounter::new(camera.dropped).encode(family.encode_family(&[("station", name.as_str())])?)?;
        }
        let help = "1 while the camera delivers images";
        let mut family =
            encoder.encode_descriptor("lineside_station_camera_up", help, None, MetricType::Gauge)?;
        for (Status { name, camera, .. }, _) in &self.0 {
            let up = i64::from(camera.up);
            ConstGauge::new(up).encode(family.encode_family(&[("station", name.as_str())])?)?;
        }
        if self.1.is_empty() {
            return Ok(());
        }
        let help = "With a standby, 1 on the active member";
        let mut family =
            encoder.encode_descriptor("lineside_station_active", help, None, MetricType::Gauge)?;
        for (name, pair) in &self.1 {
            ConstGauge::new(i64::from(pair.is_active))
                .encode(family.encode_family(&[("station", name.as_str())])?)?;
        }
        let (name, help) = ("lineside_station_standby_ready", "1 while a station's standby could take over");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (name, pair) in &self.1 {
            let ready = i64::from(pair.is_standby_ready);
            ConstGauge::new(ready).encode(family.encode_family(&[("station", name.as_str())])?)?;
        }
        let (name, help) = ("lineside_station_switches", "Takeovers of a station by this member");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (name, pair) in &self.1 {
            ConstCounter::new(pair.takeovers).encode(family.encode_family(&[("station", name.as_str())])?)?;
        }
        Ok(())
    }
}
