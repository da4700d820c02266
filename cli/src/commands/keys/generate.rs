//! `lineside keys generate`: makes a key without a cluster, for a folder that `lineside apply` takes there.

use std::path::PathBuf;

use clap::Args;
use lineside_certs::{KeyGrant, StatedKey, WholeApiKey};
use lineside_wire::{ContentHash, time::unix_seconds, wall_clock};
use serde_json::json;

use super::OrderArgs;
use crate::{
    commands::folder::add_key,
    exit::{Exit, Outcome},
    output::{self, FormatArgs},
};

/// `lineside keys generate`.
#[derive(Debug, Args)]
pub(crate) struct GenerateArgs {
    /// The folder whose clients.toml gets the key
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl GenerateArgs {
    pub(super) fn run(self) -> Outcome {
        let (order, key, now) =
            (self.order.order("no key was generated")?, WholeApiKey::random(), unix_seconds(wall_clock()));
        let (name, expires) = (order.name, order.lifetime.map(|lifetime| now + lifetime.as_secs()));
        let grant =
            KeyGrant { hash: ContentHash::from_bytes(key.hash()), previous: None, policy: order.policy };
        add_key(
            &self.directory,
            StatedKey { id: key.id(), name: name.clone(), expires, grant: Some(grant) },
            now,
        )?;
        let described = json!({"id": key.id(), "name": name, "expires": expires, "key": key.to_string()});
        self.format.output.write(format_args!("{key}\n"), &described)?;
        output::note(format_args!(
            "\nThis is the key of {name:?}. It is shown only once, and works once the folder is applied."
        ));
        Ok(Exit::Ok)
    }
}
