//! Operator commands that control new work: `member.cordon`, `member.undrain` and `member.drain`.
//!
//! A cordon only blocks new work: the member finishes its running calls, and stays in the cluster. It persists across
//! restarts, so that a machine does not return to service in the middle of maintenance. A drain is equivalent to
//! SIGTERM: the process exits, and that cannot be cancelled.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use lineside_discovery::Discovery;
use lineside_disk::{self as disk, FileWorkError, FileWorker};
use lineside_mesh::{Incoming, Served};
use lineside_node::NodeService;
use lineside_wire::{Empty, Fault, FaultCode, MemberState, PayloadBuilder, Role, method};
use tokio::sync::{mpsc, oneshot, watch};

use crate::cluster::local_member::LocalMember;

/// A marker in the state directory, which exists while the member is cordoned. Its content is only informational.
const CORDON_FILE: &str = "cordoned";

/// Queue capacity. Small, because operators issue commands one at a time.
const COMMANDS_MAX: usize = 8;

/// A shutdown request, equivalent to SIGTERM and shared between clones. It cannot be withdrawn, but a shutdown
/// overrides a restart.
#[derive(Clone, Debug)]
pub struct DrainSignal(watch::Sender<Option<AfterDrain>>);

/// What the process does after it has drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AfterDrain {
    Exit,
    Restart,
}

impl Default for DrainSignal {
    fn default() -> Self {
        Self(watch::Sender::new(None))
    }
}

impl DrainSignal {
    pub fn send(&self) {
        self.0.send_replace(Some(AfterDrain::Exit));
    }

    /// Requests a drain followed by a restart, unless a shutdown was already requested.
    pub(crate) fn restart(&self) {
        self.0.send_if_modified(|signal| {
            let is_new = signal.is_none();
            signal.get_or_insert(AfterDrain::Restart);
            is_new
        });
    }

    /// Whether the member restarts after draining.
    pub fn is_restart(&self) -> bool {
        *self.0.borrow() == Some(AfterDrain::Restart)
    }

    /// Waits for a request to shut down without a restart. Cancel-safe.
    pub async fn ended(&self) {
        drop(self.0.subscribe().wait_for(|signal| *signal == Some(AfterDrain::Exit)).await);
    }

    /// Waits for a shutdown or restart request. Cancel-safe.
    pub async fn received(&self) {
        // Cannot fail, because `self` is a sender.
        drop(self.0.subscribe().wait_for(Option::is_some).await);
    }
}

/// Whether this member was cordoned before it started.
///
/// If the marker cannot be checked, the member counts as cordoned: an idle machine is noticed, and one command fixes
/// it.
pub fn is_cordoned(state: &Path) -> bool {
    let file = state.join(CORDON_FILE);
    let exists = disk::is_there(&file).unwrap_or_else(|error| {
        tracing::warn!(file = %file.display(), %error, "cannot read whether this member is cordoned");
        true
    });
    if exists {
        tracing::warn!(file = %file.display(), "this member is cordoned: it takes no new work until `lineside uncordon`");
    }
    exists
}

/// Serves operator calls from any mesh. Cheap to clone.
#[derive(Clone)]
pub struct OperatorRpc {
    commands: mpsc::Sender<Command>,
    drain: DrainSignal,
}

/// The commands queued by [`OperatorRpc`], for the single task that applies them to the member's state.
pub struct OperatorOrders(mpsc::Receiver<Command>);

/// Receives the result of a command.
type Completion = oneshot::Receiver<Result<(), Fault>>;

struct Command {
    cordon: bool,
    by: String,
    done: oneshot::Sender<Result<(), Fault>>,
}

impl OperatorRpc {
    /// Creates both ends of the command queue. `member.drain` raises `drain`.
    pub fn new(drain: DrainSignal) -> (Self, OperatorOrders) {
        let (commands, receiver) = mpsc::channel(COMMANDS_MAX);
        (Self { commands, drain }, OperatorOrders(receiver))
    }

    /// Serves one call, if the caller is authorised.
    pub fn serve(&self, call: Incoming, local: &MemberState) -> Served {
        let by = format!("{} {} ({})", call.peer.role, call.peer.name, call.peer.node);
        if let Err(fault) = authorise(&call, local).and_then(|()| validate(&call.method, local)) {
            tracing::warn!(
                method = call.method,
                by,
                reason = fault.message,
                "an operator's command was rejected"
            );
            call.reply.fail(&fault, None);
            return Served::Done;
        }
        let completion = match self.dispatch(&call.method, by) {
            Ok(Some(completion)) => completion,
            Ok(None) => {
                call.reply.answer(&Empty {}, None, PayloadBuilder::new());
                return Served::Done;
            }
            Err(fault) => {
                call.reply.fail(&fault, None);
                return Served::Done;
            }
        };
        Served::Later(Box::pin(async move {
            // The command task is gone once the member has drained.
            match completion.await.unwrap_or_else(|_| Err(shutting_down(""))) {
                Ok(()) => call.reply.answer(&Empty {}, None, PayloadBuilder::new()),
                Err(fault) => call.reply.fail(&fault, None),
            }
        }))
    }
}

impl OperatorRpc {
    /// Executes a command that the local gateway has received and authorised.
    pub async fn order(&self, method_name: &str, by: String, local: &MemberState) -> Result<(), Fault> {
        validate(method_name, local)?;
        match self.dispatch(method_name, by)? {
            Some(completion) => completion.await.unwrap_or_else(|_| Err(shutting_down(""))),
            None => Ok(()),
        }
    }

    /// Dispatches a command. Returns `None` for a drain, which has no result to wait for.
    fn dispatch(&self, method_name: &str, by: String) -> Result<Option<Completion>, Fault> {
        if method_name == method::MEMBER_DRAIN {
            tracing::info!(by, "shutdown requested (member.drain)");
            self.drain.send();
            return Ok(None);
        }
        let (done, completion) = oneshot::channel();
        let command = Command { cordon: method_name == method::MEMBER_CORDON, by, done };
        match self.commands.try_send(command) {
            Ok(()) => Ok(Some(completion)),
            Err(_) => {
                let text = "other commands to this member are still running";
                Err(Fault::new(FaultCode::Busy, text).retry_after_ms(1_000))
            }
        }
    }
}

/// Allows only admins, and local commands that use this member's own identity. A user who can read that key could also
/// kill the process.
pub(super) fn authorise(call: &Incoming, local: &MemberState) -> Result<(), Fault> {
    if call.peer.role == Role::Admin || call.peer.node == local.node {
        return Ok(());
    }
    let text = format!(
        "only an admin, or a command on its own machine, decides whether {} takes work; the {} {} is neither",
        local.name, call.peer.role, call.peer.name
    );
    Err(Fault::new(FaultCode::PermissionDenied, text))
}

/// Checks that the command is valid in the member's current state.
fn validate(method_name: &str, local: &MemberState) -> Result<(), Fault> {
    let invalid = |text: String| Err(Fault::new(FaultCode::InvalidRequest, text));
    match method_name {
        method::MEMBER_CORDON if local.role != Role::Node => invalid(format!(
            "{} runs no models, so it cannot be cordoned: take a gateway out of its load balancer, or stop \
             it with `lineside drain`",
            local.name
        )),
        method::MEMBER_UNDRAIN if local.draining => Err(shutting_down(&local.name)),
        _ => Ok(()),
    }
}

fn shutting_down(name: &str) -> Fault {
    let subject = if name.is_empty() { "this member" } else { name };
    let text =
        format!("{subject} is shutting down, which cannot be undone: start it again when it has exited");
    Fault::new(FaultCode::InvalidRequest, text)
}

impl OperatorOrders {
    /// Executes commands sequentially, until it is aborted.
    ///
    /// A command takes effect before it is persisted, because a failing disk is a typical reason to cordon a machine.
    pub async fn carry_out(
        mut self,
        local: Arc<LocalMember>,
        discovery: Discovery,
        node: Option<Arc<NodeService>>,
        state: PathBuf,
    ) -> &'static str {
        let files = FileWorker::default();
        while let Some(Command { cordon, by, done }) = self.0.recv().await {
            if let Some(node) = node.as_ref().filter(|_| !cordon && local.is_cordoned()) {
                node.forget_sequences();
            }
            if let Some(state) = local.change(|state| state.cordoned = cordon) {
                discovery.own(state);
            }
            if cordon {
                tracing::info!(by, "cordoned: rejecting new work, finishing running requests");
            } else {
                tracing::info!(by, "uncordoned (member.undrain)");
            }
            let file = state.join(CORDON_FILE);
            let persist = move || persist(&file, cordon, &by).map_err(|error| error.to_string());
            let persisted = files.run(persist).await.map_err(|error| persist_fault(cordon, &error));
            // The command stands even if the caller has disconnected.
            let _gone = done.send(persisted);
        }
        "the handler of operator commands"
    }
}

/// Persists the cordon state for the next start.
fn persist(file: &Path, cordon: bool, by: &str) -> std::io::Result<()> {
    if cordon {
        return disk::write_whole(file, format!("cordoned by {by}\n").as_bytes(), 0o600);
    }
    disk::remove(file)
}

fn persist_fault(cordon: bool, error: &FileWorkError) -> Fault {
    tracing::error!(cordoned = cordon, %error, "the command was not saved for the next start");
    let now = if cordon { "no new work is taken now" } else { "work is taken again now" };
    let text = format!("{now}, but this could not be saved and is lost at the next start: {error}");
    Fault::new(FaultCode::Internal, text)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_cordon_outlasts_the_process_whatever_became_of_its_file() {
        let home = tempfile::tempdir().expect("a directory");
        let file = home.path().join(CORDON_FILE);
        assert!(!is_cordoned(home.path()));
        persist(&file, true, "admin me").expect("writable");
        assert!(is_cordoned(home.path()));
        for damaged in ["", "\0\0\0", "cordoned by admi"] {
            fs::write(&file, damaged).expect("writable");
            assert!(is_cordoned(home.path()), "{damaged:?}");
        }
        persist(&file, false, "admin me").expect("writable");
        persist(&file, false, "admin me").expect("nothing to take back is no error");
        assert!(!is_cordoned(home.path()));
        // A directory also counts as a cordon, and the failure to remove it is reported.
        fs::create_dir(&file).expect("writable");
        assert!(is_cordoned(home.path()) && persist(&file, false, "admin me").is_err());
    }

    #[test]
    fn what_cannot_be_done_says_what_to_do_instead() {
        let mut local = lineside_wire::testing::member("press", Vec::new());
        assert!(
            validate(method::MEMBER_CORDON, &local).is_ok()
                && validate(method::MEMBER_UNDRAIN, &local).is_ok()
        );
        local.draining = true;
        let refused = validate(method::MEMBER_UNDRAIN, &local).expect_err("it leaves");
        assert!(
            refused.message.contains("press is shutting down") && refused.message.contains("start it again")
        );
        assert!(validate(method::MEMBER_DRAIN, &local).is_ok(), "the same once more changes nothing");
        assert!(validate(method::MEMBER_CORDON, &local).is_ok(), "it is for the next start");
        local.role = Role::Gateway;
        let refused = validate(method::MEMBER_CORDON, &local).expect_err("no models");
        assert!(refused.message.contains("lineside drain"), "{}", refused.message);
    }

    #[tokio::test]
    async fn the_order_to_leave_reaches_whoever_waits_whenever_it_came() {
        let signal = DrainSignal::default();
        let received = signal.clone();
        tokio::join!(signal.received(), async { received.send() });
        signal.received().await;
    }

    #[tokio::test]
    async fn whoever_ends_a_member_that_restarts_has_the_last_word() {
        let signal = DrainSignal::default();
        signal.restart();
        signal.received().await;
        assert!(signal.is_restart());
        signal.send();
        signal.restart();
        assert!(!signal.is_restart());
        signal.ended().await;
    }
}
