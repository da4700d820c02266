//! The station as a client. The test plays the PLC request by request, so that it decides what happens between them.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use lineside_station::{
    ErrorCode, Outcome, PlcClientConfig, Protocol, RegisterTable, S7Connection, TriggerConfig,
};
use lineside_testing::PATIENCE;

use crate::harness::{LIMIT, PASS, TestStation, advance, with_stopped_clock};

const UNIT: u8 = 17;
const BASE: u8 = 100;

struct Plc {
    listener: TcpListener,
    stream: TcpStream,
    /// Trigger, acknowledge, part number.
    own: [u16; 3],
    /// What a read of the station's registers returns.
    shown: [u16; 12],
    habit: Habit,
    /// Ready, busy, result, part number and error code of each write.
    writes: Vec<[u16; 5]>,
}

/// What the PLC does with the station's registers.
#[derive(Clone, Copy, PartialEq)]
enum Habit {
    Plain,
    RejectsReads,
    /// Both functions read the same memory, which writes do not change. It has WAGO's constants.
    Wago,
}

async fn start(deadline: Duration, timeout: Duration) -> (TestStation, Plc) {
    start_with(modbus(RegisterTable::Holding), deadline, timeout).await
}

fn modbus(read_from: RegisterTable) -> Protocol {
    Protocol::Modbus { unit: UNIT, read_from }
}

async fn start_with(protocol: Protocol, deadline: Duration, timeout: Duration) -> (TestStation, Plc) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let client = PlcClientConfig {
        address,
        protocol,
        base: BASE.into(),
        part_id: None,
        poll: Duration::from_millis(2),
        timeout,
        read_back: true,
        standby_base: None,
        standby_address: None,
    };
    let test = TestStation::start(TriggerConfig::PlcClient(client), deadline).await;
    let stream = listener.accept().await.unwrap().0;
    (test, Plc { listener, stream, own: [0; 3], shown: [0; 12], habit: Habit::Plain, writes: Vec::new() })
}

fn check(test: &TestStation) -> Option<&'static str> {
    test.handle.status().plc.unwrap().check
}

/// Has the model pass the part, and waits until the station has the verdict.
async fn pass(test: &mut TestStation) {
    test.inference().await.respond(PASS);
    test.until(|status| status.last.is_some()).await;
}

/// The counts of OK and of errors, and the last result.
fn counted(test: &TestStation) -> (u64, u64, Outcome) {
    let status = test.handle.status();
    (status.counts.ok, status.counts.errors, status.last.unwrap().result)
}

impl Plc {
    /// Takes the next request, and returns the response to it.
    async fn receive(&mut self) -> Vec<u8> {
        let mut header = [0; 7];
        self.stream.read_exact(&mut header).await.unwrap();
        assert_eq!(header[6], UNIT);
        let mut body = vec![0; usize::from(header[5]) - 1];
        self.stream.read_exact(&mut body).await.unwrap();
        let response = if let [function @ (3 | 4), 0, first, 0, count] = body[..] {
            self.read(function, (first - BASE).into(), count.into())
        } else if body == [3, 0x20, 2, 0, 3] {
            if self.habit == Habit::Wago {
                vec![3, 6, 0x12, 0x34, 0xaa, 0xaa, 0x55, 0x55]
            } else {
                vec![0x83, 2]
            }
        } else {
            assert_eq!(body[..6], [16, 0, BASE + 10, 0, 12, 24]);
            let words: [u16; 12] =
                std::array::from_fn(|at| u16::from_be_bytes([body[6 + 2 * at], body[7 + 2 * at]]));
            self.writes.push(*words.first_chunk().unwrap());
            if self.habit != Habit::Wago {
                self.shown = words;
            }
            body[..5].to_vec()
        };
        header[5] = response.len() as u8 + 1;
        [&header[..], &response].concat()
    }

    fn read(&mut self, function: u8, first: usize, count: usize) -> Vec<u8> {
        if self.habit == Habit::RejectsReads && first + count > 10 {
            return vec![function | 0x80, 2];
        }
        let shown = if function == 3 || self.habit == Habit::Wago { self.shown } else { [0; 12] };
        let words = [&self.own[..], &[0; 7], &shown].concat();
        let bytes = words[first..first + count].iter().flat_map(|word| word.to_be_bytes());
        [function, 2 * count as u8].into_iter().chain(bytes).collect()
    }

    async fn respond(&mut self) {
        let response = self.receive().await;
        self.stream.write_all(&response).await.unwrap();
    }

    async fn respond_until(&mut self, holds: impl Fn(&Self) -> bool) {
        let serve = async {
            while !holds(self) {
                self.respond().await;
            }
        };
        timeout(PATIENCE, serve).await.unwrap();
    }

    /// Responds until the station writes `expected`.
    async fn until(&mut self, expected: [u16; 5]) {
        let before = self.writes.len();
        let serve = async {
            while self.writes[before..].last() != Some(&expected) {
                self.respond().await;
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
    assert_eq!(counted(&test), (1, 0, Outcome::Ok));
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
    assert_eq!(counted(&test), (0, 1, Outcome::Error(ErrorCode::PlcLost)));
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
    assert_eq!(counted(&test), (0, 1, Outcome::Error(ErrorCode::Deadline)));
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
    // A reset, which also discards what the station has not yet got through.
    let end = timeout(PATIENCE, plc.stream.read_to_end(&mut Vec::new())).await.unwrap();
    assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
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

#[tokio::test]
async fn other_data_is_not_overwritten() {
    for read_from in [RegisterTable::Holding, RegisterTable::Input] {
        let (test, mut plc) = start_with(modbus(read_from), LIMIT, LIMIT).await;
        plc.shown = [1570; 12];
        plc.respond_until(|_| check(&test) == Some("foreign_data")).await;
        assert!(plc.writes.is_empty() && test.handle.status().problems[0].contains("are [1570, 1570,"));
        plc.shown = [0; 12];
        plc.trigger(7).await;
    }
}

#[tokio::test]
async fn plc_that_does_not_return_the_stations_registers_gets_verdicts_and_a_warning() {
    for read_from in [RegisterTable::Holding, RegisterTable::Input] {
        for habit in [Habit::RejectsReads, Habit::Wago] {
            let (mut test, mut plc) = start_with(modbus(read_from), LIMIT, LIMIT).await;
            (plc.habit, plc.shown) = (habit, [1570; 12]);
            plc.trigger(7).await;
            test.inference().await.respond(PASS);
            plc.until([0, 0, 1, 7, 0]).await;
            let status = test.handle.status();
            assert!(status.warnings.iter().any(|warning| warning.contains("cannot check")), "{status:?}");
        }
    }
}

#[tokio::test]
async fn plc_that_closes_the_connection_at_the_read_back_is_used_without_it() {
    let (_test, mut plc) = start(LIMIT, LIMIT).await;
    for _ in 0..3 {
        plc.respond().await;
        plc.receive().await;
        plc.reconnect().await;
    }
    plc.habit = Habit::RejectsReads;
    plc.trigger(7).await;
}

#[tokio::test]
async fn s7_asks_for_a_programming_console_only_after_a_rejection_or_by_its_setting() {
    for (connection, kinds) in
        [(S7Connection::Auto, [2, 1]), (S7Connection::Op, [2, 2]), (S7Connection::Pg, [1, 1])]
    {
        let (_test, mut plc) =
            start_with(Protocol::S7 { db: 7, rack: 0, slot: 2, connection }, LIMIT, LIMIT).await;
        for kind in kinds {
            let mut request = [0; 22];
            plc.stream.read_exact(&mut request).await.unwrap();
            assert_eq!(request[18..], [0xc2, 2, kind, 2]);
            plc.reconnect().await;
        }
    }
}
