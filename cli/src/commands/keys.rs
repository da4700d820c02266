//! `lineside keys create | generate | list | update | rotate | revoke`: API keys, for HTTP clients without a certificate.

mod generate;
mod rotate;
mod update;

use std::{io::IsTerminal as _, time::Duration};

use anyhow::anyhow;
use clap::{Args, Subcommand};
use lineside_certs::{
    API_KEY_LIFETIME, API_KEY_LIFETIME_MAX, API_KEY_MARK, AccessRole, ApiKeyId, ApiKeyOrder, ApiKeyRow,
    ApiKeyState, WholeApiKey,
};
use lineside_client::Client;
use lineside_gateway::KeysMode;
use lineside_wire::{ClientPolicy, MemberRow, duration, matches_pattern, spelling};
use serde_json::json;

use super::{
    certs::local_authority::{AuthorityArgs, LocalAuthority, seconds},
    connect::{ask_from_here, identity_here, members},
    gateway_url,
    policy::{PolicyArgs, limit_notes},
};
use crate::{
    commands::unusable::unusable_authority,
    exit::{Exit, Failure, Outcome},
    member::GatewayUrl,
    output::{self, Format, FormatArgs, Table, WithFormat, until, utc},
};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// `lineside keys …`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Create an API key and print it once; only its hash is stored
    Create(CreateArgs),
    /// Generate an API key and print it once; its hash goes into a folder for `lineside apply`
    Generate(generate::GenerateArgs),
    /// List the API keys and their permissions
    List(ListArgs),
    /// Change an API key's rights and limits; its secret stays, and all gateways follow within seconds
    Update(WithFormat<update::UpdateArgs>),
    /// Give an API key a new secret and print it once; the old one works for a while
    Rotate(WithFormat<rotate::RotateArgs>),
    /// Revoke an API key; all gateways reject it within seconds
    Revoke(WithFormat<RevokeArgs>),
}

/// `lineside keys create`.
#[derive(Debug, Args)]
#[command(
    after_help = "By default a key may use all models, has the gateway's rate, no quota and normal priority."
)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    ca: AuthorityArgs,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// The flags that describe a new key.
#[derive(Debug, Args)]
struct OrderArgs {
    /// The key's name, such as the machine or program that uses it
    #[arg(long)]
    name: String,
    #[command(flatten)]
    policy: PolicyArgs,
    /// A predefined set of methods: client runs models, viewer watches stations, operator uses the web UI, engineer
    /// also changes stations [default: client]
    #[arg(long, value_name = "ROLE", value_parser = role, conflicts_with = "method")]
    role: Option<AccessRole>,
    /// When it expires: 12h, 90d or never [default: 365d]
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    expires: Option<Lifetime>,
}

impl OrderArgs {
    fn order(self, what: &str) -> Result<ApiKeyOrder, Failure> {
        let methods = self.role.unwrap_or_default().methods().into();
        let policy = self.policy.apply(ClientPolicy { methods, ..ClientPolicy::default() }, what)?;
        let lifetime = self.expires.unwrap_or(Lifetime(Some(API_KEY_LIFETIME))).0;
        Ok(ApiKeyOrder { name: self.name, policy, lifetime })
    }
}

/// A key's lifetime. `None` means until it is revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lifetime(Option<Duration>);

/// `lineside keys list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    ca: AuthorityArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// `lineside keys revoke`.
#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// The key's id, id prefix or name from `lineside keys list`, or the key itself
    #[arg(value_name = "ID|NAME")]
    what: String,
    #[command(flatten)]
    ca: AuthorityArgs,
}

impl KeysCommand {
    /// Runs the subcommand.
    pub(crate) fn run(self) -> Outcome {
        match self {
            Self::Create(args) => args.run(),
            Self::Generate(args) => args.run(),
            Self::List(args) => args.run(),
            Self::Update(WithFormat { args, format }) => args.run(format.output),
            Self::Rotate(WithFormat { args, format }) => args.run(format.output),
            Self::Revoke(WithFormat { args, format }) => args.run(format.output),
        }
    }
}

/// A newly created key. Not `Debug`, because it contains the secret.
struct NewKey {
    /// The whole key, with the secret.
    key: WholeApiKey,
    name: String,
    policy: ClientPolicy,
    expires: Option<u64>,
}

/// Reads the CA's keys.
fn rows(ca: &LocalAuthority, what: &str) -> Result<Vec<ApiKeyRow>, Failure> {
    ca.authority.keys(ca.now).map_err(|error| unusable_authority(what, &error))
}

/// Finds the live key that a command names.
fn live_key(ca: &LocalAuthority, wanted: &str, what: &str) -> Result<ApiKeyRow, Failure> {
    let row = select(&rows(ca, what)?, &without_secret(wanted))?.clone();
    if row.state == ApiKeyState::Expired {
        return Err(Failure::new(
            Exit::Failure,
            what,
            "it has expired",
            "`lineside keys create` makes a new one",
        ));
    }
    Ok(row)
}

impl CreateArgs {
    fn run(self) -> Outcome {
        let format = self.format.output;
        let (created, ca) = self.create()?;
        let (key, mut described) = (created.key.to_string(), json!(created.policy.describe()));
        (described["id"], described["key"]) = (created.key.id().to_string().into(), key.clone().into());
        (described["name"], described["expires"]) = (created.name.clone().into(), created.expires.into());
        let printed = format.write(format_args!("{key}\n"), &described);
        if let Err(error) = printed {
            return Err(created.revoke_unprinted(&error, &ca));
        }
        let (members, url) = members_and_url(&ca);
        // A key that goes to a file or a program stays off the screen, and stderr may be a log.
        let is_shown = std::io::stdout().is_terminal() && std::io::stderr().is_terminal();
        let ca_pem = identity_here(&ca.config).map(|own| own.identity().trust().authorities_pem());
        let call =
            gateway_url::first_call(&url, if is_shown { &key } else { "$KEY" }, &ca_pem.unwrap_or_default());
        output::note(created.instructions(seconds(ca.now), &ca.config.data_dir_flag()));
        let with_key = if is_shown { "" } else { ", with the key in the variable KEY" };
        output::note(format_args!("To try it, paste this on the client's machine{with_key}:\n\n{call}"));
        for warning in created.warnings(&ca, members.as_deref()) {
            output::note(format_args!("\nwarning: {warning}"));
        }
        ca.warn_of_passphrase();
        Ok(ca.confirm("no gateway knows the key"))
    }

    fn create(self) -> Result<(NewKey, LocalAuthority), Failure> {
        let what = "cannot create an API key";
        let order = self.order.order(what)?;
        let ca = self.ca.open(what)?;
        let key = ca.authority.create_key(&super::connect::local_user(), &order, ca.now);
        let key = key.map_err(|error| unusable_authority(what, &error))?;
        let expires = order.lifetime.map(|lifetime| seconds(ca.now + lifetime));
        Ok((NewKey { key, name: order.name, policy: order.policy, expires }, ca))
    }
}

impl NewKey {
    /// Revokes a key that could not be printed, and returns the failure. It would otherwise stay live for a year by
    /// default, although nobody has it.
    fn revoke_unprinted(&self, error: &anyhow::Error, ca: &LocalAuthority) -> Failure {
        let remedy = if ca.authority.revoke_key(self.key.id(), ca.now).is_ok() {
            "it was revoked, because no one has it: create another one".to_owned()
        } else {
            format!("no one has it: lineside keys revoke {}{}", self.key.id(), ca.config.data_dir_flag())
        };
        Failure::new(
            Exit::Failure,
            "the API key was created but could not be written",
            format!("{error:#}"),
            remedy,
        )
    }

    /// Returns what keeps the key from having its intended effect. Without `members`, the models are not known.
    fn warnings(&self, ca: &LocalAuthority, members: Option<&[MemberRow]>) -> Vec<String> {
        let mut warnings = Vec::new();
        if ca.config.gateway.keys == KeysMode::Optional {
            warnings.push(format!(
                "keys are optional, so a client that omits its key has neither its scope nor its limit.\nTo \
                 require them: lineside config set gateway.keys=required{}",
                ca.config.data_dir_flag()
            ));
        }
        let Some(members) = members else { return warnings };
        let served = members.iter().filter_map(|row| row.member.as_ref()).flat_map(|member| &member.models);
        let routed = ca.config.gateway.routing.routes.iter().map(|route| route.model.as_str());
        let names = Vec::from_iter(served.map(|model| model.name.as_str()).chain(routed));
        for pattern in self.policy.models.iter().filter(|pattern| *pattern != "*") {
            if !names.iter().any(|name| matches_pattern(pattern, name)) {
                let closest = spelling::closest(pattern, names.iter().copied(), |name| name.len() / 3);
                let hint = closest.map_or("`lineside models` lists them".to_owned(), |name| {
                    format!("did you mean {name}?")
                });
                warnings.push(format!("no model matches {pattern} yet: {hint}"));
            }
        }
        warnings
    }

    /// Returns the instructions for the user. `flag` is the `--data-dir` flag that local commands need to find the CA.
    fn instructions(&self, now: u64, flag: &str) -> String {
        let (id, Self { name, policy, expires, .. }) = (self.key.id(), self);
        let ends = match expires {
            Some(expires) => format!("until {} ({})", utc(*expires), until(*expires, now)),
            None => "until it is revoked".to_owned(),
        };
        let limits = limit_notes(policy);
        format!(
            "\nThis is the key of {name:?}. It is shown only once; only its hash is stored.\nIt may call {}, \
             with the models {}, {ends}.{limits}\nTo revoke it: lineside keys revoke {id}{flag}",
            policy.methods.patterns.join(", "),
            policy.models.join(", "),
        )
    }
}

/// Returns the members, if the cluster can be asked, and the URL of a gateway, whether or not one runs.
fn members_and_url(ca: &LocalAuthority) -> (Option<Vec<MemberRow>>, GatewayUrl) {
    let ask = async |client: &Client| {
        let rows = members(client).await?.members;
        Ok((gateway_url::of_cluster(client, &rows).await, rows))
    };
    let (url, rows) = ca.is_published().then(|| ask_from_here(&ca.config, ask).ok()).flatten().unzip();
    (rows, url.flatten().unwrap_or_else(|| gateway_url::of_settings(&ca.config)))
}

impl ListArgs {
    fn run(self) -> Outcome {
        let what = "cannot list the API keys";
        let format = self.format.output;
        let ca = self.ca.open(what)?;
        let rows = rows(&ca, what)?;
        format.write(table(&rows, seconds(ca.now)), &Vec::from_iter(rows.iter().map(ApiKeyRow::describe)))?;
        Ok(Exit::Ok)
    }
}

fn table(rows: &[ApiKeyRow], now: u64) -> Table {
    let mut table = Table::new([
        "ID",
        "NAME",
        "MODELS",
        "METHODS",
        "EXPIRES",
        "STATE",
        "LOCAL-ONLY",
        "LIMIT",
        "QUOTA",
        "PRIORITY",
    ]);
    for row @ ApiKeyRow { policy, .. } in rows {
        let if_live = |text: String| if row.state == ApiKeyState::Live { text } else { String::new() };
        let old_secret = row.previous_expires.map(|end| format!(", old secret {}", until(end, now)));
        table.row([
            row.id.to_string(),
            row.name.clone(),
            policy.models.join(","),
            policy.methods.patterns.join(","),
            if_live(
                row.expires.map_or("never".to_owned(), |end| until(end, now))
                    + &old_secret.unwrap_or_default(),
            ),
            state(row.state).to_owned(),
            if policy.methods.local_only { "yes" } else { "no" }.to_owned(),
            if_live(policy.limit_text()),
            if_live(policy.quota_text()),
            if_live(policy.priority.to_string()),
        ]);
    }
    table
}

const fn state(state: ApiKeyState) -> &'static str {
    match state {
        ApiKeyState::Live => "live",
        ApiKeyState::Expired => "expired",
        ApiKeyState::Revoked => "revoked",
    }
}

impl RevokeArgs {
    fn run(self, format: Format) -> Outcome {
        let (row, ca) = self.revoke()?;
        format.write(format_args!("revoked {} ({})\n", row.id, row.name), &row.describe())?;
        let exit = ca.confirm("gateways accept the key");
        if exit == Exit::Ok && ca.is_published() {
            output::note(
                "\nThe local member now rejects it and tells the others: within five seconds, so does every \
                 gateway that it reaches.",
            );
        }
        Ok(exit)
    }

    fn revoke(self) -> Result<(ApiKeyRow, LocalAuthority), Failure> {
        let what = "cannot revoke the API key";
        let ca = self.ca.open(what)?;
        let fail = |error| unusable_authority(what, &error);
        let rows = ca.authority.keys(ca.now).map_err(fail)?;
        let row = select(&rows, &without_secret(&self.what))?;
        ca.authority.revoke_key_for(&super::connect::local_user(), row.id, ca.now).map_err(fail)?;
        let revoked = ca.authority.keys(ca.now).map_err(fail)?.into_iter().find(|it| it.id == row.id);
        Ok((revoked.unwrap_or_else(|| row.clone()), ca))
    }
}

/// Reduces a whole key to its id, so that the secret never appears in a message. Other text is returned unchanged.
fn without_secret(text: &str) -> String {
    match text.trim().parse::<WholeApiKey>() {
        Ok(key) => key.id().to_string(),
        Err(_) => match text.trim().strip_prefix(API_KEY_MARK).and_then(|rest| rest.split('_').next()) {
            // A truncated key still contains its id.
            Some(id) if id.parse::<ApiKeyId>().is_ok() => id.to_owned(),
            Some(_) => format!("{API_KEY_MARK}..."),
            None => text.to_owned(),
        },
    }
}

/// Finds the one unrevoked key with this name or, failing that, this id prefix.
fn select<'a>(rows: &'a [ApiKeyRow], wanted: &str) -> Result<&'a ApiKeyRow, Failure> {
    let unrevoked = || rows.iter().filter(|row| row.state != ApiKeyState::Revoked);
    let mut found: Vec<_> = unrevoked().filter(|row| row.name == wanted).collect();
    // An expired key leaves its name to a new one.
    if found.iter().any(|row| row.state == ApiKeyState::Live) {
        found.retain(|row| row.state == ApiKeyState::Live);
    }
    if found.is_empty() && !wanted.is_empty() {
        found = unrevoked().filter(|row| row.id.to_string().starts_with(wanted)).collect();
    }
    match found[..] {
        [row] => Ok(row),
        [] => Err(Failure::new(
            Exit::Failure,
            format!("there is no API key {wanted:?}"),
            "no live or expired key has this name or id prefix",
            "`lineside keys list` shows them",
        )),
        _ => {
            let each = |row: &&ApiKeyRow| format!("{} ({}, {})", row.id, row.name, state(row.state));
            let described: Vec<_> = found.iter().map(each).collect();
            let what = format!("{wanted:?} matches {} API keys", found.len());
            Err(Failure::new(
                Exit::Failure,
                what,
                output::abbreviated_list(&described),
                "name one by its id or id prefix",
            ))
        }
    }
}

fn role(text: &str) -> Result<AccessRole, &'static str> {
    match text {
        "client" => Ok(AccessRole::Client),
        "viewer" => Ok(AccessRole::Viewer),
        "operator" => Ok(AccessRole::Operator),
        "engineer" => Ok(AccessRole::Engineer),
        _ => Err("expected client, viewer, operator or engineer"),
    }
}

fn lifetime(text: &str) -> anyhow::Result<Lifetime> {
    if text == "never" {
        return Ok(Lifetime(None));
    }

    let allowed = Duration::from_secs(1)..=API_KEY_LIFETIME_MAX;
    let time = duration::parse(text).filter(|time| allowed.contains(time));
    time.map(|time| Lifetime(Some(time))).ok_or_else(|| {
        let most = API_KEY_LIFETIME_MAX.as_secs() / DAY.as_secs();
        anyhow!("expected a duration from 1s to {most}d, such as 90d, or never")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{certs::tests::TestMachine, policy::known_method};

    fn row(id: u8, name: &str, state: ApiKeyState) -> ApiKeyRow {
        ApiKeyRow {
            id: ApiKeyId([id; 8]),
            name: name.to_owned(),
            created: Some(10),
            expires: Some(100 + 90 * DAY.as_secs()),
            state,
            previous_expires: None,
            policy: ClientPolicy {
                models: vec!["*".to_owned()],
                methods: vec!["infer".to_owned()].into(),
                ..ClientPolicy::default()
            },
        }
    }

    fn create_args(machine: &TestMachine, name: &str) -> CreateArgs {
        CreateArgs {
            ca: machine.ca(),
            order: OrderArgs {
                name: name.to_owned(),
                policy: PolicyArgs::default(),
                role: None,
                expires: None,
            },
            format: FormatArgs { output: Format::Table },
        }
    }

    fn with_flags(mut args: CreateArgs, flags: &[&str]) -> CreateArgs {
        let matches =
            PolicyArgs::augment_args(clap::Command::new("").no_binary_name(true)).get_matches_from(flags);
        args.order.policy = clap::FromArgMatches::from_arg_matches(&matches).unwrap();
        args
    }

    #[test]
    fn a_key_is_shown_once_and_may_run_models_for_a_year() {
        let machine = TestMachine::founded("press");
        let (created, ca) = create_args(&machine, "press-7").create().unwrap();
        assert!(created.key.to_string().starts_with("lsk_"));
        let message = created.instructions(seconds(ca.now), " --data-dir /line");
        assert!(!message.contains(&created.key.to_string()), "the secret is told twice");
        assert!(
            message.contains("It may call infer, models.list, models.get, with the models *, until 20"),
            "{message}"
        );
        assert!(message.contains("(365d)"), "{message}");
        assert!(
            message.ends_with(&format!("keys revoke {} --data-dir /line", created.key.id())),
            "{message}"
        );
        let rows = ca.authority.keys(ca.now).unwrap();
        let text = table(&rows, seconds(ca.now)).to_string();
        assert!(
            text.contains(&created.key.id().to_string()) && text.contains("press-7") && text.contains("live"),
            "{text}"
        );
        assert!(!rows[0].describe().to_string().contains("hash"));

        let mut never = with_flags(create_args(&machine, "weld"), &["--model", "defect*"]);
        never.order.expires = Some(Lifetime(None));
        let (never, ca) = never.create().unwrap();
        let message = never.instructions(seconds(ca.now), "");
        assert!(message.contains("models defect*, until it is revoked"), "{message}");
    }

    #[test]
    fn a_local_only_key_is_listed_as_such_beside_its_methods() {
        let machine = TestMachine::founded("press");
        create_args(&machine, "weld").create().unwrap();
        let (created, ca) = with_flags(create_args(&machine, "press-7"), &["--local-only"]).create().unwrap();
        assert!(created.instructions(seconds(ca.now), "").contains("never go to an upstream"));
        let rows = ca.authority.keys(ca.now).unwrap();
        let listed = |at: usize| rows[at].describe();
        for (json, local_only) in
            [(json!(created.policy.describe()), true), (listed(0), true), (listed(1), false)]
        {
            assert_eq!(json["local_only"], local_only);
            assert_eq!(json["methods"], serde_json::json!(["infer", "models.list", "models.get"]));
        }
        let text = table(&rows, seconds(ca.now)).to_string();
        assert!(text.lines().any(|line| line.contains("press-7") && line.contains(" yes ")), "{text}");
    }

    #[test]
    fn a_key_can_be_revoked_once_by_name_or_by_the_whole_key() {
        let machine = TestMachine::founded("press");
        let (one, _) = create_args(&machine, "press-7").create().unwrap();
        let (two, _) = create_args(&machine, "weld").create().unwrap();
        let revoke = |what: &str| {
            RevokeArgs { what: what.to_owned(), ca: machine.ca() }.revoke().map(|(row, _)| row.id.to_string())
        };
        assert_eq!(revoke("weld").unwrap(), two.key.id().to_string());
        assert!(revoke("weld").unwrap_err().text().contains("keys list"));
        assert_eq!(revoke(&one.key.to_string()).unwrap(), one.key.id().to_string());
        let (_, _) = create_args(&machine, "press-7").create().unwrap();
        assert!(create_args(&machine, "press-7").create().err().unwrap().text().contains("keys rotate"));
    }

    #[test]
    fn a_key_that_could_not_be_printed_is_revoked() {
        let machine = TestMachine::founded("press");
        let (created, ca) = create_args(&machine, "press-7").create().unwrap();
        let message = created.revoke_unprinted(&anyhow::anyhow!("no space left"), &ca).text();
        assert!(message.contains("no space left") && message.contains("was revoked"), "{message}");
        assert!(!message.contains(&created.key.to_string()));
        let rows = ca.authority.keys(ca.now).unwrap();
        assert_eq!(rows.iter().map(|row| row.state).collect::<Vec<_>>(), [ApiKeyState::Revoked]);
    }

    #[test]
    fn a_key_is_selected_by_name_or_id_prefix_unless_it_is_revoked() {
        let rows = [
            row(0x1a, "press", ApiKeyState::Live),
            row(0x1b, "press", ApiKeyState::Revoked),
            row(0x1c, "1a", ApiKeyState::Expired),
        ];
        assert_eq!(select(&rows, "press").unwrap().id, ApiKeyId([0x1a; 8]));
        assert_eq!(select(&rows, "1a").unwrap().name, "1a", "a name outranks an id");
        assert_eq!(select(&rows, "1a1a").unwrap().name, "press");
        assert!(select(&rows, "1").unwrap_err().text().contains("matches 2 API keys"));
        for nothing in ["", "1b", "ff"] {
            assert!(select(&rows, nothing).is_err(), "{nothing}");
        }
        let text = table(&rows, 100).to_string();
        assert!(text.contains("90d") && text.contains("revoked") && text.contains("expired"), "{text}");
        let truncated = "lsk_1a1a1a1a1a1a1a1a_BwcH";
        assert_eq!(
            [without_secret(truncated), without_secret("lsk_secret"), without_secret("press")],
            ["1a1a1a1a1a1a1a1a", "lsk_...", "press"]
        );
    }

    #[test]
    fn invalid_methods_lifetimes_and_models_are_rejected() {
        assert!(
            known_method("infer").is_ok() && known_method("models.*").is_ok() && known_method("*").is_ok()
        );
        assert!(known_method("model.list").unwrap_err().to_string().contains("did you mean models.list?"));
        assert!(known_method("xyzzy*").unwrap_err().to_string().contains("cluster.members"));
        assert_eq!(lifetime("90d").unwrap(), Lifetime(Some(90 * DAY)));
        assert_eq!(lifetime("12h").unwrap(), Lifetime(Some(DAY / 2)));
        assert_eq!(lifetime("never").unwrap(), Lifetime(None));
        let wrong = ["0d", "4000d", "99999999999999999999d", "-1d", "90", "soon", "d", ""];
        assert!(wrong.iter().all(|text| lifetime(text).is_err()));
        let machine = TestMachine::founded("press");
        let result = with_flags(create_args(&machine, "press-7"), &["--model", "../x"]).create();
        assert!(result.err().unwrap().text().contains("../x"));
        let elsewhere = TestMachine::empty("weld");
        assert!(create_args(&elsewhere, "press-7").create().err().unwrap().text().contains("on a CA host"));
    }
}
