//! Where the effective value of each setting came from.

use std::collections::BTreeMap;

/// The files that supplied settings which `model.toml` leaves out, by key: `predict.mean`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origins(BTreeMap<&'static str, String>);

impl Origins {
    /// Gives `setting` the `value` from `origin`, unless it has one already.
    pub(crate) fn fill<T>(
        &mut self,
        key: &'static str,
        setting: &mut Option<T>,
        value: Option<T>,
        origin: &str,
    ) {
        if setting.is_none() && value.is_some() {
            *setting = value;
            self.record(key, origin);
        }
    }

    pub(crate) fn record(&mut self, key: &'static str, origin: &str) {
        self.0.insert(key, origin.to_owned());
    }

    pub(crate) fn of(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }
}
