//! The background tasks: dials, questions and writes. The cores bound their number; this bounds the time of the first
//! two.

use std::{collections::HashMap, time::Duration};

use lineside_disk::FileWorker;
use lineside_wire::{MemberState, NodeId};
use tokio::{
    task::{Id, JoinSet},
    time::timeout,
};

use crate::{Carrier, GreetError, dial_schedule::Dial, remembered::Write};

/// Should the carrier ever forget a task. It has its own, shorter limits.
const TASK_TIME_MAX: Duration = Duration::from_secs(10);

/// What came of a task.
#[derive(Debug)]
pub(super) enum TaskResult {
    Greeting { dial: Dial, result: Result<Option<MemberState>, GreetError> },
    State { node: NodeId, result: Result<MemberState, String> },
    Written(Result<(), String>),
}

#[derive(Clone, Copy, Debug)]
enum Task {
    Dial(Dial),
    Question(NodeId),
    Write,
}

impl Task {
    fn failed(self, reason: String) -> TaskResult {
        match self {
            Self::Dial(dial) => TaskResult::Greeting { dial, result: Err(GreetError::Failed(reason)) },
            Self::Question(node) => TaskResult::State { node, result: Err(reason) },
            Self::Write => TaskResult::Written(Err(reason)),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Tasks {
    tasks: JoinSet<TaskResult>,
    /// What each task is about, should it panic.
    about: HashMap<Id, Task>,
    pub(super) files: FileWorker,
}

impl Tasks {
    /// Who is expected is left open when it is our own id: a carrier may have a connection with ourselves, and would
    /// take that one.
    pub(super) fn dial(&mut self, carrier: &dyn Carrier, dial: Dial, own: NodeId) {
        let greeting = carrier.greet(dial.address, dial.expect.filter(|expected| *expected != own));
        self.begin(Task::Dial(dial), async move { TaskResult::Greeting { dial, result: greeting.await } });
    }

    pub(super) fn ask(&mut self, carrier: &dyn Carrier, node: NodeId, address: std::net::SocketAddr) {
        let state = carrier.fetch(node, address);
        self.begin(Task::Question(node), async move { TaskResult::State { node, result: state.await } });
    }

    /// Writes the file of members, beside this thread.
    pub(super) fn write(&mut self, write: Write) {
        let files = self.files.clone();
        let task = self.tasks.spawn(async move { TaskResult::Written(make(&files, write).await) });
        self.about.insert(task.id(), Task::Write);
    }

    fn begin(&mut self, task: Task, work: impl Future<Output = TaskResult> + Send + 'static) {
        let bounded = async move {
            let late = || task.failed(format!("not finished within {TASK_TIME_MAX:?}"));
            timeout(TASK_TIME_MAX, work).await.unwrap_or_else(|_| late())
        };
        let spawned = self.tasks.spawn(bounded);
        self.about.insert(spawned.id(), task);
    }

    /// The next one that came back; `None` when none is on its way.
    pub(super) async fn next(&mut self) -> Option<TaskResult> {
        let (id, result) = match self.tasks.join_next_with_id().await? {
            Ok((id, result)) => (id, Some(result)),
            Err(error) => (error.id(), None),
        };
        let task = self.about.remove(&id)?;
        Some(result.unwrap_or_else(|| task.failed("the carrier panicked".to_owned())))
    }
}

/// Makes a write and waits for it.
pub(super) async fn make(files: &FileWorker, write: Write) -> Result<(), String> {
    let written = files.run(move || write.make().map_err(|error| error.to_string())).await;
    written.map_err(|error| error.to_string())
}
