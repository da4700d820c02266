//! The settings of `[[routes]]` and their `[[routes.targets]]`.

use lineside_gateway::upstream::config::{
    Protocol, Reason, RouteConfig, TargetConfig, UnsureConfig, UnsureMode, UpstreamConfig,
};
use lineside_wire::{ModelName, spelling};

use super::{
    error::{InvalidConfig, Mistake},
    setting::OrNone,
    tables::{EDITS_MAX, Item, Problem, Reader, Table, TableKey, path, table_keys},
};
use crate::{error::fail_on, settings::Settings};

/// The key of a route's targets.
pub(super) const TARGETS: &str = "targets";

/// The longest name of an upstream's model, in bytes. It is sent in a header of every response.
const MODEL_BYTES_MAX: usize = 256;

impl Table for RouteConfig {
    const SECTION: &'static str = "routes";
    const ABOUT: &'static str = "One section for each model that has fallbacks. By default there is none.";
    // Each target has its own metric series.
    const COUNT_MAX: usize = 256;
    const ALLOWED: &'static str = "a table for each, at most 256, that begins with [[routes]]";
    const REQUIRED: &'static [&'static str] = &["model"];
    const NESTED: Option<&'static str> = Some(TARGETS);
    const KEYS: &'static [TableKey<Self>] = table_keys! {
        model: "a name of letters, digits, '-', '_' or '.'";
        "The model that clients request. The cluster need not have it. See docs/reference/routes.md."
    };

    fn blank() -> Self {
        Self { model: "MODEL".parse().expect("letters are a valid name"), targets: Vec::new() }
    }

    fn id(&self) -> String {
        self.model.to_string()
    }

    fn problem(&self, others: &[Self]) -> Option<Problem> {
        let model = self.id();
        Some(if others.iter().any(|other| other.model == self.model) {
            (format!("two are for the model {model}"), "list all its targets in one route")
        } else if self.targets.is_empty() {
            (format!("the route of {model} has no target"), "add a [[routes.targets]] table below it")
        } else if self.targets.iter().any(|target| target.upstream.is_none() && target.model == model) {
            (
                format!("a target of {model} is {model} itself"),
                "give that target an upstream, or another model",
            )
        } else {
            return None;
        })
    }

    fn read_nested(&mut self, tables: &Item<'_>, reader: &mut Reader<'_>) {
        let entries = reader.entries::<TargetConfig>(tables);
        if TargetConfig::COUNT_MAX < entries.len() {
            return reader.not_allowed::<TargetConfig>(tables);
        }
        for (index, entry) in entries.iter().enumerate() {
            let defaults = TargetConfig { model: self.id(), ..TargetConfig::blank() };
            let target = reader.table(entry, defaults, &self.targets);
            reader.origins.insert(target_path(self, index), (reader.place)(entry.span()));
            self.targets.push(target);
        }
    }

    fn nested_key(name: &str) -> Option<String> {
        let is_of_target = TargetConfig::KEYS.iter().any(|key| key.name == name);
        is_of_target.then(|| format!("{}.{name}", TargetConfig::SECTION))
    }
}

impl Table for TargetConfig {
    const SECTION: &'static str = "routes.targets";
    const ABOUT: &'static str =
        "Below its route, one section for each fallback, in the order in which they are tried.";
    // All targets share one deadline.
    const COUNT_MAX: usize = 8;
    const ALLOWED: &'static str = "a table for each, at most 8, that begins with [[routes.targets]]";
    const REQUIRED: &'static [&'static str] = &[];
    const KEYS: &'static [TableKey<Self>] = table_keys! {
        upstream: "the name of an upstream, or \"none\"" as OrNone;
        "Where the request goes. \"none\" is another model of this cluster."
        model: "a name of at most 256 ASCII letters, digits and `-_.:/@+=`, without `.` or `..` between slashes",
            if |model| is_remote_model(model);
        "The model's name there. If left out, it is the route's."
        when: "a list of \"missing\", \"full\", \"failed\", \"context\" and \"unsure\"",
            if |reasons| !reasons.contains(&Reason::Audit);
        "The reasons for which the target is used."
        unsure_below(unsure.below): "a number above 0 and up to 1, or \"none\"" as OrNone,
            if |score| score.is_none_or(|score| 0.0 < score && score <= 1.0);
        "A classifier's prediction is unsure if its best score is below this."
        unsure_band(unsure.band): "two ascending numbers, for example `[0.15, 0.4]`, or \"none\"" as OrNone,
            if |band| band.is_none_or(|[low, high]| low < high);
        "A prediction is unsure if a box's score or its anomaly score is in this range."
        audit_share(unsure.audit_share): "a number from 0 to 1", if |share| (0.0..=1.0).contains(share);
        "Share of the confident predictions that are also sent, to count disagreements."
        unsure_mode(unsure.mode): "\"wait\" or \"job\"";
        "\"wait\" returns the target's prediction. \"job\" returns the edge's at once, and asks the target in
        a job."
    };

    fn blank() -> Self {
        Self { upstream: None, model: String::new(), when: Vec::new(), unsure: UnsureConfig::default() }
    }

    fn id(&self) -> String {
        self.to_string()
    }

    fn problem(&self, others: &[Self]) -> Option<Problem> {
        let UnsureConfig { below, band, mode, .. } = self.unsure;
        let (has_threshold, is_for_unsure) =
            (below.is_some() || band.is_some(), self.when.contains(&Reason::Unsure));
        let (why, remedy) = if self.upstream.is_none() && self.model.parse::<ModelName>().is_err() {
            ("has no upstream, and is not the name of a local model", "set upstream, or correct model")
        } else if others.iter().any(|other| other.id() == self.id()) {
            ("is listed twice", "list all its reasons in one table")
        } else if has_threshold && !is_for_unsure {
            ("has a threshold, and no \"unsure\" in when", "add \"unsure\" to when, or remove the threshold")
        } else if is_for_unsure && !has_threshold {
            (
                "has \"unsure\" in when, and no threshold",
                "set unsure_below for a classifier, else unsure_band",
            )
        } else if self.when.is_empty() && !takes_predictions(self) {
            ("is never used: when is empty", "set when, for example to [\"missing\", \"full\", \"failed\"]")
        } else if mode == UnsureMode::Job && !takes_predictions(self) {
            ("has an unsure_mode, and no \"unsure\" in when", "add \"unsure\" to when, or remove unsure_mode")
        } else {
            return None;
        };
        Some((format!("the target {self} {why}"), remedy))
    }
}

impl Settings {
    /// Checks each target against its upstream, which may come from another file.
    ///
    /// Only a gateway must pass this check: a node also receives the pushed routes, and may lack the gateways' own
    /// upstreams.
    ///
    /// # Errors
    /// An upstream does not exist, or its protocol does not support a target's settings.
    pub(crate) fn check_routes(&self) -> Result<(), InvalidConfig> {
        let routing = &self.config.gateway.routing;
        let mut mistakes = Vec::new();
        for route in &routing.routes {
            for (index, target) in route.targets.iter().enumerate() {
                let Some((why, remedy)) = mismatch(target, &routing.upstreams) else { continue };
                let place = self.origin(&target_path(route, index)).clone();
                let why = format!("the route of {} {why}", route.model);
                mistakes.push(Mistake::Conflict {
                    place,
                    key: TargetConfig::SECTION.to_owned(),
                    why,
                    remedy,
                });
            }
        }
        fail_on(mistakes)
    }
}

/// Returns why a target cannot use its upstream. The text continues "the route of MODEL".
fn mismatch(target: &TargetConfig, upstreams: &[UpstreamConfig]) -> Option<Problem> {
    let name = target.upstream.as_deref()?;
    let Some(upstream) = upstreams.iter().find(|upstream| upstream.name == name) else {
        let nearest =
            spelling::closest(name, upstreams.iter().map(|upstream| upstream.name.as_str()), |_| EDITS_MAX);
        let hint = nearest.map(|known| format!(" (did you mean {known}?)")).unwrap_or_default();
        let remedy = "correct the name, or add an [[upstreams]] table; check a partial push with `config push --check`";
        return Some((format!("names the unknown upstream {name:?}{hint}"), remedy));
    };
    Some(match upstream.protocol {
        Protocol::Oip | Protocol::OpenAi if takes_predictions(target) => (
            format!("sends unsure or audited predictions to {name}, whose protocol carries no predictions"),
            "use a local model or a \"lineside\" upstream, or remove \"unsure\", its settings and audit_share",
        ),
        Protocol::Oip if target.when.contains(&Reason::Context) => (
            format!("sends long prompts to {name}, whose protocol \"oip\" carries no prompts"),
            "remove \"context\" from when",
        ),
        Protocol::Lineside if target.model.parse::<ModelName>().is_err() => (
            format!("asks {name} for {}, which cannot be the name of a model in Lineside", target.model),
            "correct model, or the upstream's protocol",
        ),
        Protocol::Lineside | Protocol::Oip | Protocol::OpenAi => return None,
    })
}

/// Returns a target's key in the map of origins. It is unique, because no model name contains a slash.
fn target_path(route: &RouteConfig, index: usize) -> String {
    format!("{}/{index}", path(route))
}

fn takes_predictions(target: &TargetConfig) -> bool {
    target.when.contains(&Reason::Unsure) || 0.0 < target.unsure.audit_share
}

/// Whether a name is safe in a header, and in a URL's path without path traversal.
fn is_remote_model(name: &str) -> bool {
    name.len() <= MODEL_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:/@+=".contains(&byte))
        && !name.split('/').any(|segment| matches!(segment, "." | ".."))
}
