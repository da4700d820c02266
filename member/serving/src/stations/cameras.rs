//! `stations.camera`: lists and tests this machine's cameras, and stores their secrets, while a station is commissioned.
//!
//! A tested camera stays open for a few seconds, since a stream takes that long to start and aiming needs many images.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use lineside_disk::{self as disk, FileWorker};
use lineside_gateway::commissioning::{CameraFailure, Secret};
use lineside_member_config::{SECRETS_DIRECTORY, draft, load_pushed};
use lineside_mesh::{Incoming, Served};
use lineside_station::{Camera, CameraConfig, CameraError, CameraMode, StationConfig, TestFailure};
use lineside_wire::{Fault, FaultCode, PayloadBuilder, decode_part};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{
    process::Command,
    sync::Semaphore,
    time::{Instant, timeout},
};

use super::Directory;

/// How long a tested camera stays open after its last test.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// After this long without a test, a draft is considered to have stopped watching its camera.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of cameras that are open for tests. Each has a thread, and possibly a decoder.
const PREVIEWS_MAX: usize = 4;

/// The timeout of camera discovery.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

/// The directory for the secrets of tests, below the data directory. They must not replace those of a running station.
const TEST_DIRECTORY: &str = "run/camera-tests";

/// The params of `stations.camera`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// Lists the cameras. The response's payload is JSON.
    List,
    /// Captures an image, which is the response's payload. `secrets` replace the password and the certificate that the
    /// table `text` names.
    Test { text: String, secrets: [Option<Secret>; 2] },
    /// Writes files into `secrets/`, and deletes those whose content is `None`.
    Store(Vec<(String, Option<Secret>)>),
}

/// The result of `stations.camera`.
#[derive(Default, Deserialize, Serialize)]
pub struct Response {
    pub failure: Option<CameraFailure>,
}

/// The cameras that are open for tests, one for each draft's settings.
pub(super) struct Cameras {
    previews: Mutex<Vec<Preview>>,
    /// Lets only one test at a time open a camera.
    open_permit: Semaphore,
    files: FileWorker,
}

struct Preview {
    station: String,
    settings: (CameraConfig, [Option<Secret>; 2]),
    camera: Camera,
    last_used: Instant,
    /// Dropped last, when the camera no longer reads the files.
    _files: TestFiles,
}

impl Preview {
    fn belongs_to(&self, station: &StationConfig) -> bool {
        self.station == station.name || self.settings.0.url == station.camera.url
    }
}

struct TestFiles(Vec<PathBuf>);

impl Drop for TestFiles {
    fn drop(&mut self) {
        self.0.iter().for_each(|file| drop(fs::remove_file(file)));
    }
}

/// Serves `stations.camera`.
pub fn serve(directory: Arc<Directory>, call: Incoming) -> Served {
    Served::Later(Box::pin(async move {
        match async { directory.carry_out(decode_part(&call.params)?).await }.await {
            Ok((response, bytes)) => {
                let mut payload = PayloadBuilder::new();
                payload.push(bytes);
                call.reply.answer(&response, None, payload);
            }
            Err(fault) => call.reply.fail(&fault, None),
        }
    }))
}

/// Deletes the test secrets that an earlier process left behind.
pub(crate) fn clean(data_dir: &Path) {
    drop(fs::remove_dir_all(data_dir.join(TEST_DIRECTORY)));
}

impl Directory {
    pub async fn carry_out(&self, order: Order) -> Result<(Response, Bytes), Fault> {
        let config = self.config();
        let bytes = match order {
            Order::List => list().await.to_string().into(),
            Order::Store(files) => {
                let directory = config.data_dir().join(SECRETS_DIRECTORY);
                self.cameras.write(move || store(&directory, files)).await?;
                Bytes::new()
            }
            Order::Test { text, secrets } => {
                let station =
                    load_pushed(&text, &config).ok().and_then(|mut loaded| loaded.config.stations.pop());
                let invalid =
                    || Fault::new(FaultCode::InvalidParams, "the station's member cannot use these settings");
                match self.test(station.ok_or_else(invalid)?, secrets, &config.data_dir()).await? {
                    Ok(image) => image,
                    Err(failure) => return Ok((Response { failure: Some(failure) }, Bytes::new())),
                }
            }
        };
        Ok((Response::default(), bytes))
    }

    async fn test(
        &self,
        station: StationConfig,
        secrets: [Option<Secret>; 2],
        data_dir: &Path,
    ) -> Result<Result<Bytes, CameraFailure>, Fault> {
        let mut problems = Vec::new();
        let handles = Vec::from_iter(self.stations().values().map(|local| local.handle.clone()));
        let same_address =
            Vec::from_iter(handles.iter().filter(|handle| handle.config().camera.url == station.camera.url));
        let running = same_address
            .iter()
            .find(|handle| handle.config().camera == station.camera && secrets == [None, None]);
        let frame = match running {
            Some(handle) => {
                self.cameras.evict_for(&station).await;
                handle.test_camera().await.inspect_err(|_| problems = handle.status().problems)
            }
            None if !same_address.is_empty() && station.camera.is_exclusive() => Err(TestFailure::InUse),
            None => {
                let may_request_image = station.camera.mode == CameraMode::Continuous;
                match self.cameras.open(station, secrets, data_dir).await? {
                    Some(camera) => camera.test(may_request_image).await.inspect_err(|_| {
                        problems.extend(camera.health().error.map(|error| error.to_string()));
                    }),
                    None => Err(TestFailure::Redirect),
                }
            }
        };
        Ok(frame.map(|frame| frame.bytes).map_err(|failure| camera_failure(failure, &problems)))
    }
}

/// Whether a station's problem says that its member cannot read the camera's password.
pub fn is_password_missing(problem: &str) -> bool {
    problem.contains("the camera is down: camera_password_file ")
}

/// Maps a failure to its code and fixed message. The camera's `problems` supply the causes that `TestFailure` lacks.
fn camera_failure(failure: TestFailure, problems: &[String]) -> CameraFailure {
    let (code, message) = if problems.iter().any(|problem| is_password_missing(problem)) {
        (
            "CAMERA_NO_PASSWORD",
            "the camera's password is not stored on its machine: enter it again".to_owned(),
        )
    } else if problems.iter().any(|problem| problem.ends_with(CameraError::WRONG_CLOCK)) {
        ("CAMERA_CLOCK", format!("the camera is unusable: {}", CameraError::WRONG_CLOCK))
    } else {
        (failure.code(), failure.to_string())
    };
    CameraFailure { code: code.to_owned(), message }
}

impl Default for Cameras {
    fn default() -> Self {
        Self { previews: Mutex::default(), open_permit: Semaphore::new(1), files: FileWorker::default() }
    }
}

impl Cameras {
    /// Closes the cameras that a station is about to open.
    pub(super) async fn release(&self, station: &StationConfig) {
        self.close(|preview| preview.belongs_to(station)).await;
    }

    /// Closes the previews that earlier edits left open. Another draft keeps its camera, unless that accepts only one
    /// client.
    async fn evict_for(&self, station: &StationConfig) {
        let evicted = self.eviction_candidate(station);
        self.close(|preview| {
            let is_conflicting =
                station.camera.is_exclusive() && preview.settings.0.url == station.camera.url;
            let is_abandoned = preview.belongs_to(station) && WATCH_TIMEOUT < preview.last_used.elapsed();
            is_conflicting || is_abandoned || Some(preview.last_used) == evicted
        })
        .await;
    }

    /// At the limit, returns the last use of the preview to evict. Other stations keep their newest preview.
    fn eviction_candidate(&self, station: &StationConfig) -> Option<Instant> {
        let all = self.previews.lock();
        let is_evictable = |one: &&Preview| {
            one.belongs_to(station)
                || all.iter().any(|other| other.station == one.station && one.last_used < other.last_used)
        };
        all.iter()
            .filter(is_evictable)
            .map(|preview| preview.last_used)
            .min()
            .filter(|_| all.len() >= PREVIEWS_MAX)
    }

    pub(super) async fn release_idle(&self) {
        self.close(|preview| IDLE_TIMEOUT < preview.last_used.elapsed()).await;
    }

    pub(super) async fn release_all(&self) {
        self.close(|_| true).await;
    }

    async fn close(&self, should_close: impl Fn(&Preview) -> bool) {
        let closed = Vec::from_iter(self.previews.lock().extract_if(.., |preview| should_close(preview)));
        for preview in closed {
            preview.camera.stop().await;
        }
    }

    /// Returns the open camera with these settings, or opens it. Returns `None` if the camera redirects.
    async fn open(
        &self,
        station: StationConfig,
        secrets: [Option<Secret>; 2],
        data_dir: &Path,
    ) -> Result<Option<Camera>, Fault> {
        let _permit = self.open_permit.acquire().await;
        let settings = (station.camera.clone(), secrets);
        if let Some(preview) = self.previews.lock().iter_mut().find(|preview| preview.settings == settings) {
            preview.last_used = Instant::now();
            return Ok(Some(preview.camera.clone()));
        }
        self.evict_for(&station).await;
        if self.previews.lock().len() >= PREVIEWS_MAX {
            let text = format!(
                "{PREVIEWS_MAX} cameras are being tested on this machine: try again in {IDLE_TIMEOUT:?}"
            );
            return Err(Fault::new(FaultCode::Busy, text));
        }
        let StationConfig { name, camera: mut config, .. } = station;
        if config.redirects().await {
            return Ok(None);
        }
        let (directory, mut files) = (data_dir.join(TEST_DIRECTORY), TestFiles(Vec::new()));
        for (place, secret) in
            [&mut config.password_file, &mut config.ca_file].into_iter().zip(settings.1.clone())
        {
            let Some(Secret(content)) = secret else { continue };
            let (directory, file) =
                (directory.clone(), directory.join(format!("{:016x}", rand::random::<u64>())));
            files.0.push(file.clone());
            *place = Some(file.clone());
            self.write(move || {
                disk::make_private_subdirectory(&directory)?;
                disk::write_whole(&file, content.as_bytes(), disk::SECRET_MODE)
            })
            .await?;
        }
        let camera = Camera::start(&name, config);
        self.previews.lock().push(Preview {
            station: name,
            settings,
            camera: camera.clone(),
            last_used: Instant::now(),
            _files: files,
        });
        Ok(Some(camera))
    }

    async fn write(&self, work: impl FnOnce() -> io::Result<()> + Send + 'static) -> Result<(), Fault> {
        let written = self.files.run(|| work().map_err(|error| error.to_string())).await;
        written.map_err(|error| {
            Fault::new(FaultCode::Busy, format!("the camera's secret cannot be written: {error}"))
        })
    }
}

fn store(directory: &Path, files: Vec<(String, Option<Secret>)>) -> io::Result<()> {
    for (name, content) in files {
        if !draft::is_own_file(&name) {
            return Err(io::Error::other("its name is not that of a camera's secret"));
        }
        let file = directory.join(name);
        match content {
            Some(Secret(content)) => {
                disk::make_private_subdirectory(directory)?;
                disk::write_whole(&file, content.as_bytes(), disk::SECRET_MODE)?;
            }
            None => disk::remove(&file)?,
        }
    }
    Ok(())
}

/// Lists the cameras by running `lineside cameras`, because no camera driver may run in this process.
async fn list() -> Value {
    let run = async {
        let mut command = Command::from(disk::own_command("cameras")?);
        command.args(["--output", "json"]).kill_on_drop(true);
        timeout(LIST_TIMEOUT, command.output()).await?
    };
    let problem = match run.await {
        Ok(output) => match serde_json::from_slice(&output.stdout) {
            Ok(found) => return found,
            Err(_) => String::from_utf8_lossy(&output.stderr).into_owned(),
        },
        Err(error) => error.to_string(),
    };
    json!({"cameras": [], "problem": problem})
}
