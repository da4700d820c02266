use lineside_wire::{ModelInfo, Task, testing::row};

use super::{super::survey::testing::part, *};

const HEALTHY: Option<Severity> = None;
const WARNING: Option<Severity> = Some(Severity::Warning);
const PROBLEM: Option<Severity> = Some(Severity::Problem);

/// A gateway with requests for the model `part`, checked once a second.
struct TestGateway {
    rejections: Rejections,
    survey: Survey,
    images: RequestCounts,
    tensors: RequestCounts,
    /// Tensor requests that succeed in each second, beside the images.
    tensor_rate: u64,
    now: Instant,
    diagnostics: Vec<Diagnostic>,
}

impl TestGateway {
    /// Creates a gateway on which version 1 has been serving a camera for a while.
    fn new() -> Self {
        let counts = |route| RequestCounts { route, succeeded: 0, unsuccessful: 0, last_status: 400 };
        let mut gateway = Self {
            rejections: Rejections::default(),
            survey: Survey::default(),
            images: counts("predict"),
            tensors: counts("infer"),
            tensor_rate: 0,
            now: Instant::now(),
            diagnostics: Vec::new(),
        };
        gateway.serve([part(1, "a")]);
        assert_eq!(gateway.run(20, 1, 0), HEALTHY);
        gateway
    }

    /// Serves each model on a separate node.
    fn serve<const N: usize>(&mut self, models: [ModelInfo; N]) {
        let nodes = ["press", "weld"].into_iter().zip(models);
        self.survey = Survey::of(&nodes.map(|(name, model)| row(name, vec![model])).collect::<Vec<_>>());
    }

    /// Advances time by `seconds`, with the given numbers of images per second. Returns the final severity.
    fn run(&mut self, seconds: u32, succeeded: u64, rejected: u64) -> Option<Severity> {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.images.succeeded += succeeded;
            self.images.unsuccessful += rejected;
            self.tensors.succeeded += self.tensor_rate;
            let counts = vec![("part".parse().unwrap(), vec![self.images, self.tensors])];
            self.diagnostics = self.rejections.check(counts, &self.survey, self.now);
        }
        self.diagnostics.first().map(|diagnostic| diagnostic.severity)
    }
}

#[test]
fn rejections_after_any_kind_of_update_are_a_problem_with_a_stable_message() {
    for update in [part(2, "b"), part(1, "b"), ModelInfo { tasks: vec![Task::Embed], ..part(1, "a") }] {
        let mut gateway = TestGateway::new();
        gateway.serve([update]);
        assert_eq!(gateway.run(10, 0, 1), PROBLEM);
        let first = gateway.diagnostics.clone();
        gateway.images.last_status = 500;
        gateway.run(7_200, 0, 1);
        assert_eq!(gateway.diagnostics, first);
    }
}

#[test]
fn a_property_that_was_unknown_at_the_first_success_shows_a_later_update() {
    let mut gateway = TestGateway { rejections: Rejections::default(), ..TestGateway::new() };
    gateway.serve([ModelInfo { engine: None, ..part(1, "a") }]);
    gateway.run(1, 1, 0);
    gateway.serve([ModelInfo { tasks: vec![Task::Embed], ..part(1, "a") }]);
    assert_eq!(gateway.run(10, 0, 1), PROBLEM);
    gateway.serve([part(1, "a")]);
    gateway.run(1, 1, 0);
    gateway.serve([part(1, "b")]);
    assert_eq!(gateway.run(10, 0, 1), PROBLEM);
}

#[test]
fn a_problem_ends_with_a_rollback_or_with_successes() {
    let mut gateway = TestGateway::new();
    gateway.serve([part(2, "b")]);
    assert_eq!(gateway.run(10, 0, 1), PROBLEM);
    gateway.serve([part(1, "a")]);
    assert_eq!(gateway.run(1, 0, 0), HEALTHY);
    gateway.serve([part(2, "b")]);
    assert_eq!(gateway.run(10, 0, 1), PROBLEM);
    assert_eq!(gateway.run(6, 1, 0), HEALTHY);
}

#[test]
fn a_problem_outlasts_a_line_that_stops_but_not_clients_that_move_on() {
    let mut gateway = TestGateway::new();
    gateway.serve([part(2, "b")]);
    gateway.run(10, 0, 1);
    assert_eq!(gateway.run(1_800, 0, 0), PROBLEM);
    gateway.tensor_rate = 1;
    assert_eq!(gateway.run(1, 0, 0), HEALTHY);
}

#[test]
fn a_bad_client_is_a_warning_that_ends_when_it_stops() {
    let mut gateway = TestGateway::new();
    assert_eq!(gateway.run(30, 3, 1), HEALTHY);
    assert_eq!(gateway.run(10, 1, 50), WARNING);
    assert_eq!(gateway.run(60, 0, 0), HEALTHY);
}

#[test]
fn a_bad_client_after_a_good_update_or_across_one_is_a_warning() {
    let mut gateway = TestGateway::new();
    gateway.serve([part(2, "b")]);
    gateway.run(3, 1, 0);
    assert_eq!(gateway.run(20, 1, 50), WARNING);
    gateway.serve([part(3, "c")]);
    assert_eq!(gateway.run(20, 1, 50), WARNING);
    gateway.run(20, 0, 50);
    gateway.serve([part(4, "d")]);
    assert_eq!(gateway.run(20, 0, 50), WARNING);
}

#[test]
fn a_bad_client_does_not_hide_a_bad_update() {
    let mut gateway = TestGateway::new();
    gateway.run(20, 1, 50);
    gateway.serve([part(2, "b")]);
    assert_eq!(gateway.run(10, 0, 51), PROBLEM);
}

#[test]
fn successes_of_another_route_or_of_the_old_version_do_not_hide_a_bad_update() {
    let mut gateway = TestGateway::new();
    gateway.tensor_rate = 100;
    gateway.serve([part(1, "a"), part(2, "b")]);
    gateway.run(60, 2, 1);
    gateway.serve([part(2, "b"), part(2, "b")]);
    assert_eq!(gateway.run(10, 0, 1), PROBLEM);
}

#[test]
fn an_update_that_shows_after_its_first_rejections_is_still_their_cause() {
    let mut gateway = TestGateway::new();
    gateway.run(3, 0, 100);
    gateway.serve([part(2, "b")]);
    assert_eq!(gateway.run(10, 0, 100), PROBLEM);
}

#[test]
fn a_line_with_one_part_a_minute_is_judged_by_its_third_part() {
    let mut gateway = TestGateway::new();
    gateway.serve([part(2, "b")]);
    gateway.run(1, 0, 0);
    let parts = [(); 3].map(|()| gateway.run(1, 0, 1).or(gateway.run(59, 0, 0)));
    assert_eq!(parts, [HEALTHY, HEALTHY, PROBLEM]);
}

#[test]
fn a_node_that_joins_or_a_model_that_is_removed_is_no_update() {
    let mut gateway = TestGateway::new();
    gateway.serve([part(1, "a"), part(1, "a")]);
    assert_eq!(gateway.run(20, 0, 1), WARNING);
    gateway.serve([]);
    assert_eq!(gateway.run(20, 0, 1), WARNING);
}
