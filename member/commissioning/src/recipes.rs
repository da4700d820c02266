//! Reviews a station's draft, applies it as a whole, and lists the station's history.
//!
//! A taught model is applied in steps, and after each the line is wholly on the old recipe or wholly on the new one:
//!
//! ```text
//! check the draft ─► pin what serves ─► the station runs with the pins ─► push the version ─► it serves ─► push the draft
//! ```

use std::{collections::BTreeMap, time::Duration};

use lineside_certs::AuditEvent;
use lineside_gateway::{
    Dependents,
    commissioning::{CameraFailure, Engineer, OfRecipe, StationChange},
    stations::{StationBackend as _, StationList},
};
use lineside_member_config::{
    draft::{self, Keys},
    recipes,
    station_history::{self, Change},
};
use lineside_member_control::models::lacks_version;
use lineside_member_serving::stations::cameras::is_password_missing;
use lineside_node::Sha256;
use lineside_station::{Recipe, StationConfig};
use lineside_teach::THRESHOLD;
use lineside_teach_driver::replay::{Pair, Replay};
use lineside_wire::{Executed, Fault, FaultCode};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    Commissioner,
    child::Progress,
    plan::{Blocker, Plan},
    rejected,
    review::{self, Compared},
    stations::{Checked, LIST_TIMEOUT},
};

/// Longest wait for a station to take its pins, and for a version to serve. Both fit the default timeout of a call.
const PIN_TIMEOUT: Duration = Duration::from_secs(10);
const SERVE_TIMEOUT: Duration = Duration::from_secs(40);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A valid draft, and what follows from it.
struct Examined {
    checked: Checked,
    plan: Plan,
    pairs: Vec<Pair>,
    blockers: Vec<Blocker>,
}

impl Commissioner {
    /// A station's table, what judges on its line now, and which images it keeps.
    pub(super) async fn settings(&self, name: &str, engineer: &Engineer) -> Result<Value, Fault> {
        let mut settings = self.stations.settings(name, engineer).await?;
        let config = self.directory.config();
        let station =
            config.stations.iter().find(|station| station.name == name).cloned().unwrap_or_default();
        let mut line = BTreeMap::new();
        for (number, recipe) in station.all_recipes() {
            let (model, mut fields) = (self.serving_in_full(&recipe).await, recipe.described());
            fields["serving_version"] = json!(model.as_ref().map(|model| model.version.0));
            fields["serving_threshold"] =
                json!(recipe.threshold.or(model.as_ref().and_then(super::models::threshold)));
            line.insert(number, fields);
        }
        // The table only names the file, which an undo does not bring back.
        if settings["has_password"] == true
            && let Some(row) = self.row(name).await
        {
            let problems =
                row["problems"].as_array().into_iter().flatten().chain([&row["standby"]["reason"]]);
            settings["has_password"] = (!problems.filter_map(Value::as_str).any(is_password_missing)).into();
        }
        settings["line"] = json!(line);
        settings["kept"] = json!({"ok_image_share": config.records.ok_image_share, "ok_images_kept": station.ok_images_kept});
        Ok(settings)
    }

    pub(super) async fn check(&self, change: &StationChange, engineer: &Engineer) -> Result<Value, Fault> {
        let examined = Box::pin(self.examine(change, engineer)).await?;
        let mut warnings = self.warnings(&examined);
        warnings.extend(examined.blockers.iter().map(Blocker::sentence));
        Ok(json!({"toml": examined.checked.draft.text, "revision": null, "warnings": warnings}))
    }

    pub(super) async fn review(&self, change: StationChange, engineer: &Engineer) -> Result<Value, Fault> {
        let examined = Box::pin(self.examine(&change, engineer)).await?;
        let Examined { checked: Checked { draft, previous, .. }, plan, pairs, blockers } = &examined;
        if change.fresh {
            self.replays.forget_camera_test(&camera_id(&change));
        }
        // What is blocked lacks a model to compare.
        let (name, pairs) = (&draft.config.name, if blockers.is_empty() { pairs.as_slice() } else { &[] });
        let state =
            self.replays.find(name, pairs).filter(|_| !change.fresh || pairs.is_empty()).unwrap_or_else(
                || {
                    self.replays.start(name, pairs);
                    Err(Progress::default())
                },
            );
        let outcome = state.as_ref().ok().map(|outcome| (**outcome).as_ref());
        let replays = outcome.and_then(Result::ok).map(Vec::as_slice).unwrap_or_default();
        let (error, compared) = (outcome.and_then(Result::err), compare(plan, pairs, replays));
        let mut changes = station_history::changes(previous.as_ref(), Some(&change.settings));
        for (&number, recipe) in &plan.line {
            if plan.taught.contains_key(&number) {
                changes.retain(|change| change.recipe != Some(number) || change.key != "version");
                let (key, from) = ("version".to_owned(), json!(recipe.version));
                changes.push(Change { recipe: Some(number), key, from, to: "taught".into() });
            }
        }
        let is_camera_new = has_new_camera(&change, previous.as_ref());
        let camera = if is_camera_new && state.is_ok() {
            Some(Box::pin(self.try_camera(change, engineer)).await)
        } else {
            None
        };
        let times_ms = times_ms(&draft.config, plan, replays, self.row(name).await.as_ref());
        let config = self.directory.config();
        let running = config.stations.iter().find(|station| station.name == *name);
        Ok(json!({
            "running": state.as_ref().err(),
            "error": error,
            "toml": draft.text,
            "warnings": self.warnings(&examined),
            "restarts": running.is_some_and(|station| !station.can_switch_to(&draft.config)),
            "changes": changes,
            "needs_accept": error.is_some() || compared.iter().any(Compared::needs_accept),
            "recipes": compared,
            "camera": camera,
            "deadline": review::deadline(draft.config.deadline, times_ms),
            "blockers": blockers,
        }))
    }

    pub(super) async fn apply(&self, change: StationChange, engineer: &Engineer) -> Result<Value, Fault> {
        let Examined { checked, plan, pairs, blockers } = Box::pin(self.examine(&change, engineer)).await?;
        let (name, unchanged) =
            (&checked.draft.config.name, |why: &str| rejected(format!("nothing was changed: {why}")));
        if let Some(blocker) = blockers.first() {
            return Err(unchanged(&blocker.sentence()));
        }
        if plan.needs_review(&pairs) {
            let objection = match self.replays.find(name, &pairs).and_then(Result::ok).as_deref() {
                Some(Ok(replays)) => compare(&plan, &pairs, replays)
                    .iter()
                    .any(Compared::needs_accept)
                    .then_some(("parts that the line rejects would pass", "confirm that with accept")),
                _ => Some(("it is not compared with the line", "review it, or confirm it with accept")),
            };
            match objection {
                Some((why, remedy)) if !change.accept => return Err(unchanged(&format!("{why}: {remedy}"))),
                Some((why, _)) => {
                    self.directory.audit_log.note(AuditEvent::ReviewSkipped, name, &engineer.name, why).await;
                }
                None => {}
            }
        }
        if plan.taught.is_empty() {
            Box::pin(self.stations.apply(change, engineer)).await
        } else {
            Box::pin(self.apply_taught(change, &checked, &plan, engineer)).await
        }
    }

    async fn apply_taught(
        &self,
        mut change: StationChange,
        checked: &Checked,
        plan: &Plan,
        engineer: &Engineer,
    ) -> Result<Value, Fault> {
        let ca = self.stations.authority(engineer).await?;
        // What the last step would be rejected for must show before the first.
        Box::pin(self.stations.push_draft(ca, checked, engineer, true)).await?;
        let (roster, before) =
            (self.directory.cluster_state.roster(), checked.previous.clone().unwrap_or_default());
        let mut line = before.clone();
        plan.pin_followers(&mut change.settings, roster.models());
        let is_pinned = plan.pin_followers(&mut line, roster.models());
        if is_pinned {
            let text = draft::write(&line).map_err(|error| rejected(error.to_string()))?;
            change.revision = Box::pin(self.stations.push(ca, &text, engineer, false)).await?.0;
        }
        let mut may_have_version = false;
        let steps = async {
            self.wait_for_pins(&checked.draft.config.name, plan, &recipes::of_table(&line)).await?;
            for (number, taught) in &plan.taught {
                // The review has shown the parts that it would pass.
                let pushed = Box::pin(self.teaching.push(taught, THRESHOLD.into(), true, engineer)).await;
                let is_rejected =
                    |fault: &Fault| fault.executed == Executed::No && fault.code != FaultCode::Unreachable;
                may_have_version |= !pushed.as_ref().is_err_and(is_rejected);
                let pushed = pushed?;
                let version = pushed
                    .version
                    .parse::<u64>()
                    .map_err(|error| Fault::new(FaultCode::Internal, error.to_string()))?;
                self.wait_until_served(&Recipe { version: Some(version), ..Recipe::of(&pushed.name) })
                    .await?;
                recipes::pin(&mut change.settings, *number, version);
            }
            Box::pin(self.stations.apply(change, engineer)).await
        };
        let mut fault = match Box::pin(steps).await {
            Ok(applied) => return Ok(applied),
            // The draft is stored, and only its confirmation is missing.
            Err(fault) if fault.executed == Executed::Yes && fault.code == FaultCode::InvalidRequest => {
                return Err(fault);
            }
            Err(fault) => fault,
        };
        // Without the pins, a new version would reach the line without the rest of its draft.
        if may_have_version {
            fault.message.push_str(
                "; only the taught version may stay in the cluster, and a pin of the one before it",
            );
        } else if is_pinned {
            let text = draft::write(&before).map_err(|error| rejected(error.to_string()))?;
            if Box::pin(self.stations.push(ca, &text, engineer, false)).await.is_err() {
                fault.message.push_str("; the station stays pinned to the versions that it runs");
            }
        }
        Err(fault)
    }

    pub(super) async fn history(&self, name: &str, engineer: &Engineer) -> Result<Value, Fault> {
        self.stations.authority(engineer).await?;
        let revisions = self.stations.revisions().await?;
        let entries = station_history::of(&revisions, name);
        let current = entries.first().and_then(|entry| entry.keys.clone()).unwrap_or_default();
        let (mut listed, mut known) = (Vec::new(), BTreeMap::<(String, Option<u64>), Option<String>>::new());
        for entry in &entries {
            let keys = entry.keys.clone().unwrap_or_default();
            let mut lacks = lost_secrets(&keys, &current);
            for (number, recipe) in recipes::of_table(&keys) {
                let id = (recipe.model.clone(), recipe.version);
                let why = match known.get(&id).cloned() {
                    Some(why) => why,
                    None => self.lacks_version(&recipe).await,
                };
                lacks.extend(why.clone().map(|message| Blocker {
                    code: "version_missing",
                    recipe: Some(number),
                    message,
                }));
                known.insert(id, why);
            }
            let mut fields = entry.described();
            fields["lacks"] = json!(lacks);
            listed.push(fields);
        }
        Ok(json!({"revisions": listed}))
    }

    async fn examine(&self, change: &StationChange, engineer: &Engineer) -> Result<Examined, Fault> {
        self.stations.authority(engineer).await?;
        let checked = Box::pin(self.stations.validate(change.clone())).await?;
        let line = checked.previous.as_ref().map(recipes::of_table).unwrap_or_default();
        let mut plan = Plan { line, draft: checked.draft.config.all_recipes(), ..Plan::default() };
        let (station, mut blockers) = (checked.draft.config.name.clone(), Vec::new());
        for (number, id) in &change.taught {
            let recipe =
                number.parse().map_err(|_| rejected("the keys of taught are the numbers of recipes"))?;
            let last = self.teaching.taught(&OfRecipe { station: station.clone(), recipe }).await?;
            blockers.extend(plan.take(recipe, id, last).err());
        }
        for (number, recipe) in plan.new_versions() {
            if let Some(message) = self.lacks_version(recipe).await {
                blockers.push(Blocker { code: "version_missing", recipe: Some(number), message });
            }
        }
        if !plan.taught.is_empty() {
            let (list, revisions) = (self.list().await, self.stations.revisions().await?);
            let entries = station_history::of(&revisions, &station);
            let had = entries
                .iter()
                .flat_map(|entry| &entry.keys)
                .flat_map(|keys| recipes::of_table(keys).into_values());
            blockers.extend(self.names_in_use(
                &plan,
                &station,
                list,
                &Vec::from_iter(had.map(|recipe| recipe.model)),
            ));
        }
        let pairs = plan.pairs(self.directory.cluster_state.roster().models());
        Ok(Examined { checked, plan, pairs, blockers })
    }

    fn names_in_use(
        &self,
        plan: &Plan,
        station: &str,
        mut list: StationList,
        own: &[String],
    ) -> Vec<Blocker> {
        list.stations.retain(|row| row.get("name").is_none_or(|name| name != station));
        let roster = self.directory.cluster_state.roster();
        let check = |number: &u16| {
            let followers =
                Dependents::find(&plan.taught[number].model, |_| false, roster.rows(), &list).names();
            plan.check_name(*number, &followers, own, roster.models())
        };
        plan.taught.keys().filter_map(check).collect()
    }

    /// Nothing is said of a taught model, which serves only after it is applied.
    fn warnings(&self, Examined { checked, plan, .. }: &Examined) -> Vec<String> {
        let mut config = checked.draft.config.clone();
        config.recipes.retain(|number, _| !plan.taught.contains_key(number));
        if plan.taught.contains_key(&0) {
            config.model.clear();
        }
        self.stations.warnings(&config)
    }

    /// Tests a camera once, however often a review is polled: a camera locks a login after a few wrong passwords.
    async fn try_camera(&self, change: StationChange, engineer: &Engineer) -> Value {
        let id = camera_id(&change);
        if let Some(result) = self.replays.camera_test(&id) {
            return result;
        }
        let result = match self.stations.test_camera(change, engineer).await {
            Ok(Ok(_)) => json!({"ok": true}),
            Ok(Err(CameraFailure { code, message })) => {
                json!({"ok": false, "code": code, "message": message})
            }
            Err(fault) => json!({"ok": false, "code": fault.code.name(), "message": fault.message}),
        };
        self.replays.keep_camera_test(id, result.clone());
        result
    }

    /// Waits until the station runs what its `line` has pinned.
    async fn wait_for_pins(
        &self,
        name: &str,
        plan: &Plan,
        line: &BTreeMap<u16, Recipe>,
    ) -> Result<(), Fault> {
        let until = Instant::now() + PIN_TIMEOUT;
        while self.row(name).await.is_some_and(|row| lags(&row, plan, line)) {
            if until < Instant::now() {
                let text = format!(
                    "the line is unchanged: the station {name} does not take its settings; see `lineside stations`"
                );
                return Err(Fault::new(FaultCode::Unreachable, text));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn wait_until_served(&self, recipe: &Recipe) -> Result<(), Fault> {
        let until = Instant::now() + SERVE_TIMEOUT;
        while !self.directory.config().serves(recipe, self.directory.cluster_state.roster().models()) {
            if until < Instant::now() {
                let model = &recipe.model;
                let text = format!(
                    "the line is unchanged: the new version does not serve yet; see `lineside models {model}`, then load \
                     the station's settings and apply again"
                );
                return Err(Fault::new(FaultCode::ModelUnavailable, text));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn lacks_version(&self, recipe: &Recipe) -> Option<String> {
        let roster = self.directory.cluster_state.roster();
        Box::pin(lacks_version(&self.directory.mesh, roster.rows(), recipe)).await
    }

    async fn list(&self) -> StationList {
        self.directory.list(Instant::now() + LIST_TIMEOUT).await
    }

    /// A station as `stations.list` shows it.
    async fn row(&self, name: &str) -> Option<Value> {
        let list = self.list().await;
        list.stations.into_iter().map(Value::Object).find(|row| row["name"] == name)
    }
}

impl Blocker {
    fn sentence(&self) -> String {
        match self.recipe {
            Some(number @ 1..) => format!("recipe {number}: {}", self.message),
            Some(0) | None => self.message.clone(),
        }
    }
}

fn compare(plan: &Plan, pairs: &[Pair], replays: &[Replay]) -> Vec<Compared> {
    let both = pairs.iter().zip(replays);
    both.map(|(pair, replay)| Compared::new(pair.numbers[1], replay, plan.thresholds(pair))).collect()
}

/// Whether a station runs a recipe that follows a taught model, and that its `line` no longer has.
fn lags(row: &Value, plan: &Plan, line: &BTreeMap<u16, Recipe>) -> bool {
    let mut running = row["recipe_details"].as_object().into_iter().flat_map(|all| all.values());
    running.any(|recipe| {
        recipe["version"].is_null()
            && plan.taught.values().any(|taught| recipe["model"] == taught.model.as_str())
            && line.values().all(|own| recipe["revision"] != own.revision())
    })
}

/// A hash of the camera's settings and secrets.
fn camera_id(change: &StationChange) -> String {
    let mut camera = change.settings.clone();
    camera.retain(|key, _| key.starts_with("camera") || key == "member");
    Sha256::of(json!([camera, change.password, change.certificate]).to_string().as_bytes())
}

fn has_new_camera(change: &StationChange, previous: Option<&Keys>) -> bool {
    let is_of_camera = |key: &str| key.starts_with("camera") || ["station", "member"].contains(&key);
    let changes = station_history::changes(previous, Some(&change.settings));
    change.password.is_some()
        || change.certificate.is_some()
        || changes.iter().any(|it| is_of_camera(&it.key))
}

/// What parts would take: in the replays, or else by teaching's measure, or else as the last one did.
fn times_ms(draft: &StationConfig, plan: &Plan, replays: &[Replay], row: Option<&Value>) -> Vec<f64> {
    let mut times =
        Vec::from_iter(replays.iter().flat_map(|replay| &replay.parts).filter_map(|part| part.total_ms));
    let last = row.map(|row| row["last"].clone()).unwrap_or_default();
    if times.is_empty() {
        let wait_ms =
            last["image_wait_ms"].as_f64().unwrap_or_default().max(draft.delay().as_secs_f64() * 1000.0);
        times.extend(
            plan.taught.values().filter_map(|taught| Some(wait_ms + taught.part_ms?)).reduce(f64::max),
        );
    }
    if times.is_empty() && last["error"].is_null() && plan.new_versions().is_empty() {
        times.extend(last["total_ms"].as_f64());
    }
    times
}

/// The secrets that a revision's camera had, and that are no longer stored for it.
fn lost_secrets(keys: &Keys, current: &Keys) -> Vec<Blocker> {
    let is_kept = keys.get("camera") == current.get("camera")
        && draft::members(keys).all(|member| draft::members(current).any(|now| now == member));
    let has_other_user = keys.get("camera_user") != current.get("camera_user");
    let files = draft::files(keys).into_iter().zip(draft::files(current));
    let lost = files.zip(["password", "certificate"]).filter(|((then, now), _)| {
        then.is_some() && (!is_kept || now.is_none() || has_other_user && then != now)
    });
    lost.map(|(_, code)| Blocker {
        code,
        recipe: None,
        message: format!("the camera's {code} is not kept: enter it again"),
    })
    .collect()
}
