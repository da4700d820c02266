//! `/v2/logging`: reads and changes this gateway's log level through Triton's settings.
//!
//! Triton switches each severity on and off separately. Lineside has a single threshold, so two settings can contradict
//! each other. Per-module levels are left unchanged.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{Method, StatusCode};
use lineside_gateway_core::{
    admission::auth::Permission, cluster::LogControl, errors::Rejection, request_context::RequestContext,
    transport::response::HttpResponse,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::repository;

/// The levels, from least to most verbose.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

const OFF: usize = 0;
const ERROR: usize = 1;
const WARN: usize = 2;
const INFO: usize = 3;
const DEBUG: usize = 4;
const TRACE: usize = 5;

/// The only accepted `log_format`. The setting `log.format` chooses between text and JSON.
const FORMAT: &str = "default";

/// Triton's log settings. Lineside has a single threshold, so each level includes those before it: error, warning,
/// info, verbose.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct LogSettings {
    /// Cannot be set.
    #[schemars(extend("const" = ""))]
    pub log_file: &'static str,
    pub log_info: bool,
    pub log_warning: bool,
    pub log_error: bool,
    /// 1 is debug, 2 is trace.
    pub log_verbose_level: u32,
    /// Cannot be set.
    #[schemars(extend("const" = FORMAT))]
    pub log_format: &'static str,
}

/// The log settings to change.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("examples" = [{"log_verbose_level": 1}]))]
pub struct LogChange {
    /// Cannot be set.
    #[serde(default)]
    #[schemars(extend("const" = ""))]
    pub log_file: Option<String>,
    #[serde(default)]
    pub log_info: Option<bool>,
    #[serde(default)]
    pub log_warning: Option<bool>,
    #[serde(default)]
    pub log_error: Option<bool>,
    /// 1 is debug, 2 is trace.
    #[serde(default)]
    pub log_verbose_level: Option<u32>,
    /// Cannot be set.
    #[serde(default)]
    #[schemars(extend("const" = FORMAT))]
    pub log_format: Option<String>,
}

impl LogSettings {
    /// Converts log directives to Triton's settings.
    pub fn of(directives: &str) -> Self {
        let level = level(directives);
        Self {
            log_file: "",
            log_info: level >= INFO,
            log_warning: level >= WARN,
            log_error: level >= ERROR,
            log_verbose_level: match level {
                TRACE => 2,
                DEBUG => 1,
                _ => 0,
            },
            log_format: FORMAT,
        }
    }
}

impl LogChange {
    /// Returns the directives after the change.
    ///
    /// # Errors
    /// The change is not supported, or contradicts itself.
    pub fn apply(&self, directives: &str) -> Result<String, String> {
        if self.log_file.as_ref().is_some_and(|file| !file.is_empty()) {
            return Err("log_file cannot be set: the log is written to stderr".to_owned());
        }
        if self.log_format.as_ref().is_some_and(|format| format != FORMAT) {
            return Err(format!(
                "log_format can only be {FORMAT:?}: log.format in the settings chooses another one"
            ));
        }
        let mut level_min = OFF;
        let mut level_max = TRACE;
        for (is_enabled, level_index) in
            [(self.log_error, ERROR), (self.log_warning, WARN), (self.log_info, INFO)]
        {
            match is_enabled {
                Some(true) => level_min = level_min.max(level_index),
                Some(false) => level_max = level_max.min(level_index - 1),
                None => {}
            }
        }
        match self.log_verbose_level {
            None => {}
            Some(0) => level_max = level_max.min(INFO),
            Some(verbose) => {
                let level_index = if verbose == 1 { DEBUG } else { TRACE };
                (level_min, level_max) = (level_min.max(level_index), level_max.min(level_index));
            }
        }
        if level_max < level_min {
            return Err(format!(
                "the settings contradict each other: they ask for {} and for no more than {}, but each level here \
                 includes those before it (error, warning, info, verbose)",
                LEVELS[level_min], LEVELS[level_max]
            ));
        }
        let level = LEVELS[level(directives).clamp(level_min, level_max)];
        // The other directives are for single modules.
        let modules =
            directives.split(',').map(str::trim).filter(|one| !one.is_empty() && as_level(one).is_none());
        let all: Vec<_> = std::iter::once(level).chain(modules).collect();
        Ok(all.join(","))
    }
}

/// Returns the default level, which applies to modules without their own directive.
fn level(directives: &str) -> usize {
    // The last level wins. Without one, only errors are logged.
    directives.split(',').filter_map(as_level).next_back().unwrap_or(ERROR)
}

fn as_level(directive: &str) -> Option<usize> {
    let directive = directive.trim();
    LEVELS.iter().position(|level| level.eq_ignore_ascii_case(directive))
}

/// Returns the settings. A POST changes them first.
pub fn logging<'a>(ctx: &'a mut RequestContext<'_>) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let log: Option<Arc<dyn LogControl>> = ctx.cluster().log();
        let log = log.ok_or_else(|| {
            let text =
                "the log of this gateway cannot be seen or changed while it runs: use log.level in the settings";
            Rejection::new(StatusCode::NOT_IMPLEMENTED, "NOT_IMPLEMENTED", text)
        })?;
        if ctx.head.method == Method::POST {
            ctx.may(Permission::Logging, None)?;
            let (body, _reservation) = ctx.json().await?;
            let change: LogChange = repository::read(&body)?;
            let directives = change.apply(&log.level()).map_err(Rejection::bad_request)?;
            log.set_level(&directives).map_err(Rejection::bad_request)?;
        }
        Ok(HttpResponse::json(StatusCode::OK, &LogSettings::of(&log.level())))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(json: &str, before: &str) -> Result<String, String> {
        serde_json::from_str::<LogChange>(json).map_err(|error| error.to_string())?.apply(before)
    }

    #[test]
    fn a_change_becomes_a_level_and_leaves_modules_alone() {
        for (json, before, after) in [
            (r#"{"log_verbose_level":1}"#, "info", "debug"),
            (r#"{"log_verbose_level":7}"#, "info,lineside_mesh=warn", "trace,lineside_mesh=warn"),
            (r#"{"log_verbose_level":0}"#, "trace", "info"),
            (r#"{"log_verbose_level":0}"#, "warn", "warn"),
            (r#"{"log_info":false}"#, "debug", "warn"),
            (r#"{"log_info":true}"#, "off", "info"),
            (r#"{"log_info":true}"#, "debug", "debug"),
            (r#"{"log_info":false,"log_warning":false}"#, "info", "error"),
            (r#"{"log_error":false}"#, "info", "off"),
            (r#"{"log_warning":true}"#, "", "warn"),
            (
                r#"{"log_file":"","log_format":"default"}"#,
                "lineside_mesh=debug, WARN",
                "warn,lineside_mesh=debug",
            ),
            ("{}", "info", "info"),
        ] {
            assert_eq!(change(json, before).as_deref(), Ok(after), "{json} after {before}");
        }
    }

    #[test]
    fn invalid_change_is_rejected_with_its_reason() {
        for (json, expected) in [
            (r#"{"log_info":true,"log_warning":false}"#, "contradict"),
            (r#"{"log_info":false,"log_verbose_level":1}"#, "contradict"),
            (r#"{"log_file":"/tmp/x"}"#, "log_file cannot be set"),
            (r#"{"log_format":"ISO8601"}"#, "log.format"),
            (r#"{"log_level":"debug"}"#, "unknown field `log_level`"),
            (r#"{"log_info":1}"#, "expected a boolean"),
            (r#"{"log_verbose_level":-1}"#, "expected u32"),
        ] {
            let problem = change(json, "info").unwrap_err();
            assert!(problem.contains(expected), "{json}: {problem}");
        }
    }

    #[test]
    fn settings_reflect_the_level() {
        let settings = |directives| {
            let LogSettings { log_error, log_warning, log_info, log_verbose_level, .. } =
                LogSettings::of(directives);
            (log_error, log_warning, log_info, log_verbose_level)
        };
        assert_eq!(settings("info"), (true, true, true, 0));
        assert_eq!(settings("off"), (false, false, false, 0));
        assert_eq!(settings("lineside_mesh=debug"), (true, false, false, 0));
        assert_eq!(settings("debug"), (true, true, true, 1));
        assert_eq!(settings("Trace,lineside_mesh=off"), (true, true, true, 2));
    }
}
