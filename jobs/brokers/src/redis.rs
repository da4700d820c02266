//! Redis 6.2 or newer, and Valkey: reads requests from a stream, and appends each response to its request's reply
//! stream.
//!
//! ```text
//! STREAM           requests; the members of a consumer group share them
//! STREAM.results   responses to requests that name no reply stream
//! ```
//!
//! `group` reads and acknowledges requests. This file sends the responses.

mod group;

use std::sync::Arc;

use bytes::Bytes;
use redis::{
    AsyncConnectionConfig, RedisConnectionInfo, RedisError, aio::MultiplexedConnection as Client, cmd,
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc::{self, Sender},
    task::JoinSet,
    time::timeout,
};

use crate::{
    BrokerConfig, InvalidBroker, Member,
    request::{Content, PART},
    server::{Server, password},
    session::{
        Acknowledgement, CONNECT_TIMEOUT, Connection, Delivery, Link, LinkError, MESSAGE_BYTES_MAX, Message,
        Response,
    },
};
use group::{ACK_BATCH_MAX, Entry, Group, RESPONSE_TIMEOUT};

/// The plaintext and TLS schemes, with their default port.
pub(crate) const SCHEMES: [(&str, u16); 2] = [("redis", 6379), ("rediss", 6379)];

/// A connection to a server.
pub(crate) struct Redis {
    client: Client,
    /// The ids of stored requests, which are acknowledged in batches.
    stored: Sender<String>,
    requests: String,
    answers_max: u32,
}

/// Connects, and joins the consumer group. Creates the group if it does not exist.
pub(crate) async fn connect(config: &BrokerConfig, member: &Member) -> Result<Connection<Redis>, LinkError> {
    let mut reader = JoinSet::new();
    let group = Arc::new(Group::of(config, member));
    let setup = async {
        // Two connections, because one that is blocked reading requests can send no other command.
        let clients = (open(config, &mut reader).await?, open(config, &mut reader).await?);
        group.check_version(&clients.0).await?;
        group.create(&clients.0).await.map(|()| clients)
    };
    let (client, blocking_client) = timeout(CONNECT_TIMEOUT, setup)
        .await
        .map_err(|_| LinkError("it does not respond in time".to_owned()))??;
    let (sender, messages) = mpsc::channel(1);
    let (stored, acks) = mpsc::channel(ACK_BATCH_MAX);
    let requests = group.stream.clone();
    reader.spawn(Arc::clone(&group).read(blocking_client, sender, stored.clone()));
    reader.spawn(Arc::clone(&group).acknowledge(client.clone(), acks));
    reader.spawn(group.maintain(client.clone()));
    let link = Redis { client, stored, requests, answers_max: config.answers_max };
    Ok(Connection { link, messages, reader })
}

/// Returns the database number in a URL's path.
pub(crate) fn database(server: &Server) -> Result<i64, InvalidBroker> {
    match &*server.path {
        "" => Ok(0),
        path => path.parse().map_err(|_| {
            InvalidBroker::Url(format!(
                "the path of url must be the number of a database, as in redis://redis.lan/0, not {path:?}"
            ))
        }),
    }
}

async fn open(config: &BrokerConfig, reader: &mut JoinSet<LinkError>) -> Result<Client, LinkError> {
    let server = Server::of(&config.url, SCHEMES).map_err(|error| LinkError(error.to_string()))?;
    let mut login = RedisConnectionInfo::default()
        .set_db(database(&server).map_err(|error| LinkError(error.to_string()))?);
    if let Some(user) = &server.user {
        login = login.set_username(user);
    }
    // A server may require a password without a user name.
    if server.user.is_some() || config.password_file.is_some() {
        login = login.set_password(
            password(config.password_file.as_deref()).map_err(|error| LinkError(error.to_string()))?,
        );
    }
    let stream = server
        .connect(server.tls(config).map_err(|error| LinkError(error.to_string()))?)
        .await
        .map_err(link_error)?;
    let options = AsyncConnectionConfig::new().set_response_timeout(None);
    let stream = crate::stall::StallTimeout::new(stream, RESPONSE_TIMEOUT);
    let (client, driver) = Client::new_with_config(&login, stream, options).await.map_err(link_error)?;
    reader.spawn(async {
        driver.await;
        LinkError("it ended the connection".to_owned())
    });
    Ok(client)
}

fn link_error(error: impl std::fmt::Display) -> LinkError {
    LinkError(error.to_string())
}

/// A response's destination, as stored with its job.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Address {
    stream: String,
    /// The request's id.
    id: String,
}

/// Converts a stream entry to a message.
fn message(Entry { id, fields }: Entry, requests: &str) -> Message<String> {
    let field = |name: &str| fields.iter().find(|(known, _)| known == name).map(|(_, value)| value.clone());
    let text = |value: Bytes| String::from_utf8_lossy(&value).into_owned();
    let address = Address {
        stream: field("reply_to").map_or_else(|| format!("{requests}.results"), text),
        id: field("id").map_or_else(|| id.clone(), text),
    };
    Message {
        content: Content::up_to(MESSAGE_BYTES_MAX, field("body").unwrap_or_default()),
        receipt: id,
        id: Some(address.id.clone().into_bytes()),
        reply_to: Some(serde_json::to_string(&address).expect("texts")),
        expires_in: None,
        part: field(PART).map(text),
    }
}

impl Link for Redis {
    type Receipt = String;

    async fn acknowledge(&self, id: String, _verdict: Acknowledgement) -> Result<(), LinkError> {
        self.stored.send(id).await.map_err(link_error)
    }

    async fn respond(&self, to: &str, response: &Response) -> Result<Delivery, LinkError> {
        let Address { stream, id } = match serde_json::from_str(to) {
            Ok(address) => address,
            Err(error) => return Ok(Delivery::Undeliverable(error.to_string())),
        };
        // The response would be read as a request, in an endless loop.
        if stream == self.requests {
            return Ok(Delivery::Undeliverable("the response would go to the request stream".to_owned()));
        }
        if response.body.len() > MESSAGE_BYTES_MAX {
            return Ok(Delivery::TooLarge);
        }
        let mut add = cmd("XADD");
        add.arg(stream).arg("MAXLEN").arg("~").arg(self.answers_max).arg("*");
        add.arg("id").arg(id).arg("status").arg(response.status).arg("body").arg(&*response.body);
        if let Some(job) = response.job {
            add.arg("job").arg(job.to_string());
        }
        match add.exec_async(&mut self.client.clone()).await {
            Ok(()) => Ok(Delivery::Confirmed),
            Err(error) => classify_error(&error),
        }
    }
}

/// Classifies the error of a response that the server did not accept.
fn classify_error(error: &RedisError) -> Result<Delivery, LinkError> {
    match error.code() {
        // The key is not a stream, or this user may not write to it.
        Some("WRONGTYPE" | "NOPERM") => Ok(Delivery::Undeliverable(error.to_string())),
        // The server's memory or disk is full.
        Some("OOM" | "MISCONF") => Ok(Delivery::RetryLater(error.to_string())),
        // There may have been a failover, so reconnect.
        _ => Err(link_error(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(fields: &[(&'static str, &'static str)]) -> Entry {
        let fields = fields.iter().map(|(name, value)| (Bytes::from(*name), Bytes::from(*value))).collect();
        Entry { id: "17-0".to_owned(), fields }
    }

    #[test]
    fn a_request_may_name_its_reply_stream_and_id() {
        let address = |fields: &[(&'static str, &'static str)]| {
            let reply_to = message(entry(fields), "lineside.add").reply_to.unwrap();
            let Address { stream, id } = serde_json::from_str(&reply_to).unwrap();
            (stream, id)
        };
        let texts = |stream: &str, id: &str| (stream.to_owned(), id.to_owned());
        assert_eq!(address(&[("body", "{}")]), texts("lineside.add.results", "17-0"));
        assert_eq!(address(&[("id", "part-7"), ("reply_to", "mes")]), texts("mes", "part-7"));
    }

    #[test]
    fn an_entry_without_a_body_is_no_request() {
        let message = message(entry(&[("data", "{}")]), "lineside.add");
        assert!(matches!(message.content, Content::Whole(body) if body.is_empty()));
    }

    #[test]
    fn the_path_of_a_url_is_the_number_of_a_database() {
        let number = |url: &str| database(&Server::of(url, SCHEMES).unwrap());
        assert_eq!((number("redis://redis.lan"), number("rediss://press@redis.lan/3")), (Ok(0), Ok(3)));
        assert!(number("redis://redis.lan/plant").unwrap_err().to_string().contains("number"));
    }
}
