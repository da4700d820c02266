//! Pairs software triggers with frames. A frame does not name its trigger, so the camera must prove that it is silent
//! without one.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::process::Event;
use crate::{error::CameraError, frame::Frame};

/// First wait before a test trigger is repeated, which then doubles. Some cameras ignore triggers for about 100 ms
/// after their start, or for 200 ms after a frame.
const RETRY_MIN: Duration = Duration::from_millis(200);

/// What a test frame may take beyond `camera_timeout`, so that a short one leaves time to arm.
const ARMING_MAX: Duration = Duration::from_secs(1);

/// Time between the two test frames, in which a first packet that does not wait for its trigger arrives.
const TEST_GAP: Duration = Duration::from_millis(100);

/// A trigger this soon after a frame may find the camera busy.
const RECOVERY_MAX: Duration = Duration::from_millis(500);

/// So many unrequested frames, each within the window after the one before, are a fault. A single one is not: a
/// command that is repeated after a lost packet triggers twice.
const UNREQUESTED_MAX: u32 = 3;
const UNREQUESTED_WINDOW: Duration = Duration::from_secs(10);

const UNREQUESTED: &str = "it sends frames that no trigger asked for, which could show another part; set it to one \
                           frame for each trigger (AcquisitionBurstFrameCount), or use camera_trigger = \"free-run\"";

const EARLY: &str = "it sends a frame's first packet before the trigger, so the frame could show another part; use \
                     camera_trigger = \"free-run\"";

const NEVER_ARMED: &str = "it responds, but sends no frame for repeated software triggers. If camera_trigger = \
                           \"free-run\" gives frames, its software trigger does not work, or it needs a longer \
                           camera_timeout to arm or expose. If not, let its UDP packets through the firewall";

/// The camera's process.
pub(super) trait Link {
    async fn trigger(&mut self);

    /// Cancel safe.
    async fn next(&mut self) -> Result<Event, CameraError>;
}

/// What follows a trigger.
#[derive(Debug)]
pub(super) enum Exposure {
    /// Its frame, unless that is incomplete.
    Own(Option<Frame>),
    /// A frame from before it. [`SoftwareTrigger::test_again`] must follow.
    Unrequested,
}

/// A camera that sends one frame for each trigger, and no other.
pub(super) struct SoftwareTrigger<'a, L> {
    link: &'a mut L,
    timeout: Duration,
    last_frame: Instant,
    /// The count of recent unrequested frames, and the time of the last.
    unrequested: (u32, Instant),
    /// The frames that a test may still get: one for each of its triggers, and those that may be under way.
    allowed: u32,
}

impl<'a, L: Link> SoftwareTrigger<'a, L> {
    pub(super) fn new(link: &'a mut L, timeout: Duration) -> Self {
        let now = Instant::now();
        Self { link, timeout, last_frame: now, unrequested: (0, now), allowed: 0 }
    }

    /// Takes two frames for no part, and then waits for silence. Returns whether one was complete: Aravis sizes the
    /// socket's buffer only when the first arrives.
    ///
    /// A camera that runs free has its period within the time of those two, so the silence can be as short as the
    /// camera is fast. It also outlasts the frames of repeated triggers.
    pub(super) async fn test(&mut self) -> Result<bool, CameraError> {
        let start = Instant::now();
        self.allowed += 1;
        let first = self.test_frame().await?;
        self.wait_for_silence(TEST_GAP).await?;
        let triggered = Instant::now().into_std();
        let second = self.test_frame().await?;
        let is_early = second.as_ref().is_some_and(|frame| frame.arrived < triggered);
        // An early frame that another follows was only under way.
        if !self.wait_for_silence(start.elapsed().min(self.timeout + ARMING_MAX)).await? && is_early {
            return Err(down(EARLY));
        }
        // Again, since a pause of this machine ends a wait while frames are still in a buffer.
        self.wait_for_silence(TEST_GAP).await?;
        self.allowed = 0;
        Ok(first.or(second).is_some())
    }

    /// Triggers the camera once.
    pub(super) async fn expose(&mut self) -> Result<Exposure, CameraError> {
        let triggered = Instant::now();
        self.link.trigger().await;
        let frame = match self.next_before(triggered + self.timeout).await? {
            Some(Event::Frame { frame, .. }) if frame.arrived < triggered.into_std() => {
                // That of this trigger is still to come.
                self.allowed = 1;
                return Ok(Exposure::Unrequested);
            }
            Some(Event::Frame { frame, .. }) => Some(frame),
            Some(Event::Incomplete) => None,
            Some(Event::Rejected(why)) => return Err(rejected(&why)),
            None => return Err(ignored(triggered.saturating_duration_since(self.last_frame))),
        };
        self.last_frame = Instant::now();
        Ok(Exposure::Own(frame))
    }

    /// Waits for a frame while no trigger is under way. [`Self::test_again`] must follow. Cancel safe.
    pub(super) async fn unrequested_frame(&mut self) -> Result<(), CameraError> {
        while let Event::Rejected(_) = self.link.next().await? {}
        Ok(())
    }

    /// Counts an unrequested frame, after which the next one may be unrequested too.
    pub(super) async fn test_again(&mut self) -> Result<(), CameraError> {
        let (count, last) = self.unrequested;
        let count = if last.elapsed() < UNREQUESTED_WINDOW { count + 1 } else { 1 };
        if count == UNREQUESTED_MAX {
            return Err(down(UNREQUESTED));
        }
        self.test().await?;
        self.unrequested = (count, Instant::now());
        Ok(())
    }

    /// Triggers until a frame comes. `None` is an incomplete one.
    async fn test_frame(&mut self) -> Result<Option<Frame>, CameraError> {
        let deadline = Instant::now() + self.timeout + ARMING_MAX;
        let (mut wait, mut failure) = (RETRY_MIN, down(NEVER_ARMED));
        loop {
            self.link.trigger().await;
            self.allowed += 1;
            let retry = deadline.min(Instant::now() + wait);
            while let Some(event) = self.next_before(retry).await? {
                match event {
                    Event::Frame { frame, .. } => return self.count_frame().map(|()| Some(frame)),
                    Event::Incomplete => return self.count_frame().map(|()| None),
                    // It may be arming, or still exposing.
                    Event::Rejected(why) => failure = rejected(&why),
                }
            }
            if retry == deadline {
                return Err(failure);
            }
            wait *= 2;
        }
    }

    /// Waits until no frame has come for so long. Returns whether any came.
    async fn wait_for_silence(&mut self, length: Duration) -> Result<bool, CameraError> {
        let mut has_frames = false;
        while let Some(event) = self.next_before(Instant::now() + length).await? {
            if !matches!(event, Event::Rejected(_)) {
                self.count_frame()?;
                has_frames = true;
            }
        }
        Ok(has_frames)
    }

    fn count_frame(&mut self) -> Result<(), CameraError> {
        self.last_frame = Instant::now();
        self.allowed = self.allowed.checked_sub(1).ok_or_else(|| down(UNREQUESTED))?;
        Ok(())
    }

    async fn next_before(&mut self, deadline: Instant) -> Result<Option<Event>, CameraError> {
        timeout_at(deadline, self.link.next()).await.ok().transpose()
    }
}

fn down(why: &str) -> CameraError {
    CameraError::down(why)
}

fn rejected(why: &str) -> CameraError {
    CameraError::down(format!(
        "it does not take a software trigger ({why}); check its cable and its power. If it never does, use a trigger \
         wire or camera_trigger = \"free-run\""
    ))
}

/// For a camera that has sent frames, the last one `since_frame` before the trigger.
fn ignored(since_frame: Duration) -> CameraError {
    if since_frame >= RECOVERY_MAX {
        return down(
            "it sent no frame for a trigger within camera_timeout; check its cable and the exposure time",
        );
    }
    CameraError::down(format!(
        "it sent no frame for a trigger {} ms after the frame before; some cameras need 200 ms, so leave more time \
         between parts",
        since_frame.as_millis()
    ))
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, future::pending};

    use tokio::time::{sleep, sleep_until};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// A frame's first packet arrives at `arrived`, and its last at `completed`.
    struct TestFrame {
        exposed: Instant,
        arrived: Instant,
        completed: Instant,
    }

    struct TestCamera {
        start: Instant,
        /// From a trigger to its frame. It queues the triggers that come meanwhile.
        latency: Duration,
        armed: Instant,
        /// For how long it ignores triggers after one.
        recovery: Duration,
        frames_per_trigger: u32,
        /// Whether a frame's first packet follows the frame before.
        is_early: bool,
        /// Why it rejects the triggers that it ignores.
        rejection: Option<&'static str>,
        rejections: u32,
        frames: VecDeque<TestFrame>,
        last_completed: Instant,
    }

    impl TestCamera {
        fn new() -> Self {
            let now = Instant::now();
            Self {
                start: now,
                latency: ms(20),
                armed: now,
                recovery: Duration::ZERO,
                frames_per_trigger: 1,
                is_early: false,
                rejection: None,
                rejections: 0,
                frames: VecDeque::new(),
                last_completed: now,
            }
        }

        /// From now on it ignores triggers, and sends each frame one period after its exposure.
        fn run_free(&mut self, period: Duration) {
            (self.frames_per_trigger, self.latency, self.last_completed) = (0, period, Instant::now());
            (0..10_000).for_each(|_| self.expose());
        }

        fn expose(&mut self) {
            let exposed = self.last_completed.max(Instant::now());
            let completed = exposed + self.latency;
            let arrived = if self.is_early { self.last_completed } else { completed };
            self.frames.push_back(TestFrame { exposed, arrived, completed });
            self.last_completed = completed;
        }
    }

    impl Link for TestCamera {
        async fn trigger(&mut self) {
            if Instant::now() < self.armed {
                self.rejections += 1;
                return;
            }
            self.armed = Instant::now() + self.recovery;
            (0..self.frames_per_trigger).for_each(|_| self.expose());
        }

        /// A frame's timestamp and its bytes are the time of its exposure.
        async fn next(&mut self) -> Result<Event, CameraError> {
            if let Some(why) = self.rejection.filter(|_| self.rejections > 0) {
                self.rejections -= 1;
                return Ok(Event::Rejected(why.to_owned()));
            }
            let Some(&TestFrame { exposed, arrived, completed }) = self.frames.front() else {
                return pending().await;
            };
            sleep_until(completed).await;
            self.frames.pop_front();
            let timestamp = exposed - self.start;
            let bytes = timestamp.as_millis().to_string().into();
            let frame = Frame { bytes, arrived: arrived.into_std() };
            Ok(Event::Frame { frame, timestamp, lost: 0 })
        }
    }

    /// Asserts that a part's frame was exposed at its trigger.
    async fn inspect(trigger: &mut SoftwareTrigger<'_, TestCamera>) {
        let expected = trigger.link.start.elapsed().as_millis().to_string();
        let exposure = trigger.expose().await.unwrap();
        assert!(matches!(&exposure, Exposure::Own(Some(frame)) if frame.bytes == expected), "{exposure:?}");
    }

    async fn failure(mut camera: TestCamera) -> String {
        SoftwareTrigger::new(&mut camera, TIMEOUT).test().await.unwrap_err().to_string()
    }

    #[tokio::test(start_paused = true)]
    async fn fast_camera_is_up_in_half_a_second() {
        let mut camera = TestCamera::new();
        assert_eq!(SoftwareTrigger::new(&mut camera, TIMEOUT).test().await, Ok(true));
        assert!(camera.start.elapsed() < ms(500));
    }

    #[tokio::test(start_paused = true)]
    async fn first_part_gets_its_own_frame_however_slowly_the_camera_arms_exposes_or_recovers() {
        for arming in [0, 100, 2500] {
            for (latency, recovery) in [(20, 0), (20, 220), (250, 0), (900, 0), (900, 900)] {
                for rejection in [None, Some("busy")] {
                    let (armed, latency, recovery) = (Instant::now() + ms(arming), ms(latency), ms(recovery));
                    let mut camera = TestCamera { armed, latency, recovery, rejection, ..TestCamera::new() };
                    let mut trigger = SoftwareTrigger::new(&mut camera, TIMEOUT);
                    trigger.test().await.unwrap();
                    inspect(&mut trigger).await;
                }
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn camera_that_runs_free_never_passes_the_test() {
        for period in [1, 30, 100, 101, 250, 1000, 4900] {
            let mut camera = TestCamera::new();
            camera.run_free(ms(period));
            assert!(failure(camera).await.contains("no trigger asked for"), "{period} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn camera_that_cannot_be_paired_is_named_by_its_habit() {
        let broken =
            |rejection| TestCamera { armed: Instant::now() + 9 * TIMEOUT, rejection, ..TestCamera::new() };
        assert!(
            failure(TestCamera { frames_per_trigger: 2, ..TestCamera::new() }).await.contains("no trigger")
        );
        assert!(failure(TestCamera { is_early: true, ..TestCamera::new() }).await.contains("first packet"));
        assert!(failure(broken(None)).await.contains("to arm"));
        assert!(failure(broken(Some("bad-alignment"))).await.contains("software trigger (bad-alignment)"));
    }

    #[tokio::test(start_paused = true)]
    async fn unrequested_frame_is_no_parts_image_and_a_fault_only_if_it_repeats() {
        let mut camera = TestCamera::new();
        let mut trigger = SoftwareTrigger::new(&mut camera, TIMEOUT);
        trigger.test().await.unwrap();
        for pause in [60_000, 60_000, 60_000, 50] {
            trigger.link.expose();
            sleep(ms(pause)).await;
            assert!(matches!(trigger.expose().await, Ok(Exposure::Unrequested)));
            trigger.test_again().await.unwrap();
            inspect(&mut trigger).await;
        }
        trigger.link.expose();
        trigger.unrequested_frame().await.unwrap();
        assert_eq!(trigger.test_again().await, Err(down(UNREQUESTED)));
    }

    #[tokio::test(start_paused = true)]
    async fn camera_that_begins_to_run_free_gives_no_frame() {
        let mut camera = TestCamera::new();
        let mut trigger = SoftwareTrigger::new(&mut camera, TIMEOUT);
        trigger.test().await.unwrap();
        trigger.link.run_free(ms(2000));
        sleep(ms(2100)).await;
        assert!(matches!(trigger.expose().await, Ok(Exposure::Unrequested)));
        assert_eq!(trigger.test_again().await, Err(down(UNREQUESTED)));
    }

    #[tokio::test(start_paused = true)]
    async fn trigger_too_soon_after_a_frame_is_named() {
        let mut camera = TestCamera { recovery: ms(220), ..TestCamera::new() };
        let mut trigger = SoftwareTrigger::new(&mut camera, TIMEOUT);
        trigger.test().await.unwrap();
        inspect(&mut trigger).await;
        assert!(trigger.expose().await.unwrap_err().to_string().contains("more time between parts"));
    }
}
