//! Sparkplug B: presents this member as an edge node, and its models as devices, to hosts such as Ignition.
//!
//! ```text
//! session ─responses─► Results ─► EdgeNode ─births, data─► host
//!         ◄───────────────────── requests ◄───NCMD, DCMD──┘
//! ```
//!
//! The edge node has its own connection, separate from that of requests and responses, because it needs a clean session
//! and a different last will. It always uses MQTT 3.1.1, which all Sparkplug hosts and brokers support.

mod edge_node;
mod payload;
mod values;

use std::{
    collections::{BTreeMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use lineside_jobs::{Notice, Page, Status};
use lineside_wire::fnv1a;
use parking_lot::Mutex;
use rumqttc_v4::{
    AckMode, AsyncClient, Event, EventLoop, LastWill, Packet, Publish, PublishOptions, QoS, SubscribeFilter,
};
use serde_json::json;
use tokio::{
    sync::{broadcast, mpsc},
    task::JoinSet,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::edge_node::fits_topic;
use self::{
    edge_node::{EdgeNode, JOB, Message, Reaction, STATE_PREFIX},
    payload::Value,
    values::{Values, values_of},
};
use super::{Address, ConnectSignal, PACKET_BYTES_MAX, SCHEMES, Topics, endpoint, link_error, start, v3};
use crate::{
    BrokerConfig, Member,
    backoff::Backoff,
    health::{Health, Incident, SPARKPLUG_PROBLEM},
    request::QOS0_BYTES_MAX,
    server::Server,
    session::{LinkError, Response, SessionState, now, response_of, submit_untracked},
};

/// The maximum number of results that are buffered for a host. Beyond that, the oldest are dropped.
const RESULTS_MAX: usize = 256;

/// The maximum number of queued host messages, and of host requests that are not stored yet. Both are rare.
const COMMANDS_MAX: usize = 64;

/// How many recent jobs are searched for a model's last result.
const JOBS_MAX: u32 = 100;

/// How long a broker has to confirm NDEATH. After that the connection is dropped, and it publishes the last will.
const DEATH_TIMEOUT: Duration = Duration::from_secs(1);

/// A broker's host name and a Sparkplug group. All `[[brokers]]` tables with the same key share one edge node, because
/// two with the same name would disconnect each other.
type EdgeNodeKey = (String, String);

fn edge_node_key(config: &BrokerConfig) -> Option<EdgeNodeKey> {
    let server = Server::of(&config.url, SCHEMES).ok()?;
    Some((server.host, config.sparkplug.clone()?))
}

/// The result of one request, as metric values.
#[derive(Clone, Debug)]
struct ModelResult {
    model: String,
    values: Values,
    at: u64,
}

impl ModelResult {
    fn new(model: &str, response: &Response, at: Option<u64>) -> Self {
        let mut values = values_of(&response.body);
        if let Some(job) = response.job {
            values.insert(JOB.to_owned(), Value::Text(job.to_string()));
        }
        Self { model: model.to_owned(), values, at: at.unwrap_or_else(now) }
    }
}

/// Forwards one source's responses to its edge node, in addition to their delivery to the broker.
#[derive(Debug)]
pub(crate) struct Results {
    model: String,
    sender: broadcast::Sender<ModelResult>,
    /// The notices that were forwarded and are not settled yet. A response that is resent must not become a second
    /// result.
    forwarded: Mutex<HashSet<i64>>,
}

impl Results {
    pub(crate) fn forward(&self, notice: &Notice, response: &Response) {
        if self.forwarded.lock().insert(notice.id) {
            let result = ModelResult::new(&self.model, response, notice.job.ended_at);
            // The edge node's receiver lives as long as the sources run.
            let _ = self.sender.send(result);
        }
    }

    pub(crate) fn settled(&self, notice: i64) {
        self.forwarded.lock().remove(&notice);
    }
}

/// This member's edge nodes, usually one or none.
pub(crate) struct EdgeNodes(BTreeMap<EdgeNodeKey, broadcast::Sender<ModelResult>>);

impl EdgeNodes {
    pub(crate) fn of<'a>(configs: impl Iterator<Item = &'a BrokerConfig>) -> Self {
        Self(
            configs
                .filter_map(edge_node_key)
                .map(|host_and_port| (host_and_port, broadcast::Sender::new(RESULTS_MAX)))
                .collect(),
        )
    }

    /// Returns the forwarder for a source's results, or `None` if the source does not use Sparkplug.
    pub(crate) fn results(&self, config: &BrokerConfig) -> Option<Results> {
        let sender = self.0.get(&edge_node_key(config)?)?.clone();
        Some(Results { model: config.model.clone(), sender, forwarded: Mutex::default() })
    }

    /// Keeps the edge nodes connected until `closing`. Subscribes to the results at once, so none after this call is
    /// missed.
    pub(crate) fn run<'a>(
        &self,
        sources: &'a [SessionState<'a>],
        member: &'a Member,
        closing: &'a CancellationToken,
    ) -> impl Future<Output = ()> + use<'a> {
        let session = |(host_and_port, sender): (&EdgeNodeKey, &broadcast::Sender<ModelResult>)| {
            let sources: Vec<_> = sources
                .iter()
                .filter(|state| edge_node_key(state.config).as_ref() == Some(host_and_port))
                .collect();
            let models: Vec<_> = sources.iter().map(|state| state.config.model.clone()).collect();
            let host = sources.iter().find_map(|state| state.config.sparkplug_host.as_deref());
            EdgeNodeSession {
                node: EdgeNode::new(&host_and_port.1, member, host, &models),
                results: sender.subscribe(),
                submissions: FuturesUnordered::new(),
                is_reached: Arc::default(),
                sources,
                member,
            }
        };
        let sessions: Vec<_> = self.0.iter().map(session).collect();
        async move { drop(join_all(sessions.into_iter().map(|session| session.keep_connected(closing))).await) }
    }
}

/// The driver that keeps one edge node connected.
struct EdgeNodeSession<'a> {
    node: EdgeNode,
    results: broadcast::Receiver<ModelResult>,
    /// Host requests that are being stored, independently of the connection. An invalid request yields an error result.
    submissions: FuturesUnordered<BoxFuture<'a, Option<ModelResult>>>,
    /// Whether the latest connection attempt reached the broker, which may then know its last will.
    is_reached: Arc<AtomicBool>,
    /// The sources whose models are this edge node's devices.
    sources: Vec<&'a SessionState<'a>>,
    member: &'a Member,
}

/// One connection of the edge node.
struct Session {
    client: AsyncClient,
    messages: mpsc::Receiver<(String, Bytes)>,
    reader: JoinSet<LinkError>,
    /// The NDEATH message, which equals the last will.
    death: Message,
}

impl Session {
    /// Publishes NDEATH, and then disconnects, as the specification requires of a node that leaves on purpose.
    async fn close(self) {
        let Self { client, messages: _open, mut reader, death } = self;
        let close = async {
            let options = PublishOptions::new(QoS::AtLeastOnce);
            let sent = client.publish_tracked(death.topic, death.payload, options).await.ok()?;
            sent.wait_completion_async().await.ok()?;
            client.disconnect().await.ok()?;
            reader.join_next().await
        };
        let _last_will_is_the_fallback = timeout(DEATH_TIMEOUT, close).await;
    }
}

impl<'a> EdgeNodeSession<'a> {
    async fn keep_connected(mut self, closing: &CancellationToken) {
        self.restore_last_results().await;
        let mut backoff = Backoff::default();
        while let Some(connected) = closing.run_until_cancelled(self.connect()).await {
            let link_error = match connected {
                Ok(mut session) => {
                    let since = Instant::now();
                    let link_error = closing.run_until_cancelled(self.serve(&mut session)).await;
                    backoff.reset_if_stable(since.elapsed());
                    // The reader runs as long as the connection is open.
                    if !session.reader.is_empty() {
                        session.close().await;
                    }
                    let Some(link_error) = link_error else { return };
                    link_error
                }
                Err(link_error) => link_error,
            };
            tracing::warn!(url = self.config().url, why = %link_error, "Sparkplug has no connection: retrying");
            self.set_problem(Some(&link_error.to_string()));
            closing.run_until_cancelled(backoff.wait()).await;
        }
    }

    /// Returns the connection's settings, which are those of the first source.
    fn config(&self) -> &BrokerConfig {
        self.sources[0].config
    }

    /// Sets or clears the Sparkplug problem in each source's status.
    fn set_problem(&self, why: Option<&str>) {
        for state in &self.sources {
            state.health.problem(SPARKPLUG_PROBLEM, why.map(|why| format!("Sparkplug: {why}")));
        }
    }

    /// Restores each model's last result, so that the first birth has all metrics before new results arrive.
    async fn restore_last_results(&mut self) {
        for state in &self.sources {
            let page = Page {
                owner: Some(state.owner),
                only: &[Status::Succeeded],
                count: JOBS_MAX,
                ..Page::default()
            };
            let jobs = state.store.list(page).await.unwrap_or_default();
            let Some(job) = jobs.iter().find(|job| job.model == state.config.model) else { continue };
            if let Some(response) = response_of(job, state).await {
                let ModelResult { model, values, at } = ModelResult::new(&job.model, &response, job.ended_at);
                let _published_with_the_birth = self.node.result(&model, values, at, now());
            }
        }
    }

    async fn connect(&mut self) -> Result<Session, LinkError> {
        let death = self.node.connect(self.is_reached.swap(false, Relaxed));
        let will = LastWill::new(death.topic.clone(), death.payload.clone(), QoS::AtLeastOnce, false);
        let config = self.config();
        let (connector, login) = endpoint(config)?;
        let connector = connector.with_reached_flag(&self.is_reached);
        let group = config.sparkplug.as_deref().unwrap_or_default();
        let id = format!("lineside-{}-sparkplug-{:016x}", self.member.id, fnv1a(group.as_bytes()));
        let mut options = v3::options((connector, login), id);
        options.set_clean_session(true).set_ack_mode(AckMode::Automatic).set_last_will(will);
        let (client, events) = AsyncClient::builder(options).capacity(256).try_build().map_err(link_error)?;
        let (sender, messages) = mpsc::channel(COMMANDS_MAX);
        let filter = |topic| SubscribeFilter::new(topic, QoS::AtLeastOnce);
        let subscribe = async {
            let subscribed = client.subscribe_many_tracked(self.node.filters().into_iter().map(filter)).await;
            subscribed.map_err(link_error)?.wait_completion_async().await.map_err(link_error)?;
            // These subscriptions are optional, so their result is not awaited.
            client.subscribe_many(self.node.own_filters().map(filter)).await.map_err(link_error)
        };
        let health = Arc::clone(self.sources[0].health);
        let (reader, _) = start(|connected| read(events, connected, sender, health), subscribe).await?;
        Ok(Session { client, messages, reader, death })
    }

    /// Publishes births and data, and handles host commands, until the connection is lost.
    async fn serve(&mut self, session: &mut Session) -> LinkError {
        let Session { client, messages, reader, .. } = session;
        let mut outgoing = self.node.begin(now());
        loop {
            self.set_problem(self.node.problem().as_deref());
            for Message { topic, payload } in outgoing {
                // If publishing fails, the reader reports why.
                let _ = client.publish(topic, payload, PublishOptions::new(QoS::AtMostOnce)).await;
            }
            outgoing = tokio::select! {
                Some(ended) = reader.join_next() => {
                    return ended.unwrap_or_else(|_| LinkError("an internal error closed the connection; see the log".to_owned()));
                }
                Some((topic, payload)) = messages.recv() => match self.node.handle(&topic, &payload, now()) {
                    Reaction::Publish(messages) => messages,
                    Reaction::Run { model, request } => self.request(&model, request),
                    Reaction::Disconnect(why) => return LinkError(why.to_owned()),
                },
                Some(rejection) = self.submissions.next() => rejection.map(|rejection| self.result_messages(rejection)).unwrap_or_default(),
                result = self.results.recv(), if self.node.awaited_host().is_none() => match result {
                    Ok(result) => self.result_messages(result),
                    Err(error) => {
                        tracing::warn!(%error, "results came faster than Sparkplug could publish them");
                        Vec::new()
                    }
                },
            };
        }
    }

    fn result_messages(&mut self, result: ModelResult) -> Vec<Message> {
        let ModelResult { model, values, at } = result;
        self.node.result(&model, values, at, now())
    }

    /// Submits a host's request as a job. Returns the messages to publish.
    fn request(&mut self, model: &str, request: String) -> Vec<Message> {
        let mut outgoing: Vec<_> = self.node.echo_request(model, &request, now()).into_iter().collect();
        let Some(state) = self.sources.iter().copied().find(|state| state.config.model == model) else {
            return outgoing;
        };
        let why = if state.leaving.is_cancelled() {
            "it was not accepted: this member is shutting down"
        } else if self.submissions.len() >= COMMANDS_MAX {
            "it was not accepted: too many requests wait for the job store"
        } else {
            let reply_to = Address::new(Topics::of(state.config, &self.member.name).results, None).to_text();
            self.submissions.push(Box::pin(async move {
                let rejection = submit_untracked(request.into(), reply_to, state).await.err()?;
                Some(ModelResult::new(&state.config.model, &rejection, None))
            }));
            return outgoing;
        };
        let rejection = Response { job: None, status: 503, body: json!({"error": why}).to_string().into() };
        outgoing.extend(self.result_messages(ModelResult::new(model, &rejection, None)));
        outgoing
    }
}

/// Polls the connection and forwards incoming messages, until it breaks.
async fn read(
    mut events: EventLoop,
    mut connected: ConnectSignal,
    sender: mpsc::Sender<(String, Bytes)>,
    health: Arc<Health>,
) -> LinkError {
    let report = |topic: &str, why: &str| {
        tracing::warn!(topic, why, "a Sparkplug command was dropped");
        health.report(Incident::RequestDropped, format!("a Sparkplug command on {topic}: {why}"));
    };
    loop {
        match events.poll().await {
            Ok(Event::Incoming(Packet::ConnAck(_))) => connected.notify(PACKET_BYTES_MAX),
            Ok(Event::Incoming(Packet::Publish(Publish { topic, payload, retain, .. }))) => {
                let topic = String::from_utf8_lossy(&topic).into_owned();
                // A retained command would be repeated at each connection. Only a host's state may be retained.
                if retain && !topic.starts_with(STATE_PREFIX) {
                    report(&topic, "the broker retains it, so delete it there");
                } else if payload.len() > QOS0_BYTES_MAX {
                    report(&topic, &format!("it has more than {QOS0_BYTES_MAX} bytes"));
                } else if sender.try_send((topic, payload)).is_err() {
                    return LinkError("too many commands came at once".to_owned());
                }
            }
            Ok(_) => {}
            Err(error) => return link_error(error),
        }
    }
}

#[cfg(test)]
mod tests;
