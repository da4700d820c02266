//! How one value is read from a file, the environment or a flag, and written back.

use std::{
    net::{IpAddr, SocketAddr},
    num::{NonZeroU8, NonZeroU32},
    path::PathBuf,
    time::Duration,
};

use lineside_balancer::Policy;
use lineside_brokers::{Finished, SaslMechanism};
use lineside_gateway::{
    KeysMode, ModelControl, Network, Tls,
    upstream::config::{Protocol, Reason, UnsureMode},
};
use lineside_jobs::ReplicationSecret;
use lineside_records::quality::AcceptedNok;
use lineside_station::{ByteOrder, CameraMode, RegisterTable, S7Connection};
use lineside_wire::{ModelName, duration};
use toml::{Spanned, de::DeValue};

use super::units::{Size, read_size, write_size};
use crate::sections::{Control, DEFAULT_PORT, LogFormat, MaybeFile, Preset};

/// The value that lets Lineside choose.
pub(crate) const AUTO: &str = "auto";

/// The value that means "not set".
const NONE: &str = "none";

/// An unparsed value. The environment and flags provide only text, so every type can be read from text.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Raw {
    /// `"…"` in a file; everything in the environment and in flags.
    Text(String),
    /// `123` in a file.
    Integer(i64),
    /// `0.5` in a file.
    Float(f64),
    /// `[0.5, 1]` in a file.
    Numbers(Vec<f64>),
    /// `true` in a file.
    Bool(bool),
    /// `["…", "…"]` in a file.
    List(Vec<String>),
    /// `{ a = "…", b = "…" }` in a file.
    Table(Vec<(String, String)>),
    /// A description of a value whose type no setting accepts.
    Other(&'static str),
}

impl Raw {
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text.trim()),
            Self::Integer(_)
            | Self::Float(_)
            | Self::Numbers(_)
            | Self::Bool(_)
            | Self::List(_)
            | Self::Table(_)
            | Self::Other(_) => None,
        }
    }

    /// Describes the value for an error message.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Text(text) => format!("{:?}", without_login(text)),
            Self::Integer(number) => number.to_string(),
            Self::Float(number) => format!("{number:?}"),
            Self::Numbers(numbers) => format!("{numbers:?}"),
            Self::Bool(flag) => flag.to_string(),
            Self::List(entries) => {
                format!("{:?}", entries.iter().map(|text| without_login(text)).collect::<Vec<_>>())
            }
            Self::Table(_) => "a table".to_owned(),
            Self::Other(kind) => (*kind).to_owned(),
        }
    }
}

/// Redacts the user and password of a URL, because mistakes are logged.
fn without_login(text: &str) -> String {
    match (text.split_once("://"), text.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, host))) => format!("{scheme}://…@{host}"),
        _ => text.to_owned(),
    }
}

/// A type that a setting can have.
pub(crate) trait Setting: Sized {
    /// Parses a value. Returns `None` if it is not of this type; the key describes what is allowed.
    fn read(raw: &Raw) -> Option<Self>;
    /// Returns the value as TOML.
    fn write(&self) -> toml::Value;
}

impl Setting for bool {
    fn read(raw: &Raw) -> Option<Self> {
        match raw {
            Raw::Bool(flag) => Some(*flag),
            Raw::Text(text) => text.trim().parse().ok(),
            Raw::Integer(_)
            | Raw::List(_)
            | Raw::Float(_)
            | Raw::Numbers(_)
            | Raw::Table(_)
            | Raw::Other(_) => None,
        }
    }

    fn write(&self) -> toml::Value {
        toml::Value::Boolean(*self)
    }
}

impl Setting for u64 {
    fn read(raw: &Raw) -> Option<Self> {
        match raw {
            Raw::Integer(number) => Self::try_from(*number).ok(),
            Raw::Text(text) => text.trim().parse().ok(),
            Raw::Bool(_) | Raw::List(_) | Raw::Float(_) | Raw::Numbers(_) | Raw::Table(_) | Raw::Other(_) => {
                None
            }
        }
    }

    fn write(&self) -> toml::Value {
        toml::Value::Integer(i64::try_from(*self).unwrap_or(i64::MAX))
    }
}

impl Setting for u32 {
    fn read(raw: &Raw) -> Option<Self> {
        u64::read(raw).and_then(|number| number.try_into().ok())
    }

    fn write(&self) -> toml::Value {
        u64::from(*self).write()
    }
}

impl Setting for f64 {
    fn read(raw: &Raw) -> Option<Self> {
        let number = match raw {
            Raw::Float(number) => *number,
            Raw::Integer(number) => *number as Self,
            Raw::Text(text) => text.trim().parse().ok()?,
            Raw::Numbers(_) | Raw::Bool(_) | Raw::List(_) | Raw::Table(_) | Raw::Other(_) => return None,
        };
        number.is_finite().then_some(number)
    }

    fn write(&self) -> toml::Value {
        toml::Value::Float(*self)
    }
}

impl Setting for [f64; 2] {
    fn read(raw: &Raw) -> Option<Self> {
        let Raw::Numbers(numbers) = raw else { return None };
        Self::try_from(numbers.as_slice()).ok().filter(|pair| pair.iter().all(|number| number.is_finite()))
    }

    fn write(&self) -> toml::Value {
        self.to_vec().write()
    }
}

impl Setting for u8 {
    fn read(raw: &Raw) -> Option<Self> {
        u32::read(raw).and_then(|number| number.try_into().ok())
    }

    fn write(&self) -> toml::Value {
        u32::from(*self).write()
    }
}

impl Setting for usize {
    fn read(raw: &Raw) -> Option<Self> {
        u32::read(raw).and_then(|number| number.try_into().ok())
    }

    fn write(&self) -> toml::Value {
        toml::Value::Integer(i64::try_from(*self).unwrap_or(i64::MAX))
    }
}

impl Setting for NonZeroU32 {
    fn read(raw: &Raw) -> Option<Self> {
        u32::read(raw).and_then(Self::new)
    }

    fn write(&self) -> toml::Value {
        self.get().write()
    }
}

impl Setting for NonZeroU8 {
    fn read(raw: &Raw) -> Option<Self> {
        u8::read(raw).and_then(Self::new)
    }

    fn write(&self) -> toml::Value {
        self.get().write()
    }
}

impl Setting for Duration {
    fn read(raw: &Raw) -> Option<Self> {
        // Whole microseconds, and few enough that they can be added to an instant.
        let micros = raw.text().and_then(duration::parse)?.as_micros();
        micros.try_into().ok().map(Duration::from_micros)
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(duration::display(*self).to_string())
    }
}

impl Setting for Size {
    fn read(raw: &Raw) -> Option<Self> {
        raw.text().and_then(read_size)
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(write_size(*self))
    }
}

impl Setting for String {
    fn read(raw: &Raw) -> Option<Self> {
        raw.text().filter(|text| !text.is_empty()).map(str::to_owned)
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(self.clone())
    }
}

impl Setting for ModelName {
    fn read(raw: &Raw) -> Option<Self> {
        raw.text()?.parse().ok()
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(self.to_string())
    }
}

impl Setting for AcceptedNok {
    fn read(raw: &Raw) -> Option<Self> {
        String::read(raw)?.parse().ok()
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(self.to_string())
    }
}

impl Setting for ReplicationSecret {
    fn read(raw: &Raw) -> Option<Self> {
        raw.text().and_then(Self::new)
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(self.as_str().to_owned())
    }
}

impl Setting for PathBuf {
    fn read(raw: &Raw) -> Option<Self> {
        String::read(raw).map(Self::from)
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(self.display().to_string())
    }
}

/// Reads and writes a value that can be missing as `"none"`, where a plain `Option` has `"auto"`.
pub(crate) struct OrNone;

impl OrNone {
    pub(super) fn read<T: Setting>(raw: &Raw) -> Option<Option<T>> {
        match raw.text() {
            Some(NONE) => Some(None),
            Some(_) | None => T::read(raw).map(Some),
        }
    }

    pub(super) fn write<T: Setting>(value: &Option<T>) -> toml::Value {
        value.as_ref().map_or_else(|| toml::Value::String(NONE.to_owned()), T::write)
    }
}

/// Reads and writes a plain number of bytes as a size with its unit.
pub(crate) struct InBytes;

impl InBytes {
    pub(super) fn read<T: TryFrom<u64>>(raw: &Raw) -> Option<T> {
        Size::read(raw).and_then(|Size(bytes)| bytes.try_into().ok())
    }

    pub(super) fn write<T: TryInto<u64> + Copy>(bytes: &T) -> toml::Value {
        Size((*bytes).try_into().unwrap_or(u64::MAX)).write()
    }
}

/// Reads a rate, and writes a whole one without a fraction.
pub(crate) struct AsRate;

impl AsRate {
    pub(super) fn read(raw: &Raw) -> Option<f64> {
        f64::read(raw)
    }

    pub(super) fn write(rate: &f64) -> toml::Value {
        if rate.fract() == 0.0 { toml::Value::Integer(*rate as i64) } else { rate.write() }
    }
}

/// Reads and writes a number of bytes as a size with its unit, or as `"none"`.
pub(crate) struct SizeOrNone;

impl SizeOrNone {
    pub(super) fn read(raw: &Raw) -> Option<Option<u64>> {
        OrNone::read::<Size>(raw).map(|size| size.map(|Size(bytes)| bytes))
    }

    pub(super) fn write(bytes: &Option<u64>) -> toml::Value {
        OrNone::write(&bytes.map(Size))
    }
}

impl Setting for MaybeFile {
    fn read(raw: &Raw) -> Option<Self> {
        OrNone::read(raw).map(Self)
    }

    fn write(&self) -> toml::Value {
        OrNone::write(&self.0)
    }
}

impl Setting for SocketAddr {
    fn read(raw: &Raw) -> Option<Self> {
        raw.text()?.parse().ok()
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(self.to_string())
    }
}

impl Setting for IpAddr {
    fn read(raw: &Raw) -> Option<Self> {
        raw.text()?.parse::<Self>().ok().map(|ip| ip.to_canonical())
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(self.to_string())
    }
}

impl Setting for Network {
    fn read(raw: &Raw) -> Option<Self> {
        raw.text()?.parse().ok()
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(self.to_string())
    }
}

/// Reads the address of a member. Without a port, it gets the default one.
pub(super) fn read_member_address(raw: &Raw) -> Option<SocketAddr> {
    let without_port = || raw.text()?.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, DEFAULT_PORT));
    SocketAddr::read(raw).or_else(without_port)
}

impl<T: Setting> Setting for Vec<T> {
    fn read(raw: &Raw) -> Option<Self> {
        read_list(raw, T::read)
    }

    fn write(&self) -> toml::Value {
        toml::Value::Array(self.iter().map(T::write).collect())
    }
}

/// Reads a list: an array of texts, or one text with commas.
pub(super) fn read_list<T>(raw: &Raw, read: impl Fn(&Raw) -> Option<T>) -> Option<Vec<T>> {
    let entries = match raw {
        Raw::List(entries) => entries.clone(),
        Raw::Text(text) => {
            text.split(',').filter(|part| !part.trim().is_empty()).map(str::to_owned).collect()
        }
        Raw::Integer(_) | Raw::Bool(_) | Raw::Float(_) | Raw::Numbers(_) | Raw::Table(_) | Raw::Other(_) => {
            return None;
        }
    };
    entries.into_iter().map(|entry| read(&Raw::Text(entry))).collect()
}

/// `None` is written `"auto"`.
impl<T: Setting> Setting for Option<T> {
    fn read(raw: &Raw) -> Option<Self> {
        read_or_auto(raw, T::read)
    }

    fn write(&self) -> toml::Value {
        self.as_ref().map_or_else(|| toml::Value::String(AUTO.to_owned()), T::write)
    }
}

/// Reads `"auto"` or a value.
pub(super) fn read_or_auto<T>(raw: &Raw, read: impl Fn(&Raw) -> Option<T>) -> Option<Option<T>> {
    match raw.text() {
        Some(AUTO) => Some(None),
        Some(_) | None => read(raw).map(Some),
    }
}

impl Setting for Reason {
    fn read(raw: &Raw) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| Some(reason.name()) == raw.text())
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(self.name().to_owned())
    }
}

/// Implements [`Setting`] for enums whose values are keywords. An alias is read, but never written.
macro_rules! words {
    ($($type:ty { $($word:literal $(| $alias:literal)? = $variant:ident),+ $(,)? })*) => {$(
        impl Setting for $type {
            fn read(raw: &Raw) -> Option<Self> {
                match raw.text()? {
                    $($word $(| $alias)? => Some(Self::$variant),)+
                    _ => None,
                }
            }

            fn write(&self) -> toml::Value {
                let word = match self {
                    $(Self::$variant => $word,)+
                };
                toml::Value::String(word.to_owned())
            }
        }
    )*};
}

words! {
    Preset { "lan" = Lan, "fast" = Fast }
    Policy {
        "least_load" | "least_connections" = LeastLoad,
        "round_robin" = RoundRobin,
        "weighted_round_robin" = WeightedRoundRobin,
        "power_of_two" = PowerOfTwo,
        "rendezvous" = Rendezvous,
    }
    lineside_gateway::AccessLogMode { "off" = Off, "file" = File, "stdout" = Stdout }
    LogFormat { "auto" = Auto, "human" = Human, "json" = Json }
    Control { "watch" = Watch, "poll" = Poll, "explicit" = Explicit }
    Tls { "off" = Off, "auto" = Auto, "cluster" = Cluster, "files" = Files }
    KeysMode { "optional" = Optional, "remote" = Remote, "required" = Required }
    ModelControl { "keys" = Keys, "open" = Open, "off" = Off }
    Finished { "keep" = Keep, "move" = Move }
    SaslMechanism { "auto" = Auto, "scram-sha-512" = ScramSha512, "scram-sha-256" = ScramSha256, "plain" = Plain }
    Protocol { "lineside" = Lineside, "oip" = Oip, "openai" = OpenAi }
    UnsureMode { "wait" = Wait, "job" = Job }
    CameraMode { "continuous" = Continuous, "per-part" = PerPart, "trigger" = Trigger }
    ByteOrder { "big-endian" = BigEndian, "little-endian" = LittleEndian }
    RegisterTable { "holding" = Holding, "input" = Input }
    S7Connection { "auto" = Auto, "op" = Op, "pg" = Pg }
}

pub(crate) fn raw_spanned(value: &Spanned<DeValue<'_>>) -> Raw {
    match value.get_ref() {
        DeValue::String(text) => Raw::Text(text.to_string()),
        DeValue::Boolean(flag) => Raw::Bool(*flag),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .map_or(Raw::Other("an integer beyond 64 bits"), Raw::Integer),
        DeValue::Float(number) => number.as_str().parse().map_or(Raw::Other("a number"), Raw::Float),
        DeValue::Datetime(_) => Raw::Other("a date"),
        DeValue::Table(entries) => {
            let texts = entries
                .iter()
                .map(|(key, value)| Some((key.get_ref().to_string(), value.get_ref().as_str()?.to_owned())));
            texts.collect::<Option<_>>().map_or(Raw::Other("a table"), Raw::Table)
        }
        DeValue::Array(entries) => {
            let texts = entries.iter().map(|entry| entry.get_ref().as_str().map(str::to_owned));
            let numbers = entries.iter().map(|entry| match entry.get_ref() {
                DeValue::Integer(_) | DeValue::Float(_) => f64::read(&raw_spanned(entry)),
                _ => None,
            });
            let list = texts.collect::<Option<_>>().map(Raw::List);
            list.or_else(|| numbers.collect::<Option<_>>().map(Raw::Numbers))
                .unwrap_or(Raw::Other("a list of values other than strings"))
        }
    }
}

/// Converts a value that [`super::setting::Setting::write`] wrote back to its raw form.
#[cfg(test)]
pub(crate) fn raw(value: &toml::Value) -> Raw {
    match value {
        toml::Value::String(text) => Raw::Text(text.clone()),
        toml::Value::Integer(number) => Raw::Integer(*number),
        toml::Value::Float(number) => Raw::Float(*number),
        toml::Value::Boolean(flag) => Raw::Bool(*flag),
        toml::Value::Array(entries) => Raw::List(
            entries.iter().map(|entry| entry.as_str().expect("lists are of text").to_owned()).collect(),
        ),
        _ => Raw::Other("never written"),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn text(text: &str) -> Raw {
        Raw::Text(text.to_owned())
    }

    #[test]
    fn a_members_address_without_a_port_gets_the_default_one() {
        let read = |address| read_member_address(&text(address)).map(|address| address.to_string());
        assert_eq!(read("10.0.0.5").as_deref(), Some("10.0.0.5:7443"));
        assert_eq!(read("[fe80::1]:9").as_deref(), Some("[fe80::1]:9"));
        assert_eq!(read("fe80::1").as_deref(), Some("[fe80::1]:7443"));
        assert_eq!(read("10.0.0.5:70000"), None);
        assert_eq!(read("press-1"), None);
        assert_eq!(SocketAddr::read(&text("10.0.0.5")), None);
    }

    #[test]
    fn lists_come_from_arrays_and_from_text_with_commas() {
        let both: Vec<SocketAddr> = vec!["10.0.0.1:7443".parse().unwrap(), "10.0.0.2:9".parse().unwrap()];
        let read = |raw: &Raw| read_list(raw, read_member_address);
        assert_eq!(read(&text("10.0.0.1, 10.0.0.2:9")), Some(both.clone()));
        assert_eq!(read(&Raw::List(vec!["10.0.0.1".into(), "10.0.0.2:9".into()])), Some(both));
        assert_eq!(read(&text("")), Some(vec![]));
        assert_eq!(read(&text("10.0.0.1,press")), None);
    }

    #[test]
    fn auto_is_none_and_other_values_are_parsed() {
        assert_eq!(Option::<NonZeroU32>::read(&text("auto")), Some(None));
        assert_eq!(Option::<NonZeroU32>::read(&Raw::Integer(4)), Some(NonZeroU32::new(4)));
        assert_eq!(Option::<NonZeroU32>::read(&Raw::Integer(0)), None);
        assert_eq!(Option::<NonZeroU32>::read(&Raw::Integer(-1)), None);
    }

    #[test]
    fn a_file_can_be_none() {
        assert_eq!(MaybeFile::read(&text("none")), Some(MaybeFile(None)));
        assert_eq!(MaybeFile::read(&text("/etc/secret")), Some(MaybeFile(Some("/etc/secret".into()))));
        assert_eq!(MaybeFile::read(&Raw::Bool(false)), None);
    }

    #[test]
    fn an_address_can_be_none_and_has_a_port() {
        let read = |value| OrNone::read::<SocketAddr>(&text(value));
        assert_eq!(read("none"), Some(None));
        assert_eq!(read("0.0.0.0:8001"), Some("0.0.0.0:8001".parse().ok()));
        assert_eq!(read("0.0.0.0"), None);
    }

    #[test]
    fn only_listed_keywords_are_accepted() {
        assert_eq!(Tls::read(&text("cluster")), Some(Tls::Cluster));
        assert_eq!(Tls::read(&text("on")), None);
        assert_eq!(KeysMode::read(&text("required")), Some(KeysMode::Required));
        assert_eq!(ModelControl::read(&text("Open")), None);
        assert_eq!(LogFormat::read(&text("auto")), Some(LogFormat::Auto));
    }

    #[test]
    fn numbers_and_flags_of_the_environment_are_text() {
        assert_eq!(u32::read(&text(" 12 ")), Some(12));
        assert_eq!(bool::read(&text("true")), Some(true));
        assert_eq!(bool::read(&text("yes")), None);
        assert_eq!(u32::read(&Raw::Bool(true)), None);
    }
}
