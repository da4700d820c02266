use super::*;

fn station(trigger: TriggerConfig) -> StationConfig {
    StationConfig {
        name: "press".to_owned(),
        member: "edge".to_owned(),
        model: "seals".to_owned(),
        camera: CameraConfig { url: Some("rtsp://cam/1".to_owned()), ..CameraConfig::default() },
        camera_delay: MILLISECOND,
        trigger,
        ..StationConfig::default()
    }
}

fn server(listen: &str, allow: &[&str]) -> StationConfig {
    let (listen, allow) = (listen.parse().unwrap(), allow.iter().map(|host| host.parse().unwrap()).collect());
    station(TriggerConfig::ModbusServer(ModbusServerConfig { listen, allow, base: 0, timeout: MINUTE }))
}

fn client(address: &str, base: u16) -> StationConfig {
    let client = ModbusClientConfig {
        address: address.to_owned(),
        unit: 1,
        base,
        read_from: RegisterTable::Holding,
        poll: MILLISECOND,
        timeout: MINUTE,
    };
    station(TriggerConfig::ModbusClient(client))
}

#[test]
fn mistakes_are_rejected_by_key() {
    let call = || station(TriggerConfig::Call {});
    for valid in
        [call(), server("[::]:502", &["::1"]), client("plc.example:502", 65_514), client("[::1]:502", 0)]
    {
        assert_eq!(valid.validate(), Ok(()));
    }
    for (invalid, key) in [
        (StationConfig { name: "..".to_owned(), ..call() }, "name"),
        (StationConfig { name: "a/b".to_owned(), ..call() }, "name"),
        (StationConfig { member: String::new(), ..call() }, "member"),
        (StationConfig { deadline: MINUTE + MILLISECOND, ..call() }, "deadline"),
        (StationConfig { camera_delay: call().deadline, ..call() }, "camera_delay"),
        (StationConfig { camera_delay: Duration::ZERO, ..call() }, "camera_delay"),
        (StationConfig { pass: "all right".to_owned(), ..call() }, "pass"),
        (StationConfig { fail: "OK".to_owned(), ..call() }, "fail"),
        (StationConfig { camera: CameraConfig::default(), ..call() }, "camera"),
        (station(TriggerConfig::Timer { interval: Duration::ZERO }), "trigger.interval"),
        (server("127.0.0.1:502", &[]), "trigger.allow"),
        (server("127.0.0.1:502", &["0.0.0.0"]), "trigger.allow"),
        (client("plc", 0), "trigger.address"),
        (client("plc:502", 65_515), "trigger.base"),
    ] {
        assert_eq!(invalid.validate().unwrap_err().key, key);
    }
}

#[test]
fn stations_share_no_name_port_or_registers() {
    let conflict = |first: StationConfig, second: StationConfig, member: &str| {
        let second = StationConfig { name: "weld".to_owned(), member: member.to_owned(), ..second };
        first.conflict(&second).map(|conflict| conflict.key)
    };
    assert_eq!(conflict(client("plc:502", 0), client("plc:502", 21), "other"), Some("trigger.base"));
    assert_eq!(conflict(client("plc:502", 0), client("plc:502", 22), "edge"), None);
    let everywhere = || server("0.0.0.0:502", &[]);
    assert_eq!(conflict(everywhere(), server("10.0.0.5:502", &[]), "edge"), Some("trigger.listen"));
    assert_eq!(conflict(everywhere(), everywhere(), "other"), None);
    assert_eq!(everywhere().conflict(&client("plc:502", 0)).unwrap().key, "name");
}
