//! What a station says about itself.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use bytes::Bytes;
use lineside_wire::doubt::Doubts;
use serde::{Serialize, Serializer};
use serde_json::Value;
use tokio::time::Instant;

use lineside_station_camera::{CameraError, Health, Loss};

use crate::{
    Block, Inspection, PlcClientConfig, Protocol, S7Connection, StationConfig, Trace, TriggerConfig,
    headroom::PartTimes,
    machine::{Counts, ErrorCode, State},
};

/// How long a missed trigger stays among the problems.
const MISSED_SHOWN_FOR: Duration = Duration::from_secs(60);

/// How long a part that damaged video or lost packets have cost stays among the warnings: such losses may be rare.
const DAMAGED_SHOWN_FOR: Duration = Duration::from_secs(600);

/// Most warnings of a prediction that are shown: a node has fewer, but an upstream may have any number.
const IMAGE_WARNINGS_MAX: usize = 4;

/// How long a rejected request stays among the problems, and how long if none of its kind has succeeded since.
const REJECTION_SHOWN_FOR: Duration = Duration::from_secs(10);
const REJECTION_SHOWN_MAX: Duration = Duration::from_secs(600);

/// A station at one moment.
#[derive(Clone, Debug, Serialize)]
pub struct Status {
    /// The station's name.
    pub name: String,
    /// The member that runs it.
    pub member: String,
    /// Its model, pipeline or route, or that of its first recipe.
    pub model: String,
    /// The model of each recipe.
    pub recipes: BTreeMap<u16, String>,
    /// Each recipe in effect, [described](crate::Recipe::described). That of a station without `recipes` has the number 0.
    pub recipe_details: BTreeMap<u16, Value>,
    /// What the model gets of an image: left, top, right and bottom.
    pub region: Option<[u32; 4]>,
    /// The kind of its trigger.
    pub trigger: &'static str,
    /// Whether a call can trigger it.
    pub takes_calls: bool,
    /// Whether the camera triggers it.
    pub camera_triggers: bool,
    /// Longest time from a trigger to its result, in milliseconds.
    pub deadline_ms: u64,
    /// The p99 of that time for its recent parts, in milliseconds. A late part counts with the deadline.
    pub p99_ms: Option<f64>,
    /// How many parts that is of.
    pub p99_parts: usize,
    /// `idle`, `acquiring`, `inferring` or `stopped`.
    pub state: &'static str,
    /// Counts since its start. A verdict counts once its PLC or caller has it, and as an error if that never gets it.
    #[serde(serialize_with = "counts")]
    pub counts: Counts,
    /// The last inspection, without its prediction and image.
    pub last: Option<Inspection>,
    /// The camera.
    pub camera: CameraStatus,
    /// The PLC, if it has one.
    pub plc: Option<PlcStatus>,
    /// The signals between it and that PLC.
    pub signals: Option<Trace>,
    /// What is wrong now, a sentence each.
    pub problems: Vec<String>,
    /// What should be changed though it works, a sentence each.
    pub warnings: Vec<String>,
    /// Whether each of its models has an image check. `None` while that is not known.
    pub image_check: Option<bool>,
    /// Whether one of its models was taught without bad images.
    pub missed_defects_unknown: bool,
}

/// A station's camera.
#[derive(Clone, Debug, Serialize)]
pub struct CameraStatus {
    /// Its URL without secrets, or its program.
    pub source: String,
    /// Whether it delivers images.
    pub up: bool,
    /// `ok`, `starting`, `down`, `stalled`, `frozen`, `damaged` or `lagging`.
    pub state: &'static str,
    /// Usable images since the start.
    pub frames: u64,
    /// Images that were dropped because they were damaged, or may have been old.
    pub dropped: u64,
    /// How often its connection or program was started again.
    pub restarts: u64,
}

/// A station's connection to its PLC.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PlcStatus {
    /// Whether a connection is open, and a client may write on it.
    pub connected: bool,
    /// Where the server listens, or where the client connects.
    pub address: String,
    /// Connections from hosts that `allow` does not list.
    pub rejected: u64,
    /// The last such host.
    pub last_rejected: Option<IpAddr>,
    /// Why the server cannot listen, or the client cannot give results.
    pub error: Option<String>,
    /// Where a client's map lies.
    pub block: Option<Block>,
    /// What a client found in its registers: `ok`, `unchecked`, `taken`, `foreign_data` or `second_writer`.
    pub check: Option<&'static str>,
    /// The kind of its last S7 connection: `op` or `pg`.
    pub connection: Option<&'static str>,
    /// When the server last got a request, also as a standby.
    #[serde(skip)]
    pub last_request: Option<Instant>,
    #[serde(skip)]
    pub(crate) rejection: Option<Rejection>,
    /// The time per request that a standby allows, while the PLC takes longer.
    #[serde(skip)]
    pub(crate) slower_than: Option<Duration>,
}

/// A request of the PLC that the server has rejected.
#[derive(Clone, Debug)]
pub(crate) struct Rejection {
    problem: String,
    is_write: bool,
    last_seen: Instant,
    shown_for: Duration,
}

/// The part of the status that the driver publishes.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    pub(crate) state: State,
    /// Whether the station's other member is the active one, or neither is.
    pub(crate) stands_by: bool,
    pub(crate) counts: Counts,
    pub(crate) last: Option<Inspection>,
    /// Its prediction's JSON.
    pub(crate) last_prediction: Option<Bytes>,
    pub(crate) last_missed: Option<Instant>,
    /// When damaged video last cost a part.
    pub(crate) last_damaged: Option<Instant>,
    /// Whether a camera that is not set to be per-part behaves so.
    pub(crate) looks_per_part: bool,
    pub(crate) times: PartTimes,
    pub(crate) trace: Trace,
}

impl Status {
    pub(crate) fn new(
        config: &StationConfig,
        progress: Progress,
        camera: &Health,
        plc: Option<PlcStatus>,
        now: Instant,
    ) -> Self {
        let mut problems = Vec::new();
        if progress.state == State::Stopped {
            problems.push("the station has stopped".to_owned());
        }
        problems.extend(camera.error.as_ref().map(CameraError::to_string));
        let doubt = pairing_doubt(config, progress.looks_per_part).map(|(_, why)| why);
        problems.extend(doubt.clone());
        // A PLC connects to only one of two servers.
        let needs_plc = !progress.stands_by || matches!(config.trigger, TriggerConfig::PlcClient(_));
        problems
            .extend(plc.as_ref().and_then(|plc| if needs_plc { plc.problem() } else { plc.error.clone() }));
        problems.extend(plc.as_ref().and_then(|plc| plc.rejected_request(now)));
        // A standby gets no next part that would end this problem.
        let last = progress.last.as_ref().filter(|_| !progress.stands_by);
        if let Some(error) =
            last.and_then(|last| last.error.as_ref()).filter(|error| Some(&error.message) != doubt.as_ref())
        {
            problems.push(format!("the last inspection ended with error {}: {}", error.code, error.message));
        }
        if progress.last_missed.is_some_and(|missed| now < missed + MISSED_SHOWN_FOR) {
            let problem = if config.camera_triggers() {
                "a part was missed in the last minute: its frame was lost, or parts come faster than results"
            } else {
                "a trigger was missed in the last minute: triggers come faster than results"
            };
            problems.push(problem.to_owned());
        }
        let mut warnings = progress.warnings(camera.loss.as_ref(), now);
        if let (Some(plc), TriggerConfig::PlcClient(client)) = (&plc, &config.trigger) {
            warnings.extend(plc.warnings(client));
        }
        let headroom = progress.times.headroom(config.deadline, now);
        warnings.extend(headroom.warning.map(str::to_owned));
        if !config.has_model() {
            warnings.push(
                "it has no model, so it records images and passes no part: teach or choose one".to_owned(),
            );
        }
        Self {
            name: config.name.clone(),
            member: config.member.clone(),
            model: config.first_model().to_owned(),
            recipes: config.recipe_models(),
            recipe_details: config.recipe_details(),
            region: config.region,
            trigger: config.trigger.kind(),
            takes_calls: !config.has_plc() && !config.camera_triggers(),
            camera_triggers: config.camera_triggers(),
            deadline_ms: config.deadline.as_millis() as u64,
            p99_ms: headroom.p99.map(|p99| p99.as_micros() as f64 / 1000.0),
            p99_parts: headroom.parts,
            state: progress.state.name(),
            counts: progress.counts,
            last: progress.last,
            camera: CameraStatus {
                source: config.camera.description(),
                up: camera.error.is_none(),
                state: camera.error.as_ref().map_or("ok", CameraError::code),
                frames: camera.frames,
                dropped: camera.dropped,
                restarts: camera.restarts,
            },
            signals: plc.as_ref().map(|_| progress.trace),
            plc,
            problems,
            warnings,
            image_check: None,
            missed_defects_unknown: false,
        }
    }
}

impl Progress {
    pub(crate) fn new(state: State, counts: Counts) -> Self {
        Self {
            state,
            stands_by: false,
            counts,
            last: None,
            last_prediction: None,
            last_missed: None,
            last_damaged: None,
            looks_per_part: false,
            times: PartTimes::default(),
            trace: Trace::default(),
        }
    }

    fn warnings(&self, loss: Option<&Loss>, now: Instant) -> Vec<String> {
        let is_recent = |then: Instant| now < then + DAMAGED_SHOWN_FOR;
        let damaged = match loss {
            Some(Loss { last, remedy }) => is_recent((*last).into())
                .then(|| format!("its camera's packets were lost in the last ten minutes: {remedy}")),
            None => self.last_damaged.is_some_and(is_recent).then(|| {
                "damaged video has cost a part in the last ten minutes: shorten the camera's key frame interval, and \
                 check its network"
                    .to_owned()
            }),
        };
        damaged.into_iter().chain(self.image_warnings()).collect()
    }

    /// The model's warnings about the last image, which a PLC does not see.
    fn image_warnings(&self) -> Vec<String> {
        let json = self.last_prediction.as_deref().unwrap_or_default();
        let Doubts { warnings, .. } = serde_json::from_slice(json).unwrap_or_default();
        warnings.into_iter().take(IMAGE_WARNINGS_MAX).map(String::from).collect()
    }
}

impl PlcStatus {
    /// Notes that the server has rejected a request.
    pub(crate) fn reject(&mut self, problem: String, is_write: bool, now: Instant) {
        // Of two that alternate, one stays: each change of a problem is gossiped.
        let stays = |old: &Rejection| old.problem != problem && now < old.last_seen + REJECTION_SHOWN_FOR;
        if !self.rejection.as_ref().is_some_and(stays) {
            self.rejection =
                Some(Rejection { problem, is_write, last_seen: now, shown_for: REJECTION_SHOWN_MAX });
        }
    }

    /// Notes that it has carried one out. A PLC may read all the time, and write only for each part.
    pub(crate) fn accept(&mut self, is_write: bool) {
        if let Some(rejection) = self.rejection.as_mut().filter(|rejection| rejection.is_write == is_write) {
            rejection.shown_for = REJECTION_SHOWN_FOR;
        }
    }

    fn rejected_request(&self, now: Instant) -> Option<String> {
        let rejection = self.rejection.as_ref()?;
        (now < rejection.last_seen + rejection.shown_for).then(|| rejection.problem.clone())
    }

    fn warnings(&self, client: &PlcClientConfig) -> Vec<String> {
        let unchecked = (client.read_back && self.check == Some("unchecked")).then_some(
            "it cannot check that it alone writes its registers, since the PLC does not return them: make sure of \
             that, and set `trigger.read_back = false`",
        );
        let is_auto = matches!(client.protocol, Protocol::S7 { connection: S7Connection::Auto, .. });
        let console = (is_auto && self.connection == Some("pg")).then_some(
            "it is connected as a programming console (PG), since the CPU rejected an operator panel (OP), and may \
             keep a programmer out: free an OP connection, or set `trigger.connection = \"pg\"`",
        );
        unchecked.into_iter().chain(console).filter(|_| self.connected).map(str::to_owned).collect()
    }

    pub(crate) fn problem(&self) -> Option<String> {
        let address = &self.address;
        match (&self.error, self.last_rejected) {
            (Some(error), _) => Some(error.clone()),
            _ if self.connected => self.slower_than.map(|limit| {
                format!(
                    "the PLC at {address} is too slow for a station with a standby: a request must take less than {} ms. \
                     Give the PLC more time for communication or fewer clients, or remove `standby`",
                    limit.as_millis()
                )
            }),
            (None, Some(peer)) => {
                Some(format!("no PLC is connected at {address}; {peer} tried, but is not in `trigger.allow`"))
            }
            (None, None) => Some(format!("no PLC is connected at {address}")),
        }
    }
}

/// Why an image may show another part than its trigger's, and the error that each part gets for it.
pub(crate) fn pairing_doubt(config: &StationConfig, looks_per_part: bool) -> Option<(ErrorCode, String)> {
    if let Some(why) = config.missing_delay() {
        let remedy = "to its table. Then run `lineside config push FILE`. Or enter the delay under \"Change\" in the web UI";
        return Some((ErrorCode::OldImage, format!("{why} {remedy}")));
    }
    let why = "its camera sends one image for each trigger, so an image may show another part: set camera_mode = \
               \"per-part\", or `camera_delay` if the camera runs continuously";
    looks_per_part.then(|| (ErrorCode::UnpairedImage, why.to_owned()))
}

fn counts<S: Serializer>(counts: &Counts, serializer: S) -> Result<S::Ok, S::Error> {
    let Counts { triggers, ok, nok, errors, missed } = *counts;
    serializer.collect_map([
        ("triggers", triggers),
        ("ok", ok),
        ("nok", nok),
        ("errors", errors),
        ("missed", missed),
    ])
}
