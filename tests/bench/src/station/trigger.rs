//! What Lineside adds between a PLC's trigger and its result register, beyond frame wait and inference.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use lineside_lab::{
    Http,
    line::{Camera, Part, Plc, Reading, station_address, station_settings},
    trays::PIPELINE,
};

use super::{
    Bench, percentile,
    up::{NAME, Up, now_ms},
};

pub(super) const STATION: &str = "belt";
/// Parts before those that count.
const WARM_UP: usize = 20;
/// The PLC's pause between two reads. Without one, it would take a core from the inference.
const POLL: Duration = Duration::from_micros(1);

/// One part's times, in milliseconds.
pub(super) struct Times {
    /// By the PLC's clock.
    pub(super) total: f64,
    /// By the station's clock, as is `inference`.
    frame_wait: f64,
    inference: f64,
}

pub(super) fn run(bench: &Bench<'_>) -> anyhow::Result<()> {
    let camera = bench.runtime.block_on(Camera::start())?;
    let settings = station_settings(STATION, NAME, PIPELINE.name, &camera, true);
    let up = Up::start(bench, tempfile::tempdir()?, &settings)?;
    let parts = bench.runtime.block_on(inspect(&up, &camera, bench.args.triggers))?;

    println!("{} triggers over Modbus TCP, with recording", parts.len());
    let print = |name: &str, of: fn(&Times) -> f64, target: &str| {
        let values: Vec<f64> = parts.iter().map(of).collect();
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|share| percentile(&values, share));
        println!("  {name:<18} p50 {p50:6.2} ms  p99 {p99:6.2} ms  max {max:6.2} ms{target}");
    };
    print("trigger to result", |times| times.total, "");
    print("frame wait", |times| times.frame_wait, "");
    print("inference", |times| times.inference, "");
    print("added", |times| times.total - times.frame_wait - times.inference, ", wanted below 5 ms at p99");
    Ok(())
}

pub(super) async fn inspect(up: &Up, camera: &Camera, triggers: u16) -> anyhow::Result<Vec<Times>> {
    let (mut http, since_ms) = (Http::new(up.http), now_ms());
    let mut plc = Plc::connect(station_address(&mut http, STATION).await?, POLL).await?;
    let mut parts = Vec::new();
    for number in (1..=u16::MAX).cycle().take(WARM_UP + usize::from(triggers)) {
        let part = Part::new(number);
        camera.show(&part);
        let reading = plc.inspect(number).await?;
        let expected = if part.is_good() { Reading::OK } else { Reading::NOK };
        ensure!((reading.result, reading.part) == (expected, number), "part {number} got {reading:?}");

        let stations = http.get("/v1/stations").await?.json();
        let last = &stations["stations"][0]["last"];
        ensure!(
            last["part"].as_str() == Some(&number.to_string()),
            "the last inspection is not of part {number}: {last}"
        );
        let millis = |name: &str| last[name].as_f64().with_context(|| format!("no {name} in {last}"));
        parts.push(Times {
            total: reading.elapsed.as_secs_f64() * 1e3,
            frame_wait: millis("image_wait_ms")?,
            inference: millis("inference_ms")?,
        });
    }
    up.until_recorded(since_ms, parts.len() as u64).await?;
    Ok(parts.split_off(WARM_UP))
}
