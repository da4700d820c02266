//! Stories of a host whose requests find no room, told with a real store.

use lineside_jobs::{JobStore, Limits, Owner, SqliteStore};
use lineside_wire::NodeId;

use super::*;
use crate::session::{SizeLimit, tests::Serving};

#[tokio::test]
async fn requests_that_find_no_room_are_told_and_do_not_pile_up() {
    let home = tempfile::tempdir().unwrap();
    let limits = Limits { jobs_max: 1, free_percent: 0, ..Limits::default() };
    let member = Member { id: NodeId::from_bytes([1; 16]), name: "press".to_owned() };
    let store: Arc<dyn JobStore> =
        Arc::new(SqliteStore::open(home.path(), member.id, limits, now()).unwrap());
    let config = BrokerConfig {
        url: "mqtt://broker.lan".to_owned(),
        model: "add".to_owned(),
        sparkplug: Some("leipzig".to_owned()),
        ..BrokerConfig::default()
    };
    let (standing, leaving, owner) = (Arc::default(), CancellationToken::new(), Owner::Anybody);
    let models = Serving::default();
    let state = SessionState {
        config: &config,
        standing: &standing,
        store: &store,
        owner,
        bytes_max: 1000,
        models: &models,
        leaving: &leaving,
        size_limit: SizeLimit::default(),
        results: None,
    };
    let mut session = EdgeNodeSession {
        node: EdgeNode::new("leipzig", &member, None, &["add".to_owned()]),
        results: broadcast::Sender::new(1).subscribe(),
        asked: FuturesUnordered::new(),
        is_reached: Arc::default(),
        desks: vec![&state],
        member: &member,
    };
    session.node.begin(now());

    let ask = |session: &mut EdgeNodeSession<'_>, part: usize| {
        let said = session.request("add", format!("{{\"a\":[{part}],\"b\":[2]}}"));
        String::from_utf8_lossy(&said.last().unwrap().payload).into_owned()
    };
    for part in 0..COMMANDS_MAX {
        assert!(!ask(&mut session, part).contains("not accepted"));
    }
    assert!(ask(&mut session, COMMANDS_MAX).contains("too many requests"));
    assert_eq!(session.asked.len(), COMMANDS_MAX);

    // One of them finds room, and makes some.
    assert!(session.asked.next().await.unwrap().is_none());
    assert!(!ask(&mut session, COMMANDS_MAX + 1).contains("not accepted"));
    leaving.cancel();
    assert!(ask(&mut session, COMMANDS_MAX + 2).contains("shutting down"));
}
