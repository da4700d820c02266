//! `lineside keys update`: changes a key's rate limit, and keeps its secret.

use std::{num::NonZeroU32, str::FromStr};

use clap::{ArgGroup, Args};
use lineside_certs::{ApiKeyRow, ApiKeyState};
use lineside_wire::{KeyLimit, Rate};

use super::{KeyList, ListedKey, describe_limit, select, without_secret};
use crate::{
    commands::{
        certs::local_authority::{AuthorityArgs, LocalAuthority},
        connect::local_user,
        unusable::unusable_authority,
    },
    exit::{Exit, Failure, Outcome},
    output::Format,
};

const WHAT: &str = "cannot update the API key";

/// `lineside keys update`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub(crate) struct UpdateArgs {
    /// The key's id, id prefix or name from `lineside keys list`, or the key itself
    #[arg(value_name = "ID|NAME")]
    what: String,
    /// Requests per second such as 10 or 0.5, a rate such as 100/min, or default for the gateway's limit
    #[arg(long, value_name = "RATE", group = "change")]
    rate: Option<OrDefault<Rate>>,
    /// Requests at once, or default for one second's worth
    #[arg(long, value_name = "N", group = "change")]
    burst: Option<OrDefault<NonZeroU32>>,
    #[command(flatten)]
    ca: AuthorityArgs,
}

/// A flag's value, or `None` for the word `default`.
#[derive(Clone, Copy, Debug)]
struct OrDefault<T>(Option<T>);

impl<T: FromStr> FromStr for OrDefault<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        (text != "default").then(|| text.parse()).transpose().map(Self)
    }
}

impl UpdateArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let ca = self.ca.open(WHAT)?;
        let list = KeyList::read(&ca, WHAT)?;
        let row = select(&list.rows, &without_secret(&self.what))?;
        if row.state == ApiKeyState::Expired {
            return Err(Failure::new(
                Exit::Failure,
                WHAT,
                "it has expired",
                "`lineside keys create` makes a new one",
            ));
        }
        let before = list.limit(row);
        let after = KeyLimit::updated(before, self.rate.map(|rate| rate.0), self.burst.map(|burst| burst.0))
            .map_err(|why| Failure::new(Exit::Usage, WHAT, why, "add --rate, such as --rate 100/min"))?;
        update(&ca, row, after)?;

        let list = KeyList::read(&ca, WHAT)?;
        let row = list.rows.iter().find(|updated| updated.id == row.id).unwrap_or(row);
        let [before, after] = [before, after].map(describe_limit);
        let line = format!("updated {} ({}): {before} -> {after}\n", row.id, row.name);
        format.write(line, &ListedKey::new(row, list.limit(row)))?;
        Ok(ca.confirm("gateways apply the previous limit"))
    }
}

fn update(ca: &LocalAuthority, row: &ApiKeyRow, limit: Option<KeyLimit>) -> Result<(), Failure> {
    let updated = ca.authority.update_key(&local_user(), row.id, limit, ca.now);
    updated.map_err(|error| unusable_authority(WHAT, &error))
}
