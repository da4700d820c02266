//! The state machine of a Sparkplug B edge node: which messages it publishes, and in which order. Pure.
//!
//! ```text
//! spBv1.0/GROUP/NBIRTH/MEMBER         the node is online; sequence numbers restart here
//! spBv1.0/GROUP/DBIRTH/MEMBER/MODEL   all metrics of a model, with their types and last values
//! spBv1.0/GROUP/DDATA/MEMBER/MODEL    the metrics that a result changed
//! spBv1.0/GROUP/NDEATH/MEMBER         the node's last will
//! ```
//!
//! A model's metrics are learnt from its results. Hosts need every metric in a birth before its first data, so a result
//! with a new name triggers a rebirth. A metric that has had values of two types stays a string, so rebirths are
//! finite.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;

use super::{
    payload::{Datatype, Metric, Payload, Value},
    values::{VALUES_MAX, Values, truncate_text},
};
use crate::Member;

/// The metric by which a host requests a rebirth.
const REBIRTH: &str = "Node Control/Rebirth";

/// The metric that matches a death to its birth.
const BD_SEQ: &str = "bdSeq";

/// The metric that distinguishes members with the same name.
const MEMBER: &str = "Member";

/// The device metric that a host writes to run the model.
const REQUEST: &str = "Request";

/// The metric with a result's job id. It ensures that every result changes at least one metric.
pub(super) const JOB: &str = "Job";

/// The prefix of the topics on which hosts publish whether they are online.
pub(super) const STATE_PREFIX: &str = "spBv1.0/STATE/";

/// A message that is sent with QoS 0 and not retained, except for the last will, which has QoS 1.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: String,
    pub(super) payload: Bytes,
}

/// The action after an incoming message.
#[derive(Debug)]
pub(super) enum Reaction {
    /// Publish these messages, which may be none.
    Publish(Vec<Message>),
    /// Run the model with this request.
    Run { model: String, request: String },
    /// Publish NDEATH and disconnect, for this reason.
    Disconnect(&'static str),
}

/// This member, as hosts see it.
pub(super) struct EdgeNode {
    group: String,
    name: String,
    member: Value,
    devices: BTreeMap<String, Device>,
    /// The primary host application. Nothing is published until it is online.
    host: Option<Host>,
    is_born: bool,
    /// Whether another edge node has published a birth under this name.
    has_name_conflict: bool,
    /// The `bdSeq` of this connection, which wraps after 255.
    session: u8,
    /// The next message's sequence number, which restarts at each node birth and wraps after 255.
    next_seq: u8,
}

impl EdgeNode {
    pub(super) fn new(group: &str, member: &Member, host: Option<&str>, models: &[String]) -> Self {
        Self {
            group: group.to_owned(),
            // A machine's name may contain any character.
            name: member.name.replace(|character| !fits_topic(character), "_"),
            member: Value::Text(member.id.to_string()),
            devices: models.iter().map(|model| (model.clone(), Device::default())).collect(),
            host: host.map(Host::new),
            is_born: false,
            has_name_conflict: false,
            session: 0,
            next_seq: 0,
        }
    }

    /// Starts a connection attempt, and returns its last will. `was_reached`: the broker may know the previous
    /// attempt's will.
    pub(super) fn connect(&mut self, was_reached: bool) -> Message {
        self.session = self.session.wrapping_add(was_reached.into());
        self.is_born = false;
        self.has_name_conflict = false;
        // The first STATE on a new connection is current, whatever the host's clock showed before.
        self.host = self.host.take().map(|host| Host::new(&host.name));
        let payload = Payload { timestamp: None, metrics: vec![self.session_metric()], seq: None };
        Message { topic: self.topic("NDEATH", None), payload: payload.to_bytes() }
    }

    /// Returns the `bdSeq` metric. It has no timestamp, because the time at which the last will is published is
    /// unknown.
    fn session_metric(&self) -> Metric {
        let number = Value::Integer(self.session.into());
        Metric { timestamp: None, ..Metric::new(BD_SEQ, number.datatype(), Some(number), 0) }
    }

    /// Returns the topic filters for the hosts' commands and state.
    pub(super) fn filters(&self) -> Vec<String> {
        let commands = [self.topic("NCMD", None), self.topic("DCMD", Some("+"))];
        commands.into_iter().chain(self.host.as_ref().map(Host::topic)).collect()
    }

    /// Returns this node's own birth and death topics, to detect messages in its name. Many brokers let a node
    /// subscribe only to host topics.
    pub(super) fn own_filters(&self) -> [String; 2] {
        ["NBIRTH", "NDEATH"].map(|kind| self.topic(kind, None))
    }

    /// Returns the name of the primary host, while the node is waiting for it.
    pub(super) fn awaited_host(&self) -> Option<&str> {
        self.host.as_ref().filter(|_| !self.is_born).map(|host| &*host.name)
    }

    /// Returns the status message that explains why hosts do not see this node correctly, if they do not.
    pub(super) fn problem(&self) -> Option<String> {
        let Self { name, group, .. } = self;
        let name_conflict = || {
            format!(
                "another edge node in the group {group} is {name}, too: give each member a name of its own"
            )
        };
        let awaited_host =
            self.awaited_host().map(|host| format!("it waits for the host application {host}"));
        awaited_host.or_else(|| self.has_name_conflict.then(name_conflict))
    }

    /// Returns the births for a new connection, or nothing if the node must wait for a primary host.
    pub(super) fn begin(&mut self, now: u64) -> Vec<Message> {
        if self.host.is_some() { Vec::new() } else { self.births(now) }
    }

    /// Returns the births of the node and all devices, and restarts the sequence numbers.
    fn births(&mut self, now: u64) -> Vec<Message> {
        self.is_born = true;
        self.next_seq = 0;
        let rebirth = Metric::new(REBIRTH, Datatype::Boolean, Some(Value::Flag(false)), now);
        let session = Metric { timestamp: Some(now), ..self.session_metric() };
        let member = Metric::new(MEMBER, Datatype::String, Some(self.member.clone()), now);
        let mut births = vec![self.message("NBIRTH", None, vec![session, rebirth, member], now)];
        let devices: Vec<_> = self.devices.keys().cloned().collect();
        births.extend(devices.into_iter().map(|model| self.device_birth(&model, now)));
        births
    }

    fn device_birth(&mut self, model: &str, now: u64) -> Message {
        let metrics = self.devices.get(model).map(|device| device.metrics(now)).unwrap_or_default();
        self.message("DBIRTH", Some(model), metrics, now)
    }

    /// Records a model's result from time `at`, and returns the messages to publish. Before the birth there are none:
    /// the birth will include the result.
    pub(super) fn result(&mut self, model: &str, mut values: Values, at: u64, now: u64) -> Vec<Message> {
        let Some(device) = self.devices.get_mut(model) else { return Vec::new() };
        let needs_rebirth = device.learn(&mut values);
        // The births come before the update, so they carry the previous values.
        let births = if needs_rebirth && self.is_born { self.births(now) } else { Vec::new() };
        let device = self.devices.get_mut(model);
        let changes = device.map(|device| device.change(values, at, now)).unwrap_or_default();
        births.into_iter().chain(self.data(model, changes, now)).collect()
    }

    /// Returns the DDATA that echoes a written request, which the host waits for.
    pub(super) fn echo_request(&mut self, model: &str, request: &str, now: u64) -> Option<Message> {
        let device = self.devices.get_mut(model)?;
        let change = device.request.set(Some(Value::Text(truncate_text(request))), now);
        let metrics = change.then(|| device.request.metric(REQUEST, now));
        self.data(model, metrics.into_iter().collect(), now)
    }

    fn data(&mut self, model: &str, metrics: Vec<Metric>, now: u64) -> Option<Message> {
        let should_publish = self.is_born && !metrics.is_empty();
        should_publish.then(|| self.message("DDATA", Some(model), metrics, now))
    }

    fn message(&mut self, kind: &str, device: Option<&str>, mut metrics: Vec<Metric>, now: u64) -> Message {
        // Hosts may replay the metrics in order, as a history.
        metrics.sort_by_key(|metric| metric.timestamp);
        let payload = Payload { timestamp: Some(now), metrics, seq: Some(self.next_seq.into()) };
        self.next_seq = self.next_seq.wrapping_add(1);
        Message { topic: self.topic(kind, device), payload: payload.to_bytes() }
    }

    fn topic(&self, kind: &str, device: Option<&str>) -> String {
        let node = format!("spBv1.0/{}/{kind}/{}", self.group, self.name);
        device.map(|device| format!("{node}/{device}")).unwrap_or(node)
    }

    /// Reacts to a message on one of [`Self::filters`] and [`Self::own_filters`].
    pub(super) fn handle(&mut self, topic: &str, payload: &[u8], now: u64) -> Reaction {
        let nothing = Reaction::Publish(Vec::new());
        if let Some(host) = self.host.as_mut().filter(|host| host.topic() == topic) {
            return match (host.handle(payload), self.is_born) {
                (Some(State::Online), false) => Reaction::Publish(self.births(now)),
                (Some(State::Offline), true) => Reaction::Disconnect("the host application is offline"),
                // A new connection starts from the host's current state.
                (Some(State::Older), false) => {
                    Reaction::Disconnect("the clock of the host application was set back")
                }
                (Some(_) | None, _) => nothing,
            };
        }
        // Before its birth, the node has no metrics that a command could write.
        let Some(payload) = Payload::read(payload).filter(|_| self.is_born) else { return nothing };
        if topic == self.topic("NCMD", None) {
            let is_wanted = payload.value_of(REBIRTH) == Some(&Value::Flag(true));
            return if is_wanted { Reaction::Publish(self.births(now)) } else { nothing };
        }
        // A late death of an earlier connection may have this `bdSeq`, as the first connection after each start does.
        // Hosts would take it for this connection's death, so the births are repeated.
        if topic == self.topic("NDEATH", None) {
            let is_mine = payload.value_of(BD_SEQ) == Some(&Value::Integer(self.session.into()));
            return if is_mine { Reaction::Publish(self.births(now)) } else { nothing };
        }
        if topic == self.topic("NBIRTH", None) {
            self.has_name_conflict |= payload.value_of(MEMBER) != Some(&self.member);
            return nothing;
        }
        let model = self.devices.keys().find(|model| topic == self.topic("DCMD", Some(model)));
        match (model, payload.value_of(REQUEST)) {
            (Some(model), Some(Value::Text(request))) => {
                Reaction::Run { model: model.clone(), request: request.clone() }
            }
            _ => nothing,
        }
    }
}

/// The metrics of one model.
struct Device {
    request: LastValue,
    /// The metrics of the model's results, sorted by name.
    outputs: BTreeMap<String, LastValue>,
    /// The time of the latest result.
    result_at: u64,
}

impl Default for Device {
    fn default() -> Self {
        let outputs = BTreeMap::from([(JOB.to_owned(), LastValue::new(Datatype::String))]);
        Self { request: LastValue::new(Datatype::String), outputs, result_at: 0 }
    }
}

impl Device {
    fn metrics(&self, now: u64) -> Vec<Metric> {
        let outputs = self.outputs.iter().map(|(name, known)| known.metric(name, now));
        std::iter::once(self.request.metric(REQUEST, now)).chain(outputs).collect()
    }

    /// Adds metrics for new names, and converts each value to its metric's type. Returns whether a rebirth is needed.
    fn learn(&mut self, values: &mut Values) -> bool {
        let mut needs_rebirth = false;
        values.retain(|name, value| {
            if let Some(known) = self.outputs.get_mut(name) {
                if known.datatype != value.datatype() {
                    needs_rebirth |= known.datatype != Datatype::String;
                    known.convert_to_text();
                    *value = value.to_text();
                }
                return true;
            }
            // Tag browsers are case-insensitive.
            let is_same_name = |known: &str| known.eq_ignore_ascii_case(name);
            let is_taken = is_same_name(REQUEST) || self.outputs.keys().any(|known| is_same_name(known));
            let has_capacity = self.outputs.len() < VALUES_MAX && !is_taken;
            if has_capacity {
                self.outputs.insert(name.clone(), LastValue::new(value.datatype()));
                needs_rebirth = true;
            }
            has_capacity
        });
        needs_rebirth
    }

    /// Applies a result's values, and returns the metrics that changed. A metric that the result lacks becomes null.
    fn change(&mut self, mut values: Values, at: u64, now: u64) -> Vec<Metric> {
        // Results are out of order if they ran concurrently, or are resent after a restart. If the latest result is in
        // the future, the clock was set back, and this one is not historical.
        if at < self.result_at && self.result_at <= now {
            return self.history(&values, at);
        }
        self.result_at = at;
        let changed = |(name, known): (&String, &mut LastValue)| {
            known.set(values.remove(name), at).then(|| known.metric(name, at))
        };
        self.outputs.iter_mut().filter_map(changed).collect()
    }

    fn history(&self, values: &Values, at: u64) -> Vec<Metric> {
        let metric = |(name, value): (&String, &Value)| Metric {
            is_historical: Some(true),
            ..Metric::new(name, value.datatype(), Some(value.clone()), at)
        };
        values.iter().map(metric).collect()
    }
}

/// The last value of a metric.
struct LastValue {
    datatype: Datatype,
    value: Option<Value>,
    at: Option<u64>,
}

impl LastValue {
    fn new(datatype: Datatype) -> Self {
        Self { datatype, value: None, at: None }
    }

    /// Sets the value, and returns whether it changed.
    fn set(&mut self, value: Option<Value>, at: u64) -> bool {
        let is_new = self.value != value;
        if is_new {
            *self = Self { value, at: Some(at), ..*self };
        }
        is_new
    }

    fn convert_to_text(&mut self) {
        self.datatype = Datatype::String;
        self.value = self.value.as_ref().map(Value::to_text);
    }

    fn metric(&self, name: &str, now: u64) -> Metric {
        Metric::new(name, self.datatype, self.value.clone(), self.at.unwrap_or(now))
    }
}

/// The known state of a host application. Times are by the host's clock.
struct Host {
    name: String,
    /// When the host last came online.
    online_at: u64,
    /// When the host last came online or went offline.
    changed_at: u64,
}

/// The state that a host application reports.
enum State {
    Online,
    Offline,
    /// Online, but with a timestamp before its last change of state.
    Older,
}

impl Host {
    fn new(name: &str) -> Self {
        Self { name: name.to_owned(), online_at: 0, changed_at: 0 }
    }

    fn topic(&self) -> String {
        format!("{STATE_PREFIX}{}", self.name)
    }

    /// Handles a STATE message. Returns `None` if it is invalid, or is the last will of an earlier connection.
    fn handle(&mut self, payload: &[u8]) -> Option<State> {
        #[derive(Deserialize)]
        struct StateMessage {
            online: bool,
            timestamp: u64,
        }
        let StateMessage { online, timestamp } = serde_json::from_slice(payload).ok()?;
        if online && timestamp < self.changed_at {
            return Some(State::Older);
        }
        if timestamp < self.online_at {
            return None;
        }
        self.changed_at = timestamp;
        if online {
            self.online_at = timestamp;
        }
        Some(if online { State::Online } else { State::Offline })
    }
}

/// Whether a topic level may contain this character.
pub(crate) fn fits_topic(character: char) -> bool {
    !character.is_control() && !matches!(character, '/' | '+' | '#')
}

#[cfg(test)]
mod tests;
