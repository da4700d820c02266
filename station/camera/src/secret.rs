//! The login of a camera, and how it stays out of texts.

use lineside_http::Url;
use percent_encoding::percent_decode_str;

use crate::{CameraConfig, DownCause, error::CameraError};

/// What precedes a secret behind the host: cameras take their password in the query, and some in the path.
const SECRET_MARKS: [&str; 12] = [
    "password=",
    "passwd=",
    "pass=",
    "pas=",
    "pwd=",
    "psw=",
    "pw=",
    "token=",
    "auth=",
    "secret=",
    "key=",
    "signature=",
];

/// Replaces the login and the query of a URL in a text with `***`, and what follows the query too.
#[must_use]
pub fn redact(text: &str) -> String {
    let Some((before, rest)) = text.split_once("://") else { return text.to_owned() };
    let lower = rest.to_ascii_lowercase();
    let secret =
        SECRET_MARKS.iter().chain(&["?"]).filter_map(|mark| Some(lower.find(mark)? + mark.len())).min();
    // A password that is not encoded may have any character, so all up to the last `@` is hidden.
    let (login, start) = rest.rfind('@').map_or(("", 0), |at| ("***", at));
    match secret.map(|end| rest.get(start..end)) {
        None => format!("{before}://{login}{}", &rest[start..]),
        Some(Some(shown)) => format!("{before}://{login}{shown}***"),
        // That `@` may as well be a part of the query.
        Some(None) => format!("{before}://***"),
    }
}

/// Whether a URL has a login, or something that looks like a password or a token.
#[must_use]
pub fn holds_secret(url: &str) -> bool {
    let lower = url.to_ascii_lowercase();
    let has_login = Url::parse(url).is_ok_and(|url| !url.username().is_empty() || url.password().is_some());
    has_login || SECRET_MARKS.iter().any(|mark| lower.contains(mark))
}

/// Whether the camera gets anything that it could count as a failed login.
pub(crate) fn has_credentials(url: &Url, config: &CameraConfig) -> bool {
    config.user.is_some() || holds_secret(url.as_str())
}

pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) password: String,
}

impl Login {
    /// Moves the login out of the URL, or reads that of the settings.
    pub(crate) fn take(url: &mut Url, config: &CameraConfig) -> Result<Option<Self>, CameraError> {
        if let (Some(user), Some(path)) = (&config.user, &config.password_file) {
            let text = lineside_disk::secret::read(path).map_err(|why| {
                CameraError::Down(DownCause::Login, format!("camera_password_file {} {why}", path.display()))
            })?;
            let password = text.lines().next().unwrap_or_default().to_owned();
            return Ok(Some(Self { user: user.clone(), password }));
        }
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let login =
            Self { user: decode(url.username()), password: decode(url.password().unwrap_or_default()) };
        set_login(url, "", None);
        Ok((!login.user.is_empty() || !login.password.is_empty()).then_some(login))
    }
}

pub(crate) fn set_login(url: &mut Url, user: &str, password: Option<&str>) {
    // Both fail only without a host, which the settings reject.
    let _ = (url.set_username(user), url.set_password(password));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_counts_as_a_secret_is_also_hidden() {
        for url in ["rtsp://cam/user=a_passwd=hush", "http://cam/a?auth=hush", "rtsp://cam/a;Token=hush"] {
            assert!(holds_secret(url) && !redact(url).contains("hush"), "{url}");
        }
    }

    #[test]
    fn login_and_query_are_hidden() {
        for (text, shown) in [
            ("rtsp://cam/1", "rtsp://cam/1"),
            ("rtsp://a:p@s/s w@cam/1: refused", "rtsp://***@cam/1: refused"),
            ("open http://cam/a?pwd=x failed", "open http://cam/a?***"),
            ("rtsp://cam/user=a_Password=x_channel=1", "rtsp://cam/user=a_Password=***"),
            ("http://cam/a?pwd=x@y", "http://***"),
            ("http://a/?p=x and http://b/?p=y", "http://a/?***"),
            ("what? me@home", "what? me@home"),
        ] {
            assert_eq!(redact(text), shown);
        }
    }
}
