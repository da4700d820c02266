//! MQTT: requests on a topic, answers on the one that they name.
//!
//! ```text
//! TOPIC/infer              requests; members share them ($share/lineside/…)
//! TOPIC/result             answers to those that name no topic
//! TOPIC/available/MEMBER   "online", and "offline" as the last will; retained
//! TOPIC/probe/MEMBER/…     empty messages that test for shared subscriptions; 3.1.1 only
//! ```
//!
//! Versions 5 and 3.1.1 have clients of their own, [`v5`] and [`v3`]; what both have in common is here. [`sparkplug`] shows
//! the results to SCADA systems, over a further connection.

mod probe;
pub(crate) mod sparkplug;
pub(crate) mod v3;
pub(crate) mod v5;
mod waiting;

use std::{
    future::pending,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::{sync::oneshot, task::JoinSet, time::timeout};
use tokio_rustls::rustls::ClientConfig;

use crate::{
    BrokerConfig, Member,
    hash::hash,
    server::{Server, Stream, password},
    session::{CONNECT_WITHIN, Lost},
};

/// Plain and with TLS, with their usual ports.
pub(crate) const SCHEMES: [(&str, u16); 2] = [("mqtt", 1883), ("mqtts", 8883)];

/// Longest packet of the protocol.
const PACKET_BYTES_MAX: usize = (256 << 20) - 1;

/// The group of members that share the messages of a topic.
const GROUP: &str = "lineside";

/// After so many seconds without a word the connection is tried.
const KEEP_ALIVE_SECONDS: u16 = 15;

const NO_SHARED_SUBSCRIPTIONS: &str = "the broker has no shared subscriptions, so no request would arrive: set \
    shared = false in this [[brokers]] table, on one member only, as each such member runs every request";

const ONLINE: &str = "online";
const OFFLINE: &str = "offline";

/// The topics of one way in.
#[derive(Clone, Debug)]
struct Topics {
    requests: String,
    /// What is subscribed to for them.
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

    /// Where an answer goes, from what was kept.
    ///
    /// # Errors
    /// Nothing can go there; why, for people.
    fn address(&self, kept: &str) -> Result<Address, String> {
        let address: Address = serde_json::from_str(kept).map_err(|error| error.to_string())?;
        let Address { topic, .. } = &address;
        if topic.is_empty() || topic.contains(['+', '#', '\0']) || topic.starts_with('$') {
            return Err(format!("{topic:?} is not a valid topic to publish to"));
        }
        // It would come back as a request, and so on.
        if *topic == self.requests {
            return Err("the response would go to the request topic".to_owned());
        }
        Ok(address)
    }
}

/// Where an answer goes, as it is kept with its job.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Address {
    topic: String,
    /// What MQTT 5 calls correlation data, in hexadecimal digits.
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

/// The same for a member, a broker and a topic at every start: the broker keeps messages under it. With another topic it is
/// another one, as a broker goes on to send what was once subscribed to.
fn client_id(config: &BrokerConfig, member: &Member, topics: &Topics) -> String {
    format!("lineside-{}-{}-{:016x}", member.id, config.name, hash(topics.filter.as_bytes()))
}

/// Where clients of both versions connect, and as whom: a user and the password.
type Way = (Door, Option<(String, String)>);

fn way(config: &BrokerConfig) -> Result<Way, Lost> {
    let server = Server::of(&config.url, SCHEMES).map_err(Lost)?;
    let user = server.user.clone();
    let login = user.map(|user| Ok((user, password(config.password_file.as_deref())?)));
    let tls = server.tls(config).map_err(Lost)?;
    Ok((Door { server, tls, is_reached: Arc::default() }, login.transpose().map_err(Lost)?))
}

/// A server, and whom a connection to it trusts.
#[derive(Clone)]
struct Door {
    server: Server,
    tls: Option<Arc<ClientConfig>>,
    /// Whether there was a connection.
    is_reached: Arc<AtomicBool>,
}

impl Door {
    fn place(&self) -> (String, u16) {
        (self.server.host.clone(), self.server.port)
    }

    /// The same, which says there that it was reached.
    fn telling(self, is_reached: &Arc<AtomicBool>) -> Self {
        Self { is_reached: Arc::clone(is_reached), ..self }
    }

    async fn connect(self) -> io::Result<Box<dyn Stream>> {
        let stream = self.server.connect(self.tls).await?;
        self.is_reached.store(true, Relaxed);
        Ok(stream)
    }
}

/// Tells that the reader is connected, and the longest packet that the broker takes.
struct Connected(Option<oneshot::Sender<usize>>);

impl Connected {
    fn is_awaited(&self) -> bool {
        self.0.is_some()
    }

    fn tell(&mut self, packet_bytes_max: usize) {
        let _nobody_waits = self.0.take().map(|connected| connected.send(packet_bytes_max));
    }
}

/// Starts the task that reads, and waits until it is connected and what is to be done then is done. Gives the longest packet
/// that the broker takes.
async fn start<R: Future<Output = Lost> + Send + 'static>(
    read: impl FnOnce(Connected) -> R,
    begin: impl Future<Output = Result<(), Lost>>,
) -> Result<(JoinSet<Lost>, usize), Lost> {
    let (connected, is_connected) = oneshot::channel();
    let mut reader = JoinSet::new();
    reader.spawn(read(Connected(Some(connected))));
    let packet_bytes_max = begun(is_connected, &mut reader, begin).await?;
    Ok((reader, packet_bytes_max))
}

/// Waits until the reader is connected, and for what is done then.
async fn begun(
    is_connected: oneshot::Receiver<usize>,
    reader: &mut JoinSet<Lost>,
    begin: impl Future<Output = Result<(), Lost>>,
) -> Result<usize, Lost> {
    let begun = async {
        let bytes_max = match timeout(CONNECT_WITHIN, is_connected).await {
            Ok(Ok(bytes_max)) => bytes_max,
            // The reader ended, and says why.
            Ok(Err(_)) => pending().await,
            Err(_) => return Err(Lost("it does not respond in time".to_owned())),
        };
        // No limit here: first may come what the broker kept for days.
        begin.await.map(|()| bytes_max)
    };
    tokio::select! {
        biased;
        ended = reader.join_next() => {
            let why = ended.and_then(Result::ok);
            Err(why.unwrap_or_else(|| Lost("an internal error closed the connection; see the log".to_owned())))
        }
        begun = begun => begun,
    }
}

fn unconfirmed(error: impl std::fmt::Display) -> Lost {
    Lost(format!("the connection ended before it confirmed a response ({error})"))
}

fn lost(error: impl std::fmt::Display) -> Lost {
    Lost(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_below_the_one_of_the_plant() {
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
    async fn a_broker_has_time_to_send_what_it_kept() {
        let (connected, is_connected) = oneshot::channel();
        let mut reader = JoinSet::new();
        reader.spawn(pending());
        connected.send(7).unwrap();
        let slow = async {
            tokio::time::sleep(CONNECT_WITHIN * 10).await;
            Ok(())
        };
        assert_eq!(begun(is_connected, &mut reader, slow).await.unwrap(), 7);

        let (_silent, is_connected) = oneshot::channel();
        let why = begun(is_connected, &mut reader, async { Ok(()) }).await.unwrap_err();
        assert!(why.to_string().contains("in time"), "{why}");
        reader.spawn(async { Lost("it ended".to_owned()) });
        let (_silent, is_connected) = oneshot::channel();
        let why = begun(is_connected, &mut reader, async { Ok(()) }).await.unwrap_err();
        assert_eq!(why.to_string(), "it ended");
    }

    #[test]
    fn an_address_is_the_same_after_a_restart() {
        let address = Address::new("mes/\"4\"".to_owned(), Some(&Bytes::from_static(b"\0\xff7")));
        let kept: Address = serde_json::from_str(&address.to_text()).unwrap();
        assert_eq!((kept.correlation().as_deref(), &kept), (Some(&b"\0\xff7"[..]), &address));
        assert_eq!(Address::new(String::new(), None).to_text(), "{\"topic\":\"\"}");
    }
}
