//! Loaded settings, with the origin of each value.

use std::collections::BTreeMap;

use crate::{
    error::{InvalidConfig, Mistake, fail_on},
    named_file::PushedFile,
    origin::Origin,
    sections::Config,
};

/// Settings that passed every check, with their origins.
#[derive(Clone, Debug, Default)]
pub struct LoadedConfig {
    /// The settings in force.
    pub config: Config,
    /// Where each key's value came from; a key that is missing has its default.
    pub origins: BTreeMap<String, Origin>,
    /// The files that pushed settings name, except those of upstreams and stations.
    pub pushed_files: Vec<PushedFile>,
}

impl LoadedConfig {
    /// Where a key's value came from.
    pub fn origin(&self, key: &str) -> &Origin {
        self.origins.get(key).unwrap_or(&Origin::Default)
    }

    /// Checks what loading cannot, because it depends on the machine and its roles.
    ///
    /// # Errors
    /// Those of [`Self::check_paths`], and on a gateway those of [`Self::check_routes`].
    pub fn check(&self, has_gateway: bool) -> Result<(), InvalidConfig> {
        self.check_paths()?;
        if has_gateway { self.check_routes() } else { Ok(()) }
    }

    /// Checks that what the settings name is on this machine.
    ///
    /// # Errors
    /// A directory or file that was set is not there.
    pub fn check_paths(&self) -> Result<(), InvalidConfig> {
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
