//! The configuration and addresses of the replication servers.

use std::{fmt, path::PathBuf, time::Duration};

use aws_lc_rs::digest::{SHA256, digest};

/// The replication servers, and the policy for when they or a member are unavailable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NatsConfig {
    /// The addresses of one server, or of at least three: `nats://nats-1.lan:4222`, or `tls://line-4@nats-1.lan`.
    pub servers: Vec<String>,
    /// The members that run the servers, ordered by server number; empty for external servers.
    pub members: Vec<String>,
    /// The password of the user in the servers' addresses.
    pub password: Option<Password>,
    /// The CA bundle for TLS; `None` uses the system's.
    pub ca_file: Option<PathBuf>,
    /// Whether to reject jobs that cannot be replicated.
    pub is_required: bool,
    /// How long a member may go without a heartbeat before others take over its jobs.
    pub takeover_after: Duration,
}

/// The source of a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Password {
    /// A file, which is read at each connection.
    File(PathBuf),
    /// A value in memory.
    Value(ReplicationSecret),
}

/// The shared secret that authenticates members to the servers that they run. It is redacted in logs.
#[derive(Clone, PartialEq, Eq)]
pub struct ReplicationSecret(String);

impl ReplicationSecret {
    /// Hexadecimal digits of a secret: 32 bytes.
    const DIGITS: usize = 64;

    /// Parses a secret; `None` unless `text` is 64 hexadecimal digits.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let is_secret = text.len() == Self::DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_secret.then(|| Self(text.to_owned()))
    }

    /// Generates a random secret.
    #[must_use]
    pub fn random() -> Self {
        Self(format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>()))
    }

    /// Returns a short hash that identifies the secret without revealing it.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        let hash = digest(&SHA256, self.0.as_bytes());
        hex::encode(&hash.as_ref()[..8])
    }

    /// Returns the secret in plain text, for authentication.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for ReplicationSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReplicationSecret(…)")
    }
}

/// The replication factor on external servers, if there are enough of them.
const COPIES: usize = 3;

/// The name prefix of servers that members run.
const NAME_PREFIX: &str = "lineside-";

/// The user name on servers that members run.
const USER: &str = "lineside";

impl NatsConfig {
    /// Returns the address of a member's server that is forwarded to the local `port`.
    #[must_use]
    pub fn forwarded(port: u16) -> String {
        format!("nats://{USER}@127.0.0.1:{port}")
    }

    /// Returns the replication factor.
    pub(super) fn copies(&self) -> usize {
        // Servers that members run are dedicated to jobs, so use them all: five tolerate the loss of two.
        let max = if self.members.is_empty() { COPIES } else { self.members.len() };
        let servers = self.servers.len().min(max);
        if servers < COPIES { 1 } else { servers }
    }

    /// The setting that names these servers.
    pub(super) fn setting(&self) -> &'static str {
        if self.members.is_empty() { "jobs.nats" } else { "jobs.engine" }
    }

    /// Returns the servers' display names.
    pub(super) fn names(&self) -> &[String] {
        if self.members.is_empty() { &self.servers } else { &self.members }
    }

    /// Maps a NATS server name to its display name.
    pub(super) fn name_of<'a>(&'a self, server: &'a str) -> &'a str {
        let number = server.strip_prefix(NAME_PREFIX).and_then(|number| number.parse::<usize>().ok());
        let member = number.and_then(|number| self.members.get(number.checked_sub(1)?));
        member.map_or(server, String::as_str)
    }
}

/// A parsed server address.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Address<'a> {
    pub(super) is_secure: bool,
    pub(super) user: Option<&'a str>,
    pub(super) host: &'a str,
}

impl<'a> Address<'a> {
    /// # Errors
    /// The address is invalid. The message never quotes it, since it may contain a password.
    pub(super) fn of(url: &'a str) -> Result<Self, String> {
        let invalid =
            || "write each address like nats://nats-1.lan:4222 or tls://line-4@nats-1.lan".to_owned();
        let (scheme, rest) = url.split_once("://").ok_or_else(invalid)?;
        let is_secure = match scheme {
            "nats" => false,
            "tls" => true,
            _ => return Err(invalid()),
        };
        let (user, host) = match rest.rsplit_once('@') {
            Some((user, host)) => (Some(user), host),
            None => (None, rest),
        };
        if user.is_some_and(|user| user.contains(':')) {
            let why =
                "an address has a password in it, which lists and logs would show: write it into a file";
            return Err(why.to_owned());
        }
        let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
        if host.is_empty() || !host.bytes().all(is_host_byte) || user == Some("") {
            return Err(invalid());
        }
        Ok(Self { is_secure, user, host })
    }
}

/// Validates a list of replication server addresses.
///
/// # Errors
/// An address is invalid, there are exactly two, or they differ in user or TLS.
pub fn check_servers(servers: &[String]) -> Result<(), String> {
    let addresses = servers.iter().map(|url| Address::of(url)).collect::<Result<Vec<_>, _>>()?;
    if addresses.len() == 2 {
        return Err(
            "two servers have no majority if one fails: name three (the third may be any PC), or one"
                .to_owned(),
        );
    }
    if addresses.windows(2).any(|two| two[0].user != two[1].user || two[0].is_secure != two[1].is_secure) {
        return Err("all addresses must have the same user, and either all or none TLS".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(servers: &[&str]) -> Result<(), String> {
        check_servers(&servers.iter().map(|&server| server.to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn one_or_three_servers_keep_copies_and_two_do_not() {
        let three = ["nats://a.lan", "nats://b.lan:4223", "nats://[::1]:4222"];
        assert_eq!([check(&[]), check(&three[..1]), check(&three)], [Ok(()), Ok(()), Ok(())]);
        assert!(check(&three[..2]).unwrap_err().contains("name three"));
        assert!(check(&["nats://a.lan", "tls://b.lan", "nats://c.lan"]).unwrap_err().contains("TLS"));
    }

    #[test]
    fn servers_that_members_run_are_called_by_their_names_and_their_secret_stays_one() {
        let secret = ReplicationSecret::random();
        assert_eq!(ReplicationSecret::new(secret.as_str()).as_ref(), Some(&secret));
        assert_eq!((ReplicationSecret::new("short"), ReplicationSecret::new(&"x".repeat(64))), (None, None));
        let config = NatsConfig {
            servers: vec![NatsConfig::forwarded(4), NatsConfig::forwarded(5)],
            members: vec!["press".to_owned(), "weld".to_owned()],
            password: Some(Password::Value(secret.clone())),
            ca_file: None,
            is_required: true,
            takeover_after: Duration::from_secs(60),
        };
        assert!(!format!("{config:?}").contains(secret.as_str()));
        let names = ["lineside-2", "lineside-0", "lineside-3", "nats-1"].map(|server| config.name_of(server));
        assert_eq!(names, ["weld", "lineside-0", "lineside-3", "nats-1"]);
        assert_eq!(Address::of(&config.servers[0]).unwrap().user, Some(USER));
    }

    #[test]
    fn an_address_has_a_user_and_never_a_password() {
        let secure = Address::of("tls://line-4@nats-1.lan:4222").unwrap();
        assert_eq!(secure, Address { is_secure: true, user: Some("line-4"), host: "nats-1.lan:4222" });
        for url in ["nats-1.lan", "http://nats-1.lan", "nats://", "nats://a b", "nats://@a", "nats://a.lan/x"]
        {
            assert!(Address::of(url).unwrap_err().contains("nats://nats-1.lan"), "{url}");
        }
        let why = Address::of("nats://line-4:secret@nats-1.lan").unwrap_err();
        assert!(why.contains("password") && !why.contains("secret"), "{why}");
    }
}
