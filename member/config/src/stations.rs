//! The settings of `[[stations]]` and their `[stations.trigger]`.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use lineside_station::{
    ModbusClientConfig, ModbusServerConfig, RegisterTable, STATIONS_MAX, StationConfig, TriggerConfig,
};
use lineside_station_camera::redact;
use lineside_wire::{ModelName, TriggerKind};
use toml::de::DeValue;

use super::{
    error::{InvalidConfig, Mistake},
    keys::is_name,
    setting::{OrNone, Raw, Setting},
    tables::{Item, Problem, Reader, Table, TableKey, path, table_keys},
};
use crate::{error::fail_on, loaded::LoadedConfig, origin::Origin};

/// The key of a station's trigger.
pub(super) const TRIGGER: &str = "trigger";

impl Table for StationConfig {
    const SECTION: &'static str = "stations";
    const ABOUT: &'static str = "One section for each station. By default there is none.";
    const COUNT_MAX: usize = STATIONS_MAX;
    const ALLOWED: &'static str = "a table for each, at most 32, that begins with [[stations]]";
    const REQUIRED: &'static [&'static str] = &["name", "member", "model"];
    const NESTED: Option<&'static str> = Some(TRIGGER);
    const KEYS: &'static [TableKey<Self>] = table_keys! {
        name: "a name of 1 to 48 letters, digits, '-', '_' or '.'", if |name| is_name(name);
        "Name in URLs, lists, logs and metrics. Use it only once in the cluster."
        member: "the name or full id of a member", if |name| is_name(name);
        "The one member that runs the station. It needs a gateway. The model can run on any node."
        model: "the name of a model", if |model| model.parse::<ModelName>().is_ok();
        "The model or pipeline that gives the verdict."
        deadline: "a time from 1ms to 60s, longer than camera_delay";
        "Time from trigger to result. After it, the result is an error."
        pass: "a word";
        "The model's verdict for a good part."
        fail: "a word";
        "The model's verdict for a bad part. Any third word is an error."
        record: "true or false";
        "Keep a record of each part, under the limits of `[records]`."
        camera(camera.url): "an `http(s)://` or `rtsp(s)://` URL, a device such as \"/dev/video0\", or \"none\""
            as CameraUrl;
        "An HTTP snapshot or MJPEG stream, an RTSP stream, or a video device. The last two need ffmpeg."
        camera_command(camera.command): "a list of a program and its arguments" as Command;
        "Instead of `camera`: a program that writes JPEG, PNG or BMP images to its standard output. It runs
        without a shell, and cannot be pushed."
        camera_mode(camera.mode): "\"continuous\" or \"per-part\"";
        "\"per-part\" is for a command that writes one image for each part, on the camera's own trigger."
        camera_size(camera.size): "a width and a height such as \"1920x1080\", or \"auto\"";
        "A video device's resolution. \"auto\" keeps the one that it has."
        camera_format(camera.format): "ffmpeg's name of a format, such as \"mjpeg\" or \"yuyv422\", or \"auto\"";
        "A video device's format. Many give their full size and rate only as \"mjpeg\"."
        camera_rate(camera.rate): "a whole number from 1 to 1000, or \"auto\"";
        "A video device's frames per second."
        camera_user(camera.user): "a name, or \"none\"" as OrNone;
        "The user for Basic or Digest authentication."
        camera_password_file(camera.password_file): "the path of a file, or \"none\"" as OrNone;
        "File with that user's password. A relative path is in the data directory's `secrets/`."
        camera_ca_file(camera.ca_file): "the path of a file, or \"auto\"";
        "For HTTPS, the camera's own certificate or that of its CA (PEM), found like the password file.
        \"auto\" uses the system's CAs."
        camera_delay: "a time, for example \"80ms\"";
        "How old an image can be when it arrives. The first image that arrives this long after the trigger
        is used. Too short a delay shows the previous part. An RTSP camera needs one."
        camera_timeout(camera.timeout): "a time from 100ms to 24h";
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

    fn read_nested(&mut self, entry: &Item<'_>, reader: &mut Reader<'_>) {
        let told = reader.mistakes.len();
        let table = reader.table(entry, TriggerTable::blank(), &[]);
        let DeValue::Table(values) = entry.get_ref() else { return };
        if reader.mistakes.len() != told {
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

/// The keys of all kinds of triggers.
#[derive(Clone, PartialEq)]
pub(super) struct TriggerTable {
    kind: String,
    interval: Option<Duration>,
    listen: Option<SocketAddr>,
    allow: Vec<IpAddr>,
    address: Option<String>,
    unit: u8,
    base: u16,
    read_from: RegisterTable,
    poll: Duration,
    timeout: Duration,
}

impl Table for TriggerTable {
    const SECTION: &'static str = "stations.trigger";
    const ABOUT: &'static str = "Below its station, what triggers it.";
    const COUNT_MAX: usize = 1;
    const ALLOWED: &'static str = "one table that begins with [stations.trigger]";
    const REQUIRED: &'static [&'static str] = &[];
    const KEYS: &'static [TableKey<Self>] = table_keys! {
        kind: (TriggerKind::NAMES), if |kind| TriggerKind::named(kind).is_some();
        "What starts an inspection. A station with a timer also takes calls, and one with Modbus does not."
        interval: "a time from 10ms to 24h" as Required;
        "Timer, required: time between two triggers."
        listen: "an IP address with a port, for example \"10.0.0.5:502\"" as Required;
        "Modbus server, required: where the PLC connects to."
        allow: "a list of 1 to 64 IP addresses";
        "Modbus server, required: the addresses that may connect."
        address: "a host with a port, for example \"10.0.0.9:502\"" as Required;
        "Modbus client, required: the PLC."
        unit: "a whole number from 0 to 255";
        "Modbus client: the PLC's unit id."
        base: "a register address, counted from 0";
        "Modbus: the first holding register of the station."
        read_from: "\"holding\" or \"input\"";
        "Modbus client: the registers in which the PLC sets its signals. CODESYS and WAGO use input registers."
        poll: "a time from 1ms to 1s";
        "Modbus client: time between two reads of the trigger."
        timeout: "a time from 10ms to 60s";
        "Modbus: longest time for one request. For a server, a new connection after so long a silence is a
        reconnection."
    };

    fn blank() -> Self {
        Self {
            kind: StationConfig::default().trigger.kind().to_owned(),
            interval: None,
            listen: None,
            allow: Vec::new(),
            address: None,
            unit: 1,
            base: 0,
            read_from: RegisterTable::Holding,
            poll: Duration::from_millis(10),
            timeout: Duration::from_secs(1),
        }
    }

    fn id(&self) -> String {
        self.kind.clone()
    }

    fn problem(&self, _others: &[Self]) -> Option<Problem> {
        None
    }
}

impl TriggerTable {
    /// The keys that apply to a trigger, with their values.
    pub(super) fn values(trigger: &TriggerConfig) -> impl Iterator<Item = (&'static str, toml::Value)> {
        let table = Self::from(trigger.clone());
        let keys: Vec<_> = Self::KEYS.iter().filter(|key| table.takes(key.name)).collect();
        keys.into_iter().map(move |key| (key.name, (key.get)(&table)))
    }

    fn takes(&self, key: &str) -> bool {
        let is_listed = |kind: &TriggerKind| kind.required.contains(&key) || kind.optional.contains(&key);
        key == "kind" || TriggerKind::named(&self.kind).is_some_and(is_listed)
    }

    /// Checks the keys that are `given` against the kind.
    fn mismatch(&self, given: &[&str]) -> Option<Problem> {
        let TriggerKind { name: kind, required, .. } = TriggerKind::named(&self.kind)?;
        if let Some(key) = given.iter().find(|key| !self.takes(key)) {
            return Some((
                format!("{key} has no effect with kind = \"{kind}\""),
                "remove it, or set another kind",
            ));
        }
        let key = required.iter().find(|key| !given.contains(key))?;
        Some((format!("{key} is missing, which kind = \"{kind}\" needs"), "add it to this table"))
    }
}

/// For a table without a [`TriggerTable::mismatch`], in which only one kind's required keys are set.
impl From<TriggerTable> for TriggerConfig {
    fn from(table: TriggerTable) -> Self {
        let TriggerTable { interval, listen, allow, address, unit, base, read_from, poll, timeout, .. } =
            table;
        match (interval, listen, address) {
            (Some(interval), ..) => Self::Timer { interval },
            (_, Some(listen), _) => Self::ModbusServer(ModbusServerConfig { listen, allow, base, timeout }),
            (.., Some(address)) => {
                Self::ModbusClient(ModbusClientConfig { address, unit, base, read_from, poll, timeout })
            }
            (None, None, None) => Self::Call {},
        }
    }
}

impl From<TriggerConfig> for TriggerTable {
    fn from(trigger: TriggerConfig) -> Self {
        let blank = Self { kind: trigger.kind().to_owned(), ..Self::blank() };
        match trigger {
            TriggerConfig::Call {} => blank,
            TriggerConfig::Timer { interval } => Self { interval: Some(interval), ..blank },
            TriggerConfig::ModbusServer(ModbusServerConfig { listen, allow, base, timeout }) => {
                Self { listen: Some(listen), allow, base, timeout, ..blank }
            }
            TriggerConfig::ModbusClient(ModbusClientConfig {
                address,
                unit,
                base,
                read_from,
                poll,
                timeout,
            }) => Self { address: Some(address), unit, base, read_from, poll, timeout, ..blank },
        }
    }
}

/// Otherwise whoever may push settings could run any program on every machine.
pub(super) fn pushed_command(station: &StationConfig, place: &Origin) -> Option<Mistake> {
    station.has_command().then(|| Mistake::Conflict {
        place: place.clone(),
        key: "stations.camera_command".to_owned(),
        why: format!("the station {} has a camera_command, which cannot be pushed", station.name),
        remedy: "put this station into its member's own settings file, or use camera",
    })
}

impl LoadedConfig {
    /// Checks a file before it is pushed. Each member checks it again.
    ///
    /// # Errors
    /// A station has a camera command.
    pub fn check_pushable(&self) -> Result<(), InvalidConfig> {
        let stations = self.config.stations.iter();
        fail_on(stations.filter_map(|station| pushed_command(station, self.origin(&path(station)))).collect())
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

/// Reads a value that has no default.
struct Required;

impl Required {
    #[expect(clippy::option_option, reason = "the outer one is that of every setting")]
    fn read<T: Setting>(raw: &Raw) -> Option<Option<T>> {
        T::read(raw).map(Some)
    }

    #[expect(clippy::ref_option, reason = "rows pass a reference to their field")]
    fn write<T: Setting>(value: &Option<T>) -> toml::Value {
        value.as_ref().map_or_else(|| "".into(), T::write)
    }
}

impl Setting for u16 {
    fn read(raw: &Raw) -> Option<Self> {
        u64::read(raw)?.try_into().ok()
    }

    fn write(&self) -> toml::Value {
        i64::from(*self).into()
    }
}

impl Setting for IpAddr {
    fn read(raw: &Raw) -> Option<Self> {
        String::read(raw)?.parse().ok()
    }

    fn write(&self) -> toml::Value {
        self.to_string().into()
    }
}
