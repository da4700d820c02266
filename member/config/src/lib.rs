//! The settings of a member: file < pushed settings < environment < flags.
//!
//! Every setting is one row of `keys::KEYS`, with its name, allowed values and description. The sample file, `config
//! show`, the error messages and the documentation test are all derived from that table. Arrays of tables (`brokers`,
//! `upstreams`, `routes`, `stations`) have their own rows, which `tables` reads.
//!
//! # Files
//!
//! - A station's history: `stations/history.rs`.
//! - What an engineer may push, and who signs it: `stations/draft.rs`, `member/commissioning/src/stations.rs`.
//! - A setting: a row in `keys.rs`, or of a table in `tables.rs`.
//! - Pushed settings: `revisions.rs`, `member/control/src/pushed_settings/`.

#![expect(missing_docs, reason = "some items are public for `lineside-member` only")]

mod brokers;
pub mod edit;
mod error;
mod files;
pub mod history;
mod keys;
pub mod layers;
mod load;
pub mod merge;
mod migrate;
mod named_file;
mod origin;
mod push_header;
mod pushed;
mod reload;
mod restored;
pub mod revisions;
mod routes;
mod sections;
mod setting;
mod settings;
mod show;
mod stations;
mod tables;
#[cfg(test)]
mod tests;
mod units;
mod upstreams;

pub use lineside_gateway::{GatewayConfig, JobsConfig, Tls};
pub use lineside_jobs::ReplicationSecret;

pub use error::{InvalidConfig, Mistake};
pub use files::SECRETS_DIRECTORY;
pub use keys::is_level;
pub use load::{ConfigSource, Flag, PORTS_FILE, Sources, load_pushed};
pub use named_file::{NamedFile, PushedFile};
pub use origin::Origin;
pub use push_header::{PushHeader, Stamp};
pub use pushed::{Beginning, PushedSettings};
pub use reload::{BrokerChange, ChangedKeys};
pub use restored::{RESTORED_FILE, restored_settings};
pub use revisions::{ChangeError, next_counter};
pub use sections::{
    ADDRESS_FILE, Backup, Certs, Config, Control, DEFAULT_PORT, Log, LogFormat, MaybeFile, Member, Node,
    Preset, host_name,
};
pub use settings::Settings;
pub use show::{Style, sample};
pub use stations::retention::trim_superseded;
pub use stations::{draft, history as station_history, judging::Judging, recipes};
pub use units::Size;
