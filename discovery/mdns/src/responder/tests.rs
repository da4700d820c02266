use std::net::UdpSocket;

use super::*;

/// A response with the PTR records of 40 instances that do not exist.
fn invented_instances(packet: u32) -> Vec<u8> {
    const SERVICE: &[u8] = b"\x09_lineside\x04_udp\x05local\0";
    // The compressed form of the first name in a packet.
    const POINTER: &[u8] = b"\xc0\x0c";
    let mut bytes = b"\0\0\x84\0\0\0\0\x28\0\0\0\0".to_vec();
    for record in 0..40 {
        bytes.extend(if record == 0 { SERVICE } else { POINTER });
        // PTR, IN, a TTL of an hour, 11 bytes of data, and a label of 8.
        bytes.extend(b"\0\x0c\0\x01\0\0\x0e\x10\0\x0b\x08");
        bytes.extend(format!("{packet:06}{record:02}").bytes());
        bytes.extend(POINTER);
    }
    bytes
}

/// Sends invented instances for at most five minutes. An unoptimised daemon needs 20 s of a core to fill its cache.
async fn flood() -> ! {
    // From this address, multicast stays on the loopback interface.
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut pace = tokio::time::interval(Duration::from_millis(10));
    for packet in 0..30_000 {
        socket.send_to(&invented_instances(packet), "224.0.0.251:5353").unwrap();
        pace.tick().await;
    }
    panic!("the daemon goes on in a flood");
}

fn start() -> Mdns {
    Mdns::start(
        MdnsConfig { loopback: true },
        ClusterId::from_bytes([0xc1; 16]),
        &lineside_wire::testing::member("press", Vec::new()),
    )
}

async fn failure(mdns: &mut Mdns) {
    while mdns.next().await != MdnsEvent::Failed {}
}

#[tokio::test]
#[ignore = "needs a network of its own"]
async fn a_flooded_daemon_is_stopped() {
    let mut mdns = start();
    assert!(mdns.is_running());
    tokio::select! {
        () = failure(&mut mdns) => assert!(!mdns.is_running()),
        _ = flood() => {}
    }
}

#[tokio::test]
#[ignore = "needs a network of its own"]
async fn a_daemon_that_was_flooded_while_nobody_read_is_stopped() {
    let mut mdns = start();
    let stopped = async {
        let State::Running(running) = &mdns.state else { panic!("the daemon did not start") };
        while !running.events.is_disconnected() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        failure(&mut mdns).await;
    };
    tokio::select! {
        () = stopped => assert!(!mdns.is_running()),
        _ = flood() => {}
    }
}
