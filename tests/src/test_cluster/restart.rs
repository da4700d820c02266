//! Restarts members with the same data directories and addresses.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use lineside_certs::{Identity, Subject};
use lineside_wire::{Role, wall_clock};

use super::TestCluster;
use crate::{Member, Outsider, Plan};

impl TestCluster {
    /// Restarts a member that has exited.
    pub async fn restart(&mut self, name: &str) {
        self.restart_as(name, |plan| plan).await;
    }

    /// Like [`Self::restart`], with a changed plan.
    pub async fn restart_as(&mut self, name: &str, change: impl FnOnce(Plan) -> Plan) {
        let old = self.members.remove(name).expect("a member of that name");
        let plan = restart_plan(&old);
        drop(old);
        self.start_and_wait(change(plan)).await;
    }

    /// Kills all members and restarts them at once, as after a power cut. They get no seeds, and must use the peers
    /// that they have stored.
    pub async fn restart_all_at_once(&mut self) {
        self.restart_all(&[], |plan| plan).await;
    }

    /// Like [`Self::restart_all_at_once`], with changed plans.
    pub async fn restart_all_at_once_as(&mut self, change: impl Fn(Plan) -> Plan) {
        self.restart_all(&[], change).await;
    }

    /// Like [`Self::restart_all_at_once`], but the members in `dead` stay down.
    pub async fn restart_all_but(&mut self, dead: &[&str]) {
        self.restart_all(dead, |plan| plan).await;
    }

    async fn restart_all(&mut self, dead: &[&str], change: impl Fn(Plan) -> Plan) {
        self.members.values_mut().for_each(Member::kill);
        let all = std::mem::take(&mut self.members);
        let (dead, old): (BTreeMap<_, _>, BTreeMap<_, _>) =
            all.into_iter().partition(|(name, _)| dead.contains(&name.as_str()));
        self.members = dead;
        let plans: Vec<_> = old.values().map(restart_plan).map(change).collect();
        drop(old);
        let names: Vec<_> = plans.iter().map(|plan| plan.name.clone()).collect();
        for plan in plans {
            self.launch(plan, &[]);
        }
        for name in names {
            self.wait_until_up(&name).await;
        }
    }
}

impl TestCluster {
    /// Gives the observer a certificate that is issued `ahead` in the future, which members with clocks that far ahead
    /// accept.
    pub fn reissue_observer(&mut self, ahead: Duration) {
        let watcher = Subject::new(Role::Node, "watcher");
        let issued = self.authority.issue(&watcher, wall_clock() + ahead).expect("a name can be issued for");
        let identity = Identity::of(&issued).expect("it was just issued");
        self.observer = Outsider::new(Arc::new(identity));
    }
}

fn restart_plan(old: &Member) -> Plan {
    let plan = old.plan().clone().set("member.listen", old.address());
    if plan.command == "node" { plan } else { plan.set("gateway.http", old.http_address()) }
}
