//! Takes settings that an administrator pushes (`member.settings`): checks them, puts them in force, and restarts on trial.

use std::{sync::Arc, time::Duration};

use lineside_disk::FileWorker;
use lineside_mesh::{Incoming, Served};
use lineside_wire::{
    Fault, FaultCode, MemberState, PayloadBuilder, SettingsParams, SettingsResult, SettingsStep, decode_part,
};
use tokio::time::sleep;

use super::{
    cordon::{DrainSignal, may},
    signals::ReloadSignal,
};
use crate::config::{
    BrokerChange, ChangedKeys, Config, ConfigSource, InvalidConfig, Origin, PushedSettings, changed_keys,
};

/// How long a member that was restarted with new settings waits to hear that it is well: its models may load for minutes.
const TRIAL: Duration = Duration::from_secs(300);

/// What is each machine's own: two members with one name or address are a mistake.
const OWN_KEYS: [&str; 5] =
    ["member.name", "member.data_dir", "member.listen", "member.advertise", "node.onnxruntime"];

/// Serves `member.settings`, on whichever mesh it comes.
#[derive(Clone)]
pub(crate) struct SettingsRpc {
    source: ConfigSource,
    /// Those that the process was started with: what needs a restart is as it was then.
    started: Arc<Config>,
    has_gateway: bool,
    reload: ReloadSignal,
    leave: DrainSignal,
    files: Arc<FileWorker>,
}

impl SettingsRpc {
    pub(crate) fn new(
        source: ConfigSource,
        started: &Config,
        has_gateway: bool,
        reload: ReloadSignal,
        leave: DrainSignal,
    ) -> Self {
        let started = Arc::new(started.clone());
        Self { source, started, has_gateway, reload, leave, files: Arc::default() }
    }

    /// Serves one call, if its caller may.
    pub(crate) fn serve(&self, call: Incoming, local: &MemberState) -> Served {
        let asked = may(&call, local).and_then(|()| decode_part::<SettingsParams>(&call.params));
        let params = match asked {
            Ok(params) => params,
            Err(fault) => {
                call.reply.fail(&fault, None);
                return Served::Done;
            }
        };
        let by = format!("{} {} ({})", call.peer.role, call.peer.name, call.peer.node);
        tracing::info!(step = ?params.step, by, "settings are pushed");
        let own = self.clone();
        Served::Later(Box::pin(async move {
            let step = params.step;
            match own.carry_out(params).await {
                Ok(result) => {
                    call.reply.answer(&result, None, PayloadBuilder::new());
                    if step == SettingsStep::Restart {
                        own.leave.restart();
                    }
                }
                Err(fault) => call.reply.fail(&fault, None),
            }
        }))
    }

    async fn carry_out(
        &self,
        SettingsParams { step, text }: SettingsParams,
    ) -> Result<SettingsResult, Fault> {
        let source = self.source.clone();
        let started = Arc::clone(&self.started);
        let has_gateway = self.has_gateway;
        let work = move || {
            let pushed = source.pushed();
            let text = match step {
                SettingsStep::Check | SettingsStep::Apply => {
                    pushed.with(&text).map_err(|error| error.to_string())?
                }
                SettingsStep::Restart | SettingsStep::Keep | SettingsStep::TakeBack => text,
            };
            let result = match step {
                SettingsStep::Check | SettingsStep::Apply => compare(&source, &started, has_gateway, &text),
                SettingsStep::Restart | SettingsStep::Keep | SettingsStep::TakeBack => {
                    SettingsResult::default()
                }
            };
            let was_on_trial = pushed.is_on_trial();
            if step == SettingsStep::Keep && !pushed.is_new() {
                return Ok(None);
            }
            let done = match step {
                SettingsStep::Check => Ok(()),
                SettingsStep::Apply if result.mistakes.is_empty() => pushed.replace(text.as_bytes()),
                SettingsStep::Apply => Ok(()),
                SettingsStep::Restart => pushed.order_trial(),
                SettingsStep::Keep => pushed.keep(),
                SettingsStep::TakeBack => pushed.take_back(),
            };
            done.map(|()| Some((result, was_on_trial))).map_err(|error| error.to_string())
        };
        let done = self.files.run(work).await.map_err(|error| {
            Fault::new(FaultCode::Internal, format!("the settings cannot be written here: {error}"))
        })?;
        let (result, was_on_trial) = done.ok_or_else(|| {
            let text = "it has taken the new settings back: it could not start with them, or nobody said in time that it is \
                        well; its log says why";
            Fault::new(FaultCode::InvalidRequest, text)
        })?;
        match step {
            SettingsStep::TakeBack if was_on_trial => self.leave.restart(),
            SettingsStep::Apply | SettingsStep::TakeBack if result.mistakes.is_empty() => self.reload.ring(),
            _ => {}
        }
        Ok(result)
    }

    /// Goes back to the old settings if nobody says in time that this member is well with the new ones. Never ends.
    pub(crate) async fn watch_trial(self) -> &'static str {
        let pushed = self.source.pushed();
        if pushed.is_on_trial() {
            sleep(TRIAL).await;
            self.end_trial(&pushed);
        }
        std::future::pending().await
    }

    fn end_trial(&self, pushed: &PushedSettings) {
        if !pushed.is_on_trial() {
            return;
        }
        tracing::error!(
            "nobody has said that this member is well with its new settings: it goes back to the old ones"
        );
        match pushed.take_back() {
            Ok(()) => self.leave.restart(),
            Err(error) => tracing::error!(%error, "the old settings cannot be put back"),
        }
    }
}

/// What these settings would change here, or why they cannot be used.
fn compare(source: &ConfigSource, started: &Config, has_gateway: bool, text: &str) -> SettingsResult {
    let wrong = |invalid: InvalidConfig| SettingsResult {
        mistakes: invalid.mistakes.iter().map(|one| format!("{}: {}", one.what(), one.why())).collect(),
        ..SettingsResult::default()
    };
    let new = match source.load_with(text.as_bytes()).and_then(|new| new.check_paths().map(|()| new)) {
        Ok(new) => new,
        Err(invalid) => return wrong(invalid),
    };
    let file = source.pushed().file();
    let is_pushed = |key: &&&str| matches!(new.origin(key), Origin::File { file: of, .. } if *of == file);
    // Behind a flag it would count one day: from the first start without that flag on.
    let written = text.parse::<toml::Table>().unwrap_or_default();
    let is_written = |key: &str| {
        key.split_once('.')
            .is_some_and(|(section, key)| written.get(section).and_then(|keys| keys.get(key)).is_some())
    };
    let own: Vec<_> = OWN_KEYS.iter().filter(|key| is_written(key) || is_pushed(key)).collect();
    if !own.is_empty() {
        let mistakes = own.iter().map(|key| format!("{key} is each machine's own: leave it out")).collect();
        return SettingsResult { mistakes, ..SettingsResult::default() };
    }
    let present = source.load().map_or_else(|_| started.clone(), |loaded| loaded.config);
    let ChangedKeys { mut live, .. } = changed_keys(&present, &new.config);
    let ChangedKeys { mut later, .. } = changed_keys(started, &new.config);
    let brokers = BrokerChange::between(started, &new.config);
    if !has_gateway || brokers.is_empty() {
        // Only gateways take requests from brokers, and the order of the tables means nothing.
        later.retain(|key| key != "brokers");
    } else {
        later.extend(brokers.iter().map(BrokerChange::to_string));
    }
    if !has_gateway {
        // They are in force nowhere here. Any member can keep copies of the gateways' jobs.
        for keys in [&mut live, &mut later] {
            keys.retain(|key| {
                key.starts_with("jobs.engine") || !key.starts_with("gateway.") && !key.starts_with("jobs.")
            });
        }
    }
    SettingsResult { live, later, mistakes: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Flag;

    fn source(home: &std::path::Path) -> ConfigSource {
        let file = home.join("own.toml");
        let text = format!("[member]\ndata_dir = {:?}\n[gateway]\nburst = 7\n", home.display().to_string());
        std::fs::write(&file, text).expect("writable");
        ConfigSource { file: Some(file), flags: Vec::new() }
    }

    #[test]
    fn a_push_says_what_it_changes_at_once_and_what_with_a_restart() {
        let home = tempfile::tempdir().expect("a directory");
        let source = source(home.path());
        let started = source.load().expect("good").config;
        let text = "[gateway]\nburst = 9\nshards = 2\n[log]\nlevel = \"debug\"\n";
        let result = compare(&source, &started, true, text);
        assert_eq!(
            (result.live, result.later),
            (vec!["gateway.burst".to_owned(), "log.level".to_owned()], vec!["gateway.shards".to_owned()])
        );
        assert_eq!(compare(&source, &started, false, text).live, ["log.level"]);
        source.pushed().replace(text.as_bytes()).expect("writable");
        assert_eq!(source.load().expect("good").config.gateway.burst, 9, "it counts before the own file");
        // The same once more: only the restart is left to do.
        let again = compare(&source, &started, true, text);
        assert_eq!((again.live.len(), again.later.len()), (0, 1));
    }

    #[test]
    fn a_push_names_the_brokers_that_it_starts_and_stops() {
        let home = tempfile::tempdir().expect("a directory");
        let source = source(home.path());
        let folder = |name: &str| {
            format!("[[brokers]]\nname = \"{name}\"\nkind = \"folder\"\nurl = \"/{name}\"\nmodel = \"add\"\n")
        };
        let started = source.load_with(folder("old").as_bytes()).expect("good").config;
        let later = compare(&source, &started, true, &folder("new")).later;
        assert_eq!(later, ["brokers", "stops old", "starts new"]);
        assert_eq!(BrokerChange::parse(&later[1]), Some(BrokerChange::Stops("old".to_owned())));
        assert!(compare(&source, &started, false, &folder("new")).later.is_empty(), "a node has no brokers");
    }

    #[test]
    fn what_is_wrong_or_each_machines_own_is_refused() {
        let home = tempfile::tempdir().expect("a directory");
        let source = source(home.path());
        let started = source.load().expect("good").config;
        for (text, why) in [
            ("[gateway]\nburst = \"many\"\n", "burst"),
            ("[member]\nname = \"press\"\n", "each machine's own"),
            ("no settings", ""),
        ] {
            let result = compare(&source, &started, true, text);
            assert!(result.mistakes.len() == 1 && result.mistakes[0].contains(why), "{result:?}");
        }
        let flag = Flag { key: "member.name", flag: "--name", value: "weld".to_owned() };
        let named = ConfigSource { flags: vec![flag], ..source };
        let result = compare(&named, &started, true, "[member]\nname = \"press\"\n");
        assert_eq!(result.mistakes.len(), 1, "a flag hides it only for now: {result:?}");
    }
}
