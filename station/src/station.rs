//! Starts and stops a station's tasks, and lets others trigger it and read its status.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval_at, timeout},
};

use lineside_station_camera::{Camera, CameraError, Frame, Health, TestFailure};
use lineside_wire::{PART_BYTES_MAX, RequestClient, doubt::Doubts, image_check::ImageReport};
use tracing::Instrument;

use crate::{
    Inspection, Inspector, Observer, PairInput, PairStatus, PlcStatus, StationConfig, Status, TriggerConfig,
    driver::{Driver, Request, TriggerError},
    machine::State,
    pair::Side,
    plc::{self, Link, PeerBlock},
    status::Progress,
};

/// Requests that wait for the driver, which never waits for I/O between two of them.
const REQUESTS_MAX: usize = 16;

/// How long a stop waits for the PLC to take the last signals.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A running station. Dropping it aborts its tasks, without a word to the PLC.
pub struct Station {
    handle: StationHandle,
    config: watch::Sender<Arc<StationConfig>>,
    camera: Arc<Camera>,
    tasks: JoinSet<()>,
}

/// Triggers a station and reads its status. It does not keep the station or its camera running.
#[derive(Clone)]
pub struct StationHandle {
    config: watch::Receiver<Arc<StationConfig>>,
    camera: Weak<Camera>,
    requests: mpsc::Sender<Request>,
    progress: watch::Receiver<Progress>,
    plc: Option<watch::Receiver<PlcStatus>>,
    pair: Option<(watch::Sender<PairInput>, watch::Receiver<PairStatus>)>,
    peer_block: watch::Sender<PeerBlock>,
}

impl Station {
    /// Starts the camera and the trigger of a [valid](StationConfig::validate) `config`, on the current tokio runtime.
    ///
    /// A port in use, an absent PLC and an absent camera are retried, and show in the status. With `standby`, it is
    /// the side of `member`, and waits for [`StationHandle::update_pair`].
    pub fn start(config: StationConfig, inspector: Arc<dyn Inspector>, observer: Arc<dyn Observer>) -> Self {
        let span = tracing::info_span!("station", station = config.name);
        let config = Arc::new(config);
        let start = if config.standby.is_some() { Camera::start_paired } else { Camera::start };
        let camera = Arc::new(start(&config.name, config.camera.clone()));
        let status = watch::Sender::new(PlcStatus { block: config.trigger.block(), ..PlcStatus::default() });
        let plc = config.has_plc().then(|| status.subscribe());
        let side = config.standby.is_some().then(|| Side::new(&config, plc.clone()));
        let pair = side.as_ref().map(|side| (side.input.clone(), side.status.subscribe()));
        let (sender, current) = watch::channel(Arc::clone(&config));
        let driver = Driver::new(current.clone(), Camera::clone(&camera), inspector, observer, side);
        let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
        let mut tasks = JoinSet::new();
        let peer_block = watch::Sender::default();
        let link = |address: String| {
            status.send_modify(|status| status.address = address);
            Link {
                config: current.clone(),
                requests: requests.clone(),
                signals: driver.signals(),
                status,
                peer_block: peer_block.clone(),
            }
        };
        match config.trigger.clone() {
            TriggerConfig::Call {} => {}
            TriggerConfig::Timer { interval } => {
                tasks.spawn(run_timer(interval, requests.clone()));
            }
            TriggerConfig::ModbusServer(server) => {
                let (link, requests) = (link(server.listen.to_string()), requests.clone());
                let serve = plc::serve_plc(server, link).instrument(span.clone());
                tasks.spawn(async move {
                    tokio::select! {
                        () = serve => {}
                        () = requests.closed() => {}
                    }
                });
            }
            TriggerConfig::PlcClient(client) => {
                let link = link(client.address.clone());
                tasks.spawn(plc::poll_plc(client, link).instrument(span.clone()));
            }
        }
        let progress = driver.progress();
        tasks.spawn(driver.run(inbox).instrument(span));
        let handle = StationHandle {
            config: current,
            camera: Arc::downgrade(&camera),
            requests,
            progress,
            plc,
            pair,
            peer_block,
        };
        Self { handle, config: sender, camera, tasks }
    }

    /// A handle for calls and for the status.
    pub fn handle(&self) -> StationHandle {
        self.handle.clone()
    }

    /// Takes settings that it [can switch to](StationConfig::can_switch_to). A running part finishes with the old ones.
    pub fn switch_to(&self, config: StationConfig) {
        self.config.send_replace(Arc::new(config));
    }

    /// Ends a running inspection with an error, tells the PLC, and frees the port and the camera.
    pub async fn stop(self) {
        self.end(Request::Stop).await;
    }

    /// Stops it for other settings, whose [hash](PairInput::hash) is `next`, or 0 if that is not known yet. The PLC then
    /// takes no standby that still has the old ones.
    pub async fn retire(self, next: u32) {
        self.end(Request::Retire(next)).await;
    }

    async fn end(mut self, request: Request) {
        let stop = async {
            drop(self.handle.requests.send(request).await);
            while self.tasks.join_next().await.is_some() {}
        };
        if timeout(STOP_TIMEOUT, stop).await.is_err() {
            tracing::warn!(station = self.handle.config().name, "the PLC did not confirm the station's stop");
        }
        self.tasks.shutdown().await;
        self.camera.stop().await;
    }
}

impl StationHandle {
    /// Inspects one part, and returns the result by the deadline. The result may be an error.
    ///
    /// Dropping the future does not cancel the inspection, but the observer gets its verdict as an error.
    ///
    /// # Errors
    ///
    /// The station did not take the trigger.
    pub async fn trigger(
        &self,
        part: Option<String>,
        recipe: Option<u16>,
        client: Option<RequestClient>,
    ) -> Result<Arc<Inspection>, TriggerError> {
        if self.plc.is_some() {
            return Err(TriggerError::PlcOnly);
        }
        if self.config().camera_triggers() {
            return Err(TriggerError::CameraOnly);
        }
        let is_valid =
            |part: &String| (1..=PART_BYTES_MAX).contains(&part.len()) && !part.contains(char::is_control);
        if !part.as_ref().is_none_or(is_valid) {
            return Err(TriggerError::InvalidPart);
        }
        let (caller, result) = oneshot::channel();
        self.requests
            .send(Request::Call { part, recipe, client, caller })
            .await
            .map_err(|_| TriggerError::Stopped)?;
        result.await.unwrap_or(Err(TriggerError::Stopped))
    }

    /// Changes what a station with a standby knows of its member.
    pub fn update_pair(&self, change: impl FnOnce(&mut PairInput)) {
        let Some((input, _)) = &self.pair else { return };
        input.send_if_modified(|input| {
            let before = input.clone();
            change(input);
            input.is_confirmed &= !before.is_confirmed || before.hash == input.hash;
            *input != before
        });
    }

    /// The hash in the other member's block, and when it was requested. A PLC's client reads it while it `is_wanted`
    /// and this member is not selected.
    pub fn peer_hash(&self, is_wanted: bool) -> Option<(u32, Instant)> {
        self.peer_block.send_modify(|block| block.is_wanted = is_wanted);
        self.peer_block.borrow().hash
    }

    /// This member's role, if the station has a standby. The channel closes when the station stops.
    pub fn pair(&self) -> Option<watch::Receiver<PairStatus>> {
        self.pair.as_ref().map(|(_, status)| status.clone())
    }

    /// The camera's last image, and its number. No part waits for it, or loses it.
    pub fn latest_image(&self) -> Option<(u64, Frame)> {
        self.camera.upgrade()?.latest()
    }

    /// The width and the height of the camera's images, if it announces them.
    pub fn image_size(&self) -> Option<[u32; 2]> {
        self.camera.upgrade()?.image_size()
    }

    /// Its settings.
    pub fn config(&self) -> Arc<StationConfig> {
        Arc::clone(&self.config.borrow())
    }

    /// Waits for a current image. A camera whose parts are inspected is asked for nothing, so that no part waits.
    ///
    /// # Errors
    ///
    /// The camera sends none.
    pub async fn test_camera(&self) -> Result<Frame, TestFailure> {
        let camera = self.camera.upgrade().ok_or(TestFailure::NoImage)?;
        let config = self.config();
        camera.test(!config.has_model() && !config.is_per_part()).await
    }

    /// What the image check measured of the last part, if that has a prediction.
    pub fn last_image_report(&self) -> Option<ImageReport> {
        let json = self.progress.borrow().last_prediction.clone()?;
        serde_json::from_slice::<Doubts>(&json).ok()?.image_check
    }

    /// The station's state now.
    pub fn status(&self) -> Status {
        let mut progress = self.progress.borrow().clone();
        // An aborted driver has published nothing about its end.
        if self.requests.is_closed() {
            progress.state = State::Stopped;
        }
        let stopped = || Health {
            error: Some(CameraError::down("it was stopped")),
            frames: 0,
            dropped: 0,
            restarts: 0,
            last_frame: None,
            loss: None,
        };
        let camera = self.camera.upgrade().map_or_else(stopped, |camera| camera.health());
        let plc = self.plc.as_ref().map(|plc| {
            let status = plc.borrow().clone();
            PlcStatus { connected: status.connected && plc.has_changed().is_ok(), ..status }
        });
        Status::new(&self.config(), progress, &camera, plc, Instant::now())
    }
}

async fn run_timer(interval: Duration, requests: mpsc::Sender<Request>) {
    let mut ticks = interval_at(Instant::now() + interval, interval);
    // After a pause of the machine, a burst of ticks would all see the same part.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        tokio::select! {
            _ = ticks.tick() => drop(requests.send(Request::Tick).await),
            () = requests.closed() => return,
        }
    }
}
