//! The settings of `[[stations]]`.

pub mod draft;
pub mod history;
pub(crate) mod judging;
pub mod recipes;
pub(crate) mod retention;
mod trigger;

use lineside_station::{STATIONS_MAX, StationConfig};
use lineside_station_camera::redact;
use lineside_wire::ModelName;
use toml::de::DeValue;

use self::recipes::Recipes;
pub(super) use self::trigger::TriggerTable;
use super::{
    error::{InvalidConfig, Mistake},
    keys::is_name,
    setting::{OrNone, Raw, Setting},
    tables::{Item, Problem, Reader, Table, TableKey, path, table_keys},
};
use crate::{error::fail_on, origin::Origin, settings::Settings};

/// The key of a station's trigger.
pub(super) const TRIGGER: &str = "trigger";

impl Table for StationConfig {
    const SECTION: &'static str = "stations";
    const ABOUT: &'static str = "One section for each station. By default there is none.";
    const COUNT_MAX: usize = STATIONS_MAX;
    const ALLOWED: &'static str = "a table for each, at most 32, that begins with [[stations]]";
    const REQUIRED: &'static [&'static str] = &["name", "member"];
    const NESTED: Option<&'static str> = Some(TRIGGER);
    const KEYS: &'static [TableKey<Self>] = table_keys! {
        name: "a name of 1 to 48 letters, digits, '-', '_' or '.'", if |name| is_name(name);
        "Name in URLs, lists, logs and metrics. Use it only once in the cluster."
        member: "the name or full id of a member", if |name| is_name(name);
        "The member that runs the station. It needs a gateway. Without `standby`, the model can run on
        any node."
        standby: "the name or full id of another member, or \"none\"" as OrNone,
            if |name| name.as_deref().is_none_or(is_name);
        "The member that takes over when that one fails. Both run the station's models on their own node."
        model: "the name of a model" as ModelOrEmpty;
        "The model or pipeline that gives the verdict. Without it and `recipes`, the station needs
        `record = true`, collects images, and passes no part."
        version: "the number of a version, or \"auto\"";
        "That model's version, which nodes keep loaded. \"auto\" follows the newest."
        threshold: "a number between 0 and 1, or \"auto\"";
        "For an anomaly model: a higher score fails. \"auto\" is the model's own threshold."
        recipe_name: "a line of up to 64 characters" as AnyText;
        "The product's name, for people."
        recipes: "a table from up to 64 numbers, 0 to 65535, to models or tables, for example { 1 = \"caps\", 2 = { model = \"lids\", version = 3 } }" as Recipes;
        "Instead of `model`: the recipe for each number that the PLC or a call names. A table has `model`,
        and may have `name`, `version`, `region` and `threshold`. A trigger that names none gets the
        recipe 0, if there is one."
        region: "[left, top, right, bottom] in pixels, or \"auto\"";
        "The part of each image that the model gets. \"auto\" is all of it. Records keep the whole image."
        deadline: "a duration from 1ms to 60s, longer than camera_delay";
        "Time from trigger to result. After it, the result is an error."
        pass: "a word";
        "The model's verdict for a good part."
        fail: "a word";
        "The model's verdict for a bad part. Any third word is an error."
        record: "true or false";
        "Keep a record of each part, under the limits of `[records]`."
        ok_images_kept: "a whole number from 0 to 1000";
        "So many images of the latest OK parts stay in memory, and as many near the threshold. A correction
        stores such an image. There are none with `records.ok_image_share = 0`."
        camera(camera.url): "an `http(s)://`, `rtsp(s)://` or `genicam://` URL, a device such as \"/dev/video0\", or \"none\""
            as CameraUrl;
        "An HTTP snapshot or MJPEG stream; with ffmpeg, an RTSP stream or a video device; with Aravis, a
        GigE Vision or USB3 Vision camera."
        camera_command(camera.command): "a list of a program and its arguments" as Command;
        "Instead of `camera`: a program that writes JPEG, PNG or BMP images to its standard output. It runs
        without a shell, and cannot be pushed."
        camera_mode(camera.mode): "\"continuous\", \"per-part\" or \"trigger\"";
        "For a command or a GenICam camera with a trigger wire. With \"per-part\", the PLC or a call triggers
        too. With \"trigger\", each image starts an inspection."
        camera_trigger(camera.trigger): "\"software\", \"free-run\", an input such as \"Line1\", or \"auto\"";
        "What starts a GenICam camera's exposure. \"auto\" is \"software\"."
        camera_exposure(camera.exposure): "a duration, for example \"500us\", or \"auto\"";
        "A GenICam camera's exposure time. Here and below, \"auto\" keeps what the camera has."
        camera_gain(camera.gain): "a number, or \"auto\"";
        "A GenICam camera's gain, in its own unit, which is mostly dB."
        camera_region(camera.region): "[left, top, right, bottom] in pixels, or \"auto\"";
        "The part of its sensor that a GenICam camera sends."
        camera_features(camera.features): "a list of up to 64 commands or features with values, for example [\"Gamma=0.8\"]";
        "A GenICam camera's further features, which are set in this order."
        camera_size(camera.size): "a width and a height such as \"1920x1080\", or \"auto\"";
        "A video device's resolution. \"auto\" keeps the one that it has."
        camera_format(camera.format): "the name of a format, such as \"mjpeg\" or \"Mono8\", or \"auto\"";
        "A GenICam camera's pixel format, or a video device's format by ffmpeg's name. Many devices give
        their full size and rate only as \"mjpeg\"."
        camera_rate(camera.rate): "a whole number from 1 to 1000, or \"auto\"";
        "Frames per second of a video device, or of a GenICam camera in free run."
        camera_user(camera.user): "a name, or \"none\"" as OrNone;
        "The user for Basic or Digest authentication."
        camera_password_file(camera.password_file): "the path of a file, or \"none\"" as OrNone;
        "File with that user's password. A relative path is in the data directory's `secrets/`."
        camera_ca_file(camera.ca_file): "the path of a file, or \"auto\"";
        "For HTTPS, the camera's own certificate or that of its CA (PEM), found like the password file.
        \"auto\" uses the system's CAs."
        camera_delay: "a duration, for example \"80ms\", or \"none\"" as OrNone;
        "How old an image can be when it arrives. The first image that arrives this long after the trigger
        is used. Too short a delay shows the previous part. An RTSP camera needs one above 0. An HTTP
        camera needs one too, which may be \"0s\", unless it has `camera_allow_frozen`."
        camera_timeout(camera.timeout): "a duration from 100ms to 24h";
        "Time without an image after which the connection or the program is started again. For a per-part
        camera, it counts from the third trigger in a row without an image."
        camera_allow_frozen(camera.allow_frozen): "true or false";
        "Accept an image that equals the one before, as synthetic sources send them."
    };

    fn blank() -> Self {
        Self::default()
    }

    fn id(&self) -> String {
        self.name.clone()
    }

    fn problem(&self, others: &[Self]) -> Option<Problem> {
        let invalid =
            || self.validate().err().or_else(|| others.iter().find_map(|other| self.conflict(other)));
        let (why, remedy) =
            self.camera.problem().or_else(|| Some((invalid()?.to_string(), "correct it in this table")))?;
        Some((format!("station {}: {why}", self.name), remedy))
    }

    fn read_tables(&mut self, key: &str, value: &Item<'_>, reader: &mut Reader<'_>) -> bool {
        let recipes = (key == "recipes").then(|| Recipes::read_tables(value, reader)).flatten();
        recipes.map(|recipes| self.recipes = recipes).is_some()
    }

    fn read_nested(&mut self, entry: &Item<'_>, reader: &mut Reader<'_>) {
        let mistakes_before = reader.mistakes.len();
        let table = reader.table(entry, TriggerTable::blank(), &[]);
        let DeValue::Table(values) = entry.get_ref() else { return };
        if reader.mistakes.len() != mistakes_before {
            return;
        }
        let given: Vec<&str> = values.keys().map(|key| &**key.get_ref()).collect();
        match table.mismatch(&given) {
            Some(problem) => reader.conflict::<TriggerTable>(entry.span(), problem),
            None => self.trigger = table.into(),
        }
    }

    fn nested_key(name: &str) -> Option<String> {
        let is_of_trigger = TriggerTable::KEYS.iter().any(|key| key.name == name);
        is_of_trigger.then(|| format!("{}.{name}", TriggerTable::SECTION))
    }
}

/// Rejects a pushed station with a camera command. Otherwise anyone who may push settings could run any program on
/// every machine.
pub(super) fn pushed_command(station: &StationConfig, place: &Origin) -> Option<Mistake> {
    station.has_command().then(|| Mistake::Conflict {
        place: place.clone(),
        key: "stations.camera_command".to_owned(),
        why: format!("the station {} has a camera_command, which cannot be pushed", station.name),
        remedy: "put this station into its member's own settings file, or use camera",
    })
}

impl Settings {
    /// Checks a file before it is pushed. Each member checks it again.
    ///
    /// # Errors
    /// A station has a camera command.
    pub fn check_pushable(&self) -> Result<(), InvalidConfig> {
        let stations = self.config.stations.iter();
        fail_on(stations.filter_map(|station| pushed_command(station, self.origin(&path(station)))).collect())
    }

    /// Checks settings that are about to be used for stations that would open, but pass no part.
    ///
    /// # Errors
    /// A station lacks its camera's delay.
    pub fn check_delays(&self) -> Result<(), InvalidConfig> {
        let mistake = |station: &StationConfig| {
            Some(Mistake::Conflict {
                place: self.origin(&path(station)).clone(),
                key: StationConfig::SECTION.to_owned(),
                why: format!("station {}: {}", station.name, station.missing_delay()?),
                remedy: "add it to this table; docs/guides/stations.md says how to measure it",
            })
        };
        fail_on(self.config.stations.iter().filter_map(mistake).collect())
    }
}

/// Reads a camera's URL, and writes it without its secrets.
struct CameraUrl;

impl CameraUrl {
    #[expect(clippy::option_option, reason = "the outer one is that of every setting")]
    fn read(raw: &Raw) -> Option<Option<String>> {
        OrNone::read(raw)
    }

    #[expect(clippy::ref_option, reason = "rows pass a reference to their field")]
    fn write(url: &Option<String>) -> toml::Value {
        OrNone::write(&url.as_deref().map(redact))
    }
}

/// Reads arguments exactly as they are, and writes them without the secrets of URLs.
struct Command;

impl Command {
    fn read(raw: &Raw) -> Option<Vec<String>> {
        let Raw::List(words) = raw else { return None };
        Some(words.clone())
    }

    fn write(words: &[String]) -> toml::Value {
        words.iter().map(|word| redact(word)).collect::<Vec<_>>().into()
    }
}

/// Reads a model's name. A station with recipes has none, and `config show` writes that as an empty text.
struct ModelOrEmpty;

impl ModelOrEmpty {
    fn read(raw: &Raw) -> Option<String> {
        raw.text().filter(|name| name.is_empty() || name.parse::<ModelName>().is_ok()).map(str::to_owned)
    }

    fn write(name: &str) -> toml::Value {
        name.into()
    }
}

/// Reads a text that may be empty.
struct AnyText;

impl AnyText {
    fn read(raw: &Raw) -> Option<String> {
        raw.text().map(str::to_owned)
    }

    fn write(text: &str) -> toml::Value {
        text.into()
    }
}

impl Setting for [u32; 4] {
    fn read(raw: &Raw) -> Option<Self> {
        let Raw::Numbers(numbers) = raw else { return None };
        let numbers = <[f64; 4]>::try_from(numbers.as_slice()).ok()?;
        let whole = numbers.map(|number| number as u32);
        (whole.map(f64::from) == numbers).then_some(whole)
    }

    fn write(&self) -> toml::Value {
        self.to_vec().write()
    }
}
