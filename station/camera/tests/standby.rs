//! Both members of a station with a standby at one network camera.

#![cfg(test)]

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use lineside_station_camera::{Camera, CameraConfig, CameraError};
use lineside_testing::{PATIENCE, eventually};
use tokio::time::Instant;

/// It has an MJPEG stream at `/stream`, and a snapshot at any other path.
#[derive(Default)]
struct TestCamera {
    is_silent: AtomicBool,
    images: AtomicU32,
}

impl TestCamera {
    fn start(path: &str) -> (Arc<Self>, CameraConfig) {
        let (camera, listener) = (Arc::new(Self::default()), TcpListener::bind("127.0.0.1:0").unwrap());
        let url = Some(format!("http://{}{path}", listener.local_addr().unwrap()));
        let served = Arc::clone(&camera);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (camera, stream) = (Arc::clone(&served), stream.unwrap());
                thread::spawn(move || camera.respond(&stream));
            }
        });
        (camera, CameraConfig { url, timeout: PATIENCE * 2, ..CameraConfig::default() })
    }

    fn respond(&self, mut stream: &TcpStream) -> io::Result<()> {
        let lines = BufReader::new(stream).lines().map_while(Result::ok);
        let request: String = lines.take_while(|line| !line.is_empty()).collect();
        if !request.starts_with("GET /stream") {
            let image = self.image();
            write!(
                stream,
                "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
                image.len()
            )?;
            return stream.write_all(&image);
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Type: multipart/x-mixed-replace\r\n\r\n")?;
        loop {
            stream.write_all(&self.image())?;
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// A JPEG with nothing but a comment, which is its number.
    fn image(&self) -> Vec<u8> {
        while self.is_silent.load(Relaxed) {
            thread::sleep(Duration::from_millis(5));
        }
        let number = self.images.fetch_add(1, Relaxed).to_be_bytes();
        [&b"\xff\xd8\xff\xfe\x00\x06"[..], &number[..], &b"\xff\xd9"[..]].concat()
    }
}

async fn standby_delivers_and_notices_silence(path: &str) {
    let (camera, config) = TestCamera::start(path);
    let alone = Camera::start("press", config.clone());
    let pair = [(); 2].map(|()| Camera::start_paired("press", config.clone()));
    let all_have = |error: Option<CameraError>| pair.iter().all(|member| member.health().error == error);
    let delivering = || pair.each_ref().map(Camera::is_delivering);

    pair[0].set_active(true);
    eventually("only the active one delivers", async || all_have(None) && delivering() == [true, false])
        .await;
    pair[0].set_active(false);
    pair[1].set_active(true);
    eventually("the other delivers", async || delivering() == [false, true]).await;
    eventually("an image", async || pair[1].frame_after(Instant::now().into_std()).await.is_ok()).await;

    eventually("the third delivers", async || alone.is_delivering()).await;
    camera.is_silent.store(true, Relaxed);
    eventually("both notice it before camera_timeout", async || all_have(Some(CameraError::Stalled))).await;
    assert_eq!(delivering(), [false; 2]);
    // A stream also stalls by a pause of this machine.
    assert!(path == "/stream" || alone.is_delivering(), "without a standby, only camera_timeout counts");

    camera.is_silent.store(false, Relaxed);
    eventually("both recover", async || all_have(None) && delivering() == [false, true]).await;
    assert_eq!(pair.each_ref().map(|member| member.health().restarts), [0; 2]);
}

#[tokio::test]
async fn standby_of_a_snapshot_camera_delivers_and_notices_silence() {
    standby_delivers_and_notices_silence("/snapshot").await;
}

#[tokio::test]
async fn standby_of_a_stream_delivers_and_notices_silence() {
    standby_delivers_and_notices_silence("/stream").await;
}
