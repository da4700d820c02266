//! `lineside models push --canary`: adds a rollout to one version, without changing the user's files.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{anyhow, bail};
use lineside_client::Client;
use lineside_distribution::{with_canary, without_canary};
use lineside_mesh::Destination;
use lineside_wire::{
    MemberRow, ModelInfo, ModelParams, ModelState, ModelVersion, ModelsResult, VersionPolicy, method,
    versions::has_labels,
};
use tokio::time::Instant;
use toml::de::DeTable;

use super::versions::{LOAD_TIMEOUT, listed};

/// The manifest paths of a version's settings, in order of precedence.
const SETTINGS: [&str; 4] = ["version/model.toml", "version/config.pbtxt", "model.toml", "config.pbtxt"];

const LISTED_VERSIONS: &str = "a model whose `versions` lists numbers has no canaries";

/// Checks that nodes would run `version` with this `place` as a canary beside the `serving` one, rather than switch at once.
pub(super) async fn check(
    client: &Client,
    rows: &[MemberRow],
    serving: Option<&ModelInfo>,
    (version, place): (Option<ModelVersion>, &str),
) -> anyhow::Result<()> {
    let serving = serving.filter(|model| model.takes_requests());
    let serving = serving.ok_or_else(|| anyhow!("no version serves that a canary could be compared with"))?;
    let is_placed =
        |row: &MemberRow| row.member.as_ref().is_some_and(|member| has_labels(&member.labels, place));
    let (row, _) = listed(rows, &serving.name)
        .find(|(row, own)| own.version == serving.version && own.takes_requests() && is_placed(row))
        .ok_or_else(|| {
            anyhow!("no node with the labels {place:?} has version {} to compare it with", serving.version)
        })?;
    // Only a load tells the kind of a model that loads on demand.
    let mut engine = serving.engine.clone();
    if serving.state != ModelState::Ready {
        let params = ModelParams { model: serving.name.clone(), version: Some(serving.version) };
        let (to, until) = (Destination::from(row), Instant::now() + LOAD_TIMEOUT);
        let loaded = client.pool().ask_at(to, method::MODELS_LOAD, &params, until).await;
        let ModelsResult { mut models } = loaded.map_err(|error| {
            anyhow!("version {} cannot be loaded to compare it with: {error}", serving.version)
        })?;
        engine = models.pop().and_then(|model| model.engine);
    }
    let engine = engine.unwrap_or_default();
    if engine.text.is_some() || engine.stateful {
        Err(anyhow!("language models and stateful models have no canaries"))
    } else if matches!(engine.versions, Some(VersionPolicy::Specific(_))) {
        Err(anyhow!(LISTED_VERSIONS.to_owned()))
    } else if version.is_some_and(|version| version <= serving.version) {
        Err(anyhow!("a canary needs a version above {}, which serves", serving.version))
    } else {
        Ok(())
    }
}

/// Replaces the settings among `files` by a copy in `directory` whose rollout starts at `percent`.
pub(super) fn apply(
    files: &mut BTreeMap<String, PathBuf>,
    percent: u8,
    directory: &Path,
) -> anyhow::Result<()> {
    let path = SETTINGS.into_iter().find(|path| files.contains_key(*path)).unwrap_or(SETTINGS[0]);
    if path.ends_with("config.pbtxt") {
        bail!("a canary needs a model.toml, which would replace its config.pbtxt");
    }
    if files.keys().any(|path| path.ends_with(".signature")) {
        return Err(anyhow!(
            "its signature would not cover the canary: set `rollout` in its model.toml, and sign that"
        ));
    }
    let unusable = |error: &dyn std::fmt::Display| format!("its model.toml cannot take a rollout: {error}");
    let bytes = files
        .get(path)
        .map(fs::read)
        .transpose()
        .map_err(|error| anyhow!(unusable(&error)))?
        .unwrap_or_default();
    let settings = lineside_disk::text::decode(&bytes, None).map_err(|error| anyhow!(unusable(&error)))?;
    let copy = directory.join("canary.toml");
    fs::write(&copy, with_rollout(&settings, percent).map_err(|error| anyhow!(unusable(&error)))?)
        .map_err(|error| anyhow!(unusable(&error)))?;
    files.insert(path.to_owned(), copy);
    Ok(())
}

fn with_rollout(settings: &str, percent: u8) -> anyhow::Result<String> {
    // A pulled version still has the canary lines of its own push.
    let settings = without_canary(settings).unwrap_or_else(|| settings.to_owned());
    let table = DeTable::parse(&settings)?.into_inner();
    if table.get("versions").is_some_and(|versions| versions.get_ref().is_array()) {
        bail!(LISTED_VERSIONS.to_owned());
    }
    let own = table.get("rollout").map(toml::Spanned::span);
    Ok(with_canary(&settings, own.unwrap_or_default(), percent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_would_switch_at_once_are_rejected() {
        assert_eq!(with_rollout("versions = [6]", 10).unwrap_err().to_string(), LISTED_VERSIONS);
        assert!(with_rollout("versions = 'all'", 10).is_ok());
    }

    #[test]
    fn only_the_rollout_changes_and_the_next_version_inherits_the_original() {
        for settings in [
            "",
            "[predict]\nrollout = 1",
            "copies = 2\r\n  'rollout'='shadow' # why\r\nplace = 'a'\r\n",
            "rollout = \"\"\"\n5%,\n50%\"\"\"\nrollout_nok_difference = '5%'",
        ] {
            let canary = with_rollout(&with_rollout(settings, 100).unwrap(), 10).unwrap();
            let mut expected: toml::Table = settings.parse().unwrap();
            expected.insert("rollout".to_owned(), "10%, 100%".into());
            assert_eq!(canary.parse(), Ok(expected));
            assert_eq!(without_canary(&canary).as_deref(), Some(settings));
        }
    }
}
