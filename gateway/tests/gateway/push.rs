//! Model uploads over HTTP.

use lineside_gateway::{GatewayConfig, ModelControl};

use crate::gate::{Gate, config};

#[tokio::test]
async fn a_models_file_is_taken_whole_however_long_it_is() {
    let gate =
        Gate::with(GatewayConfig { model_control: ModelControl::Open, body_bytes_max: 1 << 20, ..config() });
    // This exceeds the limit for other bodies.
    let length = 3 << 20;
    let mut caller = gate.caller().await;
    let head =
        format!("PUT /v2/repository/models/paint HTTP/1.1\r\nHost: line\r\nContent-Length: {length}\r\n\r\n");
    caller.write([head.into_bytes(), vec![7; length]].concat()).await;
    let reply = caller.reply().await;
    assert_eq!(reply.status, 201, "{}", reply.text());
    let pushed = reply.json();
    assert_eq!((&pushed["name"], &pushed["version"]), (&"paint".into(), &"1".into()));
    assert_eq!(pushed["manifest"], format!("{length:064x}"));
}
