//! The loop that feeds the state machine and carries out its outputs.

use std::{future::pending, sync::Arc, time::Duration};

use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until},
};

use bytes::Bytes;
use lineside_station_camera::{Camera, CameraError, CameraMode, Frame, PartImage};
use lineside_wire::{
    ModelVersion, PART_BYTES_MAX, RequestClient,
    image_check::Cause,
    summary::{PredictionJson, Summary, VerdictWords},
    time::since_epoch,
    wall_clock,
};

use crate::{
    BoxFuture, Failure, InspectError, InspectRequest, Inspection, Inspector, ModelResponse, Observer, Recipe,
    StationConfig, TriggerConfig,
    cadence::Cadence,
    delivery::{CALLER_GAVE_UP, PLC_GAVE_UP, TriggerHabit, withdrawn},
    machine::{
        ErrorCode, Finding, Finished, Input, Machine, Mode, Outcome, Output, Part, PlcSignals, State,
        StationSignals, Timing,
    },
    pair::Side,
    status::{Progress, pairing_doubt},
};

/// How long after its deadline a verdict may still be read or written. Its record waits that long.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

type Caller = oneshot::Sender<Result<Arc<Inspection>, TriggerError>>;

/// What other tasks ask of the driver.
pub(crate) enum Request {
    /// A PLC task has news of the PLC, and waits until the signals show their effect.
    Plc { input: Input, applied: oneshot::Sender<()> },
    /// The same for its signals, with the settings by whose register map they were read.
    Signals { signals: PlcSignals, config: Arc<StationConfig>, applied: oneshot::Sender<()> },
    /// The PLC has read, or confirmed the write of, the verdict with this [`StationSignals::deadline`].
    Delivered(std::time::Instant),
    /// A caller waits for an inspection.
    Call { part: Option<String>, recipe: Option<u16>, client: Option<RequestClient>, caller: Caller },
    /// The timer's interval has passed.
    Tick,
    /// The station shuts down.
    Stop,
    /// It shuts down for other settings, with their hash or 0.
    Retire(u32),
}

/// The end of an inspection's step, with the inspection's number.
enum Step {
    Image(u64, Result<Frame, CameraError>),
    Prediction(u64, Result<ModelResponse, InspectError>),
}

/// What belongs to the running inspection. Dropping it cancels the step.
#[derive(Default)]
struct Current {
    step: Option<BoxFuture<Step>>,
    /// What a call has said about its part.
    part: Option<String>,
    recipe: Option<u16>,
    client: Option<RequestClient>,
    caller: Option<Caller>,
    image: Option<Bytes>,
    model_version: Option<ModelVersion>,
    prediction: Option<PredictionJson>,
    /// What the camera or the model said about its failure.
    failure: Option<(ErrorCode, String)>,
    /// What the image check found, if it has failed.
    image_check: Option<Cause>,
}

pub(crate) struct Driver {
    /// The settings of the running part.
    config: Arc<StationConfig>,
    /// Those of the next one.
    next_config: watch::Receiver<Arc<StationConfig>>,
    machine: Machine,
    camera: Camera,
    inspector: Arc<dyn Inspector>,
    observer: Arc<dyn Observer>,
    current: Current,
    cadence: Cadence,
    habit: TriggerHabit,
    /// The number of the last inspection whose trigger the PLC has taken back.
    given_up: Option<u64>,
    /// Only with a standby.
    side: Option<Side>,
    /// The signals as the trace has them.
    traced: Option<(PlcSignals, StationSignals)>,
    /// A verdict that the PLC does not have yet, by its deadline. The observer does not know of it.
    undelivered: Option<(std::time::Instant, Arc<Inspection>)>,
    signals: watch::Sender<StationSignals>,
    progress: watch::Sender<Progress>,
}

impl Driver {
    pub(crate) fn new(
        next_config: watch::Receiver<Arc<StationConfig>>,
        camera: Camera,
        inspector: Arc<dyn Inspector>,
        observer: Arc<dyn Observer>,
        side: Option<Side>,
    ) -> Self {
        let config = Arc::clone(&next_config.borrow());
        let timing = Timing {
            camera_delay: config.delay(),
            deadline: config.deadline,
            mode: match config.camera.mode {
                CameraMode::Continuous => Mode::Continuous,
                CameraMode::PerPart => Mode::PerPart,
                CameraMode::Trigger => Mode::Trigger,
            },
        };
        let mut machine = Machine::new(timing, Instant::now().into_std());
        if let Some(side) = &side {
            machine = machine.with_standby(side.check(&camera));
        }
        let signals = machine.signals();
        let progress =
            Progress { stands_by: side.is_some(), ..Progress::new(machine.state(), signals.counts) };
        let (signals, progress) = (watch::Sender::new(signals), watch::Sender::new(progress));
        let (current, cadence) = Default::default();
        Self {
            habit: TriggerHabit::new(&config),
            given_up: None,
            config,
            next_config,
            machine,
            camera,
            inspector,
            observer,
            current,
            cadence,
            side,
            traced: None,
            undelivered: None,
            signals,
            progress,
        }
    }

    pub(crate) fn signals(&self) -> watch::Receiver<StationSignals> {
        self.signals.subscribe()
    }

    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    pub(crate) async fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        while self.machine.state() != State::Stopped {
            tokio::select! {
                request = requests.recv() => self.take_request(request.unwrap_or(Request::Stop)),
                step = finish_step(&mut self.current.step) => self.take_step(step),
                image = self.camera.next_part(), if self.config.is_per_part() => self.take_part_image(image),
                () = next_check(&mut self.side) => self.check_side(),
                () = sleep_until(self.machine.next_wake().into()) => self.apply(Input::Wake),
            }
        }
    }

    fn take_request(&mut self, request: Request) {
        match request {
            Request::Plc { input, applied } => {
                self.apply(input);
                _ = applied.send(());
            }
            Request::Signals { signals, config, applied } => {
                if self.plc_triggers() {
                    self.switch_to(config);
                    if self.habit.gives_up(self.machine.plc_signals(), signals) {
                        self.given_up = Some(self.machine.signals().counts.triggers);
                    }
                }
                self.apply(Input::Signals(signals));
                _ = applied.send(());
            }
            Request::Call { part, recipe, client, caller } => {
                // An inspection that is past its deadline must not make this caller busy.
                self.apply(Input::Wake);
                self.check_side();
                if !self.machine.takes_parts() {
                    _ = caller.send(Err(TriggerError::NotActive));
                    return;
                }
                // Before the trigger, which may end the inspection at once.
                if self.machine.state() == State::Idle {
                    self.current =
                        Current { part, recipe, client, caller: Some(caller), ..Current::default() };
                } else {
                    _ = caller.send(Err(TriggerError::Busy));
                }
                self.apply(Input::Trigger);
            }
            Request::Delivered(deadline) => {
                if let Some((_, inspection)) = self.undelivered.take_if(|(own, _)| *own == deadline) {
                    self.report(&inspection);
                }
            }
            Request::Tick => self.apply(Input::Trigger),
            Request::Stop => self.apply(Input::Stop),
            Request::Retire(next) => self.apply(Input::Retire(next)),
        }
    }

    fn check_side(&mut self) {
        if let Some(condition) = self.side.as_ref().map(|side| side.check(&self.camera)) {
            self.apply(Input::Condition(condition));
        }
    }

    fn take_step(&mut self, step: Step) {
        let (number, input) = match step {
            Step::Image(number, frame) => (number, self.take_image(number, frame)),
            Step::Prediction(number, prediction) => (number, self.take_prediction(number, prediction)),
        };
        let input = input.unwrap_or_else(|(code, message)| {
            self.current.failure = Some((code, message));
            Input::Failure { number, code }
        });
        self.apply(input);
    }

    fn take_image(
        &mut self,
        number: u64,
        frame: Result<Frame, CameraError>,
    ) -> Result<Input, (ErrorCode, String)> {
        let Frame { bytes, arrived } = frame.map_err(|error| camera_failure(&error))?;
        self.current.image = Some(bytes);
        Ok(Input::Image { number, arrived })
    }

    fn take_part_image(&mut self, PartImage { arrived, lost, frame }: PartImage) {
        // An inspection that is past its deadline must not be recorded with this image.
        self.apply(Input::Wake);
        let waiting = if self.config.camera_triggers() { State::Idle } else { State::Acquiring };
        if self.machine.state() == waiting {
            match frame {
                Ok(Frame { bytes, .. }) => {
                    self.current.image = Some(bytes);
                    self.current.failure = self.early_image(arrived);
                }
                Err(error) => self.current.failure = Some(camera_failure(&error)),
            }
        }
        self.apply(Input::PartImage { arrived, lost });
    }

    /// Explains the error that an image gets if it began to arrive more than a deadline ago.
    fn early_image(&self, arrived: std::time::Instant) -> Option<(ErrorCode, String)> {
        let age = Instant::from_std(arrived).elapsed();
        let code = if self.config.camera_triggers() { ErrorCode::NoImage } else { ErrorCode::UnpairedImage };
        (age >= self.config.deadline).then(|| {
            let message = format!(
                "the image began to arrive {} ms ago, which is longer than `deadline`: its transfer is too slow, or \
                 the camera sends a frame's first packet before its trigger, which is not supported",
                age.as_millis()
            );
            (code, message)
        })
    }

    fn take_prediction(
        &mut self,
        number: u64,
        prediction: Result<ModelResponse, InspectError>,
    ) -> Result<Input, (ErrorCode, String)> {
        if let Err(InspectError::ImageCheck(cause, _)) = prediction {
            self.current.image_check = Some(cause);
        }
        let ModelResponse { model_version, prediction } =
            prediction.map_err(|error| (error.code(), error.to_string()))?;
        self.current.model_version = Some(model_version);
        let Summary { word, score, decisive_score, is_truncated, is_unsure, .. } = &prediction.summary;
        let verdict =
            VerdictWords { pass: &self.config.pass, fail: &self.config.fail }.meaning(word.as_deref());
        // As in the record: of a pipeline, the score of what decided its verdict.
        let score = decisive_score.or(*score);
        let finding = Finding { verdict, truncated: *is_truncated, unsure: *is_unsure, score };
        self.current.prediction = Some(prediction);
        Ok(Input::Prediction { number, finding })
    }

    fn plc_triggers(&self) -> bool {
        self.config.has_plc() && !self.config.camera_triggers()
    }

    /// Only between two parts, so that each is judged wholly by the old settings or wholly by the new ones.
    fn switch_to(&mut self, config: Arc<StationConfig>) {
        if self.machine.state() == State::Idle {
            self.machine.set_deadline(config.deadline);
            self.config = config;
        }
    }

    fn apply(&mut self, input: Input) {
        // A PLC's trigger brings the settings with it, since they decide whether its recipe was read.
        if !self.plc_triggers() {
            let next = Arc::clone(&self.next_config.borrow());
            self.switch_to(next);
        }
        let now = Instant::now();
        let outputs = self.machine.handle(input, now.into_std());
        // The PLC comes first: nothing below may delay its result.
        let signals = self.machine.signals();
        self.signals.send_if_modified(|published| std::mem::replace(published, signals) != signals);
        let (mut finished, mut failure) = (Vec::new(), None);
        for output in outputs {
            match output {
                Output::Acquire { number, not_before } => {
                    let camera = self.camera.clone();
                    self.current.step =
                        Some(Box::pin(
                            async move { Step::Image(number, camera.frame_after(not_before).await) },
                        ));
                }
                Output::Infer { number, part, deadline } => {
                    failure = self
                        .infer(number, part, deadline.into())
                        .err()
                        .map(|code| Input::Failure { number, code });
                }
                Output::Finished(inspection) => finished.push(self.conclude(&inspection)),
            }
        }
        self.trace(signals);
        // With a stated delay, an image that counts was taken after its trigger, however the camera is paced.
        let may_be_per_part = self.config.has_command()
            && self.config.camera_delay.is_none()
            && !self.config.is_per_part()
            && !self.config.has_timer();
        self.progress.send_modify(|progress| {
            if progress.counts.missed != signals.counts.missed {
                progress.last_missed = Some(now);
            }
            if progress.counts.triggers != signals.counts.triggers && may_be_per_part {
                self.cadence.trigger(self.camera.health().frames, now);
                progress.looks_per_part = self.cadence.is_per_part();
            }
            progress.state = self.machine.state();
            (progress.counts.triggers, progress.counts.missed) =
                (signals.counts.triggers, signals.counts.missed);
            progress.stands_by = !self.machine.is_active();
            for (inspection, _) in &finished {
                // Other errors end early, or wait for a camera that is down.
                if inspection.result.error().is_none_or(|code| code == ErrorCode::Deadline) {
                    progress.times.add(inspection.total, now);
                }
            }
            if let Some((inspection, _)) = finished.last() {
                progress.last = Some(inspection.summary());
                progress.last_prediction =
                    inspection.prediction.as_ref().map(|prediction| prediction.json.clone());
                if inspection.result == Outcome::Error(ErrorCode::DamagedImage) {
                    progress.last_damaged = Some(now);
                }
            }
        });
        self.report_withdrawal(&signals);
        for (inspection, caller) in finished {
            self.deliver(inspection, caller, &signals);
        }
        if let Some(failure) = failure {
            self.apply(failure);
        }
        if self.side.as_ref().is_some_and(|side| side.follow(self.machine.is_active(), &self.camera)) {
            self.check_side();
        }
    }

    fn trace(&mut self, station: StationSignals) {
        let (plc, station) = (self.machine.plc_signals(), StationSignals { heartbeat: 0, ..station });
        if self.config.has_plc() && self.traced.replace((plc, station)) != Some((plc, station)) {
            self.progress
                .send_modify(|progress| progress.trace.record(&plc, &station, time_ms(Duration::ZERO)));
        }
    }

    /// Responds to the caller, and reports the inspection as its caller or PLC has got it.
    fn deliver(&mut self, inspection: Arc<Inspection>, caller: Option<Caller>, signals: &StationSignals) {
        let gave_up = match &caller {
            Some(caller) => caller.is_closed().then_some(CALLER_GAVE_UP),
            None => (self.given_up == Some(inspection.number)).then_some(PLC_GAVE_UP),
        };
        // The PLC of two servers may have moved to the other one.
        let is_delivered_later = matches!(self.config.trigger, TriggerConfig::PlcClient(_))
            || self.side.is_some() && self.config.has_plc();
        match signals.deadline.filter(|_| is_delivered_later) {
            _ if inspection.error.is_some() => self.report(&inspection),
            _ if gave_up.is_some() => self.report(&withdrawn(&inspection, ErrorCode::Deadline, gave_up)),
            Some(deadline) => self.undelivered = Some((deadline, Arc::clone(&inspection))),
            None => self.report(&inspection),
        }
        // Last, so that the caller finds its part counted.
        if let Some(caller) = caller {
            _ = caller.send(Ok(inspection));
        }
    }

    /// Counts a part's final result, and tells the observer. The machine's counts, which the PLC gets with a verdict, come
    /// too early to know whether that arrives.
    fn report(&self, inspection: &Inspection) {
        self.progress.send_modify(|Progress { counts, last, .. }| {
            match inspection.result {
                Outcome::Ok => counts.ok += 1,
                Outcome::Nok => counts.nok += 1,
                Outcome::Error(_) => counts.errors += 1,
            }
            let is_withdrawn =
                |last: &&mut Inspection| last.number == inspection.number && last.result != inspection.result;
            if let Some(last) = last.as_mut().filter(is_withdrawn) {
                *last = inspection.summary();
            }
        });
        self.observer.observe(inspection);
    }

    /// Reports an undelivered verdict as an error once the `signals` no longer hold it.
    fn report_withdrawal(&mut self, signals: &StationSignals) {
        let Some((deadline, inspection)) = &self.undelivered else { return };
        let is_awaited = self.given_up != Some(inspection.number)
            && Instant::now().into_std() < *deadline + DELIVERY_TIMEOUT;
        let (code, message) = match signals.result.filter(|_| signals.deadline == Some(*deadline)) {
            Some(Outcome::Ok | Outcome::Nok) if is_awaited => return,
            Some(Outcome::Error(code)) => (code, None),
            None if !self.machine.is_active() => (ErrorCode::Switched, None),
            Some(_) | None => (ErrorCode::Deadline, Some(PLC_GAVE_UP)),
        };
        self.report(&withdrawn(inspection, code, message));
        self.undelivered = None;
    }

    /// The name and the recipe of the machine's part, or else of the call's.
    fn describe(&self, part: Option<Part>) -> (Option<String>, Option<u16>) {
        match part {
            Some(part) => {
                // A number that was read under other settings is not one that `model` stands for.
                let is_named = !self.config.recipes.is_empty() || part.recipe != 0;
                (Some(part.name()), is_named.then_some(part.recipe))
            }
            None => (self.current.part.clone(), self.current.recipe),
        }
    }

    /// Starts the prediction. An unknown recipe fails only here, so that its part has taken its image and has a record of it.
    fn infer(&mut self, number: u64, part: Option<Part>, deadline: Instant) -> Result<(), ErrorCode> {
        if let Some((code, _)) = self.current.failure {
            return Err(code);
        }
        if !self.config.has_model() {
            return Err(ErrorCode::NoModel);
        }
        if let Some((code, why)) = pairing_doubt(&self.config, self.cadence.is_per_part()) {
            self.current.failure = Some((code, why));
            return Err(code);
        }
        let (_, recipe) = self.describe(part);
        let Some(recipe) = self.config.recipe(recipe) else {
            let message = |recipe| format!("recipe {recipe} is not among the station's `recipes`");
            self.current.failure = recipe.map(|recipe| (ErrorCode::UnknownRecipe, message(recipe)));
            return Err(ErrorCode::UnknownRecipe);
        };
        let image = self.current.image.clone().expect("the machine infers only after an image");
        let prediction = self.inspector.inspect(InspectRequest {
            station: self.config.name.clone(),
            config: Arc::clone(&self.config),
            recipe,
            image,
            deadline,
        });
        self.current.step = Some(Box::pin(async move { Step::Prediction(number, prediction.await) }));
        Ok(())
    }

    fn conclude(&mut self, finished: &Finished) -> (Arc<Inspection>, Option<Caller>) {
        let (part, recipe) = self.describe(finished.part);
        let current = std::mem::take(&mut self.current);
        let &Finished { number, outcome, score, image_wait, total, .. } = finished;
        if image_wait.is_none() && self.config.camera.mode == CameraMode::PerPart {
            self.camera.report_missing_image();
        }
        let error = outcome.error().map(|code| {
            // The deadline may have passed before the failure was seen.
            let message = current.failure.filter(|(seen, _)| *seen == code).map(|(_, message)| message);
            Failure {
                image_check: current.image_check.filter(|_| code == ErrorCode::ImageCheck),
                ..Failure::new(code, message)
            }
        });
        let is_late = outcome.error() == Some(ErrorCode::Deadline);
        let judged_by = self.config.recipe(recipe);
        let inspection = Inspection {
            station: self.config.name.clone(),
            number,
            part,
            recipe,
            recipe_revision: judged_by.as_ref().map(Recipe::revision),
            time_ms: time_ms(total),
            result: outcome,
            error,
            score,
            model: judged_by.map(|recipe| recipe.model).unwrap_or_default(),
            model_version: current.model_version,
            // A late prediction holds a verdict, too.
            prediction: current.prediction.filter(|_| !is_late),
            image_wait,
            inference: image_wait.map(|image_wait| total.saturating_sub(image_wait)),
            total,
            client: current.client,
            image: current.image,
        };
        tracing::debug!(number, part = inspection.part, ?outcome, ?total, "inspected");
        (Arc::new(inspection), current.caller)
    }
}

fn camera_failure(error: &CameraError) -> (ErrorCode, String) {
    let code = match error {
        CameraError::Starting | CameraError::Down(..) | CameraError::LoginRejected(_) => {
            ErrorCode::CameraDown
        }
        CameraError::Damaged(_) | CameraError::Incomplete(_) => ErrorCode::DamagedImage,
        CameraError::Lagging => ErrorCode::OldImage,
        CameraError::Stalled => ErrorCode::NoImage,
        CameraError::Frozen => ErrorCode::FrozenImage,
    };
    (code, error.to_string())
}

/// The time so long `ago`, in milliseconds since 1970.
fn time_ms(ago: Duration) -> u64 {
    let since_epoch = since_epoch(wall_clock());
    u64::try_from(since_epoch.saturating_sub(ago).as_millis()).unwrap_or(u64::MAX)
}

/// Waits for the step, if there is one, and removes it. Cancel safe.
async fn finish_step(step: &mut Option<BoxFuture<Step>>) -> Step {
    let Some(future) = step else { return pending().await };
    let finished = future.await;
    *step = None;
    finished
}

/// Waits until a side is to be checked, if there is one. Cancel safe.
async fn next_check(side: &mut Option<Side>) {
    let Some(side) = side else { return pending().await };
    side.next_check().await;
}

/// Why a call got no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TriggerError {
    /// Another inspection runs. The trigger is counted as missed.
    #[error("the station is inspecting another part; wait for its result")]
    Busy,
    /// The PLC would take the call's result for its own part's. Nothing was started.
    #[error("only its PLC triggers this station")]
    PlcOnly,
    /// Each of the camera's images is a part. Nothing was started.
    #[error("only its camera triggers this station")]
    CameraOnly,
    /// Nothing was started.
    #[error("a part number has 1 to {PART_BYTES_MAX} bytes, and no control characters")]
    InvalidPart,
    /// This member is not the station's active one, or is still taking over the camera. Nothing was started.
    #[error("this member is not the station's active one")]
    NotActive,
    /// The station no longer runs.
    #[error("the station has stopped")]
    Stopped,
}
