//! One member as a process: started, waited for, killed, paused, told to end.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::Path,
    process::{Command, ExitStatus},
};

use lineside_lab::{Process, Usage};
use lineside_member::AddressFile;
use lineside_wire::NodeId;
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};

use crate::{
    Plan, eventually, library, lineside, reserved_address,
    service::run_as_service,
    timeouts::{ADAPTIVE_VARIABLE, patient_command},
};

/// How a process ended.
#[derive(Clone, Debug)]
pub struct Ended {
    /// Its exit code; `None` after a signal.
    pub code: Option<i32>,
    /// What it wrote to stdout.
    pub stdout: String,
    /// What it wrote to stderr.
    pub stderr: String,
}

impl Ended {
    /// Checks that it failed with this code and one error, in words that hold all of `texts`, and without a panic.
    ///
    /// # Panics
    /// It is not so.
    pub fn assert_failed(&self, code: i32, texts: &[&str]) {
        let Self { stderr, .. } = self;
        assert_eq!(self.code, Some(code), "{stderr}");
        assert_eq!(stderr.matches("error:").count(), 1, "not one error: {stderr}");
        assert!(!stderr.contains("panicked"), "{stderr}");
        for text in texts {
            assert!(stderr.contains(text), "{text:?} is not in: {stderr}");
        }
    }
}

/// A process of the `lineside` binary. Killed when dropped.
#[derive(Debug)]
pub struct Member {
    plan: Plan,
    process: Process,
    paused: bool,
}

/// What a member needs of its surroundings.
pub(crate) struct Surroundings<'a> {
    pub(crate) data: &'a Path,
    pub(crate) models: &'a Path,
    pub(crate) seeds: &'a [SocketAddr],
    /// Whether no other cluster runs on this machine.
    pub(crate) is_alone: bool,
}

/// The command that starts a member as planned.
pub(crate) fn command(plan: &Plan, around: &Surroundings<'_>) -> Command {
    let mut command = patient_command(plan.binary.as_deref().unwrap_or_else(|| lineside()));
    let seeds = around.seeds.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let defaults = [
        ("member.name", plan.name.clone()),
        ("member.listen", reserved_address().to_string()),
        ("member.mdns", plan.mdns.to_string()),
        ("member.seeds", if plan.mdns { String::new() } else { seeds }),
        ("node.models", around.models.display().to_string()),
        ("node.sessions", "1".to_owned()),
        ("node.onnxruntime", library().display().to_string()),
        ("gateway.http", reserved_address().to_string()),
        ("gateway.shards", "1".to_owned()),
        ("log.format", "human".to_owned()),
    ];
    let mut settings = BTreeMap::from(defaults);
    if plan.binary.is_none() {
        // A story says which node has which models. Earlier releases do not know the setting.
        settings.insert("node.share", "false".to_owned());
    }
    command.envs(plan.timeouts.environment());
    if around.is_alone {
        command.env_remove(ADAPTIVE_VARIABLE);
    }
    settings.extend(plan.settings.iter().map(|(key, value)| (key.as_str(), value.clone())));
    for (key, value) in settings {
        let variable = format!("LINESIDE__{}", key.to_uppercase().replace('.', "__"));
        if value.is_empty() {
            command.env_remove(variable);
        } else {
            command.env(variable, value);
        }
    }
    command.envs(plan.environment.iter().map(|(name, value)| (name, value)));
    command.arg(plan.command).arg("--data-dir").arg(around.data).args(&plan.flags);
    command
}

/// The same command by way of a line of shell, which sets something up.
pub(crate) fn in_shell(command: &Command, line: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", line, "sh"]).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell
}

impl Member {
    /// Starts it and does not wait.
    pub(crate) fn start(plan: Plan, log: &Path, around: &Surroundings<'_>) -> Self {
        let mut command = command(&plan, around);
        if plan.service {
            command = run_as_service(&command, around.data).expect("root can become anybody");
        }
        if plan.bears_full_disk {
            command = in_shell(&command, r#"trap '' XFSZ; exec "$@""#);
        }
        let process = Process::start(&plan.name, command, around.data, log).expect("the binary can be run");
        Self { plan, process, paused: false }
    }

    /// Waits until it says where it is.
    pub(crate) async fn up(&mut self) {
        self.process.up().await.unwrap_or_else(|error| panic!("{error}"));
    }

    fn addresses(&self) -> &AddressFile {
        self.process.addresses().expect("it is up before a story sees it")
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.plan.name
    }

    /// How it was started.
    #[must_use]
    pub const fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Its data directory.
    #[must_use]
    pub fn data(&self) -> &Path {
        self.process.data()
    }

    /// The id in its certificate.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.addresses().node
    }

    /// Where members and clients reach it (UDP).
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.addresses().members
    }

    /// Where it says that others reach it: a relay's address, where there is one before it.
    #[must_use]
    pub fn announced(&self) -> SocketAddr {
        let addresses = self.addresses();
        addresses.reachable.first().copied().unwrap_or(addresses.members)
    }

    /// Where others find it, once it is up.
    pub(crate) fn seed(&self) -> Option<SocketAddr> {
        self.process.addresses().map(|_| self.announced())
    }

    /// Where it serves HTTP.
    ///
    /// # Panics
    /// It does not.
    #[must_use]
    pub fn http_address(&self) -> SocketAddr {
        self.addresses().http.expect("a gateway")
    }

    /// Whether it takes part: it runs and is not paused.
    pub(crate) fn takes_part(&mut self) -> bool {
        !self.paused && self.runs()
    }

    /// Its memory that is in use now, as the system counts it.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        Usage::of(self.process.pid()).memory
    }

    /// What it wrote so far.
    #[must_use]
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Waits until its log holds all of `texts` in one line, and gives the line.
    pub async fn logs(&self, texts: &[&str]) -> String {
        let what = format!("{} logs {texts:?}", self.plan.name);
        eventually(&what, async || {
            let log = self.log();
            let line = log.lines().find(|line| texts.iter().all(|text| line.contains(text)));
            line.map(str::to_owned).ok_or_else(|| "no such line".to_owned())
        })
        .await
    }

    /// Kills it, as a power cut would, and waits for its end.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Tells it to end in order (SIGTERM).
    pub fn terminate(&self) {
        self.process.signal(Signal::TERM);
    }

    /// Tells it to read its settings again (SIGHUP).
    pub fn reload(&self) {
        self.process.signal(Signal::HUP);
    }

    /// Stops it in the middle of whatever it does (SIGSTOP).
    pub fn pause(&mut self) {
        self.paused = true;
        self.process.signal(Signal::STOP);
    }

    /// Lets it go on.
    pub fn resume(&mut self) {
        self.process.signal(Signal::CONT);
        self.paused = false;
    }

    /// Lets no file of its grow, as on a full disk, or lets them grow again. Its plan says that it
    /// [bears that](Plan::bears_full_disk).
    ///
    /// # Panics
    /// The system does not do it.
    pub fn fill_disk(&self, is_full: bool) {
        let pid =
            self.process.pid().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?)).expect("it runs");
        let limit = Rlimit { current: is_full.then_some(0), maximum: None };
        prlimit(Some(pid), Resource::Fsize, limit).expect("the process is ours");
    }

    /// Closes its stdin, as the end of this process would.
    pub fn abandon(&mut self) {
        self.process.close_stdin();
    }

    /// Waits for its end.
    pub async fn ended(&mut self) -> ExitStatus {
        let what = format!("{} ends", self.plan.name);
        eventually(&what, async || self.process.ended().ok_or_else(|| "it runs".to_owned())).await
    }

    /// Whether it still runs.
    pub fn runs(&mut self) -> bool {
        self.process.ended().is_none()
    }
}
