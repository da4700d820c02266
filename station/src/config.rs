//! The settings of a station: one `[[stations]]` table.

mod recipe;
mod standby;
#[cfg(test)]
mod tests;
mod trigger;

use std::{collections::BTreeMap, time::Duration};

use lineside_station_camera::{CameraConfig, CameraMode};

use crate::registers::RegisterMap;

pub use recipe::Recipe;
pub use trigger::{
    Block, ByteOrder, ModbusServerConfig, PartIdConfig, PlcClientConfig, Protocol, RegisterTable,
    S7Connection, TriggerConfig,
};

/// Most stations in a member's settings. Each one that runs has a camera thread.
pub const STATIONS_MAX: usize = 32;

/// Most recipes of a station. Each of their models has its own counters and warnings.
const RECIPES_MAX: usize = 64;

/// Largest `ok_images_kept`.
const OK_IMAGES_MAX: u32 = 1000;

const NAME_BYTES_MAX: usize = 64;
const MILLISECOND: Duration = Duration::from_millis(1);
const MINUTE: Duration = Duration::from_secs(60);

/// One station. `lineside-member-config` reads its keys, and [`Self::validate`] checks the values.
#[derive(Clone, Debug, PartialEq)]
pub struct StationConfig {
    /// Its name in routes, metrics and logs.
    pub name: String,
    /// The member that runs it.
    pub member: String,
    /// The member that takes over when that one fails.
    pub standby: Option<String>,
    /// The model, pipeline or route. Empty if there are recipes, or if it only records images.
    pub model: String,
    /// That model's version; `None` follows the newest.
    pub version: Option<u64>,
    /// The anomaly score above which a part fails; `None` for that model's own.
    pub threshold: Option<f64>,
    /// The product's name for people.
    pub recipe_name: String,
    /// The recipe for each number that a trigger may name. One that names none gets the recipe 0, if there is one.
    pub recipes: BTreeMap<u16, Recipe>,
    /// The left, top, right and bottom edge of what the model gets of an image.
    pub region: Option<[u32; 4]>,
    /// Longest time from the trigger to the verdict.
    pub deadline: Duration,
    /// How long after the trigger an image may arrive and still show the scene before it. `None` if nobody stated it.
    pub camera_delay: Option<Duration>,
    /// The model's verdict for a good part.
    pub pass: String,
    /// The model's verdict for a bad part.
    pub fail: String,
    /// Whether its member keeps a record of each part.
    pub record: bool,
    /// How many images of the latest OK parts wait in memory for a correction, and as many near the threshold.
    pub ok_images_kept: u32,
    /// The other keys that begin with `camera`.
    pub camera: CameraConfig,
    /// What starts an inspection.
    pub trigger: TriggerConfig,
}

/// What is wrong with a station's settings.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{key}` {problem}")]
pub struct InvalidStation {
    /// The key, such as `trigger.allow`.
    pub key: &'static str,
    /// The rest of the sentence. It quotes no secret.
    pub problem: String,
}

impl Default for StationConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            member: String::new(),
            standby: None,
            model: String::new(),
            version: None,
            threshold: None,
            recipe_name: String::new(),
            recipes: BTreeMap::new(),
            region: None,
            deadline: Duration::from_secs(1),
            camera_delay: None,
            pass: "OK".to_owned(),
            fail: "NOK".to_owned(),
            record: false,
            ok_images_kept: 50,
            camera: CameraConfig::default(),
            trigger: TriggerConfig::Call {},
        }
    }
}

impl StationConfig {
    /// Checks every value, the camera's too.
    ///
    /// # Errors
    ///
    /// The first key that is missing or wrong.
    pub fn validate(&self) -> Result<(), InvalidStation> {
        let problem = format!(
            "must be 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.', and begin with a letter or digit"
        );
        check(is_name(&self.name, NAME_BYTES_MAX), "name", problem)?;
        check(!self.member.is_empty(), "member", "must name the one member that runs the station")?;
        self.validate_models()?;
        self.validate_recipes()?;
        let problem = format!("must be at most {OK_IMAGES_MAX}");
        check(self.ok_images_kept <= OK_IMAGES_MAX, "ok_images_kept", problem)?;
        check_time("deadline", self.deadline, MILLISECOND, MINUTE)?;
        let problem = "must be shorter than `deadline`, which includes it";
        check(self.delay() < self.deadline, "camera_delay", problem)?;
        for (key, word) in [("pass", &self.pass), ("fail", &self.fail)] {
            let is_word = (1..=32).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_graphic());
            check(is_word, key, "must be the model's verdict: 1 to 32 ASCII characters, without spaces")?;
        }
        check(self.pass != self.fail, "fail", "must differ from `pass`")?;
        if let Some((why, remedy)) = self.camera.problem() {
            return Err(InvalidStation {
                key: "camera",
                problem: format!("cannot be used: {why}; {remedy}"),
            });
        }
        // Encoding, the network and decoding take a frame or more, so without a delay the image precedes the trigger.
        let problem = "must be set for an RTSP camera, whose images are old when they arrive; measure their age, \
                       often 100ms to 400ms";
        check(!self.camera.is_rtsp() || !self.delay().is_zero(), "camera_delay", problem)?;
        let problem = "must be \"continuous\" with a timer, which is independent of the camera's trigger";
        check(!self.is_per_part() || !self.has_timer(), "camera_mode", problem)?;
        let problem = "has no effect with camera_mode = \"trigger\", where the image is the trigger";
        check(!self.camera_triggers() || self.delay().is_zero(), "camera_delay", problem)?;
        self.trigger.validate()?;
        self.validate_standby()
    }

    /// The time from a trigger until an image counts.
    pub fn delay(&self) -> Duration {
        self.camera_delay.unwrap_or_default()
    }

    /// Why no part can pass, if an HTTP camera's delay is not stated. It is no part of [`Self::validate`], since a
    /// stored station has to open.
    pub fn missing_delay(&self) -> Option<&'static str> {
        (self.camera_delay.is_none() && self.camera.is_http() && !self.camera.allow_frozen).then_some(
            "`camera_delay` is missing, so an image may show the previous part: measure how old the camera's images \
             are, and add a line such as camera_delay = \"300ms\"",
        )
    }

    fn validate_models(&self) -> Result<(), InvalidStation> {
        if self.recipes.is_empty() {
            return check(
                !self.model.is_empty() || self.record,
                "model",
                "is missing: name a model, a pipeline or a route, or set `recipes`; with `record = true`, a station \
                 without one collects images",
            );
        }
        check(self.model.is_empty(), "model", "cannot be combined with `recipes`: make it one of them")?;
        let problem = format!("must have at most {RECIPES_MAX} numbers");
        check(self.recipes.len() <= RECIPES_MAX, "recipes", problem)?;
        let has_caller = matches!(self.trigger, TriggerConfig::Call {}) && !self.camera_triggers();
        check(self.has_plc() || has_caller, "recipes", "need a PLC or a call to choose one")
    }

    /// Its model, or those of its recipes, each once.
    pub fn models(&self) -> Vec<&str> {
        let mut models = Vec::new();
        for model in [&self.model].into_iter().chain(self.recipes.values().map(|recipe| &recipe.model)) {
            if !model.is_empty() && !models.contains(&model.as_str()) {
                models.push(model.as_str());
            }
        }
        models
    }

    /// Its model, or that of its first recipe.
    pub fn first_model(&self) -> &str {
        self.recipes.values().next().map_or(self.model.as_str(), |recipe| recipe.model.as_str())
    }

    /// Whether it can give a verdict at all.
    pub fn has_model(&self) -> bool {
        !self.first_model().is_empty()
    }

    /// Why this station and `other` cannot both exist.
    pub fn conflict(&self, other: &Self) -> Option<InvalidStation> {
        use TriggerConfig::ModbusServer;
        let name = &other.name;
        let shares_member = self.members().any(|ours| other.members().any(|theirs| ours == theirs));
        let taken = other.blocks();
        let overlap = self.blocks().iter().position(|ours| taken.iter().any(|theirs| ours.overlaps(theirs)));
        let (key, problem) = match (&self.trigger, &other.trigger) {
            _ if self.name == *name => ("name", "is that of another station; rename one".to_owned()),
            (ModbusServer(ours), ModbusServer(theirs)) if shares_member && ours.shares_port(theirs) => {
                ("trigger.listen", format!("is also that of station {name}; choose another port"))
            }
            _ => (
                if overlap? == 0 { "trigger.base" } else { "trigger.standby_base" },
                format!("overlaps the registers of station {name} in the same PLC; move one map"),
            ),
        };
        Some(InvalidStation { key, problem })
    }

    /// Whether the camera is a program. Only a machine's own settings file may name one.
    pub fn has_command(&self) -> bool {
        !self.camera.command.is_empty()
    }

    /// Whether the camera has a trigger of its own.
    pub(crate) fn is_per_part(&self) -> bool {
        self.camera.mode != CameraMode::Continuous
    }

    pub(crate) fn camera_triggers(&self) -> bool {
        self.camera.mode == CameraMode::Trigger
    }

    pub(crate) fn has_timer(&self) -> bool {
        matches!(self.trigger, TriggerConfig::Timer { .. })
    }

    pub(crate) fn has_plc(&self) -> bool {
        matches!(self.trigger, TriggerConfig::ModbusServer(_) | TriggerConfig::PlcClient(_))
    }

    pub(crate) fn register_map(&self) -> RegisterMap {
        RegisterMap {
            has_recipes: !self.recipes.is_empty(),
            part_id: self.trigger.part_id(),
            has_standby: self.standby.is_some() && matches!(self.trigger, TriggerConfig::PlcClient(_)),
        }
    }
}

fn is_name(text: &str, bytes_max: usize) -> bool {
    text.len() <= bytes_max
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn check(is_valid: bool, key: &'static str, problem: impl Into<String>) -> Result<(), InvalidStation> {
    if is_valid { Ok(()) } else { Err(InvalidStation { key, problem: problem.into() }) }
}

fn check_time(
    key: &'static str,
    value: Duration,
    min: Duration,
    max: Duration,
) -> Result<(), InvalidStation> {
    check((min..=max).contains(&value), key, format!("must be from {min:?} to {max:?}"))
}
