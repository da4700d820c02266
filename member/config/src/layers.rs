//! The pushed settings as values instead of revisions: one layer for all members, and one for each label. Pure.

use std::{collections::BTreeMap, path::Path};

use lineside_station_camera::{holds_secret, redact};
use lineside_wire::SettingsRevision;
use toml::Value;

use crate::{
    PushHeader, Settings,
    history::{removal, text_of},
    keys::{HIDDEN, KEYS},
    merge::entries,
    tables::REMOVE,
};

/// Entries in the units of [`entries`], such as `gateway.burst` or `stations.press`. `None` unsets one.
pub type Layer = BTreeMap<String, Option<Value>>;

/// The layers by their label selectors. That for all members has `None`, and a label's overrides it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Layers(pub BTreeMap<Option<String>, Layer>);

impl Layers {
    /// Returns what these revisions, oldest first, have set.
    pub fn of<'a>(revisions: impl IntoIterator<Item = &'a SettingsRevision>) -> Self {
        let mut layers = Self::default();
        revisions.into_iter().for_each(|it| layers.push(it.header.to.as_deref(), &it.text));
        layers
    }

    /// Adds a push to the members of `to`. One to all members also replaces what labels had for its keys.
    pub fn push(&mut self, to: Option<&str>, text: &str) {
        let to = to.map(|to| Vec::from_iter(to.splitn(2, '=').map(str::trim)).join("="));
        let (mut new, replaces_all) = (layer_of(text), PushHeader::of(text).replaces_all);
        for (_, layer) in self.0.iter_mut().filter(|(own, _)| to.is_none() || **own == to) {
            layer.retain(|key, _| !replaces_all && !new.keys().any(|other| replaces(other, key)));
        }
        let general = self.0.get(&None).filter(|_| to.is_some()).cloned().unwrap_or_default();
        for key in general.keys().filter(|_| replaces_all) {
            new.entry(key.clone()).or_insert_with(|| removal(key));
        }
        // Unsetting hides a value for all members from a label. Otherwise nothing is left of it.
        new.retain(|key, value| value.is_some() || general.contains_key(key));
        self.0.entry(to).or_default().extend(new);
        self.0.retain(|_, layer| !layer.is_empty());
    }

    /// Returns an entry of one layer.
    pub fn get(&self, to: Option<&str>, key: &str) -> Option<&Option<Value>> {
        self.0.get(&to.map(str::to_owned))?.get(key)
    }

    /// Lists the entries with their selectors, first those for all members.
    pub fn entries(&self) -> impl Iterator<Item = (Option<&str>, &str, &Option<Value>)> {
        let layers = self.0.iter();
        layers.flat_map(|(to, layer)| {
            layer.iter().map(move |(key, value)| (to.as_deref(), key.as_str(), value))
        })
    }

    /// Whether both have the same entries, however their values are spelled.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        let read = |key: &str, value: &Option<Value>| {
            let text = text(&[(key.to_owned(), Some(value.clone()?))].into());
            Settings::load_file(Path::new(key), text.as_bytes()).ok().map(|settings| settings.config)
        };
        self.entries().count() == other.entries().count()
            && self.entries().all(|(to, key, own)| {
                other.get(to, key).is_some_and(|theirs| {
                    own == theirs || read(key, own).is_some_and(|own| Some(own) == read(key, theirs))
                })
            })
    }

    /// Returns the value whose push takes an entry out of effect: that for all members, or else its removal.
    pub fn cleared(&self, to: Option<&str>, key: &str) -> Option<Value> {
        to.and_then(|_| self.get(None, key)).cloned().unwrap_or_else(|| removal(key))
    }
}

/// Whether pushing the entry `new` ends the entry `old`. `brokers = []` and a `[[brokers]]` table end each other.
fn replaces(new: &str, old: &str) -> bool {
    let section = |key: &'_ str, of: &str| key.split_once('.').is_some_and(|(section, _)| section == of);
    new == old || section(new, old) || section(old, new)
}

/// Returns what a push sets and unsets.
pub fn layer_of(text: &str) -> Layer {
    let unset = PushHeader::of(text).unset.into_iter().map(|key| (key.to_owned(), None));
    unset.chain(entries(text).into_iter().map(|(key, value)| (key, Some(value)))).collect()
}

/// The inverse of [`layer_of`].
pub fn text(layer: &Layer) -> String {
    let unset = layer.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key.as_str()).collect();
    let set = layer.iter().filter_map(|(key, value)| Some((key.as_str(), value.clone()?))).collect();
    format!("{}{}", PushHeader { replaces_all: false, unset }, text_of(set))
}

/// Whether a value is the table that removes a station, a broker, an upstream or a route.
pub fn is_removal(value: &Value) -> bool {
    value.get(REMOVE) == Some(&Value::Boolean(true))
}

/// Returns an entry's value with a placeholder for its secret, if it has one.
pub fn without_secret(key: &str, mut value: Value) -> Value {
    match secret_of(key, &mut value) {
        Some(Value::String(text)) if key.starts_with("stations.") && holds_secret(text) => {
            *text = redact(text);
        }
        Some(Value::String(text)) if !key.starts_with("stations.") && text != "none" => {
            HIDDEN.clone_into(text);
        }
        _ => {}
    }
    value
}

/// Whether an entry has a placeholder for its secret.
pub fn lacks_secret(key: &str, value: &Value) -> bool {
    let text = secret_of(key, &mut value.clone()).and_then(|secret| secret.as_str().map(str::to_owned));
    text.is_some_and(|text| text == HIDDEN || text.contains("***") && redact(&text) == text)
}

/// Fills in the placeholder of `value` from `live`, if that has the secret for which it stands. So a camera's password
/// never goes to another address.
pub fn with_secret(key: &str, mut value: Value, live: &Value) -> Value {
    let (mut live, mut hidden) = (live.clone(), without_secret(key, live.clone()));
    if let Some((own, secret)) = secret_of(key, &mut value).zip(secret_of(key, &mut live))
        && Some(&*own) == secret_of(key, &mut hidden).as_deref()
    {
        own.clone_from(secret);
    }
    value
}

/// Returns the text with a stand-in for each hidden secret, so that it can be checked with its own line numbers.
pub fn with_stand_ins(text: &str) -> String {
    text.replace(HIDDEN, &"0".repeat(64))
}

/// Returns the part of an entry that can be a secret.
fn secret_of<'a>(key: &str, value: &'a mut Value) -> Option<&'a mut Value> {
    if key.starts_with("stations.") {
        return value.get_mut("camera");
    }
    KEYS.iter().any(|known| known.is_secret() && known.path() == key).then_some(value)
}

#[cfg(test)]
mod tests {
    use lineside_wire::RevisionId;
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;
    use crate::{history::in_effect, merge::merge};

    /// The oracle is what a member does: it merges the texts that select it.
    #[test]
    fn layers_give_each_member_the_settings_of_its_revisions() {
        for seed in 0..300 {
            let mut random = StdRng::seed_from_u64(seed);
            let revisions = Vec::from_iter((1..random.random_range(2..12)).map(|counter| {
                let (key, number) =
                    (["burst", "shards"][random.random_range(0..2)], random.random_range(1..4));
                let text = match random.random_range(0..9) {
                    0 => format!("{}[gateway]\n{key} = {number}\n", PushHeader::REPLACE_ALL),
                    1 | 2 => {
                        PushHeader { replaces_all: false, unset: vec![&format!("gateway.{key}")] }.to_string()
                    }
                    3 => format!("[[routes]]\nmodel = '{key}'\nremove = true\n"),
                    4 | 5 => format!("[[routes]]\nmodel = '{key}'\nnumber = {number}\n"),
                    _ => format!("[gateway]\n{key} = {number}\n"),
                };
                let to = [None, None, Some("line=4"), Some("line = 5")][random.random_range(0..4)];
                SettingsRevision::unsigned(RevisionId { counter, id: 0 }, to.map(str::to_owned), text)
            }));
            let layers = Layers::of(&revisions);
            let mut rebuilt = Layers::default();
            layers.0.iter().for_each(|(to, layer)| rebuilt.push(to.as_deref(), &text(layer)));
            assert_eq!(rebuilt, layers, "seed {seed}");
            for (line, layers) in
                ["4", "5", "6"].into_iter().zip([&layers, &Layers::of(&in_effect(&revisions)), &layers])
            {
                let labels = [("line".to_owned(), line.to_owned())].into();
                let own = revisions.iter().filter(|it| it.selects(&labels));
                let mut expected = entries(&own.fold(String::new(), |all, it| merge(&all, &it.text)));
                expected.retain(|_, value| !is_removal(value));
                let selectors = [None, Some(format!("line={line}"))];
                let all: Layer = selectors
                    .iter()
                    .filter_map(|to| layers.0.get(to))
                    .flatten()
                    .map(|(k, v)| (k.clone(), v.clone()))
                    .collect();
                let set = all
                    .into_iter()
                    .filter_map(|(key, value)| Some((key, value.filter(|it| !is_removal(it))?)));
                assert_eq!(set.collect::<BTreeMap<_, _>>(), expected, "seed {seed}, line {line}");
            }
        }
    }

    #[test]
    fn a_secret_is_left_out_and_returns_only_to_its_address() {
        let station = |url: &str| Value::from(toml::Table::from_iter([("camera".to_owned(), url.into())]));
        let (key, live) = ("stations.press", station("http://anna:hush@cam/a.jpg"));
        let hidden = without_secret(key, live.clone());
        assert!(
            hidden == station("http://***@cam/a.jpg")
                && lacks_secret(key, &hidden)
                && !lacks_secret(key, &live)
        );
        assert_eq!(with_secret(key, hidden, &live), live);
        assert!(lacks_secret(key, &with_secret(key, station("http://***@other/a.jpg"), &live)));
        assert_eq!(
            without_secret(key, station("http://cam/a.jpg?channel=2")),
            station("http://cam/a.jpg?channel=2")
        );

        let (key, live) = ("jobs.engine_secret", Value::from("ab".repeat(32)));
        assert_eq!(with_secret(key, without_secret(key, live.clone()), &live), live);
        assert!(lacks_secret(key, &with_secret(key, HIDDEN.into(), &"none".into())));
    }
}
