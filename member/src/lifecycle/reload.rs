//! Reloads the settings on request (SIGHUP), and applies those that can change at runtime.

use std::sync::Arc;

use lineside_disk::FileWorker;
use lineside_gateway::{LogControl, Services};
use lineside_member_control::pushed_settings::{SettingsRpc, relay::Relay};
use lineside_member_serving::gateway::{routing_policy::RoutingPolicy, settings};
use lineside_mesh::AddressBook;
use lineside_node::Node;
use tokio::sync::watch;

use super::{running_member::RunningMember, systemd_notify::SystemdNotifier};
use crate::config::{ChangedKeys, Config, ConfigSource, Settings};

/// Applies reloaded settings to the member's components.
pub(crate) struct Reloader {
    pub(crate) config_source: ConfigSource,
    /// The startup settings, plus all live changes since.
    pub(crate) in_force: Settings,
    /// Publishes the effective [`Config`] on every reload, even if unchanged: the files that it names may have changed.
    pub(crate) settings: watch::Sender<Arc<Config>>,
    /// The gateway, if any, and whether this member also runs a node.
    pub(crate) gateway: Option<(Arc<Services>, bool)>,
    /// The node, if this member runs models.
    pub(crate) node: Option<Node>,
    /// Applies `member.relay`.
    pub(crate) addresses: AddressBook,
    /// The gateway's load balancing policy.
    pub(crate) policy: Arc<RoutingPolicy>,
    /// Notified when a reload finishes, which systemd waits for.
    pub(crate) systemd: Arc<SystemdNotifier>,
    /// Applies `log.level`.
    pub(crate) log: Option<Arc<dyn LogControl>>,
}

impl Reloader {
    /// Runs until it is aborted, or the `reloads` channel closes.
    pub(crate) async fn run(mut self, mut reloads: watch::Receiver<u64>) -> &'static str {
        let files = FileWorker::default();
        while reloads.changed().await.is_ok() {
            self.systemd.reloading();
            let config_source = self.config_source.clone();
            let has_gateway = self.gateway.is_some();
            let loaded = files.run(move || {
                let checked =
                    config_source.settings().and_then(|loaded| loaded.check(has_gateway).map(|()| loaded));
                Ok(checked)
            });
            match loaded.await {
                Ok(Ok(loaded)) => self.apply(&loaded),
                Ok(Err(invalid)) => {
                    for mistake in &invalid.mistakes {
                        tracing::error!(
                            what = mistake.what(),
                            why = mistake.why(),
                            fix = mistake.remedy(),
                            "the settings cannot be used: nothing was changed"
                        );
                    }
                }
                Err(error) => tracing::error!(%error, "the settings could not be read: nothing was changed"),
            }
            self.systemd.reloaded();
        }
        "the reload listener"
    }

    fn apply(&mut self, new: &Settings) {
        let current = Arc::clone(&self.settings.borrow());
        let mut changed = ChangedKeys::between(&self.in_force, new);
        if self.gateway.is_none() {
            changed.drop_gateway_keys();
        }
        let ChangedKeys { live, later } = changed;
        self.in_force.take_live(new);
        let next = self.in_force.config.clone();
        if let Some((services, with_models)) = &self.gateway {
            services.shared.reload(settings::gateway_config(&next, *with_models));
            services.shared.access_log.set(self.in_force.access_log_sink());
            if let Some(jobs) = services.jobs() {
                jobs.reload(next.jobs.clone());
            }
        }
        if let Some(node) = &self.node {
            node.set_run_memory_max(self.in_force.config.node.run_memory_max.map(|size| size.0));
        }
        self.addresses.set_relay(self.in_force.config.member.relay);
        self.policy.put_in_force(&next.gateway);
        if next.log.level != current.log.level
            && let Some(log) = &self.log
            && let Err(error) = log.set_level(&next.log.level)
        {
            tracing::error!(error, "cannot change the log level");
        }
        self.settings.send_replace(Arc::new(next));
        tracing::info!(changed = live.join(", "), "settings reloaded");
        if !later.is_empty() {
            tracing::warn!(settings = later.join(", "), "these settings changed, too, and need a restart");
        }
    }
}

impl RunningMember {
    /// Keeps the pushed settings in step with the cluster, and ends their trial.
    pub(super) fn follow_settings(&mut self, settings: SettingsRpc) {
        self.background.spawn(settings.clone().watch_trial());
        let relay = Relay {
            settings,
            local: Arc::clone(&self.local),
            discovery: self.discovery.clone(),
            cluster_state: Arc::clone(&self.cluster_state),
            mesh: self.mesh.clone(),
        };
        self.background.spawn(Box::pin(relay.run()));
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::PathBuf};

    use lineside_testing::PATIENCE;
    use tokio::{task::JoinSet, time::timeout};

    use super::*;

    /// A member without a gateway, whose settings are in a file.
    struct Machine {
        _home: tempfile::TempDir,
        file: PathBuf,
        settings: watch::Receiver<Arc<Config>>,
        reloads: watch::Sender<u64>,
        _tasks: JoinSet<&'static str>,
    }

    impl Machine {
        fn start(text: &str) -> Self {
            let home = tempfile::tempdir().expect("a directory");
            let file = home.path().join("line.toml");
            fs::write(&file, text).expect("writable");
            let config_source = ConfigSource { file: Some(file.clone()), flags: Vec::new() };
            let in_force = config_source.settings().expect("good settings");
            let (settings, seen) = watch::channel(Arc::new(in_force.config.clone()));
            let (reloads, receiver) = watch::channel(0);
            let mut tasks = JoinSet::new();
            let policy = RoutingPolicy::new(&settings.borrow().gateway);
            let systemd = Arc::default();
            tasks.spawn(
                Reloader {
                    config_source,
                    in_force,
                    settings,
                    gateway: None,
                    node: None,
                    addresses: AddressBook::default(),
                    policy,
                    systemd,
                    log: None,
                }
                .run(receiver),
            );
            Self { _home: home, file, settings: seen, reloads, _tasks: tasks }
        }

        async fn reload(&mut self, text: &str) -> Arc<Config> {
            fs::write(&self.file, text).expect("writable");
            self.reloads.send_modify(|count| *count += 1);
            timeout(PATIENCE, self.settings.changed()).await.expect("soon").expect("it runs");
            Arc::clone(&self.settings.borrow_and_update())
        }
    }

    #[tokio::test]
    async fn what_can_change_is_in_force_and_the_rest_waits_for_a_restart() {
        let mut machine = Machine::start("[gateway]\nrate_per_second = 5\n");
        let now = machine.reload("[gateway]\nrate_per_second = 7\nhttp = \"127.0.0.1:1\"\n").await;
        assert_eq!(now.gateway.rate_per_second, 7);
        assert_eq!(now.gateway.http, Config::default().gateway.http);
    }

    #[tokio::test]
    async fn routes_are_in_force_without_a_restart() {
        let mut machine = Machine::start("");
        let route = "routes = [{ model = 'small', targets = [{ model = 'large', when = ['failed'] }] }]";
        assert_eq!(machine.reload(route).await.gateway.routing.routes.len(), 1);
        assert!(machine.reload("").await.gateway.routing.routes.is_empty());
    }

    #[tokio::test]
    async fn a_broken_file_changes_nothing_and_a_mended_one_is_read() {
        let mut machine = Machine::start("[gateway]\nrate_per_second = 5\n");
        fs::write(&machine.file, "[gateway]\nrate_per_second = \"many\"\nburst = 3\n").expect("writable");
        machine.reloads.send_modify(|count| *count += 1);
        let now = machine.reload("[gateway]\nrate_per_second = 6\n").await;
        assert_eq!((now.gateway.rate_per_second, now.gateway.burst), (6, Config::default().gateway.burst));
    }
}
