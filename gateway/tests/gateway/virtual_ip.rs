//! keepalived's health check, and the handover of the virtual IP. A second loopback address stands in for it.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use lineside_certs::Clock;
use lineside_gateway::{GatewayConfig, Shared, Tls, WebTls};
use lineside_testing::{PATIENCE, eventually};
use tokio::{net::TcpStream, time::timeout};

use crate::{
    caller::{Caller, Reply},
    gate::{Gate, SHORT_TIMEOUT, config},
};

const VIRTUAL_IP: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const SLOW: &str = "/v2/models/slow/infer";
const REQUEST: &str = r#"{"inputs":[]}"#;

fn holder() -> GatewayConfig {
    GatewayConfig { http: (Ipv4Addr::UNSPECIFIED, 0).into(), virtual_ip: Some(VIRTUAL_IP.into()), ..config() }
}

fn at(ip: Ipv4Addr, gate: &Gate) -> SocketAddr {
    (ip, gate.address.port()).into()
}

async fn get(gate: &Gate, path: &str) -> Reply {
    Caller::connect(at(Ipv4Addr::LOCALHOST, gate)).await.get(path).await
}

async fn check(gate: &Gate) -> Reply {
    get(gate, "/readyz?virtual-ip").await
}

async fn start_slow_request(gate: &Gate) -> Caller {
    let mut caller = Caller::connect(at(VIRTUAL_IP, gate)).await;
    caller.send(SLOW, &[], REQUEST).await;
    eventually("the call waits", async || gate.line.waiting.load(Ordering::SeqCst) == 1).await;
    caller
}

#[tokio::test]
async fn the_check_needs_the_setting_and_a_certificate() {
    assert_eq!(check(&Gate::with(holder())).await.status, 200);
    assert_eq!(check(&Gate::open()).await.error(503), "gateway.virtual_ip is not set");
    let without_certificate = |tls| {
        let pending = Some(Arc::new(WebTls::pending().unwrap()));
        Gate::on(Shared::with(GatewayConfig { tls, ..holder() }, pending, Clock::system()))
    };
    assert_eq!(
        check(&without_certificate(Tls::Cluster)).await.error(503),
        "there is no HTTPS certificate yet"
    );
    assert_eq!(check(&without_certificate(Tls::Auto)).await.status, 200);
}

#[tokio::test]
async fn only_keepaliveds_check_shows_that_it_runs() {
    let gate = Gate::with(holder());
    assert!(gate.shared.virtual_ip.take_checked());
    get(&gate, "/readyz").await;
    assert!(!gate.shared.virtual_ip.take_checked());
    check(&gate).await;
    assert!(gate.shared.virtual_ip.take_checked());
}

#[tokio::test]
async fn the_holder_ends_its_connections_and_lets_new_ones_wait_before_its_check_fails() {
    let gate = Gate::paused(holder());
    let mut running = start_slow_request(&gate).await;
    let mut idle = Caller::connect(at(VIRTUAL_IP, &gate)).await;
    assert_eq!(idle.get("/livez").await.status, 200);

    gate.shutdown.cancel();
    gate.ticking(idle.closed()).await;
    assert_eq!((get(&gate, "/readyz").await.status, check(&gate).await.status), (503, 200));
    let mut late = Caller::connect(at(VIRTUAL_IP, &gate)).await;
    assert_eq!(late.post("/v2/models/echo/infer", REQUEST).await.status, 200);

    gate.line.go.add_permits(1);
    assert_eq!(running.reply().await.status, 200);
    gate.ticking(late.closed()).await;
    gate.ticking(eventually("the check fails", async || check(&gate).await.status == 503)).await;
    let connecting = timeout(SHORT_TIMEOUT, TcpStream::connect(at(VIRTUAL_IP, &gate))).await;
    assert!(connecting.is_err(), "it is neither accepted nor rejected: {connecting:?}");
    assert!(gate.closed().await.is_ok(), "although this address never moves");
}

#[tokio::test]
async fn a_request_that_outlasts_the_handover_is_closed_while_the_address_is_here() {
    let gate = Gate::paused(GatewayConfig { drain_max: Duration::from_millis(100), ..holder() });
    let mut running = start_slow_request(&gate).await;
    gate.shutdown.cancel();
    gate.ticking(running.closed()).await;
    assert_eq!(check(&gate).await.error(503), "this gateway is shutting down");
}

#[tokio::test]
async fn a_gateway_without_the_address_fails_the_check_at_once() {
    let elsewhere = Some(Ipv4Addr::new(192, 0, 2, 100).into());
    let gate = Gate::with(GatewayConfig { virtual_ip: elsewhere, notice: 2 * PATIENCE, ..config() });
    assert_eq!(check(&gate).await.status, 200);
    gate.shutdown.cancel();
    eventually("the check fails", async || check(&gate).await.status == 503).await;
}
