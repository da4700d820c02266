//! Parses the name of a model on Hugging Face. Pure.

use std::{fmt, str::FromStr};

use percent_encoding::percent_decode_str;

const HOSTS: [&str; 3] = ["hf.co", "huggingface.co", "www.huggingface.co"];

/// The hub's own limit for the name of an owner or a repository, in bytes.
const NAME_BYTES_MAX: usize = 96;

const EXPECTED: &str =
    "write hf.co/OWNER/NAME or hf.co/OWNER/NAME:VARIANT, or paste the URL of a model on Hugging Face";

/// `hf.co/OWNER/NAME[:VARIANT]`, or the URL of a repository, or of a directory or file in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    pub(crate) owner: String,
    pub(crate) name: String,
    /// A branch, a tag or a commit.
    pub(crate) revision: String,
    /// A variant, or the path of a file or directory.
    pub(crate) variant: Option<String>,
}

impl Reference {
    /// Whether it names a commit, whose files never change.
    #[must_use]
    pub fn is_pinned(&self) -> bool {
        self.revision.len() == 40 && self.revision.bytes().all(|byte| byte.is_ascii_hexdigit())
    }
}

impl FromStr for Reference {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse(text).ok_or_else(|| EXPECTED.to_owned())
    }
}

/// `OWNER/NAME`.
impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.owner, self.name)
    }
}

fn parse(text: &str) -> Option<Reference> {
    let text = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")).unwrap_or(text);
    let (host, rest) = text.split(['?', '#']).next()?.split_once('/')?;
    let (path, tag) = rest.split_once(':').map_or((rest, None), |(path, tag)| (path, Some(tag)));
    let parts: Vec<_> = path.trim_end_matches('/').split('/').collect();
    let (owner, name, revision, inside) = match parts[..] {
        [owner, name] => (owner, name, "main", String::new()),
        [owner, name, "tree" | "blob" | "resolve", revision, ref inside @ ..] => {
            (owner, name, revision, inside.join("/"))
        }
        _ => return None,
    };
    let decode = |text: &str| percent_decode_str(text).decode_utf8().ok().map(String::from);
    let variant = match tag {
        None if inside.is_empty() => None,
        None => Some(decode(&inside)?),
        Some(tag) if tag.is_empty() || !inside.is_empty() => return None,
        // Ollama's word for the default.
        Some("latest") => None,
        Some(tag) => Some(tag.to_owned()),
    };
    let revision = decode(revision).filter(|revision| !revision.is_empty() && !revision.starts_with('.'))?;
    let is_hub = HOSTS.iter().any(|known| host.eq_ignore_ascii_case(known));
    let is_model = is_name(owner) && is_name(name) && !matches!(owner, "datasets" | "spaces");
    (is_hub && is_model).then(|| Reference {
        owner: owner.to_owned(),
        name: name.to_owned(),
        revision,
        variant,
    })
}

fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && !text.starts_with(['.', '-'])
        && text.chars().all(is_name_char)
}

/// Whether a repository's name, and a model's, can have this character.
pub(crate) fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')
}

/// Longest name of a model, in bytes.
const MODEL_NAME_BYTES_MAX: usize = 128;

/// The name of a repository without its format, and with the variant so that two variants do not replace each other.
pub(crate) fn model_name(repository: &str, variant: Option<&str>) -> String {
    let is_format = |word: &str| word.eq_ignore_ascii_case("gguf") || word.eq_ignore_ascii_case("onnx");
    let base = match repository.rsplit_once(['-', '_', '.']) {
        Some((base, last)) if is_format(last) && !base.is_empty() => base,
        _ => repository,
    };
    let name = variant.map_or_else(|| base.to_owned(), |variant| format!("{base}-{variant}"));
    name.chars().map(|c| if is_name_char(c) { c } else { '-' }).take(MODEL_NAME_BYTES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

    use super::*;

    #[test]
    fn names_and_pasted_urls_are_understood() {
        for (text, revision, variant) in [
            ("hf.co/a/b", "main", None),
            ("hf.co/a/b:latest", "main", None),
            ("huggingface.co/a/b:Q4_K_M", "main", Some("Q4_K_M")),
            ("hf.co/a/b:onnx/model_O2.onnx", "main", Some("onnx/model_O2.onnx")),
            ("https://huggingface.co/a/b/?library=transformers#usage", "main", None),
            ("https://huggingface.co/a/b/tree/refs%2Fpr%2F7", "refs/pr/7", None),
            ("hf.co/a/b/tree/v2:fp16", "v2", Some("fp16")),
            ("https://huggingface.co/a/b/blob/main/onnx/model.onnx", "main", Some("onnx/model.onnx")),
            ("https://huggingface.co/a/b/resolve/v2/my%20b.gguf?download=true", "v2", Some("my b.gguf")),
        ] {
            let parsed: Reference = text.parse().unwrap();
            assert_eq!((&*parsed.to_string(), &*parsed.revision), ("a/b", revision), "{text}");
            assert_eq!(parsed.variant.as_deref(), variant, "{text}");
        }
    }

    #[test]
    fn other_hosts_and_pages_are_rejected() {
        let texts = "a/b hf.co/a hf.co/a/b: hf.co/../b hf.co/a/b/discussions hf.co/datasets/a hf.co/datasets/a/b \
                     hf.co.example/a/b hf.co/a/b/tree/%2e%2e hf.co/a/b/blob/main/x.onnx:fp16";
        for text in texts.split(' ') {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn random_text_is_rejected_or_names_one_repository() {
        let pieces = ["/", "/", "a", "b", "..", ":", "%2F", "%ff", "/tree/", "?", "ä", "-"];
        for seed in lineside_testing::seeds(20_000) {
            let mut random = StdRng::seed_from_u64(seed);
            let rest: String = (0..seed % 9).map(|_| *pieces.choose(&mut random).unwrap()).collect();
            if let Some(parsed) = parse(&format!("hf.co/{rest}")) {
                let repository = parsed.to_string();
                assert!(rest.starts_with(&repository) && repository.matches('/').count() == 1, "seed {seed}");
                assert!(!format!("/{repository}").contains("/."), "seed {seed}");
            }
        }
    }
}
