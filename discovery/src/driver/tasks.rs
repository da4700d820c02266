//! Background tasks: dials, state fetches and file writes. The state machines limit their number, and this module adds
//! a timeout to dials and fetches.

use std::{collections::HashMap, io, time::Duration};

use lineside_disk::FileWorker;
use lineside_wire::{MemberState, NodeId};
use tokio::{
    task::{Id, JoinSet},
    time::timeout,
};

use crate::{Carrier, GreetError, dial_schedule::Dial, member_file::PendingWrite};

/// Timeout for a carrier future that never completes. The carrier's own timeouts are shorter.
const TASK_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a background task.
#[derive(Debug)]
pub(super) enum TaskResult {
    Dial { dial: Dial, result: Result<Option<MemberState>, GreetError> },
    Fetch { node: NodeId, result: io::Result<MemberState> },
    Write(Result<(), String>),
}

/// Identifies a running task.
#[derive(Clone, Copy, Debug)]
enum Task {
    Dial(Dial),
    Fetch(NodeId),
    Write,
}

impl Task {
    fn into_failure(self, reason: String) -> TaskResult {
        match self {
            Self::Dial(dial) => TaskResult::Dial { dial, result: Err(GreetError::Failed(reason)) },
            Self::Fetch(node) => TaskResult::Fetch { node, result: Err(io::Error::other(reason)) },
            Self::Write => TaskResult::Write(Err(reason)),
        }
    }
}

/// The running tasks.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    tasks: JoinSet<TaskResult>,
    /// Describes each running task, so that a panic can be reported as its failure.
    by_id: HashMap<Id, Task>,
    pub(super) files: FileWorker,
}

impl Tasks {
    /// Starts a dial.
    pub(super) fn dial(&mut self, carrier: &dyn Carrier, dial: Dial, own: NodeId) {
        // Never pass our own id as the expected peer: the carrier might reuse a connection to this process.
        let greeting = carrier.greet(dial.address, dial.expect.filter(|expected| *expected != own));
        self.spawn_with_timeout(Task::Dial(dial), async move {
            TaskResult::Dial { dial, result: greeting.await }
        });
    }

    /// Starts fetching a member's state.
    pub(super) fn fetch(&mut self, carrier: &dyn Carrier, node: NodeId, address: std::net::SocketAddr) {
        let state = carrier.fetch(node, address);
        self.spawn_with_timeout(
            Task::Fetch(node),
            async move { TaskResult::Fetch { node, result: state.await } },
        );
    }

    /// Starts writing the member file on another thread.
    pub(super) fn write(&mut self, write: PendingWrite) {
        let files = self.files.clone();
        let task = self.tasks.spawn(async move { TaskResult::Write(write_file(&files, write).await) });
        self.by_id.insert(task.id(), Task::Write);
    }

    fn spawn_with_timeout(&mut self, task: Task, work: impl Future<Output = TaskResult> + Send + 'static) {
        let bounded = async move {
            let timed_out = || task.into_failure(format!("not finished within {TASK_TIMEOUT:?}"));
            timeout(TASK_TIMEOUT, work).await.unwrap_or_else(|_| timed_out())
        };
        let spawned = self.tasks.spawn(bounded);
        self.by_id.insert(spawned.id(), task);
    }

    /// Waits for the next result. Returns `None` if no task is running.
    pub(super) async fn next(&mut self) -> Option<TaskResult> {
        let (id, result) = match self.tasks.join_next_with_id().await? {
            Ok((id, result)) => (id, Some(result)),
            Err(error) => (error.id(), None),
        };
        let task = self.by_id.remove(&id)?;
        Some(result.unwrap_or_else(|| task.into_failure("the task panicked".to_owned())))
    }
}

/// Runs `write` on the file worker and waits for it.
pub(super) async fn write_file(files: &FileWorker, write: PendingWrite) -> Result<(), String> {
    let written = files.run(move || write.run().map_err(|error| error.to_string())).await;
    written.map_err(|error| error.to_string())
}
