//! What would stop or be lost without one machine. Pure.
//!
//! None of it is a problem, so a single machine stays healthy. `status --redundancy`, the web UI, `drain`, revocation and
//! pushes all use [`losses`].

use lineside_wire::{MemberRow, MemberState, ModelInfo, ModelState, NodeId, Standing};
use serde::{Deserialize, Serialize};

use crate::{label, wording::duration};

/// How a station's warning begins if its PLC may not reach the standby. The remedy follows after a semicolon.
pub const NO_WAY_TO_STANDBY: &str = "its PLC needs a way to the standby";

/// The result of `member.holdings`: what a member has beyond its entry in the member list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Holdings {
    /// The stations that run on it, and have no standby.
    pub stations: Vec<String>,
    /// The stations that it is the active member of, and whose standby is not ready.
    pub unready_standbys: Vec<String>,
    /// Whether it keeps inspection records.
    pub records: bool,
    /// Whether it has jobs, or their results, that no other machine has.
    pub unreplicated_jobs: bool,
    /// Whether it has files in `secrets/`, such as camera passwords.
    pub secrets: bool,
    /// Whether it has images that models are taught from.
    pub teaching_images: bool,
    /// When its newest backup began, in seconds since 1970.
    pub backup_time: Option<u64>,
}

/// The kinds of [`Loss`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LossKind {
    /// The only loaded replica of a model version, which is serving.
    Model,
    /// The only replica of a model version, which loads on demand or is cordoned.
    IdleModel,
    /// The only gateway.
    Gateway,
    /// A station.
    Station,
    /// The only CA host.
    Authority,
    /// Jobs that are not replicated.
    Jobs,
    /// Inspection records.
    Records,
    /// Secrets, or teaching images.
    Files,
    /// The member did not report its [`Holdings`].
    Unknown,
}

/// One thing that the cluster would lack without a machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Loss {
    /// Its kind.
    pub kind: LossKind,
    /// The model with its version, or the station; otherwise empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// What it is, as a noun phrase.
    pub what: String,
    /// What to do beforehand.
    pub remedy: String,
}

/// What the cluster would lack without one machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MachineLosses {
    /// Its id.
    pub node: NodeId,
    /// Its [`label`].
    pub name: String,
    /// Empty if other machines have all that it has.
    pub losses: Vec<Loss>,
}

impl Loss {
    fn new(kind: LossKind, what: &str, remedy: &str) -> Self {
        Self { kind, name: String::new(), what: what.to_owned(), remedy: remedy.to_owned() }
    }
}

/// Returns what the cluster would lack without `row`. That is nothing if it is away already.
///
/// `holdings` is `None` if it did not report them. `now` is Unix time in seconds.
#[must_use]
pub fn losses(rows: &[MemberRow], row: &MemberRow, holdings: Option<&Holdings>, now: u64) -> MachineLosses {
    let mut losses = Vec::new();
    if row.state.parse().is_ok_and(Standing::is_present) {
        let others = rows.iter().filter(|other| other.node != row.node);
        let others: Vec<_> = others.filter_map(staying).collect();
        if let Some(member) = staying(row) {
            losses.extend(member.models.iter().filter_map(|model| only_replica(model, member, &others)));
            losses.extend(only_roles(member, &others));
            losses.extend(member.diagnostics.iter().filter_map(|it| unreachable_standby(&it.message)));
        }
        losses.extend(holdings.map_or_else(|| vec![unknown()], |holdings| held(holdings, now)));
    }
    MachineLosses { node: row.node, name: label(rows, row), losses }
}

/// Returns the state of a member that is present, and not about to leave.
fn staying(row: &MemberRow) -> Option<&MemberState> {
    row.member.as_ref().filter(|member| !member.draining && row.state.parse().is_ok_and(Standing::is_present))
}

fn only_replica(model: &ModelInfo, member: &MemberState, others: &[&MemberState]) -> Option<Loss> {
    let is_loaded = |model: &ModelInfo| model.state == ModelState::Ready;
    let can_serve =
        |model: &ModelInfo| is_loaded(model) || model.engine.as_ref().is_some_and(|engine| engine.on_demand);
    // A cordoned node takes no request over, but is as good as another cordoned one.
    let nodes = others.iter().filter(|other| member.cordoned || !other.cordoned);
    let replicas: Vec<&ModelInfo> = nodes
        .flat_map(|other| &other.models)
        .filter(|other| other.name == model.name && other.version == model.version && can_serve(other))
        .collect();
    let is_serving = is_loaded(model) && !member.cordoned;
    // Requests would wait while a replica loads, so only a loaded one stands in for one that is serving.
    if !can_serve(model) || replicas.iter().any(|other| !is_serving || is_loaded(other)) {
        return None;
    }
    let (which, remedy) = if replicas.is_empty() {
        ("only", "serve it on a second node: add or uncordon one, and check node.share and its placement")
    } else {
        ("only loaded", "another node would have to load it first: to avoid that, unset node.on_demand there")
    };
    let kind = if is_serving { LossKind::Model } else { LossKind::IdleModel };
    let name = format!("{} version {}", model.name, model.version);
    let loss = Loss::new(kind, &format!("the {which} replica of {name}"), remedy);
    Some(Loss { name, ..loss })
}

fn only_roles(member: &MemberState, others: &[&MemberState]) -> Vec<Loss> {
    let mut losses = Vec::new();
    if member.gateway && !others.iter().any(|other| other.gateway) {
        let remedy = "add a machine: `lineside token create`";
        losses.push(Loss::new(LossKind::Gateway, "the only gateway", remedy));
    }
    if member.authority && !others.iter().any(|other| other.authority) {
        let what = "the only CA host, for joins, renewals, revocations, API keys and pushes";
        let remedy = "make another member a CA host: `lineside certs add-host NAME` on this one";
        losses.push(Loss::new(LossKind::Authority, what, remedy));
    }
    losses
}

fn unreachable_standby(warning: &str) -> Option<Loss> {
    let (name, rest) = warning.strip_prefix("station ")?.split_once(": ")?;
    let (why, remedy) = rest.split_once("; ").filter(|(why, _)| why.starts_with(NO_WAY_TO_STANDBY))?;
    let what = format!("perhaps station {name}, since {why}");
    Some(Loss { name: name.to_owned(), ..Loss::new(LossKind::Station, &what, remedy) })
}

fn held(holdings: &Holdings, now: u64) -> Vec<Loss> {
    let station = |name: &String| {
        let remedy = "give it a `standby`, or move it: push its table with another `member`";
        Loss { name: name.clone(), ..Loss::new(LossKind::Station, &format!("station {name}"), remedy) }
    };
    let mut losses: Vec<_> = holdings.stations.iter().map(station).collect();
    losses.extend(holdings.unready_standbys.iter().map(|name| {
        let what = format!("station {name}, whose standby is not ready");
        Loss { name: name.clone(), ..Loss::new(LossKind::Station, &what, "`lineside stations` says why") }
    }));
    if holdings.unreplicated_jobs {
        let remedy = "replicate them on three machines: `lineside jobs engine add NAME NAME NAME`";
        losses.push(Loss::new(LossKind::Jobs, "its unreplicated jobs", remedy));
    }
    let (backup, remedy) = match holdings.backup_time {
        Some(time) => (
            format!("last backup {} ago", duration(now.saturating_sub(time))),
            "what is newer would be lost: to lose less, shorten backup.interval there",
        ),
        None => ("no backup".to_owned(), "run `lineside backup DIR` there, or set backup.directory"),
    };
    let stored = [
        (holdings.records, LossKind::Records, "records"),
        (holdings.teaching_images, LossKind::Files, "teaching images"),
        (holdings.secrets, LossKind::Files, "secrets"),
    ];
    for (_, kind, what) in stored.into_iter().filter(|(is_held, ..)| *is_held) {
        losses.push(Loss::new(kind, &format!("its {what} ({backup})"), remedy));
    }
    losses
}

fn unknown() -> Loss {
    let what = "any stations, jobs and records, which it did not report";
    Loss::new(LossKind::Unknown, what, "check that it responds")
}

#[cfg(test)]
mod tests {
    use lineside_wire::{
        EngineInfo,
        testing::{member, model, row, row_of},
    };

    use super::{LossKind::*, *};

    fn add() -> Vec<ModelInfo> {
        vec![model("add", ModelState::Ready)]
    }

    /// Of the first row, which has no holdings.
    fn kinds(rows: &[MemberRow]) -> Vec<LossKind> {
        losses(rows, &rows[0], Some(&Holdings::default()), 0).losses.iter().map(|loss| loss.kind).collect()
    }

    #[test]
    fn only_a_member_that_takes_work_stands_in() {
        let full = |name: &str| MemberState { gateway: true, authority: true, ..member(name, add()) };
        let beside = |other: MemberRow| kinds(&[row_of(full("press")), other]);
        assert!(beside(row_of(full("weld"))).is_empty());
        assert_eq!(beside(row("weld", add())), [Gateway, Authority]);
        assert_eq!(beside(row_of(MemberState { cordoned: true, ..full("weld") })), [Model]);
        let draining = row_of(MemberState { draining: true, ..full("weld") });
        let down = MemberRow { state: "down".to_owned(), ..row_of(full("weld")) };
        assert!(kinds(std::slice::from_ref(&down)).is_empty(), "it is missed already");
        for other in [draining, down] {
            assert_eq!(beside(other), [Model, Gateway, Authority]);
        }
    }

    #[test]
    fn replica_that_is_not_serving_is_named_as_idle() {
        let engine = Some(Box::new(EngineInfo { on_demand: true, ..EngineInfo::default() }));
        let on_demand = vec![ModelInfo { engine, ..model("add", ModelState::Unavailable) }];
        assert_eq!(kinds(&[row("press", on_demand.clone())]), [IdleModel]);
        assert_eq!(kinds(&[row_of(MemberState { cordoned: true, ..member("press", add()) })]), [IdleModel]);
        assert!(kinds(&[row("press", on_demand.clone()), row("weld", on_demand.clone())]).is_empty());
        assert_eq!(kinds(&[row("press", add()), row("weld", on_demand)]), [Model]);
        assert!(kinds(&[row("press", vec![model("add", ModelState::Unavailable)])]).is_empty());
    }

    #[test]
    fn holdings_are_named_with_the_age_of_their_backup() {
        let rows = [row("press", Vec::new())];
        let named = |holdings: Option<&Holdings>| -> Vec<String> {
            losses(&rows, &rows[0], holdings, 4 * 3600).losses.into_iter().map(|loss| loss.what).collect()
        };
        let stations = vec!["eye".to_owned()];
        let holdings = Holdings { stations, records: true, unreplicated_jobs: true, ..Holdings::default() };
        assert_eq!(
            named(Some(&holdings)),
            ["station eye", "its unreplicated jobs", "its records (no backup)"]
        );
        let holdings = Holdings { secrets: true, backup_time: Some(3600), ..Holdings::default() };
        assert_eq!(named(Some(&holdings)), ["its secrets (last backup 3h ago)"]);
        let holdings = Holdings { unready_standbys: vec!["eye".to_owned()], ..Holdings::default() };
        assert_eq!(named(Some(&holdings)), ["station eye, whose standby is not ready"]);
        assert_eq!(named(None), [unknown().what]);
    }
}
