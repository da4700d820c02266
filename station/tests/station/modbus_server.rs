//! The station as a server, with `tokio-modbus` as the PLC.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_modbus::{ExceptionCode, client::Context, prelude::*};

use lineside_station::{ModbusServerConfig, Recipe, StationConfig, TriggerConfig, TriggerError};
use lineside_testing::{PATIENCE, eventually};

use crate::harness::{FAIL, LIMIT, PASS, TestStation, advance};

const BASE: u16 = 100;

async fn start(listen: &str, allow: &str, timeout: Duration) -> TestStation {
    let (listen, allow) = (listen.parse().unwrap(), vec![allow.parse().unwrap()]);
    let server = ModbusServerConfig { listen, allow, base: BASE, part_id: None, timeout };
    TestStation::start(TriggerConfig::ModbusServer(server), LIMIT).await
}

async fn open(test: &TestStation) -> TcpStream {
    let status = test.until(|status| !status.plc.as_ref().unwrap().address.ends_with(":0")).await;
    TcpStream::connect(status.plc.unwrap().address).await.unwrap()
}

async fn is_closed(stream: &mut TcpStream) -> bool {
    matches!(timeout(PATIENCE, stream.read(&mut [0])).await, Ok(Ok(0) | Err(_)))
}

struct Plc(Context);

impl Plc {
    async fn connect(test: &TestStation) -> Self {
        Self(tcp::attach(open(test).await))
    }

    /// Writes the trigger, the acknowledgement and the part number.
    async fn write(&mut self, values: [u16; 3]) {
        self.0.write_multiple_registers(BASE, &values).await.unwrap().unwrap();
    }

    /// Ready, busy, result, part number, error code and score.
    async fn read(&mut self) -> Vec<u16> {
        self.0.read_holding_registers(BASE + 10, 6).await.unwrap().unwrap()
    }
}

#[tokio::test]
async fn plc_runs_the_handshake() {
    let mut test = start("127.0.0.1:0", "127.0.0.1", LIMIT).await;
    let mut plc = Plc::connect(&test).await;
    // Neither the register's initial 0 nor a write beside it makes the first 1 an edge.
    plc.0.write_single_register(BASE + 2, 6).await.unwrap().unwrap();
    plc.0.write_single_register(BASE, 1).await.unwrap().unwrap();
    assert_eq!(plc.read().await, [0; 6]);
    plc.write([0, 0, 0]).await;
    assert_eq!(plc.read().await, [1, 0, 0, 0, 0, 0]);

    plc.write([1, 0, 7]).await;
    assert_eq!(test.predict(PASS).await.part.as_deref(), Some("7"));
    assert_eq!(plc.read().await, [0, 0, 1, 7, 0, 875]);
    plc.write([0, 0, 7]).await;
    let read = plc.0.read_write_multiple_registers(BASE + 10, 4, BASE, &[1, 0, 8]).await;
    assert_eq!(read.unwrap().unwrap(), [0, 1, 0, 0]);
    test.predict(FAIL).await;
    assert_eq!(plc.read().await, [0, 0, 2, 8, 0, 0]);
    plc.write([0, 1, 8]).await;
    plc.write([0, 0, 8]).await;
    assert_eq!(plc.read().await, [1, 0, 0, 0, 0, 0]);

    eventually("a heartbeat", async || {
        plc.0.read_holding_registers(BASE + 16, 1).await.unwrap().unwrap()[0] > 0
    })
    .await;
    assert_eq!(test.handle.trigger(None, None, None).await.unwrap_err(), TriggerError::PlcOnly);
    assert_eq!(test.handle.status().problems, [""; 0]);
}

#[tokio::test]
async fn second_product_comes_without_a_restart_or_a_change_of_the_plc() {
    let mut test = start("127.0.0.1:0", "127.0.0.1", LIMIT).await;
    let (mut plc, before) = (Plc::connect(&test).await, test.handle.config());
    let recipes = [(0, Recipe::of("seals")), (2, Recipe::of("lids"))].into();
    let next = StationConfig { model: String::new(), recipes, ..StationConfig::clone(&before) };
    assert!(before.can_switch_to(&next));
    let parts: [(&[u16], &str, u16); 3] =
        [(&[1, 0, 7], "seals", 0), (&[1, 0, 8], "seals", 0), (&[1, 0, 9, 2], "lids", 2)];
    for (words, model, recipe) in parts {
        plc.write([0, 0, 0]).await;
        plc.0.write_multiple_registers(BASE, words).await.unwrap().unwrap();
        // While the first part runs.
        test.station.switch_to(next.clone());
        assert_eq!(test.predict(PASS).await.model, model);
        let shown = plc.0.read_holding_registers(BASE + 9, 5).await.unwrap().unwrap();
        assert_eq!(shown, [recipe, 0, 0, 1, words[2]]);
    }
    assert_eq!(test.handle.status().counts.ok, 3);
}

#[tokio::test]
async fn trigger_that_rose_while_the_plc_was_away_is_no_edge() {
    let test = start("127.0.0.1:0", "127.0.0.1", LIMIT).await;
    let mut before = Plc::connect(&test).await;
    before.write([0, 0, 0]).await;
    advance(LIMIT).await;
    let mut after = Plc::connect(&test).await;
    after.write([1, 0, 7]).await;
    assert_eq!(test.handle.status().counts.triggers, 0);
}

#[tokio::test]
async fn plc_may_open_a_connection_for_each_request() {
    let test = start("127.0.0.1:0", "127.0.0.1", LIMIT).await;
    Plc::connect(&test).await.write([0, 0, 0]).await;
    Plc::connect(&test).await.write([1, 0, 7]).await;
    assert_eq!(test.handle.status().counts.triggers, 1);
}

#[tokio::test]
async fn requests_outside_the_map_change_nothing() {
    let test = start("127.0.0.1:0", "127.0.0.1", LIMIT).await;
    let Plc(mut plc) = Plc::connect(&test).await;
    let illegal = ExceptionCode::IllegalDataAddress;
    assert_eq!(plc.write_single_register(BASE + 12, 1).await.unwrap(), Err(illegal));
    assert_eq!(plc.write_multiple_registers(BASE, &[1; 4]).await.unwrap(), Err(illegal));
    assert_eq!(plc.read_write_multiple_registers(BASE, 23, BASE, &[1]).await.unwrap(), Err(illegal));
    assert_eq!(plc.read_holding_registers(BASE - 1, 2).await.unwrap(), Err(illegal));
    assert_eq!(plc.write_multiple_coils(0, &[true]).await.unwrap(), Err(ExceptionCode::IllegalFunction));
    assert_eq!(plc.read_holding_registers(BASE, 22).await.unwrap().unwrap()[..16], [0; 16]);
}

#[tokio::test]
async fn rejected_write_is_a_problem_until_writes_succeed() {
    let test = start("127.0.0.1:0", "127.0.0.1", LIMIT).await;
    let mut plc = Plc::connect(&test).await;
    let is_shown = || {
        let words = "it writes 100 to 103, and may write 100 to 102 and read 100 to 121";
        test.handle.status().problems.iter().any(|problem| problem.contains(words))
    };
    assert!(plc.0.write_multiple_registers(BASE, &[0; 4]).await.unwrap().is_err());
    plc.read().await;
    advance(LIMIT / 2).await;
    assert!(is_shown());
    plc.write([0; 3]).await;
    assert!(!is_shown());
}

#[tokio::test]
async fn host_that_is_not_listed_is_rejected_and_named() {
    let test = start("127.0.0.1:0", "127.0.0.2", LIMIT).await;
    assert!(is_closed(&mut open(&test).await).await);
    let status = test.until(|status| status.plc.as_ref().unwrap().rejected == 1).await;
    assert!(status.problems[0].contains("127.0.0.1 tried"), "{:?}", status.problems);
}

#[tokio::test]
async fn ninth_connection_closes_the_one_that_was_silent_longest() {
    let test = start("127.0.0.1:0", "127.0.0.1", LIMIT).await;
    let mut plc = Plc::connect(&test).await;
    let mut silent = open(&test).await;
    let mut others = Vec::new();
    for _ in 0..7 {
        let mut other = Plc::connect(&test).await;
        other.read().await;
        plc.read().await;
        others.push(other);
    }
    assert!(is_closed(&mut silent).await);
}

#[tokio::test]
async fn half_a_request_or_another_protocol_closes_the_connection() {
    let test = start("127.0.0.1:0", "127.0.0.1", Duration::from_millis(50)).await;
    for bytes in [&b"\0\x01\0\0\0\x06\x01\x03"[..], b"GET / HTTP/1.1\r\n\r\n"] {
        let mut stream = open(&test).await;
        stream.write_all(bytes).await.unwrap();
        assert!(is_closed(&mut stream).await);
    }
}

#[tokio::test]
async fn port_in_use_is_a_problem_until_it_is_free() {
    // No other test uses this address, so none takes the port while it is free.
    let taken = TcpListener::bind("127.0.0.77:0").await.unwrap();
    let address = taken.local_addr().unwrap();
    let test = start(&address.to_string(), "127.0.0.1", LIMIT).await;
    test.until(|status| status.problems.iter().any(|problem| problem.contains("cannot listen"))).await;
    drop(taken);
    test.until(|status| status.plc.as_ref().unwrap().error.is_none()).await;
    test.station.stop().await;
    TcpListener::bind(address).await.unwrap();
}
