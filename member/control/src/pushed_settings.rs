//! Pushed settings of a running member: `member.settings`, the trial after a restart, and the relay between members.
//!
//! `store` carries out every change, one at a time. `relay` fetches revisions from other members while this one runs,
//! and `prefetch` does so before its gateway opens. `diagnostics` reports differences. `push` is the administrator's
//! side.

mod applied;
mod diagnostics;
pub mod push;
pub mod relay;
pub mod store;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use lineside_certs::AuditLog;
use lineside_disk::FileWorker;
use lineside_member_config::{
    BrokerChange, ChangedKeys, Config, ConfigSource, InvalidConfig, Origin, Settings, revisions,
};
use lineside_mesh::{Incoming, Served};
use lineside_wire::{
    Fault, FaultCode, MemberState, PayloadBuilder, SettingsParams, SettingsResult, SettingsRevision,
    SettingsStep, decode_part,
};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use self::{applied::Applied, store::Effects};
pub use self::{applied::PushedKeys, store::SettingsStore};
use super::cordon::{DrainSignal, authorise};
use crate::reload_signal::ReloadSignal;

/// How long a member restarted with new settings waits for its health to be confirmed. Models may take minutes to load.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(300);

/// Half the response size limit, and more than any single revision.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Machine-specific settings, which cannot be pushed. Members must not share a name or an address. A pushed backup
/// destination could send a member's keys anywhere, and a pushed retention could delete its backups.
const MACHINE_KEYS: [&str; 10] = [
    "backup.directory",
    "backup.interval",
    "backup.keep",
    "backup.passphrase_file",
    "member.name",
    "member.data_dir",
    "member.listen",
    "member.advertise",
    "member.secret_dirs",
    "node.onnxruntime",
];

/// Serves `member.settings` calls from any mesh.
#[derive(Clone)]
pub struct SettingsRpc {
    /// Locked on the file worker's thread alone, never on the network's.
    store: Arc<Mutex<SettingsStore>>,
    applied: Arc<ArcSwapOption<Applied>>,
    audit_log: AuditLog,
    files: FileWorker,
    /// Wakes the relay after a step of a push.
    changed: Arc<Notify>,
    reload: ReloadSignal,
    drain: DrainSignal,
}

impl SettingsRpc {
    pub fn new(mut store: SettingsStore, reload: ReloadSignal, drain: DrainSignal) -> Self {
        let applied = Arc::new(ArcSwapOption::from_pointee(store.take_applied()));
        let audit_log = store.audit_log.clone();
        let store = Arc::new(Mutex::new(store));
        Self {
            store,
            applied,
            audit_log,
            files: FileWorker::default(),
            changed: Arc::default(),
            reload,
            drain,
        }
    }

    /// Serves one call, if the caller is authorised. `check` returns the reasons why otherwise valid settings cannot be
    /// used in this cluster.
    pub fn serve<F: Future<Output = Vec<String>> + Send + 'static>(
        &self,
        call: Incoming,
        local: &MemberState,
        check: impl FnOnce(Box<Config>, Option<SettingsRevision>) -> F + Send + 'static,
    ) -> Served {
        let params = decode_part::<SettingsParams>(&call.params).and_then(|params| match params.step {
            // Revisions are signed, so any member may relay them.
            SettingsStep::List => Ok(params),
            _ => authorise(&call, local).map(|()| params),
        });
        let params = match params {
            Ok(params) => params,
            Err(fault) => {
                call.reply.fail(&fault, None);
                return Served::Done;
            }
        };
        let is_change = !matches!(params.step, SettingsStep::List | SettingsStep::Renew);
        if is_change {
            let by = format!("{} {} ({})", call.peer.role, call.peer.name, call.peer.node);
            tracing::info!(step = ?params.step, by, "settings push received");
        }
        let (own, name) = (self.clone(), local.name.clone());
        Served::Later(Box::pin(async move {
            let now = Instant::now();
            let revision =
                params.revision.clone().map(|header| SettingsRevision { header, text: String::new() });
            let step = move |store: &mut SettingsStore| -> std::io::Result<_> {
                let new =
                    if params.step == SettingsStep::Check { store.preview(&params.text)? } else { None };
                Ok((store.step(params, now)?, new))
            };
            match own.with_store(step).await {
                Ok((Ok(mut result), new)) => {
                    if let Some(new) = new.filter(|_| result.mistakes.is_empty()) {
                        result.mistakes = check(new, revision).await;
                    }
                    call.reply.answer(&result, None, PayloadBuilder::new());
                }
                Ok((Err(reason), _)) => call.reply.fail(&Fault::new(FaultCode::InvalidRequest, reason), None),
                Err(error) => {
                    let text = format!("{name} cannot write the settings to its disk: {error}");
                    call.reply.fail(&Fault::new(FaultCode::Internal, text), None);
                }
            }
            if is_change {
                own.changed.notify_one();
            }
        }))
    }

    /// This member's audit log.
    pub const fn audit_log(&self) -> &AuditLog {
        &self.audit_log
    }

    /// Serves `settings.superseded`: skips the newest `skip` revisions, and returns as many of the next as fit a
    /// response.
    pub fn serve_superseded(&self, call: Incoming) -> Served {
        #[derive(serde::Deserialize)]
        struct Params {
            skip: usize,
        }

        let skip = decode_part::<Params>(&call.params).map_or(0, |params| params.skip);
        let page = move |store: &mut SettingsStore| {
            let all = &store.superseded()[..store.superseded().len().saturating_sub(skip)];
            let mut bytes = 0;
            let before = all.chunks(1).rposition(|one| {
                bytes += revisions::bytes(one);
                PAGE_BYTES_MAX < bytes
            });
            Ok(all[before.map_or(0, |at| at + 1)..].to_vec())
        };
        let own = self.clone();
        Served::Later(Box::pin(async move {
            match own.with_store(page).await {
                Ok(revisions) => {
                    call.reply.answer(
                        &SettingsResult { revisions, ..SettingsResult::default() },
                        None,
                        PayloadBuilder::new(),
                    );
                }
                Err(error) => call.reply.fail(&Fault::new(FaultCode::Internal, error), None),
            }
        }))
    }

    /// The counter of the last push of these entries, with the stored settings; `None` while it is not applied here.
    pub fn applied(&self, keys: &BTreeSet<String>) -> Option<(u64, Arc<Config>)> {
        let applied = self.applied.load_full()?;
        Some((applied.counter(keys)?, Arc::clone(&applied.config)))
    }

    /// The revisions that are in effect, oldest first.
    pub async fn revisions(&self) -> Result<Vec<SettingsRevision>, Fault> {
        let revisions = self.with_store(|store| Ok(store.revisions().to_vec())).await;
        revisions.map_err(|error| Fault::new(FaultCode::Busy, error))
    }

    /// Returns the effective revisions, and the superseded ones that are still retained.
    pub async fn history(&self) -> Result<Vec<SettingsRevision>, Fault> {
        let all = self.with_store(|store| Ok([store.superseded(), store.revisions()].concat())).await;
        let mut all = all.map_err(|error| Fault::new(FaultCode::Busy, error))?;
        all.sort_by_key(|revision| revision.header.id);
        Ok(all)
    }

    /// Runs `work` on the store, and signals any reload or restart that results.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut SettingsStore) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let Self { store, applied, reload, drain, .. } = self.clone();
        let work = move || {
            let mut store = store.lock();
            let result = work(&mut store);
            if let Some(snapshot) = store.take_applied() {
                applied.store(Some(Arc::new(snapshot)));
            }
            // Signalled here, because the files have changed even if the caller has gone.
            let Effects { reloads, restarts } = store.take_effects();
            if restarts {
                drain.restart();
            } else if reloads {
                reload.ring();
            }
            result.map_err(|error| error.to_string())
        };
        self.files.run(work).await.map_err(|error| error.to_string())
    }

    /// Rolls back if the settings that this process started with are not confirmed in time. Never ends.
    pub async fn watch_trial(self) -> &'static str {
        sleep(TRIAL_TIMEOUT).await;
        if let Err(error) = self.with_store(SettingsStore::end_trial).await {
            tracing::error!(error, "cannot restore the previous settings");
        }
        std::future::pending().await
    }
}

/// Returns the changes that the settings in `text` would make on this member, or why they are invalid.
fn compare(source: &ConfigSource, started: &Settings, has_gateway: bool, text: &str) -> SettingsResult {
    let reject = |invalid: InvalidConfig| SettingsResult {
        mistakes: invalid
            .mistakes
            .iter()
            .map(|mistake| format!("{}: {}", mistake.what(), mistake.why()))
            .collect(),
        ..SettingsResult::default()
    };
    let new = match source.settings_with(text.as_bytes()).and_then(|new| new.check(has_gateway).map(|()| new))
    {
        Ok(new) => new,
        Err(invalid) => return reject(invalid),
    };
    let file = source.pushed().file();
    let is_pushed = |key: &&&str| matches!(new.origin(key), Origin::File { file: of, .. } if *of == file);
    // Also reject a key that a flag overrides: it would take effect at the first start without that flag.
    let written = text.parse::<toml::Table>().unwrap_or_default();
    let is_written = |key: &str| {
        key.split_once('.')
            .is_some_and(|(section, key)| written.get(section).and_then(|keys| keys.get(key)).is_some())
    };
    let own: Vec<_> = MACHINE_KEYS.iter().filter(|key| is_written(key) || is_pushed(key)).collect();
    if !own.is_empty() {
        let mistakes =
            own.iter().map(|key| format!("{key} is specific to each machine: remove it")).collect();
        return SettingsResult { mistakes, ..SettingsResult::default() };
    }
    let loaded = source.settings();
    let (current, stored) =
        loaded.as_ref().map_or((started, &[][..]), |loaded| (loaded, &loaded.pushed_files));
    let mut mistakes = new.check_pushed_files(stored, has_gateway);
    if has_gateway {
        // Check only changed upstreams, so that a file that went missing later does not block unrelated pushes.
        mistakes.extend(new.missing_upstream_files(&current.config.gateway.routing.upstreams));
    }
    let missing_files = missing_camera_files(&current.config, &new.config);
    if !mistakes.is_empty() {
        return SettingsResult { missing_files, ..reject(InvalidConfig { mistakes }) };
    }
    let mut changed = ChangedKeys {
        live: ChangedKeys::between(current, &new).live,
        later: ChangedKeys::between(started, &new).later,
    };
    let brokers = BrokerChange::between(&started.config, &new.config);
    if !has_gateway {
        changed.drop_gateway_keys();
    } else if brokers.is_empty() {
        // Only the order of the tables changed, which has no effect.
        changed.later.retain(|key| key != "brokers");
    } else {
        changed.later.extend(brokers.iter().map(BrokerChange::to_string));
    }
    SettingsResult { live: changed.live, later: changed.later, missing_files, ..SettingsResult::default() }
}

/// Lists the files that this member lacks for its new or changed stations.
fn missing_camera_files(current: &Config, new: &Config) -> Vec<String> {
    let changed = new.stations.iter().filter(|it| !current.stations.contains(it));
    let own = changed.filter(|it| it.members().any(|member| member == new.name()));
    let files = own.flat_map(|it| it.camera.password_file.iter().chain(&it.camera.ca_file));
    files.filter(|file| !file.is_file()).map(|file| file.display().to_string()).collect()
}

#[cfg(test)]
mod tests {
    use lineside_member_config::Flag;

    use super::*;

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
        let started = source.settings().expect("good");
        let text = "[gateway]\nburst = 9\nshards = 2\n[log]\nlevel = \"debug\"\n";
        let result = compare(&source, &started, true, text);
        assert_eq!(
            (result.live, result.later),
            (vec!["gateway.burst".to_owned(), "log.level".to_owned()], vec!["gateway.shards".to_owned()])
        );
        assert_eq!(compare(&source, &started, false, text).live, ["log.level"]);
        source.pushed().replace(text.as_bytes()).expect("writable");
        assert_eq!(source.settings().expect("good").config.gateway.burst, 9, "it counts before the own file");
        // Repeating the push leaves only the restart.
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
        let started = source.settings_with(folder("old").as_bytes()).expect("good");
        let later = compare(&source, &started, true, &folder("new")).later;
        assert_eq!(later, ["brokers", "stops old", "starts new"]);
        assert_eq!(BrokerChange::parse(&later[1]), Some(BrokerChange::Stops("old".to_owned())));
        assert!(compare(&source, &started, false, &folder("new")).later.is_empty(), "a node has no brokers");
    }

    #[test]
    fn pushed_routes_need_their_upstream_and_its_key_on_gateways_only() {
        let home = tempfile::tempdir().expect("a directory");
        let source = source(home.path());
        let started = source.settings().expect("good");
        let route = "routes = [{ model = 'add', targets = [{ upstream = 'hq', when = ['full'] }] }]\n";
        let both = format!(
            "{route}upstreams = [{{ name = 'hq', urls = 'http://hq.test', protocol = 'oip', key_file = 'hq.key' }}]"
        );
        for (text, why) in [(route, "unknown upstream"), (&both, "secrets/hq.key")] {
            let result = compare(&source, &started, true, text);
            assert!(result.mistakes.len() == 1 && result.mistakes[0].contains(why), "{result:?}");
            assert_eq!(compare(&source, &started, false, text), SettingsResult::default());
        }
        std::fs::create_dir(home.path().join("secrets")).expect("writable");
        std::fs::write(home.path().join("secrets/hq.key"), "key").expect("writable");
        let result = compare(&source, &started, true, &both);
        assert!(result.live == ["upstreams.hq", "routes.add"] && result.later.is_empty(), "{result:?}");
    }

    #[test]
    fn a_push_names_only_allowed_files_and_stored_settings_keep_theirs() {
        let home = tempfile::tempdir().expect("a directory");
        let source = source(home.path());
        let started = source.settings().expect("good");
        let outside = home.path().join("other/password");
        for directory in ["other", "secrets"] {
            std::fs::create_dir(home.path().join(directory)).expect("writable");
            std::fs::write(home.path().join(directory).join("password"), "word").expect("writable");
        }
        std::os::unix::fs::symlink(&outside, home.path().join("secrets/link")).expect("writable");
        let broker = "[[brokers]]\nname = 'b'\nkind = 'mqtt'\nurl = 'mqtts://u@HOST'\nmodel = 'add'\n";
        let settings = [
            format!("{broker}password_file = 'FILE'"),
            format!("{broker}ca_file = 'FILE'"),
            "[gateway]\ntraces = 'http://HOST'\ntraces_headers_file = 'FILE'".to_owned(),
            "[jobs]\nnats = ['tls://u@HOST']\nnats_password_file = 'FILE'".to_owned(),
        ];
        let outside = outside.to_str().expect("text");
        let text =
            |settings: &str, host: &str, file: &str| settings.replace("HOST", host).replace("FILE", file);
        let mistakes = |text: &str| compare(&source, &started, true, text).mistakes.join("; ");
        for settings in &settings {
            assert_eq!(mistakes(&text(settings, "a.test", "password")), "");
            assert!(mistakes(&text(settings, "a.test", "absent")).contains("needs the file"), "{settings}");
            // `Cargo.toml` is in the working directory.
            for file in [outside, "../other/password", "link", "Cargo.toml"] {
                assert!(mistakes(&text(settings, "a.test", file)).contains("may name only files"), "{file}");
            }
            let stored = text(settings, "a.test", outside);
            source.pushed().replace(stored.as_bytes()).expect("writable");
            let files = source.settings().expect("it keeps working").pushed_files;
            assert!(files[0].is_outside && files[0].file.path.to_str() == Some(outside), "{files:?}");
            assert_eq!(mistakes(&format!("{stored}\n[log]\nlevel = 'debug'")), "");
            assert!(
                mistakes(&text(settings, "b.test", outside)).contains("may name only files"),
                "{settings}"
            );
            source.pushed().replace(b"").expect("writable");
        }
        let allowed = home.path().join("other").display().to_string();
        assert!(
            mistakes(&format!("member.secret_dirs = ['{allowed}']")).contains("specific to each machine")
        );
        let flag = Flag { key: "member.secret_dirs", flag: "--test", value: allowed };
        let source = ConfigSource { flags: vec![flag], ..source.clone() };
        for settings in &settings {
            let mistakes =
                |file: &str| compare(&source, &started, true, &text(settings, "a.test", file)).mistakes;
            assert_eq!(mistakes(outside), [""; 0]);
            assert_eq!(mistakes(&outside.replace("other/", "other/../")).len(), 1);
        }
    }

    #[test]
    fn what_is_wrong_or_each_machines_own_is_refused() {
        let home = tempfile::tempdir().expect("a directory");
        let source = source(home.path());
        let started = source.settings().expect("good");
        for (text, why) in [
            ("[gateway]\nburst = \"many\"\n", "burst"),
            ("[member]\nname = \"press\"\n", "specific to each machine"),
            ("member.data_dir = \"/etc\"\n", "specific to each machine"),
            ("no settings", ""),
        ] {
            let result = compare(&source, &started, true, text);
            assert!(result.mistakes.len() == 1 && result.mistakes[0].contains(why), "{result:?}");
        }
        let backup =
            compare(&source, &started, true, "[backup]\ndirectory = '/mnt'\npassphrase_file = 'p'\n");
        assert_eq!(backup.mistakes.len(), 2, "{backup:?}");
        let flag = Flag { key: "member.name", flag: "--name", value: "weld".to_owned() };
        let named = ConfigSource { flags: vec![flag], ..source };
        let result = compare(&named, &started, true, "[member]\nname = \"press\"\n");
        assert_eq!(result.mistakes.len(), 1, "a flag hides it only for now: {result:?}");
    }
}
