//! A QUIC endpoint whose packets travel in a tunnel, each after its length as two big-endian bytes.

use std::{
    io::{self, IoSliceMut},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, Endpoint, EndpointConfig, ServerConfig, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, split},
    sync::mpsc,
    time::sleep,
};

use crate::{CloseCode, Tunnel, mesh::Inner, runtime::Runtime};

/// Maximum packets that wait for the tunnel. That is more than the send window, so none is dropped in practice.
const OUTGOING_MAX: usize = 512;

/// Maximum packets that wait for the endpoint, and packets per write.
const BATCH_MAX: usize = 32;

/// quinn's limit for a received packet.
const PACKET_BYTES_MAX: usize = 1472;

/// Opens an endpoint that has one peer, the other end of `tunnel`, which appears at the address `remote`.
///
/// The tunnel and the endpoint's connection end together.
pub(super) fn open(
    inner: &Inner,
    tunnel: Tunnel,
    remote: SocketAddr,
    server: Option<ServerConfig>,
) -> io::Result<Endpoint> {
    let (outgoing, to_write) = mpsc::channel(OUTGOING_MAX);
    let (received, incoming) = mpsc::channel(BATCH_MAX);
    let socket = Arc::new(CircuitSocket { outgoing, incoming: Mutex::new(incoming), remote });
    let endpoint =
        Endpoint::new_with_abstract_socket(EndpointConfig::default(), server, socket, Arc::new(Runtime))?;
    let (driven, handshake_timeout) = (endpoint.clone(), inner.context.config.timing.progress);
    inner.tasks.spawn(async move {
        let (reader, writer) = split(tunnel.behind_calls());
        let unused = async {
            // An endpoint is also idle before its connection begins.
            sleep(handshake_timeout).await;
            driven.wait_idle().await;
        };
        tokio::select! {
            _ = read_packets(reader, received) => {}
            _ = write_packets(writer, to_write) => {}
            () = unused => {}
        }
        driven.close(CloseCode::Deserted.into(), b"the circuit ended");
    });
    Ok(endpoint)
}

pub(crate) async fn read_packets(
    reader: impl AsyncRead + Unpin,
    packets: mpsc::Sender<Vec<u8>>,
) -> io::Result<()> {
    let mut reader = BufReader::new(reader);
    loop {
        let length = usize::from(reader.read_u16().await?);
        if PACKET_BYTES_MAX < length {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut packet = vec![0; length];
        reader.read_exact(&mut packet).await?;
        packets.send(packet).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
    }
}

async fn write_packets(
    mut writer: impl AsyncWrite + Unpin,
    mut packets: mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    let mut batch = Vec::new();
    while packets.recv_many(&mut batch, BATCH_MAX).await > 0 {
        writer.write_all(&batch.concat()).await?;
        batch.clear();
    }
    Ok(())
}

#[derive(Debug)]
struct CircuitSocket {
    /// Packets with their lengths.
    outgoing: mpsc::Sender<Vec<u8>>,
    incoming: Mutex<mpsc::Receiver<Vec<u8>>>,
    remote: SocketAddr,
}

impl AsyncUdpSocket for CircuitSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let length = transmit.contents.len() as u16;
        // As in any router, a full queue drops the packet.
        drop(self.outgoing.try_send([&length.to_be_bytes(), transmit.contents].concat()));
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut incoming = self.incoming.lock();
        // After the tunnel's end, the endpoint is closed and waits only for its timers.
        let Some(packet) = ready!(incoming.poll_recv(context)) else { return Poll::Pending };
        let len = packet.len();
        buffers[0][..len].copy_from_slice(&packet);
        meta[0] = RecvMeta::default();
        (meta[0].addr, meta[0].len, meta[0].stride) = (self.remote, len, len);
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        // quinn reads only its family.
        Ok(self.remote)
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[tokio::test]
    async fn packets_are_read_up_to_the_first_that_is_too_long_or_cut_off() {
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let packets: Vec<_> = (0..8).map(|n| vec![n; rng.random_range(0..1600)]).collect();
            let framed =
                packets.iter().map(|packet| [&(packet.len() as u16).to_be_bytes(), &packet[..]].concat());
            let bytes = framed.collect::<Vec<_>>().concat();
            let cut = rng.random_range(0..=bytes.len());

            let (sender, mut receiver) = mpsc::channel(8);
            read_packets(&bytes[..cut], sender).await.unwrap_err();
            let mut end = 0;
            let expected = packets.into_iter().take_while(|packet| {
                end += 2 + packet.len();
                packet.len() <= 1472 && end <= cut
            });
            assert!(expected.eq(std::iter::from_fn(|| receiver.try_recv().ok())), "seed {seed}");
        }
    }
}
