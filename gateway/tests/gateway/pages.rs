//! Origin checks and CORS for web pages that are open on the line's network.

use lineside_gateway::{GatewayConfig, KeysMode};

use crate::gate::{Gate, config};

const CALL: &str = r#"{"jsonrpc":"2.0","id":1,"method":"infer","params":{}}"#;

/// Builds a plain text POST, which a page can send without a preflight.
fn post(path: &str, host: &str, headers: &str) -> String {
    let length = CALL.len();
    format!(
        "POST {path} HTTP/1.1\r\nHost: {host}\r\nContent-Type: text/plain\r\n{headers}Content-Length: {length}\r\n\r\n{CALL}"
    )
}

#[tokio::test]
async fn a_page_of_another_host_makes_nothing_run() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    let paths = ["/rpc", "/v2/models/echo/infer", "/v2/models/echo/predict", "/v1/embeddings", "/v2/logging"];
    let change = "/v2/repository/models/echo/unload";
    for path in paths.into_iter().chain([change]) {
        for headers in
            ["Origin: http://evil.example\r\n", "Origin: null\r\n", "Sec-Fetch-Site: cross-site\r\n"]
        {
            caller.write(post(path, "press:8080", headers)).await;
            let reply = caller.reply().await;
            assert_eq!(reply.status, 403, "{path} {headers}: {}", reply.text());
            assert!(reply.text().contains("gateway.allowed_origins"), "{path}: {}", reply.text());
        }
    }
    assert!(gate.line.calls.lock().unwrap().is_empty() && gate.line.changes.lock().unwrap().is_empty());
    // A GET is served, but without CORS headers the browser hides the response from the page.
    caller.write("GET /v2 HTTP/1.1\r\nHost: press:8080\r\nOrigin: http://evil.example\r\n\r\n").await;
    let reply = caller.reply().await;
    assert_eq!((reply.status, reply.header("access-control-allow-origin")), (200, None));
    // A preflight fails.
    let preflight = "Origin: http://evil.example\r\nAccess-Control-Request-Method: POST\r\n";
    caller.write(format!("OPTIONS /rpc HTTP/1.1\r\nHost: press:8080\r\n{preflight}\r\n")).await;
    let reply = caller.reply().await;
    assert_eq!((reply.status, reply.header("access-control-allow-origin")), (405, None));
}

#[tokio::test]
async fn pages_of_the_gateway_work_and_programs_are_not_asked() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    for (host, headers) in [
        ("press:8080", ""),
        ("press:8080", "Origin: http://press:8080\r\nSec-Fetch-Site: same-origin\r\n"),
        ("127.0.0.1:8080", "Origin: http://127.0.0.1:8080\r\n"),
        ("press.local", "Origin: https://press.local\r\n"),
    ] {
        caller.write(post("/rpc", host, headers)).await;
        assert_eq!(caller.reply().await.status, 200, "{host} {headers}");
    }
}

#[tokio::test]
async fn a_name_that_its_owner_leads_to_the_gateway_works_only_once_it_is_allowed() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    let rebound = post("/rpc", "press.example.com:8080", "Origin: http://press.example.com:8080\r\n");
    caller.write(rebound.clone()).await;
    assert!(caller.reply().await.error(403).contains("DNS rebinding"));
    let allowed_origins = vec!["press.example.com".to_owned()];
    gate.shared.reload(GatewayConfig { allowed_origins, ..config() });
    caller.write(rebound).await;
    assert_eq!(caller.reply().await.status, 200);
}

#[tokio::test]
async fn a_listed_origin_gets_its_preflight_without_a_key_and_reads_every_response() {
    let gate = Gate::open();
    let allowed_origins = vec!["vscode-webview://*".to_owned()];
    gate.shared.reload(GatewayConfig { allowed_origins, keys: KeysMode::Required, ..config() });
    let mut caller = gate.caller().await;
    let (origin, allows) = ("vscode-webview://1qdb4g0h", "access-control-allow-origin");
    let head = format!("HTTP/1.1\r\nHost: press:8080\r\nOrigin: {origin}\r\n");
    let preflight =
        "Access-Control-Request-Method: POST\r\nAccess-Control-Request-Headers: authorization,x-a\r\n";
    caller.write(format!("OPTIONS /v1/chat/completions {head}{preflight}\r\n")).await;
    let reply = caller.reply().await;
    assert_eq!((reply.status, reply.header(allows)), (204, Some(origin)));
    assert_eq!(reply.header("access-control-allow-headers"), Some("authorization,x-a"));
    assert_eq!(reply.header("access-control-allow-credentials"), None);
    for (path, status) in [("/v2/health/live", 200), ("/v1/models", 401), ("/nothing", 404)] {
        caller.write(format!("GET {path} {head}\r\n")).await;
        let reply = caller.reply().await;
        assert_eq!((reply.status, reply.header(allows)), (status, Some(origin)), "{path}");
        assert_eq!(reply.header("vary"), Some("Origin"), "{path}");
    }
    caller.write(post("/rpc", "press:8080", "Origin: https://1qdb4g0h\r\n")).await;
    let reply = caller.reply().await;
    assert_eq!((reply.status, reply.header(allows)), (403, None));
}
