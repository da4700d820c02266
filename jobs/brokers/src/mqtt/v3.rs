//! MQTT 3.1.1, for brokers without MQTT 5. A request cannot name a response topic, so all responses go to one topic.

use std::sync::Arc;

use rumqttc_v4::{
    AckMode, AsyncClient, Event, EventLoop, LastWill, MqttOptions, Outgoing, Packet, Publish, PublishOptions,
    QoS,
};

use super::{
    Address, ConnectSignal, Endpoint, KEEP_ALIVE_SECONDS, OFFLINE, ONLINE, PACKET_BYTES_MAX, Topics,
    client_id, endpoint,
    inbox::{Guarantee, Inbox, Receipt},
    link_error, probe, start, unconfirmed,
};
use crate::{
    BrokerConfig, Member,
    health::Health,
    session::{Acknowledgement, Connection, Delivery, Link, LinkError, Message, Response},
};

/// A connection to a broker.
pub(crate) struct Mqtt3 {
    client: AsyncClient,
    topics: Topics,
}

/// Connects, subscribes to the requests, and announces that this member is online.
pub(crate) async fn connect(
    config: &BrokerConfig,
    member: &Member,
    health: &Arc<Health>,
) -> Result<Connection<Mqtt3>, LinkError> {
    let topics = Topics::of(config, &member.name);
    let will = LastWill::new(topics.available.clone(), OFFLINE, QoS::AtLeastOnce, true);
    let (endpoint, id) = (endpoint(config)?, client_id(config, member, &topics));
    let mut options = options(endpoint.clone(), id.clone());
    options.set_last_will(will);
    let connector = endpoint.0.clone();
    options.set_socket_connector(move |_, _| connector.clone().connect_for_requests());
    let (client, mut events) = AsyncClient::builder(options).capacity(256).try_build().map_err(link_error)?;
    // This also limits the time to send a whole message.
    events.network_options.set_connection_timeout(u32::MAX.into());
    let (inbox, messages) = Inbox::new(&topics.requests, health);
    let overrun = inbox.overrun();
    let setup = async {
        let subscribed = client.subscribe_tracked(topics.filter.clone(), QoS::AtLeastOnce).await;
        subscribed.map_err(link_error)?.wait_completion_async().await.map_err(link_error)?;
        let options = PublishOptions::new(QoS::AtLeastOnce).retained();
        client.publish(topics.available.clone(), ONLINE, options).await.map_err(link_error)
    };
    let read = |connected| read(events, topics.clone(), connected, inbox, Arc::clone(health));
    let (mut reader, _) = start(read, setup).await?;
    reader.spawn(overrun);
    if config.shared {
        reader.spawn(probe::run(endpoint, format!("{id}-probe"), topics.probe.clone(), Arc::clone(health)));
    }
    Ok(Connection { link: Mqtt3 { client, topics }, messages, reader })
}

pub(super) fn options((connector, login): Endpoint, id: String) -> MqttOptions {
    let mut options = MqttOptions::new(id, connector.host_and_port());
    options
        .set_clean_session(false)
        .set_max_packet_size(PACKET_BYTES_MAX, PACKET_BYTES_MAX)
        .set_ack_mode(AckMode::Manual)
        .set_keep_alive(KEEP_ALIVE_SECONDS);
    if let Some((user, password)) = login {
        options.set_credentials(user, password);
    }
    options.set_socket_connector(move |_, _| connector.clone().connect());
    options
}

/// Polls the connection and queues incoming requests, until it breaks.
async fn read(
    mut events: EventLoop,
    topics: Topics,
    mut connected: ConnectSignal,
    inbox: Inbox<Publish>,
    health: Arc<Health>,
) -> LinkError {
    loop {
        match events.poll().await {
            Ok(Event::Incoming(Packet::ConnAck(_))) => connected.notify(PACKET_BYTES_MAX),
            Ok(Event::Incoming(Packet::Publish(mut publish))) => {
                let guarantee = if publish.qos == QoS::AtMostOnce {
                    Guarantee::AtMostOnce
                } else {
                    Guarantee::AtLeastOnce
                };
                let content = guarantee.content(std::mem::take(&mut publish.payload));
                let reply_to = Some(Address::new(topics.results.clone(), None).to_text());
                let is_retained = publish.retain;
                let message =
                    Message { content, receipt: publish, id: None, reply_to, expires_in: None, part: None };
                inbox.put(message, guarantee, is_retained);
                // A request disproves the probe's finding, which is wrong if an ACL hides only the probe's shared
                // topic.
                health.problem(probe::UNSHARED_PROBLEM, None);
            }
            // The stream's own timeout replaces the wait for the response.
            Ok(Event::Outgoing(Outgoing::PingReq)) => {
                drop(events.state.handle_incoming_packet(Packet::PingResp));
            }
            Ok(_) => {}
            Err(error) => return link_error(error),
        }
    }
}

impl Link for Mqtt3 {
    type Receipt = Receipt<Publish>;

    async fn acknowledge(
        &self,
        (publish, permit): Self::Receipt,
        _verdict: Acknowledgement,
    ) -> Result<(), LinkError> {
        drop(permit);
        self.client.ack(&publish).await.map_err(link_error)
    }

    async fn respond(&self, to: &str, response: &Response) -> Result<Delivery, LinkError> {
        let address = match self.topics.address(to) {
            Ok(address) => address,
            Err(why) => return Ok(Delivery::Undeliverable(why.to_string())),
        };
        let options = PublishOptions::new(QoS::AtLeastOnce);
        let sent = self.client.publish_tracked(address.topic, response.body.clone(), options).await;
        sent.map_err(unconfirmed)?.wait_completion_async().await.map_err(unconfirmed)?;
        Ok(Delivery::Confirmed)
    }
}
