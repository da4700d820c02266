//! Generates the server's configuration file.

use std::fmt::Write as _;

use super::ServerConfig;

/// The user name of clients and other servers.
pub(super) const USER: &str = "lineside";

/// The log, in the server's directory.
pub(super) const LOG: &str = "server.log";

/// A deliberately invalid address to advertise. Other servers connect through their own `routes`: on their machines,
/// the real loopback address belongs to another process, which would receive the secret. A name with an empty label is
/// never resolved or dialled.
const NO_ADDRESS: &str = "by..tunnel:1";

/// Returns the configuration. Its paths are relative, since the server runs in its own directory.
///
/// The operating system assigns the ports.
pub(super) fn server_settings(config: &ServerConfig) -> String {
    let secret = quoted(&config.secret);
    let access = format!("authorization {{ user: {USER}, password: {secret}, timeout: 10 }}");
    let mut text = format!(
        "server_name: lineside-{number}\n\
         listen: \"127.0.0.1:-1\"\n\
         ports_file_dir: \".\"\n\
         {access}\n\
         jetstream {{ store_dir: \".\", sync_interval: always }}\n\
         log_file: \"{LOG}\"\n\
         logfile_size_limit: 1MB\n\
         logfile_max_num: 2\n",
        number = config.number,
    );
    if !config.routes.is_empty() {
        let password = percent_encoded(&config.secret);
        let routes =
            config.routes.iter().map(|port| format!("\"nats://{USER}:{password}@127.0.0.1:{port}\""));
        let routes = routes.collect::<Vec<_>>().join(", ");
        let _infallible = write!(
            text,
            "cluster {{\n  \
               name: lineside\n  \
               listen: \"127.0.0.1:-1\"\n  \
               advertise: \"{NO_ADDRESS}\"\n  \
               no_advertise: true\n  \
               {access}\n  \
               routes: [{routes}]\n\
             }}\n",
        );
    }
    text
}

/// Quotes and escapes arbitrary text as a configuration value.
fn quoted(text: &str) -> String {
    format!("\"{}\"", escaped(text, "\\x"))
}

fn percent_encoded(text: &str) -> String {
    escaped(text, "%")
}

/// Letters and digits stay; other bytes become two hexadecimal digits with `mark` before them.
fn escaped(text: &str, mark: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() {
            escaped.push(char::from(byte));
        } else {
            let _infallible = write!(escaped, "{mark}{byte:02X}");
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(routes: &[u16], secret: &str) -> ServerConfig {
        let [program, directory] = ["/bin/nats-server", "/data/jobs/engine"].map(Into::into);
        ServerConfig { program, directory, number: 2, routes: routes.to_vec(), secret: secret.to_owned() }
    }

    #[test]
    fn one_of_three_serves_on_loopback_and_reaches_the_others_by_their_ports() {
        assert_eq!(
            server_settings(&config(&[7001, 7003], "c0ffee")),
            r#"server_name: lineside-2
listen: "127.0.0.1:-1"
ports_file_dir: "."
authorization { user: lineside, password: "c0ffee", timeout: 10 }
jetstream { store_dir: ".", sync_interval: always }
log_file: "server.log"
logfile_size_limit: 1MB
logfile_max_num: 2
cluster {
  name: lineside
  listen: "127.0.0.1:-1"
  advertise: "by..tunnel:1"
  no_advertise: true
  authorization { user: lineside, password: "c0ffee", timeout: 10 }
  routes: ["nats://lineside:c0ffee@127.0.0.1:7001", "nats://lineside:c0ffee@127.0.0.1:7003"]
}
"#
        );
    }

    #[test]
    fn one_that_is_alone_has_no_cluster() {
        assert!(!server_settings(&config(&[], "c0ffee")).contains("cluster"));
    }

    #[test]
    fn a_secret_cannot_become_a_setting() {
        let text = server_settings(&config(&[7001], "a\" }\nport: 1 #é"));
        assert!(text.contains(r#"password: "a\x22\x20\x7D\x0Aport\x3A\x201\x20\x23\xC3\xA9","#), "{text}");
        assert!(text.contains("lineside:a%22%20%7D%0Aport%3A%201%20%23%C3%A9@127.0.0.1:7001"), "{text}");
    }
}
