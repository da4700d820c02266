//! What of the settings decides a station's verdicts. Pure.

use std::collections::BTreeMap;

use lineside_gateway::upstream::config::{Reason, RoutingConfig};
use lineside_station::StationConfig;

use crate::{Config, tables::Table};

/// The keys of a station that differ between its members, or change no result. Paths of files are left out, too.
const IGNORED: [&str; 5] = ["member", "standby", "record", "ok_images_kept", "recipe_name"];

/// How a station judges, apart from the contents of its models.
#[derive(Debug, PartialEq, Eq)]
pub struct Judging {
    /// Its keys and those of its routes. Without defaults, so that a later release's new keys change nothing.
    pub settings: String,
    /// The cluster's models that it uses, each with whether a route stands in while it is missing.
    pub models: BTreeMap<String, bool>,
}

impl Config {
    /// How a station judges with the routes of these settings.
    pub fn judging(&self, station: &StationConfig) -> Judging {
        let RoutingConfig { upstreams, routes } = &self.gateway.routing;
        let mut settings = written(station, |key| !IGNORED.contains(&key) && !key.ends_with("_file"));
        let mut models = BTreeMap::new();
        for model in station.models() {
            let route = routes.iter().find(|route| route.model.as_str() == model);
            let targets = route.map(|route| route.targets.as_slice()).unwrap_or_default();
            for target in targets {
                settings.push_str(&format!("[{model}]\n{}", written(target, |_| true)));
                match upstreams.iter().find(|upstream| Some(&upstream.name) == target.upstream.as_ref()) {
                    Some(upstream) => {
                        settings.push_str(&written(upstream, |key| ["urls", "protocol"].contains(&key)));
                    }
                    None => _ = models.insert(target.model.clone(), false),
                }
            }
            let has_stand_in = targets.iter().any(|target| target.when.contains(&Reason::Missing));
            models.entry(model.to_owned()).or_insert(has_stand_in);
        }
        Judging { settings, models }
    }
}

fn written<T: Table>(table: &T, counts: impl Fn(&str) -> bool) -> String {
    let blank = T::blank();
    let lines = T::KEYS.iter().filter(|key| counts(key.name)).filter_map(|key| {
        let value = (key.get)(table);
        (value != (key.get)(&blank)).then(|| format!("{} = {value}\n", key.name))
    });
    lines.collect()
}
