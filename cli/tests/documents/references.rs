//! Generates the reference pages' lists and the sample settings files from the binary's own output.
//!
//! A test fails when its file is stale. `UPDATE_REFERENCES=1 cargo test --workspace --test integration documents::references`
//! rewrites the files.

use std::{collections::BTreeMap, fs, net::TcpListener, process::Command};

use lineside_gateway_api::{ollama, openai};
use lineside_gateway_core::inference::{self, Field, Treatment};
use serde_json::Value;

use super::{COLUMNS_MAX, pages, shell::Shell};

/// Set to rewrite stale files instead of failing.
const UPDATE: &str = "UPDATE_REFERENCES";

/// The line that ends a generated block, which begins with `<!-- generated: NAME -->`.
const END: &str = "<!-- end -->";

/// The sections of the metrics page, with the prefixes of their metrics. The first match wins.
const METRIC_GROUPS: &[(&str, &str)] = &[
    ("requests", "http_ websocket rate_limited busy callers_ key_requests tls_ trace_"),
    ("failover", "infer_attempts failovers tries stalls hedges_ opinions_ ejections panic_"),
    ("inference", "infer_ model verdicts"),
    ("members", "degraded diagnostics member node_ link_ clock_ gossip_ discovery_ backup_ disk_"),
    ("certificates", "ca_ certificate_ web_certificate_ trust_"),
    ("jobs", "jobs_ broker_"),
    ("stations", "station_"),
    ("quality", "part quality_"),
    ("records", "records_"),
    ("upstreams", "upstream_ route_"),
    ("process", "process_"),
];

/// Allowed values that a setting's meaning implies.
const OBVIOUS_VALUES: &[&str] = &[
    "true or false",
    "the path of a file",
    "a directory",
    "a name",
    "the name of a model",
    "the name of a queue",
    "the name of a stream",
    "the name of a group",
    "a name of 1 to 48 letters, digits, '-', '_' or '.'",
];

/// Kinds of value that a range's bounds show.
const RANGE_KINDS: [&str; 3] = ["a whole number from ", "a duration from ", "a size from "];

/// The lines of a page's generated blocks, by block name.
type Blocks = BTreeMap<String, Vec<String>>;

#[test]
fn settings_are_current() {
    let sample = lineside(&["config", "show", "--default"]);
    check_file("deploy/config/lineside.toml", &sample);
    let (mut blocks, mut section, mut comment) = (Blocks::new(), "", Vec::<&str>::new());
    // The keys of arrays of tables are commented out.
    for line in sample.lines().map(|line| line.trim_start_matches("# ")) {
        if let Some(name) = section_name(line) {
            section = name;
            comment.clear();
        } else if comment.last().is_some_and(|last| last.starts_with("Allowed: ")) {
            let (key, default) = line.split_once(" = ").expect("a key follows its allowed values");
            let about = concise(&comment.join(" "), default);
            let item = format!("- `{section}.{key}` = `{default}`: {}", linked(about.trim()));
            blocks.entry(section.to_owned()).or_default().push(wrapped(&item));
            comment.clear();
        } else {
            comment.push(line);
        }
    }
    check_page("docs/reference/settings.md", "", &blocks);
}

/// Shortens a setting's description: omits the allowed values that its default, its meaning or the page's introduction
/// already shows.
fn concise(about: &str, default: &str) -> String {
    let Some((meaning, allowed)) = about.rsplit_once(" Allowed: ") else { return about.to_owned() };
    let allowed = allowed.trim_end_matches('.');
    let allowed = allowed.strip_suffix(format!(", or {default}").as_str()).unwrap_or(allowed);
    if OBVIOUS_VALUES.contains(&allowed) {
        return meaning.to_owned();
    }
    let range = RANGE_KINDS.iter().find_map(|kind| allowed.strip_prefix(*kind));
    let Some(range) = range.filter(|range| range.contains(" to ")) else {
        return format!("{meaning} Allowed: {allowed}.");
    };
    let (bounds, example) = range.split_once(", for example \"").unwrap_or((range, ""));
    let rest = example.split_once('"').map_or("", |(_, rest)| rest);
    format!("{meaning} Allowed: {bounds}{rest}.")
}

#[test]
fn model_settings_are_current() {
    let sample = lineside(&["models", "settings"]);
    check_file("deploy/config/model.toml", &sample);
    let mut blocks = Blocks::new();
    // Sections follow the file's introduction, and each begins with a line about itself.
    for lines in sample.split("\n\n").skip(1).map(|section| section.lines().skip(1)) {
        let (mut section, mut comment) = ("top", Vec::new());
        for line in lines {
            let code = line.trim_start_matches('#');
            if let Some(words) = line.strip_prefix("# ") {
                comment.push(words);
            } else if let Some(name) = section_name(code) {
                section = name;
            } else {
                let (key, value) = code.split_once(" = ").expect("a key with a value");
                let (text, value) = (std::mem::take(&mut comment).join(" "), format!("`{value}`"));
                let (about, default) =
                    text.split_once(" Default: ").unwrap_or((text.as_str(), value.as_str()));
                let row = format!("| `{key}` | {} | {} |", default.trim_end_matches('.'), linked(about));
                blocks.entry(section.to_owned()).or_default().push(row);
            }
        }
    }
    // The page lists the keys that all text models share only once.
    let shared = blocks["rerank"][..4].to_vec();
    for section in ["classify", "embed"] {
        let rows = blocks.get_mut(section).expect("the sample has this section");
        assert!(rows.starts_with(&shared), "[{section}] does not begin like [rerank]");
        rows.retain(|row| !shared.contains(row));
    }
    check_page("docs/reference/model-toml.md", "| Key | Default | Meaning |\n|---|---|---|\n", &blocks);
}

#[test]
fn errors_are_current() {
    let errors: Vec<Value> =
        serde_json::from_str(&lineside(&["explain", "-o", "json"])).expect("a JSON array");
    let row = |error: &Value| {
        let [code, means, remedy] =
            ["code", "means", "remedy"].map(|key| error[key].as_str().expect("a string"));
        format!("| {} | `{code}` | {means} | {remedy} |", error["status"])
    };
    let mut rows: Vec<_> = errors.iter().map(row).collect();
    rows.sort();
    let head = "| Status | Code | Meaning | Fix |\n|---|---|---|---|\n";
    check_page("docs/reference/errors.md", head, &Blocks::from([("errors".to_owned(), rows)]));
}

#[test]
fn generation_fields_are_current() {
    let tables = [
        ("shared", inference::SHARED_FIELDS),
        ("messages", inference::MESSAGES_FIELDS),
        ("prompt", inference::PROMPT_FIELDS),
        ("chat", openai::CHAT_FIELDS),
        ("completions", openai::COMPLETION_FIELDS),
        ("responses", openai::RESPONSES_FIELDS),
        ("ollama-chat", ollama::CHAT_FIELDS),
        ("ollama-message", ollama::MESSAGE_FIELDS),
        ("ollama-generate", ollama::GENERATE_FIELDS),
        ("ollama-options", ollama::OPTION_FIELDS),
    ];
    let blocks = tables.map(|(name, fields)| (name.to_owned(), field_lists(fields)));
    check_page("docs/reference/generation-fields.md", "", &Blocks::from(blocks));
}

/// Lists a table's fields by treatment, each rejected one with its first neutral value.
fn field_lists(fields: &[Field]) -> Vec<String> {
    let mut lists = BTreeMap::<&str, Vec<String>>::new();
    for Field { name, treatment } in fields {
        let (list, neutral) = match treatment {
            Treatment::Honoured => ("Honoured", None),
            Treatment::Ignored(_) => ("Ignored", None),
            Treatment::Rejected { neutral, .. } => ("Rejected", neutral.first()),
        };
        let neutral = neutral.map(|json| format!(" (`{json}`)")).unwrap_or_default();
        lists.entry(list).or_default().push(format!("`{name}`{neutral}"));
    }
    lists.iter().map(|(list, names)| wrapped(&format!("- {list}: {}", names.join(", ")))).collect()
}

#[test]
fn commands_are_current() {
    let mut blocks = Blocks::new();
    for (group, name, purpose) in commands(&["--help"]) {
        let subcommands: Vec<_> =
            commands(&[name.as_str(), "--help"]).iter().map(|(_, name, _)| format!(" `{name}`")).collect();
        blocks.entry(group).or_default().push(format!("| `{name}` | {purpose} |{} |", subcommands.join(",")));
    }
    check_page("docs/reference/commands.md", "| Command | Purpose | Subcommands |\n|---|---|---|\n", &blocks);
}

/// The group, name and purpose of each command in the help that these arguments print.
fn commands(arguments: &[&str]) -> Vec<(String, String, String)> {
    let help = lineside(arguments);
    let listed = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let listed: Vec<_> = listed.take_while(|line| line.is_empty() || line.starts_with(' ')).collect();
    let (mut group, mut found) = (String::new(), Vec::new());
    // A long description continues on lines that are indented further.
    for line in listed.join("\n").replace("\n   ", " ").lines() {
        let words: Vec<_> = line.split_whitespace().collect();
        match words[..] {
            [] | ["help", ..] => {}
            [heading] => group = heading.trim_end_matches(':').to_lowercase(),
            [name, ..] => found.push((group.clone(), name.to_owned(), words[1..].join(" "))),
        }
    }
    found
}

#[test]
fn metrics_are_current() {
    let metrics = all_metrics();
    let mut blocks = Blocks::new();
    for family in metrics.split("# HELP ").skip(1) {
        let mut lines = family.lines();
        let (name, help) = lines.next().and_then(|line| line.split_once(' ')).expect("a name and its help");
        let kind = lines.next().and_then(|line| line.rsplit(' ').next()).expect("a TYPE line");
        let sample =
            lines.find(|line| !line.starts_with('#')).unwrap_or_else(|| panic!("{name} has no sample"));
        let labels: Vec<_> =
            sample.split(['{', ',']).filter_map(|pair| Some(pair.split_once("=\"")?.0)).collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        let suffix = if kind == "counter" { "_total" } else { "" };
        let is_of = |prefix: &str| name.trim_start_matches("lineside_").starts_with(prefix);
        let group = METRIC_GROUPS.iter().find(|(_, prefixes)| prefixes.split(' ').any(is_of));
        let (group, _) = group.unwrap_or_else(|| panic!("add {name} to METRIC_GROUPS"));
        let row = format!("| `{name}{suffix}{labels}` | {kind} | {} |", help.trim_end_matches('.'));
        blocks.entry((*group).to_owned()).or_default().push(row);
    }
    for rows in blocks.values_mut() {
        rows.sort();
    }
    // Some metrics exist only while a feature is in use.
    let sources = pages::with_extensions(&["rs"]);
    for file in
        sources.iter().filter(|file| file.path.starts_with("gateway/") && file.path.contains("src/metrics"))
    {
        let literals = file.text.split("\"lineside_").skip(1).filter_map(|rest| rest.split_once('"'));
        for (name, _) in literals.filter(|(name, _)| name.chars().all(|c| c.is_ascii_lowercase() || c == '_'))
        {
            assert!(metrics.contains(name), "all_metrics does not make a member export lineside_{name}");
        }
    }
    check_page("docs/reference/metrics.md", "| Name | Type | Meaning |\n|---|---|---|\n", &blocks);
}

/// A command that takes a method, a path and the file of a body, and prints the response. The tests do not require curl.
const HTTP: &str = r#"python3 -c '
import http.client, sys
method, path, body = sys.argv[1:]
gateway = http.client.HTTPConnection("localhost:8080")
gateway.request(method, path, open(body, "rb").read() or None)
response = gateway.getresponse()
sys.stdout.buffer.write(response.read())
sys.exit(response.status != 200)'"#;

/// `/metrics` of a member that has a sample of every metric: it has a peer, HTTPS, a watched folder, a verdict, a route,
/// a station and a problem, because its NATS server never responds.
fn all_metrics() -> String {
    let nats = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let nats_address = nats.local_addr().expect("it is bound");
    let mut shell = Shell::new();
    let settings = format!(
        "member.name = 'press'\ngateway.tls = 'cluster'\njobs.nats = ['nats://{nats_address}']\n\
         [[brokers]]\nname = 'in'\nkind = 'folder'\nurl = '$HOME/in'\nmodel = 'add'\n\
         [[upstreams]]\nname = 'hq'\nurls = 'http://{nats_address}'\nprotocol = 'oip'\nrequests_per_day = 9\n\
         [[stations]]\nname = 'eye'\nmember = 'press'\nmodel = 'add'\nrecord = true\ncamera = 'http://{nats_address}'\n\
         camera_delay = '0s'\n\
         [[stations]]\nname = 'two'\nmember = 'press'\nstandby = 'weld'\nrecord = true\ncamera = 'http://{nats_address}'\n\
         camera_delay = '0s'\n\
         [[routes]]\nmodel = 'add'\n[[routes.targets]]\nupstream = 'hq'\nwhen = ['full']"
    );
    shell.run(&format!("mkdir ~/in; echo \"{settings}\" > ~/all.toml"));
    for command in [
        "lineside up --config ~/all.toml --models models/repository",
        "$(lineside token create) --name weld --data-dir ~/weld --listen 0.0.0.0:7444 --http 0.0.0.0:8081",
        "(umask 077; echo four plain words > ~/passphrase); lineside backup ~/backups --passphrase-file ~/passphrase",
    ] {
        shell.run(command);
    }
    shell.run(&format!(
        "{HTTP} POST /v2/models/surface-defects/predict models/samples/surface-defects/ok-00.png"
    ));
    shell.run(&format!(
        "{HTTP} GET /metrics /dev/null > ~/metrics
         for late in disk_free backup_age clock_ahead diagnostics web_certificate jobs_copied broker_up station_camera_up station_active; do
             grep -q ^lineside_$late ~/metrics
         done
         cat ~/metrics",
    ))
}

/// Runs the binary, which must succeed, and returns its output.
pub(super) fn lineside(arguments: &[&str]) -> String {
    let output =
        Command::new(env!("CARGO_BIN_EXE_lineside")).args(arguments).output().expect("the binary runs");
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// The name in a line that is `[name]` or `[[name]]`.
fn section_name(line: &str) -> Option<&str> {
    (line.starts_with('[') && line.ends_with(']') && !line.contains(' '))
        .then(|| line.trim_matches(['[', ']']))
}

/// Turns the paths of the manual's pages into links with the page's title.
fn linked(text: &str) -> String {
    let word = |word: &str| {
        let path = word.trim_end_matches('.');
        let Some(target) = path.strip_prefix("docs/") else { return word.to_owned() };
        let page = pages::read(path.split_once('#').map_or(path, |(file, _)| file));
        let title = page.lines().next().expect("a title").trim_start_matches("# ");
        format!("[{title}](../{target}){}", &word[path.len()..])
    };
    text.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

/// Wraps a list item at the manual's width.
fn wrapped(item: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in item.split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < COLUMNS_MAX => *line = format!("{line} {word}"),
            Some(_) => lines.push(format!("  {word}")),
            None => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

/// Checks that a page has exactly these blocks, each below the table header `head`.
fn check_page(path: &str, head: &str, blocks: &Blocks) {
    let mut page = pages::read(path);
    for (name, lines) in blocks {
        let begin = format!("<!-- generated: {name} -->");
        let (before, rest) =
            page.split_once(&begin).unwrap_or_else(|| panic!("{path} lacks {begin} and {END}"));
        let (_, after) = rest.split_once(END).expect("a block ends");
        page = format!("{before}{begin}\n\n{head}{}\n\n{END}{after}", lines.join("\n"));
    }
    assert_eq!(page.matches(END).count(), blocks.len(), "{path} has a block that nothing generates");
    check_file(path, &page);
}

fn check_file(path: &str, generated: &str) {
    let present = pages::read(path);
    if present == generated {
        return;
    }
    let differs = present.lines().zip(generated.lines()).find(|(present, generated)| present != generated);
    assert!(
        std::env::var_os(UPDATE).is_some(),
        "{path} is stale: run `{UPDATE}=1 cargo test --workspace --test integration documents::references`\n{differs:#?}"
    );
    fs::write(pages::root().join(path), generated).expect("the repository is writable");
}
