use std::time::Duration;

use serde_json::json;
use tempfile::{TempDir, tempdir};

use super::{
    mock::{Repository, Request, Server, response},
    *,
};
use crate::{HubSettings, external_data::tests::entry, settings::tests::settings};

const GRAPH: &str = "onnx/model.onnx";

fn graph() -> Vec<u8> {
    (0..=249).cycle().take(1000).collect()
}

/// A configuration with the hash that `git hash-object` gives it.
fn configuration() -> Repository {
    let oid = "0967ef424bce6791893e9a57bb952f80fd536e93";
    Repository(vec![(
        json!({"type": "file", "oid": oid, "size": 3, "path": "config.json"}),
        b"{}\n".to_vec(),
    )])
}

/// A hub with a configuration and a graph. `alter` gets each request for the graph, and the correct response.
fn hub_with(mut alter: impl FnMut(&Request, Vec<u8>) -> Vec<u8> + Send + 'static) -> Server {
    let repository = configuration().with(GRAPH, &graph());
    Server::start(move |request| {
        let correct = repository.respond(request);
        if request.target.ends_with(GRAPH) { alter(request, correct) } else { correct }
    })
}

fn serve(repository: Repository) -> Server {
    Server::start(move |request| repository.respond(request))
}

/// Cuts a response after this many bytes of its body.
fn cut(mut response: Vec<u8>, bytes: usize) -> Vec<u8> {
    response.truncate(memchr::memmem::find(&response, b"\r\n\r\n").unwrap() + 4 + bytes);
    response
}

async fn pull_with(variables: &[(&str, &str)], directory: &TempDir) -> Result<Download, HubError> {
    let hub = Hub::new(HubSettings { retry_pause: Duration::ZERO, ..settings(variables)? })?;
    let selection = hub.select(&"hf.co/owner/name".parse().unwrap(), &mut |_| {}).await?;
    hub.download(&selection, directory.path(), &mut |_| {}).await
}

async fn pull(server: &Server, directory: &TempDir) -> Result<Download, HubError> {
    pull_with(&[("HF_ENDPOINT", &server.url), ("HF_TOKEN", "hf_secret")], directory).await
}

async fn pulled_graph(server: &Server, directory: &TempDir) -> Vec<u8> {
    fs::read(pull(server, directory).await.unwrap().folder().join(GRAPH)).unwrap()
}

async fn failure(server: &Server) -> HubError {
    pull(server, &tempdir().unwrap()).await.unwrap_err()
}

fn offsets(server: &Server) -> Vec<Option<usize>> {
    server.requests(GRAPH).iter().map(|request| request.offset).collect()
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[tokio::test]
async fn folder_has_the_graph_and_the_external_data_that_it_names() {
    let graph = [entry(13, "model_q4.onnx_data"), entry(13, "Constant_7_attr__value")].concat();
    let repository = configuration()
        .with("onnx/model_q4.onnx", &graph)
        .with("onnx/model_q4.onnx_data", b"weights")
        .with("onnx/Constant_7_attr__value", b"")
        .with("onnx/model_fp16.onnx_data", b"other weights");
    let directory = tempdir().unwrap();
    let download = pull(&serve(repository), &directory).await.unwrap();
    assert_eq!(download.bytes, graph.len() as u64 + 10);

    let target = directory.path().join("name");
    download.move_to(&target).unwrap();
    assert_eq!(names(directory.path()), ["name"]);
    assert_eq!(names(&target), ["config.json", "onnx"]);
    assert_eq!(names(&target.join("onnx")), ["Constant_7_attr__value", "model.onnx", "model_q4.onnx_data"]);
}

#[tokio::test]
async fn download_resumes_as_long_as_it_advances() {
    let server = hub_with(|_, correct| cut(correct, 150));
    assert_eq!(pulled_graph(&server, &tempdir().unwrap()).await, graph());
    assert_eq!(offsets(&server), [None, Some(150), Some(300), Some(450), Some(600), Some(750), Some(900)]);
}

#[tokio::test]
async fn second_command_resumes_and_a_third_fetches_nothing() {
    let mut requests = 0;
    let server = hub_with(move |_, correct| {
        requests += 1;
        match requests {
            1 => cut(correct, 400),
            2..=5 => response(503, "", b""),
            _ => correct,
        }
    });
    let directory = tempdir().unwrap();
    let error = pull(&server, &directory).await.unwrap_err();
    assert_eq!(error.to_string(), "127.0.0.1 responded with 503 Service Unavailable");
    for _ in 0..2 {
        assert_eq!(pulled_graph(&server, &directory).await, graph());
        assert_eq!(offsets(&server)[5..], [Some(400)]);
    }
    assert_eq!(server.requests("config.json").len(), 1);
}

#[tokio::test]
async fn server_that_ignores_the_range_restarts_the_file() {
    let server =
        hub_with(
            |request, correct| {
                if request.offset.is_some() { response(200, "", &graph()) } else { cut(correct, 400) }
            },
        );
    assert_eq!(pulled_graph(&server, &tempdir().unwrap()).await, graph());
}

#[tokio::test]
async fn damaged_earlier_bytes_are_fetched_again() {
    let (server, directory) = (hub_with(|_, correct| correct), tempdir().unwrap());
    let file = pull(&server, &directory).await.unwrap().folder().join(GRAPH);
    for length in [400, 1000, 1001] {
        fs::write(&file, vec![0; length]).unwrap();
        assert_eq!(pulled_graph(&server, &directory).await, graph());
    }
}

#[tokio::test]
async fn wrong_hash_or_size_is_rejected() {
    for length in [1000, 1001] {
        let error = failure(&hub_with(move |_, _| response(200, "", &vec![7; length]))).await;
        assert!(matches!(&error, HubError::Corrupt(path) if path == GRAPH), "{error}");
    }
    let mut repository = configuration().with(GRAPH, &graph());
    repository.0[0].1 = b"[]\n".to_vec();
    assert!(matches!(failure(&serve(repository)).await, HubError::Corrupt(path) if path == "config.json"));
}

#[tokio::test]
async fn token_follows_a_redirect_only_within_the_endpoint() {
    let cdn = Server::start(|_| response(200, "", &graph()));
    let away = format!("location: {}/blob?signature=7\r\n", cdn.url);
    let server = hub_with(move |request, _| match request.target.strip_prefix("/renamed") {
        None => response(307, &format!("location: /renamed{}\r\n", request.target), b""),
        Some(_) => response(302, &away, b""),
    });
    assert_eq!(pulled_graph(&server, &tempdir().unwrap()).await, graph());
    assert!(
        server
            .requests("")
            .iter()
            .all(|request| request.authorization.as_deref() == Some("Bearer hf_secret"))
    );
    assert_eq!(cdn.requests("signature=7")[0].authorization, None);
}

#[tokio::test]
async fn endless_redirects_and_listings_end() {
    let circle = hub_with(|request, _| response(302, &format!("location: {}\r\n", request.target), b""));
    assert!(failure(&circle).await.to_string().contains("more than 10 redirects"));

    let repository = configuration();
    let endless = Server::start(move |request| {
        let page = response(200, "link: </tree/next?page>; rel=next\r\n", b"[]");
        if request.target.contains("/tree/") { page } else { repository.respond(request) }
    });
    assert!(failure(&endless).await.to_string().contains("1000 pages"));
}

#[tokio::test]
async fn paths_from_the_server_stay_in_the_folder() {
    let escaping = configuration().with("../model.onnx", b"x").with("/model.onnx", b"x");
    assert!(matches!(failure(&serve(escaping)).await, HubError::NotExported { .. }));

    let location = "../../../escaped";
    let server =
        serve(configuration().with(GRAPH, &entry(13, location)).with(&format!("onnx/{location}"), b"x"));
    assert!(matches!(failure(&server).await, HubError::MissingData(named) if named == location));
    assert!(server.requests("escaped").is_empty());
}

#[tokio::test]
async fn proxy_is_used_except_for_the_hosts_in_no_proxy() {
    let (proxy, server) = (hub_with(|_, correct| correct), hub_with(|_, correct| correct));
    let variables = [("HF_ENDPOINT", &*server.url), ("HTTP_PROXY", &*proxy.url), ("no_proxy", "127.0.0.1")];
    pull_with(&variables[..2], &tempdir().unwrap()).await.unwrap();
    assert!(proxy.requests(GRAPH)[0].target.starts_with(&server.url) && server.requests("").is_empty());

    pull_with(&variables, &tempdir().unwrap()).await.unwrap();
    assert_eq!((proxy.requests(GRAPH).len(), server.requests(GRAPH).len()), (1, 1));
}

#[tokio::test]
async fn rejections_are_explained_and_not_retried() {
    for (status, headers, expected) in [
        (401, "", "does not exist, or it is private (HTTP 401)"),
        (404, "x-error-code: RepoNotFound\r\n", "does not exist, or it is private (HTTP 404)"),
        (401, "x-error-message: Invalid credentials in Authorization header\r\n", "rejected the token"),
        (403, "x-error-code: GatedRepo\r\n", "is gated"),
        (404, "x-error-code: RevisionNotFound\r\n", "no such revision"),
        (200, "content-type: text/html\r\n", "not the JSON"),
    ] {
        let server = Server::start(move |_| response(status, headers, b"<html>hf_secret"));
        let error = failure(&server).await.to_string();
        assert!(error.contains(expected) && !error.contains("hf_secret"), "{error}");
        assert_eq!(server.requests("").len(), 1);
    }
    let silent = Server::start(|_| Vec::new());
    assert!(matches!(failure(&silent).await, HubError::Network { .. }));
    assert_eq!(silent.requests("").len(), 5);
}

#[tokio::test]
async fn model_larger_than_the_disk_is_not_begun() {
    let mut repository = configuration().with(GRAPH, &graph());
    repository.0[1].0["lfs"]["size"] = json!(u64::MAX);
    let server = serve(repository);
    assert!(matches!(failure(&server).await, HubError::DiskFull { .. }));
    assert!(server.requests(GRAPH).is_empty());
}

#[tokio::test]
async fn two_commands_do_not_share_a_download() {
    let (server, directory) = (hub_with(|_, correct| correct), tempdir().unwrap());
    let _first = pull(&server, &directory).await.unwrap();
    assert!(matches!(pull(&server, &directory).await, Err(HubError::Locked(_))));
}
