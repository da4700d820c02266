//! A station and its standby inspect the trays of a simulated line. Each verdict and record is compared with its part.

use std::{convert::Infallible, fmt, fs, io, io::Write as _, net::SocketAddr, time::Duration};

use anyhow::{Context as _, bail, ensure};
use lineside_lab::{
    Home, Http, LOOK_EVERY,
    line::{Camera, Part, Reading, RedundantPlc, pair_settings},
    trays::PIPELINE,
};
use serde::Serialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::home::{STANDBY, VICTIM};

const STATION: &str = "tray-check";

/// The station's members, in the order of their blocks in the PLC.
const MEMBERS: [&str; 2] = [VICTIM, STANDBY];

/// Keeps every image, so that the gallery has no gaps, but limits the size: the temporary directory may be in memory.
const RECORDS: &str = "\n[records]\nbytes_max = \"64MiB\"\nok_image_share = 1.0\n";

/// The time between two parts.
const PAUSE: Duration = Duration::from_millis(200);
/// Timeout for the last record to be written.
const RECORD_TIMEOUT: Duration = Duration::from_secs(20);
/// How many of a killed member's last parts may lack their record. It writes every 200 ms, or slower on a busy disk.
const UNWRITTEN_MAX: usize = 8;
/// The maximum number of failures that are reported.
const FAILURES_MAX: usize = 5;

/// The camera and the PLC.
pub(super) struct Line {
    camera: Camera,
    plc: RedundantPlc,
    /// The number of the last part.
    number: u16,
}

/// The outcomes of the parts.
#[derive(Debug, Default, Serialize)]
pub(super) struct Shift {
    pub(super) parts: u64,
    /// Good parts that passed.
    pub(super) ok: u64,
    /// Bad parts that failed.
    pub(super) nok: u64,
    /// Parts that the PLC rejected because they were being inspected during a switch.
    pub(super) rejected: u64,
    /// How often the PLC changed from one member to the other.
    pub(super) switches: u64,
    /// Parts with a verdict and exactly one record, which describes them.
    pub(super) recorded: u64,
    /// Parts whose records were not yet on disk when their member was killed.
    pub(super) unwritten: u64,
    /// The first failures.
    pub(super) failures: Vec<String>,
    /// For each part, the member whose result it got.
    #[serde(skip)]
    pub(super) members: Vec<Option<&'static str>>,
}

impl Line {
    /// Starts the camera and the PLC, and adds the station to the settings in `home`.
    pub(super) async fn install(home: &Home) -> io::Result<Self> {
        let (camera, plc) = (Camera::start().await?, RedundantPlc::start().await?);
        let settings = pair_settings(STATION, MEMBERS, PIPELINE.name, &camera, &plc) + RECORDS;
        fs::File::options().append(true).open(home.settings())?.write_all(settings.as_bytes())?;
        Ok(Self { camera, plc, number: 0 })
    }

    /// Starts the PLC's program, once both members can inspect.
    pub(super) async fn start(&mut self, gateway: SocketAddr) -> anyhow::Result<()> {
        if self.plc.run().await.is_err() {
            bail!("{}", Http::new(gateway).get("/v1/stations").await?.text());
        }
        Ok(())
    }

    /// Sends parts until `stop` is cancelled.
    pub(super) async fn run(&mut self, stop: &CancellationToken) -> Shift {
        let mut shift = Shift::default();
        // However slow the machine is, continue until a bad part has been inspected.
        while !stop.is_cancelled() || (shift.nok == 0 && shift.failures.is_empty()) {
            let (part, result) = self.next().await;
            shift.count(&part, result, self.plc.switches());
        }
        shift
    }

    /// Sends parts until the future is dropped.
    pub(super) async fn keep_running(&mut self) -> Infallible {
        loop {
            self.next().await;
        }
    }

    async fn next(&mut self) -> (Part, Option<(&'static str, Reading)>) {
        sleep(PAUSE).await;
        // 0 is not a valid part number.
        self.number = self.number.checked_add(1).unwrap_or(1);
        let part = Part::new(self.number);
        self.camera.show(&part);
        let result = self.plc.inspect(part.number).await;
        (part, result.map(|(block, reading)| (MEMBERS[block], reading)))
    }
}

impl Shift {
    /// Returns whether the standby took over, and every part got its verdict and its record, except during the
    /// takeover.
    pub(super) fn is_clean(&self) -> bool {
        let judged = self.ok + self.nok;
        let is_complete = judged + self.rejected == self.parts && self.recorded + self.unwritten == judged;
        self.switches > 0 && is_complete && self.failures.is_empty()
    }

    /// Describes the takeover and its losses in one line.
    pub(super) fn takeover(&self) -> String {
        let Self { rejected, unwritten, switches, .. } = self;
        if *switches == 0 {
            return format!("the standby on {STANDBY} never took the station over");
        }
        format!(
            "the standby on {STANDBY} took the station over from {VICTIM}; meanwhile the PLC rejected {rejected} of the \
             trays for lack of a verdict, and {unwritten} lost a record"
        )
    }

    /// Reads the station's records with an API key, and compares them with the parts.
    pub(super) async fn check_records(&mut self, gateway: SocketAddr, key: &str) {
        let mut http = Http::new(gateway);
        let until = Instant::now() + RECORD_TIMEOUT;
        let last = self.members.iter().rposition(Option::is_some).map(|index| index + 1);
        let has_last = |found: &[Value]| {
            last.is_none() || found.iter().any(|record| part_number(record).map(usize::from) == last)
        };
        loop {
            let (found, is_late) = (records(&mut http, key).await, until <= Instant::now());
            match found {
                Ok(found) if is_late || has_last(&found) => return self.count_records(&found),
                Err(error) if is_late => return self.fail(format!("the records cannot be read: {error:#}")),
                Ok(_) | Err(_) => sleep(LOOK_EVERY).await,
            }
        }
    }

    /// Counts a part's result. `switches` is the PLC's total after this part.
    fn count(&mut self, part: &Part, result: Option<(&'static str, Reading)>, switches: u64) {
        let has_switched = self.switches < switches;
        (self.parts, self.switches) = (self.parts + 1, switches);
        self.members.push(result.map(|(member, _)| member));
        let Some((_, reading)) = result else {
            if has_switched {
                self.rejected += 1;
            } else {
                self.fail(format!("part {} got no result", part.number));
            }
            return;
        };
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
        let mut records: Vec<_> = records.iter().map(|record| (part_number(record), record)).collect();
        records.sort_by_key(|(number, _)| *number);
        for (index, number) in (1..=u16::MAX).take(self.members.len()).enumerate() {
            // A rejected part may or may not have a record: its member may have finished it without the PLC reading the
            // result.
            let Some(member) = self.members[index] else { continue };
            let first = records.partition_point(|(other, _)| *other < Some(number));
            let own = records[first..].iter().take_while(|(other, _)| *other == Some(number));
            let own: Vec<_> = own.map(|(_, record)| *record).collect();
            let mut following = self.members[index + 1..].iter().take(UNWRITTEN_MAX);
            let was_killed = member == VICTIM && following.any(|next| *next != Some(VICTIM));
            match check_record(&Part::new(number), member, &own) {
                Ok(()) => self.recorded += 1,
                Err(_) if own.is_empty() && was_killed => self.unwritten += 1,
                Err(error) => self.fail(format!("part {number}: {error}")),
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
        let Self { parts, ok, nok, recorded, failures, .. } = self;
        let head = if self.is_clean() { "station" } else { "THE STATION FAILED:" };
        writeln!(
            f,
            "{head} {STATION} meanwhile inspected {parts} trays for a PLC: {} correct verdicts ({ok} OK, {nok} NOK), \
             {recorded} records",
            ok + nok
        )?;
        writeln!(f, "{}", self.takeover())?;
        failures.iter().try_for_each(|failure| writeln!(f, "  {failure}"))
    }
}

fn part_number(record: &Value) -> Option<u16> {
    record["part"].as_str()?.parse().ok()
}

/// Checks that a part has one record, with its member, its verdict and the labels of its own pieces.
fn check_record(part: &Part, member: &str, records: &[&Value]) -> anyhow::Result<()> {
    let [record] = records else { bail!("it has {} records", records.len()) };
    ensure!(record["member"] == member, "its record names {}, not {member}", record["member"]);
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

/// Fetches all records of the station, from both members.
async fn records(http: &mut Http, key: &str) -> anyhow::Result<Vec<Value>> {
    let (mut records, mut cursor) = (Vec::new(), String::new());
    loop {
        let path = format!("/v1/records?station={STATION}&limit=1000{cursor}");
        let response = http.get_with(&path, &[("x-api-key", key)]).await?;
        ensure!(response.status == 200, "{}: {}", response.status, response.text());
        let mut page: Value = serde_json::from_slice(&response.body)?;
        let missing = &page["unreachable"];
        ensure!(missing.get(0).is_none(), "those of {missing} are missing");
        records.append(page["records"].as_array_mut().context("the response has no records")?);
        let Some(next) = page["next"].as_str() else { return Ok(records) };
        cursor = format!("&cursor={next}");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PARTS: u16 = 16;
    /// The part that is being inspected when the first member is killed.
    const IN_FLIGHT: u16 = 8;

    type Verdict = Option<(&'static str, Reading)>;

    fn record(part: &Part, member: &str) -> Value {
        let found = |label| json!({"results": {"surface": {"labels": [{"label": label}]}}});
        json!({
            "part": part.number.to_string(),
            "member": member,
            "verdict": if part.is_good() { "ok" } else { "nok" },
            "prediction": {"boxes": part.labels.iter().map(found).collect::<Vec<_>>()},
        })
    }

    /// Simulates a shift with a takeover. `corrupt` changes the result and the records of the part `corrupted`.
    fn shift(corrupted: u16, corrupt: impl Fn(&mut Verdict, &mut Vec<Value>)) -> Shift {
        let (mut shift, mut records) = (Shift::default(), Vec::new());
        for part in (1..=PARTS).map(Part::new) {
            let member = if part.number < IN_FLIGHT { VICTIM } else { STANDBY };
            let result = if part.is_good() { Reading::OK } else { Reading::NOK };
            let reading = Reading { result, part: part.number, error_code: 0, elapsed: Duration::ZERO };
            let mut result = (part.number != IN_FLIGHT).then_some((member, reading));
            let mut own: Vec<_> = result.iter().map(|_| record(&part, member)).collect();
            if part.number == corrupted {
                corrupt(&mut result, &mut own);
            }
            shift.count(&part, result, (part.number >= IN_FLIGHT).into());
            records.append(&mut own);
        }
        records.reverse();
        shift.count_records(&records);
        shift
    }

    #[test]
    fn a_takeover_may_lose_the_part_in_flight_and_the_last_records() {
        let shift = shift(IN_FLIGHT - 1, |_, records| records.clear());
        assert!(shift.is_clean(), "{shift}");
        assert_eq!((shift.ok + shift.nok, shift.recorded), (15, 14));
        assert!(
            shift.to_string().contains("rejected 1 of the trays for lack of a verdict, and 1 lost a record")
        );
        assert!(!Shift { switches: 0, ..shift }.is_clean());
    }

    #[test]
    fn every_wrong_verdict_or_record_is_a_named_failure() {
        let bad = (IN_FLIGHT + 1..=PARTS).find(|number| !Part::new(*number).is_good()).unwrap();
        let shifts = [
            (shift(bad, |result, _| result.as_mut().unwrap().1.result = Reading::OK), "got result 1"),
            (shift(bad, |result, _| result.as_mut().unwrap().1.result = Reading::ERROR), "got result 3"),
            (shift(bad, |result, _| result.as_mut().unwrap().1.part = 99), "the result of part 99"),
            (shift(bad, |result, _| *result = None), "got no result"),
            (shift(bad, |_, records| records.clear()), "it has 0 records"),
            (shift(bad, |_, records| records.push(records[0].clone())), "it has 2 records"),
            (shift(bad, |_, records| records[0]["verdict"] = "ok".into()), "says \"ok\", not nok"),
            (shift(bad, |_, records| records[0]["member"] = VICTIM.into()), "names \"weld\", not press"),
            (shift(bad, |_, records| records[0]["prediction"] = Value::Null), "its record shows []"),
        ];
        for (shift, failure) in shifts {
            let text = shift.to_string();
            assert!(!shift.is_clean() && text.contains("FAILED") && text.contains(failure), "{text}");
        }
    }
}
