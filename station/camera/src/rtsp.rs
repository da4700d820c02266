//! Asks an RTSP camera what ffmpeg does not tell: why it rejects a login, and whether it redirects.

use std::time::Duration;

use lineside_http::Url;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};

use crate::{
    CameraConfig, DownCause,
    error::CameraError,
    secret::{has_credentials, set_login},
};

const PORT: u16 = 554;

/// Longest wait for the camera's challenge.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Most bytes that are read of its response.
const HEAD_BYTES_MAX: u64 = 8192;

/// Replaces ffmpeg's error if it is about the login.
pub(crate) async fn explain(error: CameraError, mut url: Url, config: &CameraConfig) -> CameraError {
    let CameraError::Down(_, why) = &error else { return error };
    let Some(status) = ["401 Unauthorized", "403 Forbidden"].into_iter().find(|status| why.contains(status))
    else {
        return error;
    };
    if !has_credentials(&url, config) {
        return CameraError::Down(
            DownCause::Login,
            format!("it responds with {status}; set camera_user and camera_password_file"),
        );
    }
    set_login(&mut url, "", None);
    let remedy = match timeout(CHALLENGE_TIMEOUT, offers_sha(&url)).await.ok().flatten() {
        Some(true) => {
            "it asks for SHA-256, which ffmpeg lacks: set the camera's RTSP digest algorithm to MD5"
        }
        Some(false) => "check camera_user and the password",
        None => "check camera_user, the password, and that the camera's RTSP digest algorithm is MD5",
    };
    CameraError::LoginRejected(format!("it responds with {status}; {remedy}"))
}

/// Whether it responds to one of ffmpeg's first two requests with a redirect, which ffmpeg cannot be kept from following.
pub(crate) async fn redirects(mut url: Url) -> bool {
    set_login(&mut url, "", None);
    let redirects = async |method| {
        let head = timeout(CHALLENGE_TIMEOUT, response_head(method, &url)).await.ok()??;
        Some(head.first()?.split(' ').nth(1)?.starts_with('3'))
    };
    redirects("OPTIONS").await == Some(true) || redirects("DESCRIBE").await == Some(true)
}

async fn offers_sha(url: &Url) -> Option<bool> {
    let is_sha = |line: &String| line.starts_with("www-authenticate:") && line.contains("algorithm=sha-");
    Some(response_head("DESCRIBE", url).await?.iter().any(is_sha))
}

/// Asks without a login, which no camera counts as a failed one. Returns the lines in lower case, without quotes.
async fn response_head(method: &str, url: &Url) -> Option<Vec<String>> {
    // Some cameras take their password in the path or the query.
    let host = url
        .host_str()
        .filter(|_| url.scheme() == "rtsp" && !has_credentials(url, &CameraConfig::default()))?;
    let mut stream = TcpStream::connect(format!("{host}:{}", url.port().unwrap_or(PORT))).await.ok()?;
    stream.write_all(format!("{method} {url} RTSP/1.0\r\nCSeq: 1\r\n\r\n").as_bytes()).await.ok()?;
    let (mut lines, mut head) = (BufReader::new(stream.take(HEAD_BYTES_MAX)).lines(), Vec::new());
    while let Some(line) = lines.next_line().await.ok()?.filter(|line| !line.is_empty()) {
        head.push(line.to_ascii_lowercase().replace('"', ""));
    }
    Some(head)
}
