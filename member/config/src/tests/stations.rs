//! `[[stations]]`: what is read, what is rejected, and what a push may do.

use std::fs;

use lineside_station::TriggerConfig;

use super::*;
use crate::merge::merge;

const STATION: &str = "[[stations]]\nname = 'press'\nmember = 'edge'\nmodel = 'part'\n";

fn with_camera(rest: &str) -> String {
    format!("{STATION}camera = 'http://camera.test/a.jpg'\n{rest}")
}

fn read(text: &str) -> Result<Settings, InvalidConfig> {
    Settings::load_file(Path::new("line.toml"), text.as_bytes())
}

fn error_text(outcome: Result<impl std::fmt::Debug, InvalidConfig>) -> String {
    outcome
        .unwrap_err()
        .mistakes
        .iter()
        .map(|one| format!("{}: {}; {}", one.what(), one.why(), one.remedy()))
        .collect()
}

/// Loads the settings of a member with the file `own`, after `push`.
fn pushed(own: &str, push: &str) -> Result<Config, InvalidConfig> {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("own.toml");
    fs::write(&file, format!("member.data_dir = {:?}\n{own}", home.path().display().to_string())).unwrap();
    let source = ConfigSource { file: Some(file), flags: Vec::new() };
    source.settings_with(merge("", push).as_bytes()).map(|loaded| loaded.config)
}

#[test]
fn every_kind_of_trigger_is_shown_as_it_is_read() {
    for (kind, keys) in [
        ("call", ""),
        ("timer", "interval = '2s'"),
        ("modbus-server", "listen = '10.0.0.5:502'\nallow = ['10.0.0.9']\nbase = 100\ntimeout = '3s'"),
        ("modbus-client", "address = 'plc:502'\nunit = 7\nbase = 9\npoll = '20ms'\ntimeout = '2s'"),
        (
            "ethernet-ip",
            "address = 'plc'\ntag = 'Line'\nslot = 2\npart_id_length = 9\npart_id_byte_order = 'big-endian'",
        ),
        ("s7", "address = 'plc'\ndb = 7\nrack = 1\nslot = 2\nconnection = 'pg'\nbase = 4\nread_back = false"),
    ] {
        let loaded = read(&with_camera(&format!("[stations.trigger]\nkind = '{kind}'\n{keys}"))).unwrap();
        assert_eq!(loaded.config.stations[0].trigger.kind(), kind);
        let shown = loaded.to_toml(Style::Plain);
        assert!(keys.lines().all(|line| shown.contains(&line.replace('\'', "\""))), "{shown}");
        assert_eq!(read(&shown).unwrap().config.stations, loaded.config.stations);
    }
    assert_eq!(read(&with_camera("")).unwrap().config.stations[0].trigger, TriggerConfig::Call {});
}

#[test]
fn recipes_and_a_genicam_camera_are_shown_and_pushed_as_they_are_read() {
    let text = STATION.replace("model = 'part'", "camera = 'genicam://Basler-7'")
        + "camera_exposure = '500us'\ncamera_gain = 3\ncamera_region = [8, 4, 640, 480]\n\
           camera_features = ['Gamma=0.8', 'ReverseX=true']\n[stations.recipes]\n1 = 'caps'\n\
           20 = { model = 'lids', name = 'Lids', version = 3, region = [0, 0, 9, 9], threshold = 0.4 }";
    let loaded = read(&text).unwrap();
    assert_eq!(loaded.config.stations[0].models(), ["caps", "lids"]);
    assert_eq!(read(&loaded.to_toml(Style::Plain)).unwrap().config.stations, loaded.config.stations);
    assert_eq!(pushed("", &text).unwrap().stations, loaded.config.stations);
}

#[test]
fn a_mistake_names_its_key() {
    for (text, words) in [
        (STATION.to_owned(), "set camera or camera_command"),
        (with_camera("deadline = '2m'"), "deadline"),
        (with_camera("listen = '10.0.0.5:502'"), "did you mean stations.trigger.listen?"),
        (with_camera("trigger = 'timer'"), "[stations.trigger]"),
        (with_camera("trigger = { kind = 'timer' }"), "interval is missing"),
        (with_camera("trigger = { interval = '1s' }"), "interval has no effect"),
        (with_camera("trigger = { kind = 'modbus-server', listen = '10.0.0.5:502' }"), "allow is missing"),
        (format!("{STATION}camera_command = 'grab --fast'"), "a list of a program"),
        (with_camera("").replace("model = 'part'", ""), "`model` is missing"),
        (with_camera("recipes = { 1 = 'a', 01 = 'b' }"), "stations.recipes"),
        (with_camera("recipes = { red = 'a' }"), "stations.recipes"),
        (with_camera("camera_region = [0, 0, 9.5, 9]"), "stations.camera_region"),
        (with_camera("trigger = { kind = 's7', address = 'plc' }"), "db is missing"),
        (with_camera("trigger = { kind = 's7', address = 'plc', db = 1, tag = 'A' }"), "tag has no effect"),
        (
            with_camera(
                "trigger = { kind = 's7', address = 'plc', db = 1, part_id_byte_order = 'big-endian' }",
            ),
            "part_id_length",
        ),
        (with_camera("").repeat(2), "name"),
    ] {
        let message = error_text(read(&text));
        assert!(message.contains(words), "{text}: {message}");
    }
}

#[test]
fn a_mistake_names_its_station_and_its_entry() {
    for (keys, words) in [
        ("recipes = { 1 = 'a', red = 'b' }", "the entry \"red\" of recipes"),
        ("recipes = { 1 = 'a', 2 = 'no name' }", "the entry \"2\" of recipes"),
        ("recipes = { 1 = 'a', 3 = 7 }", "the entry \"3\" of recipes"),
        ("deadline = { a = '1s' }", "stations.deadline cannot be a table"),
        ("dedline = '1s'", "unknown key stations.dedline"),
        ("trigger = { kind = 'timer' }", "interval is missing"),
    ] {
        let message = error_text(read(&(with_camera("").replace("press", "weld") + &with_camera(keys))));
        assert!(
            message.contains(words) && message.contains("(in \"press\")") && !message.contains("weld"),
            "{message}"
        );
    }
}

#[test]
fn a_command_comes_only_from_the_members_own_file() {
    let command = format!("{STATION}camera_command = ['grab', ' a,b']\n");
    assert_eq!(pushed(&command, "").unwrap().stations[0].camera.command, ["grab", " a,b"]);
    let other = with_camera("").replace("press", "weld");
    assert_eq!(pushed(&command, &other).unwrap().stations.len(), 2);
    assert!(pushed(&command, &with_camera("")).unwrap().stations[0].camera.command.is_empty());
    for message in [
        error_text(pushed("", &command)),
        error_text(pushed(&command, &command)),
        error_text(read(&command).unwrap().check_pushable()),
    ] {
        assert!(message.contains("stations.camera_command"), "{message}");
    }
}

#[test]
fn an_http_camera_without_a_delay_opens_but_fails_the_check() {
    let genicam = format!("{STATION}camera = 'genicam://7'");
    for (text, is_complete) in [
        (with_camera(""), false),
        (with_camera("").replace("http:", "HTTPS:"), false),
        (with_camera("camera_delay = 'none'"), false),
        (with_camera("camera_delay = '0s'"), true),
        (with_camera("camera_allow_frozen = true"), true),
        (genicam, true),
    ] {
        let loaded = read(&text).unwrap();
        assert_eq!(loaded.check_delays().is_ok(), is_complete, "{text}");
        let shown = read(&loaded.to_toml(Style::Plain)).unwrap();
        assert_eq!(shown.check_delays().is_ok(), is_complete, "`config show` states no delay: {text}");
    }
    assert!(error_text(read(&with_camera("")).unwrap().check_delays()).contains("camera_delay = \""));
}

#[test]
fn a_pushed_station_reads_only_secrets() {
    let login = |file: &str| with_camera(&format!("camera_user = 'admin'\ncamera_password_file = '{file}'"));
    let file = pushed("", &login("cam.key")).unwrap().stations.remove(0).camera.password_file.unwrap();
    assert!(file.ends_with("secrets/cam.key"));
    assert!(error_text(pushed("", &login("../cam.key"))).contains("stations.camera_password_file"));
    assert!(pushed(&login("/srv/cam.key"), "").is_ok());
}

#[test]
fn a_password_is_neither_shown_nor_quoted() {
    for camera in ["camera = 'rtsp://a:hunter2@cam/1'", "camera_command = ['grab', 'rtsp://a:hunter2@cam/1']"]
    {
        let loaded = read(&format!("{STATION}{camera}\ncamera_delay = '80ms'")).unwrap();
        let shown = format!("{} {}", loaded.to_toml(Style::Plain), loaded.to_json());
        assert!(shown.contains("cam/1") && !shown.contains("hunter2"), "{shown}");
    }
    assert!(!error_text(read(&format!("{STATION}camera = ['rtsp://a:hunter2@cam/1']"))).contains("hunter2"));
}

#[test]
fn a_change_needs_no_restart_on_any_member() {
    let (mut old, new) = (Settings::default(), read(&with_camera("")).unwrap());
    let mut changed = ChangedKeys::between(&old, &new);
    changed.drop_gateway_keys();
    assert_eq!((changed.live, changed.later), (vec!["stations.press".to_owned()], Vec::new()));
    old.take_live(&new);
    assert_eq!(old.config, new.config);
}

#[test]
fn both_members_of_a_pair_judge_alike_until_a_key_or_a_route_changes() {
    let pair = "standby = 'weld'\n";
    let trigger = "[stations.trigger]\nkind = 's7'\naddress = 'plc'\ndb = 7\nstandby_base = 100\nstandby_address = 'plc:103'\n";
    let loaded = read(&with_camera(&format!("{pair}{trigger}"))).unwrap();
    assert_eq!(read(&loaded.to_toml(Style::Plain)).unwrap().config.stations, loaded.config.stations);
    let (config, standby) = (&loaded.config, loaded.config.stations[0].for_standby().unwrap());
    assert_eq!(standby.trigger.block().unwrap().base, 100);
    let first = config.judging(&config.stations[0]);
    assert_eq!(config.judging(&standby), first);

    let route = |model: &str| {
        format!("[[routes]]\nmodel = '{model}'\n[[routes.targets]]\nmodel = 'large'\nwhen = ['missing']")
    };
    let judging = |more: &str| {
        let config = read(&with_camera(&format!("{pair}{more}"))).unwrap().config;
        config.judging(&config.stations[0])
    };
    assert_eq!(judging("record = true"), first);
    assert_eq!(judging(&route("other")), first);
    assert_eq!(judging("camera_delay = '0s'"), first);
    assert_ne!(judging("camera_delay = '1ms'"), first);
    assert_ne!(judging("region = [0, 0, 9, 9]"), first);
    let routed = judging(&route("part"));
    assert_ne!(routed.settings, first.settings);
    assert_eq!(Vec::from_iter(routed.models), [("large".to_owned(), false), ("part".to_owned(), true)]);
}
