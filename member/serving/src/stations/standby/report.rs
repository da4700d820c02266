//! Reports a pair's state for `status`, `stations.list` and the metrics.

use lineside_gateway::stations::OF_STANDBY;
use lineside_station::{Counts, Status};
use serde_json::{Value, json};

use super::{
    confirmation::Running,
    isolation::{OUTAGE_MAX, RESUME_DELAY},
    pairs::{Pair, counts},
    takeover::{Mode, Takeover},
};
use crate::stations::metrics::PairMetrics;

/// The flapping warning. It quotes no cause, since it also goes to callers that may not see a camera's or a PLC's
/// address.
const FLAPPING: &str = "it has switched between its members three times or more in the last ten minutes, and each \
                        switch can cost a part: see the causes in its Details in the web UI, or in `lineside certs audit`";

impl Pair {
    /// Whether the station stays available without this member.
    pub(crate) fn is_dispensable(&self) -> bool {
        !self.takeover.own.is_active || self.obstacle().is_none()
    }

    /// Returns why the standby is not ready. The standby is the peer, unless only the peer is active.
    fn obstacle(&self) -> Option<String> {
        let own = &self.takeover.own;
        let Some(peer) = self.takeover.peer() else { return Some("it does not respond".to_owned()) };
        let (active, standby) = if peer.is_active && !own.is_active { (peer, own) } else { (own, peer) };
        standby.failover_obstacle(&active.condition)
    }

    /// Extends this member's status so that it describes the whole pair.
    pub(crate) fn complete(&self, status: &mut Status) {
        let Takeover { own, names: [_, other], .. } = &self.takeover;
        let [triggers, ok, nok, errors, missed] = self.takeover.counts(counts(status.counts));
        status.counts = Counts { triggers, ok, nok, errors, missed };
        status.warnings.extend(self.warnings.iter().cloned());
        status.warnings.extend(self.takeover.is_flapping().then(|| FLAPPING.to_owned()));
        if own.is_active {
            let warning = |why: String| format!("{OF_STANDBY}{other} is not ready, since {why}");
            status.warnings.extend(self.obstacle().map(warning));
            status.problems.extend(own.is_outdated().then(|| self.why_stopped(&status.name)));
        } else if self.takeover.is_served() {
            // The active member reports the standby's problems, as a warning. A problem that both have is kept, so that
            // it persists across switches.
            let shared = self.takeover.peer().and_then(|peer| peer.condition.problem.as_deref());
            status.problems.retain(|problem| shared.is_some_and(|shared| problem.starts_with(shared)));
        } else {
            status.problems.push(self.why_stopped(&status.name));
        }
    }

    /// Returns a message that says why no part is inspected, and what to do.
    fn why_stopped(&self, station: &str) -> String {
        let Takeover { own, names: [name, other], is_isolated, .. } = &self.takeover;
        if let Some(why) = own.outdated() {
            return format!("{name} gives no OK, since {why}; start {other}, or make that change again");
        }
        let is_selected_by_plc = self.takeover.mode() == Mode::Plc;
        let why = match self.takeover.peer() {
            Some(peer) if is_selected_by_plc && peer.condition.hash == own.condition.hash => {
                "the PLC selects neither: check that it runs the redundant program".to_owned()
            }
            Some(_) => "the two do not have the same models and settings: see `lineside models`".to_owned(),
            None if self.is_behind => {
                return format!(
                    "no member is active, since {name} lacks a pushed change that {other} may have run: start {other}, \
                     or see docs/guides/standby.md"
                );
            }
            None if *is_isolated => {
                format!(
                    "{name} lost {other} together with its camera or link, and may have missed a change: reconnect them"
                )
            }
            None if self.takeover.lacks_link() => {
                format!(
                    "{name} has lost its link, and resumes by itself only if that is back within {OUTAGE_MAX:?}"
                )
            }
            None if self.takeover.awaits_camera() => {
                format!("{name} lost its camera, and resumes by itself {RESUME_DELAY:?} after that is back")
            }
            None if is_selected_by_plc => format!(
                "{other} does not respond, and the PLC does not select {name}, which may have missed a change: start \
                 {other}, or disconnect it"
            ),
            None => format!("this one may have missed a change: start {other}, or disconnect it"),
        };
        let member = if self.takeover.peer().is_some() { "MEMBER" } else { name };
        format!(
            "no member is active, since {why}; to confirm a member's models and settings, run `lineside stations \
             switch {station} --force --to {member}`"
        )
    }

    /// Adds the pair's fields to a row of `stations.list`.
    pub(crate) fn describe(&self, fields: &mut Value) {
        let (Takeover { own, names: [_, other], .. }, reason) = (&self.takeover, self.obstacle());
        fields["active"] = own.is_active.into();
        fields["counts_since_ms"] = self.takeover.counts_since_ms().into();
        fields["term"] = own.term.into();
        fields["standby"] = json!({"member": other, "ready": reason.is_none(), "reason": reason});
        fields["outdated"] = (own.is_outdated() || self.is_behind && !own.is_active).into();
        fields["revision"] = json!(Running {
            confirmed: self.takeover.confirms_revision(),
            pending: self.running.settings.is_none()
                || own.condition.revision.compare(&own.confirmed).is_none_or(|it| it.is_ne()),
            in_contact: self.takeover.peer().is_some(),
            line: own.confirmed.to_string(),
            ..self.running.clone()
        });
        fields["switches"] = json!(own.switches);
    }

    pub(crate) fn metrics(&self) -> PairMetrics {
        PairMetrics {
            is_active: self.takeover.own.is_active,
            is_standby_ready: self.obstacle().is_none(),
            takeovers: self.takeover.takeovers,
        }
    }
}
