//! `clients.toml`: API keys by their hashes, and the policies of certificates.

use std::{fmt::Display, num::NonZeroU32, path::Path, str::FromStr};

use lineside_certs::{AccessRole, ApiKeyId, Clients, KeyGrant, StatedCertificate, StatedKey};
use lineside_wire::{ClientPolicy, ContentHash, NodeId, PolicyChange, Priority, Quota, time};
use serde::{Deserialize, Serialize};
use toml::Value;

use super::{
    layout::{CLIENTS, invalid, text},
    plan::{Conflict, Fields, Id, Item, Items, Plan, flatten},
};
use crate::exit::{Exit, Failure, OrFail as _};

/// The clients that a folder states.
#[derive(Debug, Default, PartialEq)]
pub(super) struct FolderClients {
    keys: Vec<StatedKey>,
    /// Each applies to the certificates of this name, or to the one with this id.
    certificates: Vec<(String, Option<NodeId>, ClientPolicy)>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys: Vec<Table>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    certificates: Vec<Table>,
}

/// A client as it is written. A certificate has only a name, an id and a policy.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    name: String,
    id: Option<String>,
    revoked: Option<bool>,
    hash: Option<ContentHash>,
    expires: Option<Value>,
    previous_hash: Option<ContentHash>,
    previous_expires: Option<Value>,
    role: Option<AccessRole>,
    methods: Option<Vec<String>>,
    models: Option<Vec<String>>,
    local_only: Option<bool>,
    rate: Option<Value>,
    burst: Option<NonZeroU32>,
    quota: Option<Vec<Quota>>,
    priority: Option<Priority>,
}

impl Table {
    fn of_policy(name: &str, policy: &ClientPolicy) -> Self {
        Self {
            name: name.to_owned(),
            methods: Some(policy.methods.patterns.clone()),
            models: Some(policy.models.clone()),
            local_only: policy.methods.local_only.then_some(true),
            rate: policy.limit.map(|limit| limit.rate.to_string().into()),
            burst: policy.limit.and_then(|limit| limit.burst),
            quota: (!policy.quotas.is_empty()).then(|| policy.quotas.clone()),
            priority: (!policy.priority.is_normal()).then_some(policy.priority),
            ..Self::default()
        }
    }

    fn of_key(key: &StatedKey) -> Self {
        let moment = |at: u64| Value::from(time::text(at.saturating_mul(1000)).replace(".000Z", "Z"));
        let table = match &key.grant {
            None => Self { name: key.name.clone(), revoked: Some(true), ..Self::default() },
            Some(KeyGrant { hash, previous, policy }) => Self {
                hash: Some(*hash),
                previous_hash: previous.map(|(hash, _)| hash),
                previous_expires: previous.map(|(_, end)| moment(end)),
                ..Self::of_policy(&key.name, policy)
            },
        };
        Self {
            id: Some(key.id.to_string()),
            expires: Some(key.expires.map_or("never".into(), moment)),
            ..table
        }
    }

    fn policy(&self, default: ClientPolicy) -> Result<ClientPolicy, String> {
        if self.role.is_some() && self.methods.is_some() {
            return Err("give role or methods, not both".to_owned());
        }
        default.changed(PolicyChange {
            models: self.models.clone(),
            methods: self.methods.clone().or(self.role.map(AccessRole::methods)),
            local_only: self.local_only,
            rate: self.rate.as_ref().map(|rate| parse("rate", &plain(rate)).map(Some)).transpose()?,
            burst: self.burst.map(Some),
            quotas: self.quota.clone(),
            priority: self.priority,
        })
    }

    fn key(&self) -> Result<StatedKey, String> {
        let missing =
            |key: &str| format!("{key} is missing; `lineside keys generate` writes a new key's table");
        let id: ApiKeyId = parse("id", self.id.as_deref().ok_or_else(|| missing("id"))?)?;
        let expires = moment(self.expires.as_ref().ok_or_else(|| missing("expires"))?)?;
        let previous =
            match (self.previous_hash, self.previous_expires.as_ref().map(moment).transpose()?.flatten()) {
                (Some(hash), Some(end)) => Some((hash, end)),
                (None, None) => None,
                _ => return Err("previous_hash needs a time in previous_expires, and the reverse".to_owned()),
            };
        let policy = self.policy(ClientPolicy {
            methods: AccessRole::Client.methods().into(),
            ..ClientPolicy::default()
        })?;
        let grant =
            || self.hash.map(|hash| KeyGrant { hash, previous, policy }).ok_or_else(|| missing("hash"));
        let grant = (self.revoked != Some(true)).then(grant).transpose()?;
        Ok(StatedKey { id, name: self.name.clone(), expires, grant })
    }

    fn certificate(&self) -> Result<(String, Option<NodeId>, ClientPolicy), String> {
        let Self {
            revoked: None,
            hash: None,
            expires: None,
            previous_hash: None,
            previous_expires: None,
            ..
        } = self
        else {
            return Err(
                "a certificate has only a name, an id and a policy; `lineside certs revoke` revokes it"
                    .to_owned(),
            );
        };
        let node = self.id.as_deref().map(|id| parse("id", id)).transpose()?;
        Ok((self.name.clone(), node, self.policy(ClientPolicy::default())?))
    }

    /// The fields that tell two states apart. A grace period ends by itself, which is no conflict.
    fn fields(self) -> Fields {
        let table = Self { id: None, previous_hash: None, previous_expires: None, ..self };
        flatten("", &Value::try_from(table).expect("it has only TOML's types"))
    }
}

fn parse<T: FromStr<Err: Display>>(key: &str, text: &str) -> Result<T, String> {
    text.parse().map_err(|error| format!("{key}: {error}"))
}

/// Returns a value as text, whether or not it is in quotes.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Datetime(time) => time.to_string(),
        other => other.to_string(),
    }
}

/// Reads a date or a time as seconds since 1970; `None` is never.
fn moment(value: &Value) -> Result<Option<u64>, String> {
    let text = plain(value);
    match time::parse(&text).or_else(|| time::parse(&format!("{text}T00:00:00Z"))) {
        None if text != "never" => {
            Err(format!("{text:?} is no time: write 2028-01-31, 2028-01-31T06:00:00Z or \"never\""))
        }
        at => Ok(at.map(|ms| ms / 1000)),
    }
}

fn key_item(key: &StatedKey) -> (Id, Item) {
    let name = if key.name.is_empty() { format!("keys/{}", key.id) } else { format!("keys/{}", key.name) };
    let revoked = || [("revoked".to_owned(), "true".to_owned())].into();
    (
        Id::Key(key.id),
        Item::new(name, key.grant.as_ref().map_or_else(revoked, |_| Table::of_key(key).fields())),
    )
}

fn certificate_item(StatedCertificate { node, name, policy }: &StatedCertificate) -> (Id, Item) {
    (
        Id::Certificate(*node),
        Item::new(format!("certificates/{name}"), Table::of_policy(name, policy).fields()),
    )
}

/// Describes the previous secret of a key, while that is valid.
fn grace_period(key: &StatedKey, now: u64) -> Fields {
    let previous = key.grant.as_ref().and_then(|grant| grant.previous);
    let previous = previous.map(|(hash, end)| (hash, end.min(key.expires.unwrap_or(end))));
    let fields = previous.filter(|(_, end)| now < *end).map(|(hash, end)| {
        [("previous_hash", hash.to_string()), ("previous_expires", time::text(end.saturating_mul(1000)))]
    });
    fields.into_iter().flatten().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn is_expired(key: &StatedKey, now: u64) -> bool {
    key.expires.is_some_and(|end| end <= now)
}

impl FolderClients {
    pub(super) fn read(file: &Path) -> Result<Self, Failure> {
        Self::parse(&text(file)?.unwrap_or_default()).map_err(|why| invalid(file, why))
    }

    fn parse(text: &str) -> Result<Self, String> {
        fn all<T>(tables: &[Table], read: fn(&Table) -> Result<T, String>) -> Result<Vec<T>, String> {
            let identity = |table: &Table| (table.id.clone(), table.id.is_none().then(|| table.name.clone()));
            let mut seen = std::collections::BTreeSet::new();
            let read = |table| {
                if seen.insert(identity(table)) { read(table) } else { Err("it appears twice".to_owned()) }
            };
            tables
                .iter()
                .map(read)
                .zip(tables)
                .map(|(read, it)| read.map_err(|why| format!("{:?}: {why}", it.name)))
                .collect()
        }
        // The error would quote the line, which may have a whole key by mistake.
        let file: File = toml::from_str(text).map_err(|error: toml::de::Error| {
            let line = text[..error.span().unwrap_or_default().start].matches('\n').count() + 1;
            format!("line {line}: {}", error.message())
        })?;
        Ok(Self {
            keys: all(&file.keys, Table::key)?,
            certificates: all(&file.certificates, Table::certificate)?,
        })
    }

    /// Returns the clients of a cluster that are worth stating: no expired key, and no certificate without a policy.
    pub(super) fn of(live: &Clients, now: u64) -> Self {
        let mut keys = Vec::from_iter(live.keys.iter().filter(|key| !is_expired(key, now)).cloned());
        keys.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        let is_shared = |name: &str| live.certificates.iter().filter(|it| it.name == name).count() > 1;
        let limited = live.certificates.iter().filter(|it| it.policy != ClientPolicy::default());
        let certificates =
            limited.map(|it| (it.name.clone(), is_shared(&it.name).then_some(it.node), it.policy.clone()));
        let mut certificates = Vec::from_iter(certificates);
        certificates.sort();
        Self { keys, certificates }
    }

    pub(super) fn text(&self) -> String {
        let certificate = |(name, node, policy): &(String, Option<NodeId>, ClientPolicy)| Table {
            id: node.map(|node| node.to_string()),
            ..Table::of_policy(name, policy)
        };
        let keys = self.keys.iter().map(Table::of_key).collect();
        let file = File { keys, certificates: self.certificates.iter().map(certificate).collect() };
        toml::to_string(&file).expect("it has only TOML's types")
    }

    pub(super) const fn len(&self) -> usize {
        self.keys.len() + self.certificates.len()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the clients that this folder means in a cluster.
    fn in_cluster(&self, live: &Clients, now: u64) -> Clients {
        let counts = |key: &&StatedKey| !is_expired(key, now) || live.keys.iter().any(|own| own.id == key.id);
        let certificates = self.certificates.iter().flat_map(|(name, node, policy)| {
            let holders =
                live.certificates.iter().filter(|it| it.name == *name && node.is_none_or(|id| id == it.node));
            holders.map(|it| StatedCertificate { policy: policy.clone(), ..it.clone() })
        });
        Clients {
            keys: self.keys.iter().filter(counts).cloned().collect(),
            certificates: certificates.collect(),
        }
    }

    /// Returns the items of the folder and of the cluster.
    pub(super) fn items(&self, live: &Clients, now: u64) -> (Items, Items) {
        let stated = self.in_cluster(live, now);
        let wanted: Items = stated
            .keys
            .iter()
            .map(key_item)
            .chain(stated.certificates.iter().map(certificate_item))
            .collect();
        // There is nothing to remove of a revoked key, and removing a certificate's policy would widen its rights.
        let keys =
            live.keys.iter().filter(|key| key.grant.is_some() || wanted.contains_key(&Id::Key(key.id)));
        let certificates =
            live.certificates.iter().filter(|it| wanted.contains_key(&Id::Certificate(it.node)));
        let live = keys.map(key_item).chain(certificates.map(certificate_item)).collect();
        (wanted, live)
    }

    /// Adds the rules of grace periods, revocations and certificates to a plan.
    pub(super) fn refine(&self, plan: &mut Plan, live: &Clients, now: u64) {
        for key in &self.keys {
            let own =
                live.keys.iter().find(|own| own.id == key.id && own.grant.is_some() && key.grant.is_some());
            if let Some([old, new]) = own.map(|own| [own, key].map(|it| grace_period(it, now)))
                && old != new
            {
                let change = plan.add(&Id::Key(key.id));
                change.old.extend(old);
                change.new.extend(new);
            }
            let Some(change) = plan.changes.get_mut(&Id::Key(key.id)) else { continue };
            if key.grant.is_none() {
                change.conflict = None;
            } else if live.keys.iter().any(|own| own.id == key.id && own.grant.is_none()) {
                let why = format!(
                    "it was revoked, and never returns: add revoked = true to its table in {CLIENTS}"
                );
                change.conflict = Some(Conflict::lasting(why));
            }
        }
        for it in live.certificates.iter().filter(|it| it.policy == ClientPolicy::default()) {
            let id = Id::Certificate(it.node);
            // A certificate that never had a policy has no work in it to protect.
            if let Some(change) = plan.changes.get_mut(&id).filter(|_| !plan.base.contains_key(&id)) {
                change.conflict = None;
            }
        }
        for (name, node, _) in &self.certificates {
            if !live.certificates.iter().any(|it| it.name == *name && node.is_none_or(|id| id == it.node)) {
                let why = format!(
                    "no client has this certificate: issue it with `lineside token create --role client --name {name}`, \
                     and apply again"
                );
                plan.kept.insert(format!("certificates/{name}"), why);
            }
        }
    }

    /// Returns the clients as a plan changes them, without those that a conflict holds back.
    pub(super) fn changes(&self, plan: &Plan, live: &Clients, now: u64) -> Clients {
        let is_due = |id: Id| plan.changes.get(&id).is_some_and(|change| change.conflict.is_none());
        let Clients { mut keys, mut certificates } = self.in_cluster(live, now);
        let removed = live.keys.iter().filter(|key| !plan.wanted.contains_key(&Id::Key(key.id)));
        keys.extend(removed.map(|key| StatedKey { grant: None, ..key.clone() }));
        keys.retain(|key| is_due(Id::Key(key.id)));
        certificates.retain(|it| is_due(Id::Certificate(it.node)));
        Clients { keys, certificates }
    }
}

/// Appends a key to the clients of a folder.
pub(in crate::commands) fn add_key(directory: &Path, key: StatedKey, now: u64) -> Result<(), Failure> {
    let file = directory.join(CLIENTS);
    let is_namesake =
        |other: &StatedKey| other.name == key.name && other.grant.is_some() && !is_expired(other, now);
    if FolderClients::read(&file)?.keys.iter().any(is_namesake) {
        let why = format!("{} has a key named {:?}", file.display(), key.name);
        return Err(Failure::new(
            Exit::Failure,
            "no key was generated",
            why,
            "choose another name, or revoke that one",
        ));
    }
    let table = FolderClients { keys: vec![key], certificates: Vec::new() }.text();
    let all = format!("{}\n\n{table}", text(&file)?.unwrap_or_default().trim_end());
    FolderClients::parse(&all).map_err(|why| invalid(&file, why))?;
    let written = lineside_disk::write_whole(&file, all.trim_start().as_bytes(), 0o644);
    written.or_fail(Exit::Failure, format!("cannot write {}", file.display()), "name an existing folder")
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

    use super::*;

    #[test]
    fn what_is_read_is_written_and_read_again_and_no_text_panics() {
        let hash = format!("'{}'", "ab".repeat(32));
        let lines = [
            ("hash", vec![hash.as_str(), hash.as_str(), hash.as_str(), "'lsk_hush'"]),
            ("expires", vec!["'never'", "2028-01-31", "2028-01-31T06:00:00+02:00", "'soon'"]),
            ("rate", vec!["0.5", "10", "'100/min'", "0"]),
            ("burst", vec!["3"]),
            ("quota", vec!["['tokens=5/month', 'requests=1/day']", "['compute=2h/day']"]),
            ("role", vec!["'viewer'"]),
            ("models", vec!["['a*', 'ä']"]),
            ("local_only", vec!["true", "false"]),
            ("priority", vec!["'low'", "'normal'"]),
            ("revoked", vec!["true", "false"]),
        ];
        let mut valid = 0;
        for seed in 0..500 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut text = "[[keys]]\nname = 'ä'\nid = '00000000000000ff'\n".to_owned();
            for (key, values) in &lines {
                text.extend(
                    random
                        .random_bool(0.8)
                        .then(|| format!("{key} = {}\n", values.choose(&mut random).unwrap())),
                );
            }
            drop(FolderClients::parse(&text[..text.floor_char_boundary(random.random_range(0..text.len()))]));
            match FolderClients::parse(&text) {
                Ok(clients) => assert_eq!(FolderClients::parse(&clients.text()), Ok(clients), "{text}"),
                Err(why) => {
                    assert!(!why.contains("hush"), "{why}");
                    continue;
                }
            }
            valid += 1;
        }
        assert!(valid > 50, "{valid}");
    }
}
