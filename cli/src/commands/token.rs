//! `lineside token create | list | revoke`: single-use tokens with which machines join the cluster.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use anyhow::anyhow;
use clap::{Args, Subcommand};
use lineside_certs::{TOKEN_LIFETIME, TOKEN_LIFETIME_MAX, Token, TokenOrder, TokenRow, TokenState};
use lineside_wire::{ClientPolicy, Role, duration};
use serde::Serialize;

use super::{
    certs::local_authority::{AuthorityArgs, LocalAuthority, seconds},
    connect::running_here,
    policy::{PolicyArgs, limit_notes},
};
use crate::{
    commands::unusable::unusable_authority,
    exit::{Exit, Failure, Outcome},
    member,
    output::{self, Format, FormatArgs, Table, WithFormat, until, utc},
};

/// The prefix of every token.
const TOKEN_PREFIX: &str = "ls1";

/// `lineside token …`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Print a join command for one machine
    Create(CreateArgs),
    /// List tokens, and who used them
    List(ListArgs),
    /// Revoke an unused token
    Revoke(WithFormat<RevokeArgs>),
}

/// `lineside token create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    ca: AuthorityArgs,
    /// The machine's role: node (for `up`, `node` and `gateway`), gateway or client
    #[arg(long, default_value = "node", value_parser = token_role)]
    role: Role,
    /// The machine's name [default: the machine chooses]
    #[arg(long)]
    name: Option<String>,
    /// When the token expires, at most 24h [default: 15m]
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    ttl: Option<Duration>,
    /// The address of a CA host, HOST or HOST:PORT; repeatable [default: the local member's addresses]
    #[arg(long, value_name = "ADDR", value_parser = address)]
    address: Vec<String>,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten, next_help_heading = "With --role client")]
    policy: PolicyArgs,
}

/// `lineside token list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    ca: AuthorityArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// `lineside token revoke`.
#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// The token's id or id prefix from `lineside token list`, or the token itself
    id: String,
    #[command(flatten)]
    ca: AuthorityArgs,
}

impl TokenCommand {
    /// Runs the subcommand.
    pub(crate) fn run(self) -> Outcome {
        match self {
            Self::Create(args) => args.run(),
            Self::List(args) => args.run(),
            Self::Revoke(WithFormat { args, format }) => args.run(format.output),
        }
    }
}

/// A newly created token.
#[derive(Debug, Serialize)]
struct NewToken {
    id: String,
    /// The command to paste, with the secret.
    line: String,
    token: String,
    expires: u64,
    role: Role,
    name: Option<String>,
    addresses: Vec<String>,
    #[serde(skip)]
    policy: Option<ClientPolicy>,
}

impl CreateArgs {
    fn run(self) -> Outcome {
        let format = self.format.output;
        let has_named_address = !self.address.is_empty();
        let (created, ca) = self.create()?;
        match format {
            Format::Json => output::json(&created)?,
            Format::Table => output::data(format_args!("{}\n", created.line))?,
        }
        output::note(created.instructions(seconds(ca.now), &ca.config.data_dir_flag()));
        let caveat = if has_named_address {
            "the token works only while one does, and still expires"
        } else {
            "the token works only while one does, still expires, and has the address from the settings"
        };
        ca.warn(caveat);
        Ok(Exit::Ok)
    }

    fn create(self) -> Result<(NewToken, LocalAuthority), Failure> {
        let what = "cannot create a token";
        let ca = self.ca.open(what)?;
        let addresses = addresses(self.address, &ca)?;
        let lifetime = self.ttl.unwrap_or(TOKEN_LIFETIME);
        let policy = (!self.policy.is_empty())
            .then(|| self.policy.apply(ClientPolicy::default(), what))
            .transpose()?;
        let order = TokenOrder { role: self.role, name: self.name.clone(), lifetime, policy };
        let token = ca.authority.create_token(&order, ca.now);
        let token = token.map_err(|error| unusable_authority(what, &error))?.at(addresses);
        let created = NewToken {
            id: token.id().to_string(),
            line: member::join_line(self.role, &token),
            token: token.to_string(),
            expires: seconds(ca.now + lifetime),
            role: self.role,
            name: self.name,
            addresses: token.addresses().to_vec(),
            policy: order.policy,
        };
        Ok((created, ca))
    }
}

impl NewToken {
    /// Returns the instructions for the user. `flag` is the `--data-dir` flag that local commands need to find the CA.
    fn instructions(&self, now: u64, flag: &str) -> String {
        let name = self.name.as_ref().map(|name| format!(" named {name:?}")).unwrap_or_default();
        let mut text = format!(
            "\nRun it on the machine that is to be a {}{name}.\nIt works once, until {} ({}), for anyone who \
             has it.\nTo revoke it: lineside token revoke {}{flag}",
            self.role,
            utc(self.expires),
            until(self.expires, now),
            self.id,
        );
        if let Some(policy) = &self.policy {
            text.push_str(&format!(
                "\n\nThe client may use the models {}.{}",
                policy.models.join(", "),
                limit_notes(policy)
            ));
        }
        if self.addresses.iter().all(|address| is_loopback(address)) {
            text.push_str(
                "\n\nwarning: no other machine reaches the address in it; name one that they reach with --address",
            );
        }
        text
    }
}

/// Returns the token's addresses: those in `named`, else the local member's, else those that it would listen on.
fn addresses(named: Vec<String>, ca: &LocalAuthority) -> Result<Vec<String>, Failure> {
    if !named.is_empty() {
        return Ok(named);
    }
    let found = match running_here(&ca.config) {
        Ok(running) if running.reachable.is_empty() => vec![running.members],
        Ok(running) => running.reachable,
        Err(_) => member::reachable(&ca.config),
    };
    if found.is_empty() {
        Err(Failure::new(
            Exit::Failure,
            "cannot create a token",
            "it would have no address to join: this machine has none that others reach, or its port is not \
             known before the member runs",
            "name the address with --address HOST:PORT",
        ))
    } else {
        Ok(found.iter().map(SocketAddr::to_string).collect())
    }
}

fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

impl ListArgs {
    fn run(self) -> Outcome {
        let what = "cannot list the tokens";
        let ca = self.ca.open(what)?;
        let rows = ca.authority.tokens(ca.now).map_err(|error| unusable_authority(what, &error))?;
        match self.format.output {
            Format::Json => output::json(&rows)?,
            Format::Table => output::data(table(&rows, seconds(ca.now)))?,
        }
        Ok(Exit::Ok)
    }
}

fn table(rows: &[TokenRow], now: u64) -> Table {
    let mut table = Table::new(["ID", "ROLE", "NAME", "STATE", "ENDS", "USED BY"]);
    for row in rows {
        table.row([
            row.id.to_string(),
            row.role.to_string(),
            row.name.clone().unwrap_or_default(),
            state(row.state).to_owned(),
            match row.state {
                TokenState::Open => until(row.expires, now),
                TokenState::Used | TokenState::Expired | TokenState::Revoked => String::new(),
            },
            row.used_by.map(|node| node.short()).unwrap_or_default(),
        ]);
    }
    table
}

const fn state(state: TokenState) -> &'static str {
    match state {
        TokenState::Open => "open",
        TokenState::Used => "used",
        TokenState::Expired => "expired",
        TokenState::Revoked => "revoked",
    }
}

impl RevokeArgs {
    fn run(self, format: Format) -> Outcome {
        let revoked = self.revoke()?;
        format.write(format_args!("revoked {revoked}\n"), &serde_json::json!({"id": revoked}))?;
        Ok(Exit::Ok)
    }

    fn revoke(self) -> Result<String, Failure> {
        let what = "cannot revoke the token";
        let ca = self.ca.open(what)?;
        let fail = |error| unusable_authority(what, &error);
        let rows = ca.authority.tokens(ca.now).map_err(fail)?;
        let row = select(&rows, &id(&self.id))?;
        if ca.authority.revoke_token(row.id, ca.now).map_err(fail)? {
            Ok(row.id.to_string())
        } else {
            Err(not_open(row, &ca.config.data_dir_flag()))
        }
    }
}

/// Reduces a whole token or join command to the token's id, so that the secret never appears in a message.
fn id(text: &str) -> String {
    let last = text.split_whitespace().last().unwrap_or_default();
    match last.parse::<Token>() {
        Ok(token) => token.id().to_string(),
        Err(_) if text.contains(TOKEN_PREFIX) => "ls1...".to_owned(),
        Err(_) => text.to_owned(),
    }
}

/// Finds the one token with this id prefix.
fn select<'a>(rows: &'a [TokenRow], wanted: &str) -> Result<&'a TokenRow, Failure> {
    let begins = |row: &&TokenRow| !wanted.is_empty() && row.id.to_string().starts_with(wanted);
    let found: Vec<_> = rows.iter().filter(begins).collect();
    match found[..] {
        [row] => Ok(row),
        [] => Err(Failure::new(
            Exit::Failure,
            format!("there is no token {wanted:?}"),
            "tokens are forgotten a day after they expire",
            "`lineside token list` shows the ids; pass an id or id prefix",
        )),
        _ => {
            let ids: Vec<_> = found.iter().map(|row| row.id.to_string()).collect();
            let what = format!("{wanted:?} matches {} tokens", ids.len());
            Err(Failure::new(Exit::Failure, what, output::abbreviated_list(&ids), "pass a longer id prefix"))
        }
    }
}

fn not_open(row: &TokenRow, flag: &str) -> Failure {
    let what = format!("the token {} cannot be revoked", row.id);
    let (why, remedy) = match (row.state, row.used_by) {
        (TokenState::Used, Some(node)) => (
            format!("the machine {node} has used it"),
            format!("to revoke that machine: lineside certs revoke {node}{flag}"),
        ),
        (TokenState::Used, None) | (TokenState::Open, _) => {
            ("it was used just now".to_owned(), "`lineside certs issued` shows by whom".to_owned())
        }
        (TokenState::Expired, _) => ("it has already expired".to_owned(), String::new()),
        (TokenState::Revoked, _) => ("it was already revoked".to_owned(), String::new()),
    };
    Failure::new(Exit::Failure, what, why, remedy)
}

/// Parses a role that a token can grant.
fn token_role(text: &str) -> anyhow::Result<Role> {
    match text.parse() {
        Ok(role @ (Role::Node | Role::Gateway | Role::Client)) => Ok(role),
        Ok(Role::Admin) => {
            Err(anyhow!("a token cannot create an admin; on the CA host: lineside certs admin"))
        }
        Err(_) => Err(anyhow!("expected node, gateway or client")),
    }
}

fn lifetime(text: &str) -> anyhow::Result<Duration> {
    let allowed = Duration::from_secs(1)..=TOKEN_LIFETIME_MAX;
    duration::parse(text)
        .filter(|time| allowed.contains(time))
        .ok_or_else(|| anyhow!("expected a duration from 1s to 24h, such as 15m"))
}

fn address(text: &str) -> anyhow::Result<String> {
    Token::address(text).map_err(anyhow::Error::from)
}

#[cfg(test)]
mod tests {
    use lineside_certs::TokenId;
    use lineside_wire::NodeId;

    use super::*;
    use crate::commands::certs::tests::TestMachine;

    fn row(id: u8, state: TokenState) -> TokenRow {
        let used_by = (state == TokenState::Used).then_some(NodeId::from_bytes([9; 16]));
        TokenRow { id: TokenId([id; 8]), role: Role::Node, name: None, expires: 650, state, used_by }
    }

    fn create_args(machine: &TestMachine, role: Role) -> CreateArgs {
        CreateArgs {
            policy: PolicyArgs::default(),
            ca: machine.ca(),
            role,
            name: Some("weld".to_owned()),
            ttl: None,
            address: vec!["10.0.0.7:7443".to_owned()],
            format: FormatArgs { output: Format::Table },
        }
    }

    #[test]
    fn a_token_is_one_line_to_paste_for_its_role() {
        let machine = TestMachine::founded("press");
        let begins = ["lineside up --join ls1.", "lineside gateway --join ls1.", "lineside certs join ls1."];
        for (role, begin) in [Role::Node, Role::Gateway, Role::Client].into_iter().zip(begins) {
            let (created, ca) = create_args(&machine, role).create().unwrap();
            assert!(created.line.starts_with(begin) && !created.line.contains('\n'), "{}", created.line);
            assert!(created.token.ends_with("@10.0.0.7:7443"), "{}", created.token);
            let message = created.instructions(seconds(ca.now), " --data-dir /line");
            assert!(!message.contains(&created.token), "the secret is told twice");
            assert!(message.ends_with(&format!("token revoke {} --data-dir /line", created.id)), "{message}");
            let token: Token = created.token.parse().unwrap();
            assert_eq!(token.id().to_string(), created.id);
        }
    }

    #[test]
    fn a_token_can_be_listed_and_revoked_once() {
        let machine = TestMachine::founded("press");
        let (created, ca) = create_args(&machine, Role::Node).create().unwrap();
        let rows = ca.authority.tokens(ca.now).unwrap();
        let text = table(&rows, seconds(ca.now)).to_string();
        assert!(text.contains(&created.id) && text.contains("weld") && text.contains("open"), "{text}");

        let revoke = || RevokeArgs { id: created.id[..4].to_owned(), ca: machine.ca() }.revoke();
        assert_eq!(revoke().unwrap(), created.id);
        assert!(revoke().unwrap_err().text().contains("already revoked"));
    }

    #[test]
    fn a_token_is_selected_by_id_prefix() {
        let rows = [row(0x1a, TokenState::Open), row(0x1b, TokenState::Used), row(0x2c, TokenState::Expired)];
        assert_eq!(select(&rows, "2").unwrap().id, TokenId([0x2c; 8]));
        assert!(select(&rows, "1").unwrap_err().text().contains("matches 2 tokens"));
        for nothing in ["", "ff"] {
            assert!(select(&rows, nothing).unwrap_err().text().contains("token list"));
        }
        assert!(not_open(&rows[1], "").text().contains("certs revoke 0909"));
        assert!(not_open(&rows[2], "").text().contains("expired"));
    }

    #[test]
    fn a_whole_token_is_accepted_as_its_id_and_its_secret_is_not_repeated() {
        let machine = TestMachine::founded("press");
        let (created, _) = create_args(&machine, Role::Node).create().unwrap();
        assert_eq!([id("1a"), id("ls1.half.of.it"), id(&created.line)], ["1a", "ls1...", &created.id]);
        let revoke = |text: &str| RevokeArgs { id: text.to_owned(), ca: machine.ca() }.revoke();
        assert_eq!(revoke(&created.line).unwrap(), created.id);
        assert!(revoke(&created.token).unwrap_err().text().contains("already revoked"));
    }

    #[test]
    fn invalid_roles_lifetimes_and_addresses_are_rejected() {
        assert_eq!(token_role("gateway").unwrap(), Role::Gateway);
        assert!(token_role("admin").unwrap_err().to_string().contains("certs admin"));
        assert!(token_role("root").is_err());
        assert_eq!(lifetime("2h").unwrap(), Duration::from_secs(7200));
        assert!(["0s", "25h", "15", "soon"].iter().all(|text| lifetime(text).is_err()));
        assert_eq!(address("10.0.0.7").unwrap(), "10.0.0.7:7443");
        assert!(address("10.0.0.7:0").is_err());
    }

    #[test]
    fn loopback_addresses_are_recognised() {
        let loopback = ["127.0.0.1:7443", "[::1]:7443", "localhost:7443"];
        assert!(loopback.into_iter().all(is_loopback));
        assert!(!["10.0.0.7:7443", "press:7443", "[fd00::7]:7443"].into_iter().any(is_loopback));
    }
}
