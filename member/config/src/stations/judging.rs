//! Extracts the settings that determine a station's verdicts. Pure.

use std::collections::BTreeMap;

use lineside_gateway::upstream::config::{Reason, RoutingConfig};
use lineside_station::StationConfig;

use crate::{Config, tables::Table};

/// The keys of a station that differ between its members, or affect no verdict. File paths are also ignored.
const IGNORED: [&str; 5] = ["member", "standby", "record", "ok_images_kept", "recipe_name"];

/// The settings that determine a station's verdicts, apart from the contents of its models.
#[derive(Debug, PartialEq, Eq)]
pub struct Judging {
    /// The keys of the station and of its routes. Defaults are omitted, so that a later release's new keys change
    /// nothing.
    pub settings: String,
    /// The cluster's models that the station uses, each with whether a route provides a fallback while it is missing.
    pub models: BTreeMap<String, bool>,
}

impl Config {
    /// Returns what determines a station's verdicts, given the routes in these settings.
    pub fn judging(&self, station: &StationConfig) -> Judging {
        let RoutingConfig { upstreams, routes } = &self.gateway.routing;
        // A delay of 0 judges like none. A member of 0.7.0 omits it, and the other member's hash has to equal its own.
        let camera_delay = station.camera_delay.filter(|delay| !delay.is_zero());
        let station = &StationConfig { camera_delay, ..station.clone() };
        let mut settings =
            non_default_keys(station, |key| !IGNORED.contains(&key) && !key.ends_with("_file"));
        let mut models = BTreeMap::new();
        for model in station.models() {
            let route = routes.iter().find(|route| route.model.as_str() == model);
            let targets = route.map(|route| route.targets.as_slice()).unwrap_or_default();
            for target in targets {
                settings.push_str(&format!("[{model}]\n{}", non_default_keys(target, |_| true)));
                match upstreams.iter().find(|upstream| Some(&upstream.name) == target.upstream.as_ref()) {
                    Some(upstream) => {
                        settings
                            .push_str(&non_default_keys(upstream, |key| ["urls", "protocol"].contains(&key)));
                    }
                    None => _ = models.insert(target.model.clone(), false),
                }
            }
            let has_fallback = targets.iter().any(|target| target.when.contains(&Reason::Missing));
            models.entry(model.to_owned()).or_insert(has_fallback);
        }
        Judging { settings, models }
    }
}

fn non_default_keys<T: Table>(table: &T, is_relevant: impl Fn(&str) -> bool) -> String {
    let blank = T::blank();
    let lines = T::KEYS.iter().filter(|key| is_relevant(key.name)).filter_map(|key| {
        let value = (key.get)(table);
        (value != (key.get)(&blank)).then(|| format!("{} = {value}\n", key.name))
    });
    lines.collect()
}
