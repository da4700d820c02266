//! The hash of a station's models and settings, which is equal on two members that would give the same verdicts. Pure.

use std::collections::BTreeMap;

use lineside_member_config::Judging;
use lineside_wire::fingerprint;

use super::PairError;

/// Tracks one station's hash on this member.
#[derive(Default)]
pub(super) struct Hasher {
    /// The last fingerprint of each model.
    known: BTreeMap<String, String>,
    /// Whether the station's models have loaded once. Until then, reporting a hash would lock out the peer.
    has_hash: bool,
}

impl Hasher {
    /// Returns the hash, which is never 0, and the reason if no model can inspect. `find` looks up a model's
    /// fingerprint on the local node.
    pub(super) fn update(
        &mut self,
        Judging { settings, models }: Judging,
        is_loading: bool,
        find: impl Fn(&str) -> Result<String, PairError>,
    ) -> (Option<u32>, Option<String>) {
        let mut missing = Vec::new();
        self.known.retain(|name, _| models.contains_key(name));
        for (name, has_stand_in) in &models {
            match find(name) {
                Ok(found) => drop(self.known.insert(name.clone(), found)),
                Err(_) if *has_stand_in => drop(self.known.remove(name)),
                // A failed model keeps its last fingerprint: if the hash changed, the standby could not take over.
                Err(why) => missing.push(format!("its own node does not serve the model {name} ({why})")),
            }
        }
        // A recipe without its model stops only its own product.
        let has_any = missing.len() < models.len();
        self.has_hash |= missing.is_empty() || has_any && !is_loading;
        let problem = missing.pop().filter(|_| !has_any || !self.has_hash);
        let contents = models.keys().map(|name| self.known.get(name).map_or("", String::as_str));
        let whole = u64::from_str_radix(&fingerprint([settings.as_str()].into_iter().chain(contents)), 16);
        let hash = whole.map_or(0, |whole| ((whole >> 32) ^ whole) as u32).max(1);
        (self.has_hash.then_some(hash), problem)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the hash, and whether the station can inspect. An empty `content` is a model that is not serving.
    fn update(hasher: &mut Hasher, settings: &str, content: &str, has_stand_in: bool) -> (Option<u32>, bool) {
        let judging =
            Judging { settings: settings.to_owned(), models: [("part".to_owned(), has_stand_in)].into() };
        let find = |_: &str| {
            if content.is_empty() { Err("loading".to_owned()) } else { Ok(content.to_owned()) }
                .map_err(PairError::Model)
        };
        let (hash, problem) = hasher.update(judging, false, find);
        (hash, problem.is_none())
    }

    #[test]
    fn hash_follows_pushes_and_rollbacks_but_not_failures() {
        let mut hasher = Hasher::default();
        assert_eq!(update(&mut hasher, "a", "", false), (None, false));
        let first = update(&mut hasher, "a", "v1", false);
        assert_eq!(update(&mut hasher, "a", "", false), (first.0, false));
        for (settings, content) in [("a", "v2"), ("b", ""), ("b", "v1")] {
            let (hash, _) = update(&mut hasher, settings, content, false);
            assert!(hash.is_some() && hash != first.0, "{settings} {content}");
        }
        assert_eq!(update(&mut hasher, "a", "v1", false), first);
    }

    #[test]
    fn model_that_fails_hides_no_change_of_another() {
        let mut hasher = Hasher::default();
        let [before, after] = [(Ok("v1"), "v1"), (Err("broken"), "v2")].map(|(first, second)| {
            let models = ["a", "b"].map(|name| (name.to_owned(), false)).into();
            let find = |name: &str| {
                let found: Result<&str, &str> = if name == "a" { first } else { Ok(second) };
                found.map(str::to_owned).map_err(str::to_owned).map_err(PairError::Model)
            };
            hasher.update(Judging { settings: String::new(), models }, false, find).0
        });
        assert!(after.is_some() && after != before);
    }

    #[test]
    fn missing_model_stops_the_others_only_while_the_member_starts() {
        let mut hasher = Hasher::default();
        let can_inspect = [true, false].map(|is_loading| {
            let models = ["a", "b"].map(|name| (name.to_owned(), false)).into();
            let find = |name: &str| {
                if name == "a" { Ok("v1".to_owned()) } else { Err("unknown".to_owned()) }
                    .map_err(PairError::Model)
            };
            let (hash, problem) =
                hasher.update(Judging { settings: String::new(), models }, is_loading, find);
            (hash.is_some(), problem.is_none())
        });
        assert_eq!(can_inspect, [(false, false), (true, true)]);
    }

    #[test]
    fn route_that_stands_in_for_a_model_has_another_hash() {
        let [own, routed] = ["v1", ""].map(|content| update(&mut Hasher::default(), "a", content, true));
        assert!(routed.1 && routed.0.is_some() && routed.0 != own.0);
    }
}
