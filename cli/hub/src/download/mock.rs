//! An HTTP server on loopback, and the routes of a hub with one repository, `owner/name`.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    sync::Arc,
    thread,
};

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::Mutex;
use serde_json::{Value, json};

pub(super) const COMMIT: &str = "751bff37182d3f1213fa05d7196b954e230abad9";

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) target: String,
    /// The first byte of the requested range.
    pub(super) offset: Option<usize>,
    pub(super) authorization: Option<String>,
}

/// Responds to one request on each connection, until the process ends.
pub(super) struct Server {
    pub(super) url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    pub(super) fn start(mut respond: impl FnMut(&Request) -> Vec<u8> + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server =
            Self { url: format!("http://{}", listener.local_addr().unwrap()), requests: Arc::default() };
        let requests = Arc::clone(&server.requests);
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let request = read(&stream);
                requests.lock().push(request.clone());
                let _closed = stream.write_all(&respond(&request));
            }
        });
        server
    }

    /// The requests whose target ends like this.
    pub(super) fn requests(&self, end: &str) -> Vec<Request> {
        self.requests.lock().iter().filter(|request| request.target.ends_with(end)).cloned().collect()
    }
}

fn read(stream: &TcpStream) -> Request {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let lines: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let header = |start: &str| lines.iter().find_map(|line| line.strip_prefix(start));
    Request {
        target: lines[0].split(' ').nth(1).unwrap().to_owned(),
        offset: header("range: bytes=").map(|range| range.trim_end_matches('-').parse().unwrap()),
        authorization: header("authorization: ").map(str::to_owned),
    }
}

/// Each of `headers` ends with CRLF.
pub(super) fn response(status: u16, headers: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n{headers}\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

/// The listing's entry of a file in Git LFS.
pub(super) fn lfs(path: &str, content: &[u8]) -> Value {
    let lfs = json!({"oid": hex::encode(digest(&SHA256, content).as_ref()), "size": content.len(), "pointerSize": 133});
    json!({"type": "file", "oid": "0".repeat(40), "size": content.len(), "lfs": lfs, "path": path})
}

/// The files of the repository: the entry and the content of each.
#[derive(Clone)]
pub(super) struct Repository(pub(super) Vec<(Value, Vec<u8>)>);

impl Repository {
    pub(super) fn with(mut self, path: &str, content: &[u8]) -> Self {
        self.0.push((lfs(path, content), content.to_vec()));
        self
    }

    /// Responds as the hub does, with one entry on each page of the listing.
    pub(super) fn respond(&self, request: &Request) -> Vec<u8> {
        let target = &request.target;
        if target.ends_with("/api/models/owner/name/revision/main") {
            return response(200, "", json!({"sha": COMMIT}).to_string().as_bytes());
        }
        if target.contains(&format!("/api/models/owner/name/tree/{COMMIT}?recursive=true")) {
            let page: usize = target.split_once("cursor=").map_or(0, |(_, page)| page.parse().unwrap());
            let link = format!(
                "link: <https://hub.invalid/tree?recursive=true&cursor={}>; rel=\"next\"\r\n",
                page + 1
            );
            let link = if page + 1 < self.0.len() { &link } else { "" };
            return response(200, link, json!([self.0[page].0]).to_string().as_bytes());
        }
        let (_, path) = target.split_once(&format!("/owner/name/resolve/{COMMIT}/")).unwrap();
        let (_, content) = self.0.iter().find(|(entry, _)| entry["path"] == path).unwrap();
        let Some(offset) = request.offset else { return response(200, "", content) };
        let range = format!("content-range: bytes {offset}-{}/{}\r\n", content.len() - 1, content.len());
        response(206, &range, &content[offset..])
    }
}
