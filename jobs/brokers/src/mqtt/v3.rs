//! MQTT 3.1.1, for brokers that know no other: a message names no answer's topic, so all answers go to one.

use rumqttc_v4::{
    AckMode, AsyncClient, Event, EventLoop, LastWill, MqttOptions, Packet, Publish, PublishOptions, QoS,
};

use super::{
    Address, Connected, KEEP_ALIVE_SECONDS, OFFLINE, ONLINE, PACKET_BYTES_MAX, Receipt, Topics, Waiting,
    Wanted, Way, client_id, lost, start, way,
};
use crate::{
    BrokerConfig, Member,
    session::{Answer, Connection, Delivery, Link, Lost, Message, Verdict},
};

/// A connection to a broker.
pub(crate) struct Mqtt3 {
    client: AsyncClient,
    topics: Topics,
}

/// Connects, subscribes to the requests, and says that this member is there.
pub(crate) async fn connect(config: &BrokerConfig, member: &Member) -> Result<Connection<Mqtt3>, Lost> {
    let topics = Topics::of(config, &member.name);
    let will = LastWill::new(topics.available.clone(), OFFLINE, QoS::AtLeastOnce, true);
    let options = options(way(config)?, client_id(config, member, &topics), will);
    let (client, events) = AsyncClient::builder(options).capacity(256).try_build().map_err(lost)?;
    let (found, messages) = Waiting::new();
    let begin = async {
        let subscribed = client.subscribe_tracked(topics.filter.clone(), QoS::AtLeastOnce).await;
        subscribed.map_err(lost)?.wait_completion_async().await.map_err(lost)?;
        let options = PublishOptions::new(QoS::AtLeastOnce).retained();
        client.publish(topics.available.clone(), ONLINE, options).await.map_err(lost)
    };
    let (reader, _) = start(|connected| read(events, topics.clone(), connected, found), begin).await?;
    Ok(Connection { link: Mqtt3 { client, topics }, messages, reader })
}

pub(super) fn options((door, login): Way, id: String, will: LastWill) -> MqttOptions {
    let mut options = MqttOptions::new(id, door.place());
    options
        .set_clean_session(false)
        .set_max_packet_size(PACKET_BYTES_MAX, PACKET_BYTES_MAX)
        .set_ack_mode(AckMode::Manual)
        .set_keep_alive(KEEP_ALIVE_SECONDS)
        .set_last_will(will);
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
) -> Lost {
    loop {
        match events.poll().await {
            Ok(Event::Incoming(Packet::ConnAck(_))) => connected.tell(PACKET_BYTES_MAX),
            Ok(Event::Incoming(Packet::Publish(mut publish))) => {
                let wanted = if publish.qos == QoS::AtMostOnce { Wanted::Perhaps } else { Wanted::Surely };
                let content = wanted.content(std::mem::take(&mut publish.payload));
                let reply_to = Some(Address::new(topics.results.clone(), None).to_text());
                let message = Message { content, receipt: publish, id: None, reply_to, expires_in: None };
                if let Err(lost) = wanted.hand_on(message, &found) {
                    return lost;
                }
            }
            Ok(_) => {}
            Err(error) => return lost(error),
        }
    }
}

impl Link for Mqtt3 {
    type Receipt = Receipt<Publish>;

    async fn acknowledge(&self, (publish, room): Self::Receipt, _verdict: Verdict) -> Result<(), Lost> {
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
        sent.map_err(lost)?.wait_completion_async().await.map_err(lost)?;
        Ok(Delivery::Confirmed)
    }
}
