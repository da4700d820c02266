//! The OpenAPI document, the documentation page and the web UI's files.

use std::sync::{Arc, Mutex};

use lineside_gateway::{GatewayConfig, KeysMode, ModelControl};
use serde_json::Value;

use crate::{
    caller::{Caller, Reply},
    gate::{Gate, config},
    jobs,
    line::Log,
    manage::{FakeBackend, RECORD},
    schema::mismatch,
    tasks,
};

#[tokio::test]
async fn programs_find_a_description_of_every_path() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    let reply = caller.get("/openapi.json").await;
    assert_eq!((reply.status, reply.header("content-type")), (200, Some("application/json")));
    assert_eq!(reply.header("cache-control"), Some("no-cache"));
    let document = reply.json();
    assert_eq!(document["openapi"], "3.1.0");
    assert_eq!(document["info"]["version"], env!("CARGO_PKG_VERSION"));
    for path in ["/v2/models/{model}/infer", "/v1/embeddings", "/rpc", "/v2/repository/index", "/metrics"] {
        assert!(document["paths"][path].is_object(), "{path}");
    }
    assert_eq!(caller.get("/openapi.json/").await.body, reply.body, "the same each time");
}

#[tokio::test]
async fn the_reference_runs_nothing_but_its_own() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    let mut nonces = Vec::new();
    for _ in 0..2 {
        let reply = caller.get("/docs").await;
        assert_eq!((reply.status, reply.header("content-type")), (200, Some("text/html; charset=utf-8")));
        let policy = reply.header("content-security-policy").unwrap();
        assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
        let nonce = policy.split("script-src 'nonce-").nth(1).unwrap().split('\'').next().unwrap().to_owned();
        assert!(reply.text().contains(&format!("<script nonce=\"{nonce}\">")));
        assert_eq!(reply.header("x-content-type-options"), Some("nosniff"));
        nonces.push(nonce);
    }
    assert_ne!(nonces[0], nonces[1], "the word is new for each answer");
}

#[tokio::test]
async fn people_find_a_page_that_takes_nothing_from_elsewhere() {
    let gate = Gate::with(GatewayConfig { keys: KeysMode::Required, ..config() });
    let mut caller = gate.caller().await;
    let reply = caller.get("/").await;
    assert_eq!((reply.status, reply.header("content-type")), (200, Some("text/html; charset=utf-8")));
    for path in ["/", "/page/main.js", "/page/page.css"] {
        let reply = caller.get(path).await;
        let policy = reply.header("content-security-policy").unwrap();
        assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
        assert_eq!((reply.status, reply.header("x-content-type-options")), (200, Some("nosniff")), "{path}");
    }
    assert_eq!(caller.get("/page/none.js").await.status, 404);
}

#[tokio::test]
async fn head_tells_the_length_of_what_get_would_give() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    for path in ["/openapi.json", "/docs", "/v1/models", "/v1/models/add"] {
        let length = caller.get(path).await.body.len();
        caller.write(format!("HEAD {path} HTTP/1.1\r\nHost: line\r\n\r\n")).await;
        let head = caller.head().await;
        assert_eq!(
            (head.status, head.header("content-length")),
            (200, Some(length.to_string().as_str())),
            "{path}"
        );
    }
}

/// An operation of the document, called as a generated client would call it.
struct Operation<'a> {
    document: &'a Value,
    verb: String,
    path: &'a str,
    spec: &'a Value,
    /// The path of a job.
    job: String,
    /// The ids of a file and of a batch.
    file: String,
    batch: String,
    /// The header with a key, where one is needed, and a login code.
    key: String,
    code: String,
}

impl Operation<'_> {
    fn all(document: &Value) -> Vec<Operation<'_>> {
        let mut all = Vec::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            for (verb, spec) in item.as_object().unwrap() {
                all.push(Operation {
                    document,
                    verb: verb.to_uppercase(),
                    path,
                    spec,
                    job: String::new(),
                    file: String::new(),
                    batch: String::new(),
                    key: String::new(),
                    code: String::new(),
                });
            }
        }
        // Sort by path, so that a shared memory region is registered before its status is requested.
        all.sort_by(|one, other| (one.path, &one.verb).cmp(&(other.path, &other.verb)));
        all
    }

    /// Returns each accepted media type with the document's example body.
    fn bodies(&self) -> Vec<(String, Vec<u8>)> {
        let Some(content) = self.spec["requestBody"]["content"].as_object() else {
            return vec![(String::new(), Vec::new())];
        };
        let example = |(media, body): (&String, &Value)| {
            let reference = body["schema"]["$ref"].as_str().unwrap().trim_start_matches('#');
            let example = &self.document.pointer(reference).unwrap()["examples"][0];
            let body = match (media.as_str(), example) {
                ("multipart/form-data", _) => {
                    let name = if self.path == "/v1/files" { "file" } else { "image" };
                    let head = format!(
                        "--line\r\nContent-Disposition: form-data; name=\"{name}\"; filename=\"a\"\r\n\r\n"
                    );
                    return (
                        format!("{media}; boundary=line"),
                        [head.as_bytes(), JPEG, b"\r\n--line--\r\n"].concat(),
                    );
                }
                (_, Value::Null) if self.path == "/v1/batches" => {
                    format!(r#"{{"input_file_id":"{}","endpoint":"/v2/models/add/infer"}}"#, self.file).into()
                }
                _ if self.path == "/v1/login" => format!(r#"{{"code":"{}"}}"#, self.code).into(),
                (_, Value::Null) if media == "application/json" => b"{}".to_vec(),
                (_, Value::Null) => JPEG.to_vec(),
                // The fake cluster's embedding model has another name.
                (_, example) => example.to_string().replace("\"embed\"", "\"texts\"").into_bytes(),
            };
            (media.clone(), body)
        };
        content.iter().map(example).collect()
    }

    async fn send(&self, caller: &mut Caller, model: &str, headers: &str, body: &[u8]) -> Reply {
        let path = self.path.replace("/v1/predictions/{id}", &self.job);
        let path = path.replace("/v1/files/{id}", &format!("/v1/files/{}", self.file));
        let path = path.replace("/v1/batches/{id}", &format!("/v1/batches/{}", self.batch));
        let path = path
            .replace("{region}", "parts")
            .replace("{station}", "press")
            .replace("/images/{image}", "/images/1")
            .replace("{record}", RECORD)
            .replace("{file}", "main.js")
            .replace("{model}", model)
            .replace("{version}", "1")
            .replace("{repository}", "main");
        let path = if path.ends_with("/images") { format!("{path}?label=good") } else { path };
        let Self { verb, key, .. } = self;
        let length = body.len();
        let head =
            format!("{verb} {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n{key}{headers}\r\n");
        caller.write([head.as_bytes(), body].concat()).await;
        caller.reply().await
    }

    /// Describes how a response differs from the documented ones, if it does.
    fn mismatch(&self, reply: &Reply, about: &str) -> Option<String> {
        let which = format!("{} {} {about}: {} {}", self.verb, self.path, reply.status, reply.text());
        let mut documented = &self.spec["responses"][reply.status.to_string()];
        if let Some(reference) = documented["$ref"].as_str() {
            documented = self.document.pointer(reference.trim_start_matches('#')).unwrap();
        }
        let media = reply.header("content-type").unwrap_or_default().split(';').next().unwrap();
        let media = if media.starts_with("image/") && documented["content"]["image/*"].is_object() {
            "image/*"
        } else {
            media
        };
        let problem = match (documented, &documented["content"], &documented["content"][media]) {
            (Value::Null, ..) => Some("the document has no such status".to_owned()),
            (_, Value::Null, _) => (!reply.body.is_empty()).then(|| "a body came".to_owned()),
            (_, _, Value::Null) => Some(format!("the document has no {media}")),
            (_, _, content) if media == "application/json" => {
                mismatch(self.document, &content["schema"], &reply.json())
            }
            _ => None,
        };
        problem.map(|problem| format!("{problem}: {which:.300}"))
    }
}

const JPEG: &[u8] = b"\xff\xd8\xff\xe0 made up";

#[tokio::test]
async fn every_route_answers_as_the_document_says() {
    let gate = tasks::gate_with(GatewayConfig {
        model_control: ModelControl::Open,
        body_bytes_max: 1 << 20,
        shared_memory: true,
        ..config()
    });
    // The region that the document's example names.
    std::fs::write("/dev/shm/lineside-example", [0; 8]).unwrap();
    *gate.line.log.lock().unwrap() = Some(Arc::new(Log(Mutex::new("info".to_owned()))));
    gate.line.further.lock().unwrap().push(crate::language::talk());
    let document = gate.caller().await.get("/openapi.json").await.json();
    let _home = jobs::accept_without_running(&gate);
    let _press = crate::stations::Press::at(&gate);
    let _commissioning = crate::commissioning::FakeCommissioning::at(&gate);
    let _records = FakeBackend("add").records_at(&gate);
    let login = gate.shared.auth.make_login();
    let mut operations = Operation::all(&document);
    assert!(40 < operations.len(), "{}", operations.len());
    let mut wrong = Vec::new();
    let line = r#"{"custom_id":"a","method":"POST","url":"/v2/models/add/infer","body":{}}"#;
    let file = jobs::file(&mut gate.caller().await, line).await;
    let batch = format!(r#"{{"input_file_id":"{file}","endpoint":"/v2/models/add/infer"}}"#);
    let batch = gate.caller().await.post("/v1/batches", batch).await.json();
    let batch = batch["id"].as_str().unwrap();
    // This stream never ends.
    operations.retain(|operation| operation.path != "/v1/predictions/events");
    for operation in &mut operations {
        let is_deleted = operation.verb == "DELETE";
        let file = if is_deleted { jobs::file(&mut gate.caller().await, line).await } else { file.clone() };
        (operation.file, operation.batch) = (file, batch.to_owned());
        let body = r#"{"model":"add","input":{}}"#;
        operation.job = jobs::location(&gate.caller().await.post("/v1/predictions", body).await);
        if operation.path.ends_with("/events") {
            // The event stream lasts until the job ends.
            gate.caller().await.post(&format!("{}/cancel", operation.job), "").await;
        }
        let needs_key = ["/v1/records", "/v1/cameras", "/v1/teaching"]
            .iter()
            .any(|path| operation.path.starts_with(path));
        if needs_key || operation.path.ends_with("/image") || operation.path.ends_with("/switch") {
            operation.key = format!("X-Api-Key: {login}\r\n");
        }
        operation.code = gate
            .shared
            .auth
            .issue_login_code("anna".to_owned(), lineside_certs::AccessRole::Operator, false, gate.address)
            .code;
        let usual = if operation.path.ends_with("/predict") { "surface" } else { "add" };
        let mut cases = Vec::new();
        for (media, body) in operation.bodies() {
            // A raw body needs a model with one input.
            let (model, headers, body) = match media.as_str() {
                "" => (usual, String::new(), body),
                "application/octet-stream" if operation.path.ends_with("/infer") => {
                    ("echo", "Inference-Header-Content-Length: 0\r\n".to_owned(), vec![0; 8])
                }
                "application/json" | "text/plain" | "text/csv" if operation.path.ends_with("/predict") => {
                    ("notes", format!("Content-Type: {media}\r\n"), body)
                }
                _ => (usual, format!("Content-Type: {media}\r\n"), body),
            };
            let reply = operation.send(&mut gate.caller().await, model, &headers, &body).await;
            let is_good = reply.status < 300 || operation.path == "/rpc/ws";
            assert!(is_good, "{} with its example as {media:?}: {}", operation.path, reply.text());
            if operation.path.contains("{model}") {
                cases.push(("of nobody", "nobody", headers.clone(), body.clone()));
            }
            // A push runs no model: this would repeat the case above, and its wait for a version that never loads.
            if operation.path.contains("{model}") && operation.verb != "PUT" {
                cases.push(("that is torn", "torn", headers.clone(), body.clone()));
            }
            if operation.spec["requestBody"].is_object() {
                cases.push(("packed", model, format!("{headers}Content-Encoding: br\r\n"), body.clone()));
                cases.push(("garbage", model, headers.clone(), b"\"\xff".to_vec()));
                cases.push(("too long", model, headers.clone(), vec![b' '; 2 << 20]));
            }
            cases.push(("its example", model, headers, body));
        }
        cases.push(("a time that is none", usual, "X-Request-Timeout-Ms: 0\r\n".to_owned(), Vec::new()));
        cases.push(("as plain text", usual, "Accept: text/plain\r\n".to_owned(), Vec::new()));
        for (about, model, headers, body) in cases {
            let reply = operation.send(&mut gate.caller().await, model, &headers, &body).await;
            wrong.extend(operation.mismatch(&reply, about));
        }
    }
    std::fs::remove_file("/dev/shm/lineside-example").unwrap();
    assert!(wrong.is_empty(), "{} times:\n{}", wrong.len(), wrong.join("\n"));
}
