//! MQTT: receives requests on a topic, and publishes each response to its request's response topic.
//!
//! ```text
//! TOPIC/infer              requests; members share them ($share/lineside/…)
//! TOPIC/result             responses to requests that name no response topic
//! TOPIC/available/MEMBER   "online", and "offline" as the last will; retained
//! TOPIC/probe/MEMBER/…     empty messages that test for shared subscriptions; 3.1.1 only
//! ```
//!
//! Versions 5 and 3.1.1 have separate clients, [`v5`] and [`v3`]; this file has what they share. [`sparkplug`]
//! publishes the results to SCADA systems, over a separate connection.

mod inbox;
mod probe;
pub(crate) mod sparkplug;
pub(crate) mod v3;
pub(crate) mod v5;

use std::{
    future::pending,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use lineside_wire::fnv1a;
use serde::{Deserialize, Serialize};
use tokio::{sync::oneshot, task::JoinSet, time::timeout};
use tokio_rustls::rustls::ClientConfig;

use crate::{
    BrokerConfig, InvalidBroker, Member,
    server::{Server, Stream, password},
    session::{CONNECT_TIMEOUT, LinkError},
    stall::StallTimeout,
};

/// The plaintext and TLS schemes, with their default ports.
pub(crate) const SCHEMES: [(&str, u16); 2] = [("mqtt", 1883), ("mqtts", 8883)];

/// The protocol's maximum packet size.
const PACKET_BYTES_MAX: usize = (256 << 20) - 1;

/// The name of the shared subscription's group.
const GROUP: &str = "lineside";

/// The keep-alive interval: an idle connection is pinged after this many seconds.
const KEEP_ALIVE_SECONDS: u16 = 15;

/// How long the broker may be silent after a packet. It exceeds the keep-alive, since not every packet has a response.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

const NO_SHARED_SUBSCRIPTIONS: &str = "the broker has no shared subscriptions, so no request would arrive: set \
    shared = false in this [[brokers]] table, on one member only, as each such member runs every request";

const ONLINE: &str = "online";
const OFFLINE: &str = "offline";

/// The topics of one source.
#[derive(Clone, Debug)]
struct Topics {
    requests: String,
    /// The topic filter that subscribes to the requests.
    filter: String,
    results: String,
    available: String,
    probe: String,
}

impl Topics {
    fn of(config: &BrokerConfig, member: &str) -> Self {
        let topic = config.topic.clone().unwrap_or_else(|| format!("lineside/models/{}", config.model));
        let requests = format!("{topic}/infer");
        let shared = if config.shared { format!("$share/{GROUP}/{requests}") } else { requests.clone() };
        Self {
            filter: shared,
            requests,
            results: format!("{topic}/result"),
            available: format!("{topic}/available/{member}"),
            probe: format!("{topic}/probe/{member}"),
        }
    }

    /// Parses and validates a stored reply address.
    ///
    /// # Errors
    /// A message for the user, if nothing can be published to the address.
    fn address(&self, stored: &str) -> Result<Address, InvalidBroker> {
        let address: Address =
            serde_json::from_str(stored).map_err(|error| InvalidBroker::Setting(error.to_string()))?;
        let Address { topic, .. } = &address;
        if topic.is_empty() || topic.contains(['+', '#', '\0']) || topic.starts_with('$') {
            return Err(InvalidBroker::Setting(format!("{topic:?} is not a valid topic to publish to")));
        }
        // The response would be received as a request, in an endless loop.
        if *topic == self.requests {
            return Err(InvalidBroker::Setting("the response would go to the request topic".to_owned()));
        }
        Ok(address)
    }
}

/// A response's destination, as stored with its job.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Address {
    topic: String,
    /// The MQTT 5 correlation data, hex-encoded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    correlation: Option<String>,
}

impl Address {
    fn new(topic: String, correlation: Option<&Bytes>) -> Self {
        Self { topic, correlation: correlation.map(hex::encode) }
    }

    fn to_text(&self) -> String {
        serde_json::to_string(self).expect("texts")
    }

    fn correlation(&self) -> Option<Bytes> {
        hex::decode(self.correlation.as_ref()?).ok().map(Bytes::from)
    }
}

/// Returns the client id. It is stable across restarts, because the broker keeps the session's messages under it. It
/// changes with the topic, because a session keeps its old subscriptions.
fn client_id(config: &BrokerConfig, member: &Member, topics: &Topics) -> String {
    format!("lineside-{}-{}-{:016x}", member.id, config.name, fnv1a(topics.filter.as_bytes()))
}

/// The connector, and the user name and password if any. Both protocol versions use it.
type Endpoint = (Connector, Option<(String, String)>);

fn endpoint(config: &BrokerConfig) -> Result<Endpoint, LinkError> {
    let server = Server::of(&config.url, SCHEMES).map_err(|error| LinkError(error.to_string()))?;
    let user = server.user.clone();
    let login = user.map(|user| {
        Ok((user, password(config.password_file.as_deref()).map_err(|error| error.to_string())?))
    });
    let tls = server.tls(config).map_err(|error| LinkError(error.to_string()))?;
    Ok((Connector { server, tls, is_reached: Arc::default() }, login.transpose().map_err(LinkError)?))
}

/// Opens connections to a server, with its TLS settings.
#[derive(Clone)]
struct Connector {
    server: Server,
    tls: Option<Arc<ClientConfig>>,
    /// Set once a connection has been established.
    is_reached: Arc<AtomicBool>,
}

impl Connector {
    fn host_and_port(&self) -> (String, u16) {
        (self.server.host.clone(), self.server.port)
    }

    /// Returns this connector with the caller's flag as `is_reached`.
    fn with_reached_flag(self, is_reached: &Arc<AtomicBool>) -> Self {
        Self { is_reached: Arc::clone(is_reached), ..self }
    }

    async fn connect(self) -> io::Result<Box<dyn Stream>> {
        let stream = self.server.connect(self.tls).await?;
        self.is_reached.store(true, Relaxed);
        Ok(stream)
    }

    /// Connects for messages of any size. The reader must then not await its pings, which wait behind those.
    async fn connect_for_requests(self) -> io::Result<Box<dyn Stream>> {
        Ok(Box::new(StallTimeout::new(self.connect().await?, STALL_TIMEOUT)))
    }
}

/// Signals that the reader has received CONNACK, and passes on the broker's maximum packet size.
struct ConnectSignal(Option<oneshot::Sender<usize>>);

impl ConnectSignal {
    fn is_awaited(&self) -> bool {
        self.0.is_some()
    }

    fn notify(&mut self, packet_bytes_max: usize) {
        let _nobody_waits = self.0.take().map(|connected| connected.send(packet_bytes_max));
    }
}

/// Spawns the reader, waits until it is connected, and runs `setup`. Returns the reader and the broker's maximum packet
/// size.
async fn start<R: Future<Output = LinkError> + Send + 'static>(
    read: impl FnOnce(ConnectSignal) -> R,
    setup: impl Future<Output = Result<(), LinkError>>,
) -> Result<(JoinSet<LinkError>, usize), LinkError> {
    let (connected, is_connected) = oneshot::channel();
    let mut reader = JoinSet::new();
    reader.spawn(read(ConnectSignal(Some(connected))));
    let packet_bytes_max = wait_until_ready(is_connected, &mut reader, setup).await?;
    Ok((reader, packet_bytes_max))
}

/// Waits until the reader is connected, and then runs `setup`.
async fn wait_until_ready(
    is_connected: oneshot::Receiver<usize>,
    reader: &mut JoinSet<LinkError>,
    setup: impl Future<Output = Result<(), LinkError>>,
) -> Result<usize, LinkError> {
    let ready = async {
        let bytes_max = match timeout(CONNECT_TIMEOUT, is_connected).await {
            Ok(Ok(bytes_max)) => bytes_max,
            // The reader has ended, and the `select!` below returns its error.
            Ok(Err(_)) => pending().await,
            Err(_) => return Err(LinkError("it does not respond in time".to_owned())),
        };
        // No timeout here: the broker may first deliver a backlog of several days.
        setup.await.map(|()| bytes_max)
    };
    tokio::select! {
        biased;
        ended = reader.join_next() => {
            let why = ended.and_then(Result::ok);
            Err(why.unwrap_or_else(|| LinkError("an internal error closed the connection; see the log".to_owned())))
        }
        result = ready => result,
    }
}

fn unconfirmed(error: impl std::fmt::Display) -> LinkError {
    LinkError(format!("the connection ended before it confirmed a response ({error})"))
}

fn link_error(error: impl std::fmt::Display) -> LinkError {
    LinkError(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_below_the_configured_prefix() {
        let config = BrokerConfig { model: "surface".to_owned(), shared: true, ..BrokerConfig::default() };
        let topics = Topics::of(&config, "press");
        assert_eq!(topics.filter, "$share/lineside/lineside/models/surface/infer");
        let topic = Some("acme/leipzig/line-4".to_owned());
        let topics = Topics::of(&BrokerConfig { topic, shared: false, ..config }, "press");
        assert_eq!(
            (&*topics.filter, &*topics.requests),
            ("acme/leipzig/line-4/infer", "acme/leipzig/line-4/infer")
        );
        assert_eq!(topics.available, "acme/leipzig/line-4/available/press");
    }

    #[test]
    fn another_topic_has_a_session_of_its_own() {
        let member = Member { id: lineside_wire::NodeId::from_bytes([7; 16]), name: "press".to_owned() };
        let id = |model: &str| {
            let config = BrokerConfig { model: model.to_owned(), ..BrokerConfig::default() };
            client_id(&config, &member, &Topics::of(&config, "press"))
        };
        assert_eq!(id("add"), id("add"));
        assert_ne!(id("add"), id("color"));
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_connack_has_a_timeout() {
        let (connected, is_connected) = oneshot::channel();
        let mut reader = JoinSet::new();
        reader.spawn(pending());
        connected.send(7).unwrap();
        let slow = async {
            tokio::time::sleep(CONNECT_TIMEOUT * 10).await;
            Ok(())
        };
        assert_eq!(wait_until_ready(is_connected, &mut reader, slow).await.unwrap(), 7);

        let (_silent, is_connected) = oneshot::channel();
        let why = wait_until_ready(is_connected, &mut reader, async { Ok(()) }).await.unwrap_err();
        assert!(why.to_string().contains("in time"), "{why}");
        reader.spawn(async { LinkError("it ended".to_owned()) });
        let (_silent, is_connected) = oneshot::channel();
        let why = wait_until_ready(is_connected, &mut reader, async { Ok(()) }).await.unwrap_err();
        assert_eq!(why.to_string(), "it ended");
    }

    #[test]
    fn an_address_is_the_same_after_a_restart() {
        let address = Address::new("mes/\"4\"".to_owned(), Some(&Bytes::from_static(b"\0\xff7")));
        let stored: Address = serde_json::from_str(&address.to_text()).unwrap();
        assert_eq!((stored.correlation().as_deref(), &stored), (Some(&b"\0\xff7"[..]), &address));
        assert_eq!(Address::new(String::new(), None).to_text(), "{\"topic\":\"\"}");
    }
}
