//! A camera that serves snapshots over HTTP, on loopback.

use std::{
    future::ready,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use bytes::Bytes;
use http::{Response, header::CONTENT_TYPE};
use http_body_util::Full;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use image::{GrayImage, codecs::png::PngEncoder};
use parking_lot::Mutex;
use tokio::{net::TcpListener, task::JoinSet};

use super::{Part, part::empty_tray};

/// The maximum number of concurrent connections. A station needs one, and so does its standby.
const CONNECTIONS_MAX: usize = 8;

/// A running camera. It stops when it is dropped.
#[derive(Debug)]
pub struct Camera {
    address: SocketAddr,
    sensor: Arc<Mutex<Sensor>>,
    _server: JoinSet<()>,
}

impl Camera {
    /// Starts a camera on a free port. It sees an empty tray.
    ///
    /// # Errors
    /// There is no free port.
    pub async fn start() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let sensor = Arc::new(Mutex::new(Sensor { scene: empty_tray(), frames: 0 }));
        let mut server = JoinSet::new();
        server.spawn(serve(listener, Arc::clone(&sensor)));
        Ok(Self { address, sensor, _server: server })
    }

    /// The URL of its snapshot.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}/snapshot.png", self.address)
    }

    /// Puts a part in front of the camera: every later snapshot shows that part.
    pub fn show(&self, part: &Part) {
        self.sensor.lock().scene.clone_from(&part.image);
    }
}

#[derive(Debug)]
struct Sensor {
    scene: GrayImage,
    frames: u32,
}

impl Sensor {
    fn snapshot(&mut self) -> Result<Response<Full<Bytes>>, Box<dyn std::error::Error + Send + Sync>> {
        // A station treats identical images as a frozen camera. The frame number stands in for a real sensor's noise.
        self.frames = self.frames.wrapping_add(1);
        for (bit, gray) in (0..u32::BITS).zip(self.scene.iter_mut()) {
            *gray = (*gray & !1) | u8::from((self.frames >> bit) & 1 == 1);
        }
        let mut png = Vec::new();
        self.scene.write_with_encoder(PngEncoder::new(&mut png))?;
        Ok(Response::builder().header(CONTENT_TYPE, "image/png").body(png.into())?)
    }
}

async fn serve(listener: TcpListener, sensor: Arc<Mutex<Sensor>>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        if connections.len() == CONNECTIONS_MAX || stream.set_nodelay(true).is_err() {
            continue;
        }
        let sensor = Arc::clone(&sensor);
        let snapshot = service_fn(move |_| ready(sensor.lock().snapshot()));
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), snapshot));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Http;

    #[tokio::test]
    async fn snapshots_show_the_part_and_never_repeat() {
        let camera = Camera::start().await.unwrap();
        let mut http = Http::new(camera.address);
        let part = Part::new(3);
        camera.show(&part);
        let first = http.get("/snapshot.png").await.unwrap().body;
        assert_ne!(first, http.get("/snapshot.png").await.unwrap().body);
        let seen = image::load_from_memory(&first).unwrap().into_luma8();
        assert!(seen.iter().zip(part.image.iter()).all(|(seen, gray)| seen.abs_diff(*gray) <= 1));
    }
}
