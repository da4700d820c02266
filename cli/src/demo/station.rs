//! A station inspects the trays of a simulated line. Each verdict and each record is compared with its part.

use std::{fmt, fs, io, io::Write as _, net::SocketAddr, time::Duration};

use anyhow::{Context as _, bail, ensure};
use lineside_lab::{
    Home, Http, LOOK_EVERY,
    line::{Camera, Part, Plc, Reading, station_address, station_settings},
    trays::PIPELINE,
};
use serde::Serialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::home::GATEWAY;

const STATION: &str = "tray-check";

/// Every image is kept, so that the gallery has no gaps. The temporary directory may be in memory.
const RECORDS: &str = "\n[records]\nbytes_max = \"64MiB\"\nok_image_share = 1.0\n";

/// The PLC's scan time.
const POLL: Duration = Duration::from_millis(10);
/// The time between two parts.
const PAUSE: Duration = Duration::from_millis(200);
/// How long the last record may take to be written.
const RECORDED_WITHIN: Duration = Duration::from_secs(20);
/// Failures that are reported one by one.
const FAILURES_MAX: usize = 5;

/// The camera and the PLC.
pub(super) struct Line {
    camera: Camera,
    plc: Option<Plc>,
    /// The number of the last part.
    number: u16,
}

/// What became of the parts.
#[derive(Debug, Default, Serialize)]
pub(super) struct Shift {
    pub(super) parts: u64,
    /// Good parts that passed.
    pub(super) ok: u64,
    /// Bad parts that failed.
    pub(super) nok: u64,
    /// Parts with exactly one record, which describes them.
    pub(super) recorded: u64,
    /// What went wrong first.
    pub(super) failures: Vec<String>,
}

impl Line {
    /// Starts the camera, and adds the station to the settings in `home`.
    pub(super) async fn install(home: &Home) -> io::Result<Self> {
        let camera = Camera::start().await?;
        let settings = station_settings(STATION, GATEWAY, PIPELINE.name, &camera, true) + RECORDS;
        fs::File::options().append(true).open(home.settings())?.write_all(settings.as_bytes())?;
        Ok(Self { camera, plc: None, number: 0 })
    }

    /// Connects the PLC, once the station is ready.
    pub(super) async fn connect(&mut self, gateway: SocketAddr) -> anyhow::Result<()> {
        let address = station_address(&mut Http::new(gateway), STATION).await?;
        self.plc = Some(Plc::connect(address, POLL).await?);
        Ok(())
    }

    /// Sends parts until `enough` is cancelled or the PLC loses the station.
    pub(super) async fn run(&mut self, enough: &CancellationToken) -> Shift {
        let mut shift = Shift::default();
        // However slow the machine is, a bad part has to come by.
        while !enough.is_cancelled() || (shift.nok == 0 && shift.failures.is_empty()) {
            shift.parts += 1;
            match self.next().await {
                Ok((part, reading)) => shift.count(&part, reading),
                Err(error) => {
                    shift.fail(format!("part {}: {error:#}", self.number));
                    break;
                }
            }
        }
        shift
    }

    /// Sends parts until the PLC loses the station, and returns why it did.
    pub(super) async fn keep_running(&mut self) -> anyhow::Error {
        loop {
            if let Err(error) = self.next().await {
                return error;
            }
        }
    }

    async fn next(&mut self) -> anyhow::Result<(Part, Reading)> {
        sleep(PAUSE).await;
        // 0 is no part number.
        self.number = self.number.checked_add(1).unwrap_or(1);
        let part = Part::new(self.number);
        self.camera.show(&part);
        let plc = self.plc.as_mut().context("the PLC is not connected")?;
        let reading = plc.inspect(part.number).await.context("the PLC lost the station")?;
        Ok((part, reading))
    }
}

impl Shift {
    /// Returns whether every part got its verdict and its record.
    pub(super) fn is_clean(&self) -> bool {
        self.parts > 0 && self.ok + self.nok == self.parts && self.recorded == self.parts
    }

    /// Reads the station's records with an API key, and compares them with the parts.
    pub(super) async fn check_records(&mut self, gateway: SocketAddr, key: &str) {
        let mut http = Http::new(gateway);
        let until = Instant::now() + RECORDED_WITHIN;
        loop {
            match records(&mut http, key).await {
                Ok(found) if (found.len() as u64) < self.parts && Instant::now() < until => {
                    sleep(LOOK_EVERY).await;
                }
                Ok(found) => return self.count_records(&found),
                Err(error) => return self.fail(format!("the records cannot be read: {error:#}")),
            }
        }
    }

    fn count(&mut self, part: &Part, reading: Reading) {
        let Reading { result, error_code, .. } = reading;
        match (result, part.is_good()) {
            _ if reading.part != part.number => {
                self.fail(format!("part {} got the result of part {}", part.number, reading.part));
            }
            (Reading::OK, true) => self.ok += 1,
            (Reading::NOK, false) => self.nok += 1,
            _ => self.fail(format!(
                "part {} ({}) got result {result}, error code {error_code}",
                part.number,
                part.labels.join(" ")
            )),
        }
    }

    fn count_records(&mut self, records: &[Value]) {
        let number = |record: &Value| record["part"].as_str()?.parse::<u16>().ok();
        let mut records: Vec<_> = records.iter().map(|record| (number(record), record)).collect();
        records.sort_by_key(|(number, _)| *number);
        for part in (1..=u16::MAX).take(self.parts as usize).map(Part::new) {
            let first = records.partition_point(|(number, _)| *number < Some(part.number));
            let own = records[first..].iter().take_while(|(number, _)| *number == Some(part.number));
            match check_record(&part, &own.map(|(_, record)| *record).collect::<Vec<_>>()) {
                Ok(()) => self.recorded += 1,
                Err(error) => self.fail(format!("part {}: {error}", part.number)),
            }
        }
    }

    fn fail(&mut self, failure: String) {
        if self.failures.len() < FAILURES_MAX {
            self.failures.push(failure);
        }
    }
}

impl fmt::Display for Shift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { parts, ok, nok, recorded, failures } = self;
        let head = if self.is_clean() { "station" } else { "THE STATION FAILED:" };
        writeln!(
            f,
            "{head} {STATION} meanwhile inspected {parts} trays for a PLC: {} correct verdicts ({ok} OK, {nok} NOK), \
             {recorded} records",
            ok + nok
        )?;
        failures.iter().try_for_each(|failure| writeln!(f, "  {failure}"))
    }
}

/// Checks that a part has one record, with its verdict and with the labels of its own pieces.
fn check_record(part: &Part, records: &[&Value]) -> anyhow::Result<()> {
    let [record] = records else { bail!("it has {} records", records.len()) };
    let verdict = if part.is_good() { "ok" } else { "nok" };
    ensure!(record["verdict"] == verdict, "its record says {}, not {verdict}", record["verdict"]);
    let boxes = record["prediction"]["boxes"].as_array().into_iter().flatten();
    let mut found: Vec<_> =
        boxes.filter_map(|found| found["results"]["surface"]["labels"][0]["label"].as_str()).collect();
    let mut labels = part.labels.clone();
    found.sort_unstable();
    labels.sort_unstable();
    ensure!(found == labels, "its record shows {found:?}, not {labels:?}");
    Ok(())
}

/// All records of the station.
async fn records(http: &mut Http, key: &str) -> anyhow::Result<Vec<Value>> {
    let (mut records, mut cursor) = (Vec::new(), String::new());
    loop {
        let path = format!("/v1/records?station={STATION}&limit=1000{cursor}");
        let response = http.get_with(&path, &[("x-api-key", key)]).await?;
        ensure!(response.status == 200, "{}: {}", response.status, response.text());
        let mut page: Value = serde_json::from_slice(&response.body)?;
        records.append(page["records"].as_array_mut().context("the response has no records")?);
        let Some(next) = page["next"].as_str() else { return Ok(records) };
        cursor = format!("&cursor={next}");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PARTS: u16 = 8;

    fn reading(part: &Part) -> Reading {
        let result = if part.is_good() { Reading::OK } else { Reading::NOK };
        Reading { result, part: part.number, error_code: 0, elapsed: Duration::ZERO }
    }

    fn record(part: &Part) -> Value {
        let found = |label| json!({"results": {"surface": {"labels": [{"label": label}]}}});
        json!({
            "part": part.number.to_string(),
            "verdict": if part.is_good() { "ok" } else { "nok" },
            "prediction": {"boxes": part.labels.iter().map(found).collect::<Vec<_>>()},
        })
    }

    /// A shift in which `spoil` changes the reading and the records of the bad part.
    fn shift(spoil: impl Fn(&mut Reading, &mut Vec<Value>)) -> Shift {
        let mut shift = Shift { parts: PARTS.into(), ..Shift::default() };
        let mut records = Vec::new();
        for part in (1..=PARTS).rev().map(Part::new) {
            let (mut reading, mut own) = (reading(&part), vec![record(&part)]);
            if !part.is_good() {
                spoil(&mut reading, &mut own);
            }
            shift.count(&part, reading);
            records.append(&mut own);
        }
        shift.count_records(&records);
        shift
    }

    #[test]
    fn right_verdicts_and_records_are_one_line() {
        assert_eq!(
            shift(|_, _| {}).to_string(),
            "station tray-check meanwhile inspected 8 trays for a PLC: 8 correct verdicts (7 OK, 1 NOK), 8 records\n"
        );
        assert!(!Shift::default().is_clean());
    }

    #[test]
    fn every_wrong_verdict_or_record_is_a_named_failure() {
        let shifts = [
            (shift(|reading, _| reading.result = Reading::OK), "got result 1"),
            (shift(|reading, _| reading.result = Reading::ERROR), "got result 3"),
            (shift(|reading, _| reading.part = 99), "the result of part 99"),
            (shift(|_, records| records.clear()), "it has 0 records"),
            (shift(|_, records| records.push(records[0].clone())), "it has 2 records"),
            (shift(|_, records| records[0]["verdict"] = "ok".into()), "says \"ok\", not nok"),
            (shift(|_, records| records[0]["prediction"] = Value::Null), "its record shows []"),
        ];
        for (shift, failure) in shifts {
            let text = shift.to_string();
            assert!(!shift.is_clean() && text.contains("FAILED") && text.contains(failure), "{text}");
        }
    }
}
