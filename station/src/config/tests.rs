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
    station(TriggerConfig::ModbusServer(ModbusServerConfig {
        listen,
        allow,
        base: 0,
        part_id: None,
        timeout: MINUTE,
    }))
}

fn client(address: &str, base: u16) -> StationConfig {
    speaking(Protocol::Modbus { unit: 1, read_from: RegisterTable::Holding }, address, base, 0)
}

fn speaking(protocol: Protocol, address: &str, base: u16, id_length: u8) -> StationConfig {
    let part_id =
        (id_length > 0).then_some(PartIdConfig { length: id_length, byte_order: ByteOrder::BigEndian });
    let address = address.to_owned();
    station(TriggerConfig::PlcClient(PlcClientConfig {
        address,
        protocol,
        base,
        part_id,
        poll: MILLISECOND,
        timeout: MINUTE,
        read_back: true,
    }))
}

fn logix(tag: &str) -> Protocol {
    Protocol::EtherNetIp { tag: tag.to_owned(), slot: 0 }
}

const S7: Protocol = Protocol::S7 { db: 1, rack: 0, slot: 1, connection: S7Connection::Auto };

fn with_recipe(number: u16, station: StationConfig) -> StationConfig {
    StationConfig { model: String::new(), recipes: [(number, "caps".to_owned())].into(), ..station }
}

#[test]
fn mistakes_are_rejected_by_key() {
    let call = || station(TriggerConfig::Call {});
    for valid in [
        call(),
        server("[::]:502", &["::1"]),
        client("plc.example:502", 65_514),
        client("[::1]:502", 0),
        with_recipe(1, call()),
        speaking(logix("Program:Main.Line"), "plc", 0, 32),
        speaking(S7, "plc:1102", 32_746, 0),
    ] {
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
        (speaking(S7, "plc", 32_746, 1), "trigger.base"),
        (speaking(S7, "plc", 0, 33), "trigger.part_id_length"),
        (
            speaking(Protocol::S7 { db: 1, rack: 0, slot: 32, connection: S7Connection::Op }, "plc", 0, 0),
            "trigger.slot",
        ),
        (speaking(logix("Line[4]"), "plc", 0, 0), "trigger.tag"),
        (speaking(logix("Line"), "plc:0", 0, 0), "trigger.address"),
        (with_recipe(0, call()), "recipes"),
        (with_recipe(1, station(TriggerConfig::Timer { interval: MINUTE })), "recipes"),
        (StationConfig { model: "seals".to_owned(), ..with_recipe(1, call()) }, "model"),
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
    assert_eq!(
        conflict(speaking(S7, "plc", 37, 0), speaking(S7, "plc:102", 0, 32), "edge"),
        Some("trigger.base")
    );
    assert_eq!(conflict(speaking(S7, "plc", 22, 32), speaking(S7, "plc", 0, 0), "edge"), None);
    let tagged = |tag| speaking(logix(tag), "plc", 0, 0);
    assert_eq!(conflict(tagged("Line"), tagged("LINE"), "edge"), Some("trigger.base"));
    assert_eq!(conflict(tagged("Line"), tagged("Weld"), "edge"), None);
    let everywhere = || server("0.0.0.0:502", &[]);
    assert_eq!(conflict(everywhere(), server("10.0.0.5:502", &[]), "edge"), Some("trigger.listen"));
    assert_eq!(conflict(everywhere(), everywhere(), "other"), None);
    assert_eq!(everywhere().conflict(&client("plc:502", 0)).unwrap().key, "name");
}
