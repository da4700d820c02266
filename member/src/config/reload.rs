//! What a running member does with settings that changed: some are put in force, the others wait for a restart.

use super::{
    Config, brokers,
    keys::{KEYS, Key},
};

/// The settings that differ between two configurations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangedKeys {
    /// Those that can be put in force now.
    pub live: Vec<String>,
    /// Those that need a restart.
    pub later: Vec<String>,
}

/// Compares two configurations, setting by setting.
pub fn changed_keys(old: &Config, new: &Config) -> ChangedKeys {
    let differs = KEYS.iter().filter(|key| (key.get)(old) != (key.get)(new));
    let (live, later): (Vec<_>, Vec<_>) = differs.partition(|key| key.take.is_some());
    let paths = |keys: Vec<&Key>| keys.into_iter().map(Key::path).collect();
    let mut changed = ChangedKeys { live: paths(live), later: paths(later) };
    if old.brokers != new.brokers {
        changed.later.push(brokers::SECTION.to_owned());
    }
    changed
}

impl Config {
    /// Takes over those settings of another configuration that can be put in force while a member runs.
    pub fn take_live(&mut self, new: &Self) {
        KEYS.iter().filter_map(|key| key.take).for_each(|take| take(self, new));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_changed_is_told_by_whether_it_can_be_put_in_force() {
        let old = Config::default();
        assert_eq!(changed_keys(&old, &old.clone()), ChangedKeys::default());
        let mut new = old.clone();
        new.gateway.rate_per_second = 5;
        new.log.level = "debug".to_owned();
        new.gateway.http = ([127, 0, 0, 1], 1).into();
        let changed = changed_keys(&old, &new);
        assert_eq!(changed.live, ["gateway.rate_per_second", "log.level"]);
        assert_eq!(changed.later, ["gateway.http"]);
        let mut running = old;
        running.take_live(&new);
        assert_eq!(changed_keys(&running, &new), ChangedKeys { live: Vec::new(), later: changed.later });
    }
}
