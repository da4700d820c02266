//! The states of a station and their transitions.
//!
//! Inspections are numbered. An input that names an inspection which is over is dropped, so a late image or prediction
//! never reaches the next part.

use std::time::{Duration, Instant};

use crate::machine::{
    Condition, ErrorCode, Finding, Fitness, Offer, Outcome, Part, PlcSignals, StationSignals,
    pairing::Pairing, role::Role,
};

/// How often the heartbeat rises.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// The times of an inspection, counted from its trigger.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// An image that arrives earlier may show the part before.
    pub camera_delay: Duration,
    /// An inspection that has no verdict by then is an error.
    pub deadline: Duration,
    /// How images come.
    pub mode: Mode,
}

/// How a camera's images relate to parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A trigger asks for an image, which comes as [`Input::Image`].
    Continuous,
    /// The camera sends one [`Input::PartImage`] for each part, and something else triggers.
    PerPart,
    /// Each [`Input::PartImage`] is a part and its trigger. The PLC's trigger and acknowledge are ignored.
    Trigger,
}

/// What happens to a station.
#[derive(Clone, Copy, Debug)]
pub enum Input {
    /// The PLC's signals were written or polled.
    Signals(PlcSignals),
    /// The PLC is back after an absence, in which its trigger may have risen at any time.
    PlcReconnected,
    /// The connection that carries results to the PLC broke.
    PlcLost,
    /// Whether another station writes the same registers, so that the PLC cannot tell whose OK it reads. It ends with
    /// [`Self::PlcLost`] too.
    SecondWriter(bool),
    /// The verdict could not be sent to the PLC before its [`StationSignals::deadline`].
    Undelivered,
    /// A call or a timer asks for an inspection.
    Trigger,
    /// The camera delivered an image.
    Image {
        /// The inspection.
        number: u64,
        /// When the image arrived from the camera.
        arrived: Instant,
    },
    /// A per-part camera delivered an image, whether or not an inspection waits for one.
    PartImage {
        /// When the image arrived from the camera.
        arrived: Instant,
        /// The frames that the camera's counter shows as lost since the image before.
        lost: u64,
    },
    /// The model delivered a prediction.
    Prediction {
        /// The inspection.
        number: u64,
        /// What the prediction says.
        finding: Finding,
    },
    /// The camera or the model failed.
    Failure {
        /// The inspection.
        number: u64,
        /// The reason.
        code: ErrorCode,
    },
    /// With a standby, the member has checked itself. It does so again after it has become active.
    Condition(Condition),
    /// [`Machine::next_wake`] has come.
    Wake,
    /// The station shuts down.
    Stop,
    /// It shuts down for other settings, with their hash or 0. The PLC then takes no standby that has the old ones.
    Retire(u32),
}

/// What the driver does next.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Output {
    /// An inspection has started: get an image.
    Acquire {
        /// The inspection.
        number: u64,
        /// The earliest time at which the image may have arrived.
        not_before: Instant,
    },
    /// Run the model on the image.
    Infer {
        /// The inspection.
        number: u64,
        /// The part, if a PLC or the camera triggered.
        part: Option<Part>,
        /// When the prediction is of no more use.
        deadline: Instant,
    },
    /// An inspection is over: cancel its work and report it. Every number gets exactly one.
    Finished(Finished),
}

/// An inspection that is over.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Finished {
    /// Counts the station's inspections from 1.
    pub number: u64,
    /// The part, if a PLC or the camera triggered.
    pub part: Option<Part>,
    /// The result.
    pub outcome: Outcome,
    /// The prediction's score.
    pub score: Option<f64>,
    /// When the trigger came.
    pub triggered: Instant,
    /// From the trigger to the image.
    pub image_wait: Option<Duration>,
    /// From the trigger to the result.
    pub total: Duration,
}

/// What a station is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It waits for a trigger.
    Idle,
    /// It waits for an image.
    Acquiring,
    /// It waits for a prediction.
    Inferring,
    /// It takes no more triggers.
    Stopped,
}

impl State {
    /// The word in a station's status.
    pub fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Acquiring => "acquiring",
            Self::Inferring => "inferring",
            Self::Stopped => "stopped",
        }
    }
}

/// Counts since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Triggers that have, or will get, a result.
    pub triggers: u64,
    /// Results that were OK.
    pub ok: u64,
    /// Results that were NOK.
    pub nok: u64,
    /// Results that were errors.
    pub errors: u64,
    /// Triggers that came during an inspection, and parts whose frame was lost.
    pub missed: u64,
}

/// One station. The same inputs at the same times always give the same outputs.
#[derive(Debug)]
pub struct Machine {
    timing: Timing,
    /// The deadline from the next part on. A result that the PLC can still read keeps its own.
    next_deadline: Duration,
    plc: PlcSignals,
    running: Option<Running>,
    pairing: Option<Pairing>,
    /// The result that the PLC can read.
    result: Option<Finished>,
    counts: Counts,
    /// The last part's running number, if the camera triggers.
    running_number: u16,
    heartbeat: u16,
    next_heartbeat: Instant,
    has_second_writer: bool,
    /// Only with a standby.
    role: Option<Role>,
    stopped: bool,
    outputs: Vec<Output>,
}

#[derive(Clone, Copy, Debug)]
struct Running {
    number: u64,
    part: Option<Part>,
    triggered: Instant,
    image_wait: Option<Duration>,
}

impl Machine {
    /// An idle station that has not seen its PLC yet.
    pub fn new(timing: Timing, now: Instant) -> Self {
        Self {
            timing,
            next_deadline: timing.deadline,
            plc: PlcSignals::default(),
            running: None,
            pairing: (timing.mode == Mode::PerPart).then(|| Pairing::new(timing.deadline)),
            result: None,
            counts: Counts::default(),
            running_number: 0,
            heartbeat: 0,
            next_heartbeat: now + HEARTBEAT_INTERVAL,
            has_second_writer: false,
            role: None,
            stopped: false,
            outputs: Vec::new(),
        }
    }

    /// The same as one of two members. It is not active yet.
    pub fn with_standby(self, condition: Condition) -> Self {
        Self { role: Some(Role::new(condition)), ..self }
    }

    /// Sets the deadline of the parts that are not triggered yet.
    pub(crate) fn set_deadline(&mut self, deadline: Duration) {
        self.next_deadline = deadline;
    }

    /// Applies an input, and returns what to do, in order.
    pub fn handle(&mut self, input: Input, now: Instant) -> Vec<Output> {
        // Time passes first: a verdict that is handled at the deadline is late, even if the wake has not come yet.
        self.advance(now);
        match input {
            _ if self.stopped => {}
            Input::Signals(signals) if self.timing.mode == Mode::Trigger => self.plc.part = signals.part,
            Input::Signals(signals) => self.read_signals(signals, now),
            Input::PlcReconnected => self.plc.trigger = None,
            Input::PlcLost => self.lose_plc(now),
            Input::SecondWriter(exists) => {
                self.has_second_writer = exists;
                if exists {
                    self.withdraw(ErrorCode::SecondWriter);
                }
            }
            Input::Undelivered => self.withdraw(ErrorCode::Deadline),
            Input::Trigger if !self.takes_parts() => {}
            Input::Trigger if self.running.is_some() => {
                self.counts.missed += 1;
                self.miss_image(now);
            }
            Input::Trigger => self.start(None, now),
            Input::Image { number, arrived } => self.take_image(number, arrived, now),
            Input::PartImage { arrived, lost } if self.timing.mode == Mode::Trigger => {
                self.start_with_image(arrived, lost, now);
            }
            Input::PartImage { arrived, .. } => self.take_part_image(arrived, now),
            Input::Prediction { number, finding } => {
                if self.is_running(number) && self.state() == State::Inferring {
                    match finding.outcome() {
                        Outcome::Ok if self.has_second_writer => self.fail(ErrorCode::SecondWriter, now),
                        outcome => self.finish(outcome, finding.score, now),
                    }
                }
            }
            Input::Failure { number, code } => {
                if self.is_running(number) {
                    self.fail(code, now);
                }
            }
            Input::Wake => {}
            Input::Condition(condition) => {
                if let Some(role) = &mut self.role {
                    role.condition = condition;
                }
            }
            Input::Stop => self.stop(now),
            Input::Retire(next) => {
                if let Some(Role { condition, .. }) = &mut self.role {
                    condition.hash = if next == 0 { (!condition.hash).max(1) } else { next };
                }
                self.stop(now);
            }
        }
        let (is_running, trigger, deadline) =
            (self.running.is_some(), self.plc.trigger, self.timing.deadline);
        if let Some(role) = &mut self.role
            && let Some(is_active) = role.follow_permission(is_running, trigger, deadline, now)
        {
            self.set_active(is_active, now);
        }
        std::mem::take(&mut self.outputs)
    }

    /// When [`Input::Wake`] is due.
    pub fn next_wake(&self) -> Instant {
        let deadline = self.running.map(|running| running.triggered + self.timing.deadline);
        deadline.map_or(self.next_heartbeat, |deadline| deadline.min(self.next_heartbeat))
    }

    /// What the station is doing.
    pub fn state(&self) -> State {
        match self.running {
            None if self.stopped => State::Stopped,
            None => State::Idle,
            Some(Running { image_wait: None, .. }) => State::Acquiring,
            Some(Running { image_wait: Some(_), .. }) => State::Inferring,
        }
    }

    /// Whether it is the active member, as that of a station without a standby always is.
    pub fn is_active(&self) -> bool {
        self.role.is_none_or(|role| role.is_active)
    }

    /// Whether it is active, and neither taking over nor handing over.
    pub(crate) fn takes_parts(&self) -> bool {
        self.role.is_none_or(|role| role.takes_parts())
    }

    /// What the PLC has set, as far as it counts.
    pub(crate) fn plc_signals(&self) -> PlcSignals {
        self.plc
    }

    /// What the PLC is to see.
    pub fn signals(&self) -> StationSignals {
        let plc_is_idle = self.plc.trigger == Some(false) && !self.plc.acknowledge;
        let is_complete = self.timing.mode == Mode::Trigger || self.result.is_none() && plc_is_idle;
        let part = self.result.and_then(|result| result.part).unwrap_or_default();
        let may_offer = !self.stopped && !self.has_second_writer;
        // A PLC that is connected to the wrong server has to notice.
        let is_silent = self.role.is_some_and(|role| !role.is_active && role.condition.permission.is_some());
        StationSignals {
            ready: self.state() == State::Idle && is_complete && self.takes_parts(),
            busy: self.running.is_some(),
            result: self.result.map(|result| result.outcome),
            part: part.number,
            recipe: part.recipe,
            score: self.result.and_then(|result| result.score),
            deadline: self.result.map(|result| result.triggered + self.timing.deadline),
            heartbeat: if is_silent { 0 } else { self.heartbeat },
            counts: self.counts,
            offer: self.role.filter(|_| may_offer).map_or(Offer::Unable, |role| role.offer()),
            hash: self.role.map_or(0, |role| role.condition.hash),
        }
    }

    fn advance(&mut self, now: Instant) {
        if self.next_heartbeat <= now {
            self.heartbeat = self.heartbeat.wrapping_add(1);
            self.next_heartbeat = now + HEARTBEAT_INTERVAL;
        }
        if let Some(running) = self.running
            && running.triggered + self.timing.deadline <= now
        {
            self.fail(
                if running.image_wait.is_some() { ErrorCode::Deadline } else { ErrorCode::NoImage },
                now,
            );
        }
        if self.role.is_some_and(|role| role.has_expired(now)) {
            self.set_active(false, now);
        }
    }

    fn read_signals(&mut self, signals: PlcSignals, now: Instant) {
        let before = std::mem::replace(&mut self.plc, signals);
        if let (Some(role), Some(selected)) = (&mut self.role, signals.selected) {
            role.selected_at = Some(now);
            self.set_active(selected, now);
        }
        if !self.is_active() {
            return;
        }
        if signals.acknowledge && !before.acknowledge {
            self.result = None;
        }
        // A trigger that was never seen low may have risen long ago, for a part that is gone.
        if (before.trigger, signals.trigger) == (None, Some(true)) {
            // It may also be a new part's, and the PLC would take the earlier verdict for the response.
            self.fail(ErrorCode::PlcLost, now);
            return self.withdraw(ErrorCode::PlcLost);
        }
        if (before.trigger, signals.trigger) != (Some(false), Some(true)) {
            return;
        }
        if self.running.is_none() {
            return self.start(Some(signals.part), now);
        }
        self.fail_both(signals.part, now);
    }

    /// The PLC now waits for two results and has one register: either verdict could be taken for the other part's.
    fn fail_both(&mut self, second: Part, now: Instant) {
        self.counts.missed += 1;
        self.fail(ErrorCode::MissedTrigger, now);
        self.begin(Some(second), now);
        self.fail(ErrorCode::MissedTrigger, now);
    }

    fn start_with_image(&mut self, arrived: Instant, lost: u64, now: Instant) {
        self.counts.missed = self.counts.missed.saturating_add(lost);
        // Lost parts use up their numbers. 0 is kept for "no result".
        let numbers = u64::from(u16::MAX);
        self.running_number = ((u64::from(self.running_number) + lost % numbers) % numbers + 1) as u16;
        let part = Part { number: self.running_number, ..self.plc.part };
        if self.running.is_some() {
            return self.fail_both(part, now);
        }
        let number = self.begin(Some(part), arrived);
        // An image that has waited past its deadline must not be inferred.
        self.advance(now);
        self.take_image(number, arrived, now);
    }

    fn lose_plc(&mut self, now: Instant) {
        // The PLC may change its recipe meanwhile.
        (self.plc.trigger, self.plc.part) = (None, Part::default());
        self.has_second_writer = false;
        self.fail(ErrorCode::PlcLost, now);
        self.withdraw(ErrorCode::PlcLost);
    }

    fn stop(&mut self, now: Instant) {
        self.fail(ErrorCode::Stopped, now);
        self.withdraw(ErrorCode::Stopped);
        self.stopped = true;
    }

    fn set_active(&mut self, is_active: bool, now: Instant) {
        let Some(role) = self.role.as_mut().filter(|role| role.is_active != is_active) else { return };
        role.is_active = is_active;
        if is_active {
            // A standby has only checked its camera, and may not have it yet.
            if role.condition.fitness == Fitness::Able {
                role.condition.fitness = Fitness::Starting;
            }
        } else {
            self.fail(ErrorCode::Switched, now);
            // Nobody would acknowledge it.
            self.result = None;
        }
    }

    /// Replaces a verdict that the PLC may not have got: it would arrive late.
    fn withdraw(&mut self, code: ErrorCode) {
        if let Some(result) = &mut self.result
            && result.outcome.error().is_none()
        {
            (result.outcome, result.score) = (Outcome::Error(code), None);
        }
    }

    fn start(&mut self, part: Option<Part>, now: Instant) {
        let number = self.begin(part, now);
        if self.pairing.as_mut().is_some_and(|pairing| !pairing.trigger(now)) {
            return self.fail(ErrorCode::UnpairedImage, now);
        }
        self.outputs.push(Output::Acquire { number, not_before: now + self.timing.camera_delay });
    }

    fn begin(&mut self, part: Option<Part>, now: Instant) -> u64 {
        self.timing.deadline = self.next_deadline;
        self.counts.triggers += 1;
        let number = self.counts.triggers;
        self.result = None;
        self.running = Some(Running { number, part, triggered: now, image_wait: None });
        number
    }

    fn take_image(&mut self, number: u64, arrived: Instant, now: Instant) {
        let Some(running) = &mut self.running else { return };
        if running.number != number || running.image_wait.is_some() {
            return;
        }
        if arrived < running.triggered + self.timing.camera_delay {
            return self.fail(ErrorCode::OldImage, now);
        }
        running.image_wait = Some(now.saturating_duration_since(running.triggered));
        let (part, deadline) = (running.part, running.triggered + self.timing.deadline);
        self.outputs.push(Output::Infer { number, part, deadline });
    }

    fn take_part_image(&mut self, arrived: Instant, now: Instant) {
        let Some(pairing) = &mut self.pairing else { return };
        if let Some(Running { number, triggered, image_wait: None, .. }) = self.running
            && triggered + self.timing.camera_delay <= arrived
            && pairing.pair(triggered, arrived)
        {
            return self.take_image(number, arrived, now);
        }
        // Also an inspection that has its image: either of the two may be this part's.
        self.fail(ErrorCode::UnpairedImage, now);
        if let Some(pairing) = &mut self.pairing {
            pairing.extra_image(now);
        }
    }

    fn miss_image(&mut self, triggered: Instant) {
        if let Some(pairing) = &mut self.pairing {
            pairing.missing_image(triggered);
        }
    }

    fn is_running(&self, number: u64) -> bool {
        self.running.is_some_and(|running| running.number == number)
    }

    fn fail(&mut self, code: ErrorCode, now: Instant) {
        self.finish(Outcome::Error(code), None, now);
    }

    fn finish(&mut self, outcome: Outcome, score: Option<f64>, now: Instant) {
        let Some(Running { number, part, triggered, image_wait }) = self.running.take() else { return };
        if image_wait.is_none() {
            self.miss_image(triggered);
        }
        match outcome {
            Outcome::Ok => self.counts.ok += 1,
            Outcome::Nok => self.counts.nok += 1,
            Outcome::Error(_) => self.counts.errors += 1,
        }
        let total = now.saturating_duration_since(triggered);
        let finished = Finished { number, part, outcome, score, triggered, image_wait, total };
        self.result = Some(finished);
        self.outputs.push(Output::Finished(finished));
    }
}
