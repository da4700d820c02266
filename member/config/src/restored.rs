//! `settings.restored.toml`: the local settings of the machine that a restore replaced. Pure.
//!
//! The restored settings apply to each key that this machine's own file leaves at its default. They cannot simply be
//! overridden by that file, because a packaged file spells out every default, and a restore changes no file outside the
//! data directory.

use toml::{Table, Value};

use crate::{keys::KEYS, settings::Settings};

/// The file's name in the data directory.
pub const RESTORED_FILE: &str = "settings.restored.toml";

const HEADER: &str = "\
# The own settings of the machine that this one replaces. Each counts while this machine's own file has its default.
# To have them in one place, move them to that file, and delete this one.
";

/// Builds the file from a lost machine's restored file (`earlier`), its own settings and its name.
///
/// `adapt` receives each string value with its key, and returns the value for this machine, or `None` to drop the
/// setting.
///
/// # Errors
/// `earlier` or `own` is not valid TOML.
pub fn restored_settings(
    earlier: &str,
    own: &str,
    name: &str,
    adapt: &mut dyn FnMut(&str, &str) -> Option<String>,
) -> Result<String, toml::de::Error> {
    let mut all: Table = earlier.parse()?;
    for (section, value) in own.parse::<Table>()? {
        match value {
            Value::Table(mut keys) => {
                keys.retain(|key, value| !is_default(&format!("{section}.{key}"), value));
                extend(&mut all, &section, keys);
            }
            tables => drop(all.insert(section, tables)),
        }
    }
    extend(&mut all, "member", Table::from_iter([("name".to_owned(), Value::from(name))]));
    all.retain(|section, value| adapt_texts(section, value, adapt));
    Ok(format!("{HEADER}{all}"))
}

/// Whether a setting has its default in these settings.
pub(crate) fn has_default(settings: &Settings, path: &str) -> bool {
    let key = KEYS.iter().find(|key| key.path() == path);
    key.is_none_or(|key| (key.get)(settings) == (key.get)(&Settings::default()))
}

/// Whether `value` is a key's default. Only the form in which the sample file writes it is recognized.
fn is_default(path: &str, value: &Value) -> bool {
    KEYS.iter().any(|key| key.path() == path && (key.get)(&Settings::default()) == *value)
}

fn extend(all: &mut Table, section: &str, keys: Table) {
    if !keys.is_empty()
        && let Value::Table(before) = all.entry(section).or_insert_with(|| Value::Table(Table::new()))
    {
        before.extend(keys);
    }
}

/// Applies `adapt` to every string in `value`. Returns whether the value is kept.
fn adapt_texts(path: &str, value: &mut Value, adapt: &mut dyn FnMut(&str, &str) -> Option<String>) -> bool {
    match value {
        Value::String(text) => match adapt(path, text.as_str()) {
            Some(adapted) => *text = adapted,
            None => return false,
        },
        Value::Table(keys) => keys.retain(|key, value| adapt_texts(&format!("{path}.{key}"), value, adapt)),
        Value::Array(values) => values.retain_mut(|value| adapt_texts(path, value, adapt)),
        _ => {}
    }
    true
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{Flag, Sources, sample};

    #[test]
    fn restored_settings_apply_where_the_own_file_has_the_default() {
        let earlier = "[gateway]\nburst = 7\nrecent = 3\n";
        let lost = "[gateway]\nburst = 100\nrecent = 5\nattempts_max = 2\n[node]\nmodels = '/gone'\n\
                    [[stations]]\nname = 'eye'\nmember = 'press'\nmodel = 'add'\ncamera = 'http://old.test'\n";
        let mut adapt = |key: &str, text: &str| (key != "node.models").then(|| text.replace("old", "new"));
        let home = tempfile::tempdir().unwrap();
        let restored = restored_settings(earlier, lost, "press", &mut adapt).unwrap();
        assert!(restored.contains("http://new.test"), "{restored}");
        fs::write(home.path().join(RESTORED_FILE), restored).unwrap();
        let own = home.path().join("own.toml");
        fs::write(&own, sample().replace("\nattempts_max = 3", "\nattempts_max = 4")).unwrap();

        let value = home.path().display().to_string();
        let flags = vec![Flag { key: "member.data_dir", flag: "--data-dir", value }];
        let config =
            Settings::load(&Sources { file: Some(own), environment: Vec::new(), flags }).unwrap().config;
        let shown = |path: &str| {
            let key = KEYS.iter().find(|key| key.path() == path).unwrap();
            (key.get)(&config.clone().into()).as_integer().unwrap()
        };
        assert_eq!(["gateway.burst", "gateway.recent", "gateway.attempts_max"].map(shown), [7, 5, 4]);
        assert_eq!((config.name(), config.stations.len()), ("press".to_owned(), 1));
        assert_eq!(config.node.models, None);
    }
}
