//! Loaded settings, with the origin of each value.

use std::collections::BTreeMap;

use lineside_gateway::{AccessLogMode, JobsConfig, access_log::Sink};

use crate::{
    error::{InvalidConfig, Mistake, fail_on},
    named_file::PushedFile,
    origin::Origin,
    sections::Config,
};

/// Settings that passed every check, with their origins.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The effective settings.
    pub config: Config,
    /// The origin of each key's value. A key that is missing has its default.
    pub origins: BTreeMap<String, Origin>,
    /// The files that pushed settings name, except those of upstreams and stations.
    pub pushed_files: Vec<PushedFile>,
}

impl From<Config> for Settings {
    fn from(config: Config) -> Self {
        Self { config, ..Self::default() }
    }
}

impl Settings {
    /// Returns where the access log goes, if it is on.
    pub fn access_log_sink(&self) -> Option<Sink> {
        match self.config.gateway.access_log {
            AccessLogMode::Off => None,
            AccessLogMode::File => Some(Sink::File(self.config.data_dir().join("access.jsonl"))),
            AccessLogMode::Stdout => Some(Sink::Stdout),
        }
    }

    /// Returns whether `jobs.disk_free_percent` is set, by a source of settings or by a program.
    pub fn has_disk_free_percent(&self) -> bool {
        self.origins.contains_key("jobs.disk_free_percent")
            || self.config.jobs.disk_free_percent != JobsConfig::default().disk_free_percent
    }

    /// Returns the origin of a key's value.
    pub fn origin(&self, key: &str) -> &Origin {
        self.origins.get(key).unwrap_or(&Origin::Default)
    }

    /// Runs the checks that depend on the machine and its roles, which loading omits.
    ///
    /// # Errors
    /// The errors of [`Self::check_paths`], and on a gateway those of [`Self::check_routes`].
    pub fn check(&self, has_gateway: bool) -> Result<(), InvalidConfig> {
        self.check_paths()?;
        if has_gateway { self.check_routes() } else { Ok(()) }
    }

    /// Checks that the paths in the settings exist on this machine.
    ///
    /// # Errors
    /// A configured directory or file does not exist.
    pub(crate) fn check_paths(&self) -> Result<(), InvalidConfig> {
        let Config { node, gateway, certs, .. } = &self.config;
        let models = node.models.as_ref().filter(|path| !path.is_dir());
        let models = models.map(|path| ("node.models", format!("{} is not a directory", path.display())));
        let files = [
            ("node.onnxruntime", &node.onnxruntime),
            ("gateway.tls_certificate", &gateway.tls_certificate),
            ("gateway.tls_key", &gateway.tls_key),
            ("certs.passphrase_file", &certs.passphrase_file.0),
        ];
        let files = files.into_iter().filter_map(|(key, path)| {
            let path = path.as_ref().filter(|path| !path.is_file())?;
            Some((key, format!("{} is not a file", path.display())))
        });
        let mistakes = models.into_iter().chain(files).map(|(key, why)| Mistake::Conflict {
            place: self.origin(key).clone(),
            key: key.to_owned(),
            why,
            remedy: "name one that exists, or remove the setting",
        });
        fail_on(mistakes.collect())
    }
}
