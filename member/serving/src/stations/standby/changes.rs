//! Rejects a change of settings or models that would leave a member of a station without something that it needs.

use std::sync::Arc;

use futures_util::future::join_all;
use lineside_disk::FileWorker;
use lineside_member_config::Config;
use lineside_member_control::models::{Follower, Need, PieceServer};
use lineside_mesh::{Incoming, Served};
use lineside_station::StationConfig;
use lineside_wire::{
    Fault, FaultCode, MemberRow, MemberState, ModelInfo, ModelName, ModelState, NodeId, Role,
    SettingsRevision, Standing, decode_part,
};
use serde::Deserialize;

use super::{PairError, heartbeat::Heartbeat, pairs::mode, takeover::Mode};
use crate::stations::{Directory, placement::place};

/// Serves a push, a rollback or a removal of a model. Rejects it if a member of a station that uses the model would
/// miss the change, or be left without the model.
pub(crate) fn serve_model_change(
    directory: Arc<Directory>,
    pieces: Arc<PieceServer>,
    call: Incoming,
) -> Served {
    #[derive(Deserialize)]
    struct Params {
        name: ModelName,
    }

    // The piece server rejects params that cannot be decoded.
    let Ok(Params { name }) = decode_part(&call.params) else { return pieces.serve(call) };
    Served::Later(Box::pin(async move {
        if let Err(fault) = directory.require_pairs(&name).await {
            return call.reply.fail(&fault, None);
        }
        let mut needs = Vec::new();
        for (station, has_stand_in) in directory.pairs_using(&name) {
            let roster = directory.cluster_state.roster();
            for member in station.members().filter(|_| !has_stand_in) {
                let Some(state) = known(member, roster.rows()).and_then(|row| row.member.as_ref()) else {
                    continue;
                };
                needs.push(Need {
                    station: station.name.clone(),
                    member: member.to_owned(),
                    node: state.node,
                });
            }
        }
        let followers = followers(&directory.config(), &name);
        Box::pin(pieces.serve_later(call, needs, followers)).await;
    }))
}

fn followers(config: &Config, model: &ModelName) -> Vec<Follower> {
    let mut found = Vec::new();
    for station in &config.stations {
        for (number, recipe) in station.all_recipes() {
            if recipe.model == model.as_str() && recipe.version.is_none() {
                let of = if number == 0 { String::new() } else { format!("recipe {number} of ") };
                found.push(Follower {
                    name: format!("{of}the station {}", station.name),
                    region: recipe.region,
                });
            }
        }
    }
    found
}

impl Directory {
    /// Checks that no member of a pair would miss a change of this model.
    pub(crate) async fn require_pairs(&self, model: &ModelName) -> Result<(), Fault> {
        for (station, _) in self.pairs_using(model) {
            if needs_both(&station)
                && let Err(why) = self.require_both(&station).await
            {
                let text = format!("nothing was changed: station {}: {why}", station.name);
                return Err(Fault::new(FaultCode::InvalidRequest, text));
            }
        }
        Ok(())
    }

    /// Returns the reasons why this member cannot accept these settings. `revision` selects the members that get them.
    pub(crate) async fn check_push(&self, new: &Config, revision: Option<&SettingsRevision>) -> Vec<String> {
        let old = self.config();
        let mut checks = Vec::new();
        for station in &new.stations {
            let before = old.stations.iter().find(|before| before.name == station.name);
            // A changed route can change the station's verdicts, too.
            if before != Some(station) || old.judging(station) != new.judging(station) {
                checks.push(self.check_change(&station.name, before, Some((station, new)), revision));
            }
        }
        for before in &old.stations {
            if new.stations.iter().all(|station| station.name != before.name) {
                checks.push(self.check_change(&before.name, Some(before), None, revision));
            }
        }
        join_all(checks).await.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect()
    }

    async fn check_change(
        &self,
        name: &str,
        before: Option<&StationConfig>,
        after: Option<(&StationConfig, &Config)>,
        revision: Option<&SettingsRevision>,
    ) -> Result<(), PairError> {
        let named = |why: String| format!("station {name}: {why}");
        self.check_members(before, after, revision)
            .await
            .map_err(|error| PairError::Unavailable(named(error.to_string())))?;
        let Some((after, _)) = after.filter(|(after, _)| is_checked(before, after)) else { return Ok(()) };
        if !after.members().any(|member| self.is_here(member)) {
            return Ok(());
        }
        let files = Vec::from_iter(after.camera.password_file.iter().chain(&after.camera.ca_file).cloned());
        let check_files = move || match files.iter().find(|file| !file.is_file()) {
            Some(file) => Err(format!("this member needs the file {}: copy it there", file.display())),
            None => Ok(()),
        };
        let worker = FileWorker::default();
        worker.run(check_files).await.map_err(|error| PairError::Unavailable(named(error.to_string())))
    }

    /// Runs the checks of a station's change that any member can make. `after` includes the whole settings, for their
    /// routes.
    pub async fn check_members(
        &self,
        before: Option<&StationConfig>,
        after: Option<(&StationConfig, &Config)>,
        revision: Option<&SettingsRevision>,
    ) -> Result<(), PairError> {
        if let Some(before) = before.filter(|before| needs_both(before)) {
            self.require_both(before).await?;
        }
        check_needs(before, after, revision, self.cluster_state.roster().rows())
    }

    /// Checks that neither member would miss a change. Without a PLC that compares hashes, a member that is merely
    /// partitioned would keep running its old models and settings.
    async fn require_both(&self, station: &StationConfig) -> Result<(), PairError> {
        let members = [station.member.as_str(), station.standby.as_deref().unwrap_or_default()];
        let beats = self.heartbeats(&station.name, members).await;
        let Some(absent) = would_miss_change(&beats) else { return Ok(()) };
        let roster = self.cluster_state.roster();
        // Both members have left the cluster, so neither could confirm anything.
        let are_gone = members.iter().all(|member| known(member, roster.rows()).is_none());
        if are_gone {
            return Ok(());
        }
        Err(PairError::Unavailable(format!(
            "its member {} does not respond, and could go on with the old models and settings: start it, or \
             disconnect it and confirm that with `lineside stations switch {} --force`",
            members[absent], station.name
        )))
    }

    /// Returns the pairs that use a model, directly or through a route or a pipeline, each with whether a route
    /// provides a fallback for the model.
    fn pairs_using(&self, model: &ModelName) -> Vec<(StationConfig, bool)> {
        let (config, roster) = (self.config(), self.cluster_state.roster());
        let shared = roster.rows().iter().filter_map(|row| row.member.as_ref()?.shared.as_deref());
        let pipelines = shared.flat_map(|shared| &shared.pipelines);
        let users = pipelines.filter(|pipeline| pipeline.models.iter().any(|used| used.name == *model));
        let names = Vec::from_iter(users.map(|pipeline| pipeline.name.as_str()).chain([model.as_str()]));
        let uses = |station: &StationConfig| {
            let models = config.judging(station).models;
            let has_stand_in = names.iter().filter_map(|name| models.get(*name).copied()).min()?;
            Some((station.clone(), has_stand_in))
        };
        config.stations.iter().filter(|station| station.standby.is_some()).filter_map(uses).collect()
    }
}

/// Returns the index of a member that does not respond, unless the other member may accept changes alone. Pure.
pub(super) fn would_miss_change(beats: &[Option<Heartbeat>; 2]) -> Option<usize> {
    // An outdated member cannot be confirmed, so the change that repairs it has to come first.
    let takes_changes = beats.iter().flatten().any(|beat| beat.is_confirmed || beat.is_outdated());
    beats.iter().position(Option::is_none).filter(|_| !takes_changes)
}

/// Finds the member with this name or id, even if it is away.
fn known<'a>(member: &str, rows: &'a [MemberRow]) -> Option<&'a MemberRow> {
    let is_it = |row: &&MemberRow| (row.name == member || row.node.to_string() == member) && !is_revoked(row);
    place(member, rows).ok().or_else(|| rows.iter().find(is_it))
}

fn is_revoked(row: &MemberRow) -> bool {
    row.state.parse::<Standing>() == Ok(Standing::Revoked)
}

fn needs_both(station: &StationConfig) -> bool {
    station.standby.is_some() && mode(station) == Mode::Heartbeat
}

/// Whether a change needs checking: the station has a standby, or moves to another member. Any other station may wait
/// for its member, its password and its models.
fn is_checked(before: Option<&StationConfig>, after: &StationConfig) -> bool {
    after.standby.is_some() || before.is_some_and(|before| before.member != after.member)
}

/// Checks that each of the station's members is present, gets the settings, and has the models. Pure.
fn check_needs(
    before: Option<&StationConfig>,
    after: Option<(&StationConfig, &Config)>,
    revision: Option<&SettingsRevision>,
    rows: &[MemberRow],
) -> Result<(), PairError> {
    let (old_pair, after) = (
        before.filter(|before| before.standby.is_some()),
        after.filter(|(after, _)| is_checked(before, after)),
    );
    for member in old_pair.into_iter().chain(after.map(|(after, _)| after)).flat_map(StationConfig::members) {
        let state = known(member, rows).and_then(|row| row.member.as_ref());
        if revision.zip(state).is_some_and(|(revision, state)| !revision.selects(&state.labels)) {
            return Err(PairError::Unavailable(format!(
                "its member {member} would not get these settings: push them without --to"
            )));
        }
    }
    let Some((after, config)) = after else { return Ok(()) };
    let files = |it: &StationConfig| [it.camera.password_file.clone(), it.camera.ca_file.clone()];
    let mut first: Option<NodeId> = None;
    for member in after.members() {
        let row = match place(member, rows) {
            Ok(row) => row,
            // An absent member of the existing pair already has its secrets, and is not trusted until it has fetched
            // the rest.
            Err(_)
                if old_pair.is_some_and(|old| {
                    old.members().any(|it| it == member) && files(old) == files(after)
                }) =>
            {
                continue;
            }
            Err(why) => return Err(PairError::Unavailable(why.to_string())),
        };
        if first.replace(row.node) == Some(row.node) {
            return Err(PairError::Unavailable("`member` and `standby` are the same machine".to_owned()));
        }
        // A station without a standby may use any node's models.
        let Some(state) = row.member.as_ref().filter(|_| after.standby.is_some()) else { continue };
        for (model, has_stand_in) in config.judging(after).models {
            if let Some(why) = unserved_reason(state, &model, rows).filter(|_| !has_stand_in) {
                return Err(PairError::Unavailable(format!(
                    "its member {member} must serve the model {model} itself, but {why}"
                )));
            }
        }
    }
    Ok(())
}

/// Returns why a member will not serve a model. A model that no node has yet is accepted: it may still be taught or
/// pushed.
fn unserved_reason(member: &MemberState, model: &str, rows: &[MemberRow]) -> Option<&'static str> {
    let has = |member: &MemberState| {
        let serves = |it: &ModelInfo| it.name.as_str() == model && it.state != ModelState::Unavailable;
        let mut copies = member.shared.iter().flat_map(|shared| &shared.copies);
        member.models.iter().any(serves) || copies.any(|copy| copy.name.as_str() == model && copy.partial)
    };
    if member.role != Role::Node {
        return Some("runs no models: start it with `lineside up`");
    }
    let mut engines =
        member.models.iter().filter(|it| it.name.as_str() == model).filter_map(|it| it.engine.as_ref());
    if engines.any(|engine| engine.on_demand) {
        return Some("loads it only on demand: turn node.on_demand off there");
    }
    let is_elsewhere = rows.iter().filter_map(|row| row.member.as_ref()).any(has);
    (is_elsewhere && !has(member))
        .then_some("has not loaded it: check node.share there, and the model's placement")
}

#[cfg(test)]
mod tests {
    use lineside_wire::{RevisionId, testing};

    use super::*;

    fn row(id: u8, name: &str, state: &str, model: &str) -> MemberRow {
        let member = testing::member(name, vec![testing::model(model, ModelState::Ready)]);
        let member = MemberState { node: NodeId::from_bytes([id; 16]), gateway: true, ..member };
        MemberRow { state: state.to_owned(), ..testing::row_of(member) }
    }

    fn station(member: &str, standby: Option<&str>) -> StationConfig {
        let (member, standby) = (member.to_owned(), standby.map(str::to_owned));
        StationConfig { member, standby, model: "part".to_owned(), ..StationConfig::default() }
    }

    #[test]
    fn change_is_rejected_with_the_member_that_would_lack_something() {
        let rows = [
            row(1, "press", "alive", "part"),
            row(2, "weld", "alive", "part"),
            row(3, "bare", "alive", "other"),
            row(4, "off", "down", "part"),
        ];
        let (alone, with_absent, config) =
            (station("press", None), station("press", Some("off")), Config::default());
        let mut with_secret = with_absent.clone();
        with_secret.camera.password_file = Some("new".into());
        for (before, after, to, words) in [
            (None, station("press", Some("weld")), None, None),
            (None, station("off", None), None, None),
            (None, station("press", Some("weld")), Some("line=4"), Some("press would not get")),
            (None, station("press", Some("bare")), None, Some("bare must serve the model part")),
            (None, station("press", Some(&rows[0].node.to_string())), None, Some("same machine")),
            (Some(&alone), with_absent.clone(), None, Some("off is away")),
            (Some(&alone), station("off", None), None, Some("off is away")),
            (Some(&alone), station("bare", None), None, None),
            (Some(&with_absent), with_absent.clone(), None, None),
            (Some(&with_absent), with_secret, None, Some("off is away")),
        ] {
            let id = RevisionId { counter: 1, id: 0 };
            let revision = SettingsRevision::unsigned(id, to.map(str::to_owned), String::new());
            let why = check_needs(before, Some((&after, &config)), Some(&revision), &rows).err();
            assert_eq!(
                why.as_ref().map(|why| why.to_string().contains(words.unwrap_or("?"))),
                words.map(|_| true),
                "{why:?}"
            );
        }
    }
}
