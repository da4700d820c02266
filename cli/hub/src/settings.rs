//! Reads the environment variables of Hugging Face's own client.

use std::{io, path::PathBuf, time::Duration};

use http::HeaderValue;
use lineside_http::{Proxies, Url};

use crate::HubError;

const ENDPOINT: &str = "https://huggingface.co";

/// Largest token file, in bytes: a token has 37, one from OAuth some thousand.
const TOKEN_BYTES_MAX: u64 = 16 << 10;

/// Pause before the first retry. It doubles with each further one.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Where the hub is, and how it is reached. Not `Debug`, because it holds secrets.
pub struct HubSettings {
    pub(crate) endpoint: Url,
    /// The `Authorization` header.
    pub(crate) authorization: Option<HeaderValue>,
    pub(crate) proxies: Proxies,
    pub(crate) retry_pause: Duration,
}

impl HubSettings {
    /// Reads `HF_ENDPOINT`, the proxy variables, and `HF_TOKEN` or else the file that `hf auth login` writes.
    ///
    /// # Errors
    /// [`HubError::Environment`], with the name of the variable and without its value.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Result<Self, HubError> {
        let variable = |name: &str| variable(name).filter(|value| !value.trim().is_empty());
        if is_on(variable("HF_HUB_OFFLINE")) {
            return Err(HubError::Environment("HF_HUB_OFFLINE is set, which forbids downloads".to_owned()));
        }
        let endpoint = Url::parse(variable("HF_ENDPOINT").as_deref().unwrap_or(ENDPOINT)).ok();
        let endpoint = endpoint.filter(|url| matches!(url.scheme(), "http" | "https")).ok_or_else(|| {
            HubError::Environment("HF_ENDPOINT is not a URL that begins with https:// or http://".to_owned())
        })?;
        Ok(Self {
            endpoint,
            authorization: authorization(&variable).map_err(HubError::Environment)?,
            proxies: Proxies::from_variables(variable)
                .map_err(|error| HubError::Environment(error.to_string()))?,
            retry_pause: RETRY_PAUSE,
        })
    }
}

fn is_on(value: Option<String>) -> bool {
    value.is_some_and(|value| ["1", "ON", "YES", "TRUE"].contains(&&*value.to_ascii_uppercase()))
}

fn authorization(variable: &impl Fn(&str) -> Option<String>) -> Result<Option<HeaderValue>, String> {
    if is_on(variable("HF_HUB_DISABLE_IMPLICIT_TOKEN")) {
        return Ok(None);
    }
    let named =
        ["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"].into_iter().find_map(|name| Some((name, variable(name)?)));
    let (origin, token) = match (named, token_file(variable)) {
        (Some((name, token)), _) => (name.to_owned(), token.into_bytes()),
        (None, Some(file)) => match lineside_disk::read(&file, TOKEN_BYTES_MAX) {
            Ok(token) => (file.display().to_string(), token.unwrap_or_default()),
            // A cache that is shared between users holds somebody else's token.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(None),
            Err(error) => return Err(format!("{} cannot be read: {error}", file.display())),
        },
        (None, None) => return Ok(None),
    };
    let token = token.trim_ascii();
    if token.is_empty() {
        return Ok(None);
    }
    let mut header = HeaderValue::from_bytes(&[b"Bearer ", token].concat())
        .map_err(|_| format!("the token in {origin} has control characters"))?;
    header.set_sensitive(true);
    Ok(Some(header))
}

fn token_file(variable: &impl Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let path = |name: &str| {
        let path = PathBuf::from(variable(name)?);
        let in_home = path
            .strip_prefix("~")
            .ok()
            .zip(variable("HOME"))
            .map(|(rest, home)| PathBuf::from(home).join(rest));
        Some(in_home.unwrap_or(path))
    };
    let below = |name: &str, file: &str| Some(path(name)?.join(file));
    path("HF_TOKEN_PATH")
        .or_else(|| below("HF_HOME", "token"))
        .or_else(|| below("XDG_CACHE_HOME", "huggingface/token"))
        .or_else(|| below("HOME", ".cache/huggingface/token"))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;

    use super::*;

    pub(crate) fn settings(variables: &[(&str, &str)]) -> Result<HubSettings, HubError> {
        let find =
            |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        HubSettings::from_variables(find)
    }

    #[test]
    fn token_variable_overrides_the_login_file() {
        let directory = tempfile::tempdir().unwrap();
        let home = ("HOME", directory.path().to_str().unwrap());
        assert_eq!(settings(&[home]).unwrap().authorization, None);

        fs::create_dir_all(directory.path().join(".cache/huggingface")).unwrap();
        fs::write(directory.path().join(".cache/huggingface/token"), "hf_file\n").unwrap();
        assert_eq!(settings(&[home, ("HF_TOKEN", "")]).unwrap().authorization.unwrap(), "Bearer hf_file");
        assert_eq!(
            settings(&[home, ("HF_TOKEN", "hf_own")]).unwrap().authorization.unwrap(),
            "Bearer hf_own"
        );
        let token = |other| settings(&[home, other]).unwrap().authorization;
        assert_eq!(token(("HUGGING_FACE_HUB_TOKEN", "hf_old")).unwrap(), "Bearer hf_old");
        assert_eq!(token(("HF_HOME", "~/.cache/huggingface")).unwrap(), "Bearer hf_file");
        assert_eq!(token(("HF_HUB_DISABLE_IMPLICIT_TOKEN", "true")), None);
        assert!(token(("HF_HUB_OFFLINE", "0")).is_some());
    }

    #[test]
    fn invalid_variable_is_named_without_its_value() {
        for (name, value) in [
            ("HF_TOKEN", "secret\nline"),
            ("HF_ENDPOINT", "secret"),
            ("HF_HUB_OFFLINE", "1"),
            ("ALL_PROXY", "socks5://me:secret@proxy.invalid"),
        ] {
            let error = settings(&[(name, value)]).err().unwrap().to_string();
            assert!(error.contains(name) && !error.contains("secret"), "{error}");
        }
    }
}
