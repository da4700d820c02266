//! Turns an engineer's settings for one station into the text of a push, if the engineer's role permits them. Pure.
//!
//! An engineer cannot name a file. This module names the files for a camera's password and certificate, and keeps them
//! only while the camera's address is unchanged and no member is added. A new secret gets a new file name, so it takes
//! effect only with the push.

use std::fmt::Write as _;

use lineside_station::StationConfig;
use lineside_station_camera::holds_secret;
use lineside_wire::{SettingsRevision, fingerprint};
use serde_json::{Map, Value};

use super::TRIGGER;
use crate::{
    ChangeError, Config, InvalidConfig, Mistake, keys::is_name, load_pushed, merge::entries, tables::REMOVE,
};

const PASSWORD_KEY: &str = "camera_password_file";
const CERTIFICATE_KEY: &str = "camera_ca_file";

/// The keys that a table begins with.
const FIRST_KEYS: [&str; 5] = ["name", "member", "standby", "model", "kind"];

/// The prefix of the file names that this module generates.
const FILE_PREFIX: &str = "camera-";

/// The longest text of one station: 64 recipes and 64 features with the longest names.
const TEXT_BYTES_MAX: usize = 48 << 10;

/// The keys of a `[[stations]]` table.
pub type Keys = Map<String, Value>;

/// An engineer's change to one of a camera's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileChange {
    Keep,
    Replace,
    Remove,
}

/// A station that may be pushed.
#[derive(Debug)]
pub struct Draft {
    /// One `[[stations]]` table.
    pub text: String,
    pub config: StationConfig,
    /// The files of the camera's password and certificate, in `secrets/`.
    pub files: [Option<String>; 2],
}

/// Returns a station's latest pushed table, and the revision that contains it.
pub fn pushed<'a>(revisions: &'a [SettingsRevision], name: &str) -> Option<(&'a SettingsRevision, Keys)> {
    let (revision, keys) =
        revisions.iter().rev().find_map(|revision| Some((revision, table(revision, name)?)))?;
    Some((revision, keys?))
}

/// Returns a station's table in a revision: `None` if the revision does not mention it, and `Some(None)` if it removes
/// it.
#[expect(clippy::option_option, reason = "these are the three cases")]
pub(super) fn table(revision: &SettingsRevision, name: &str) -> Option<Option<Keys>> {
    let mut entries = entries(&revision.text);
    // `stations = []` removes all stations.
    let table = entries.remove(&format!("stations.{name}")).or_else(|| entries.remove("stations"))?;
    let Ok(Value::Object(keys)) = serde_json::to_value(table) else { return Some(None) };
    Some((!keys.contains_key(REMOVE)).then_some(keys))
}

/// Returns the files of a pushed table's password and certificate.
pub fn files(keys: &Keys) -> [Option<String>; 2] {
    [PASSWORD_KEY, CERTIFICATE_KEY].map(|key| Some(keys.get(key)?.as_str()?.to_owned()))
}

/// Returns the member of a pushed table, and its standby.
pub fn members(keys: &Keys) -> impl Iterator<Item = &str> {
    let name = |key: &str| keys.get(key).and_then(Value::as_str);
    name("member").into_iter().chain(name("standby").filter(|standby| *standby != "none"))
}

/// Returns the keys of a pushed table that an engineer may see: no files, and no camera URL with a secret.
pub fn shown(mut keys: Keys) -> Keys {
    keys.retain(|key, value| {
        let is_secret = key == "camera" && value.as_str().is_some_and(holds_secret);
        !key.ends_with("_file") && !is_secret
    });
    keys
}

/// Whether a file is one that [`Draft::new`] names.
pub fn is_own_file(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    is_plain && name.starts_with(FILE_PREFIX) && matches!(name.rsplit('.').next(), Some("password" | "pem"))
}

/// Updates an `earlier` table to the files that replaced its own in a `later` one. A password is inherited only if the
/// user is the same.
pub(crate) fn inherit_files(earlier: &mut Keys, later: &Keys) {
    let has_members = members(earlier).all(|member| members(later).any(|it| it == member));
    for (key, owners) in [(PASSWORD_KEY, &["camera", "camera_user"][..]), (CERTIFICATE_KEY, &["camera"][..])]
    {
        let is_own = |keys: &Keys| keys.get(key).and_then(Value::as_str).is_some_and(is_own_file);
        let is_same = owners.iter().all(|owner| earlier.get(*owner) == later.get(*owner));
        if has_members && is_same && is_own(earlier) && is_own(later) {
            earlier[key] = later[key].clone();
        }
    }
}

/// Returns the text of the push that removes a station.
pub fn removal(name: &str) -> String {
    format!("[[stations]]\nname = {}\n{REMOVE} = true\n", toml::Value::from(name))
}

impl Draft {
    /// Validates a station's keys. `previous` is its pushed table, and `own` are the settings of this member. With a
    /// `nonce` that no other draft has, the new files never overwrite one that is in use.
    ///
    /// # Errors
    /// The settings are invalid, or exceed an engineer's permissions. The message quotes no secret.
    pub fn new(
        mut keys: Keys,
        previous: Option<&Keys>,
        [password, certificate]: [FileChange; 2],
        own: &Config,
        nonce: &str,
    ) -> Result<Self, ChangeError> {
        let is_reserved =
            |key: &&String| key.ends_with("_file") || ["camera_command", REMOVE].contains(&key.as_str());
        if let Some(key) = keys.keys().find(is_reserved) {
            return Err(ChangeError::Invalid(format!(
                "{key:?} cannot be set here: only an administrator names a program or a file"
            )));
        }
        let text = |key| keys.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
        let (name, camera) = (text("name"), text("camera"));
        if !is_name(&name) {
            return Err(ChangeError::Invalid(
                "name must be 1 to 48 letters, digits, '-', '_' or '.'".to_owned(),
            ));
        }
        if holds_secret(&camera) {
            return Err(ChangeError::Invalid(
                "the camera's address has a login, which every member would get: enter the user and the \
                        password in their own fields"
                    .to_owned(),
            ));
        }
        let previous = previous.filter(|old| old.get("camera") == keys.get("camera"));
        let newcomer =
            previous.and_then(|old| members(&keys).find(|new| members(old).all(|old| old != *new)));
        let [old_password, old_certificate] = previous.map(files).unwrap_or_default();
        if let (Some(member), Some(_), FileChange::Keep) = (newcomer, &old_certificate, certificate) {
            return Err(ChangeError::Invalid(format!(
                "{member} lacks the camera's certificate: enter it again, or remove it"
            )));
        }
        let old_password = old_password.filter(|_| newcomer.is_none());
        let file = |change, old, extension| match change {
            FileChange::Keep => old,
            FileChange::Replace => {
                Some(format!("{FILE_PREFIX}{name}-{}.{extension}", fingerprint([&*camera, nonce])))
            }
            FileChange::Remove => None,
        };
        let has_user = keys.contains_key("camera_user");
        let files = [
            file(password, old_password.filter(|_| has_user), "password"),
            file(certificate, old_certificate, "pem"),
        ];
        if has_user != files[0].is_some() {
            return Err(ChangeError::Invalid(
                "a login needs both camera_user and the password; a stored password is dropped when the \
                        camera's address or a member changes"
                    .to_owned(),
            ));
        }
        let named = [PASSWORD_KEY, CERTIFICATE_KEY].into_iter().zip(&files);
        keys.extend(named.filter_map(|(key, file)| Some((key.to_owned(), file.clone()?.into()))));

        let text = write(&keys)?;
        let mut settings =
            load_pushed(&text, own).map_err(|invalid| ChangeError::Invalid(explain(&invalid)))?;
        // Whatever the keys were, the CA host signs only one station, without a command or a foreign file.
        let is_one_station = entries(&text).into_keys().eq([format!("stations.{name}")]);
        let has_own_files = settings.files().len() == files.iter().flatten().count();
        match settings.config.stations.pop() {
            Some(config) if is_one_station && has_own_files && !config.has_command() => {
                Ok(Self { text, config, files })
            }
            Some(_) | None => Err(ChangeError::Invalid(
                "the settings must be those of one station, without a program or a file".to_owned(),
            )),
        }
    }
}

/// Writes the keys in their order, the name first and the trigger last.
///
/// # Errors
/// A key or a value is not valid TOML, or the text is too long.
pub fn write(keys: &Keys) -> Result<String, ChangeError> {
    let own = Vec::from_iter(keys.iter().filter(|(key, value)| *key != TRIGGER || !value.is_object()));
    let trigger = keys
        .get(TRIGGER)
        .and_then(Value::as_object)
        .map(|keys| ("\n[stations.trigger]\n", Vec::from_iter(keys)));
    let mut text = String::new();
    for (header, mut keys) in [("[[stations]]\n", own)].into_iter().chain(trigger) {
        keys.sort_by_key(|(key, _)| FIRST_KEYS.iter().position(|first| first == key).unwrap_or(usize::MAX));
        text.push_str(header);
        for (key, value) in keys {
            let is_bare = (1..=64).contains(&key.len())
                && key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
            let value = toml::Value::try_from(value).ok().filter(|_| is_bare);
            let invalid =
                || format!("{:?} is not a key with a value", key.chars().take(64).collect::<String>());
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{key} = {}", value.ok_or_else(invalid).map_err(ChangeError::Invalid)?);
        }
    }
    if text.len() > TEXT_BYTES_MAX {
        return Err(ChangeError::Invalid(format!(
            "the settings of one station have at most {} KiB",
            TEXT_BYTES_MAX >> 10
        )));
    }
    Ok(text)
}

/// Formats the mistakes without line numbers, because the engineer did not write the text.
fn explain(invalid: &InvalidConfig) -> String {
    let one = |mistake: &Mistake| match mistake {
        Mistake::Conflict { why, remedy, .. } => format!("{why}: {remedy}"),
        Mistake::NotAllowed { key, .. } | Mistake::UnknownKey { key, .. } => {
            format!("{key}: {}", mistake.why())
        }
        Mistake::Syntax { .. } | Mistake::Unreadable { .. } => mistake.why(),
    };
    invalid.mistakes.iter().map(one).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use lineside_wire::RevisionId;
    use serde_json::json;

    use super::{FileChange::*, *};

    fn draft(changes: &Value, previous: Option<&Keys>, password: FileChange) -> Result<Draft, ChangeError> {
        let mut keys =
            json!({"name": "cell", "member": "press", "model": "m", "camera": "http://10.0.0.7/a.jpg"});
        keys.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        Draft::new(keys.as_object().unwrap().clone(), previous, [password, Keep], &Config::default(), "")
    }

    #[test]
    fn nothing_but_one_station_is_signed() {
        let beyond = [
            json!({"camera_command": ["sh"]}),
            json!({"camera_user": "u", "camera_password_file": "hq.key"}),
            json!({"camera_ca_file": "/etc/shadow"}),
            json!({"camera": "/etc/shadow"}),
            json!({"camera": "/dev/video0/../../etc/shadow"}),
            json!({"camera": "rtsp://admin:secret@10.0.0.7/", "camera_delay": "200ms"}),
            json!({"camera": "http://10.0.0.7/a.jpg?user=a&PWD=secret"}),
            json!({"remove": true}),
            json!({"record = true\n[gateway]\nkeys": "optional"}),
            json!({"trigger": {"kind = 'call'\n[[upstreams]]\nname": "x"}}),
            json!({"name": "../cell"}),
            json!({"pass": "OK\"\"\"\n[gateway]\nkeys = \"\"\"optional"}),
            json!({"region": null}),
        ];
        for changes in beyond {
            let error = draft(&changes, None, Keep).unwrap_err();
            assert!(!error.to_string().contains("secret"), "{error}");
        }
        let timer = json!({"region": [1, 2, 30, 40], "trigger": {"kind": "timer", "interval": "2s"}});
        let Draft { text, config, .. } = draft(&timer, None, Keep).unwrap();
        assert!(text.ends_with(
            "region = [1, 2, 30, 40]\n\n[stations.trigger]\nkind = \"timer\"\ninterval = \"2s\"\n"
        ));
        assert_eq!(config.region, Some([1, 2, 30, 40]));
    }

    #[test]
    fn keys_without_a_field_in_the_web_ui_are_kept() {
        let trigger =
            json!({"kind": "s7", "address": "plc", "db": 7, "connection": "pg", "read_back": false});
        let Draft { text, .. } = draft(&json!({"trigger": trigger}), None, Keep).unwrap();
        let revisions = [SettingsRevision::unsigned(RevisionId { counter: 1, id: 0 }, None, text)];
        assert_eq!(shown(pushed(&revisions, "cell").unwrap().1)["trigger"], trigger);
    }

    #[test]
    fn stored_password_stays_with_its_address_and_member() {
        let first = draft(&json!({"camera_user": "u"}), None, Replace).unwrap();
        assert!(is_own_file(first.files[0].as_deref().unwrap()));
        let revision = |text| SettingsRevision::unsigned(RevisionId { counter: 1, id: 0 }, None, text);
        let revisions = [revision(first.text.clone()), revision(removal("cell"))];
        assert!(pushed(&revisions, "cell").is_none());
        let (_, old) = pushed(&revisions[..1], "cell").unwrap();
        assert!(!shown(old.clone()).contains_key(PASSWORD_KEY));

        assert_eq!(draft(&json!({"camera_user": "u"}), Some(&old), Keep).unwrap().files, first.files);
        assert_eq!(draft(&json!({}), Some(&old), Keep).unwrap().files, [None, None]);
        for moved in [
            json!({"camera_user": "u", "camera": "http://10.0.0.8/a.jpg"}),
            json!({"camera_user": "u", "member": "weld"}),
            json!({"camera_user": "u", "standby": "weld"}),
        ] {
            assert!(
                draft(&moved, Some(&old), Keep)
                    .unwrap_err()
                    .to_string()
                    .contains("stored password is dropped")
            );
        }
    }
}
