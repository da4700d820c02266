//! A camera with an HTTP URL. Its response tells whether that is a snapshot or an MJPEG stream.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use http_auth::{
    PasswordClient, PasswordParams,
    digest::{Algorithm, Qop},
};
use lineside_http::{ClientOptions, RequestBody, SendError, ServiceClient, ServiceResponse, Url};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::{
    CameraConfig, DownCause, Splitter,
    drain::{self, Chunks},
    error::CameraError,
    frame::Frame,
    pace::Pace,
    secret::{Login, has_credentials},
    shared_feed::Shared,
};

/// Time between snapshots that nobody waits for. They keep the connection, the login and the health current.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The same for the active member of a station with a standby, which must notice a lost cable between parts.
const ACTIVE_IDLE_INTERVAL: Duration = Duration::from_millis(300);

/// Wait after a snapshot that equals the one before: about half a frame.
const REPEAT_INTERVAL: Duration = Duration::from_millis(20);

/// Reads the camera until it fails.
pub(crate) async fn read(
    mut url: Url,
    config: &CameraConfig,
    shared: &Shared,
) -> Result<Infallible, CameraError> {
    let has_credentials = has_credentials(&url, config);
    let login = Login::take(&mut url, config)?;
    let client = match &config.ca_file {
        Some(file) => ServiceClient::for_device(file),
        None => ServiceClient::new(ClientOptions::default(), url.scheme() == "https"),
    };
    let client = client.map_err(|error| CameraError::Down(DownCause::Certificate, error.to_string()))?;
    let mut session = Session { client, url, login, has_credentials, challenge: None };
    loop {
        shared.feed().watchdog.expect_image(Instant::now().into_std());
        let content = timeout(config.timeout, session.fetch()).await.map_err(|_| CameraError::Stalled)??;
        shared.feed().watchdog.record_image(Instant::now().into_std());
        match content {
            Content::Stream(mut response) => {
                let pace = Some(Pace::default());
                return drain::stream(&mut response, Splitter::multipart(), pace, config.timeout, shared)
                    .await;
            }
            Content::Snapshot(frame) => {
                if !shared.update(|feed| feed.publish_snapshot(frame)) {
                    sleep(REPEAT_INTERVAL).await;
                }
            }
        }
        next_snapshot(shared).await;
    }
}

/// Waits until a snapshot is due.
async fn next_snapshot(shared: &Shared) {
    let interval = if shared.is_paired && shared.is_active() { ACTIVE_IDLE_INTERVAL } else { IDLE_INTERVAL };
    let idle = Instant::now() + interval;
    loop {
        let due = shared.feed().next_request().map_or(idle, Instant::from_std);
        // A timer would round up to the next millisecond.
        if due <= Instant::now() {
            return;
        }
        tokio::select! {
            () = sleep_until(due) => return,
            () = shared.requested.notified() => {}
        }
    }
}

enum Content {
    Snapshot(Frame),
    Stream(ServiceResponse),
}

struct Session {
    client: ServiceClient,
    url: Url,
    login: Option<Login>,
    /// Whether there is a login, or may be one in the URL's query.
    has_credentials: bool,
    /// The camera's last challenge. No password is sent before one, since Basic would reveal it to a Digest camera's network.
    challenge: Option<PasswordClient>,
}

impl Session {
    async fn fetch(&mut self) -> Result<Content, CameraError> {
        let requested = Instant::now().into_std();
        let mut response = self.get().await?;
        // Also when a nonce has expired.
        if response.status() == StatusCode::UNAUTHORIZED && self.login.is_some() {
            self.challenge = Some(challenge(&response.take_headers())?);
            response = self.get().await?;
        }
        let failure = |remedy: &str| format!("it responds with {}; {remedy}", response.status());
        match response.status() {
            StatusCode::OK => {}
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if self.has_credentials => {
                return Err(CameraError::LoginRejected(failure("check camera_user and the password")));
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                return Err(CameraError::Down(
                    DownCause::Login,
                    failure("set camera_user and camera_password_file"),
                ));
            }
            status => {
                let cause = if status.is_redirection() { DownCause::Redirect } else { DownCause::NotAnImage };
                return Err(CameraError::Down(cause, failure("check the URL")));
            }
        }
        let headers = response.take_headers();
        let media_type = headers.get(header::CONTENT_TYPE).map(|value| value.as_bytes().to_ascii_lowercase());
        if media_type.is_some_and(|media_type| media_type.starts_with(b"multipart/")) {
            return Ok(Content::Stream(response));
        }
        let mut splitter = Splitter::images();
        loop {
            let frames = splitter.push(&response.next().await?, requested);
            if let Some(frame) =
                frames.map_err(|error| CameraError::Down(DownCause::NotAnImage, error.to_string()))?.pop()
            {
                return Ok(Content::Snapshot(frame));
            }
        }
    }

    async fn get(&mut self) -> Result<ServiceResponse, CameraError> {
        // A proxy in between must not answer with an earlier image.
        let mut headers =
            HeaderMap::from_iter([(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"))]);
        if let (Some(Login { user, password }), Some(challenge)) = (&self.login, &mut self.challenge) {
            let query = self.url.query().map(|query| format!("?{query}")).unwrap_or_default();
            let uri = &format!("{}{query}", self.url.path());
            let body = body_hash(challenge).map(str::as_bytes);
            let request = PasswordParams { username: user, password, uri, method: "GET", body };
            // The library's error would quote the request.
            let value = challenge
                .respond(&request)
                .ok()
                .and_then(|value| HeaderValue::try_from(value.into_bytes()).ok());
            let mut value = value
                .ok_or_else(|| CameraError::down("its login cannot be sent; use a user name in ASCII"))?;
            value.set_sensitive(true);
            headers.insert(header::AUTHORIZATION, value);
        }
        let send = || {
            let body = RequestBody::new(Vec::new(), Arc::default());
            self.client.send(Method::GET, self.url.clone(), headers.clone(), body)
        };
        match send().await {
            // The camera may have closed the idle connection just now.
            Err(SendError::Broken(_)) => send().await,
            response => response,
        }
        .map_err(send_error)
    }
}

impl Chunks for ServiceResponse {
    async fn next(&mut self) -> Result<Bytes, CameraError> {
        self.chunk().await.map_err(send_error)?.ok_or_else(|| {
            CameraError::Down(DownCause::NotAnImage, "its response ended before the next image".to_owned())
        })
    }
}

/// Chooses Digest where the camera offers both.
fn challenge(headers: &HeaderMap) -> Result<PasswordClient, CameraError> {
    let offers = headers.get_all(header::WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    let client = offers.fold(PasswordClient::builder(), |builder, offer| builder.challenges(offer)).build();
    client.map_err(|_| {
        CameraError::Down(
            DownCause::Login,
            "it asks for neither Basic nor Digest authentication; turn one of them on".to_owned(),
        )
    })
}

/// What `http-auth` must get as the body of a request that has none. With any body it chooses `auth-int`, and puts the
/// body itself where RFC 7616, 3.4.3 demands its hash.
fn body_hash(client: &PasswordClient) -> Option<&'static str> {
    let PasswordClient::Digest(digest) = client else { return None };
    match digest.algorithm() {
        _ if digest.qop() & Qop::Auth => None,
        Algorithm::Md5 => Some("d41d8cd98f00b204e9800998ecf8427e"),
        Algorithm::Sha256 => Some("e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"),
        Algorithm::Sha512Trunc256 => Some("c672b8d1ef56ed28ab87c3622c5114069bdd3ad7b8f9737498d0c01ecef0967a"),
        _ => None,
    }
}

fn send_error(error: SendError) -> CameraError {
    match error {
        SendError::Certificate { cause: why, .. } => CameraError::Down(
            DownCause::Certificate,
            format!("cannot connect: {why}; save its certificate, or that of its CA, as camera_ca_file"),
        ),
        SendError::Connect(why) => CameraError::down(format!("cannot connect: {why}")),
        SendError::LinkDown => CameraError::down("it no longer acknowledges packets"),
        SendError::Broken(why) => CameraError::down(format!("the connection broke: {why}")),
    }
}
