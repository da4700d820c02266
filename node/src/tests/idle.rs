//! Tests that idle threads use no CPU.

use std::{fs, time::Duration};

use lineside_testing::eventually;
use tokio::time::sleep;

use super::{
    test_node::{Request, TestNode, config},
    workshop::Workshop,
};

/// Pauses of 2 ms in which no thread may use CPU: enough for a spinning one to get a time slice. A freeze would use up
/// a single long pause.
const PAUSES: usize = 100;

/// Returns the number of threads whose name starts with `name`, and their CPU time in ticks. Linux truncates names to
/// fifteen bytes.
fn cpu_usage(name: &str) -> (usize, u64) {
    let ticks = |task: fs::DirEntry| {
        let stat = fs::read_to_string(task.path().join("stat")).ok()?;
        let (head, rest) = stat.rsplit_once(')')?;
        head.split_once('(')?.1.starts_with(name).then_some(())?;
        // The times in user code and in the kernel: the 14th and 15th field.
        let times = rest.split_whitespace().skip(11).take(2);
        times.map(|time| time.parse::<u64>().ok()).sum::<Option<u64>>()
    };
    let tasks = fs::read_dir("/proc/self/task").unwrap();
    tasks.filter_map(|task| ticks(task.ok()?)).fold((0, 0), |(count, sum), ticks| (count + 1, sum + ticks))
}

/// Waits until `count` threads have the prefix `name`, and none of them uses CPU.
pub(crate) async fn until_idle(name: &str, count: usize) {
    let are_idle = async || {
        let before = cpu_usage(name);
        for _ in 0..PAUSES {
            sleep(Duration::from_millis(2)).await;
        }
        before.0 == count && cpu_usage(name) == before
    };
    eventually(&format!("{count} idle threads of {name}"), are_idle).await;
}

#[tokio::test]
async fn sessions_without_a_call_do_not_compute() {
    let joins = "[batching]\nmode = \"on\"\nmax_size = 8\nmax_delay = \"1ms\"\n";
    let workshop = Workshop::with(&[
        ("idle-1.onnx", "echo"),
        ("idle-2/1/model.onnx", "echo"),
        ("idle-2/model.toml", joins),
    ]);
    let fixture = TestNode::with_engine(config(&workshop.models(), 3, 9), workshop.engine());
    fixture.ready().await;
    until_idle("lineside-idle-", 6).await;
    for model in ["idle-1", "idle-2", "idle-2"] {
        fixture.send(Request::of(model).floats("x", &[2], &[1.0, 2.0])).await.unwrap();
    }
    until_idle("lineside-idle-", 6).await;
}
