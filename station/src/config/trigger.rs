//! The table `[stations.trigger]`.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use lineside_wire::TriggerKind;

use super::{InvalidStation, MILLISECOND, MINUTE, check, check_time};
use crate::registers::REGISTERS;

/// Most addresses in `allow`.
const ALLOWED_MAX: usize = 64;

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
    ModbusClient(ModbusClientConfig),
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
    /// Longest time for one request, and the silence after which a new connection counts as a reconnection.
    pub timeout: Duration,
}

/// The station as a Modbus TCP client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModbusClientConfig {
    /// The PLC's host and port.
    pub address: String,
    /// The PLC's unit id.
    pub unit: u8,
    /// The address of the map's first register, from 0.
    pub base: u16,
    /// Where the PLC's program sets trigger, acknowledge and part number.
    pub read_from: RegisterTable,
    /// The time between two reads of the trigger, which adds to the time that the PLC waits.
    pub poll: Duration,
    /// Longest time to connect, and for one response.
    pub timeout: Duration,
}

/// One of a Modbus server's two tables of registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterTable {
    /// Read with function 3.
    Holding,
    /// Read with function 4.
    Input,
}

impl TriggerConfig {
    /// The value of the key `kind`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Call {} => TriggerKind::CALL.name,
            Self::Timer { .. } => TriggerKind::TIMER.name,
            Self::ModbusServer(_) => TriggerKind::MODBUS_SERVER.name,
            Self::ModbusClient(_) => TriggerKind::MODBUS_CLIENT.name,
        }
    }

    pub(super) fn validate(&self) -> Result<(), InvalidStation> {
        let (base, timeout) = match self {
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
                (*base, *timeout)
            }
            Self::ModbusClient(ModbusClientConfig { address, base, poll, timeout, .. }) => {
                let problem = "must be a host and a port, such as \"10.0.0.9:502\"";
                check(is_host_and_port(address), "trigger.address", problem)?;
                check_time("trigger.poll", *poll, MILLISECOND, 1000 * MILLISECOND)?;
                (*base, *timeout)
            }
        };
        let base_max = u16::MAX - (REGISTERS - 1);
        let problem = format!("must be at most {base_max}, since the map has {REGISTERS} registers");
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

impl ModbusClientConfig {
    pub(super) fn shares_registers(&self, other: &Self) -> bool {
        self.address.eq_ignore_ascii_case(&other.address)
            && self.unit == other.unit
            && self.base.abs_diff(other.base) < REGISTERS
    }
}

fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let is_host = super::is_name(host, 253) || address.parse::<SocketAddr>().is_ok();
    is_host && port.parse::<u16>().is_ok_and(|port| port != 0)
}
