//! What a client station does about other data and a second writer, with each protocol.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use lineside_station::{PlcClientConfig, Protocol, RegisterTable, S7Connection, Status, TriggerConfig};

use crate::harness::{LIMIT, PASS, TestStation};

const READY: usize = 10;
const RESULT: usize = 12;
const HEARTBEAT: usize = 16;

/// A PLC with one table of words.
struct Plc {
    memory: Arc<Mutex<Memory>>,
    _server: JoinSet<()>,
}

#[derive(Default)]
struct Memory {
    words: [u16; 22],
    /// Another station's heartbeat. It beats before each read, so that no pause of the test ends it.
    other_heartbeat: Option<u16>,
    reads: usize,
    ever_had_ok: bool,
}

fn protocols() -> [Protocol; 4] {
    [
        Protocol::Modbus { unit: 1, read_from: RegisterTable::Holding },
        Protocol::Modbus { unit: 1, read_from: RegisterTable::Input },
        Protocol::EtherNetIp { tag: "Line".to_owned(), slot: 0 },
        Protocol::S7 { db: 7, rack: 0, slot: 1, connection: S7Connection::Auto },
    ]
}

async fn start(protocol: Protocol, words: [u16; 22]) -> (TestStation, Plc) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = PlcClientConfig {
        address: listener.local_addr().unwrap().to_string(),
        protocol: protocol.clone(),
        base: 0,
        part_id: None,
        poll: Duration::from_millis(10),
        timeout: LIMIT,
        read_back: true,
        standby_base: None,
        standby_address: None,
    };
    let memory = Arc::new(Mutex::new(Memory { words, ..Memory::default() }));
    let (served, mut server) = (Arc::clone(&memory), JoinSet::new());
    server.spawn(async move {
        let mut stream = listener.accept().await.unwrap().0;
        while respond(&mut stream, &protocol, &served).await.is_ok() {}
    });
    (TestStation::start(TriggerConfig::PlcClient(client), LIMIT).await, Plc { memory, _server: server })
}

fn check(status: &Status) -> &'static str {
    status.plc.as_ref().unwrap().check.unwrap_or_default()
}

impl Plc {
    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap()
    }

    /// Sets trigger, acknowledge and part number.
    fn set(&self, signals: [u16; 3]) {
        self.memory().words[..3].copy_from_slice(&signals);
    }

    /// The result, its part number and the error code.
    fn result(&self) -> [u16; 3] {
        *self.memory().words[RESULT..].first_chunk().unwrap()
    }

    async fn trigger(&self, test: &TestStation, part: u16) {
        self.set([0; 3]);
        test.until(|_| self.memory().words[READY] == 1).await;
        self.set([1, 0, part]);
    }
}

impl Memory {
    fn read(&mut self, at: usize, count: usize, encode: fn(u16) -> [u8; 2]) -> Vec<u8> {
        self.reads += 1;
        if let Some(heartbeat) = &mut self.other_heartbeat {
            *heartbeat += 1;
            self.words[HEARTBEAT] = *heartbeat;
        }
        self.words[at..at + count].iter().copied().flat_map(encode).collect()
    }

    fn write(&mut self, at: usize, bytes: &[u8], decode: fn([u8; 2]) -> u16) {
        for (word, pair) in self.words[at..].iter_mut().zip(bytes.as_chunks::<2>().0) {
            *word = decode(*pair);
        }
        self.ever_had_ok |= self.words[RESULT] == 1;
    }

    fn modbus(&mut self, request: &[u8]) -> Vec<u8> {
        let (function, at, count) = (request[7], big_endian(request, 8), big_endian(request, 10));
        let body = if at + count > self.words.len() {
            vec![function | 0x80, 2]
        } else if function == 16 {
            self.write(at, &request[13..], u16::from_be_bytes);
            request[7..12].to_vec()
        } else {
            [vec![function, 2 * count as u8], self.read(at, count, u16::to_be_bytes)].concat()
        };
        [&request[..5], &[body.len() as u8 + 1, request[6]], &body].concat()
    }

    /// For a tag of four letters.
    fn logix(&mut self, request: &[u8]) -> Vec<u8> {
        // RegisterSession.
        if request[0] == 0x65 {
            return request.to_vec();
        }
        let (service, at) = (request[50], usize::from(request[59]));
        let mut message = vec![service | 0x80, 0, 0, 0];
        if service == 0x4c {
            message.extend([0xc3, 0]);
            message.extend(self.read(at, request[60].into(), u16::to_le_bytes));
        } else {
            self.write(at, &request[64..request.len() - 4], u16::from_le_bytes);
        }
        let mut response = [&request[..38], &[message.len() as u8, 0], &message].concat();
        response[2] = response.len() as u8 - 24;
        response
    }

    fn s7(&mut self, request: &[u8]) -> Vec<u8> {
        // A connection request.
        if request[5] == 0xe0 {
            return [&request[..5], &[0xd0], &request[6..]].concat();
        }
        let job = &request[7..];
        let (parameters, data) = match job[10] {
            4 => {
                let bytes = big_endian(job, 16);
                let head = [[0xff, 4], (8 * bytes as u16).to_be_bytes()].concat();
                let words = self.read(big_endian(job, 22) / 16, bytes / 2, u16::to_be_bytes);
                (&job[10..12], [head, words].concat())
            }
            5 => {
                self.write(big_endian(job, 22) / 16, &job[28..], u16::from_be_bytes);
                (&job[10..12], vec![0xff])
            }
            _ => (&job[10..], Vec::new()),
        };
        let header = [0x32, 3, 0, 0, job[4], job[5], 0, parameters.len() as u8, 0, data.len() as u8, 0, 0];
        let mut response = [&request[..7], &header, parameters, &data].concat();
        response[3] = response.len() as u8;
        response
    }
}

fn big_endian(bytes: &[u8], at: usize) -> usize {
    u16::from_be_bytes([bytes[at], bytes[at + 1]]).into()
}

/// Responds to one request, of less than 256 bytes.
async fn respond(stream: &mut TcpStream, protocol: &Protocol, memory: &Mutex<Memory>) -> io::Result<()> {
    let mut request = vec![0; 6];
    stream.read_exact(&mut request).await?;
    let length = match protocol {
        Protocol::Modbus { .. } => 6 + request[5],
        Protocol::EtherNetIp { .. } => 24 + request[2],
        Protocol::S7 { .. } => request[3],
    };
    request.resize(length.into(), 0);
    stream.read_exact(&mut request[6..]).await?;
    let response = match protocol {
        Protocol::Modbus { .. } => memory.lock().unwrap().modbus(&request),
        Protocol::EtherNetIp { .. } => memory.lock().unwrap().logix(&request),
        Protocol::S7 { .. } => memory.lock().unwrap().s7(&request),
    };
    stream.write_all(&response).await
}

#[tokio::test]
async fn one_set_point_among_zeros_is_not_overwritten() {
    let mut words = [0; 22];
    words[13] = 80;
    for protocol in protocols() {
        let (test, plc) = start(protocol, words).await;
        test.until(|status| check(status) == "foreign_data" && plc.memory().reads > 10).await;
        assert_eq!(plc.memory().words, words);
        plc.memory().words = [0; 22];
        plc.trigger(&test, 7).await;
    }
}

#[tokio::test]
async fn no_ok_is_written_until_a_second_writer_ends() {
    for protocol in protocols() {
        let (mut test, plc) = start(protocol, [0; 22]).await;
        plc.trigger(&test, 7).await;
        let inference = test.inference().await;
        plc.memory().other_heartbeat = Some(7000);
        // If the station is paused meanwhile, it leaves the registers to the other one.
        test.until(|status| matches!(check(status), "second_writer" | "taken")).await;
        inference.respond(PASS);
        let status = test.until(|status| plc.result() == [3, 7, 20] || check(status) == "taken").await;
        assert!(status.problems.iter().any(|problem| problem.contains("`trigger.base`")), "{status:?}");

        plc.memory().other_heartbeat = None;
        plc.set([0, 1, 7]);
        test.until(|status| check(status) == "ok" && plc.result() == [0; 3]).await;
        assert!(!plc.memory().ever_had_ok);
        plc.trigger(&test, 8).await;
        test.inference().await.respond(PASS);
        test.until(|_| plc.result() == [1, 8, 0]).await;
    }
}
