use SettingsStep::{Apply, Keep, Restart, TakeBack};
use lineside_certs::Authority;
use lineside_wire::wall_clock;

use super::*;

const KEYS: &str = "[gateway]\nkeys = \"required\"\n";
const SHARDS: &str = "[gateway]\nshards = 3\n";

/// A gateway's store in a directory of its own, with an administrator.
struct TestStore {
    home: tempfile::TempDir,
    admin: Identity,
    store: SettingsStore,
    now: Instant,
}

impl TestStore {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let authority = Authority::create(&home.path().join("authority"), "plant", wall_clock()).unwrap();
        let admin = authority.issue(&Subject::new(Role::Admin, "office"), wall_clock()).unwrap();
        let admin = Identity::of(&admin).unwrap();
        std::fs::write(home.path().join("own.toml"), format!("[member]\ndata_dir = {:?}\n", home.path()))
            .unwrap();
        let now = Instant::now();
        Self { store: Self::open(home.path(), &admin, now), home, admin, now }
    }

    fn open(home: &Path, identity: &Identity, now: Instant) -> SettingsStore {
        let source = ConfigSource { file: Some(home.join("own.toml")), flags: Vec::new() };
        source.pushed().begin().unwrap();
        let started = source.settings().unwrap();
        SettingsStore::load(source, &started, true, identity.clone().into(), now)
    }

    fn restart(&mut self) {
        self.store = Self::open(self.home.path(), &self.admin, self.now);
    }

    fn revision(&self, counter: u64, id: u32, text: &str) -> SettingsRevision {
        let revision = SettingsRevision::unsigned(RevisionId { counter, id }, None, text.to_owned());
        self.admin.sign_revision(revision).unwrap()
    }

    /// Whether the step is accepted.
    fn step(&mut self, step: SettingsStep, revision: &SettingsRevision) -> bool {
        let params =
            SettingsParams { step, text: revision.text.clone(), revision: Some(revision.header.clone()) };
        self.store.step(params, self.now).unwrap().is_ok_and(|result| result.mistakes.is_empty())
    }

    /// Reconciles in a healthy cluster, and returns the diagnostics.
    fn reconcile(&mut self) -> String {
        let seen = Observation { is_synced: true, is_up: true, may_restart: true, ..Observation::default() };
        let found = self.store.reconcile(&seen, self.now).unwrap();
        found.into_iter().map(|diagnostic| diagnostic.message).collect()
    }

    fn requires_keys(&self) -> bool {
        self.store.source.settings().unwrap().config.gateway.keys != Config::default().gateway.keys
    }
}

#[tokio::test]
async fn a_second_push_is_rejected_and_cannot_roll_back_the_first() {
    let mut member = TestStore::new();
    let (first, second) = (member.revision(1, 1, KEYS), member.revision(1, 2, SHARDS));
    assert!(member.step(Apply, &first));
    assert!(!member.step(Apply, &second) && !member.step(Keep, &second) && !member.step(Restart, &second));
    member.step(TakeBack, &second);
    assert_eq!(member.store.state().digest, 0, "nothing is relayed before it is kept");
    assert!(member.step(Keep, &first) && member.step(Keep, &first));
    assert!(!member.step(Apply, &second), "it has not seen the first");
    assert_eq!((member.reconcile().as_str(), member.store.text().unwrap().as_str()), ("", KEYS));
}

#[tokio::test]
async fn an_abandoned_push_is_rolled_back_and_returns_if_another_member_kept_it() {
    let mut member = TestStore::new();
    let push = member.revision(1, 1, KEYS);
    assert!(member.step(Apply, &push));
    member.now += LEASE;
    member.reconcile();
    assert!(!member.requires_keys());
    member.store.receive(vec![push]);
    assert!(member.reconcile().is_empty() && member.requires_keys());
}

#[tokio::test]
async fn relayed_settings_are_kept_after_a_healthy_restart() {
    let mut member = TestStore::new();
    member.store.receive(vec![member.revision(1, 1, SHARDS)]);
    member.reconcile();
    assert!(member.store.take_effects().restarts);
    member.restart();
    assert!(member.reconcile().is_empty() && !member.store.state().changing);
    member.restart();
    assert_eq!(member.store.text().unwrap(), SHARDS);
}

#[tokio::test]
async fn a_failed_trial_is_reported_and_not_retried() {
    let mut member = TestStore::new();
    member.store.receive(vec![member.revision(1, 1, &format!("{KEYS}shards = 3\n"))]);
    member.reconcile();
    // The first start is the trial, and the second finds it unconfirmed.
    member.restart();
    member.restart();
    assert!(member.reconcile().contains("rolled back") && !member.store.take_effects().restarts);
    assert!(member.store.text().unwrap().is_empty() && member.requires_keys());
}

#[tokio::test]
async fn a_changed_revision_is_reported_and_not_applied() {
    let mut member = TestStore::new();
    member.store.receive(vec![SettingsRevision { text: KEYS.to_owned(), ..member.revision(1, 1, SHARDS) }]);
    assert!(member.reconcile().contains("no administrator has signed it"));
    assert!(member.store.state().digest == 0 && !member.requires_keys());
}

#[tokio::test]
async fn a_joining_gateway_requires_keys_until_it_knows_the_settings() {
    let mut member = TestStore::new();
    mark_joining(member.home.path(), Vec::new()).unwrap();
    member.restart();
    member.store.update_guard(false).unwrap();
    assert!(member.requires_keys());
    assert!(member.reconcile().is_empty() && !member.requires_keys());
}

#[tokio::test]
async fn an_undo_is_audited_with_the_key_that_it_unsets_and_not_those_that_it_repeats() {
    let mut member = TestStore::new();
    let state = state_directory(&member.store.started.config);
    std::fs::create_dir_all(&state).unwrap();
    let undo = format!("{}{KEYS}", lineside_member_config::PushHeader::REPLACE_ALL);
    for (counter, text) in [(1, KEYS), (2, "[gateway]\nburst = 7\n"), (3, &undo), (4, KEYS)] {
        let push = member.revision(counter, 1, text);
        assert!(member.step(Apply, &push) && member.step(Keep, &push));
    }
    let log = std::fs::read_to_string(state.join("audit.jsonl")).unwrap();
    let name = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["name"].clone();
    assert_eq!(
        Vec::from_iter(log.lines().map(name)),
        ["gateway.keys", "gateway.burst", "gateway.burst", "no key"]
    );
}
