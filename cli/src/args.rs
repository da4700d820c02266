//! The command line: the list of commands, its help, and dispatch.

mod examples;
mod extra_word;
mod pasteable;

use std::fmt::Write as _;

use clap::{
    CommandFactory as _, FromArgMatches as _, Parser, Subcommand,
    builder::StyledStr,
    error::{ContextKind, ContextValue, ErrorKind},
};

use crate::{commands, environment, exit::Outcome, output};

/// Serves ONNX models on the machines of a LAN, and inspects parts from a camera for a PLC.
///
/// Start the same binary on every machine: they find each other, share the requests and fail over. Programs call it
/// over HTTP, gRPC or QUIC, and people use its web UI. `lineside demo` shows it on this machine alone.
#[derive(Debug, Parser)]
#[command(name = "lineside", version, max_term_width = 100, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// The footer of the top-level help.
const EXIT_CODES: &str = "\
Exit codes: 0 ok, 1 failure, 2 usage, 3 cluster degraded, 4 not reachable, 78 configuration.
Settings: a file (--config), LINESIDE__SECTION__KEY in the environment, flags; see `lineside config show`.";

#[derive(Debug, Subcommand)]
enum Command {
    /// Run models and serve HTTP in one process
    Up(commands::member::UpArgs),
    /// Run models only
    Node(commands::member::NodeArgs),
    /// Serve HTTP only, and forward requests to nodes
    Gateway(commands::member::GatewayArgs),
    /// Demonstrate failover with a temporary cluster on this machine
    Demo(commands::demo::DemoArgs),
    /// Install or locate the ONNX Runtime library
    #[command(subcommand)]
    Runtime(commands::runtime::Runtime),
    /// Check, show and push settings
    #[command(subcommand)]
    Config(commands::config::ConfigCommand),
    /// List, check, push, load and roll back models
    Models(commands::models::ModelsArgs),
    /// Show, promote or abort canary rollouts
    #[command(subcommand)]
    Rollout(commands::rollout::RolloutCommand),
    /// Send an image or tensors to a model
    Infer(commands::infer::InferArgs),
    /// Prompt a language model, or chat with it
    Run(commands::run::RunArgs),
    /// Submit, list, cancel and retry asynchronous requests
    Jobs(commands::jobs::JobsArgs),
    /// Show whether the cluster is healthy
    Status(commands::status::StatusArgs),
    /// List the members, including those that are down, or remove one
    Members(commands::members::MembersArgs),
    /// Show why a request was slow, and who was rejected
    Requests(commands::requests::RequestsArgs),
    /// Show which client has used which model, and what is left of quotas
    Usage(commands::usage::UsageArgs),
    /// Show the recent log of any member
    Logs(commands::logs::LogsArgs),
    /// Measure the round-trip time to members
    Ping(commands::ping::PingArgs),
    /// List the stations, trigger one, or watch its PLC's signals
    Stations(commands::stations::StationsArgs),
    /// List the cameras that this machine finds
    Cameras(commands::cameras::CamerasArgs),
    /// List, correct and export inspection records
    Records(Box<commands::records::RecordsArgs>),
    /// Show upstreams, routes and budgets, or send test requests
    Upstreams(commands::upstreams::UpstreamsArgs),
    /// Create, list and revoke join tokens
    #[command(subcommand)]
    Token(commands::token::TokenCommand),
    /// Join a cluster with a token, without starting the member
    Join(commands::join::JoinArgs),
    /// Shut a member down gracefully, after its running requests
    Drain(commands::drain::DrainArgs),
    /// Stop sending work to a node, which stays a member
    Cordon(commands::drain::CordonArgs),
    /// Send work to a cordoned node again (alias: undrain)
    #[command(visible_alias = "undrain")]
    Uncordon(commands::drain::UncordonArgs),
    /// Write the cluster's settings, models and clients into a folder, without secrets
    Export(commands::folder::ExportArgs),
    /// Show how the cluster differs from such a folder
    Diff(commands::folder::DiffArgs),
    /// Make the cluster what such a folder states
    Apply(commands::folder::ApplyArgs),
    /// Back up this machine's member into a directory, or list and verify its backups
    Backup(commands::backup::BackupArgs),
    /// Replace a lost machine from its backup
    Restore(commands::backup::restore::RestoreArgs),
    /// Create, list, update and revoke API keys
    #[command(subcommand)]
    Keys(commands::keys::KeysCommand),
    /// Print a single-use link that logs an operator in to the web UI
    Login(commands::login::LoginArgs),
    /// Manage certificates and the certificate authority (CA)
    #[command(subcommand)]
    Certs(commands::certs::Certs),
    /// Explain an error code and how to fix it
    Explain(commands::explain::ExplainArgs),
    /// Inject faults into a temporary cluster under load, and verify every response
    Torture(commands::torture::TortureArgs),
    /// Benchmark a temporary cluster on this machine
    #[command(subcommand)]
    Bench(commands::bench::BenchCommand),
    /// Print a shell completion script
    Completions(commands::completions::CompletionsArgs),
    /// Generate the man pages
    Man(commands::completions::ManArgs),
    /// Validate a model in a separate process; used by nodes
    #[command(hide = true)]
    TryModel(commands::trial::TrialArgs),
    /// Run a model in a separate process; used by nodes
    #[command(hide = true)]
    RunModel(commands::isolated::IsolatedArgs),
    /// Hold a GenICam camera in a separate process; used by stations
    #[command(hide = true, name = lineside_station_genicam::SUBCOMMAND)]
    RunCamera,
}

/// The groups of `--help`, each with its first command. A group ends where the next one begins.
const GROUPS: [(&str, &str); 5] = [
    ("Serve", "up"),
    ("Models", "models"),
    ("Cluster", "status"),
    ("Security", "keys"),
    ("Tools", "explain"),
];

/// Lists the commands in their groups, which clap cannot do itself.
///
/// Scripts find the commands below `Commands:`, indented by two spaces, until the next heading that is not indented.
fn with_groups(command: clap::Command) -> clap::Command {
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut list = String::new();
    for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
        let name = sub.get_name();
        // Writing to a String cannot fail.
        if let Some((group, _)) = GROUPS.iter().find(|(_, first)| *first == name) {
            let _ = writeln!(list, "\n {header}{group}:{header:#}");
        }
        let about = sub.get_about().map(ToString::to_string).unwrap_or_default();
        let _ = writeln!(list, "  {literal}{name:12}{literal:#} {about}");
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{header}Commands:{header:#}{list}\n\
         {header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
}

/// Command names from other programs, each with a tip that names the equivalent here.
const FOREIGN_COMMANDS: [(&[&str], &str); 10] = [
    (&["serve", "server", "start", "launch", "daemon"], "`lineside up` runs models and serves HTTP"),
    (
        &["stop", "down", "kill", "quit", "shutdown", "leave"],
        "`lineside drain` shuts a member down gracefully; for a service: `systemctl stop lineside`",
    ),
    (&["restart"], "`systemctl restart lineside`; `systemctl reload lineside` reloads the settings"),
    (&["log"], "`lineside logs` shows a member's log"),
    (&["ps", "nodes", "ls", "list"], "`lineside members` lists the machines, `lineside models` the models"),
    (&["predict", "call", "request"], "`lineside infer` sends a request to a model"),
    (&["teach", "train"], "`lineside models teach` makes an anomaly model from images of good parts"),
    (&["chat", "ask", "generate"], "`lineside run` prompts a language model"),
    (
        &["load", "add", "deploy", "push", "pull"],
        "`lineside models push` uploads a model; see `lineside models --help`",
    ),
    (
        &["install", "setup"],
        "`lineside runtime install` installs ONNX Runtime; the package's install.sh sets up a service",
    ),
];

/// Adds the tip from [`FOREIGN_COMMANDS`] to an error about an unknown command. `first` is the first argument.
fn with_tip(mut error: clap::Error, first: Option<&str>) -> clap::Error {
    let word = match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(word)) if error.kind() == ErrorKind::InvalidSubcommand => word,
        _ => return error,
    };
    let tip = FOREIGN_COMMANDS.iter().find(|(words, _)| words.contains(&word.as_str()));
    // As a subcommand of another command, the same word means something else.
    if let Some((_, tip)) = tip.filter(|_| first == Some(word.as_str())) {
        error.remove(ContextKind::SuggestedSubcommand);
        let tips = vec![StyledStr::from((*tip).to_owned())];
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}

impl Cli {
    /// Returns the command tree, with examples in its help.
    fn command_with_examples() -> clap::Command {
        examples::add_to(Self::command())
    }

    /// Parses the command line. Exits the process on a usage error, or after printing help.
    pub(crate) fn read() -> Self {
        let first = std::env::args().nth(1);
        output::set_command_completer(|text| pasteable::complete(text, std::env::args_os()));
        let matches = with_groups(Self::command_with_examples()).try_get_matches();
        let cli = matches.and_then(|matches| Self::from_arg_matches(&matches));
        cli.unwrap_or_else(|error| {
            let words: Vec<_> =
                std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
            with_tip(extra_word::reword(error, &words), first.as_deref()).exit()
        })
    }

    /// Runs the command.
    pub(crate) fn run(self) -> Outcome {
        if matches!(self.command, Command::Up(_) | Command::Node(_) | Command::Models(_)) {
            environment::reexec_with_defaults();
        } else if matches!(self.command, Command::Gateway(_)) {
            environment::use_small_pages();
        }
        match self.command {
            Command::Demo(args) => commands::demo::run(args),
            Command::Up(args) => args.run(),
            Command::Join(args) => args.run(),
            Command::Node(args) => args.run(),
            Command::Gateway(args) => args.run(),
            Command::Token(command) => command.run(),
            Command::Keys(command) => command.run(),
            Command::Login(args) => args.run(),
            Command::Certs(command) => command.run(),
            Command::Runtime(command) => command.run(),
            Command::Config(command) => command.run(),
            Command::Requests(args) => args.run(),
            Command::Usage(args) => args.run(),
            Command::Logs(args) => args.run(),
            Command::Export(args) => args.run(),
            Command::Diff(args) => args.run(),
            Command::Apply(args) => args.run(),
            Command::Members(args) => args.run(),
            Command::Models(args) => args.run(),
            Command::Rollout(command) => command.run(),
            Command::Status(args) => args.run(),
            Command::Infer(args) => args.run(),
            Command::Run(args) => args.run(),
            Command::Jobs(args) => args.run(),
            Command::Drain(args) => args.run(),
            Command::Cordon(args) => args.run(),
            Command::Uncordon(args) => args.run(),
            Command::Backup(args) => args.run(),
            Command::Restore(args) => args.run(),
            Command::Torture(args) => commands::torture::run(args),
            Command::Bench(command) => command.run(),
            Command::Ping(args) => args.run(),
            Command::Stations(args) => args.run(),
            Command::Cameras(args) => args.run(),
            Command::Records(args) => args.run(),
            Command::Upstreams(args) => args.run(),
            Command::Explain(args) => args.run(),
            Command::Completions(args) => args.run(Self::command_with_examples()),
            Command::Man(args) => args.run(Self::command_with_examples()),
            Command::TryModel(args) => args.run(),
            Command::RunModel(args) => args.run(),
            Command::RunCamera => commands::cameras::run_for_station(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{config::Config, exit::Exit};

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_command_name_from_another_program_gets_a_tip() {
        let message = |words: &[&str]| {
            let error = Cli::try_parse_from([&["lineside"], words].concat()).expect_err("no such command");
            with_tip(error, words.first().copied()).to_string()
        };
        for (word, command) in [
            ("serve", "lineside up"),
            ("start", "lineside up"),
            ("stop", "drain"),
            ("teach", "lineside models teach"),
        ] {
            let text = message(&[word]);
            assert!(text.contains(command) && !text.contains("similar"), "{text}");
        }
        assert!(message(&["memebrs"]).contains("'members'"));
        let exists = |word: &&str| Cli::command().find_subcommand(word).is_some();
        assert_eq!(FOREIGN_COMMANDS.iter().flat_map(|(words, _)| *words).find(|word| exists(word)), None);
    }

    #[test]
    fn list_is_accepted_after_every_plural_command() {
        let parses = |line: &str| Cli::try_parse_from(format!("lineside {line}").split(' ')).is_ok();
        let root = Cli::command();
        let is_plural = |name: &&str| name.ends_with('s') && !["status", "completions"].contains(name);
        for name in root.get_subcommands().map(clap::Command::get_name).filter(is_plural) {
            assert!(parses(&format!("{name} list --json")), "{name}");
        }
        for line in ["jobs list --status failed", "records list --station list", "stations trigger list"] {
            assert!(parses(line), "{line}");
        }
        for line in ["members lost", "jobs 17 --status failed"] {
            assert!(!parses(line), "{line}");
        }
    }

    /// Commands without `-o json`: they run until they are stopped, write a human-readable file, or have no output.
    const WITHOUT_JSON: [&str; 7] =
        ["up", "node", "gateway", "config check", "models settings", "completions", "man"];

    #[test]
    fn every_command_with_output_supports_json() {
        fn collect(command: &clap::Command, path: &str, lacking: &mut Vec<String>) {
            for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
                collect(sub, format!("{path} {}", sub.get_name()).trim(), lacking);
            }
            let has_json = command
                .get_arguments()
                .any(|flag| flag.get_short() == Some('o') || flag.get_long() == Some("json"));
            if !has_json && !command.has_subcommands() {
                lacking.push(path.to_owned());
            }
        }
        let mut lacking = Vec::new();
        collect(&Cli::command(), "", &mut lacking);
        assert_eq!(lacking, WITHOUT_JSON);
    }

    #[test]
    fn json_is_a_flag_wherever_it_is_an_output_format() {
        let format = |flags: &[&str]| {
            let matches = Cli::command()
                .try_get_matches_from([&["lineside", "models", "history", "a"], flags].concat());
            let history = matches.ok()?.subcommand()?.1.subcommand()?.1.clone();
            history.get_one::<output::Format>("output").copied()
        };
        let (table, json) = (Some(output::Format::Table), Some(output::Format::Json));
        let flags: [&[&str]; 4] = [&[], &["--json"], &["-o", "json"], &["--json", "-o", "table"]];
        assert_eq!(flags.map(format), [table, json, json, None]);
    }

    #[test]
    fn every_command_and_flag_has_help() {
        fn check(command: &clap::Command) {
            assert!(command.get_about().is_some(), "{}", command.get_name());
            for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
                assert!(argument.get_help().is_some(), "{} {}", command.get_name(), argument.get_id());
            }
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }

    #[test]
    fn the_systemd_unit_starts_a_member_and_does_not_restart_on_invalid_settings() {
        let unit = include_str!("../../deploy/config/lineside.service");
        let value = |key: &str| {
            let line = unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
            line.unwrap_or_else(|| panic!("the unit has no {key}"))
        };
        let wrong = [Exit::Config, Exit::Usage].map(|exit| exit.number().to_string());
        assert_eq!(value("RestartPreventExitStatus"), wrong.join(" "));
        assert!(value("ExecReload").contains("-HUP $MAINPID"));
        assert_eq!(value("Type"), "notify");
        let seconds = |key: &str| Duration::from_secs(value(key).parse().expect("whole seconds"));
        assert!(Config::default().member.drain_within + Duration::from_secs(10) <= seconds("TimeoutStopSec"));
        // The gossip thread counts as stuck after five seconds, which shuts the member down gracefully.
        assert!(seconds("WatchdogSec") >= Duration::from_secs(10));
        let command = value("ExecStart").split_whitespace();
        assert!(Cli::try_parse_from(command).is_ok());
    }
}
