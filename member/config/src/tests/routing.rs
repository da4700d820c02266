//! `[[upstreams]]` and `[[routes]]`: what is read, what is rejected, and what a push may do.

use std::{collections::BTreeMap, fs, os::unix::fs::symlink};

use lineside_gateway::upstream::config::*;
use lineside_wire::{RevisionId, SettingsRevision};

use super::*;
use crate::{merge::merge, push_header::REPLACES_ALL, revisions::RevisionLog};

const HQ: &str = "[[upstreams]]\nname = 'hq'\nurls = 'https://hq.test'\nprotocol = 'lineside'\n";

const ROUTE: &str = "[[routes]]\nmodel = 'inspect'\n[[routes.targets]]\nupstream = 'hq'\nwhen = ['full']\n";

const EVERY_KEY: &str = r#"member.data_dir = "/data"
[[upstreams]]
name = "hq"
urls = ["https://hq.test:8080", "http://[::1]/site/"]
protocol = "lineside"
key_file = "hq.key"
ca_file = "/etc/hq-ca.pem"
proxy = "http://proxy.test:3128"
concurrency_max = 8
timeout = "5s"
requests_per_day = 10_000
bytes_per_day = "2GiB"
tokens_per_day = 5_000_000_000
budget_holders = ["gate-1", "gate-2"]
[[routes]]
model = "inspect"
[[routes.targets]]
model = "inspect-large"
audit_share = 1
[[routes.targets]]
upstream = "hq"
when = ["missing", "full", "failed", "context", "unsure"]
unsure_below = 0.8
unsure_band = [0.15, 1]
audit_share = 1e-3
unsure_mode = "job"
"#;

fn gateway(text: &str) -> Result<Settings, InvalidConfig> {
    from_text(text).and_then(|loaded| loaded.check(true).map(|()| loaded))
}

fn error_text(error: &InvalidConfig) -> String {
    let line = |mistake: &Mistake| format!("{}: {}; {}\n", mistake.what(), mistake.why(), mistake.remedy());
    error.mistakes.iter().map(line).collect()
}

/// Asserts that each text has one mistake, in this line and with these words, and that no secret is quoted.
#[track_caller]
fn assert_rejected(cases: &[(String, usize, &str)]) {
    for (text, line, part) in cases {
        let error = gateway(text).expect_err(text);
        let message = error_text(&error);
        assert!(error.mistakes.len() == 1 && error.mistakes[0].line() == *line, "{text}\n{message}");
        assert!(message.contains(part) && !message.contains("s3cret"), "{text}\n{message}");
    }
}

/// A gateway with its own file.
struct TestMember(tempfile::TempDir);

impl TestMember {
    fn new(own: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("secrets")).unwrap();
        fs::write(home.path().join("own.toml"), format!("member.data_dir = {:?}\n{own}", home.path()))
            .unwrap();
        Self(home)
    }

    fn after(&self, pushes: &[&str]) -> Result<RoutingConfig, String> {
        let pushed = pushes.iter().fold(String::new(), |before, push| merge(&before, push));
        let source = ConfigSource { file: Some(self.0.path().join("own.toml")), flags: Vec::new() };
        let loaded = source.settings_with(pushed.as_bytes()).map_err(|error| error_text(&error))?;
        loaded.check(true).map_err(|error| error_text(&error))?;
        Ok(loaded.config.gateway.routing)
    }

    /// The targets after these pushes, as `model>target`.
    fn targets(&self, pushes: &[&str]) -> String {
        let targets = |route: RouteConfig| {
            route.targets.iter().map(|target| format!("{}>{target}", route.model)).collect::<Vec<_>>()
        };
        self.after(pushes).unwrap().routes.into_iter().flat_map(targets).collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn every_key_is_read_however_the_file_was_saved() {
    let hq = UpstreamConfig {
        name: "hq".to_owned(),
        urls: vec!["https://hq.test:8080".to_owned(), "http://[::1]/site/".to_owned()],
        protocol: Protocol::Lineside,
        key_file: Some("/data/secrets/hq.key".into()),
        ca_file: Some("/etc/hq-ca.pem".into()),
        proxy: Some("http://proxy.test:3128".to_owned()),
        concurrency_max: 8,
        timeout: Some(Duration::from_secs(5)),
        budget: BudgetConfig {
            requests_per_day: Some(10_000),
            bytes_per_day: Some(2 << 30),
            tokens_per_day: Some(5_000_000_000),
            budget_holders: vec!["gate-1".to_owned(), "gate-2".to_owned()],
        },
    };
    let audit = UnsureConfig { audit_share: 1.0, ..UnsureConfig::default() };
    let local =
        TargetConfig { upstream: None, model: "inspect-large".to_owned(), when: Vec::new(), unsure: audit };
    let remote = TargetConfig {
        upstream: Some("hq".to_owned()),
        model: "inspect".to_owned(),
        when: Reason::ALL[..5].to_vec(),
        unsure: UnsureConfig {
            below: Some(0.8),
            band: Some([0.15, 1.0]),
            audit_share: 0.001,
            mode: UnsureMode::Job,
        },
    };
    let route = RouteConfig { model: "inspect".parse().unwrap(), targets: vec![local, remote] };
    let expected = RoutingConfig { upstreams: vec![hq], routes: vec![route] };
    for (name, bytes) in variants(EVERY_KEY) {
        assert_eq!(
            Settings::load_file(Path::new("line.toml"), &bytes).unwrap().config.gateway.routing,
            expected,
            "{name}"
        );
    }
}

#[test]
fn inline_tables_mean_the_same_also_in_a_push() {
    let inline = "routes = [{ targets = [{ when = 'full', upstream = 'hq' }], model = 'inspect' }]\n\
                  upstreams = [{ name = 'hq', urls = ['https://hq.test'], protocol = 'lineside' }]";
    let expected = gateway(&[HQ, ROUTE].concat()).unwrap().config.gateway.routing;
    assert_eq!(gateway(inline).unwrap().config.gateway.routing, expected);
    assert_eq!(TestMember::new("").after(&[inline]).unwrap(), expected);
}

#[test]
fn tables_are_shown_and_change_without_a_restart() {
    let loaded = gateway(EVERY_KEY).unwrap();
    for style in [Style::Plain, Style::Origins, Style::Comments] {
        assert_eq!(gateway(&loaded.to_toml(style)).unwrap().config, loaded.config, "{style:?}");
    }
    assert_eq!(loaded.to_json()["routes"][0]["targets"][1]["unsure_band"][0], 0.15);
    let mut running = from_text("member.data_dir = '/data'").unwrap();
    let mut changed = ChangedKeys::between(&running, &loaded);
    assert!(changed.live == ["upstreams.hq", "routes.inspect"] && changed.later.is_empty(), "{changed:?}");
    changed.drop_gateway_keys();
    assert_eq!(changed, ChangedKeys::default());
    running.take_live(&loaded);
    assert_eq!(running.config, loaded.config);
}

#[test]
fn mistakes_in_an_upstream_have_their_line_and_quote_no_secret() {
    let url = |url: &str| (HQ.replace("'https://hq.test'", url), 3, "without a login");
    assert_rejected(&[
        url("'https://me:s3cret@hq.test'"),
        url("['https://hq.test', 'me:s3cret@hq.test']"),
        url("'https://hq.test/?key=s3cret'"),
        url("'https://hq.test/#top'"),
        url("'ftp://hq.test'"),
        url("'http:///v1'"),
        url("'http://hq.test:99999'"),
        url("[]"),
        url(&format!("{:?}", ["http://hq.test"; 17])),
        (format!("{HQ}proxy = 'http://me:s3cret@proxy.test'"), 5, "without a login"),
        (format!("{HQ}api_key = 's3cret'"), 5, "use key_file"),
        (format!("{HQ}key_file = 'sk-s3cret'"), 5, "not the key itself"),
        (format!("{HQ}concurrency_max = 0"), 5, "from 1 to 65535"),
        (format!("{HQ}requests_per_day = 0"), 5, "from 1"),
        (format!("{HQ}budget.requests_per_day = 5"), 5, "unknown key upstreams.budget"),
        (format!("{HQ}budget_holders = ['a']"), 1, "no budget"),
        (format!("{HQ}budget_holders = ['a', 'a']"), 5, "different names"),
        (HQ.replace("lineside", "oip") + "tokens_per_day = 5", 1, "has no tokens"),
        (HQ.replace("https", "http") + "ca_file = 'ca.pem'", 1, "no https://"),
        (HQ.replace("urls", "url"), 3, "did you mean upstreams.urls?"),
        (HQ.replace("upstreams", "upstream"), 1, "did you mean [[upstreams]]?"),
        (HQ.replace("[[upstreams]]", "[upstreams]"), 1, "begins with [[upstreams]]"),
        (HQ.replace("'hq'", "'Edge'"), 2, "except \"edge\""),
        (HQ.replace("protocol = 'lineside'", ""), 1, "protocol is missing"),
        (HQ.repeat(2), 5, "two have the name hq"),
        ((0..65).map(|number| HQ.replace("'hq'", &format!("'u{number}'"))).collect(), 1, "at most 64"),
    ]);
}

#[test]
fn mistakes_in_a_route_have_their_line() {
    let with = |protocol: &str, when: &str, more: &str| {
        format!("{}{more}\n{}", ROUTE.replace("'full'", when), HQ.replace("lineside", protocol))
    };
    let model = |name: &str| (with("openai", "'full'", &format!("model = \"{name}\"")), 6, "ASCII letters");
    let target = &ROUTE[ROUTE.find("[[routes.targets]]").unwrap()..];
    assert_rejected(&[
        model("../admin"),
        model("a/.."),
        model("a%2f"),
        model("a\\r\\nb"),
        model("prüfung"),
        (with("lineside", "'full'", "model = 'a/b'"), 3, "cannot be the name"),
        (with("lineside", "", ""), 3, "never used"),
        (with("lineside", "'audit'", ""), 5, "a list of \"missing\""),
        (with("lineside", "'unsure'", ""), 3, "no threshold"),
        (with("lineside", "'full'", "unsure_below = 0.5"), 3, "has a threshold"),
        (with("lineside", "'full'", "unsure_mode = 'job'"), 3, "has an unsure_mode"),
        (with("lineside", "'unsure'", "unsure_below = 80"), 6, "up to 1"),
        (with("lineside", "'unsure'", "unsure_band = [0.4, 0.1]"), 6, "ascending"),
        (with("lineside", "'full'", "audit_share = nan"), 6, "from 0 to 1"),
        (with("oip", "'unsure'", "unsure_below = 0.5"), 3, "carries no predictions"),
        (with("openai", "'full'", "audit_share = 0.5"), 3, "carries no predictions"),
        (with("oip", "'context'", ""), 3, "carries no prompts"),
        (ROUTE.replace("'hq'", "'hg'") + HQ, 3, "did you mean hq?"),
        (ROUTE.replace("upstream = 'hq'", ""), 1, "inspect itself"),
        (ROUTE.replace("targets", "target"), 3, "did you mean routes.targets?"),
        ("[[routes]]\nmodel = 'a'\nupstream = 'hq'".to_owned(), 3, "did you mean routes.targets.upstream?"),
        ("[[routes]]\nmodel = 'a'".to_owned(), 1, "has no target"),
        (ROUTE.repeat(2), 6, "two are for the model"),
        (format!("{ROUTE}{target}"), 6, "listed twice"),
        (ROUTE.to_owned() + &target.repeat(8), 3, "at most 8"),
    ]);
    for name in ["qwen3:0.6b", "hf.co/org/model:Q4_K_M", "/models/llama-3.1", "@cf/meta/llama"] {
        assert!(gateway(&model(name).0).is_ok(), "{name}");
    }
}

#[test]
fn any_value_of_any_key_is_rejected_or_shown_so_that_it_loads_again() {
    let values = [
        "0", "-1", "1", "0.5", "inf", "true", "''", "'none'", "'auto'", "[]", "[1, 2]", "[[1]]", "[{}]", "{}",
    ];
    for line in EVERY_KEY.lines().skip(1) {
        let key = line.split_once(" = ").map_or("targets", |(key, _)| key);
        for other in values.iter().map(|value| format!("{key} = {value}")).chain([String::new()]) {
            if let Ok(loaded) = gateway(&EVERY_KEY.replacen(line, &other, 1)) {
                assert_eq!(gateway(&loaded.to_toml(Style::Plain)).unwrap().config, loaded.config, "{other}");
            }
        }
    }
}

#[test]
fn a_push_replaces_whole_routes_by_their_model_and_keeps_the_others() {
    let member = TestMember::new(&[HQ, ROUTE].concat());
    let (other, local) =
        (ROUTE.replace("inspect", "read"), ROUTE.replace("upstream = 'hq'", "model = 'large'"));
    let remove = "[[routes]]\nmodel = 'inspect'\nremove = true\n";
    assert_eq!(member.targets(&[&other, CAMERA, "log.level = 'warn'"]), "inspect>hq/inspect read>hq/read");
    assert_eq!(member.targets(&[&other, &local]), "inspect>large read>hq/read");
    assert_eq!(member.targets(&[&other, &local, remove]), "read>hq/read");
    assert_eq!(member.targets(&[&other, REPLACES_ALL]), "inspect>hq/inspect");
    assert_eq!(member.targets(&[&local, "routes = []", &other]), "read>hq/read");
    let remove_hq = "[[upstreams]]\nname = 'hq'\nremove = true\n";
    assert!(member.after(&[remove_hq]).unwrap_err().contains("own.toml:8"), "a route still uses it");
    assert_eq!(member.after(&[remove, remove_hq]).unwrap(), RoutingConfig::default());
}

#[test]
fn a_member_that_joins_later_gets_every_route() {
    let pushes = [HQ, ROUTE, &ROUTE.replace("inspect", "read"), &HQ.replace("hq.test", "new.test")];
    let mut log = RevisionLog::default();
    log.insert((1..).zip(pushes).map(|(counter, text)| {
        SettingsRevision::unsigned(RevisionId { counter, id: 0 }, None, text.to_owned())
    }));
    assert_eq!(log.revisions().len(), 3, "only the first upstream is superseded");
    let member = TestMember::new("");
    let update = log.update("", &BTreeMap::new(), |text| member.after(&[text]).map(drop));
    assert_eq!(member.after(&[&update.text]).unwrap(), member.after(&pushes).unwrap());
}

#[test]
fn a_push_names_only_files_in_the_directory_of_secrets() {
    let member = TestMember::new("");
    let (home, secrets) = (member.0.path(), member.0.path().join("secrets"));
    fs::write(secrets.join("hq.key"), "key").unwrap();
    symlink("hq.key", secrets.join("current.key")).unwrap();
    symlink(home.join("own.toml"), secrets.join("out.key")).unwrap();
    symlink(home, secrets.join("up")).unwrap();
    for key in ["key_file", "ca_file"] {
        let push = |file: &str| member.after(&[&format!("{HQ}{key} = '{file}'")]);
        for file in ["/etc/hq.key", "../own.toml", "a/../../own.toml", "out.key", "up/own.toml"] {
            assert!(push(file).unwrap_err().contains("may name only files in"), "{file}");
        }
        assert!(push("hq.key").is_ok() && push("current.key").is_ok());
    }
    let moved = member.after(&[&format!("member.data_dir = '/etc'\n{HQ}key_file = 'hq.key'")]).unwrap();
    assert_eq!(moved.upstreams[0].key_file, Some(secrets.join("hq.key")));
}

#[test]
fn a_pushed_url_does_not_get_the_key_of_the_own_file() {
    let member = TestMember::new(&format!("{HQ}key_file = '/etc/hq.key'\n"));
    let key_after = |push: &str| member.after(&[push]).map(|routing| routing.upstreams[0].key_file.clone());
    assert_eq!(key_after(&HQ.replace("'hq'", "'other'")), Ok(Some("/etc/hq.key".into())));
    assert_eq!(key_after(&HQ.replace("hq.test", "other.test")), Ok(None));
    assert!(key_after("[[upstreams]]\nname = 'hq'\nproxy = 'http://other.test'").is_err());
}
