//! What applying a draft takes: which recipes are compared, what stands in the way, and what is pinned first. Pure.

use std::{collections::BTreeMap, path::PathBuf};

use lineside_member_config::{
    draft::Keys,
    recipes::{self, serving},
};
use lineside_station::Recipe;
use lineside_teach_driver::replay::{Pair, Setup};
use lineside_wire::{ModelInfo, ModelName};
use serde::Serialize;
use serde_json::json;

/// A result of teaching that the cluster does not have yet.
#[derive(Clone, Debug)]
pub(super) struct Taught {
    /// The SHA-256 of its graph.
    pub(super) id: String,
    pub(super) model: ModelName,
    pub(super) region: Option<[u32; 4]>,
    pub(super) part_ms: Option<f64>,
    pub(super) folder: PathBuf,
}

/// Why a draft cannot be applied, or a revision restored.
#[derive(Debug, Serialize)]
pub(super) struct Blocker {
    pub(super) code: &'static str,
    pub(super) recipe: Option<u16>,
    pub(super) message: String,
}

/// A station's recipes on the line and in a draft, by number.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) line: BTreeMap<u16, Recipe>,
    pub(super) draft: BTreeMap<u16, Recipe>,
    pub(super) taught: BTreeMap<u16, Taught>,
}

impl Plan {
    /// Gives a recipe the `last` result of its teaching, if that is the one with this id and fits it.
    pub(super) fn take(&mut self, number: u16, id: &str, last: Option<Taught>) -> Result<(), Blocker> {
        let why = match (last.filter(|taught| taught.id == id), self.draft.get(&number)) {
            (None, _) => "this gateway no longer has that result of teaching: teach again",
            (Some(taught), Some(recipe))
                if taught.model.as_str() == recipe.model && taught.region == recipe.region =>
            {
                self.taught.insert(number, taught);
                return Ok(());
            }
            (Some(_), _) => "its model was taught under another name, or on another region: teach again",
        };
        Err(Blocker { code: "taught_outdated", recipe: Some(number), message: why.to_owned() })
    }

    /// The recipes that the line has, and that the draft judges differently.
    pub(super) fn pairs(&self, models: &[ModelInfo]) -> Vec<Pair> {
        let setup = |recipe: &Recipe, taught: Option<&Taught>| {
            let version = recipe.version.or_else(|| Some(serving(recipe, models)?.version.0));
            Setup {
                model: recipe.model.clone(),
                version: version.filter(|_| taught.is_none()),
                taught: taught.map(|taught| (taught.folder.clone(), taught.id.clone())),
                region: recipe.region,
            }
        };
        let pair = |(&number, before): (&u16, &Recipe)| {
            let (next, after) = self.successor(number, before)?;
            let setups = [setup(before, None), setup(after, self.taught.get(&next))];
            (setups[0] != setups[1] || before.threshold != after.threshold)
                .then_some(Pair { numbers: [number, next], setups })
        };
        self.line.iter().filter_map(pair).collect()
    }

    /// The draft's recipe for the same product. It may have a new number.
    fn successor(&self, number: u16, before: &Recipe) -> Option<(u16, &Recipe)> {
        let same_model = || {
            self.draft
                .iter()
                .find(|(next, after)| !self.line.contains_key(*next) && after.model == before.model)
        };
        let first = || self.draft.first_key_value().filter(|_| self.line.len() == 1);
        self.draft
            .get_key_value(&number)
            .or_else(same_model)
            .or_else(first)
            .map(|(next, after)| (*next, after))
    }

    /// The thresholds of a pair's line and draft.
    pub(super) fn thresholds(&self, Pair { numbers: [before, after], .. }: &Pair) -> [Option<f64>; 2] {
        [self.line.get(before), self.draft.get(after)].map(|recipe| recipe?.threshold)
    }

    /// Whether these pairs must be reviewed. A change that involves no taught model, version or threshold need not be.
    pub(super) fn needs_review(&self, pairs: &[Pair]) -> bool {
        let is_pinned =
            |recipe: Option<&Recipe>| recipe.is_some_and(|it| it.version.is_some() || it.threshold.is_some());
        pairs.iter().any(|Pair { numbers: [before, after], .. }| {
            self.taught.contains_key(after)
                || is_pinned(self.line.get(before))
                || is_pinned(self.draft.get(after))
        })
    }

    /// The draft's recipes whose version must come from the cluster, and is not on the line.
    pub(super) fn new_versions(&self) -> Vec<(u16, &Recipe)> {
        let is_new = |(number, recipe): &(u16, &Recipe)| {
            !self.taught.contains_key(number) && !self.line.values().any(|old| old.has_model_of(recipe))
        };
        self.draft.iter().map(|(number, recipe)| (*number, recipe)).filter(is_new).collect()
    }

    /// Why a taught result cannot become its model's next version. `followers` are the others that would run it at once,
    /// and `own` the models that the station has ever had.
    pub(super) fn check_name(
        &self,
        number: u16,
        followers: &[String],
        own: &[String],
        models: &[ModelInfo],
    ) -> Option<Blocker> {
        let Taught { model, id, .. } = self.taught.get(&number)?;
        let versions = Vec::from_iter(models.iter().filter(|known| known.name == *model));
        // An apply that failed may have pushed it already.
        let is_pushed =
            versions.iter().any(|known| known.engine.as_ref().is_some_and(|engine| engine.sha256 == *id));
        let why = if !followers.is_empty() {
            format!("a new version of {model} would also change {}", followers.join(", "))
        } else if self.taught.range(..number).any(|(_, other)| other.model == *model) {
            format!("another recipe was taught as {model}, too")
        } else if !versions.is_empty() && !is_pushed && !own.iter().any(|name| name == model.as_str()) {
            format!("the cluster has a model {model} that is not this station's")
        } else {
            return None;
        };
        Some(Blocker {
            code: "model_in_use",
            recipe: Some(number),
            message: format!("{why}: teach under another name"),
        })
    }

    /// Pins the recipes of a table that follow a model which is about to get a version. Returns whether it has changed.
    pub(super) fn pin_followers(&self, keys: &mut Keys, models: &[ModelInfo]) -> bool {
        let mut is_changed = false;
        for (number, recipe) in recipes::of_table(keys) {
            let is_affected = self.taught.values().any(|taught| taught.model.as_str() == recipe.model);
            if !is_affected || recipe.version.is_some() {
                continue;
            }
            let next = self.draft.get(&number).filter(|next| next.model == recipe.model);
            match (serving(&recipe, models), next) {
                (Some(model), _) => recipes::pin(keys, number, model.version.0),
                // It judges nothing yet, and would begin with the first version. So all else has to be there before.
                (None, Some(next)) if (next.region, next.threshold) != (recipe.region, recipe.threshold) => {
                    recipes::set(keys, number, "region", &json!(next.region));
                    recipes::set(keys, number, "threshold", &json!(next.threshold));
                }
                (None, _) => continue,
            }
            is_changed = true;
        }
        is_changed
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{ModelState, ModelVersion, testing};
    use serde_json::Value;

    use super::*;

    fn keys(table: &Value) -> Keys {
        table.as_object().unwrap().clone()
    }

    fn plan(line: &Value, draft: &Value) -> Plan {
        Plan {
            line: recipes::of_table(&keys(line)),
            draft: recipes::of_table(&keys(draft)),
            ..Plan::default()
        }
    }

    fn taught() -> Option<Taught> {
        let (id, model) = ("id".to_owned(), "caps".parse().ok()?);
        Some(Taught { id, model, region: None, part_ms: None, folder: PathBuf::new() })
    }

    fn models() -> [ModelInfo; 2] {
        ["caps", "lids"]
            .map(|name| ModelInfo { version: ModelVersion(3), ..testing::model(name, ModelState::Ready) })
    }

    #[test]
    fn only_recipes_that_judge_differently_are_compared() {
        let added = json!({"recipes": {"0": "caps", "2": "lids"}});
        let (single, two) = (json!({"model": "caps"}), json!({"recipes": {"1": "caps", "2": "lids"}}));
        for (line, draft, numbers, needs_review) in [
            (&single, json!({"model": "caps", "version": 3, "recipe_name": "Caps"}), vec![], false),
            (&single, json!({"model": "caps", "region": [0, 0, 9, 9]}), vec![[0, 0]], false),
            (&single, json!({"model": "caps", "version": 2}), vec![[0, 0]], true),
            (&single, added.clone(), vec![], false),
            (&added, json!({"recipes": {"2": "lids"}}), vec![], false),
            (
                &single,
                json!({"recipes": {"1": "lids", "2": {"model": "caps", "threshold": 0.6}}}),
                vec![[0, 2]],
                true,
            ),
            (
                &two,
                json!({"recipes": {"2": {"model": "lids", "threshold": 0.6}, "3": "caps"}}),
                vec![[2, 2]],
                true,
            ),
        ] {
            let plan = plan(line, &draft);
            let pairs = plan.pairs(&models());
            assert_eq!(Vec::from_iter(pairs.iter().map(|pair| pair.numbers)), numbers, "{draft}");
            assert_eq!(plan.needs_review(&pairs), needs_review, "{draft}");
        }
    }

    #[test]
    fn a_result_fits_only_the_recipe_that_it_was_taught_for() {
        for (draft, id, fits) in [
            (json!({"model": "caps"}), "id", true),
            (json!({"model": "caps"}), "earlier", false),
            (json!({"model": "lids"}), "id", false),
            (json!({"model": "caps", "region": [0, 0, 9, 9]}), "id", false),
        ] {
            assert_eq!(plan(&json!({}), &draft).take(0, id, taught()).is_ok(), fits, "{draft}");
        }
    }

    #[test]
    fn a_first_version_finds_the_drafts_threshold_on_the_line() {
        let line = json!({"model": "caps", "region": [0, 0, 9, 9]});
        let (mut plan, mut table) = (plan(&line, &json!({"model": "caps", "threshold": 0.4})), keys(&line));
        plan.take(0, "id", taught()).unwrap();
        assert!(plan.pin_followers(&mut table, &[]) && !plan.pin_followers(&mut table, &[]));
        assert_eq!(recipes::of_table(&table), plan.draft);
    }

    #[test]
    fn a_new_version_reaches_no_other_recipe_and_no_other_station() {
        let line = json!({"recipes": {"1": "caps", "2": "lids", "3": "caps"}});
        let (mut plan, mut table, own) = (plan(&line, &line), keys(&line), ["caps".to_owned()]);
        plan.take(1, "id", taught()).unwrap();
        assert!(plan.pin_followers(&mut table, &models()) && !plan.pin_followers(&mut table, &models()));
        let versions = recipes::of_table(&table).into_values().map(|recipe| recipe.version);
        assert_eq!(Vec::from_iter(versions), [Some(3), None, Some(3)]);

        assert!(
            plan.check_name(1, &[], &own, &models()).is_none() && plan.check_name(1, &[], &[], &[]).is_none()
        );
        assert!(plan.check_name(1, &[], &[], &models()).is_some());
        let blocker = plan.check_name(1, &["the station weld".to_owned()], &own, &models()).unwrap();
        assert!(blocker.message.contains("would also change the station weld"));
    }
}
