//! `lineside certs join`: exchanges a join token for a client identity.

use std::path::PathBuf;

use anyhow::anyhow;
use clap::Args;
use lineside_certs::{Identity, Token};
use lineside_wire::Role;

use super::{create::check_free, identity_json};
use crate::{
    commands::{connect::runtime, unusable::unusable_identity},
    exit::{Exit, OrFail as _, Outcome},
    output::{self, Format, utc},
    shared_args::SettingsArgs,
};

/// `lineside certs join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// The token that `lineside token create --role client` printed
    #[arg(value_parser = token)]
    token: Token,
    /// The directory to create, for --identity of other commands and for programs
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// The client's name, unless the token sets one [default: the host name]
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    settings: SettingsArgs,
}

fn token(text: &str) -> anyhow::Result<Token> {
    text.parse().map_err(|error: lineside_certs::InvalidToken| anyhow!("{error}"))
}

impl JoinArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let Self { token, out, name, settings } = self;
        let name = match name {
            Some(name) => name,
            None => settings.load(Vec::new())?.config.name(),
        };
        // Check first, because the token can be used only once.
        check_free(&out)?;
        let issued = runtime()?.block_on(lineside_client::enrol(&token, Role::Client, &name));
        let issued = issued.or_fail(Exit::Failure, "cannot join the cluster", "")?;
        let what =
            format!("this machine was admitted, but the identity cannot be written to {}", out.display());
        let identity = Identity::store(&out, &issued).and_then(|()| Identity::load(&out));
        let identity = identity.map_err(|error| unusable_identity(&what, &error))?;
        let node = identity.node();
        let name = identity.name();
        let text = format!("client {node} ({name}) in {}\n", out.display());
        format.write(text, &identity_json(identity.role(), node, name, &out))?;
        let expiry = super::local_authority::seconds(identity.not_after());
        output::note(format_args!(
            "\nValid until {}; the client library renews it while a program runs. To use it:\n  lineside \
             members --identity {} --connect {}",
            utc(expiry),
            out.display(),
            token.addresses().first().map_or("HOST", String::as_str),
        ));
        Ok(Exit::Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::certs::tests::TestMachine;

    #[test]
    fn a_malformed_token_is_rejected_by_the_parser() {
        let error = token("ls1.abc").unwrap_err();
        assert!(error.to_string().contains("lineside token create"), "{error}");
    }

    #[test]
    fn a_token_is_not_spent_if_the_directory_has_an_identity() {
        let machine = TestMachine::founded("press");
        let authority = lineside_certs::Authority::load(&machine.authority()).unwrap();
        let order = lineside_certs::TokenOrder {
            role: Role::Client,
            name: None,
            lifetime: lineside_certs::TOKEN_LIFETIME,
            policy: None,
        };
        let token = authority.create_token(&order, super::super::local_authority::now()).unwrap();
        // Nothing listens at this address: the command must fail before it dials.
        let token = token.at(vec!["127.0.0.1:9".to_owned()]);
        let out = machine.data().join(lineside_certs::IDENTITY_DIRECTORY);
        let join = JoinArgs { token, out, name: Some("camera".to_owned()), settings: machine.settings() };
        assert!(join.run(Format::Table).unwrap_err().text().contains("never replaced"));
    }
}
