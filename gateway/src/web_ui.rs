//! Serves the web UI's files from `gateway/web`, which are embedded in the binary.

use std::{io::Write as _, sync::OnceLock};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::{HeaderValue, StatusCode, header, request::Parts};
use lineside_gateway_core::{
    errors::Rejection,
    transport::{compression, response::HttpResponse},
};

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const IMAGE: &str = "image/svg+xml";
const PNG: &str = "image/png";

/// The Content Security Policy. It allows the UI's own files, requests to this gateway, and images that the user
/// selects. Trusted Types ensure that no string becomes markup, whatever the scripts do.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' blob:; \
                      form-action 'none'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

/// The placeholder for the module preload links.
const MODULES: &str = "<!-- modules -->";

/// The modules that a browser fetches only for its own language.
const TRANSLATIONS: [&str; 2] = ["de.js", "zh.js"];

/// The name prefixes of the modules that are fetched only when their view is opened.
const ON_DEMAND: [&str; 5] = ["setup", "keys", "requests", "usage", "logs"];

/// Makes the UI warn that its timings come from an unoptimised binary.
const UNOPTIMISED: &str = if cfg!(debug_assertions) { "<meta name=\"unoptimised\">\n" } else { "" };

macro_rules! files {
    ($($name:literal: $media:ident),* $(,)?) => {
        [$(($name, $media, include_bytes!(concat!("../web/", $name)).as_slice())),*]
    };
}

/// Each file with its name and type. The first is the page itself, at `/`.
const FILES: [(&str, &str, &[u8]); 69] = files![
    "index.html": HTML,
    "page.css": STYLE,
    "icon.svg": IMAGE,
    "main.js": SCRIPT,
    "dom.js": SCRIPT,
    "live.js": SCRIPT,
    "words.js": SCRIPT,
    "en.js": SCRIPT,
    "de.js": SCRIPT,
    "zh.js": SCRIPT,
    "health.js": SCRIPT,
    "chart.js": SCRIPT,
    "overview.js": SCRIPT,
    "path.js": SCRIPT,
    "alarms.js": SCRIPT,
    "stations.js": SCRIPT,
    "station-panels.js": SCRIPT,
    "standby.js": SCRIPT,
    "live-image.js": SCRIPT,
    "setup.js": SCRIPT,
    "setup-draft.js": SCRIPT,
    "setup-camera.js": SCRIPT,
    "setup-images.js": SCRIPT,
    "setup-teach.js": SCRIPT,
    "setup-plc.js": SCRIPT,
    "setup-review.js": SCRIPT,
    "setup-recipes.js": SCRIPT,
    "setup-collect.js": SCRIPT,
    "setup-compare.js": SCRIPT,
    "setup-history.js": SCRIPT,
    "setup-region.js": SCRIPT,
    "setup-sharpness.js": SCRIPT,
    "report.js": SCRIPT,
    "recipes.js": SCRIPT,
    "enlarge.js": SCRIPT,
    "selection.js": SCRIPT,
    "tabs.js": SCRIPT,
    "stored-key.js": SCRIPT,
    "parts.js": SCRIPT,
    "part.js": SCRIPT,
    "records.js": SCRIPT,
    "figure.js": SCRIPT,
    "resource.js": SCRIPT,
    "retry.js": SCRIPT,
    "run-screen.js": SCRIPT,
    "widgets.js": SCRIPT,
    "login.js": SCRIPT,
    "keys.js": SCRIPT,
    "usage.js": SCRIPT,
    "logs.js": SCRIPT,
    "upload.js": SCRIPT,
    "versions.js": SCRIPT,
    "dependents.js": SCRIPT,
    "trend.js": SCRIPT,
    "machines.js": SCRIPT,
    "models.js": SCRIPT,
    "try.js": SCRIPT,
    "tasks.js": SCRIPT,
    "trial.js": SCRIPT,
    "prediction.js": SCRIPT,
    "try-chat.js": SCRIPT,
    "try-image.js": SCRIPT,
    "try-table.js": SCRIPT,
    "try-tensors.js": SCRIPT,
    "try-text.js": SCRIPT,
    "snippets.js": SCRIPT,
    "requests.js": SCRIPT,
    "jobs.js": SCRIPT,
    "upstreams.js": SCRIPT,
];

macro_rules! samples {
    ($($name:literal: $path:literal),* $(,)?) => {
        [$(($name, PNG, include_bytes!(concat!("../../models/samples/", $path)).as_slice())),*]
    };
}

/// A good and a bad part for each sample model. They are fetched only when the user selects one.
const SAMPLES: [(&str, &str, &[u8]); 4] = samples![
    "surface-defects-ok.png": "surface-defects/ok-00.png",
    "surface-defects-nok.png": "surface-defects/scratch-00.png",
    "tray-inspection-ok.png": "tray-inspection/good.png",
    "tray-inspection-nok.png": "tray-inspection/scratched.png",
];

fn all_files() -> impl Iterator<Item = (&'static str, &'static str, &'static [u8])> {
    FILES.into_iter().chain(SAMPLES)
}

/// A file as it is sent.
struct File {
    media: &'static str,
    plain: Bytes,
    gzipped: Bytes,
    /// The entity tag, with which browsers revalidate their copy.
    tag: HeaderValue,
}

impl File {
    fn new(media: &'static str, contents: &[u8]) -> Self {
        let hash = digest(&SHA256, contents);
        let tag = hex::encode(&hash.as_ref()[..8]);
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(contents).expect("writing to memory does not fail");
        Self {
            media,
            plain: Bytes::copy_from_slice(contents),
            gzipped: encoder.finish().expect("writing to memory does not fail").into(),
            tag: HeaderValue::try_from(format!("\"{tag}\"")).expect("digits are legal"),
        }
    }
}

/// Each file is compressed on its first request, which takes a millisecond at most.
static CACHE: [OnceLock<File>; FILES.len() + SAMPLES.len()] = [const { OnceLock::new() }; _];

/// Serves the file that the path names, or the index page at `/`.
///
/// # Errors
/// 404: there is no such file.
pub(crate) fn file(head: &Parts) -> Result<HttpResponse, Rejection> {
    let name = head.uri.path().trim_end_matches('/').rsplit('/').next().filter(|name| !name.is_empty());
    let found = all_files().enumerate().find(|(_, (own, ..))| name.is_none_or(|name| name == *own));
    let (at, (_, media, contents)) = found.ok_or_else(|| {
        Rejection::new(StatusCode::NOT_FOUND, "NOT_FOUND", "the web UI has no file of this name; open /")
    })?;
    // The page's URLs are relative, so that they work under a proxy's path prefix, and only from the root.
    if at == 0 && name.is_some() {
        let headers = vec![(header::LOCATION, HeaderValue::from_static("../"))];
        return Ok(HttpResponse { headers, ..HttpResponse::text(StatusCode::FOUND, "", Bytes::new()) });
    }
    let File { media, plain, gzipped, tag } = CACHE[at].get_or_init(|| match at {
        0 => {
            let head = modules() + UNOPTIMISED;
            File::new(media, String::from_utf8_lossy(contents).replace(MODULES, &head).as_bytes())
        }
        _ => File::new(media, contents),
    });
    let headers = [
        (header::ETAG, tag.clone()),
        // Always revalidate, since an upgrade can change the file.
        (header::CACHE_CONTROL, HeaderValue::from_static("no-cache")),
        (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)),
        (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (header::VARY, HeaderValue::from_static("accept-encoding")),
    ];
    let is_cached = head.headers.get_all(header::IF_NONE_MATCH).iter().any(|known| matches_etag(known, tag));
    let accepts_gzip = compression::accepted(&head.headers).takes_gzip();
    let mut response = match (is_cached, accepts_gzip) {
        (true, _) => HttpResponse::text(StatusCode::NOT_MODIFIED, "", Bytes::new()),
        (false, true) => HttpResponse::text(StatusCode::OK, media, gzipped.clone()),
        (false, false) => HttpResponse::text(StatusCode::OK, media, plain.clone()),
    };
    response.headers.extend(headers);
    if accepts_gzip && !is_cached {
        response.headers.push((header::CONTENT_ENCODING, HeaderValue::from_static("gzip")));
    }
    Ok(response)
}

/// Returns whether an `If-None-Match` value matches `tag`. Weak tags match too, since a proxy that recompresses the
/// file weakens its tag.
fn matches_etag(known: &HeaderValue, tag: &HeaderValue) -> bool {
    let known = known.to_str().unwrap_or_default().split(',');
    known.map(|etag| etag.trim().trim_start_matches("W/")).any(|etag| etag == tag)
}

/// Returns preload links for the initial modules, which a browser would otherwise discover one by one.
fn modules() -> String {
    let names = FILES
        .iter()
        .filter(|(name, media, _)| {
            let is_on_demand = ON_DEMAND.iter().any(|prefix| name.starts_with(prefix));
            *media == SCRIPT && !TRANSLATIONS.contains(name) && !is_on_demand
        })
        .map(|(name, ..)| name);
    names.map(|name| format!("<link rel=\"modulepreload\" href=\"page/{name}\">\n")).collect()
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    /// The size budget of the first load, which must be quick even on factory Wi-Fi. It excludes the samples.
    const GZIPPED_BYTES_MAX: usize = 150_000;

    fn get(path: &str, headers: &[(HeaderName, &str)]) -> Result<HttpResponse, Rejection> {
        let mut request = http::Request::get(path);
        for (name, value) in headers {
            request = request.header(name, *value);
        }
        file(&request.body(()).expect("a request").into_parts().0)
    }

    /// Returns `entry` and its transitive static imports.
    fn imported_by(entry: &'static str) -> Vec<&'static str> {
        let (mut all, mut waiting) = (Vec::new(), vec![entry]);
        while let Some(name) = waiting.pop() {
            if all.contains(&name) {
                continue;
            }
            all.push(name);
            let file = FILES.into_iter().find(|(own, ..)| *own == name);
            let (_, _, contents) = file.unwrap_or_else(|| panic!("{name} is not served"));
            let imports = std::str::from_utf8(contents).expect("a text").split(" from \"./").skip(1);
            waiting.extend(imports.filter_map(|rest| rest.split('"').next()));
        }
        all
    }

    #[test]
    fn the_first_load_is_small_and_names_its_modules() {
        let sizes: Vec<_> = all_files()
            .enumerate()
            .map(|(at, (name, ..))| {
                let path = if at == 0 { "/".to_owned() } else { format!("/page/{name}") };
                assert_eq!(get(&path, &[]).expect("it is there").status, StatusCode::OK, "{path}");
                CACHE[at].get().expect("it was asked for").gzipped.len()
            })
            .collect();
        let first = imported_by("main.js");
        let on_demand =
            ["setup.js", "keys.js", "requests.js", "usage.js", "logs.js"].map(imported_by).concat();
        let (translations, mut common): (Vec<_>, Vec<_>) =
            FILES.iter().zip(sizes).partition(|((name, ..), _)| TRANSLATIONS.contains(name));
        common.retain(|((name, media, _), _)| *media != SCRIPT || first.contains(name));
        let largest = translations.iter().map(|(_, size)| size).max();
        let bytes: usize = common.iter().map(|(_, size)| size).chain(largest).sum();
        assert!(bytes < GZIPPED_BYTES_MAX, "{bytes} bytes");
        let page = std::str::from_utf8(&CACHE[0].get().expect("it was asked for").plain).expect("a text");
        for (name, media, contents) in FILES {
            let text = std::str::from_utf8(contents).expect("a text");
            let is_named = page.contains(&format!("\"page/{name}\""));
            assert!(media != SCRIPT || is_named == first.contains(&name), "{name}");
            let is_used = is_named || on_demand.contains(&name) || TRANSLATIONS.contains(&name);
            assert!(media != SCRIPT || is_used, "nothing imports {name}");
            let text = text.replace("https://${location.host}", "");
            assert!(!text.contains("https://") && !text.contains("//cdn"), "{name} names another host");
        }
    }

    #[test]
    fn a_browser_that_has_a_file_is_not_sent_it_again() {
        let first = get("/page/main.js", &[(header::ACCEPT_ENCODING, "gzip, br")]).expect("a file");
        let header =
            |response: &HttpResponse, name| response.headers.iter().find(|(own, _)| own == name).cloned();
        assert!(header(&first, &header::CONTENT_ENCODING).is_some());
        let (_, tag) = header(&first, &header::ETAG).expect("a tag");
        let tag = tag.to_str().expect("a text");
        for known in [tag.to_owned(), format!("\"other\", W/{tag}")] {
            let again = get("/page/main.js", &[(header::IF_NONE_MATCH, &known)]).expect("an answer");
            assert_eq!(again.status, StatusCode::NOT_MODIFIED, "{known}");
        }
        assert_eq!(get("/page/index.html", &[]).expect("a redirect").status, StatusCode::FOUND);
        let other = get("/page/main.js", &[(header::IF_NONE_MATCH, "\"other\"")]).expect("a file");
        assert_eq!(other.status, StatusCode::OK);
        assert_eq!(
            get("/page/other.js", &[]).err().map(|rejection| rejection.status),
            Some(StatusCode::NOT_FOUND)
        );
    }
}
