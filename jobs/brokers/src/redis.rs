//! Redis 6.2 or newer, and Valkey: requests from a stream, answers to the stream that each names.
//!
//! ```text
//! STREAM           requests; the members of a consumer group share them
//! STREAM.results   answers to those that name no stream
//! ```
//!
//! `group` takes requests and has them acknowledged; answers are sent here.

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
    BrokerConfig, Member,
    request::{Content, PART},
    server::{Server, password},
    session::{
        Acknowledgement, Answer, CONNECT_WITHIN, Connection, Delivery, Link, Lost, MESSAGE_BYTES_MAX, Message,
    },
};
use group::{DONE_MAX, Entry, Group, PATIENCE};

/// Plain and with TLS, with their usual port.
pub(crate) const SCHEMES: [(&str, u16); 2] = [("redis", 6379), ("rediss", 6379)];

/// A connection to a server.
pub(crate) struct Redis {
    client: Client,
    /// Ids of requests to acknowledge, which go several at a time.
    stored: Sender<String>,
    requests: String,
    answers_max: u32,
}

/// Connects, and takes requests as one of a group, which is made if it is not there.
pub(crate) async fn connect(config: &BrokerConfig, member: &Member) -> Result<Connection<Redis>, Lost> {
    let mut reader = JoinSet::new();
    let group = Arc::new(Group::of(config, member));
    let begin = async {
        // A client that waits for requests sends nothing else meanwhile.
        let clients = (open(config, &mut reader).await?, open(config, &mut reader).await?);
        group.check_version(&clients.0).await?;
        group.make(&clients.0).await.map(|()| clients)
    };
    let (client, waiting) = timeout(CONNECT_WITHIN, begin)
        .await
        .map_err(|_| Lost("it does not respond in time".to_owned()))??;
    let (found, messages) = mpsc::channel(1);
    let (stored, done) = mpsc::channel(DONE_MAX);
    let requests = group.stream.clone();
    reader.spawn(Arc::clone(&group).read(waiting, found, stored.clone()));
    reader.spawn(Arc::clone(&group).acknowledge(client.clone(), done));
    reader.spawn(group.tend(client.clone()));
    let link = Redis { client, stored, requests, answers_max: config.answers_max };
    Ok(Connection { link, messages, reader })
}

/// The number of the database that a URL names.
pub(crate) fn database(server: &Server) -> Result<i64, String> {
    match &*server.path {
        "" => Ok(0),
        path => path.parse().map_err(|_| {
            format!(
                "the path of url must be the number of a database, as in redis://redis.lan/0, not {path:?}"
            )
        }),
    }
}

async fn open(config: &BrokerConfig, reader: &mut JoinSet<Lost>) -> Result<Client, Lost> {
    let server = Server::of(&config.url, SCHEMES).map_err(Lost)?;
    let mut login = RedisConnectionInfo::default().set_db(database(&server).map_err(Lost)?);
    if let Some(user) = &server.user {
        login = login.set_username(user);
    }
    // A server may want a password and no name.
    if server.user.is_some() || config.password_file.is_some() {
        login = login.set_password(password(config.password_file.as_deref()).map_err(Lost)?);
    }
    let stream = server.connect(server.tls(config).map_err(Lost)?).await.map_err(lost)?;
    let options = AsyncConnectionConfig::new().set_response_timeout(Some(PATIENCE));
    let (client, driver) = Client::new_with_config(&login, stream, options).await.map_err(lost)?;
    reader.spawn(async {
        driver.await;
        Lost("it ended the connection".to_owned())
    });
    Ok(client)
}

fn lost(error: impl std::fmt::Display) -> Lost {
    Lost(error.to_string())
}

/// Where an answer goes, as it is kept with its job.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Address {
    stream: String,
    /// That of the request.
    id: String,
}

/// What an entry of the stream asks for.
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

    async fn acknowledge(&self, id: String, _verdict: Acknowledgement) -> Result<(), Lost> {
        self.stored.send(id).await.map_err(lost)
    }

    async fn answer(&self, to: &str, answer: &Answer) -> Result<Delivery, Lost> {
        let Address { stream, id } = match serde_json::from_str(to) {
            Ok(address) => address,
            Err(error) => return Ok(Delivery::Impossible(error.to_string())),
        };
        // It would come back as a request, and so on.
        if stream == self.requests {
            return Ok(Delivery::Impossible("the response would go to the request stream".to_owned()));
        }
        if answer.body.len() > MESSAGE_BYTES_MAX {
            return Ok(Delivery::TooLarge);
        }
        let mut add = cmd("XADD");
        add.arg(stream).arg("MAXLEN").arg("~").arg(self.answers_max).arg("*");
        add.arg("id").arg(id).arg("status").arg(answer.status).arg("body").arg(&*answer.body);
        if let Some(job) = answer.job {
            add.arg("job").arg(job.to_string());
        }
        match add.exec_async(&mut self.client.clone()).await {
            Ok(()) => Ok(Delivery::Confirmed),
            Err(error) => refused(&error),
        }
    }
}

/// What becomes of an answer that the server did not take.
fn refused(error: &RedisError) -> Result<Delivery, Lost> {
    match error.code() {
        // What has that name is no stream, or not for this user.
        Some("WRONGTYPE" | "NOPERM") => Ok(Delivery::Impossible(error.to_string())),
        // Its memory or its disk is full.
        Some("OOM" | "MISCONF") => Ok(Delivery::Later(error.to_string())),
        // Another server may have taken over.
        _ => Err(lost(error)),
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
    fn a_request_says_where_its_answer_goes_and_under_which_id() {
        let address = |fields: &[(&'static str, &'static str)]| {
            let kept = message(entry(fields), "lineside.add").reply_to.unwrap();
            let Address { stream, id } = serde_json::from_str(&kept).unwrap();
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
        assert!(number("redis://redis.lan/plant").unwrap_err().contains("number"));
    }
}
