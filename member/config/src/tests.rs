//! Tests of the sources of settings, of what is rejected, and of the sample files.

mod routing;
mod stations;

use std::{path::Path, time::Duration};

use lineside_brokers::Finished;
use lineside_disk::text::variants;

use super::{error::Mistake, *};

fn from_text(text: &str) -> Result<Settings, InvalidConfig> {
    Settings::load_file(Path::new("line.toml"), text.as_bytes())
}

fn only_mistake(text: &str) -> Mistake {
    let mut mistakes = from_text(text).expect_err("a mistake").mistakes;
    assert_eq!(mistakes.len(), 1, "{mistakes:?}");
    mistakes.remove(0)
}

fn in_repository(path: &str) -> String {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

#[test]
fn an_empty_file_is_all_defaults() {
    assert_eq!(from_text("").unwrap().config, Config::default());
}

#[test]
fn text_encoding_changes_neither_settings_nor_line_numbers() {
    let text = "# Für die Schweißzelle\n[gateway]\nburst = 3\n\ndeadlin = \"5s\"\n";
    for (name, bytes) in variants(text) {
        let error = Settings::load_file(Path::new("line.toml"), &bytes).unwrap_err();
        let mistakes: Vec<_> = error.mistakes.iter().map(Mistake::what).collect();
        assert_eq!(mistakes, ["line.toml:5: unknown key gateway.deadlin"], "{name}");
    }
    for (name, bytes) in variants(&text.replace("deadlin ", "deadline ")) {
        let loaded = Settings::load_file(Path::new("line.toml"), &bytes).unwrap();
        assert_eq!(loaded.config.gateway.burst, 3, "{name}");
    }
    let ansi: Vec<u8> = text.chars().map(|c| c as u8).collect();
    let why = Settings::load_file(Path::new("line.toml"), &ansi).unwrap_err().mistakes[0].why();
    assert!(why.contains("line 1") && why.contains("not UTF-8") && why.contains("save the file"), "{why}");
}

#[test]
fn flags_win_over_the_environment_and_that_over_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("line.toml");
    std::fs::write(&file, "[gateway]\nhttp = \"127.0.0.1:1\"\ndeadline = \"1s\"\nburst = 7\n").unwrap();
    let sources = Sources {
        file: Some(file.clone()),
        environment: vec![
            ("LINESIDE__GATEWAY__HTTP".into(), "127.0.0.1:2".into()),
            ("LINESIDE__GATEWAY__DEADLINE".into(), "2s".into()),
            ("PATH".into(), "/bin".into()),
            ("LINESIDE_CONFIG".into(), "elsewhere".into()),
        ],
        flags: vec![Flag { key: "gateway.http", flag: "--http", value: "127.0.0.1:3".into() }],
    };
    let loaded = Settings::load(&sources).unwrap();
    assert_eq!(loaded.config.gateway.http, "127.0.0.1:3".parse().unwrap());
    assert_eq!(loaded.config.gateway.deadline, Duration::from_secs(2));
    assert_eq!(loaded.config.gateway.burst, 7);
    assert_eq!(loaded.origin("gateway.http"), &Origin::Flag { flag: "--http" });
    let variable = "LINESIDE__GATEWAY__DEADLINE".to_owned();
    assert_eq!(loaded.origin("gateway.deadline"), &Origin::Environment { variable });
    assert_eq!(loaded.origin("gateway.burst"), &Origin::File { file, line: 4 });
    assert_eq!(loaded.origin("gateway.shards"), &Origin::Default);
}

#[test]
fn mistyped_key_is_rejected_with_its_line_and_a_suggestion() {
    let mistake = only_mistake("[gateway]\nburst = 3\n\ndeadlin = \"5s\"\n");
    assert_eq!(mistake.what(), "line.toml:4: unknown key gateway.deadlin");
    assert!(mistake.remedy().contains("did you mean gateway.deadline?"), "{}", mistake.remedy());
}

#[test]
fn key_in_the_wrong_section_gets_a_suggestion() {
    for text in ["[node]\ndeadline = \"5s\"", "deadline = \"5s\"", "[gatway]\ndeadline = \"5s\""] {
        let remedy = only_mistake(text).remedy();
        assert!(remedy.contains("did you mean gateway.deadline?"), "{text:?}: {remedy}");
    }
}

#[test]
fn a_key_like_no_other_gets_no_suggestion() {
    let Mistake::UnknownKey { suggestion, .. } = only_mistake("[gateway]\nfrobnicate = 1") else { panic!() };
    assert_eq!(suggestion, None);
    assert!(matches!(only_mistake("[telemetry]"), Mistake::UnknownKey { .. }));
}

#[test]
fn mistyped_variable_is_rejected_with_a_suggestion() {
    let environment = vec![("LINESIDE__GATEWAY__DEADLINES".into(), "5s".into())];
    let error = Settings::load(&Sources { environment, ..Sources::default() }).unwrap_err();
    let mistake = &error.mistakes[0];
    assert_eq!(mistake.what(), "environment LINESIDE__GATEWAY__DEADLINES: unknown key gateway.deadlines");
    assert!(mistake.remedy().contains("LINESIDE__GATEWAY__DEADLINE?"), "{}", mistake.remedy());
}

#[test]
fn invalid_value_is_rejected_with_the_allowed_values() {
    let mistake = only_mistake("[gateway]\ndeadline = 5");
    assert_eq!(mistake.what(), "line.toml:2: gateway.deadline cannot be 5");
    assert!(mistake.why().starts_with("expected a duration"), "{}", mistake.why());
}

#[test]
fn collector_url_with_a_password_is_rejected_and_redacted() {
    assert!(from_text("[gateway]\ntraces = \"http://127.0.0.1:4318\"").is_ok());
    let mistake = only_mistake("[gateway]\ntraces = \"http://plant:secret@127.0.0.1:4318\"");
    assert_eq!(mistake.what(), "line.toml:2: gateway.traces cannot be \"http://…@127.0.0.1:4318\"");
}

#[test]
fn every_mistake_is_reported_at_once() {
    let error = from_text("[gateway]\nburst = 0\nhttp = 1\n[node]\nmodel = \"x\"").unwrap_err();
    assert_eq!(error.mistakes.len(), 3, "{error:?}");
}

#[test]
fn invalid_toml_is_rejected_with_its_line() {
    let mistake = only_mistake("[gateway]\nburst = = 3\n");
    assert_eq!(mistake.what(), "line.toml:2: not valid TOML");
    assert!(matches!(only_mistake("[node]\nqueue_max = 1\nqueue_max = 2"), Mistake::Syntax { .. }));
    assert!(only_mistake("[gateway]\nburst = 1,000\n").why().contains("no comma"));
}

#[test]
fn probe_timeout_above_half_the_interval_is_a_conflict() {
    for text in [
        "[member]\nprobe_timeout = \"501ms\"\n",
        "[member]\nprobe_interval = \"900ms\"\n",
        "[member]\npreset = \"fast\"\nprobe_interval = \"200ms\"\n",
    ] {
        let mistake = only_mistake(text);
        assert!(matches!(mistake, Mistake::Conflict { .. }), "{text}: {mistake:?}");
        assert!(format!("{mistake:?}").contains("more than half of the interval"), "{mistake:?}");
        assert_ne!(mistake.line(), usize::MAX, "{text}: the place is where somebody set it");
    }
    for text in [
        "[member]\nprobe_interval = \"2s\"\nprobe_timeout = \"1s\"\nprobe_retries = 3\n",
        "[member]\npreset = \"fast\"\nprobe_timeout = \"250ms\"\n",
    ] {
        let loaded = from_text(text).expect("half of it is enough");
        loaded.config.member.pace().check().expect("it was checked");
    }
}

#[test]
fn a_deadline_beyond_the_longest_one_is_a_conflict() {
    let mistake = only_mistake("[gateway]\ndeadline_max = \"5s\"\n");
    assert!(matches!(mistake, Mistake::Conflict { place: Origin::File { line: 2, .. }, .. }), "{mistake:?}");
    assert!(from_text("[gateway]\ndeadline_max = \"5s\"\ndeadline = \"5s\"").is_ok());
}

#[test]
fn an_ejection_beyond_the_longest_one_is_a_conflict() {
    let mistake = only_mistake("[gateway]\neject_time_max = \"1s\"\n");
    assert!(matches!(mistake, Mistake::Conflict { place: Origin::File { line: 2, .. }, .. }), "{mistake:?}");
    assert!(from_text("[gateway]\neject_time_max = \"1s\"\neject_time = \"1s\"").is_ok());
}

#[test]
fn settings_of_https_that_do_not_fit_together_are_conflicts() {
    for (text, key) in [
        ("tls = \"files\"\ntls_key = \"/k\"", "gateway.tls_certificate"),
        ("tls = \"files\"\ntls_certificate = \"/c\"", "gateway.tls_key"),
        ("tls_key = \"/k\"", "gateway.tls_key"),
        ("tls = \"cluster\"\ntls_certificate = \"/c\"", "gateway.tls_certificate"),
        ("tls = 'off'\ntls_only = true", "gateway.tls_only"),
        ("tls = 'off'\ntls_names = [\"press.local\"]", "gateway.tls_names"),
        ("grpc = \"127.0.0.1:8080\"", "gateway.grpc"),
        ("tls = 'off'\nvirtual_ip_name = 'vision.lan'", "gateway.virtual_ip_name"),
        ("tls = 'cluster'\nvirtual_ip = '192.0.2.9'", "gateway.virtual_ip"),
        ("http = '10.0.0.7:8080'\nvirtual_ip = '10.0.0.100'", "gateway.virtual_ip"),
        ("virtual_ip = 'fd00::100'", "gateway.virtual_ip"),
    ] {
        let mistake = only_mistake(&format!("[gateway]\n{text}\n"));
        let Mistake::Conflict { key: found, place, .. } = &mistake else { panic!("{text}: {mistake:?}") };
        assert_eq!(*found, key, "{text}");
        assert!(matches!(place, Origin::File { .. }), "{text}: {place}");
    }
    for text in [
        "tls = \"files\"\ntls_certificate = \"/c\"\ntls_key = \"/k\"\ntls_only = true",
        "tls = \"cluster\"\ntls_names = [\"press.local\", \"10.0.0.7\"]",
        "http = \"127.0.0.1:0\"\ngrpc = \"127.0.0.1:0\"",
        "tls = 'cluster'\nvirtual_ip = '10.0.0.100'\nvirtual_ip_name = 'vision.lan'",
        "http = '[::]:8080'\nvirtual_ip = '2001:db8::100'",
    ] {
        assert!(from_text(&format!("[gateway]\n{text}\n")).is_ok(), "{text}");
    }
}

#[test]
fn the_virtual_ip_counts_among_the_names_of_a_certificate() {
    let with = |count: usize| {
        let names = vec!["press.lan"; count];
        format!("[gateway]\ntls = 'cluster'\nvirtual_ip = '10.0.0.100'\ntls_names = {names:?}")
    };
    assert!(from_text(&with(15)).is_ok());
    assert!(matches!(only_mistake(&with(16)), Mistake::Conflict { key, .. } if key == "gateway.tls_names"));
}

#[test]
fn settings_of_models_that_do_nothing_are_conflicts() {
    for (text, key) in [("load = [\"add\"]", "node.load"), ("memory_max = \"1GiB\"", "node.memory_max")] {
        let mistake = only_mistake(&format!("[node]\n{text}\n"));
        assert!(matches!(&mistake, Mistake::Conflict { key: found, .. } if *found == key), "{mistake:?}");
    }
    let loaded =
        from_text("[node]\ncontrol = \"explicit\"\nload = []\non_demand = true\nmemory_max = \"1GiB\"");
    assert_eq!(loaded.unwrap().config.node.load, Some(vec![]));
    let cache = |text: &str| from_text(text).unwrap().config.model_cache();
    assert!(cache("[member]\ndata_dir = \"/data\"").unwrap().ends_with("cache/models"));
    assert_eq!(cache("[node]\nmodel_cache = \"none\""), None);
}

#[test]
fn missing_paths_are_reported_before_the_start() {
    let loaded = from_text("[node]\nmodels = \"/no/such/place\"").unwrap();
    let error = loaded.check_paths().unwrap_err();
    assert_eq!(error.mistakes[0].why(), "/no/such/place is not a directory");
    let loaded = from_text("[certs]\npassphrase_file = \"/no/such/file\"").unwrap();
    assert_eq!(loaded.check_paths().unwrap_err().mistakes[0].why(), "/no/such/file is not a file");
    let files = "tls = \"files\"\ntls_certificate = \"/no/such/cert\"\ntls_key = \"/no/such/key\"";
    let loaded = from_text(&format!("[gateway]\n{files}")).unwrap();
    assert_eq!(loaded.check_paths().unwrap_err().mistakes.len(), 2);
    assert!(from_text("").unwrap().check_paths().is_ok());
}

#[test]
fn a_file_means_the_same_however_it_was_saved() {
    let home = tempfile::tempdir().expect("a directory");
    let file = home.path().join("lineside.toml");
    let load = |bytes: &[u8]| {
        std::fs::write(&file, bytes).expect("a file");
        Settings::load(&Sources { file: Some(file.clone()), ..Sources::default() })
            .map(|loaded| loaded.config)
    };
    let clean = "# Pr\u{fc}fstand\n[node]\nqueue_max = 9\n";
    let expected = load(clean.as_bytes()).expect("a good file");
    for (variant, bytes) in lineside_disk::text::variants(clean) {
        assert_eq!(load(&bytes).ok().as_ref(), Some(&expected), "{variant}");
    }
    let message = load(b"# Pr\xfcfstand").expect_err("not UTF-8").mistakes[0].why();
    assert!(message.contains("line 1 has an invalid byte"), "{message}");
}

#[test]
fn missing_settings_file_is_named() {
    let sources = Sources { file: Some("/no/such/file.toml".into()), ..Sources::default() };
    let error = Settings::load(&sources).unwrap_err();
    assert_eq!(error.mistakes[0].what(), "cannot read the configuration /no/such/file.toml");
}

#[test]
fn the_sample_file_loads_as_the_defaults() {
    let sample = in_repository("deploy/config/lineside.toml");
    assert_eq!(from_text(&sample).unwrap().config, Config::default());
}

#[test]
fn every_other_sample_loads() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/config");
    let mut samples = 0;
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        // A model's settings are another file, which the node's tests load.
        if path.extension().is_none_or(|extension| extension != "toml") || path.ends_with("model.toml") {
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap();
        if let Err(error) = Settings::load_file(&path, text.as_bytes()) {
            panic!("{error:?}");
        }
        samples += 1;
    }
    assert!(samples >= 2, "the full sample and at least one for a gateway");
}

#[test]
fn a_timeout_that_is_set_limits_requests_in_chunks_and_the_sample_sets_none() {
    let seconds = |text: &str| from_text(text).unwrap().config.gateway.chunked_deadline.as_secs();
    assert_eq!(seconds(""), 600);
    assert_eq!(seconds(&crate::sample()), 600);
    assert_eq!(seconds("[gateway]\ndeadline = '10s'"), 10);
    assert_eq!(seconds("[gateway]\ndeadline_max = '1m'"), 60);
    assert_eq!(seconds("[gateway]\ndeadline_max = '1h'"), 600);

    let mut running = from_text("").unwrap();
    running.take_live(&from_text("[gateway]\ndeadline = '10s'").unwrap());
    assert_eq!(running.config.gateway.chunked_deadline.as_secs(), 10);
}

#[test]
fn what_is_shown_can_be_loaded_again() {
    let loaded =
        from_text("[gateway]\nburst = 9\n[member]\nseeds = [\"10.0.0.1:7443\"]\nname = \"press\"").unwrap();
    for style in [Style::Plain, Style::Origins, Style::Comments] {
        let reloaded = from_text(&loaded.to_toml(style)).unwrap();
        assert_eq!(reloaded.config, loaded.config, "{style:?}");
    }
    let json = loaded.to_json();
    assert_eq!(json["gateway"]["burst"]["value"], 9);
    assert_eq!(json["gateway"]["burst"]["origin"]["line"], 2);
}

#[test]
fn variable_with_one_underscore_is_reported_instead_of_ignored() {
    let environment = ["LINESIDE_GATEWAY__DEADLINE", "LINESIDE_GATEWAY_DEADLINE", "LINESIDE_MEMBER_DATA_DIR"];
    for variable in environment {
        let environment = vec![(variable.to_owned(), "5s".to_owned())];
        let error = Settings::load(&Sources { environment, ..Sources::default() }).unwrap_err();
        let remedy = error.mistakes[0].remedy();
        assert!(
            remedy.contains("LINESIDE__GATEWAY__DEADLINE") || remedy.contains("LINESIDE__MEMBER__DATA_DIR"),
            "{remedy}"
        );
    }
    let others =
        ["LINESIDE_CONFIG", "LINESIDE_CACHE", "LINESIDE_NODE"].map(|name| (name.to_owned(), "x".to_owned()));
    assert!(Settings::load(&Sources { environment: others.into(), ..Sources::default() }).is_ok());
}

#[test]
fn certificate_lifetimes_are_configurable_except_an_admins() {
    let day = Duration::from_secs(24 * 3600);
    assert_eq!(Config::default().lifetimes(), lineside_certs::Lifetimes::default());
    let lifetimes = from_text("[certs]\nmember_lifetime = \"20s\"").unwrap().config.lifetimes();
    assert_eq!((lifetimes.member, lifetimes.client), (Duration::from_secs(20), 30 * day));
    assert_eq!(lifetimes.admin, day);
}

#[test]
fn mistakes_come_in_the_order_of_the_file() {
    let text = "[member]\nname = \"a b\"\n[gateway]\ndeadlin = \"5s\"\nburst = 0\n";
    let error = from_text(text).unwrap_err();
    assert_eq!(error.mistakes.iter().map(Mistake::line).collect::<Vec<_>>(), [2, 4, 5]);
}

#[test]
fn nats_servers_must_allow_a_quorum_and_have_no_password() {
    let of = |servers: &str| from_text(&format!("[jobs]\nnats = [{servers}]\n"));
    let three = r#""nats://a.lan", "nats://b.lan", "nats://c.lan""#;
    assert_eq!(of(three).unwrap().config.jobs.nats.len(), 3);
    for (servers, part) in [
        (r#""nats://a.lan", "nats://b.lan""#, "name three"),
        (r#""a.lan""#, "nats://nats-1.lan"),
        (r#""nats://line-4:secret@a.lan""#, "password"),
    ] {
        let mistakes = of(servers).unwrap_err().mistakes;
        let message = format!("{}: {}; {}", mistakes[0].what(), mistakes[0].why(), mistakes[0].remedy());
        assert!(
            message.contains("jobs.nats") && message.contains(part) && !message.contains("secret"),
            "{message}"
        );
    }
}

#[test]
fn engine_secret_needs_no_restart_and_is_never_shown() {
    let secret = "5ec7e7".repeat(11)[..64].to_owned();
    let text = |secret: &str| {
        format!("[jobs]\nengine = [\"press\", \"weld\", \"paint\"]\nengine_secret = \"{secret}\"\n")
    };
    let loaded = from_text(&text(&secret)).unwrap();
    let changed = ChangedKeys::between(&Settings::default(), &loaded);
    assert_eq!((changed.live.len(), changed.later.len()), (2, 0));
    let mut shown =
        [Style::Plain, Style::Origins, Style::Comments].map(|style| loaded.to_toml(style)).to_vec();
    shown.extend([loaded.to_json().to_string(), format!("{:?}", loaded.config)]);
    for wrong in [format!("{secret}0"), secret[1..].to_owned()] {
        shown.push(format!("{:?}", from_text(&text(&wrong)).unwrap_err()));
    }
    assert!(shown.iter().all(|text| !text.contains(&secret[1..])), "{shown:?}");
    assert!(from_text(&shown[0]).is_err(), "what is hidden is no secret");
}

/// A broker with all required keys.
const CAMERA: &str =
    "[[brokers]]\nname = \"camera\"\nkind = \"folder\"\nurl = \"/srv/camera\"\nmodel = \"surface\"\n";

#[test]
fn each_broker_has_a_table_of_its_own() {
    let text = format!("{CAMERA}finished = \"move\"\n{}", CAMERA.replace("camera", "scale"));
    let loaded = from_text(&text).unwrap();
    let names: Vec<_> = loaded.config.brokers.iter().map(|broker| (&*broker.name, broker.finished)).collect();
    assert_eq!(names, [("camera", Finished::Move), ("scale", Finished::Keep)]);
    for style in [Style::Plain, Style::Origins, Style::Comments] {
        assert_eq!(from_text(&loaded.to_toml(style)).unwrap().config, loaded.config, "{style:?}");
    }
    assert_eq!(loaded.to_json()["brokers"][1]["url"], "/srv/scale");
    let changed = ChangedKeys::between(&Settings::default(), &loaded);
    assert_eq!((changed.live.len(), changed.later), (0, vec!["brokers".to_owned()]));
}

#[test]
fn mistakes_in_a_broker_are_reported_with_their_line() {
    for (text, line, part) in [
        (CAMERA.replace("model", "modle"), 5, "brokers.model"),
        (CAMERA.replace("\"folder\"", "\"fax\""), 3, "expected \"folder\""),
        (CAMERA.replace("\"folder\"", "\"mqtt\""), 1, "mqtt://"),
        (CAMERA.replace("/srv", "srv"), 1, "absolute path"),
        (CAMERA.replace("kind = \"folder\"\n", ""), 1, "kind is missing"),
        (format!("{CAMERA}{CAMERA}"), 6, "two have the name camera"),
        (format!("{CAMERA}{}", CAMERA.replace("\"camera\"", "\"other\"")), 6, "by chance"),
        (CAMERA.replace("[[brokers]]", "[brokers]"), 1, "[[brokers]]"),
        (format!("{CAMERA}[jobs]\nenabled = false\n"), 1, "jobs.enabled"),
    ] {
        let mistakes = from_text(&text).unwrap_err().mistakes;
        let message = format!("{}: {}; {}", mistakes[0].what(), mistakes[0].why(), mistakes[0].remedy());
        assert!(mistakes[0].line() == line && message.contains(part), "{message}");
    }
}
