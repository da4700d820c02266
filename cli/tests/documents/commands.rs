//! Checks what the manual promises of `explain`, `status` and `list`.

use std::{collections::BTreeSet, net::TcpListener};

use super::{
    pages::{self, Page},
    references::lineside,
    shell::Shell,
};

/// Upper-case names that are not error codes: environment variables, and the enums of Triton's model configuration.
const OTHER_PREFIXES: [&str; 5] = ["CARGO_", "LINESIDE_", "FORMAT_", "KIND_", "TYPE_"];

/// The web UI shows the code of every error response, so the gateway's sources are searched. The codes of faults and
/// stations are enums, which `explain` matches exhaustively.
#[test]
fn explain_knows_every_code_that_the_web_ui_shows() {
    let is_searched = |file: &&Page| {
        file.path.starts_with("gateway/") && !file.path.contains("test") && !file.path.contains("generated")
    };
    let files = pages::with_extensions(&["rs", "js"]);
    let codes: BTreeSet<_> = files.iter().filter(is_searched).flat_map(error_codes).collect();
    for code in ["NOT_FOUND", "CAMERA_LOGIN", "camera_no_image", "invalid_api_key"] {
        assert!(codes.contains(code), "the search misses {code}");
    }
    for code in codes {
        assert!(lineside(&["explain", code]).contains("fix: "), "{code}");
    }
}

/// The string literals of a source file that look like error codes.
fn error_codes(file: &Page) -> Vec<&str> {
    let product = file.text.split("mod tests {").next().unwrap_or_default();
    let pieces: Vec<_> = product.split('"').collect();
    let is_code = |before: &str, word: &str| {
        let before = before.trim_end().lines().next_back().unwrap_or_default();
        if word.chars().all(|c| c.is_ascii_uppercase() || c == '_') {
            let is_other = OTHER_PREFIXES.iter().any(|prefix| word.starts_with(prefix));
            !is_other && (word.contains('_') || before.contains("StatusCode::"))
        } else {
            let is_of_openai = file.path.ends_with("openai/errors.rs") && !word.ends_with("_error");
            let is_snake_case =
                word.contains('_') && word.chars().all(|c| c.is_ascii_lowercase() || c == '_');
            is_snake_case && (is_of_openai || before.contains("error.code"))
        }
    };
    let words = pieces.windows(2).filter(|pair| pair[1].starts_with(char::is_alphabetic));
    words.filter(|pair| is_code(pair[0], pair[1])).map(|pair| pair[1]).collect()
}

#[test]
fn status_counts_stations_and_a_model_named_list_is_reachable() {
    let camera = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = camera.local_addr().expect("it is bound");
    let settings = format!(
        "member.name = 'press'\n\
         [[stations]]\nname = 'eye'\nmember = 'press'\nmodel = 'add'\ncamera = 'http://{address}'\ncamera_delay = '0s'"
    );
    let mut shell = Shell::new();
    shell.run(&format!("echo \"{settings}\" > ~/press.toml"));
    for command in [
        "mkdir ~/models; cp -r models/repository/add ~/models",
        "lineside up --config ~/press.toml --models ~/models",
        // The camera never responds, so the cluster may be degraded.
        "(lineside status || true) | grep 'stations 1 of 1 running'",
        "lineside models list --json | grep '\"add\"'",
        "cp -r models/repository/add ~/models/list",
        "lineside models --json | grep '\"list\"'",
    ] {
        shell.run(command);
    }
    let shown = shell.run("lineside models list --json");
    let models: Vec<serde_json::Value> = serde_json::from_str(&shown).expect("a JSON array");
    assert!(models.len() == 1 && shown.contains("\"list\""), "{shown}");
}
