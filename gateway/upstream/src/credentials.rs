//! An upstream's key and trusted CAs. They are read off the network threads, and again when their files change.

use std::{path::Path, sync::Arc, time::Duration};

use http::HeaderValue;
use lineside_disk::FileWorker;
use lineside_http::{ClientOptions, ServiceClient};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::{UpstreamFailure, config::UpstreamConfig, error::CallFailure};

/// How long the files' contents are used before a request has them read again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// How long that request waits for the disk before it uses the old contents.
const REFRESH_WAIT_MAX: Duration = Duration::from_millis(100);

/// Longest quotation of an upstream's text, so that a fault has room for several targets' errors.
const QUOTE_CHARS_MAX: usize = 400;

/// A word with so many of the key's first or last characters is not quoted: servers echo shortened keys.
const KEY_FRAGMENT_CHARS: usize = 8;

pub(crate) struct Credentials {
    pub client: Arc<ServiceClient>,
    /// `Bearer KEY`, marked as sensitive.
    pub authorization: Option<HeaderValue>,
}

type Loaded = Result<Arc<Credentials>, CallFailure>;

pub(crate) struct CredentialCache {
    config: UpstreamConfig,
    uses_tls: bool,
    worker: FileWorker,
    state: Mutex<CacheState>,
}

#[derive(Default)]
struct CacheState {
    loaded: Option<Loaded>,
    refresh_at: Option<Instant>,
}

impl CredentialCache {
    pub(crate) fn new(config: UpstreamConfig) -> Arc<Self> {
        let is_https =
            |url: &String| url.get(..6).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https:"));
        let uses_tls = config.urls.iter().chain(&config.proxy).any(is_https);
        Arc::new(Self { config, uses_tls, worker: FileWorker::default(), state: Mutex::default() })
    }

    /// The result of the last reading, if there was one.
    pub(crate) fn cached(&self) -> Option<Loaded> {
        self.state.lock().loaded.clone()
    }

    pub(crate) async fn get(self: &Arc<Self>) -> Loaded {
        if !self.uses_tls && self.config.key_file.is_none() {
            // No file is involved.
            return self.cached().unwrap_or_else(|| self.refresh());
        }
        let (cached, is_due) = {
            let (mut state, now) = (self.state.lock(), Instant::now());
            let is_due = state.refresh_at.is_none_or(|at| at <= now);
            if is_due {
                state.refresh_at = Some(now + REFRESH_INTERVAL);
            }
            (state.loaded.clone(), is_due)
        };
        let refresh = || {
            let cache = Arc::clone(self);
            self.worker.run(move || Ok(cache.refresh()))
        };
        match cached {
            Some(cached) if !is_due => cached,
            Some(cached) => {
                timeout(REFRESH_WAIT_MAX, refresh()).await.ok().and_then(Result::ok).unwrap_or(cached)
            }
            None => refresh().await.unwrap_or_else(|error| Err(unusable(&error.to_string()))),
        }
    }

    /// Blocks.
    fn refresh(&self) -> Loaded {
        let loaded = self.load();
        self.state.lock().loaded = Some(loaded.clone());
        loaded
    }

    fn load(&self) -> Loaded {
        let UpstreamConfig { key_file, ca_file, proxy, .. } = &self.config;
        let authorization = key_file.as_deref().map(read_key).transpose().map_err(|problem| {
            let text =
                format!("cannot be used: its `key_file` {problem}; put the upstream's key into that file");
            CallFailure::local(UpstreamFailure::Unauthorized, text)
        })?;
        // The client has the open connections.
        let client = match self.cached() {
            Some(Ok(old)) if !old.client.is_outdated() => Arc::clone(&old.client),
            _ => {
                let options = ClientOptions { ca_file: ca_file.as_deref(), proxy: proxy.as_deref() };
                Arc::new(
                    ServiceClient::new(options, self.uses_tls)
                        .map_err(|error| unusable(&error.to_string()))?,
                )
            }
        };
        Ok(Arc::new(Credentials { client, authorization }))
    }
}

impl Credentials {
    /// Makes an upstream's text fit for callers and logs: one short line, without the key and without URLs.
    pub(crate) fn quote(&self, text: &str) -> String {
        let key = self.authorization.as_ref().and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        let has_key = |word: &str| {
            key.is_some_and(|key| {
                let length = key.len().min(KEY_FRAGMENT_CHARS);
                word.contains(&key[..length]) || word.contains(&key[key.len() - length..])
            })
        };
        let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
        let words = words.map(|word| if has_key(word) || word.contains("://") { "[removed]" } else { word });
        words.flat_map(|word| [" ", word]).skip(1).flat_map(str::chars).take(QUOTE_CHARS_MAX).collect()
    }
}

fn unusable(problem: &str) -> CallFailure {
    let text = format!("cannot be used: {problem}; check its `key_file`, `ca_file` and `proxy`");
    CallFailure::local(UpstreamFailure::Unavailable, text)
}

fn read_key(file: &Path) -> Result<HeaderValue, String> {
    let text = lineside_disk::secret::read(file).map_err(|error| error.to_string())?;
    let key = text.trim();
    let is_key = !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_graphic());
    let value = HeaderValue::try_from(format!("Bearer {key}")).ok().filter(|_| is_key);
    let mut value = value.ok_or("is empty, or has more than one word of ASCII")?;
    value.set_sensitive(true);
    Ok(value)
}
