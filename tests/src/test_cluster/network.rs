//! Injects network faults, through a relay in front of each member whose [`Plan`] requests one.

use lineside_lab::relay::{Counts, LinkFaults, Relay};

use super::TestCluster;
use crate::Plan;

impl TestCluster {
    /// Opens a relay if the plan has one, and makes the member advertise the relay's address. The relay's random seed
    /// is its ordinal number, so a test gets the same faults in every run.
    pub(super) async fn with_relay(&mut self, plan: Plan) -> Plan {
        if !plan.relayed {
            return plan;
        }
        if !self.relays.contains_key(&plan.name) {
            let seed = 1 + u64::try_from(self.relays.len()).expect("a few members");
            let relay = Relay::open(seed).await.expect("a free port");
            self.relays.insert(plan.name.clone(), relay);
        }
        let address = self.relays[&plan.name].address();
        plan.set("member.advertise", address)
    }

    /// Sets the faults on a member's link: `towards` for inbound packets, and `back` for outbound ones. The default
    /// faults in both directions restore the link.
    ///
    /// The faults apply to connections that others dial to the member, and to what the member sends from its own port
    /// to members behind relays. A gateway calls nodes from other ports, so those calls get only the nodes' faults. The
    /// gateway's own faults apply to calls that it receives.
    ///
    /// # Panics
    /// The member has no relay.
    pub fn link_faults(&self, name: &str, towards: LinkFaults, back: LinkFaults) {
        self.relays.get(name).expect("a relay before it").link_faults(towards, back);
        let own = self.member(name).address();
        for (_, relay) in self.relays.iter().filter(|(other, _)| *other != name) {
            relay.weather_of(own, back, towards);
        }
    }

    /// Sets the same faults on every relay, in both directions.
    pub fn link_faults_everywhere(&self, link_faults: LinkFaults) {
        self.relays.values().for_each(|relay| relay.link_faults(link_faults, link_faults));
    }

    /// Returns the packet counts, summed over all relays.
    #[must_use]
    pub fn packets(&self) -> Counts {
        self.relays.values().map(Relay::counts).fold(Counts::default(), |sum, one| Counts {
            passed: sum.passed + one.passed,
            lost: sum.lost + one.lost,
            too_long: sum.too_long + one.too_long,
            damaged: sum.damaged + one.damaged,
            doubled: sum.doubled + one.doubled,
        })
    }
}
