use super::*;

fn station(trigger: TriggerConfig) -> StationConfig {
    StationConfig {
        name: "press".to_owned(),
        member: "edge".to_owned(),
        model: "seals".to_owned(),
        camera: CameraConfig { url: Some("rtsp://cam/1".to_owned()), ..CameraConfig::default() },
        camera_delay: Some(MILLISECOND),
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
        standby_base: None,
        standby_address: None,
    }))
}

fn logix(tag: &str) -> Protocol {
    Protocol::EtherNetIp { tag: tag.to_owned(), slot: 0 }
}

const S7: Protocol = Protocol::S7 { db: 1, rack: 0, slot: 1, connection: S7Connection::Auto };

fn with_recipe(number: u16, station: StationConfig) -> StationConfig {
    StationConfig { model: String::new(), recipes: [(number, Recipe::of("caps"))].into(), ..station }
}

#[test]
fn mistakes_are_rejected_by_key() {
    let call = || station(TriggerConfig::Call {});
    for valid in [
        call(),
        server("[::]:502", &["::1"]),
        client("plc.example:502", 65_514),
        client("[::1]:502", 0),
        with_recipe(0, call()),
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
        (StationConfig { camera_delay: Some(call().deadline), ..call() }, "camera_delay"),
        (StationConfig { camera_delay: Some(Duration::ZERO), ..call() }, "camera_delay"),
        (StationConfig { camera_delay: None, ..call() }, "camera_delay"),
        (StationConfig { pass: "all right".to_owned(), ..call() }, "pass"),
        (StationConfig { fail: "OK".to_owned(), ..call() }, "fail"),
        (StationConfig { threshold: Some(1.0), ..call() }, "threshold"),
        (StationConfig { version: Some(1), ..with_recipe(1, call()) }, "version"),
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
        (with_recipe(1, station(TriggerConfig::Timer { interval: MINUTE })), "recipes"),
        (StationConfig { model: "seals".to_owned(), ..with_recipe(1, call()) }, "model"),
    ] {
        assert_eq!(invalid.validate().unwrap_err().key, key);
    }
}

fn paired(station: StationConfig) -> StationConfig {
    StationConfig { standby: Some("weld".to_owned()), ..station }
}

fn with_standby_at(address: Option<&str>, base: Option<u16>) -> StationConfig {
    let mut station = client("plc:502", 100);
    if let TriggerConfig::PlcClient(client) = &mut station.trigger {
        (client.standby_address, client.standby_base) = (address.map(str::to_owned), base);
    }
    station
}

#[test]
fn what_cannot_fail_over_has_no_standby() {
    let call = || paired(station(TriggerConfig::Call {}));
    let with_camera = |url: &str, mode: CameraMode| {
        let trigger = (mode != CameraMode::Continuous).then(|| "Line1".to_owned());
        let camera = CameraConfig { url: Some(url.to_owned()), mode, trigger, ..CameraConfig::default() };
        StationConfig { camera, camera_delay: None, ..call() }
    };
    for valid in [
        call(),
        with_camera("genicam://7", CameraMode::Continuous),
        paired(server("0.0.0.0:502", &["10.0.0.9"])),
        paired(with_standby_at(Some("plc:503"), Some(78))),
    ] {
        assert_eq!(valid.validate(), Ok(()));
    }
    for (invalid, key) in [
        (StationConfig { member: "weld".to_owned(), ..call() }, "standby"),
        (paired(station(TriggerConfig::Timer { interval: MINUTE })), "standby"),
        (paired(server("10.0.0.5:502", &["10.0.0.9"])), "standby"),
        (with_camera("genicam://7", CameraMode::PerPart), "standby"),
        (with_camera("genicam://7", CameraMode::Trigger), "standby"),
        (with_camera("/dev/video0", CameraMode::Continuous), "camera"),
        (with_standby_at(None, Some(0)), "trigger.standby_base"),
        (with_standby_at(Some("plc:503"), None), "trigger.standby_address"),
        (paired(with_standby_at(Some("plc:503"), Some(79))), "trigger.standby_base"),
        (paired(with_standby_at(Some("plc"), None)), "trigger.standby_address"),
        (paired(client("plc:502", 65_514)), "trigger.standby_base"),
    ] {
        assert_eq!(invalid.validate().unwrap_err().key, key);
    }
}

#[test]
fn standby_has_its_own_block_and_port() {
    let pair = paired(with_standby_at(Some("plc:503"), None));
    let standby = pair.for_standby().unwrap();
    assert_eq!(standby.members().collect::<Vec<_>>(), ["weld", "edge"]);
    let places: Vec<_> = standby.blocks().into_iter().map(|block| (block.memory, block.base)).collect();
    assert_eq!(places, [("plc:503 unit 1".to_owned(), 140), ("plc:502 unit 1".to_owned(), 100)]);

    let other = |station: StationConfig| StationConfig {
        name: "other".to_owned(),
        member: "weld".to_owned(),
        ..station
    };
    assert_eq!(pair.conflict(&other(client("plc:503", 161))).unwrap().key, "trigger.standby_base");
    assert_eq!(other(client("plc:503", 161)).conflict(&pair).unwrap().key, "trigger.base");
    assert_eq!(pair.conflict(&other(client("plc:503", 162))), None);
    let everywhere = || server("0.0.0.0:502", &[]);
    assert_eq!(paired(everywhere()).conflict(&other(everywhere())).unwrap().key, "trigger.listen");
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
