//! The two members of `simulation.py`: real state machines, and the real register writes, on the caller's clock.
//!
//! A line of the input is `[time_ms, member, command, numbers]` in JSON. Each gets a line with what the member does.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a panic is the report, and the test reads the output"
)]

#[expect(dead_code, reason = "the guard and the server are not simulated")]
#[path = "../../station/src/registers.rs"]
mod registers;

use std::time::{Duration, Instant};

use lineside_station as config;
use lineside_station::machine::{
    self, Condition, ErrorCode, Finding, Fitness, Input, Machine, Mode, Output, StationSignals, Timing,
};
use lineside_wire::Verdict;
use serde_json::{Value, json};

use registers::RegisterMap;

const MAP: RegisterMap = RegisterMap { has_recipes: true, part_id: None, has_standby: true };
const TIMING: Timing =
    Timing { camera_delay: Duration::ZERO, deadline: Duration::from_secs(1), mode: Mode::Continuous };

struct Member {
    machine: Machine,
    written: Option<StationSignals>,
}

impl Member {
    fn new(now: Instant) -> Self {
        Self { machine: Machine::new(TIMING, now).with_standby(Condition::default()), written: None }
    }

    fn run(&mut self, command: &str, numbers: &[u32], now: Instant) -> Value {
        let input = match (command, numbers) {
            ("start", []) => {
                *self = Self::new(now);
                Input::Wake
            }
            ("writes", &[is_atomic]) => {
                let signals = self.machine.signals();
                let writes = MAP.writes(self.written.replace(signals).as_ref(), &signals, is_atomic == 1);
                return writes.iter().map(|write| json!([write.offset, write.values])).collect();
            }
            ("lost", []) => {
                self.written = None;
                Input::PlcLost
            }
            ("read", words) => {
                Input::Signals(MAP.decode(&words.iter().map(|&word| word as u16).collect::<Vec<_>>()))
            }
            ("condition", &[is_able, hash, hand_over, is_confirmed]) => Input::Condition(Condition {
                fitness: if is_able == 1 { Fitness::Able } else { Fitness::Unable },
                hash,
                hand_over: hand_over == 1,
                is_confirmed: is_confirmed == 1,
                permission: None,
            }),
            ("image", &[number]) => Input::Image { number: number.into(), arrived: now },
            ("no_image", &[number]) => Input::Failure { number: number.into(), code: ErrorCode::CameraDown },
            ("prediction", &[number, is_ok]) => {
                let verdict = if is_ok == 1 { Verdict::Ok } else { Verdict::Nok };
                Input::Prediction {
                    number: number.into(),
                    finding: Finding { verdict, ..Finding::default() },
                }
            }
            ("retire", &[next]) => Input::Retire(next),
            _ => panic!("unknown command {command} {numbers:?}"),
        };
        let describe = |output: Output| match output {
            Output::Acquire { number, .. } => json!(["acquire", number]),
            Output::Infer { number, .. } => json!(["infer", number]),
            Output::Finished(finished) => json!([finished.outcome.name(), finished.number]),
        };
        self.machine.handle(input, now).into_iter().map(describe).collect()
    }
}

fn main() {
    let start = tokio::time::Instant::now().into_std();
    let mut members = [Member::new(start), Member::new(start)];
    for line in std::io::stdin().lines() {
        let (time_ms, member, command, numbers): (u64, usize, String, Vec<u32>) =
            serde_json::from_str(&line.unwrap()).unwrap();
        println!("{}", members[member].run(&command, &numbers, start + Duration::from_millis(time_ms)));
    }
}
