//! The settings of jobs.

use std::{path::PathBuf, time::Duration};

use lineside_jobs::{NatsConfig, Password, ReplicationSecret, check_replication, check_servers};

/// How jobs are stored and run: the section `[jobs]` of the settings file.
#[derive(Clone, Debug, PartialEq)]
pub struct JobsConfig {
    /// Whether the gateway accepts jobs.
    pub enabled: bool,
    /// The maximum number of jobs that are stored, in any state.
    pub count_max: u32,
    /// The maximum number of bytes of stored requests and responses.
    pub bytes_max: u64,
    /// The share of the disk that stays free, in percent.
    pub disk_free_percent: u8,
    /// How long results are kept.
    pub keep_results: Duration,
    /// How long failed jobs are kept.
    pub keep_failures: Duration,
    /// The timeout of one run.
    pub run_max: Duration,
    /// The hosts to which webhooks may be sent.
    pub webhook_hosts: Vec<String>,
    /// The file with the key that signs webhooks. `None` uses a file in the jobs' directory.
    pub webhook_key: Option<PathBuf>,
    /// The CA file for HTTPS webhooks. `None` uses the system's CAs.
    pub webhook_ca: Option<PathBuf>,
    /// URL of the HTTP proxy for webhooks; `None` connects directly, whatever the environment says.
    pub webhook_proxy: Option<String>,
    /// The members that run replication servers, in the order of their numbers. If this and `nats` are empty, jobs are
    /// stored only on this machine's disk.
    pub engine: Vec<String>,
    /// The secret with which members authenticate to these servers.
    pub engine_secret: Option<ReplicationSecret>,
    /// The plant's own NATS servers that replicate jobs.
    pub nats: Vec<String>,
    /// The file with the password of the user in the `nats` URLs.
    pub nats_password_file: Option<PathBuf>,
    /// The CA file for connections to the `nats` servers. `None` uses the system's CAs.
    pub nats_ca: Option<PathBuf>,
    /// Whether jobs are rejected while they cannot be replicated.
    pub nats_required: bool,
    /// How long a member may be silent before others take over its jobs.
    pub takeover_after: Duration,
}

impl JobsConfig {
    /// # Errors
    /// The replication settings are invalid. The error has the setting's name and the reason.
    pub fn check(&self) -> Result<(), (&'static str, String)> {
        if self.is_replicated() {
            let setting = if self.engine.is_empty() { "jobs.nats" } else { "jobs.engine" };
            check_replication().map_err(|why| (setting, why))?;
        }
        check_servers(&self.nats).map_err(|why| ("jobs.nats", why))?;
        check_members(&self.engine).map_err(|why| ("jobs.engine", why))?;
        let why = match (&*self.engine, &*self.nats, &self.engine_secret) {
            ([], ..) | (_, [], Some(_)) => return Ok(()),
            (_, [], None) => {
                "it is set without jobs.engine_secret: `lineside jobs engine add` sets both everywhere"
            }
            (_, [_, ..], _) => "jobs.nats also names replication servers: set only one of the two",
        };
        Err(("jobs.engine", why.to_owned()))
    }

    /// Returns whether replication is configured.
    pub(super) fn is_replicated(&self) -> bool {
        !self.engine.is_empty() || !self.nats.is_empty()
    }

    /// Returns the replication servers, if any. Servers that members run have no address until their ports are
    /// forwarded.
    pub(super) fn replication_servers(&self) -> Option<NatsConfig> {
        if !self.engine.is_empty() {
            return self.forwarded_servers(&[]);
        }
        (!self.nats.is_empty()).then(|| NatsConfig {
            servers: self.nats.clone(),
            members: Vec::new(),
            password: self.nats_password_file.clone().map(Password::File),
            ca_file: self.nats_ca.clone(),
            is_required: self.nats_required,
            takeover_after: self.takeover_after,
        })
    }

    /// Returns the servers of `engine` for [`Jobs::replicate_to`](crate::state::Jobs::replicate_to), each reached
    /// through the corresponding loopback port in `ports`. Returns `None` if `engine` is empty.
    pub fn forwarded_servers(&self, ports: &[u16]) -> Option<NatsConfig> {
        (!self.engine.is_empty()).then(|| NatsConfig {
            servers: ports.iter().copied().map(NatsConfig::forwarded).collect(),
            members: self.engine.clone(),
            password: self.engine_secret.clone().map(Password::Value),
            ca_file: None,
            is_required: self.nats_required,
            takeover_after: self.takeover_after,
        })
    }
}

/// Checks that these members can form a replication cluster.
fn check_members(members: &[String]) -> Result<(), String> {
    let is_duplicate = |(at, name)| members[..at].contains(name);
    let why = match members.len() {
        0 | 1 | 3 | 5 if !members.iter().enumerate().any(is_duplicate) => return Ok(()),
        2 => {
            "two members have no majority if one fails: name a third one, which may be any PC and needs no \
             models"
        }
        0 | 1 | 3 | 5 => "it names a member twice",
        _ => "name one, three or five members",
    };
    Err(why.to_owned())
}

impl Default for JobsConfig {
    fn default() -> Self {
        const DAY: Duration = Duration::from_secs(24 * 3600);
        Self {
            enabled: true,
            count_max: 1_000_000,
            bytes_max: 10 << 30,
            disk_free_percent: 10,
            keep_results: DAY,
            keep_failures: DAY.saturating_mul(30),
            run_max: Duration::from_secs(3600),
            webhook_hosts: Vec::new(),
            webhook_key: None,
            webhook_ca: None,
            webhook_proxy: None,
            engine: Vec::new(),
            engine_secret: None,
            nats: Vec::new(),
            nats_password_file: None,
            nats_ca: None,
            nats_required: true,
            takeover_after: Duration::from_secs(60),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(members: &[&str], secret: Option<ReplicationSecret>, nats: &[&str]) -> Result<(), String> {
        let all = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
        let (engine, nats) = (all(members), all(nats));
        let config = JobsConfig { engine, engine_secret: secret, nats, ..JobsConfig::default() };
        config.check().map_err(|(setting, why)| format!("{setting}: {why}"))
    }

    #[test]
    fn engine_needs_one_three_or_five_members_a_secret_and_no_nats() {
        let secret = || Some(ReplicationSecret::random());
        for members in [&[][..], &["press"], &["press", "weld", "paint"], &["a", "b", "c", "d", "e"]] {
            assert_eq!(check(members, secret(), &[]), Ok(()), "{members:?}");
        }
        for (members, secret, nats, part) in [
            (&["press", "weld"][..], secret(), &[][..], "a third one"),
            (&["a", "b", "c", "d"], secret(), &[], "one, three or five"),
            (&["press", "weld", "press"], secret(), &[], "twice"),
            (&["press"], None, &[], "lineside jobs engine add"),
            (&["press"], secret(), &["nats://a.lan"], "one of the two"),
        ] {
            let why = check(members, secret, nats).expect_err("it is wrong");
            assert!(why.starts_with("jobs.engine: ") && why.contains(part), "{why}");
        }
    }
}
