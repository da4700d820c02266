//! Reads, writes and edits a station's recipes. Pure.

use std::collections::BTreeMap;

pub use lineside_station::Recipe;
use lineside_wire::{ModelInfo, ModelName, ModelState};
use serde_json::{Value, json};
use toml::de::DeValue;

use super::{AnyText, draft::Keys};
use crate::{
    Config,
    setting::Raw,
    tables::{Item, Problem, Reader, Table, TableKey, table_keys},
};

impl Table for Recipe {
    const SECTION: &'static str = "stations.recipes";
    const ABOUT: &'static str = "One recipe.";
    const COUNT_MAX: usize = 1;
    const ALLOWED: &'static str = "the name of a model, or a table with `model`";
    const REQUIRED: &'static [&'static str] = &["model"];
    const KEYS: &'static [TableKey<Self>] = table_keys! {
        model: "the name of a model" as AnyText, if |name| name.parse::<ModelName>().is_ok();
        "As the station's `model`."
        name: "a line of up to 64 characters" as AnyText;
        "As the station's `recipe_name`."
        version: "the number of a version, or \"auto\"";
        "As the station's `version`."
        region: "[left, top, right, bottom] in pixels, or \"auto\"";
        "\"auto\" is the station's `region`."
        threshold: "a number between 0 and 1, or \"auto\"";
        "As the station's `threshold`."
    };

    fn blank() -> Self {
        Self::default()
    }

    fn id(&self) -> String {
        self.model.clone()
    }

    fn problem(&self, _others: &[Self]) -> Option<Problem> {
        None
    }
}

/// The codec of `recipes`: a table that maps each recipe number to a model's name or to a recipe table.
pub(super) struct Recipes;

impl Recipes {
    pub(super) fn read(raw: &Raw) -> Option<BTreeMap<u16, Recipe>> {
        let Raw::Table(entries) = raw else { return None };
        let recipe =
            |(number, model): &(String, String)| Some((number.parse().ok()?, recipe_of_model(model)?));
        let recipes: BTreeMap<_, _> = entries.iter().map(recipe).collect::<Option<_>>()?;
        // `1` and `01` are different TOML keys, but the same recipe number.
        (recipes.len() == entries.len()).then_some(recipes)
    }

    /// Reads recipes that include tables. Returns `None` if no entry is a table.
    pub(super) fn read_tables(value: &Item<'_>, reader: &mut Reader<'_>) -> Option<BTreeMap<u16, Recipe>> {
        let DeValue::Table(entries) = value.get_ref() else { return None };
        if !entries.iter().any(|(_, entry)| matches!(entry.get_ref(), DeValue::Table(_))) {
            return None;
        }
        let mut recipes = BTreeMap::new();
        for (key, entry) in entries {
            let recipe = entry.get_ref().as_str().and_then(recipe_of_model);
            let recipe = recipe.unwrap_or_else(|| reader.table(entry, Recipe::blank(), &[]));
            let key: &str = key.get_ref();
            if !key.parse::<u16>().is_ok_and(|number| recipes.insert(number, recipe).is_none()) {
                let why = format!("the entry {key:?} of recipes needs a number of its own, from 0 to 65535");
                reader.conflict::<Recipe>(entry.span(), (why, "correct or remove that entry"));
            }
        }
        Some(recipes)
    }

    /// Writes the recipes. One that only names its model is written as a string.
    pub(super) fn write(recipes: &BTreeMap<u16, Recipe>) -> toml::Value {
        let to_value = |recipe: &Recipe| {
            if *recipe == Recipe::of(&recipe.model) {
                return toml::Value::from(recipe.model.as_str());
            }
            let is_set = |key: &&TableKey<Recipe>| (key.get)(recipe) != (key.get)(&Recipe::blank());
            let keys = Recipe::KEYS.iter().filter(is_set);
            toml::Value::Table(keys.map(|key| (key.name.to_owned(), (key.get)(recipe))).collect())
        };
        toml::Value::Table(
            recipes.iter().map(|(number, recipe)| (number.to_string(), to_value(recipe))).collect(),
        )
    }
}

fn recipe_of_model(model: &str) -> Option<Recipe> {
    model.parse::<ModelName>().ok().map(|model| Recipe::of(model.as_str()))
}

/// Returns the effective recipes of a station's table, like `StationConfig::all_recipes`.
pub fn of_table(keys: &Keys) -> BTreeMap<u16, Recipe> {
    let region = |keys: &Keys| serde_json::from_value::<[u32; 4]>(keys.get("region")?.clone()).ok();
    let read = |own: &Keys, name: &str| {
        let text = |key: &str| own.get(key).and_then(Value::as_str).unwrap_or_default().trim().to_owned();
        Recipe {
            name: text(name),
            model: text("model"),
            version: own.get("version").and_then(number),
            region: region(own).or_else(|| region(keys)),
            threshold: own.get("threshold").and_then(number),
        }
    };
    let entries = keys.get("recipes").and_then(Value::as_object).into_iter().flatten();
    let entries = entries.filter_map(|(number, entry)| {
        let recipe = match entry {
            Value::Object(own) => read(own, "name"),
            model => Recipe { region: region(keys), ..Recipe::of(model.as_str()?) },
        };
        Some((number.parse::<u16>().ok()?, recipe))
    });
    let all = [(0, read(keys, "recipe_name"))].into_iter().chain(entries);
    all.filter(|(_, recipe)| !recipe.model.is_empty()).collect()
}

/// Parses a number, which settings also accept as a string.
fn number<T: std::str::FromStr>(value: &Value) -> Option<T> {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned).trim().parse().ok()
}

/// Sets the version of one of a table's recipes.
pub fn pin(keys: &mut Keys, number: u16, version: u64) {
    set(keys, number, "version", &version.into());
}

/// Sets a key of one of a table's recipes. Null means "auto".
pub fn set(keys: &mut Keys, number: u16, name: &str, value: &Value) {
    let value = if value.is_null() { json!("auto") } else { value.clone() };
    if keys.get("recipes").and_then(Value::as_object).is_none_or(Keys::is_empty) {
        keys.insert(name.to_owned(), value);
        return;
    }
    let entries = keys.get_mut("recipes").and_then(Value::as_object_mut).into_iter().flatten();
    for (_, entry) in entries.filter(|(key, _)| key.parse::<u16>() == Ok(number)) {
        if !entry.is_object() {
            *entry = json!({"model": entry.take()});
        }
        entry[name] = value.clone();
    }
}

/// Returns the version that would serve a recipe, among those that nodes list.
pub fn serving<'a>(recipe: &Recipe, models: &'a [ModelInfo]) -> Option<&'a ModelInfo> {
    let versions =
        models.iter().filter(|model| matches_recipe(recipe, model) && model.state == ModelState::Ready);
    versions.max_by_key(|model| model.precedence())
}

fn matches_recipe(recipe: &Recipe, model: &ModelInfo) -> bool {
    model.name.as_str() == recipe.model && recipe.version.is_none_or(|version| version == model.version.0)
}

impl Config {
    /// Whether a recipe's model can inspect a part now, through one of these versions or through its route.
    pub fn serves(&self, recipe: &Recipe, models: &[ModelInfo]) -> bool {
        let loads_on_demand = |model: &ModelInfo| {
            matches_recipe(recipe, model) && model.engine.as_ref().is_some_and(|engine| engine.on_demand)
        };
        let mut routes = self.gateway.routing.routes.iter();
        serving(recipe, models).is_some()
            || models.iter().any(loads_on_demand)
            || recipe.version.is_none() && routes.any(|route| route.model.as_str() == recipe.model)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ChangeError;
    use crate::draft::{Draft, FileChange::Keep};

    fn station(more: &Value) -> Keys {
        let mut keys = Keys::new();
        for part in [&json!({"name": "cell", "member": "press", "camera": "http://10.0.0.7/"}), more] {
            keys.extend(part.as_object().unwrap().clone());
        }
        keys
    }

    fn load(keys: &Keys) -> Result<BTreeMap<u16, Recipe>, ChangeError> {
        Draft::new(keys.clone(), None, [Keep, Keep], &Config::default(), "")
            .map(|draft| draft.config.all_recipes())
    }

    #[test]
    fn a_table_gives_the_recipes_that_a_member_loads_also_after_a_pin() {
        let lids = json!({"model": "lids", "name": "Lids \"9\"", "region": [1, 1, 5, 5], "threshold": 0.437});
        for (number, more) in [
            (0, json!({"model": "caps", "threshold": "0.4", "recipe_name": "Caps"})),
            (1, json!({"region": [0, 0, 9, 9], "recipes": {"1": "caps", "2": lids}})),
            (2, json!({"recipes": {"2": lids}})),
            (0, json!({"recipes": {"0": "caps", "2": lids}})),
        ] {
            let mut keys = station(&more);
            assert_eq!(load(&keys).unwrap(), of_table(&keys));
            pin(&mut keys, number, 7);
            assert_eq!(load(&keys).unwrap(), of_table(&keys));
            assert_eq!(of_table(&keys)[&number].version, Some(7));
        }
    }

    #[test]
    fn a_mistake_in_a_recipe_names_its_key() {
        for (recipes, words) in [
            (json!({"1": {"version": 2}}), "model is missing"),
            (json!({"1": {"model": "caps", "treshold": 0.4}}), "treshold"),
            (json!({"1": {"model": "caps", "threshold": 1}}), "recipes.threshold"),
            (json!({"1": {"model": "caps"}, "01": "lids"}), "a number of its own"),
            (json!({"1": {"model": "caps"}, "2": 7}), "stations.recipes"),
        ] {
            let error = load(&station(&json!({"recipes": recipes}))).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }
}
