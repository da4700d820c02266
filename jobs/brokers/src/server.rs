//! Parses a broker's URL, and connects to its server.

use std::{io, path::Path, sync::Arc};

use http::Uri;
use lineside_certs::{outside_client_config, system_roots};
use lineside_disk::secret;
use percent_encoding::percent_decode_str;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig,
        sign::{CertifiedKey, SingleCertAndKey},
    },
};

use crate::{BrokerConfig, InvalidBroker};

/// A byte stream, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

/// The parts of a URL such as `mqtts://line-4@broker.lan:8883`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Server {
    pub(crate) is_secure: bool,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) user: Option<String>,
    /// The path, without its leading slash.
    pub(crate) path: String,
}

impl Server {
    /// Parses a URL. `schemes` has the plaintext scheme and the TLS scheme, each with its default port.
    ///
    /// # Errors
    /// A message that says what is wrong with the URL.
    pub(crate) fn of(url: &str, schemes: [(&str, u16); 2]) -> Result<Self, InvalidBroker> {
        let [(plain, _), (secure, _)] = schemes;
        let invalid = || format!("url must look like {plain}://broker.lan or {secure}://line-4@broker.lan");
        // Checked before parsing: a password with a slash in it would be parsed as a port and a path.
        let (_, rest) = url.split_once("://").ok_or_else(invalid).map_err(InvalidBroker::Url)?;
        reject_password(rest)?;
        let uri: Uri = url.parse().map_err(|_| InvalidBroker::Url(invalid()))?;
        let scheme = uri.scheme_str().ok_or_else(invalid).map_err(InvalidBroker::Url)?;
        let at = schemes
            .iter()
            .position(|(name, _)| *name == scheme)
            .ok_or_else(invalid)
            .map_err(InvalidBroker::Url)?;
        let authority = uri.authority().ok_or_else(invalid).map_err(InvalidBroker::Url)?;
        let user = authority.as_str().rsplit_once('@').map(|(user, _)| percent_decode(user));
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let path = percent_decode(uri.path().trim_start_matches('/'));
        let port = authority.port_u16().unwrap_or(schemes[at].1);
        Ok(Self { is_secure: at == 1, host, port, user, path })
    }

    pub(crate) async fn connect(&self, tls: Option<Arc<ClientConfig>>) -> io::Result<Box<dyn Stream>> {
        let stream = TcpStream::connect((&*self.host, self.port)).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = tls else { return Ok(Box::new(stream)) };
        let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(tls).connect(name, stream).await?))
    }

    /// Returns the TLS settings, with the trusted CAs and the client certificate, or `None` for a plaintext URL.
    pub(crate) fn tls(&self, config: &BrokerConfig) -> Result<Option<Arc<ClientConfig>>, InvalidBroker> {
        if !self.is_secure {
            return Ok(None);
        }
        let roots = config.ca_file.clone().or_else(system_roots).ok_or_else(|| {
            InvalidBroker::File(
                "this machine has no trusted CAs: install ca-certificates, or set ca_file".to_owned(),
            )
        })?;
        let mut tls = outside_client_config(&roots)
            .map_err(|error| InvalidBroker::File(format!("{}: {error}", roots.display())))?;
        if let (Some(certificate), Some(key)) = (&config.cert_file, &config.key_file) {
            let identity = SingleCertAndKey::from(identity(certificate, key, &tls)?);
            Arc::make_mut(&mut tls).client_auth_cert_resolver = Arc::new(identity);
        }
        Ok(Some(tls))
    }
}

/// Reads a client certificate and its key, at each connection: a renewed one needs no restart.
fn identity(certificate: &Path, key: &Path, tls: &ClientConfig) -> Result<CertifiedKey, InvalidBroker> {
    let (cert_file, key_file) = (certificate.display(), key.display());
    let chain = secret::read_pem(certificate)
        .map_err(|error| InvalidBroker::File(format!("cert_file {cert_file}: {error}")))?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&chain).collect();
    let chain = chain.map_err(|error| InvalidBroker::File(format!("cert_file {cert_file}: {error}")))?;
    let key = secret::read_pem(key)
        .map_err(|error| InvalidBroker::File(format!("key_file {key_file}: {error}")))?;
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(|error| {
        InvalidBroker::File(format!("key_file {key_file} must hold an unencrypted key in PEM: {error}"))
    })?;
    CertifiedKey::from_der(chain, key, tls.crypto_provider()).map_err(|error| {
        InvalidBroker::File(format!(
            "cert_file {cert_file} is not a PEM certificate for key_file {key_file}: {error}"
        ))
    })
}

/// Rejects a password before the host of a URL. `rest` is the URL after `://`.
pub(crate) fn reject_password(rest: &str) -> Result<(), InvalidBroker> {
    if rest.rsplit_once('@').is_some_and(|(user, _)| user.contains(':')) {
        return Err(InvalidBroker::Url(
            "url has a password in it, which lists and logs would show: write it into password_file"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Percent-decodes a part of a URL. Invalid escapes stay unchanged, and so does a part that would not be valid UTF-8.
fn percent_decode(part: &str) -> String {
    percent_decode_str(part).decode_utf8().unwrap_or(part.into()).into_owned()
}

/// Reads a password file, without the line ending. It is read at each connection: a new password needs no restart.
pub(crate) fn password(file: Option<&Path>) -> Result<String, InvalidBroker> {
    let Some(file) = file else { return Ok(String::new()) };
    secret::read(file).map_err(|why| InvalidBroker::File(format!("password_file {} {why}", file.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MQTT: [(&str, u16); 2] = [("mqtt", 1883), ("mqtts", 8883)];

    #[test]
    fn a_url_names_a_server_and_never_a_password() {
        let server = |url: &str| Server::of(url, MQTT);
        let secure = server("mqtts://line-4@broker.lan").unwrap();
        assert_eq!((secure.is_secure, secure.port, secure.user.as_deref()), (true, 8883, Some("line-4")));
        let plain = server("mqtt://[::1]:1884/x").unwrap();
        assert_eq!((plain.is_secure, &*plain.host, plain.port, &*plain.path), (false, "::1", 1884, "x"));
        for (url, part) in [
            ("broker.lan", "mqtt://broker.lan"),
            ("http://broker.lan", "mqtt://broker.lan"),
            ("mqtt://", "mqtt://broker.lan"),
            ("mqtt://line-4:secret@broker.lan", "password_file"),
            ("mqtt://line-4:12/secret@broker.lan", "password_file"),
            ("mqtt://line-4:secret?#@broker.lan", "password_file"),
        ] {
            let why = server(url).unwrap_err();
            assert!(why.to_string().contains(part) && !why.to_string().contains("secret"), "{why}");
        }
    }

    #[test]
    fn user_and_path_are_percent_decoded() {
        let server = Server::of("mqtt://press%40plant.lan@broker.lan/a%2Fb%", MQTT).unwrap();
        assert_eq!((server.user.as_deref(), &*server.host), (Some("press@plant.lan"), "broker.lan"));
        assert_eq!((&*server.path, &*percent_decode("50%zz %ff")), ("a/b%", "50%zz %ff"));
    }

    #[test]
    fn a_password_is_the_line_of_its_file() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("password");
        assert!(password(Some(&file)).unwrap_err().to_string().contains("does not exist"));
        std::fs::write(&file, " geheim \n").unwrap();
        assert_eq!(password(Some(&file)).unwrap(), " geheim ");
        assert_eq!(password(None).unwrap(), "");
    }
}
