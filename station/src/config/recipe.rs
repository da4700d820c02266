//! A recipe: all that decides the verdict for one product.

use std::collections::BTreeMap;

use lineside_wire::fingerprint;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{InvalidStation, StationConfig, check};

/// Longest name of a recipe, in characters.
const NAME_CHARS_MAX: usize = 64;

/// One entry of `recipes`, or the same keys of a station without them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Recipe {
    /// Its name for people; may be empty.
    pub name: String,
    /// The model, pipeline or route.
    pub model: String,
    /// The model's version; `None` follows the newest.
    pub version: Option<u64>,
    /// The left, top, right and bottom edge of what the model gets of an image.
    pub region: Option<[u32; 4]>,
    /// The anomaly score above which a part fails; `None` for the model's own.
    pub threshold: Option<f64>,
}

impl Recipe {
    /// One that only names its model.
    pub fn of(model: &str) -> Self {
        Self { model: model.to_owned(), ..Self::default() }
    }

    /// A hash of all but its name. Records keep it, so it must not change between releases.
    pub fn revision(&self) -> String {
        let judging = json!([self.model, self.version, self.region, self.threshold]).to_string();
        fingerprint([judging.as_str()]).split_off(8)
    }

    /// Whether both name the same model and version.
    pub fn has_model_of(&self, other: &Self) -> bool {
        self.model == other.model && self.version == other.version
    }

    /// Its keys and its revision, as lists show it.
    pub fn described(&self) -> Value {
        let mut fields = json!(self);
        fields["revision"] = self.revision().into();
        fields
    }

    fn validate(&self, [name, threshold, region]: [&'static str; 3]) -> Result<(), InvalidStation> {
        let is_line = self.name.chars().count() <= NAME_CHARS_MAX && !self.name.contains(char::is_control);
        check(is_line, name, format!("must be one line of at most {NAME_CHARS_MAX} characters"))?;
        // At 1 every part would pass.
        let is_share = self.threshold.is_none_or(|threshold| 0.0 < threshold && threshold < 1.0);
        check(is_share, threshold, "must lie between 0 and 1")?;
        let has_area = self.region.is_none_or(|[left, top, right, bottom]| left < right && top < bottom);
        check(has_area, region, "is empty: the last two numbers are the right and bottom edge")
    }
}

impl StationConfig {
    /// The recipes in effect, by number. That of a station without `recipes` has the number 0.
    pub fn all_recipes(&self) -> BTreeMap<u16, Recipe> {
        let numbers = [0].into_iter().chain(self.recipes.keys().copied());
        numbers.filter_map(|number| Some((number, self.recipe((number > 0).then_some(number))?))).collect()
    }

    /// The same, each [described](Recipe::described).
    pub fn recipe_details(&self) -> BTreeMap<u16, Value> {
        self.all_recipes().into_iter().map(|(number, recipe)| (number, recipe.described())).collect()
    }

    /// The model of each entry of `recipes`.
    pub fn recipe_models(&self) -> BTreeMap<u16, String> {
        self.recipes.iter().map(|(number, recipe)| (*number, recipe.model.clone())).collect()
    }

    /// The recipe for a trigger that names this one, or none.
    pub fn recipe(&self, number: Option<u16>) -> Option<Recipe> {
        let recipe = match number {
            None if self.recipes.is_empty() => self.own_recipe(),
            // A PLC that was never told of recipes sends 0, as does one that has lost its memory. So no other stands in.
            number => self.recipes.get(&number.unwrap_or(0))?.clone(),
        };
        (!recipe.model.is_empty()).then(|| Recipe { region: recipe.region.or(self.region), ..recipe })
    }

    /// Whether a running station can take `next` between two parts. Any other change needs a restart.
    pub fn can_switch_to(&self, next: &Self) -> bool {
        self.members().eq(next.members())
            && (&self.name, &self.camera, self.camera_delay) == (&next.name, &next.camera, next.camera_delay)
            && self.trigger == next.trigger
            // It also decides which image belongs to which trigger.
            && (!self.is_per_part() || self.deadline == next.deadline)
    }

    pub(super) fn validate_recipes(&self) -> Result<(), InvalidStation> {
        self.own_recipe().validate(["recipe_name", "threshold", "region"])?;
        for (key, is_set) in [
            ("version", self.version.is_some()),
            ("threshold", self.threshold.is_some()),
            ("recipe_name", !self.recipe_name.is_empty()),
        ] {
            let problem = "has no effect without `model`; with `recipes`, each recipe has its own";
            check(!is_set || !self.model.is_empty(), key, problem)?;
        }
        let keys = ["recipes.name", "recipes.threshold", "recipes.region"];
        self.recipes.values().try_for_each(|recipe| recipe.validate(keys))
    }

    fn own_recipe(&self) -> Recipe {
        let Self { version, region, threshold, .. } = *self;
        Recipe { name: self.recipe_name.clone(), model: self.model.clone(), version, region, threshold }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recipe_without_a_region_has_the_stations() {
        let own = Recipe { region: Some([1, 1, 2, 2]), ..Recipe::of("lids") };
        let recipes = [(1, Recipe::of("caps")), (2, own)].into();
        let station = StationConfig { recipes, region: Some([0, 0, 9, 9]), ..StationConfig::default() };
        let regions = station.all_recipes().into_iter().map(|(number, recipe)| (number, recipe.region));
        assert_eq!(Vec::from_iter(regions), [(1, station.region), (2, Some([1, 1, 2, 2]))]);
        assert_eq!([station.recipe(None), station.recipe(Some(0))], [None, None]);
    }

    #[test]
    fn a_second_product_leaves_the_first_to_triggers_that_name_no_recipe() {
        let before = StationConfig { model: "caps".to_owned(), ..StationConfig::default() };
        let recipes = [(0, Recipe::of("caps")), (2, Recipe::of("lids"))].into();
        let after = StationConfig { recipes, ..StationConfig::default() };
        let first = before.recipe(None);
        assert_eq!([None, Some(0), Some(1)].map(|number| after.recipe(number)), [first.clone(), first, None]);
    }

    #[test]
    fn a_revision_follows_all_but_the_name() {
        let caps = || Recipe::of("caps");
        assert_eq!(Recipe { name: "Red".to_owned(), ..caps() }.revision(), caps().revision());
        for other in [
            Recipe::of("lids"),
            Recipe { version: Some(1), ..caps() },
            Recipe { region: Some([0, 0, 9, 9]), ..caps() },
            Recipe { threshold: Some(0.5), ..caps() },
        ] {
            assert_ne!(other.revision(), caps().revision());
        }
    }
}
