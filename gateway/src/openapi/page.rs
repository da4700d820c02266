//! The API documentation page: a single file without external resources.
//!
//! The page lists the operations without JavaScript. With JavaScript, it loads `/openapi.json` and can send requests.

use lineside_gateway_core::endpoints::{Operation, operations};

use super::document::TAGS;

const PAGE: &str = include_str!("page.html");

/// The placeholder for the list of operations.
const LIST: &str = "<!-- operations -->";

/// The placeholder for the per-response nonce of the page's script and style.
const NONCE: &str = "{{nonce}}";

/// Returns the Content Security Policy, which allows the script and style with `nonce`, and requests to this gateway.
pub(super) fn policy(nonce: &str) -> String {
    format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; connect-src 'self'; \
         img-src data:; form-action 'none'; base-uri 'none'; frame-ancestors 'none'"
    )
}

/// Renders the page with the nonce of its [`policy`].
pub(super) fn page(nonce: &str) -> String {
    PAGE.replace(LIST, &list()).replace(NONCE, nonce)
}

/// Renders all operations and their descriptions, grouped by tag.
fn list() -> String {
    let mut html = String::new();
    for (tag, about) in TAGS {
        html += &format!("<section><h2>{}</h2><p>{}</p><dl>", escaped(tag), escaped(about));
        for operation in operations().filter(|operation| operation.tag == tag) {
            html += &entry(operation);
        }
        html += "</dl></section>\n";
    }
    html
}

fn entry(operation: &Operation) -> String {
    let verb = operation.verb.as_str().to_ascii_uppercase();
    let paths: Vec<_> =
        operation.paths.iter().map(|path| format!("<code>{}</code>", escaped(path))).collect();
    let paths = paths.join(", ");
    let summary = escaped(operation.summary);
    let text = escaped(operation.text);
    format!("<dt><b>{verb}</b> {paths}</dt><dd>{summary}. {text}</dd>\n")
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
