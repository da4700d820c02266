use std::net::Ipv4Addr;

use lineside_gateway_core::gateway::shared::Shared;
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
};

use super::*;

/// The size of each read.
const READ_BYTES: usize = 16 << 10;

#[tokio::test]
async fn a_client_that_never_stops_sending_leaves_others_their_turn() {
    const SENT: usize = 8 * YIELD_BYTES;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
    let mut client = TcpStream::connect(listener.local_addr().expect("an address")).await.expect("a client");
    let (stream, peer) = listener.accept().await.expect("its connection");
    let config = GatewayConfig::default();
    let timeouts = Timeouts::from(&config);
    let permit = Shared::new(config).capacity.connect(peer.ip()).expect("a place");
    let mut stream = WatchedStream::new(Socket::Plain(stream), Protocol::Http1, timeouts, permit);
    stream.guard().begin();

    let mut all = 0;
    let mut longest = 0;
    let reading = std::future::poll_fn(|cx| {
        let mut since_yield = 0;
        while all < SENT {
            let mut discard = [0; READ_BYTES];
            let mut buffer = ReadBuf::new(&mut discard);
            let Poll::Ready(read) = Pin::new(&mut stream).poll_read(cx, &mut buffer) else {
                return Poll::Pending;
            };
            read.expect("the client is there");
            since_yield += buffer.filled().len();
            all += buffer.filled().len();
            longest = longest.max(since_yield);
        }
        Poll::Ready(())
    });
    let sending = async {
        client.write_all(&vec![0; SENT]).await.expect("the gateway is there");
    };
    // Disable tokio's cooperative budget, which counts reads rather than bytes.
    tokio::task::unconstrained(async { tokio::join!(sending, reading) }).await;
    assert_eq!(all, SENT);
    assert!(longest < YIELD_BYTES + READ_BYTES, "{longest} bytes in one go");
}

#[test]
fn an_idle_connection_is_closed_shortly_after_the_timeout_and_off_round_numbers() {
    let close = |seconds| with_grace(Duration::from_secs(seconds)).as_millis();
    assert_eq!([1, 30, 60, 90, 120, 3_600].map(close), [1_125, 33_750, 67_500, 97_500, 127_500, 3_607_500]);
}
