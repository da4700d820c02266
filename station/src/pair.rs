//! One member's side of a station with a standby: it checks the camera and the PLC, and tells the member its role.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Interval, MissedTickBehavior, interval},
};

use lineside_station_camera::{Camera, CameraError};

use crate::{
    PlcStatus, StationConfig,
    machine::{Condition, Fitness},
};

/// How often the camera's health is read. It adds to the time of a takeover.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// What a member tells its side of a station with a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PairInput {
    /// The hash of the models and settings that it is meant to have, also while they load; 0 while that is unknown.
    pub hash: u32,
    /// Why its models cannot inspect.
    pub problem: Option<String>,
    /// Asks for a switch between two parts. The station goes on inspecting until that happens.
    pub hand_over: bool,
    /// An administrator has confirmed this `hash`. It ends when the hash changes, or the member becomes active.
    pub is_confirmed: bool,
    /// Makes a Modbus server or a station for calls the active one. With `hand_over`, its end waits for the open part.
    pub may_be_active: bool,
}

/// What one side of a station with a standby knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairStatus {
    /// Whether it takes triggers. A member that is not active has no open part.
    pub is_active: bool,
    /// Why it cannot inspect, or could not if it were active.
    pub problem: Option<String>,
    /// Why it last ceased to be active.
    pub cause: Option<String>,
}

pub(crate) struct Side {
    pub(crate) input: watch::Sender<PairInput>,
    pub(crate) status: watch::Sender<PairStatus>,
    changes: watch::Receiver<PairInput>,
    plc: Option<watch::Receiver<PlcStatus>>,
    is_selected_by_plc: bool,
    checks: Interval,
}

impl Side {
    pub(crate) fn new(config: &StationConfig, plc: Option<watch::Receiver<PlcStatus>>) -> Self {
        let (input, changes) = watch::channel(PairInput::default());
        let problem = Some("it is starting".to_owned());
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            input,
            status: watch::Sender::new(PairStatus { is_active: false, problem, cause: None }),
            changes,
            plc,
            is_selected_by_plc: config.register_map().has_standby,
            checks,
        }
    }

    /// Waits until [`Self::check`] is due. Cancel safe.
    pub(crate) async fn next_check(&mut self) {
        tokio::select! {
            _ = self.checks.tick() => {}
            _ = self.changes.changed() => {}
        }
    }

    /// Publishes its problem, and returns what the state machine needs.
    pub(crate) fn check(&self, camera: &Camera) -> Condition {
        let PairInput { hash, problem, hand_over, is_confirmed, may_be_active } = self.input.borrow().clone();
        let is_active = self.status.borrow().is_active;
        // A standby has to prove its camera. The active member keeps its role while it waits for the first image.
        let error = camera.health().error.filter(|error| !is_active || *error != CameraError::Starting);
        let problem = error
            .map(|error| error.to_string())
            .or(problem)
            .or_else(|| (hash == 0).then(|| "its models are not known yet".to_owned()));
        let fitness = match problem {
            Some(_) => Fitness::Unable,
            None if is_active && !camera.is_delivering() => Fitness::Starting,
            None => Fitness::Able,
        };
        // Not in the fitness: the first write on a new connection would make the PLC switch.
        let problem = self.plc_problem().or(problem);
        self.status
            .send_if_modified(|status| std::mem::replace(&mut status.problem, problem.clone()) != problem);
        let permission = (!self.is_selected_by_plc).then_some(may_be_active);
        Condition { fitness, hash, hand_over, is_confirmed, permission }
    }

    /// Gives the camera and the member the state machine's role. Returns whether that has changed.
    pub(crate) fn follow(&self, is_active: bool, camera: &Camera) -> bool {
        let before = self.status.borrow().clone();
        if before.is_active == is_active {
            return false;
        }
        camera.set_active(is_active);
        let cause = if is_active {
            tracing::info!("the member is now the station's active one");
            self.input.send_if_modified(|input| std::mem::take(&mut input.is_confirmed));
            before.cause
        } else {
            let cause =
                self.plc_problem().or(before.problem).unwrap_or_else(|| self.other_cause().to_owned());
            tracing::info!(%cause, "the member is no longer the station's active one");
            Some(cause)
        };
        self.status.send_modify(|status| (status.is_active, status.cause) = (is_active, cause));
        true
    }

    fn other_cause(&self) -> &'static str {
        if self.input.borrow().hand_over {
            "it handed over"
        } else if self.is_selected_by_plc {
            "the PLC missed its heartbeat, or was restarted"
        } else {
            "it lost its permission to be active"
        }
    }

    fn plc_problem(&self) -> Option<String> {
        let plc = self.plc.as_ref()?.borrow();
        // A PLC connects to only one of two servers.
        if self.is_selected_by_plc { plc.problem() } else { plc.error.clone() }
    }
}
