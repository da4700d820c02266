//! A station with a snapshot camera, and a model that responds when the test tells it to.

use std::{sync::Arc, time::Duration};

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{self, timeout},
};

use lineside_station::{
    BoxFuture, CameraConfig, InspectError, InspectRequest, Inspection, Inspector, ModelResponse, Observer,
    Station, StationConfig, StationHandle, Status, TriggerConfig,
};
use lineside_testing::{PATIENCE, eventually, hold_clock};
use lineside_wire::summary::PredictionJson;

/// The longest deadline and PLC timeout that a station accepts.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

pub(crate) const PASS: &str = r#"{"verdict": "OK", "labels": [{"score": 0.875}]}"#;
pub(crate) const FAIL: &str = r#"{"verdict": "NOK"}"#;

pub(crate) struct TestStation {
    pub(crate) station: Station,
    pub(crate) handle: StationHandle,
    pub(crate) camera: JoinSet<()>,
    inferences: mpsc::Receiver<Inference>,
    observed: mpsc::Receiver<Inspection>,
}

/// A request that waits for the test's response.
pub(crate) struct Inference {
    pub(crate) request: InspectRequest,
    pub(crate) response: oneshot::Sender<Result<ModelResponse, InspectError>>,
}

impl TestStation {
    pub(crate) async fn start(trigger: TriggerConfig, deadline: Duration) -> Self {
        Self::start_with(trigger, deadline, None).await
    }

    pub(crate) async fn start_with(
        trigger: TriggerConfig,
        deadline: Duration,
        standby: Option<&str>,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Some(format!("http://{}/", listener.local_addr().unwrap()));
        let mut camera = JoinSet::new();
        camera.spawn(serve_snapshots(listener));
        let config = StationConfig {
            name: "press".to_owned(),
            member: "edge".to_owned(),
            standby: standby.map(str::to_owned),
            model: "seals".to_owned(),
            camera: CameraConfig { url, timeout: PATIENCE, ..CameraConfig::default() },
            camera_delay: Some(Duration::ZERO),
            trigger,
            deadline,
            ..StationConfig::default()
        };
        config.validate().unwrap();
        let ((inspector, inferences), (observer, observed)) = (mpsc::channel(64), mpsc::channel(1024));
        let station = Station::start(config, Arc::new(Forward(inspector)), Arc::new(Forward(observer)));
        let this = Self { handle: station.handle(), station, camera, inferences, observed };
        this.until(|status| status.camera.up).await;
        this
    }

    pub(crate) async fn until(&self, holds: impl Fn(&Status) -> bool) -> Status {
        eventually("the station's status", async || {
            let status = self.handle.status();
            if holds(&status) { Ok(status) } else { Err(format!("{status:?}")) }
        })
        .await
    }

    pub(crate) async fn inference(&mut self) -> Inference {
        timeout(PATIENCE, self.inferences.recv()).await.unwrap().unwrap()
    }

    pub(crate) async fn observed(&mut self) -> Inspection {
        timeout(PATIENCE, self.observed.recv()).await.unwrap().unwrap()
    }

    /// Responds to the next inference, and waits for the inspection's end.
    pub(crate) async fn predict(&mut self, json: &'static str) -> Inspection {
        self.inference().await.respond(json);
        self.observed().await
    }
}

impl Inference {
    pub(crate) fn respond(self, json: &'static str) {
        let prediction =
            PredictionJson::parse(json.into()).map_err(|error| InspectError::Failed(error.to_string()));
        let response = prediction
            .map(|prediction| ModelResponse { model_version: lineside_wire::ModelVersion(3), prediction });
        drop(self.response.send(response));
    }
}

/// Moves the station's clock. The camera's thread keeps the real one, so no image is recent enough afterwards.
pub(crate) async fn advance(duration: Duration) {
    time::pause();
    time::advance(duration).await;
    time::resume();
}

/// Runs `step` while the clock stands still, for a timeout that has no setting.
pub(crate) async fn with_stopped_clock(step: impl Future) {
    let _hold = hold_clock();
    time::pause();
    step.await;
    time::resume();
}

struct Forward<T>(mpsc::Sender<T>);

impl Inspector for Forward<Inference> {
    fn inspect(&self, request: InspectRequest) -> BoxFuture<Result<ModelResponse, InspectError>> {
        let (response, wait) = oneshot::channel();
        drop(self.0.try_send(Inference { request, response }));
        Box::pin(async { wait.await.unwrap_or(Err(InspectError::Failed("the test is over".to_owned()))) })
    }
}

impl Observer for Forward<Inspection> {
    fn observe(&self, inspection: &Inspection) {
        drop(self.0.try_send(inspection.clone()));
    }
}

/// Responds to each request with the markers of a JPEG file around a new number.
async fn serve_snapshots(listener: TcpListener) {
    for number in 0..u64::MAX {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        let mut line = String::new();
        while stream.read_line(&mut line).await.is_ok_and(|bytes| bytes > 2) {}
        let head = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 16\r\n\r\n";
        let response =
            [head.as_bytes(), b"\xff\xd8\xff\xfe\0\x0a", &number.to_be_bytes(), b"\xff\xd9"].concat();
        drop(stream.write_all(&response).await);
    }
}
