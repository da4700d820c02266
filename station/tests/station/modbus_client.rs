//! The station as a client. The test plays the PLC request by request, so that it decides what happens between them.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use lineside_station::{ErrorCode, Outcome, PlcClientConfig, Protocol, RegisterTable, TriggerConfig};
use lineside_testing::PATIENCE;

use crate::harness::{LIMIT, PASS, TestStation, advance, with_stopped_clock};

const UNIT: u8 = 17;
const BASE: u8 = 100;

struct Plc {
    listener: TcpListener,
    stream: TcpStream,
    /// Trigger, acknowledge, part number.
    own: [u16; 3],
    /// Ready, busy, result, part number and error code of each write.
    writes: Vec<[u16; 5]>,
}

async fn start(deadline: Duration, timeout: Duration) -> (TestStation, Plc) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let client = PlcClientConfig {
        address,
        protocol: Protocol::Modbus { unit: UNIT, read_from: RegisterTable::Holding },
        base: BASE.into(),
        part_id: None,
        poll: Duration::from_millis(2),
        timeout,
    };
    let test = TestStation::start(TriggerConfig::PlcClient(client), deadline).await;
    let stream = listener.accept().await.unwrap().0;
    (test, Plc { listener, stream, own: [0; 3], writes: Vec::new() })
}

/// Has the model pass the part, and waits until the station has the verdict.
async fn pass(test: &mut TestStation) {
    test.inference().await.respond(PASS);
    test.until(|status| status.counts.ok == 1).await;
}

impl Plc {
    /// Takes the next request, and returns the response to it.
    async fn receive(&mut self) -> Vec<u8> {
        let mut header = [0; 7];
        self.stream.read_exact(&mut header).await.unwrap();
        assert_eq!(header[6], UNIT);
        let mut body = vec![0; usize::from(header[5]) - 1];
        self.stream.read_exact(&mut body).await.unwrap();
        let response = if body == [3, 0, BASE, 0, 3] {
            [&[3, 6], self.own.map(u16::to_be_bytes).as_flattened()].concat()
        } else {
            assert_eq!(body[..6], [16, 0, BASE + 10, 0, 12, 24]);
            self.writes
                .push(std::array::from_fn(|at| u16::from_be_bytes([body[6 + 2 * at], body[7 + 2 * at]])));
            body[..5].to_vec()
        };
        header[5] = response.len() as u8 + 1;
        [&header[..], &response].concat()
    }

    /// Responds until the station writes `expected`.
    async fn until(&mut self, expected: [u16; 5]) {
        let before = self.writes.len();
        let serve = async {
            while self.writes[before..].last() != Some(&expected) {
                let response = self.receive().await;
                self.stream.write_all(&response).await.unwrap();
            }
        };
        let served = timeout(PATIENCE, serve).await;
        assert!(served.is_ok(), "expected {expected:?}, last: {:?}", self.writes.last());
    }

    async fn trigger(&mut self, part: u16) {
        self.until([1, 0, 0, 0, 0]).await;
        self.own = [1, 0, part];
        self.until([0, 1, 0, 0, 0]).await;
    }

    async fn reconnect(&mut self) {
        drop(self.stream.shutdown().await);
        self.stream = timeout(PATIENCE, self.listener.accept()).await.unwrap().unwrap().0;
    }

    fn ever_saw_ok(&self) -> bool {
        self.writes.iter().any(|write| write[2] == 1)
    }
}

#[tokio::test]
async fn station_runs_the_handshake_and_leaves_no_ok_behind() {
    let (mut test, mut plc) = start(LIMIT, LIMIT).await;
    plc.trigger(7).await;
    test.inference().await.respond(PASS);
    plc.until([0, 0, 1, 7, 0]).await;
    assert_eq!(test.observed().await.result, Outcome::Ok);
    plc.own = [0, 1, 7];
    plc.until([0; 5]).await;
    plc.own = [0, 0, 7];
    plc.trigger(8).await;
    test.inference().await.respond(PASS);
    plc.until([0, 0, 1, 8, 0]).await;
    assert_eq!(test.observed().await.part.as_deref(), Some("8"));
    assert_eq!(test.handle.status().problems, [""; 0]);
    tokio::join!(with_stopped_clock(plc.until([0, 0, 3, 8, 14])), test.station.stop());
}

#[tokio::test]
async fn verdict_is_not_delivered_after_a_reconnection() {
    let (mut test, mut plc) = start(LIMIT, LIMIT).await;
    plc.trigger(7).await;
    plc.receive().await;
    pass(&mut test).await;
    plc.reconnect().await;
    plc.until([0, 0, 3, 7, 13]).await;
    assert!(!plc.ever_saw_ok());
    assert_eq!(test.observed().await.result, Outcome::Error(ErrorCode::PlcLost));
}

#[tokio::test]
async fn verdict_is_not_sent_after_its_deadline() {
    // The request that the PLC holds back must not time out with it.
    let deadline = LIMIT / 2;
    let (mut test, mut plc) = start(deadline, LIMIT).await;
    plc.trigger(7).await;
    let response = plc.receive().await;
    pass(&mut test).await;
    advance(deadline).await;
    plc.stream.write_all(&response).await.unwrap();
    plc.until([0, 0, 3, 7, 8]).await;
    assert!(!plc.ever_saw_ok());
    let observed = test.observed().await;
    assert_eq!((observed.result, observed.prediction), (Outcome::Error(ErrorCode::Deadline), None));
}

#[tokio::test]
async fn verdict_that_the_plc_did_not_wait_for_is_observed_as_an_error() {
    let (mut test, mut plc) = start(LIMIT, LIMIT).await;
    plc.trigger(7).await;
    plc.own = [0, 1, 7];
    // Up to a read, which is held back.
    let response = loop {
        let response = plc.receive().await;
        if response[7] == 3 {
            break response;
        }
        plc.stream.write_all(&response).await.unwrap();
    };
    pass(&mut test).await;
    plc.stream.write_all(&response).await.unwrap();
    plc.until([0; 5]).await;
    assert!(!plc.ever_saw_ok());
    assert_eq!(test.observed().await.result, Outcome::Error(ErrorCode::Deadline));
}

#[tokio::test]
async fn trigger_that_is_high_after_a_reconnection_is_no_edge() {
    let (test, mut plc) = start(LIMIT, LIMIT).await;
    plc.until([1, 0, 0, 0, 0]).await;
    plc.reconnect().await;
    plc.own = [1, 0, 7];
    plc.until([0; 5]).await;
    assert_eq!(test.handle.status().counts.triggers, 0);
}

#[tokio::test]
async fn timeout_closes_the_connection() {
    let (test, mut plc) = start(LIMIT, Duration::from_millis(50)).await;
    timeout(PATIENCE, plc.stream.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    test.until(|status| status.problems.iter().any(|problem| problem.contains("within 50ms"))).await;
}

#[tokio::test]
async fn wrong_responses_are_problems() {
    let (test, mut plc) = start(LIMIT, LIMIT).await;
    for (body, expected) in [
        (&[0x83, 2][..], "check `trigger.base`"),
        (&[3, 2, 0, 1], "does not match"),
        (&[1, 200, 0], "was lost"),
    ] {
        let response = plc.receive().await;
        let length = body.len() as u8 + 1;
        plc.stream.write_all(&[&response[..5], &[length, UNIT], body].concat()).await.unwrap();
        test.until(|status| status.problems.iter().any(|problem| problem.contains(expected))).await;
        plc.reconnect().await;
    }
}
