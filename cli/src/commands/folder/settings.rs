//! The settings of a folder as items, and the pushes that its changes take. Pure.

use std::path::Path;

use lineside_member::config::{
    ReplicationSecret, Settings,
    layers::{self, Layer, Layers, is_removal, lacks_secret, with_secret, without_secret},
};
use lineside_wire::{MemberRow, ModelVersion, UsedModel, is_selected};
use toml::Value;

use super::{
    cluster::alive,
    plan::{Action, Base, Conflict, Fields, Id, Item, Items, Known, Plan, fingerprint, flatten},
};
use crate::commands::config::history::InForce;

/// The only secret that the cluster makes itself.
const GENERATED_SECRET: &str = "jobs.engine_secret";

fn id(to: Option<&str>, key: &str) -> Id {
    Id::Setting(to.map(str::to_owned), key.to_owned())
}

pub(super) fn name(to: Option<&str>, key: &str) -> String {
    to.map_or_else(|| format!("settings/{key}"), |to| format!("settings/{to}/{key}"))
}

/// Returns the items of the folder and of the cluster.
pub(super) fn items(folder: &Layers, live: &Layers, base: &Base) -> (Items, Items) {
    let item = |(to, key, value): (Option<&str>, &str, &Option<Value>)| {
        let fields = |value: Option<Value>| value.map_or_else(Fields::new, |value| flatten("", &value));
        let shown = Item::new(name(to, key), fields(value.clone().map(|value| without_secret(key, value))));
        // A secret counts only if the folder states it.
        let stated = folder.get(to, key).and_then(Option::as_ref);
        let has_secret =
            stated.is_some_and(|it| !lacks_secret(key, it) && without_secret(key, it.clone()) != *it);
        let whole = has_secret.then(|| fingerprint(&fields(value.clone())));
        (id(to, key), Item { fingerprint: whole.unwrap_or(shown.fingerprint), ..shown })
    };
    let wanted: Items = folder.entries().map(item).collect();
    // What is left of an entry that was taken out of effect counts as absent, unless the folder has stated just that.
    let counts = |entry @ (to, key, value): &(Option<&str>, &str, &Option<Value>)| {
        let (id, Item { fingerprint, .. }) = item(*entry);
        **value != live.cleared(*to, key)
            || wanted.get(&id).is_some_and(|it| it.fingerprint == fingerprint)
            || base.get(&id).is_some_and(|known| known.fingerprints.contains(&Some(fingerprint)))
    };
    let live = live.entries().filter(counts).map(item).collect();
    (wanted, live)
}

/// Adds to a plan what follows from the way that pushes work.
pub(super) fn refine(plan: &mut Plan, folder: &Layers, live: &InForce, rows: &[MemberRow]) {
    for (to, key, _) in
        folder.entries().filter(|(to, key, _)| live.all.get(*to, key) != live.verified.get(*to, key))
    {
        // Machines that join would reject it.
        plan.add(&id(to, key)).old.insert("signature".to_owned(), "no longer valid".to_owned());
    }
    // To state what was left of a removed entry is to create it.
    for (to, key, _) in live.all.entries().filter(|(to, key, value)| **value == live.all.cleared(*to, key)) {
        if plan.wanted.contains_key(&id(to, key)) {
            plan.base.entry(id(to, key)).or_insert(Known { created: true, ..Known::default() });
        }
    }
    for (to, key, _) in live.all.entries().filter(|(_, key, _)| !key.contains('.')) {
        if folder.get(to, key).is_none()
            && !folder.entries().any(|(own, other, _)| own == to && other.starts_with(key))
        {
            plan.keep(&id(to, key), "only `lineside config push --replace` removes it".to_owned());
        }
    }
    let used = uses(&after(plan, folder, &live.all));
    for (to, key, _) in live.all.entries().filter(|(to, key, _)| folder.get(*to, key).is_none()) {
        let is_its_route =
            |(_, used): &&(_, UsedModel)| key.strip_prefix("routes.") == Some(used.name.as_str());
        if let Some((user, _)) =
            used.iter().filter(|(user, _)| user.starts_with("the station")).find(is_its_route)
        {
            plan.keep(&id(to, key), format!("{user} uses it"));
        }
    }
    let mut overridden = live.all.clone();
    overridden.push(None, &layers::text(&changed(plan, folder, &live.all, None)));
    for (to, key, value) in
        live.all.entries().filter(|(to, key, value)| overridden.get(*to, key) != Some(value))
    {
        let id = id(to, key);
        if plan.wanted.contains_key(&id) {
            plan.add(&id);
        } else if plan.live.contains_key(&id)
            && !plan.changes.contains_key(&id)
            && overridden.get(None, key) != Some(value)
        {
            plan.add(&id).conflict =
                Some(Conflict::new("the folder lacks it, and its value for all members replaces it"));
        }
    }
    for (to, key, value) in folder.entries().filter(|(to, ..)| to.is_some()) {
        let shares = |other| {
            rows.iter()
                .flat_map(|row| &row.member)
                .any(|it| [to, other].iter().all(|to| is_selected(*to, &it.labels)))
        };
        let mut others =
            folder.entries().filter(|(other, own, _)| other.is_some() && *other != to && *own == key);
        let other = others.find(|(other, _, own)| *own != value && shares(*other));
        if let Some((change, (Some(other), ..))) = plan.changes.get_mut(&id(to, key)).zip(other) {
            change.conflict =
                Some(Conflict::lasting(format!("{other} has another value, and a member has both labels")));
        }
    }
}

/// Holds back the changes for labels that no running member has.
pub(super) fn require_members(plan: &mut Plan, rows: &[MemberRow]) {
    for (id, change) in plan.changes.clone() {
        let Id::Setting(Some(to), _) = &id else { continue };
        if has_running_member(rows, to) {
            continue;
        }
        let why = format!("only a running member with the label {to} can take this push: start one");
        match change.action {
            Action::Remove if change.conflict.is_some() => {}
            Action::Remove => plan.keep(&id, why),
            Action::Create | Action::Update => plan.add(&id).conflict = Some(Conflict::lasting(why)),
        }
    }
}

pub(super) fn has_running_member(rows: &[MemberRow], label: &str) -> bool {
    alive(rows).flat_map(|row| &row.member).any(|member| is_selected(Some(label), &member.labels))
}

/// Returns the entries that a plan changes in one layer. A secret that neither side has stays a placeholder.
fn changed(plan: &Plan, folder: &Layers, live: &Layers, to: Option<&str>) -> Layer {
    let keys = plan.changes.keys().filter_map(|id| match id {
        Id::Setting(own, key) if own.as_deref() == to => Some(key),
        _ => None,
    });
    let entry = |key: &String| {
        let Some(value) = folder.get(to, key) else {
            return live
                .get(to, key)
                .filter(|_| key.contains('.'))
                .map(|_| (key.clone(), live.cleared(to, key)));
        };
        let known = live.entries().filter(|(_, own, _)| own == key).filter_map(|(.., value)| value.as_ref());
        let own = live.get(to, key).and_then(Option::as_ref);
        let fill = |value: Value| {
            own.into_iter().chain(known).fold(value, |value, live| with_secret(key, value, live))
        };
        Some((key.clone(), value.clone().map(fill)))
    };
    keys.filter_map(entry).collect()
}

/// Returns the pushes that carry out a plan, first that to all members.
pub(super) fn pushes(plan: &Plan, folder: &Layers, live: &Layers) -> Vec<(Option<String>, Layer)> {
    let mut general = changed(plan, folder, live, None);
    if let Some(Some(secret)) = general.get_mut(GENERATED_SECRET)
        && lacks_secret(GENERATED_SECRET, secret)
    {
        *secret = ReplicationSecret::random().as_str().into();
    }
    let mut between = live.clone();
    between.push(None, &layers::text(&general));
    let labels =
        plan.changes.keys().filter_map(|id| if let Id::Setting(to, _) = id { to.clone() } else { None });
    let mut labels = Vec::from_iter(labels);
    labels.dedup();
    let of_label = |to: String| {
        let mut layer = changed(plan, folder, live, Some(&to));
        // A removal restores the new value for all members, and is done if the push of that has ended the entry.
        layer.retain(|key, _| folder.get(Some(&to), key).is_some());
        let mut removed = changed(plan, &Layers::default(), &between, Some(&to));
        removed.retain(|key, _| folder.get(Some(&to), key).is_none());
        layer.extend(removed);
        (Some(to), layer)
    };
    let all = [(None, general)].into_iter().chain(labels.into_iter().map(of_label));
    all.filter(|(_, layer)| !layer.is_empty()).collect()
}

/// Returns the settings as they are once a plan is carried out.
pub(super) fn after(plan: &Plan, folder: &Layers, live: &Layers) -> Layers {
    let mut after = live.clone();
    pushes(plan, folder, live).iter().for_each(|(to, layer)| after.push(to.as_deref(), &layers::text(layer)));
    after
}

/// Lists the models that stations and routes use, each with its user.
pub(super) fn uses(settings: &Layers) -> Vec<(String, UsedModel)> {
    let mut found = Vec::new();
    for (_, key, value) in settings.entries() {
        let Some(value) = value.as_ref().filter(|value| !is_removal(value)) else { continue };
        let text = layers::text(&[(key.to_owned(), Some(value.clone()))].into());
        let is_user = key.starts_with("stations.") || key.starts_with("routes.");
        let Some(Ok(loaded)) = is_user.then(|| Settings::load_file(Path::new(key), text.as_bytes())) else {
            continue;
        };
        let mut add = |user: String, model: &str, version: Option<u64>| {
            found.extend(
                model.parse().ok().map(|name| (user, UsedModel { name, version: version.map(ModelVersion) })),
            );
        };
        for station in &loaded.config.stations {
            for recipe in station.all_recipes().values() {
                add(format!("the station {}", station.name), &recipe.model, recipe.version);
            }
        }
        for route in &loaded.config.gateway.routing.routes {
            for target in route.targets.iter().filter(|target| target.upstream.is_none()) {
                add(format!("the route {}", route.model), &target.model, None);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::{super::plan::Options, *};

    fn plan(folder: &Layers, live: &Layers, base: &Base) -> Plan {
        let (wanted, items) = items(folder, live, base);
        let mut plan =
            Plan::new(wanted, items, base.clone(), &Options { prunes: true, overwrite: Vec::new() });
        refine(&mut plan, folder, &InForce { all: live.clone(), verified: live.clone() }, &[]);
        plan
    }

    /// What a member with this label runs with.
    fn effect(layers: &Layers, label: &str) -> Layer {
        let own = layers.entries().filter(|(to, ..)| to.is_none_or(|to| to == label));
        let mut all: Layer = own.map(|(_, key, value)| (key.to_owned(), value.clone())).collect();
        all.retain(|_, value| value.as_ref().is_some_and(|value| !is_removal(value)));
        all
    }

    #[test]
    fn any_folder_follows_any_other_without_a_conflict_wherever_a_run_is_killed() {
        for seed in 0..400 {
            let (mut random, mut live, mut base) =
                (StdRng::seed_from_u64(seed), Layers::default(), Base::new());
            for _ in 0..8 {
                let mut folder = Layers::default();
                for to in [None, Some("line=4"), Some("line=5")] {
                    let value = random.random_range(1..3);
                    let texts = [
                        format!("[gateway]\nburst = {value}\n"),
                        format!("[[brokers]]\nname = 'b'\nn = {value}\n"),
                    ];
                    folder
                        .push(to, &String::from_iter(texts.into_iter().filter(|_| random.random_bool(0.5))));
                }
                let (plan, is_killed) = (plan(&folder, &live, &base), random.random_bool(0.4));
                assert!(
                    plan.changes.values().all(|change| change.conflict.is_none()),
                    "seed {seed}: {plan:?}"
                );
                let count = if is_killed { random.random_range(0..4) } else { usize::MAX };
                for (to, layer) in pushes(&plan, &folder, &live).into_iter().take(count) {
                    live.push(to.as_deref(), &layers::text(&layer));
                }
                base = plan.base_after(&if is_killed {
                    BTreeSet::new()
                } else {
                    plan.changes.keys().cloned().collect()
                });
                if !is_killed {
                    assert!(self::plan(&folder, &live, &base).changes.is_empty(), "seed {seed}");
                    for label in ["line=4", "line=5", "line=6"] {
                        assert_eq!(effect(&live, label), effect(&folder, label), "seed {seed}");
                    }
                }
            }
        }
    }
}
