//! The settings of `[[brokers]]`: one row per key, as in [`super::keys`], for each of these tables.

use std::{borrow::Cow, time::Duration};

use lineside_brokers::{BrokerConfig, Kind};
use lineside_wire::ModelName;
use toml::{Spanned, de::DeValue};

use super::{
    error::Mistake,
    keys::is_name,
    load::{Origin, raw_spanned},
    setting::{OrNone, Raw, Setting},
};

/// The name of these tables.
pub(super) const SECTION: &str = "brokers";

/// The key of a pushed table that removes the table of the same name.
pub(super) const REMOVE: &str = "remove";

/// Ways in of one member: each has a connection, and is looked at by itself.
const BROKERS_MAX: usize = 64;

/// Longest name of a queue in AMQP.
const QUEUE_BYTES_MAX: usize = 255;

/// Redis takes longer ones, which nobody can read.
const STREAM_BYTES_MAX: usize = 1024;

/// Times without a change. Below, a file that comes over the network would be taken half; above, results seem not to come.
const SETTLES: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(600);

pub(super) struct BrokerKey {
    pub(super) name: &'static str,
    /// What values it takes, to end the sentence "allowed is …".
    pub(super) allowed: &'static str,
    /// What it does and what another value costs; lines of at most 100 characters.
    pub(super) about: &'static str,
    /// Reads a value; `false` when it is not allowed.
    set: fn(&mut BrokerConfig, &Raw) -> bool,
    /// The value as TOML.
    pub(super) get: fn(&BrokerConfig) -> toml::Value,
}

macro_rules! keys {
    ($($name:ident: $allowed:literal $(as $form:ident)? $(, if $valid:expr)?; $about:literal)*) => {
        /// Every setting of a way in, in the order of the sample file.
        pub(super) static KEYS: &[BrokerKey] = &[$(BrokerKey {
            name: stringify!($name),
            allowed: $allowed,
            about: $about,
            set: |config, raw| {
                let Some(value) = keys!(@read raw $($form)?) else { return false };
                $(if !check(&value, &config.$name, $valid) {
                    return false;
                })?
                config.$name = value;
                true
            },
            get: |config| keys!(@write config.$name, $($form)?),
        },)*];
    };
    (@read $raw:ident) => { Setting::read($raw) };
    (@read $raw:ident $form:ident) => { $form::read($raw) };
    (@write $value:expr,) => { $value.write() };
    (@write $value:expr, $form:ident) => { $form::write(&$value) };
}

/// Applies a rule to a value; the place where it will go tells the compiler its type.
fn check<T>(value: &T, _place: &T, valid: impl Fn(&T) -> bool) -> bool {
    valid(value)
}

keys! {
    name: "a name of 1 to 48 letters, digits, '-', '_' or '.'", if |name| is_name(name);
    "Name in lists, logs and metrics. Keep it stable, because pending responses refer to it."
    kind: "\"folder\", \"mqtt\", \"mqtt-3.1.1\", \"rabbitmq\", \"redis\" or \"kafka\"";
    "The type of source. \"mqtt\" is version 5."
    url: "an absolute path, or a URL without a password, for example \"mqtts://line-4@broker.lan\"";
    "A folder, or an `mqtt://`, `amqp://`, `redis://` or `kafka://` URL. Add `s` to the scheme for TLS.
The URL's path is the RabbitMQ virtual host or the Redis database number. Separate Kafka servers
with commas."
    model: "the name of a model", if |model| model.parse::<ModelName>().is_ok();
    "The model to run. Requests wait until a node serves it."
    password_file: "the path of a file, or \"none\"" as OrNone;
    "File with the password of the URL's user, read on each connection."
    ca_file: "the path of a file, or \"auto\"";
    "CA file (PEM) for TLS. \"auto\" uses the system's CAs."
    topic: "a topic without wildcards, or \"auto\"", if |topic: &Option<String>| topic.as_deref().is_none_or(is_topic);
    "MQTT and Kafka topic. \"auto\" is `lineside/models/MODEL` for MQTT and `lineside.MODEL` for Kafka."
    shared: "true or false";
    "MQTT: use a shared subscription. If false, every member processes every message."
    sparkplug: "a name without '/', '+' and '#', or \"none\"" as OrNone,
        if |group: &Option<String>| group.as_deref().is_none_or(is_sparkplug_id);
    "MQTT: the Sparkplug B group."
    sparkplug_host: "a name without '/', '+' and '#', or \"none\"" as OrNone,
        if |host: &Option<String>| host.as_deref().is_none_or(is_sparkplug_id);
    "MQTT: the Sparkplug host application to wait for."
    queue: "the name of a queue, or \"auto\"",
        if |queue: &Option<String>| queue.as_ref().is_none_or(|queue| queue.len() <= QUEUE_BYTES_MAX);
    "RabbitMQ request queue. \"auto\" is `lineside.MODEL`."
    stream: "the name of a stream, or \"auto\"",
        if |stream: &Option<String>| stream.as_ref().is_none_or(|stream| stream.len() <= STREAM_BYTES_MAX);
    "Redis request stream. \"auto\" is `lineside.MODEL`."
    answers_max: "a whole number from 1", if |count| *count > 0;
    "Redis: responses kept per stream, read or not."
    finished: "\"keep\" or \"move\"";
    "Folder: \"keep\" processed files, or \"move\" them to `done` and `failed`."
    settle: "a time from 1s to 10m, for example \"2s\"", if |time| SETTLES.contains(time);
    "Folder: how long a file must be unchanged before it is read."
}

fn is_topic(topic: &str) -> bool {
    let is_plain =
        !topic.contains(['+', '#', '\0']) && !topic.starts_with(['$', '/']) && !topic.ends_with('/');
    is_plain && topic.len() <= 1024
}

/// Whether it can be a part of a topic of Sparkplug.
fn is_sparkplug_id(name: &str) -> bool {
    !name.contains(['/', '+', '#', '\0']) && name.len() <= 256
}

/// Those that have no usual value.
const REQUIRED: [&str; 4] = ["name", "kind", "url", "model"];

/// Where a part of the file is.
type Place<'a> = dyn Fn(std::ops::Range<usize>) -> Origin + 'a;

/// Reads all tables of one file, and merges them by name into `base`. `None`: the file is the member's own, which has
/// nothing to remove.
pub(super) fn read(
    tables: &Spanned<DeValue<'_>>,
    base: Option<Vec<BrokerConfig>>,
    place: &Place<'_>,
    mistakes: &mut Vec<Mistake>,
) -> Vec<BrokerConfig> {
    let not_allowed = |value: &Spanned<DeValue<'_>>| Mistake::NotAllowed {
        place: place(value.span()),
        key: SECTION.to_owned(),
        value: raw_spanned(value).describe(),
        allowed: "a table for each, at most 64, that begins with [[brokers]]",
    };
    let DeValue::Array(entries) = tables.get_ref() else {
        mistakes.push(not_allowed(tables));
        return Vec::new();
    };
    let may_remove = base.is_some();
    let base = base.unwrap_or_default();
    let is_named = |name: &str| entries.iter().any(|entry| name_of(entry) == Some(name));
    let mut brokers: Vec<_> = base.iter().filter(|broker| !is_named(&broker.name)).cloned().collect();
    for entry in entries {
        let DeValue::Table(values) = entry.get_ref() else {
            mistakes.push(not_allowed(entry));
            continue;
        };
        if may_remove && entry.get_ref().get(REMOVE).is_some() {
            if !is_removal(entry, entries) {
                let why =
                    "a removal has only a name and remove = true, and no other table has its name".to_owned();
                let remedy = "leave out remove, or everything else for this name";
                mistakes.push(Mistake::Conflict { place: place(entry.span()), key: SECTION, why, remedy });
            }
            continue;
        }
        if brokers.len() == BROKERS_MAX {
            mistakes.push(not_allowed(tables));
            return Vec::new();
        }
        let mut broker = BrokerConfig::default();
        let told = mistakes.len();
        mistakes.extend(values.iter().filter_map(|(name, value)| set(&mut broker, name, value, place)));
        let missing = REQUIRED.into_iter().find(|name| !values.iter().any(|(key, _)| key.get_ref() == name));
        // A key that was not understood is not missing as well.
        if let Some((why, remedy)) = problem(&broker, missing, &brokers).filter(|_| mistakes.len() == told) {
            let place = place(entry.span());
            mistakes.push(Mistake::Conflict { place, key: SECTION, why, remedy });
        }
        brokers.push(broker);
    }
    // A replaced table keeps its position: another order would count as a change, and cost a restart.
    brokers.sort_by_key(|broker| base.iter().position(|old| old.name == broker.name).unwrap_or(usize::MAX));
    brokers
}

fn name_of<'a>(table: &'a Spanned<DeValue<'_>>) -> Option<&'a str> {
    table.get_ref().get("name")?.get_ref().as_str()
}

/// Whether a table is a valid removal, and the only one of its name among the tables of its file.
fn is_removal(table: &Spanned<DeValue<'_>>, all: &[Spanned<DeValue<'_>>]) -> bool {
    let name = name_of(table);
    matches!(table.get_ref(), DeValue::Table(values) if values.len() == 2)
        && table.get_ref().get(REMOVE).is_some_and(|value| matches!(value.get_ref(), DeValue::Boolean(true)))
        && name.is_some_and(is_name)
        && all.iter().filter(|other| name_of(other) == name).count() == 1
}

/// Sets one key of a table, or says why not.
fn set(
    broker: &mut BrokerConfig,
    name: &Spanned<Cow<'_, str>>,
    value: &Spanned<DeValue<'_>>,
    place: &Place<'_>,
) -> Option<Mistake> {
    let (place, path) = (place(name.span()), format!("{SECTION}.{}", name.get_ref()));
    let Some(key) = KEYS.iter().find(|key| key.name == name.get_ref()) else {
        let distance = |key: &&BrokerKey| strsim::damerau_levenshtein(name.get_ref(), key.name);
        let nearest = KEYS.iter().min_by_key(distance).filter(|key| distance(key) <= 2);
        let suggestion = nearest.map(|key| format!("{SECTION}.{}", key.name));
        return Some(Mistake::UnknownKey { place, key: path, suggestion });
    };
    let raw = raw_spanned(value);
    let is_set = (key.set)(broker, &raw);
    (!is_set).then(|| Mistake::NotAllowed { place, key: path, value: raw.describe(), allowed: key.allowed })
}

/// What is wrong with a table as a whole, and what to do.
fn problem(
    broker: &BrokerConfig,
    missing: Option<&str>,
    others: &[BrokerConfig],
) -> Option<(String, &'static str)> {
    if let Some(missing) = missing {
        return Some((format!("{missing} is missing"), "say it in this table"));
    }
    if let Err(why) = broker.check() {
        return Some((why, "mend it in this table"));
    }
    if others.iter().any(|other| other.name == broker.name) {
        return Some((format!("two have the name {}", broker.name), "give each a name of its own"));
    }
    let has_same_folder = |other: &BrokerConfig| other.kind == Kind::Folder && other.url == broker.url;
    (broker.kind == Kind::Folder && others.iter().any(has_same_folder)).then(|| {
        let why = format!("two have the folder {}: each file would go to one of them by chance", broker.url);
        (why, "give each model a folder of its own")
    })
}

impl Setting for Kind {
    fn read(raw: &Raw) -> Option<Self> {
        let Raw::Text(text) = raw else { return None };
        Self::ALL.into_iter().find(|kind| kind.as_str() == text)
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(self.as_str().to_owned())
    }
}
