//! Tests of the load check: only the files that were checked are opened.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use lineside_node_repository::{LoadError, load_check::LoadCheck};
use lineside_testing::eventually;
use lineside_wire::ModelState;

use super::{
    test_node::{Request, TestNode, config},
    workshop::Workshop,
};
use crate::ModelControl;

const PRESS: &str = "press/1/model.onnx";

/// Starts a node, by default under explicit control, that checks each model file with `may_be_loaded`.
fn start_node(
    workshop: &Workshop,
    control: Option<ModelControl>,
    may_be_loaded: impl Fn(&str) -> bool + Send + Sync + 'static,
) -> (TestNode, LoadCheck) {
    let check = LoadCheck::new(move |_, files| {
        let text = fs::read_to_string(&files["version/model.onnx"]).unwrap();
        if may_be_loaded(&text) {
            Ok(())
        } else {
            Err(LoadError::Rejected("nobody has signed it".to_owned()))
        }
    });
    let mut config = config(&workshop.models(), 1, 8);
    config.control = control.unwrap_or(config.control);
    config.load_check = Some(check.clone());
    (TestNode::with_engine(config, workshop.engine()), check)
}

fn x() -> Request {
    Request::of("press").floats("x", &[1], &[1.0])
}

#[tokio::test]
async fn a_file_that_is_overwritten_between_its_check_and_its_use_does_not_serve() {
    let workshop = Workshop::with(&[(PRESS, "echo")]);
    let file = workshop.models().join(PRESS);
    let (fixture, _) = start_node(&workshop, None, move |text| {
        let is_signed = text == "echo";
        fs::write(&file, "panic").unwrap();
        is_signed
    });
    fixture.ready().await;
    fixture.until("press", ModelState::Unavailable).await;
    assert_eq!(fixture.state("press", 1).reason.unwrap(), "nobody has signed it");
    fixture.send(x()).await.unwrap_err();
}

#[tokio::test]
async fn a_file_that_was_exchanged_for_a_moment_is_opened_again() {
    let workshop = Workshop::with(&[(PRESS, "hold to open")]);
    let (fixture, _) = start_node(&workshop, None, |text| text == "hold to open");
    eventually("the first opening", async || workshop.opening() == 1).await;
    workshop.put(PRESS, "fail");
    workshop.put(PRESS, "hold to open");
    workshop.release(1);
    eventually("the second opening", async || workshop.opening() == 2).await;
    assert_eq!(fixture.state("press", 1).state, ModelState::Loading, "nobody knows what was opened");
    workshop.release(1);
    fixture.until("press", ModelState::Ready).await;
}

#[tokio::test]
async fn what_was_refused_is_loaded_when_the_check_says_something_else() {
    let watch = ModelControl::Watch { settle: std::time::Duration::from_millis(20) };
    for control in [None, Some(watch)] {
        let workshop = Workshop::with(&[(PRESS, "echo")]);
        let is_trusted = Arc::new(AtomicBool::new(false));
        let now = Arc::clone(&is_trusted);
        let (fixture, check) = start_node(&workshop, control, move |_| now.load(Ordering::Acquire));
        fixture.ready().await;
        fixture.until("press", ModelState::Unavailable).await;
        is_trusted.store(true, Ordering::Release);
        check.repeat();
        fixture.until("press", ModelState::Ready).await;
        fixture.send(x()).await.unwrap();
    }
}
