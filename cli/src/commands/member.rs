//! `lineside up | node | gateway`: turns the flags into settings, and starts a member.

mod banner;

use std::{
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use clap::Args;
use lineside_certs::Token;
use lineside_disk::secret::{self, SecretError};
use lineside_gateway::LogControl;
use lineside_wire::{display::one_line, logs::LogLevel};

use crate::{
    config::{Beginning, Config, ConfigSource, Flag},
    exit::{Exit, Failure, OrFail as _, Outcome},
    log,
    member::{self, OnStarted, Roles, RunOptions, Shutdown, SystemdNotifier},
    output,
    shared_args::{SettingsArgs, flags},
};
use banner::StartupBanner;

/// Flags of every member.
#[derive(Clone, Debug, Args)]
struct MemberArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// The member's name [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// The UDP address for traffic between members [default: 0.0.0.0:7443]
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// The address that other members connect to [default: detected]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// A member to contact at startup; repeatable
    #[arg(long, value_name = "ADDR")]
    seed: Vec<String>,
    /// Do not discover members by mDNS
    #[arg(long)]
    no_mdns: bool,
    /// Join a cluster with the token or the whole line from `lineside token create`; ignored once this machine is a member
    #[arg(long, value_name = "TOKEN")]
    join: Option<String>,
    /// Like --join, with the token in a file, such as a container's secret; implies --no-init
    #[arg(long, value_name = "FILE", conflicts_with = "join")]
    join_file: Option<PathBuf>,
    /// Fail if there is no identity, instead of creating a cluster
    #[arg(long)]
    no_init: bool,
    /// Exit when stdin closes, for programs that start members
    #[arg(long, hide = true)]
    exit_with_parent: bool,
}

/// Flags of a member that runs models.
#[derive(Clone, Debug, Args)]
struct EngineArgs {
    /// The model repository [default: models in the data directory]
    #[arg(long, value_name = "DIR")]
    models: Option<String>,
    /// The ONNX Runtime library [default: searched for, and installed if there is none]
    #[arg(long, value_name = "PATH")]
    onnxruntime: Option<String>,
}

/// Flags of a member that serves HTTP.
#[derive(Clone, Debug, Args)]
struct HttpArgs {
    /// The TCP address for HTTP and gRPC [default: 0.0.0.0:8080]
    #[arg(long, value_name = "ADDR")]
    http: Option<String>,
    /// Threads that serve HTTP [default: one per core; 1 for `up`]
    #[arg(long, value_name = "N")]
    shards: Option<String>,
}

/// `lineside up`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    member: MemberArgs,
    #[command(flatten)]
    engine: EngineArgs,
    #[command(flatten)]
    http: HttpArgs,
}

/// `lineside node`.
#[derive(Clone, Debug, Args)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    member: MemberArgs,
    #[command(flatten)]
    engine: EngineArgs,
}

/// `lineside gateway`.
#[derive(Clone, Debug, Args)]
pub(crate) struct GatewayArgs {
    #[command(flatten)]
    member: MemberArgs,
    #[command(flatten)]
    http: HttpArgs,
}

impl UpArgs {
    /// Runs a node and a gateway in one process.
    pub(crate) fn run(self) -> Outcome {
        let more = [self.engine.flags(), self.http.flags()].concat();
        self.member.run(Roles { node: true, gateway: true }, more)
    }
}

impl NodeArgs {
    /// Runs a node.
    pub(crate) fn run(self) -> Outcome {
        let more = self.engine.flags();
        self.member.run(Roles { node: true, gateway: false }, more)
    }
}

impl GatewayArgs {
    /// Runs a gateway.
    pub(crate) fn run(self) -> Outcome {
        let more = self.http.flags();
        self.member.run(Roles { node: false, gateway: true }, more)
    }
}

impl EngineArgs {
    fn flags(&self) -> Vec<Flag> {
        flags([
            ("node.models", "--models", self.models.clone()),
            ("node.onnxruntime", "--onnxruntime", self.onnxruntime.clone()),
        ])
    }
}

impl HttpArgs {
    fn flags(&self) -> Vec<Flag> {
        flags([
            ("gateway.http", "--http", self.http.clone()),
            ("gateway.shards", "--shards", self.shards.clone()),
        ])
    }
}

impl MemberArgs {
    fn run(self, roles: Roles, more: Vec<Flag>) -> Outcome {
        let join = match &self.join_file {
            Some(file) => read_token_file(file)?,
            None => self.join.as_deref().map(token).transpose()?,
        };
        let no_init = self.no_init || self.join_file.is_some();
        let mut all_flags = flags([
            ("member.name", "--name", self.name),
            ("member.listen", "--listen", self.listen),
            ("member.advertise", "--advertise", self.advertise),
            ("member.seeds", "--seed", Some(self.seed.join(",")).filter(|seeds| !seeds.is_empty())),
            ("member.mdns", "--no-mdns", self.no_mdns.then(|| "false".to_owned())),
        ]);
        all_flags.extend(more);
        let config_source = self.settings.config_source(all_flags);
        let pushed = config_source.pushed();
        // If another process uses this data directory, leave its pushed settings alone. The start then reports the
        // conflict.
        let is_in_use = member::is_in_use(pushed.directory());
        let beginning = if is_in_use { Ok(Beginning::Usual) } else { pushed.begin() };
        let beginning = beginning.unwrap_or_else(|error| {
            output::note(format_args!("warning: {} cannot be changed: {error}", pushed.file().display()));
            Beginning::Usual
        });
        let outcome = start(config_source, roles, (self.exit_with_parent, no_init, join), beginning);
        // Invalid settings end a start before the member opens its log.
        if !is_in_use && pushed.directory().join(member::log_buffer::DIRECTORY).exists() {
            log::BUFFER.open(pushed.directory());
        }
        match &outcome {
            Ok(Shutdown::Graceful) => log::close(LogLevel::Info, "it has shut down"),
            Ok(Shutdown::Forced) => log::close(LogLevel::Warn, "it was stopped before its work had ended"),
            Ok(Shutdown::Restart) => log::close(LogLevel::Info, "it restarts with new settings"),
            Err(failure) => log::close(LogLevel::Error, &one_line(failure.text().trim())),
        }
        match outcome {
            Ok(Shutdown::Graceful) => Ok(Exit::Ok),
            Ok(Shutdown::Forced) => Ok(Exit::Failure),
            Ok(Shutdown::Restart) => Err(reexec()),
            Err(failure) if !is_in_use && pushed.is_on_trial() && pushed.take_back().is_ok() => {
                failure.print();
                output::note("restarting with the previous settings");
                Err(reexec())
            }
            Err(failure) => Err(failure),
        }
    }
}

/// Runs a member until it shuts down.
fn start(
    config_source: ConfigSource,
    roles: Roles,
    (exit_with_parent, no_init, join): (bool, bool, Option<Token>),
    beginning: Beginning,
) -> Result<Shutdown, Failure> {
    let loaded = config_source.settings()?;
    loaded.check(roles.gateway)?;
    log::start(&loaded.config.log);
    // A service downloads nothing: systemd would repeat a failed download every two seconds.
    if roles.node && std::env::var_os("NOTIFY_SOCKET").is_none() {
        let named = loaded.config.node.onnxruntime.as_deref();
        lineside_node::runtime::ensure(named, &mut |step| tracing::info!("{step}"))?;
    }
    log::suppress_until_banner(&loaded.config.log);
    match beginning {
        Beginning::Usual => {}
        Beginning::OnTrial => tracing::info!("new settings are being validated"),
        Beginning::TakenBack => {
            tracing::error!("the last start, with new settings, failed: they were rolled back");
        }
    }
    let options = RunOptions {
        exit_with_parent,
        no_init,
        join,
        // Anything but a terminal may be a log, which more people read than may add a machine.
        first_token: std::io::IsTerminal::is_terminal(&std::io::stdout()),
        config_source,
        systemd: Arc::new(SystemdNotifier::from_environment()),
        log: log::control().map(|control| control as Arc<dyn LogControl>),
        log_buffer: log::BUFFER.clone(),
        on_started: Some(banner_callback(loaded.config.clone())),
        ..RunOptions::default()
    };
    Ok(member::run(&loaded, roles, &options)?)
}

/// Replaces this process by `exec`, with the same command line. Returns only if that fails.
fn reexec() -> Failure {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_else(|| "lineside".into());
    // If an update has removed the executable, /proc/self/exe still leads to the running one.
    let program = std::env::current_exe().ok().filter(|program| program.exists());
    let program = program.unwrap_or_else(|| "/proc/self/exe".into());
    let error = Command::new(program).arg0(name).args(arguments).exec();
    Failure::new(Exit::Failure, "the member cannot restart", error, "start it manually")
}

/// Returns the callback that shows the startup banner.
fn banner_callback(config: Config) -> OnStarted {
    Arc::new(move |started| {
        if let Some(line) = output::UNOPTIMISED {
            // The log and the metrics contain this member's timings. On a terminal, the banner shows this line instead.
            tracing::info!("{line}");
        }
        let banner = StartupBanner::of(&started, &config);
        let models = started.node.map(|node| (node, config.models_dir().display().to_string()));
        Box::pin(banner.show(models))
    })
}

/// Parses a token. The error never repeats the text, which may be a valid token with one wrong letter.
pub(super) fn token(text: &str) -> Result<Token, Failure> {
    // The text may be the whole command that `lineside token create` printed.
    let after_flag = text.split_whitespace().skip_while(|word| *word != "--join").nth(1);
    // Each parse error includes its own remedy.
    after_flag.unwrap_or(text.trim()).parse().or_fail(Exit::Usage, "the token cannot be used", "")
}

/// Reads the token of `--join-file`.
fn read_token_file(file: &Path) -> Result<Option<Token>, Failure> {
    match secret::read(file) {
        Ok(text) => token(&text).map(Some),
        // A used token's file is deleted, and its member must still restart. A member without an identity fails later.
        Err(SecretError::Missing) => {
            output::note(format_args!("note: {} does not exist: starting without a token", file.display()));
            Ok(None)
        }
        Err(error) => Err(Failure::new(
            Exit::Usage,
            format!("cannot read the token in {}", file.display()),
            format!("it {error}"),
            "give --join-file a text file that this user can read",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_file_may_be_missing_but_not_unreadable_or_empty() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("token");
        assert!(read_token_file(&file).unwrap().is_none());
        std::fs::write(&file, "").unwrap();
        for wrong in [&file, directory.path()] {
            assert_eq!(read_token_file(wrong).err().map(|failure| failure.exit), Some(Exit::Usage));
        }
    }

    #[test]
    fn a_truncated_token_is_a_usage_error_and_is_not_repeated() {
        let rejection = token("ls1.c2VjcmV0").expect_err("half of one");
        assert_eq!(rejection.exit, Exit::Usage);
        assert!(
            rejection.text().contains("token create") && !rejection.text().contains("c2VjcmV0"),
            "{}",
            rejection.text()
        );
    }
}
