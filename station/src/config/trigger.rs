//! The table `[stations.trigger]`.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use lineside_wire::TriggerKind;
use serde::{Deserialize, Serialize};

use super::{InvalidStation, MILLISECOND, MINUTE, check, check_time};
use crate::{machine::PART_ID_CHARS_MAX, registers::RegisterMap};

/// Most addresses in `allow`.
const ALLOWED_MAX: usize = 64;

/// Longest name of a Logix tag: a program and two members, of 40 characters each.
const TAG_BYTES_MAX: usize = 128;

/// What starts an inspection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TriggerConfig {
    /// An HTTP or JSON-RPC call.
    Call {},
    /// A timer, and calls.
    Timer {
        /// The time between two triggers.
        interval: Duration,
    },
    /// A PLC that connects to the station.
    ModbusServer(ModbusServerConfig),
    /// A PLC that the station connects to.
    PlcClient(PlcClientConfig),
}

/// The station as a Modbus TCP server. It responds to every unit id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModbusServerConfig {
    /// Where it listens.
    pub listen: SocketAddr,
    /// The hosts that may connect. Modbus has no authentication.
    pub allow: Vec<IpAddr>,
    /// The address of the map's first register, from 0.
    pub base: u16,
    /// The part's identifier, if the PLC sends one.
    pub part_id: Option<PartIdConfig>,
    /// Longest time for one request, and the silence after which a new connection counts as a reconnection.
    pub timeout: Duration,
}

/// The station as a PLC's client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlcClientConfig {
    /// The PLC's host and port. Only Modbus needs the port.
    pub address: String,
    /// How it is spoken to, and where its words are.
    pub protocol: Protocol,
    /// The index of the map's first word, from 0.
    pub base: u16,
    /// The part's identifier, if the PLC sends one.
    pub part_id: Option<PartIdConfig>,
    /// The time between two reads of the trigger, which adds to the time that the PLC waits.
    pub poll: Duration,
    /// Longest time to connect, and for one response.
    pub timeout: Duration,
    /// Whether the station reads its own words, to check that they are its alone.
    pub read_back: bool,
    /// The index of the first word of the standby's map; `None` is 40 more than `base`.
    pub standby_base: Option<u16>,
    /// Where the standby connects; `None` is `address`.
    pub standby_address: Option<String>,
}

/// Where a client's map lies, in a form that members can compare.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Block {
    /// The PLC's address, and its unit, tag or data block.
    pub memory: String,
    /// The index of the first word.
    pub base: u16,
    /// The number of words.
    pub length: u16,
}

/// A client's protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Modbus TCP.
    Modbus {
        /// The PLC's unit id.
        unit: u8,
        /// Where the PLC's program sets its signals.
        read_from: RegisterTable,
    },
    /// EtherNet/IP, to a Logix controller.
    EtherNetIp {
        /// An array of `INT`.
        tag: String,
        /// The controller's slot in the backplane.
        slot: u8,
    },
    /// Siemens S7 communication.
    S7 {
        /// The data block's number.
        db: u16,
        /// The CPU's rack.
        rack: u8,
        /// The CPU's slot.
        slot: u8,
        /// Which of the CPU's connections it takes.
        connection: S7Connection,
    },
}

/// The kind of a connection to a Siemens CPU, which may have only one of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum S7Connection {
    /// That of an operator panel, or else that of a programming console.
    Auto,
    /// That of an operator panel.
    Op,
    /// That of a programming console.
    Pg,
}

/// One of a Modbus server's two tables of registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterTable {
    /// Read with function 3.
    Holding,
    /// Read with function 4.
    Input,
}

/// A text in the PLC's registers, two characters in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartIdConfig {
    /// The most characters that it has.
    pub length: u8,
    /// Which byte of a register is the earlier character.
    pub byte_order: ByteOrder,
}

/// The order of a register's two characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ByteOrder {
    /// The high byte first.
    BigEndian,
    /// The low byte first.
    LittleEndian,
}

impl TriggerConfig {
    /// The value of the key `kind`.
    pub fn kind(&self) -> &'static str {
        let kind = match self {
            Self::Call {} => TriggerKind::CALL,
            Self::Timer { .. } => TriggerKind::TIMER,
            Self::ModbusServer(_) => TriggerKind::MODBUS_SERVER,
            Self::PlcClient(client) => match client.protocol {
                Protocol::Modbus { .. } => TriggerKind::MODBUS_CLIENT,
                Protocol::EtherNetIp { .. } => TriggerKind::ETHERNET_IP,
                Protocol::S7 { .. } => TriggerKind::S7,
            },
        };
        kind.name
    }

    /// The part's identifier, if a PLC sends one.
    pub fn part_id(&self) -> Option<PartIdConfig> {
        match self {
            Self::Call {} | Self::Timer { .. } => None,
            Self::ModbusServer(server) => server.part_id,
            Self::PlcClient(client) => client.part_id,
        }
    }

    /// The words that it uses in a PLC, if it is the client.
    pub fn block(&self) -> Option<Block> {
        let Self::PlcClient(client) = self else { return None };
        Some(client.block())
    }

    pub(super) fn validate(&self) -> Result<(), InvalidStation> {
        let (base, timeout, last) = match self {
            Self::Call {} => return Ok(()),
            Self::Timer { interval } => {
                return check_time("trigger.interval", *interval, 10 * MILLISECOND, 24 * 60 * MINUTE);
            }
            Self::ModbusServer(ModbusServerConfig { allow, base, timeout, .. }) => {
                check(
                    (1..=ALLOWED_MAX).contains(&allow.len()) && !allow.iter().any(IpAddr::is_unspecified),
                    "trigger.allow",
                    format!(
                        "must list the IP addresses of 1 to {ALLOWED_MAX} hosts, since Modbus has no login"
                    ),
                )?;
                (*base, *timeout, u16::MAX)
            }
            Self::PlcClient(client) => {
                client.validate()?;
                // A data block has at most 64 KiB.
                let last = if let Protocol::S7 { .. } = client.protocol { u16::MAX / 2 } else { u16::MAX };
                (client.base, client.timeout, last)
            }
        };
        let is_length = |id: PartIdConfig| (1..=PART_ID_CHARS_MAX).contains(&id.length.into());
        let problem = format!("must be at most {PART_ID_CHARS_MAX} characters");
        check(self.part_id().is_none_or(is_length), "trigger.part_id_length", problem)?;
        let registers = map_length(self.part_id());
        let base_max = last - (registers - 1);
        let problem = format!("must be at most {base_max}, since the map has {registers} registers");
        check(base <= base_max, "trigger.base", problem)?;
        check_time("trigger.timeout", timeout, 10 * MILLISECOND, MINUTE)
    }
}

impl ModbusServerConfig {
    pub(super) fn shares_port(&self, other: &Self) -> bool {
        let (ours, theirs) = (self.listen.ip(), other.listen.ip());
        let shares_host = ours == theirs || ours.is_unspecified() || theirs.is_unspecified();
        shares_host && self.listen.port() == other.listen.port() && self.listen.port() != 0
    }
}

impl PlcClientConfig {
    /// The address, with the protocol's port if it has none.
    pub(crate) fn socket_address(&self) -> String {
        let address = &self.address;
        match self.protocol {
            Protocol::EtherNetIp { .. } if !is_host_and_port(address) => format!("{address}:44818"),
            Protocol::S7 { .. } if !is_host_and_port(address) => format!("{address}:102"),
            Protocol::Modbus { .. } | Protocol::EtherNetIp { .. } | Protocol::S7 { .. } => address.clone(),
        }
    }

    pub(crate) fn block(&self) -> Block {
        let memory = match &self.protocol {
            Protocol::Modbus { unit, .. } => format!("unit {unit}"),
            Protocol::EtherNetIp { tag, slot } => format!("slot {slot} tag {tag}"),
            // Slots 0 and 1 are the same CPU.
            &Protocol::S7 { db, rack, slot, .. } => format!("rack {rack} slot {} DB{db}", slot.max(1)),
        };
        let memory = format!("{} {memory}", self.socket_address());
        Block { memory, base: self.base, length: map_length(self.part_id) }
    }

    fn validate(&self) -> Result<(), InvalidStation> {
        let problem = match &self.protocol {
            Protocol::Modbus { .. } => "must be a host and a port, such as \"10.0.0.9:502\"",
            Protocol::EtherNetIp { .. } | Protocol::S7 { .. } => {
                "must be a host, such as \"10.0.0.9\", and may have a port"
            }
        };
        check(is_host_and_port(&self.socket_address()), "trigger.address", problem)?;
        match &self.protocol {
            Protocol::Modbus { .. } => {}
            Protocol::EtherNetIp { tag, .. } => {
                let problem =
                    "must be an array's name without an index, such as \"Line\" or \"Program:Main.Line\"";
                check(is_tag(tag), "trigger.tag", problem)?;
            }
            &Protocol::S7 { db, rack, slot, .. } => {
                check(db > 0, "trigger.db", "must be a data block's number, from 1")?;
                check(rack < 8, "trigger.rack", "must be from 0 to 7")?;
                check(slot < 32, "trigger.slot", "must be from 0 to 31")?;
            }
        }
        check_time("trigger.poll", self.poll, MILLISECOND, 1000 * MILLISECOND)
    }
}

impl Block {
    /// Whether the two have a word in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        let first = if self.base <= other.base { self } else { other };
        self.memory.eq_ignore_ascii_case(&other.memory) && self.base.abs_diff(other.base) < first.length
    }
}

fn map_length(part_id: Option<PartIdConfig>) -> u16 {
    RegisterMap { part_id, ..RegisterMap::default() }.length()
}

fn is_tag(tag: &str) -> bool {
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_:".contains(&byte))
    };
    tag.len() <= TAG_BYTES_MAX && tag.split('.').all(is_name)
}

fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let is_host = super::is_name(host, 253) || address.parse::<SocketAddr>().is_ok();
    is_host && port.parse::<u16>().is_ok_and(|port| port != 0)
}
