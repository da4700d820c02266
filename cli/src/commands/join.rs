//! `lineside join`: joins a cluster with a token, so that the member's service can start afterwards.

use anyhow::anyhow;
use clap::Args;
use lineside_certs::Token;
use lineside_wire::Role;

use crate::{
    config::Log,
    exit::{Exit, Failure, Outcome},
    log,
    member::{self, Roles},
    output::{self, Format, FormatArgs},
    shared_args::{SettingsArgs, flags},
};

/// `lineside join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// The token, or the whole join command, that `lineside token create` printed
    #[arg(required = true, value_name = "TOKEN")]
    token: Vec<String>,
    /// The token's role: node or gateway
    #[arg(long, default_value = "node", value_parser = role)]
    role: Role,
    /// The machine's name, unless the token sets one [default: the host name]
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    format: FormatArgs,
}

fn role(text: &str) -> anyhow::Result<Role> {
    match text {
        "node" => Ok(Role::Node),
        "gateway" => Ok(Role::Gateway),
        _ => Err(anyhow!("expected node or gateway; a client joins with: lineside certs join")),
    }
}

impl JoinArgs {
    /// Joins the cluster, without starting the member.
    pub(crate) fn run(self) -> Outcome {
        let Self { token, role, name, settings, format } = self;
        let token = token_from_words(&token)?;
        let config = settings.load(flags([("member.name", "--name", name)]))?.config;
        // The outcome is printed below. The log adds only warnings, such as of a wrong clock.
        log::start(&Log { level: "warn".to_owned(), ..config.log.clone() });
        let roles = Roles { node: role == Role::Node, gateway: role == Role::Gateway };
        let member = member::join(&config, roles, token)?;
        match format.output {
            Format::Json => output::json(&member)?,
            Format::Table => {
                let member::Membership { name, node, cluster, is_new } = &member;
                let how = if *is_new { "is a member of" } else { "was already a member of" };
                output::data(format_args!("{name} ({}) {how} cluster {}\n", node.short(), cluster.short()))?;
                let command = if roles.node { "up" } else { "gateway" };
                output::note(format_args!(
                    "to start it: lineside {command}{}, or its service",
                    config.data_dir_flag()
                ));
            }
        }
        Ok(Exit::Ok)
    }
}

/// Parses the pasted token, which stands alone or at the end of `lineside up --join TOKEN`.
fn token_from_words(words: &[String]) -> Result<Token, Failure> {
    // If it was quoted, the whole line is one argument.
    let token = words.iter().flat_map(|word| word.split_whitespace()).next_back();
    super::member::token(token.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use lineside_wire::wall_clock;

    use super::*;

    #[test]
    fn the_whole_join_command_is_accepted_as_a_token() {
        let authority = tempfile::tempdir().unwrap();
        let now = wall_clock();
        let authority = lineside_certs::Authority::create(&authority.path().join("ca"), "line", now).unwrap();
        let lifetime = lineside_certs::TOKEN_LIFETIME;
        let order = lineside_certs::TokenOrder { role: Role::Node, name: None, lifetime, policy: None };
        let token = authority.create_token(&order, now).unwrap().at(vec!["10.0.0.7:7443".to_owned()]);
        let words = |line: String| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        for line in [token.to_string(), format!("lineside up --join {token}")] {
            assert_eq!(token_from_words(&words(line.clone())).unwrap().to_string(), token.to_string());
            assert_eq!(token_from_words(&[line]).unwrap().to_string(), token.to_string());
        }
        assert_eq!(token_from_words(&words("lineside up".to_owned())).unwrap_err().exit, Exit::Usage);
    }
}
