//! The key `standby`, and the trigger's keys for that member.

use lineside_station_camera::CameraMode;

use super::{Block, InvalidStation, StationConfig, TriggerConfig, check};

/// How far the standby's block lies behind the first one, as the programs in `deploy/plc` expect.
const STANDBY_OFFSET: u16 = 40;

impl StationConfig {
    /// Its member, and its standby if it has one.
    pub fn members(&self) -> impl Iterator<Item = &str> {
        [self.member.as_str()].into_iter().chain(self.standby.as_deref())
    }

    /// The settings that the standby starts: the two members have changed places, with their addresses and blocks.
    pub fn for_standby(&self) -> Option<Self> {
        let mut config = self.clone();
        config.member = self.standby.clone()?;
        config.standby = Some(self.member.clone());
        if let TriggerConfig::PlcClient(client) = &mut config.trigger {
            let base = client.standby_base.unwrap_or(client.base.saturating_add(STANDBY_OFFSET));
            client.standby_base = Some(std::mem::replace(&mut client.base, base));
            if let Some(address) = &mut client.standby_address {
                std::mem::swap(address, &mut client.address);
            }
        }
        Some(config)
    }

    /// The words that its members use in a PLC, in the order of [`Self::members`].
    pub fn blocks(&self) -> Vec<Block> {
        let standby = self.for_standby().and_then(|standby| standby.trigger.block());
        self.trigger.block().into_iter().chain(standby).collect()
    }

    pub(super) fn validate_standby(&self) -> Result<(), InvalidStation> {
        let Some(standby) = self.for_standby() else {
            let TriggerConfig::PlcClient(client) = &self.trigger else { return Ok(()) };
            let problem = "has no effect without `standby`";
            check(client.standby_base.is_none(), "trigger.standby_base", problem)?;
            return check(client.standby_address.is_none(), "trigger.standby_address", problem);
        };
        let is_other = !standby.member.is_empty() && standby.member != self.member;
        check(is_other, "standby", "must name another member than `member`")?;
        if let Some(obstacle) = self.obstacle() {
            return check(false, "standby", format!("cannot be combined with {obstacle}"));
        }
        if let Some((why, remedy)) = self.camera.standby_problem() {
            return check(false, "camera", format!("cannot be used: {why}; {remedy}"));
        }
        // All else is as in the first member's trigger, which is valid.
        standby.trigger.validate().map_err(|InvalidStation { key, problem }| InvalidStation {
            key: if key == "trigger.base" { "trigger.standby_base" } else { "trigger.standby_address" },
            problem,
        })?;
        let [first, second] = &self.blocks()[..] else { return Ok(()) };
        // Also at two addresses, which lead to the same PLC.
        let problem = format!("must be at least {} registers from `trigger.base`", first.length);
        check(first.length <= first.base.abs_diff(second.base), "trigger.standby_base", problem)
    }

    /// What cannot fail over safely, and why.
    fn obstacle(&self) -> Option<&'static str> {
        Some(match (&self.trigger, self.camera.mode) {
            (_, CameraMode::Trigger) => {
                "the camera as trigger, since a part would go uncounted while the camera changes hands; let the PLC \
                 trigger a continuous camera"
            }
            (_, CameraMode::PerPart) => {
                "a per-part camera, since a member that takes over cannot tell which part an image shows; use a \
                 software trigger or free run"
            }
            (TriggerConfig::Timer { .. }, _) => {
                "a timer, which would trigger both members when they lose each other; use a PLC or calls"
            }
            (TriggerConfig::ModbusServer(server), _)
                if !server.listen.ip().is_unspecified() || server.listen.port() == 0 =>
            {
                "a `trigger.listen` that only one machine has; use one such as \"0.0.0.0:502\""
            }
            _ => return None,
        })
    }
}
