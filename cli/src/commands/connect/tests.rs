//! Tests the choice of addresses and identity.

use std::time::SystemTime;

use lineside_certs::{Authority, Subject};
use lineside_wire::{NodeId, Role, wall_clock};

use super::*;

pub(crate) use lineside_wire::testing::{list, row};

#[test]
fn an_address_without_a_port_gets_the_default_port() {
    let parsed = ["10.0.0.7", "10.0.0.7:9", "press", "press:9", "::1", "[::1]", "[::1]:9"].map(with_port);
    let expected =
        ["10.0.0.7:7443", "10.0.0.7:9", "press:7443", "press:9", "[::1]:7443", "[::1]:7443", "[::1]:9"];
    assert_eq!(parsed.map(Result::unwrap), expected);
    let wrong = ["", ":7443", "press:", "press:x", "press:0", "press:70000"];
    assert!(wrong.iter().all(|text| with_port(text).is_err()));
}

#[test]
fn named_addresses_override_the_local_member_and_the_seeds() {
    let home = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.member.data_dir = Some(home.path().to_owned());
    let failure = addresses(&[], &config).unwrap_err();
    assert_eq!(failure.exit, Exit::Unreachable);
    assert!(
        failure.text().contains("run/address") && failure.text().contains("--connect"),
        "{}",
        failure.text()
    );

    config.member.seeds = vec![([10, 0, 0, 9], 7443).into()];
    assert_eq!(addresses(&[], &config).unwrap().found, ["10.0.0.9:7443"]);
    fs::create_dir(home.path().join("run")).unwrap();
    let node = NodeId::from_bytes([1; 16]);
    let json = format!(r#"{{"pid":1,"node":"{node}","members":"127.0.0.1:7555"}}"#);
    fs::write(home.path().join(ADDRESS_FILE), json).unwrap();
    assert_eq!(addresses(&[], &config).unwrap().found, ["127.0.0.1:7555", "10.0.0.9:7443"]);
    assert_eq!(addresses(&["press:9".to_owned()], &config).unwrap().found, ["press:9"]);
}

#[test]
fn a_killed_member_does_not_count_as_running() {
    let home = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.member.data_dir = Some(home.path().to_owned());
    assert!(running_here(&config).unwrap_err().to_string().contains("run/address"));
    fs::create_dir(home.path().join("run")).unwrap();
    let node = NodeId::from_bytes([1; 16]);
    let with_pid = |pid: u32| {
        let json = format!(r#"{{"pid":{pid},"node":"{node}","members":"127.0.0.1:7555"}}"#);
        fs::write(home.path().join(ADDRESS_FILE), json).unwrap();
        running_here(&config)
    };
    assert_eq!(with_pid(std::process::id()).unwrap().node, node);
    // Above the largest pid that Linux assigns.
    assert!(with_pid(1 << 23).unwrap_err().to_string().contains("was killed"));
    assert!(with_pid(0).unwrap_err().to_string().contains("was killed"));
}

#[test]
fn an_identity_is_a_directory_or_a_file_pair_and_defaults_to_the_members() {
    let mut config = Config::default();
    config.member.data_dir = Some("/data".into());
    let here = IdentityLocation::Directory("/data/identity".into());
    assert_eq!(IdentityLocation::named(None, None, None, &config), here);
    let there = IdentityLocation::named(Some("/camera".into()), None, None, &config);
    assert_eq!(there, IdentityLocation::Directory("/camera".into()));
    let pair = IdentityLocation::named(None, Some("c.pem".into()), Some("k.pem".into()), &config);
    let rejection = load_identity(&pair, &config).map(drop).unwrap_err();
    assert!(
        rejection.text().contains("c.pem") && rejection.text().contains("--cert FILE"),
        "{}",
        rejection.text()
    );
}

#[test]
fn a_command_uses_the_local_members_persisted_clock() {
    let home = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.member.data_dir = Some(home.path().to_owned());
    let (identity, _) = Identity::ensure(home.path(), "press", Role::Node, true, wall_clock()).unwrap();
    let location = IdentityLocation::named(None, None, None, &config);
    assert!(load_identity(&location, &config).is_ok());
    let state = state_directory(&config);
    fs::create_dir(&state).unwrap();
    let end = identity.not_after().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    fs::write(state.join("clock"), format!("{end}\n")).unwrap();
    let rejection = load_identity(&location, &config).map(drop).unwrap_err();
    assert!(
        rejection.text().contains("expired") && !rejection.text().contains("--cert"),
        "{}",
        rejection.text()
    );
    fs::write(home.path().join(IDENTITY_DIRECTORY).join("cert.pem"), "").unwrap();
    let damaged = load_identity(&location, &config).map(drop).unwrap_err();
    assert_eq!(damaged.exit, Exit::Config, "{}", damaged.text());
}

#[test]
fn a_member_is_selected_by_name_or_id_prefix() {
    let mut rows = vec![row("press", Vec::new()), row("weld", Vec::new())];
    assert_eq!(select(&rows, "weld").unwrap().name, "weld");
    let id = rows[0].node.short();
    assert_eq!(select(&rows, &id).unwrap().name, "press");
    assert!(select(&rows, "").is_err() && select(&rows, "glue").unwrap_err().text().contains("press, weld"));
    assert_eq!(label(&rows, &rows[0]), "press");

    rows[1].name = "press".to_owned();
    assert!(select(&rows, "press").unwrap_err().text().contains("longer id prefix"));
    assert_eq!(label(&rows, &rows[1]), format!("press {}", rows[1].node.short()));
}

#[test]
fn a_role_that_may_not_change_models_gets_advice_to_create_an_admin() {
    let home = tempfile::tempdir().unwrap();
    let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
    let issued = authority.issue(&Subject::new(Role::Client, "camera"), wall_clock()).unwrap();
    Identity::store(&home.path().join("identity"), &issued).unwrap();
    let identity = Identity::load(&home.path().join("identity")).unwrap();
    let rejection = check_role(&identity, lineside_wire::method::MODELS_LOAD).unwrap_err();
    assert!(rejection.text().contains("certs admin --out DIR"), "{}", rejection.text());
    assert!(check_role(&identity, lineside_wire::method::CLUSTER_WATCH).is_ok());
}
