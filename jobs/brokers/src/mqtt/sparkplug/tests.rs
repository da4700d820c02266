//! Tests of host requests against a real job store that is full.

use lineside_jobs::{JobStore, Limits, Owner, SqliteStore};
use lineside_wire::NodeId;

use super::*;
use crate::session::{SizeLimit, tests::TestModels};

#[tokio::test]
async fn requests_beyond_the_limit_are_rejected_and_do_not_pile_up() {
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
    let (health, leaving, owner) = (Arc::default(), CancellationToken::new(), Owner::Loopback);
    let models = TestModels::default();
    let state = SessionState {
        config: &config,
        health: &health,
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
        submissions: FuturesUnordered::new(),
        is_reached: Arc::default(),
        sources: vec![&state],
        member: &member,
    };
    session.node.begin(now());

    let send_request = |session: &mut EdgeNodeSession<'_>, part: usize| {
        let outgoing = session.request("add", format!("{{\"a\":[{part}],\"b\":[2]}}"));
        String::from_utf8_lossy(&outgoing.last().unwrap().payload).into_owned()
    };
    for part in 0..COMMANDS_MAX {
        assert!(!send_request(&mut session, part).contains("not accepted"));
    }
    assert!(send_request(&mut session, COMMANDS_MAX).contains("too many requests"));
    assert_eq!(session.submissions.len(), COMMANDS_MAX);

    // One request is stored, which frees a slot.
    assert!(session.submissions.next().await.unwrap().is_none());
    assert!(!send_request(&mut session, COMMANDS_MAX + 1).contains("not accepted"));
    leaving.cancel();
    assert!(send_request(&mut session, COMMANDS_MAX + 2).contains("shutting down"));
}
