//! Tests of line priority: the run order, and which callers may use it. No pause times out here.

use std::sync::Arc;

use lineside_mesh::Outbound;
use lineside_node_runtime::line::LineGate;
use lineside_testing::eventually;
use lineside_wire::{CallMark, Datatype, FaultCode, Parameter, Role};
use tokio::task::JoinSet;

use super::{
    test_node::{HOUR, Request, TestNode, config},
    workshop::Workshop,
};
use crate::Node;

/// The input of a part. Other requests have smaller ones.
const PART: u8 = 9;

/// A node with one core, and the requests that are under way.
struct Fixture {
    node: Arc<TestNode>,
    gate: Arc<LineGate>,
    calls: JoinSet<()>,
}

impl Fixture {
    async fn called_by(role: Role, workshop: &Workshop) -> Self {
        let start = |id| Node::with_engine(config(&workshop.models(), 1, 2), id, workshop.engine()).unwrap();
        let node = TestNode::called_by(role, start);
        node.ready().await;
        let gate = Arc::clone(node.node.service().node_state.texts.line());
        gate.set_pause_max(HOUR);
        Self { node: Arc::new(node), gate, calls: JoinSet::new() }
    }

    /// Sends a request that must succeed. With `has_member`, its params are those of a gateway that grants line
    /// priority.
    fn send(&mut self, request: Request, mark: Option<CallMark>, has_member: bool) {
        let (node, mut call) = (Arc::clone(&self.node), request.outbound());
        call.context.mark = mark;
        self.calls.spawn(async move {
            let reply = if has_member {
                let Outbound { method, context, params, payload } = call;
                node.call(Outbound {
                    method,
                    context,
                    params: lineside_wire::InferParams { line: true, ..params },
                    payload,
                })
                .await
            } else {
                node.call(call).await
            };
            reply.unwrap();
        });
    }

    fn inspect(&mut self, model: &str) {
        self.send(request(model, PART), Some(CallMark::Line), true);
    }

    async fn until_queued(&self, count: u32) {
        eventually("its place", async || self.node.node.load().queued == count).await;
    }

    async fn until_paused(&self) {
        eventually("the pause", async || self.gate.paused() == 1).await;
    }
}

fn request(model: &str, input: u8) -> Request {
    Request::of(model).input("x", Datatype::Fp32, &[1], vec![input; 4])
}

async fn until_begun(workshop: &Workshop, count: usize) {
    eventually("the run", async || workshop.begun() == count).await;
}

#[tokio::test]
async fn a_part_enters_a_full_queue_and_runs_before_every_priority() {
    let levels = "[queue]\npriority_levels = 3\n";
    let workshop = Workshop::with(&[("press/1/model.onnx", "hold"), ("press/model.toml", levels)]);
    let mut fixture = Fixture::called_by(Role::Gateway, &workshop).await;
    fixture.send(request("press", 1), None, false);
    until_begun(&workshop, 1).await;
    for (queued, input) in [(1, 2), (2, 3)] {
        fixture.send(request("press", input).priority(1), None, false);
        fixture.until_queued(queued).await;
    }
    assert_eq!(fixture.node.send(request("press", 4).priority(1)).await.unwrap_err().code, FaultCode::Busy);

    fixture.inspect("press");
    fixture.until_queued(3).await;
    workshop.release(4);
    fixture.calls.join_all().await;
    assert_eq!(workshop.order(), [1, PART, 2, 3]);
}

#[tokio::test]
async fn another_model_pauses_until_the_part_is_done_and_says_so() {
    let workshop = Workshop::with(&[("press/1/model.onnx", "hold"), ("texts/1/model.onnx", "echo")]);
    let mut fixture = Fixture::called_by(Role::Gateway, &workshop).await;
    let node = Arc::clone(&fixture.node);
    let has_yielded = async |input| {
        node.send(request("texts", input))
            .await
            .unwrap()
            .parameters
            .contains_key(lineside_wire::InferResult::YIELDED)
    };
    assert!(!has_yielded(1).await);

    fixture.inspect("press");
    until_begun(&workshop, 2).await;
    let (has_yielded, ()) = tokio::join!(has_yielded(2), async {
        fixture.until_paused().await;
        assert_eq!(workshop.order(), [1, PART]);
        workshop.release(1);
    });
    assert!(has_yielded);
    fixture.calls.join_all().await;
    assert_eq!(workshop.order(), [1, PART, 2]);
}

#[tokio::test]
async fn a_paused_request_frees_the_session_that_the_next_step_of_a_part_needs() {
    let chain = "[[steps]]\nname = \"first\"\nmodel = \"cut\"\ninputs = { x = \"input.x\" }\n\
                 [[steps]]\nname = \"second\"\nmodel = \"weld\"\ninputs = { x = \"first.y\" }\n\
                 [outputs]\ny = \"second.y\"\n";
    let workshop = Workshop::with(&[
        ("chain/model.toml", chain),
        ("cut/1/model.onnx", "hold"),
        ("weld/1/model.onnx", "echo"),
    ]);
    let mut fixture = Fixture::called_by(Role::Gateway, &workshop).await;
    fixture.inspect("chain");
    until_begun(&workshop, 1).await;
    fixture.send(request("weld", 1), None, false);
    fixture.until_paused().await;

    workshop.release(1);
    fixture.calls.join_all().await;
    assert_eq!(workshop.order(), [PART, 1, PART]);
}

#[tokio::test]
async fn only_a_member_can_ask_for_it() {
    let line = Some(CallMark::Line);
    for (role, mark, has_member, is_granted) in [
        (Role::Gateway, line, true, true),
        (Role::Client, line, true, false),
        (Role::Admin, line, true, false),
        (Role::Gateway, None, false, false),
    ] {
        let workshop = Workshop::with(&[("press/1/model.onnx", "hold")]);
        let mut fixture = Fixture::called_by(role, &workshop).await;
        fixture.send(
            request("press", 1).priority(1).parameter("line", Parameter::Bool(true)),
            mark,
            has_member,
        );
        until_begun(&workshop, 1).await;
        assert_eq!(fixture.gate.reserved() > 0, is_granted, "{role} {mark:?} {has_member}");
        workshop.release(1);
        fixture.calls.join_all().await;
    }
}
