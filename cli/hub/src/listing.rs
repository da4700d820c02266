//! Lists the files of one commit of a repository, with their sizes and hashes.

use std::collections::BTreeMap;

use lineside_http::Url;
use serde::{Deserialize, de::DeserializeOwned};

use crate::{Event, Hub, HubError, Reference, Selection};

/// Most entries of a repository: three times the external data files that a node accepts for one graph.
const ENTRIES_MAX: usize = 50_000;

/// Most pages of a listing. The hub puts 1000 entries on one, and a mirror may put 50.
const PAGES_MAX: usize = 1000;

/// Largest JSON response, in bytes: a page has about 300 KB.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// Longest path, in bytes: what a version's manifest allows.
const PATH_BYTES_MAX: usize = 512;

/// One commit of a repository.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) commit: String,
    /// The hub's `pipeline_tag`, or empty.
    pub(crate) task: String,
    /// By path. Every path is relative and stays below the root.
    pub(crate) files: BTreeMap<String, RemoteFile>,
}

#[derive(Clone, Debug)]
pub(crate) struct RemoteFile {
    pub(crate) bytes: u64,
    pub(crate) hash: Hash,
}

/// A hash in hexadecimal digits.
#[derive(Clone, Debug)]
pub(crate) enum Hash {
    /// SHA-256 of the content, for files in Git LFS.
    Lfs(String),
    /// SHA-1 of Git's blob object, for the others.
    Blob(String),
}

#[derive(Deserialize)]
struct ModelInfo {
    sha: String,
    pipeline_tag: Option<String>,
}

#[derive(Deserialize)]
struct Entry {
    r#type: String,
    path: String,
    #[serde(default)]
    oid: String,
    #[serde(default)]
    size: u64,
    lfs: Option<Lfs>,
}

#[derive(Deserialize)]
struct Lfs {
    oid: String,
    size: u64,
}

impl Hub {
    /// Pins the revision to a commit, and chooses the files of one model in it.
    ///
    /// # Errors
    /// The repository cannot be listed, or has no such model.
    pub async fn select(
        &self,
        reference: &Reference,
        report: &mut impl FnMut(Event<'_>),
    ) -> Result<Selection, HubError> {
        let Reference { owner, name, revision, .. } = reference;
        let api = |route: &str, revision: &str| self.url(["api", "models", owner, name, route, revision]);
        let (info, _): (ModelInfo, _) = self.json(&api("revision", revision), report).await?;
        if info.sha.len() != 40 || !info.sha.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(HubError::Protocol("it names no commit".to_owned()));
        }
        let files = self.files(api("tree", &info.sha), report).await?;
        Selection::new(
            reference,
            Listing { commit: info.sha, task: info.pipeline_tag.unwrap_or_default(), files },
        )
    }

    async fn files(
        &self,
        mut url: Url,
        report: &mut impl FnMut(Event<'_>),
    ) -> Result<BTreeMap<String, RemoteFile>, HubError> {
        url.set_query(Some("recursive=true&expand=false"));
        let mut files = BTreeMap::new();
        for _ in 0..PAGES_MAX {
            let (entries, next): (Vec<Entry>, _) = self.json(&url, report).await?;
            if files.len() + entries.len() > ENTRIES_MAX {
                break;
            }
            files.extend(entries.into_iter().filter_map(Entry::into_file));
            // Only the query is taken: a mirror passes on links to the hub itself, which may be out of reach.
            let Some(query) = next else { return Ok(files) };
            url.set_query(Some(&query));
        }
        Err(HubError::Protocol(format!(
            "the listing has more than {ENTRIES_MAX} entries or {PAGES_MAX} pages"
        )))
    }

    /// A document, and the query of its next page.
    async fn json<T: DeserializeOwned>(
        &self,
        url: &Url,
        report: &mut impl FnMut(Event<'_>),
    ) -> Result<(T, Option<String>), HubError> {
        let mut retries = 0;
        let (body, next) = loop {
            match self.page(url).await {
                Ok(page) => break page,
                Err(error) => self.back_off(error, &mut retries, report).await?,
            }
        };
        // The parser's message would quote the server's text.
        let document = serde_json::from_slice(&body)
            .map_err(|_| HubError::Protocol("it is not the JSON of Hugging Face's API".to_owned()))?;
        Ok((document, next))
    }

    async fn page(&self, url: &Url) -> Result<(Vec<u8>, Option<String>), HubError> {
        let mut response = self.get(url.clone(), 0).await?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            if body.len() + chunk.as_ref().len() > PAGE_BYTES_MAX {
                return Err(HubError::Protocol(format!("it has more than {PAGE_BYTES_MAX} bytes")));
            }
            body.extend_from_slice(chunk.as_ref());
        }
        Ok((body, response.header("link").and_then(next_query).map(str::to_owned)))
    }
}

impl Entry {
    /// `None` for a directory, and for a path that is not safe to write: such a file is never chosen.
    fn into_file(self) -> Option<(String, RemoteFile)> {
        let file = match self.lfs {
            Some(Lfs { oid, size }) => RemoteFile { bytes: size, hash: Hash::Lfs(oid) },
            None => RemoteFile { bytes: self.size, hash: Hash::Blob(self.oid) },
        };
        (self.r#type == "file" && is_safe(&self.path)).then_some((self.path, file))
    }
}

/// Whether a path stays below a directory, has no hidden part, and can be printed.
fn is_safe(path: &str) -> bool {
    path.len() <= PATH_BYTES_MAX
        && !path.contains(|c: char| c.is_control() || c == '\\')
        && path.split('/').all(|part| !part.is_empty() && !part.starts_with('.'))
}

/// The query of the `next` link in a `Link` header (RFC 8288).
fn next_query(header: &str) -> Option<&str> {
    let mut links = header.split('<').filter_map(|link| link.split_once('>'));
    let (url, _) = links.find(|(_, parameters)| parameters.replace('"', "").contains("rel=next"))?;
    Some(url.split_once('?')?.1)
}

#[cfg(test)]
mod tests {
    use std::path::{Component, Path};

    use rand::{SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

    use super::*;

    #[test]
    fn next_link_is_found_among_others() {
        let header = r#"<https://hub.invalid/t?cursor=a>; rel="prev", <https://hub.invalid/t?cursor=b%3D>; rel="next""#;
        assert_eq!(next_query(header), Some("cursor=b%3D"));
        assert_eq!(next_query(r#"<https://hub.invalid/t?cursor=a>; rel="prev""#), None);
    }

    #[test]
    fn random_safe_paths_have_only_plain_components() {
        let pieces = ["/", "/", "..", ".", "a", "onnx", "\\", "\0", "ä"];
        for seed in lineside_testing::seeds(20_000) {
            let mut random = StdRng::seed_from_u64(seed);
            let path: String = (0..seed % 7).map(|_| *pieces.choose(&mut random).unwrap()).collect();
            let is_plain = Path::new(&path).components().all(|part| matches!(part, Component::Normal(_)));
            assert!(!is_safe(&path) || (is_plain && !path.is_empty()), "seed {seed}: {path:?}");
        }
    }
}
