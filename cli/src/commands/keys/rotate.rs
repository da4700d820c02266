//! `lineside keys rotate`: gives a key a new secret, and keeps all else.

use std::time::Duration;

use clap::Args;
use lineside_certs::KeyRotation;
use lineside_wire::duration;

use super::{Lifetime, lifetime, live_key};
use crate::{
    commands::{
        certs::local_authority::{AuthorityArgs, seconds},
        connect::local_user,
        unusable::unusable_authority,
    },
    exit::{Exit, Failure, Outcome},
    output::{self, Format, until, utc},
};

const WHAT: &str = "cannot rotate the API key";

/// `lineside keys rotate`.
#[derive(Debug, Args)]
#[command(after_help = "The key keeps its id, and with that its policy, limits, usage and jobs.")]
pub(crate) struct RotateArgs {
    /// The key's id, id prefix or name from `lineside keys list`, or the key itself
    #[arg(value_name = "ID|NAME")]
    what: String,
    /// How long the old secret still works; 0s if it has leaked
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = grace)]
    grace: Duration,
    /// When the key expires, from now: 12h, 90d or never [default: as before]
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    expires: Option<Lifetime>,
    #[command(flatten)]
    ca: AuthorityArgs,
}

impl RotateArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let ca = self.ca.open(WHAT)?;
        let before = live_key(&ca, &self.what, WHAT)?;
        // Only two secrets are valid, so a command that is repeated would lock out the clients of the oldest.
        if let Some(end) = before.previous_expires.filter(|_| !self.grace.is_zero()) {
            let why =
                format!("its secret before the last rotation works until {}, and would end now", utc(end));
            return Err(Failure::new(
                Exit::Failure,
                WHAT,
                why,
                "wait until then, or end both secrets with --grace 0s",
            ));
        }
        let rotation = KeyRotation { grace: self.grace, lifetime: self.expires.map(|lifetime| lifetime.0) };
        let key = ca.authority.rotate_key(&local_user(), before.id, rotation, ca.now);
        let key = key.map_err(|error| unusable_authority(WHAT, &error))?.to_string();
        let row = live_key(&ca, &key, WHAT)?;
        let mut described = row.describe();
        described["key"] = key.clone().into();
        format.write(format_args!("{key}\n"), &described)?;
        let ends = |end: u64| format!("until {} ({})", utc(end), until(end, seconds(ca.now)));
        output::note(format_args!(
            "\nThis is the new key of {:?}. It is shown only once, and works {}.\nThe old one works {}.",
            row.name,
            row.expires.map_or("until it is revoked".to_owned(), ends),
            row.previous_expires.map_or("no longer".to_owned(), ends),
        ));
        Ok(ca.confirm("gateways accept only the old secret"))
    }
}

fn grace(text: &str) -> Result<Duration, &'static str> {
    duration::parse(text).ok_or("expected a duration such as 24h, 7d or 0s")
}
