//! The description of each kind of a station's trigger, which stations, settings and schemas all read.

/// One kind of trigger.
#[derive(Debug, PartialEq, Eq)]
pub struct TriggerKind {
    /// The value of `kind` in the settings, and of `trigger` in a station's status.
    pub name: &'static str,
    /// The keys of `[stations.trigger]` that this kind requires.
    pub required: &'static [&'static str],
    /// The optional keys of `[stations.trigger]` for this kind.
    pub optional: &'static [&'static str],
}

/// Declares the kinds, and lists their names in a constant text.
macro_rules! kinds {
    (@names $only:literal) => { concat!("\"", $only, "\"") };
    (@names $one:literal $last:literal) => { concat!(kinds!(@names $one), " or ", kinds!(@names $last)) };
    (@names $one:literal $($rest:literal)+) => { concat!(kinds!(@names $one), ", ", kinds!(@names $($rest)+)) };
    ($(#[$doc:meta] $constant:ident = $name:literal, $required:expr, $optional:expr;)+) => {
        impl TriggerKind {
            $(#[$doc] pub const $constant: &Self = &Self { name: $name, required: &$required, optional: &$optional };)+
            /// Every kind.
            pub const ALL: &[&Self] = &[$(Self::$constant),+];
            /// The names of all kinds, for messages and references.
            pub const NAMES: &str = kinds!(@names $($name)+);
        }
    };
}

kinds! {
    /// A call to a gateway.
    CALL = "call", [], [];
    /// A fixed interval.
    TIMER = "timer", ["interval"], [];
    /// A PLC that connects to the station.
    MODBUS_SERVER = "modbus-server", ["listen", "allow"], ["base", "part_id_length", "part_id_byte_order", "timeout"];
    /// A PLC whose registers the station polls.
    MODBUS_CLIENT = "modbus-client", ["address"],
        ["unit", "base", "read_from", "part_id_length", "part_id_byte_order", "poll", "timeout", "read_back",
            "standby_base", "standby_address"];
    /// A Logix controller whose array the station polls.
    ETHERNET_IP = "ethernet-ip", ["address", "tag"],
        ["slot", "base", "part_id_length", "part_id_byte_order", "poll", "timeout", "read_back",
            "standby_base", "standby_address"];
    /// A Siemens PLC whose data block the station polls.
    S7 = "s7", ["address", "db"],
        ["rack", "slot", "connection", "base", "part_id_length", "part_id_byte_order", "poll", "timeout", "read_back",
            "standby_base", "standby_address"];
}

impl TriggerKind {
    /// The kind with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::ALL.iter().copied().find(|kind| kind.name == name)
    }
}
