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
        let endpoint = Url::parse(variable("HF_ENDPOINT").as_deref().unwrap_or(ENDPOINT)).ok();
        let endpoint = endpoint.filter(|url| matches!(url.scheme(), "http" | "https")).ok_or_else(|| {
            HubError::Environment("HF_ENDPOINT is not a URL that begins with https:// or http://".to_owned())
        })?;
        Ok(Self {
            endpoint,
            authorization: authorization(&variable).map_err(HubError::Environment)?,
            proxies: Proxies::from_variables(variable).map_err(HubError::Environment)?,
            retry_pause: RETRY_PAUSE,
        })
    }
}

fn authorization(variable: &impl Fn(&str) -> Option<String>) -> Result<Option<HeaderValue>, String> {
    let (origin, token) = match (variable("HF_TOKEN"), token_file(variable)) {
        (Some(token), _) => ("HF_TOKEN".to_owned(), token.into_bytes()),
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
    let below = |name: &str, file: &str| Some(PathBuf::from(variable(name)?).join(file));
    let named = variable("HF_TOKEN_PATH").map(PathBuf::from);
    named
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
    }

    #[test]
    fn invalid_variable_is_named_without_its_value() {
        for (name, value) in [
            ("HF_TOKEN", "secret\nline"),
            ("HF_ENDPOINT", "secret"),
            ("ALL_PROXY", "socks5://me:secret@proxy.invalid"),
        ] {
            let error = settings(&[(name, value)]).err().unwrap().to_string();
            assert!(error.contains(name) && !error.contains("secret"), "{error}");
        }
    }
}
