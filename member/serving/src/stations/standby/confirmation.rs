//! Waits until the active member of each pair confirms a change of its models or settings.

use std::{collections::BTreeSet, time::Duration};

use lineside_diagnosis::redundancy::NO_WAY_TO_STANDBY;
use lineside_gateway::stations::{StationBackend as _, StationList};
use lineside_member_control::pushed_settings::PushedKeys;
use lineside_wire::{ContentHash, Executed, Fault, FaultCode, ModelName, ModelVersion, display::one_line};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::PairError;
use crate::stations::{
    Directory,
    listing::LIST_TIMEOUT,
    rows::{Row, find, standby_of, text},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Longest wait for an active member, which may have to load a model or hand over.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Longest wait while no member is known to be active, as during a station's restart.
const INACTIVE_TIMEOUT: Duration = Duration::from_secs(8);

/// The field `revision` of a pair in `stations.list`: what the listed member runs.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct Running {
    /// The counter of the last push of `keys`, if that is in force.
    pub(super) settings: Option<u64>,
    pub(super) keys: BTreeSet<String>,
    pub(super) models: Vec<ModelInUse>,
    /// Whether no part can pass under an older revision any more.
    pub(super) confirmed: bool,
    /// Whether the line is known to run something other than what was pushed.
    pub(super) pending: bool,
    /// Whether the other member responds to this one.
    pub(super) in_contact: bool,
    /// The revision that the active member was last known to run, as text.
    pub(super) line: String,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct ModelInUse {
    pub(super) name: ModelName,
    pub(super) pin: Option<ModelVersion>,
    pub(super) version: Option<ModelVersion>,
    pub(super) manifest: Option<ContentHash>,
    /// Whether `version` is a canary, in which case the previous version still judges parts too.
    #[serde(default)]
    pub(super) is_canary: bool,
}

/// A change that the cluster has stored.
#[derive(Debug)]
#[non_exhaustive]
pub enum PairChange<'a> {
    /// Pushed settings.
    #[non_exhaustive]
    Settings {
        /// The pushed file.
        text: &'a str,
        /// The counter of its revision.
        counter: u64,
        /// The keys whose values the push has changed on any member.
        changed: BTreeSet<String>,
    },
    /// A pushed version of a model, with the hash of its manifest.
    Pushed(&'a ModelName, ModelVersion, &'a str),
    /// Versions that were rolled back, aborted or removed.
    Withdrawn(&'a ModelName, &'a BTreeSet<ModelVersion>),
    /// A canary that was promoted.
    Promoted(&'a ModelName, ModelVersion),
}

impl<'a> PairChange<'a> {
    /// Creates a [`Self::Settings`].
    pub const fn settings(text: &'a str, counter: u64, changed: BTreeSet<String>) -> Self {
        Self::Settings { text, counter, changed }
    }

    /// Waits until the affected pairs confirm the change. `list` returns the current stations. A change of settings can
    /// dissolve a pair, so it needs the list from `before` the change.
    ///
    /// # Errors
    /// Returns one line for each pair that has not confirmed the change, with its member and the revision that it still
    /// runs.
    pub async fn confirm<F: Future<Output = StationList>>(
        &self,
        before: Option<StationList>,
        list: impl Fn() -> F,
    ) -> Result<(), PairError> {
        let before = match before {
            Some(before) => before,
            None => list().await,
        };
        let mut waiting = Vec::from_iter(before.stations.iter().filter(|row| self.affects(row)));
        let (started, mut last_active) = (Instant::now(), Instant::now());
        while !waiting.is_empty() {
            let (list, mut reasons) = (list().await, Vec::new());
            waiting.retain(|before| {
                let row = find(&list.stations, text(before, "name"));
                let why = match row {
                    Some(row) if members(row) == members(before) => self.obstacle(row),
                    None if !list.unreachable.is_empty() => Some(unconfirmed(before)),
                    // The pair is dissolved, but a member that did not get the push keeps running.
                    _ => running(before)
                        .filter(|it| !it.in_contact && !is_active(before))
                        .map(|_| unconfirmed(before)),
                };
                if why.is_some() && row.is_some_and(is_active) {
                    last_active = Instant::now();
                }
                reasons.extend(why.clone());
                why.is_some()
            });
            if reasons.is_empty() {
                break;
            }
            if TIMEOUT < started.elapsed() || INACTIVE_TIMEOUT < last_active.elapsed() {
                return Err(PairError::Unconfirmed(reasons.join("\n")));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Like [`Self::confirm`], for use inside a gateway.
    ///
    /// # Errors
    /// A fault that clients do not retry, since the change is stored.
    pub async fn confirm_at(&self, stations: &Directory, before: Option<StationList>) -> Result<(), Fault> {
        self.confirm(before, || stations.list(Instant::now() + LIST_TIMEOUT)).await.map_err(|why| {
            let text = format!(
                "the change is stored, but not confirmed: {why}. It takes effect when that member gets it"
            );
            Fault { executed: Executed::Yes, ..Fault::new(FaultCode::InvalidRequest, text) }
        })
    }

    fn affects(&self, row: &Row) -> bool {
        let Running { mut keys, models, pending, .. } = running(row).unwrap_or_default();
        let uses = |name: &ModelName, is_meant: &dyn Fn(ModelVersion) -> bool| {
            // If both members of a pair are away, its row lists only the recipes.
            let mut recipes = row.get("recipe_details").and_then(Value::as_object).into_iter().flatten();
            let follows = recipes.any(|(_, it)| it["model"] == name.as_str() && it["version"].is_null());
            follows || models.iter().any(|used| used.name == *name && used.pin.is_none_or(is_meant))
        };
        keys.insert(format!("stations.{}", text(row, "name")));
        standby_of(row).is_some()
            && match self {
                // A repeated push changes no key, but may still be pending.
                Self::Settings { text, changed, .. } => {
                    let pushed = PushedKeys::of(text);
                    keys.iter().any(|key| pushed.sets(key) && (pending || changed.contains(key)))
                }
                Self::Pushed(name, version, _) => uses(name, &|pin| pin == *version),
                Self::Promoted(name, _) => uses(name, &|_| false),
                Self::Withdrawn(name, versions) => uses(name, &|pin| versions.contains(&pin)),
            }
    }

    fn obstacle(&self, row: &Row) -> Option<String> {
        let is_confirmed = running(row).is_some_and(|running| running.confirmed && self.is_in(&running));
        (!is_confirmed).then(|| unconfirmed(row))
    }

    fn is_in(&self, Running { settings, models, .. }: &Running) -> bool {
        match self {
            Self::Settings { counter, .. } => *settings >= Some(*counter),
            Self::Pushed(name, version, manifest) => models
                .iter()
                .filter(|used| used.name == **name && used.pin.is_none_or(|pin| pin == *version))
                .all(|used| {
                    used.version > Some(*version)
                        || used.manifest.is_some_and(|it| it.to_string() == *manifest)
                }),
            Self::Promoted(name, version) => models
                .iter()
                .filter(|used| used.name == **name && used.pin.is_none())
                .all(|used| used.version >= Some(*version) && !used.is_canary),
            Self::Withdrawn(name, versions) => !models
                .iter()
                .any(|used| used.name == **name && used.version.is_some_and(|it| versions.contains(&it))),
        }
    }
}

/// Waits until these pairs are listed, and returns the warnings about PLCs that may not reach a standby.
pub async fn address_warnings<F: Future<Output = StationList>>(
    pairs: &[&str],
    list: impl Fn() -> F,
) -> Vec<String> {
    let (started, mut rows) = (Instant::now(), list().await.stations);
    while pairs.iter().any(|name| find(&rows, name).and_then(standby_of).is_none())
        && started.elapsed() < INACTIVE_TIMEOUT
    {
        sleep(POLL_INTERVAL).await;
        rows = list().await.stations;
    }
    let warning = |row: &Row| {
        let mut all = row.get("warnings")?.as_array()?.iter().filter_map(Value::as_str);
        Some(format!("station {}: {}", text(row, "name"), all.find(|it| it.starts_with(NO_WAY_TO_STANDBY))?))
    };
    rows.iter().filter_map(warning).collect()
}

fn unconfirmed(row: &Row) -> String {
    let (name, member, other) = (text(row, "name"), text(row, "member"), standby_of(row).unwrap_or_default());
    let why = match running(row) {
        None => {
            format!("neither {member} nor {other} has confirmed it, and the line may still run what it had")
        }
        Some(Running { line, in_contact: false, .. }) if is_active(row) => {
            format!("{member} runs {line}; {other} does not respond, and may still run what it had")
        }
        Some(Running { line, .. }) if is_active(row) => {
            format!("its active member {member} still runs {line}")
        }
        Some(Running { line, in_contact: false, .. }) => {
            format!("{other} does not respond; if it is active, the line still runs {line}")
        }
        Some(Running { line, .. }) => {
            format!("{member} and {other} do not both have it; the line last ran {line}")
        }
    };
    one_line(&format!("station {name}: {why}"))
}

fn running(row: &Row) -> Option<Running> {
    Running::deserialize(row.get("revision")?).ok()
}

fn is_active(row: &Row) -> bool {
    row.get("active") == Some(&Value::Bool(true))
}

fn members(row: &Row) -> BTreeSet<&str> {
    standby_of(row).into_iter().chain([text(row, "member")]).collect()
}
