//! MQTT 3.1.1, for brokers that know no other: a message names no answer's topic, so all answers go to one.

use std::sync::Arc;

use rumqttc_v4::{
    AckMode, AsyncClient, Event, EventLoop, LastWill, MqttOptions, Packet, Publish, PublishOptions, QoS,
};

use super::{
    Address, Connected, KEEP_ALIVE_SECONDS, OFFLINE, ONLINE, PACKET_BYTES_MAX, Topics, Way, client_id, lost,
    probe, start, unconfirmed,
    waiting::{Receipt, Waiting, Wanted},
    way,
};
use crate::{
    BrokerConfig, Member,
    session::{Acknowledgement, Answer, Connection, Delivery, Link, Lost, Message},
    standing::Standing,
};

/// A connection to a broker.
pub(crate) struct Mqtt3 {
    client: AsyncClient,
    topics: Topics,
}

/// Connects, subscribes to the requests, and says that this member is there.
pub(crate) async fn connect(
    config: &BrokerConfig,
    member: &Member,
    standing: &Arc<Standing>,
) -> Result<Connection<Mqtt3>, Lost> {
    let topics = Topics::of(config, &member.name);
    let will = LastWill::new(topics.available.clone(), OFFLINE, QoS::AtLeastOnce, true);
    let (way, id) = (way(config)?, client_id(config, member, &topics));
    let mut options = options(way.clone(), id.clone());
    options.set_last_will(will);
    let (client, events) = AsyncClient::builder(options).capacity(256).try_build().map_err(lost)?;
    let (found, messages) = Waiting::new(&topics.requests, standing);
    let overrun = found.overrun();
    let begin = async {
        let subscribed = client.subscribe_tracked(topics.filter.clone(), QoS::AtLeastOnce).await;
        subscribed.map_err(lost)?.wait_completion_async().await.map_err(lost)?;
        let options = PublishOptions::new(QoS::AtLeastOnce).retained();
        client.publish(topics.available.clone(), ONLINE, options).await.map_err(lost)
    };
    let read = |connected| read(events, topics.clone(), connected, found, Arc::clone(standing));
    let (mut reader, _) = start(read, begin).await?;
    reader.spawn(overrun);
    if config.shared {
        reader.spawn(probe::run(way, format!("{id}-probe"), topics.probe.clone(), Arc::clone(standing)));
    }
    Ok(Connection { link: Mqtt3 { client, topics }, messages, reader })
}

pub(super) fn options((door, login): Way, id: String) -> MqttOptions {
    let mut options = MqttOptions::new(id, door.place());
    options
        .set_clean_session(false)
        .set_max_packet_size(PACKET_BYTES_MAX, PACKET_BYTES_MAX)
        .set_ack_mode(AckMode::Manual)
        .set_keep_alive(KEEP_ALIVE_SECONDS);
    if let Some((user, password)) = login {
        options.set_credentials(user, password);
    }
    options.set_socket_connector(move |_, _| door.clone().connect());
    options
}

/// Drives the connection, and reads from it, until it breaks.
async fn read(
    mut events: EventLoop,
    topics: Topics,
    mut connected: Connected,
    found: Waiting<Publish>,
    standing: Arc<Standing>,
) -> Lost {
    loop {
        match events.poll().await {
            Ok(Event::Incoming(Packet::ConnAck(_))) => connected.tell(PACKET_BYTES_MAX),
            Ok(Event::Incoming(Packet::Publish(mut publish))) => {
                let wanted = if publish.qos == QoS::AtMostOnce { Wanted::Perhaps } else { Wanted::Surely };
                let content = wanted.content(std::mem::take(&mut publish.payload));
                let reply_to = Some(Address::new(topics.results.clone(), None).to_text());
                let is_retained = publish.retain;
                let message =
                    Message { content, receipt: publish, id: None, reply_to, expires_in: None, part: None };
                found.put(message, wanted, is_retained);
                // A request refutes the probe, as where an ACL hides only its shared topic.
                standing.problem(probe::UNSHARED, None);
            }
            Ok(_) => {}
            Err(error) => return lost(error),
        }
    }
}

impl Link for Mqtt3 {
    type Receipt = Receipt<Publish>;

    async fn acknowledge(
        &self,
        (publish, room): Self::Receipt,
        _verdict: Acknowledgement,
    ) -> Result<(), Lost> {
        drop(room);
        self.client.ack(&publish).await.map_err(lost)
    }

    async fn answer(&self, to: &str, answer: &Answer) -> Result<Delivery, Lost> {
        let address = match self.topics.address(to) {
            Ok(address) => address,
            Err(why) => return Ok(Delivery::Impossible(why)),
        };
        let options = PublishOptions::new(QoS::AtLeastOnce);
        let sent = self.client.publish_tracked(address.topic, answer.body.clone(), options).await;
        sent.map_err(unconfirmed)?.wait_completion_async().await.map_err(unconfirmed)?;
        Ok(Delivery::Confirmed)
    }
}
