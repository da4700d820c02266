//! Decides which image answers which request, and whether the camera is healthy. Pure state.

use std::{
    collections::VecDeque,
    net::Ipv4Addr,
    time::{Duration, Instant},
};

use tokio::sync::oneshot;

use crate::{
    error::CameraError,
    frame::{Frame, PartImage},
    watchdog::Watchdog,
};

/// How long an image repeats before the camera is frozen. A snapshot may repeat until the sensor's next exposure.
const FROZEN_AFTER: Duration = Duration::from_millis(500);

/// Most images of a per-part camera that wait for the station. It takes each at once, and two are already one too many.
const PARTS_MAX: usize = 4;

/// Incomplete frames in a row after which the camera is not healthy. Fewer are a warning.
const INCOMPLETE_MAX: u32 = 3;

pub(crate) type Reply = oneshot::Receiver<Result<Frame, CameraError>>;

#[derive(Debug)]
pub(crate) struct Feed {
    allow_frozen: bool,
    /// The last usable image. It outlives a restart, after which a frozen camera sends it again.
    last: Option<Frame>,
    /// The instant after which `last` is known to be taken.
    taken_after: Option<Instant>,
    /// When the last snapshot was requested, repeated or not.
    last_snapshot: Option<Instant>,
    /// One for each caller that still waits.
    requests: Vec<(Instant, oneshot::Sender<Result<Frame, CameraError>>)>,
    /// The images of a per-part camera, each of which the station must count.
    pub(crate) parts: VecDeque<PartImage>,
    /// Whether each of them is a part, so that a repeated one needs a result too.
    pub(crate) is_trigger: bool,
    /// The images that found no room in `parts`, and the frames that were lost before them.
    overflow: u64,
    loss: Option<Loss>,
    /// The incomplete frames since the last complete one.
    incomplete: u32,
    /// Why recent frames could not be used. Unlike `error`, it fails no request: the next frame may be complete.
    pub(crate) unusable: Option<CameraError>,
    /// The width and the height of its images, if the camera announces them.
    pub(crate) size: Option<[u32; 2]>,
    error: Option<CameraError>,
    /// Whether a GigE camera that this member does not control yet could deliver. It is then healthy despite `error`.
    is_available: bool,
    /// Where a standby has found its GigE camera.
    pub(crate) address: Option<Ipv4Addr>,
    /// Set whenever it delivers.
    pub(crate) has_delivered: bool,
    pub(crate) watchdog: Watchdog,
    frames: u64,
    dropped: u64,
    pub(crate) restarts: u64,
}

impl Feed {
    pub(crate) fn new(allow_frozen: bool) -> Self {
        let error = Some(CameraError::Starting);
        Self {
            allow_frozen,
            last: None,
            taken_after: None,
            last_snapshot: None,
            requests: Vec::new(),
            parts: VecDeque::new(),
            is_trigger: false,
            overflow: 0,
            loss: None,
            incomplete: 0,
            unusable: None,
            size: None,
            error,
            is_available: false,
            address: None,
            has_delivered: false,
            watchdog: Watchdog::default(),
            frames: 0,
            dropped: 0,
            restarts: 0,
        }
    }

    pub(crate) fn request(&mut self, after: Instant) -> Reply {
        let (sender, reply) = oneshot::channel();
        self.requests.retain(|(_, sender)| !sender.is_closed());
        match (&self.error, &self.last) {
            // A snapshot camera may have recovered since it was last asked.
            (Some(CameraError::Frozen), _) if self.last_snapshot.is_some() => {
                self.requests.push((after, sender));
            }
            (Some(error), _) => drop(sender.send(Err(error.clone()))),
            (None, Some(last)) if self.taken_after >= Some(after) => drop(sender.send(Ok(last.clone()))),
            (None, _) => self.requests.push((after, sender)),
        }
        reply
    }

    /// The earliest instant after which somebody wants an image.
    pub(crate) fn next_request(&self) -> Option<Instant> {
        self.requests.iter().filter(|(_, sender)| !sender.is_closed()).map(|(after, _)| *after).min()
    }

    /// Takes an image of a stream, and returns whether it is usable.
    pub(crate) fn publish(&mut self, frame: Frame) -> bool {
        self.accept(Some(frame.arrived), frame)
    }

    /// Takes a snapshot, and returns whether it is usable.
    pub(crate) fn publish_snapshot(&mut self, frame: Frame) -> bool {
        // The camera may have frozen at any time since the snapshot before, so a difference proves no later instant.
        let before = self.last_snapshot.replace(frame.arrived);
        self.accept(if self.allow_frozen { Some(frame.arrived) } else { before }, frame)
    }

    /// Takes an image of a per-part camera, and returns whether it is usable.
    pub(crate) fn publish_part(&mut self, mut image: PartImage) -> bool {
        if image.frame.as_ref().is_ok_and(|frame| !self.accept(None, frame.clone())) {
            if !self.is_trigger {
                return false;
            }
            image.frame = Err(CameraError::Frozen);
        }
        let is_usable = image.frame.is_ok();
        image.lost = image.lost.saturating_add(std::mem::take(&mut self.overflow));
        if self.parts.len() < PARTS_MAX {
            self.parts.push_back(image);
        } else {
            self.overflow = image.lost.saturating_add(1);
        }
        is_usable
    }

    /// Takes what a camera has sent for the software trigger at `triggered`. A failure ends only the requests up to then.
    pub(crate) fn publish_triggered(&mut self, triggered: Instant, frame: Result<Frame, CameraError>) {
        self.last_snapshot = Some(triggered);
        let error = match frame.map(|frame| self.accept(Some(triggered), frame)) {
            Ok(true) => return,
            Ok(false) => CameraError::Frozen,
            Err(error) => error,
        };
        // A second exposure could show a later part.
        for (_, sender) in self.requests.extract_if(.., |(after, _)| *after <= triggered) {
            drop(sender.send(Err(error.clone())));
        }
    }

    /// Counts frames that were incomplete, or of which nothing arrived.
    pub(crate) fn count_lost(&mut self, frames: u64, remedy: &str, now: Instant) {
        self.dropped = self.dropped.saturating_add(frames);
        self.loss = Some(Loss { last: now, remedy: remedy.to_owned() });
    }

    /// Counts an incomplete frame, and returns its error.
    pub(crate) fn count_incomplete(&mut self, remedy: &str, now: Instant) -> CameraError {
        self.count_lost(1, remedy, now);
        let error = CameraError::Incomplete(remedy.to_owned());
        self.incomplete = self.incomplete.saturating_add(1);
        if self.incomplete >= INCOMPLETE_MAX {
            self.unusable = Some(error.clone());
        }
        error
    }

    /// Records that a frame was complete.
    pub(crate) fn clear_incomplete(&mut self) {
        (self.incomplete, self.unusable) = (0, None);
    }

    /// Counts an image that may not show the scene as it is now.
    pub(crate) fn drop_frame(&mut self, why: CameraError) {
        self.dropped += 1;
        // While a stream starts, the earlier error says more.
        if self.error.is_none() || !matches!(why, CameraError::Starting | CameraError::Stalled) {
            self.fail(why);
        }
    }

    /// Takes a camera for healthy that need not send an image.
    pub(crate) fn recover(&mut self) {
        (self.error, self.is_available, self.has_delivered) = (None, false, true);
    }

    /// Takes a camera for healthy that gives this member no image until its activation.
    pub(crate) fn stand_by(&mut self) {
        self.fail(CameraError::Starting);
        self.is_available = true;
    }

    fn accept(&mut self, taken_after: Option<Instant>, frame: Frame) -> bool {
        self.clear_incomplete();
        if let Some(last) = self.last.as_ref().filter(|last| !self.allow_frozen && last.bytes == frame.bytes)
        {
            if frame.arrived.saturating_duration_since(last.arrived) >= FROZEN_AFTER {
                self.fail(CameraError::Frozen);
            }
            return false;
        }
        for (_, sender) in self.requests.extract_if(.., |(after, _)| taken_after >= Some(*after)) {
            drop(sender.send(Ok(frame.clone())));
        }
        (self.last, self.taken_after) = (Some(frame), taken_after);
        self.recover();
        self.frames += 1;
        true
    }

    pub(crate) fn fail(&mut self, error: CameraError) {
        // An image from after the recovery could show a later part.
        for (_, sender) in self.requests.drain(..) {
            drop(sender.send(Err(error.clone())));
        }
        (self.error, self.is_available) = (Some(error), false);
    }

    /// The last usable image, with its number.
    pub(crate) fn latest(&self) -> Option<(u64, Frame)> {
        Some((self.frames, self.last.clone().filter(|_| !self.is_available)?))
    }

    pub(crate) fn error(&self) -> Option<&CameraError> {
        self.error.as_ref()
    }

    pub(crate) fn health(&self) -> Health {
        let last_frame = self.last.as_ref().map(|frame| frame.arrived);
        let Self { frames, dropped, restarts, .. } = *self;
        let error = self.error.as_ref().filter(|_| !self.is_available).or(self.unusable.as_ref()).cloned();
        Health { error, frames, dropped, restarts, last_frame, loss: self.loss.clone() }
    }
}

/// The state of a camera, for `status`.
#[derive(Clone, Debug)]
pub struct Health {
    /// What a trigger would fail with now; `None` while the camera delivers, or could after its activation.
    pub error: Option<CameraError>,
    /// Usable images since the start.
    pub frames: u64,
    /// Images that were dropped because they were damaged, or may have been old.
    pub dropped: u64,
    /// How often the connection or the program was started again.
    pub restarts: u64,
    /// When the last usable image arrived.
    pub last_frame: Option<Instant>,
    /// Set if a GenICam camera's packets were lost.
    pub loss: Option<Loss>,
}

/// Frames that were incomplete, or of which nothing arrived.
#[derive(Clone, Debug)]
pub struct Loss {
    /// When the last one was noticed.
    pub last: Instant,
    /// What to do about it.
    pub remedy: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestFeed(Feed, Instant);

    impl TestFeed {
        /// It has received the image "a" at 0 ms.
        fn new(allow_frozen: bool) -> Self {
            let mut feed = Self(Feed::new(allow_frozen), tokio::time::Instant::now().into_std());
            assert_eq!(result(&mut feed.request(0)), "starting");
            feed.publish("a", 0);
            feed
        }

        fn publish(&mut self, bytes: &'static str, ms: u64) {
            let arrived = self.1 + Duration::from_millis(ms);
            self.0.publish(Frame { bytes: bytes.into(), arrived });
        }

        fn request(&mut self, ms: u64) -> Reply {
            self.0.request(self.1 + Duration::from_millis(ms))
        }
    }

    fn result(reply: &mut Reply) -> String {
        match reply.try_recv() {
            Ok(Ok(frame)) => String::from_utf8(frame.bytes.into()).unwrap(),
            Ok(Err(error)) => error.code().to_owned(),
            Err(_) => "waiting".to_owned(),
        }
    }

    #[test]
    fn request_gets_the_first_image_that_began_after_it() {
        let mut feed = TestFeed::new(false);
        let mut reply = feed.request(50);
        feed.publish("b", 49);
        assert_eq!(result(&mut reply), "waiting");
        feed.publish("c", 80);
        feed.publish("d", 120);
        assert_eq!(result(&mut reply), "c");
    }

    #[test]
    fn repeated_image_is_never_delivered_and_ends_as_frozen() {
        let mut feed = TestFeed::new(false);
        let mut reply = feed.request(10);
        feed.publish("a", 499);
        assert_eq!(result(&mut reply), "waiting");
        feed.publish("a", 500);
        assert_eq!([result(&mut reply), result(&mut feed.request(510))], ["frozen"; 2]);
        feed.publish("b", 540);
        assert_eq!(feed.0.error(), None);
    }

    #[test]
    fn repeated_image_counts_where_it_is_allowed() {
        let mut feed = TestFeed::new(true);
        let mut reply = feed.request(10);
        feed.publish("a", 900);
        assert_eq!(result(&mut reply), "a");
    }

    #[test]
    fn snapshot_counts_only_if_it_differs_from_one_after_the_request() {
        for (second, expected) in [("b", "frozen"), ("c", "c")] {
            let mut feed = TestFeed::new(false);
            let mut reply = feed.request(100);
            for (bytes, ms) in [("b", 100), (second, 600)] {
                assert_eq!(result(&mut reply), "waiting");
                let arrived = feed.1 + Duration::from_millis(ms);
                feed.0.publish_snapshot(Frame { bytes: bytes.into(), arrived });
            }
            assert_eq!(result(&mut reply), expected);
        }
    }

    #[test]
    fn request_asks_a_frozen_snapshot_camera_again() {
        let mut feed = TestFeed::new(false);
        let snapshot = |feed: &mut TestFeed, bytes: &'static str, ms| {
            let arrived = feed.1 + Duration::from_millis(ms);
            feed.0.publish_snapshot(Frame { bytes: bytes.into(), arrived });
        };
        snapshot(&mut feed, "a", 600);
        let mut reply = feed.request(700);
        snapshot(&mut feed, "a", 700);
        assert_eq!(result(&mut reply), "frozen");
        let mut reply = feed.request(800);
        snapshot(&mut feed, "b", 800);
        snapshot(&mut feed, "c", 820);
        assert_eq!(result(&mut reply), "c");
    }

    #[test]
    fn triggered_frame_and_its_failure_reach_only_the_requests_before_its_trigger() {
        let mut feed = TestFeed::new(false);
        let expose = |feed: &mut TestFeed, ms, bytes: Option<&'static str>| {
            let arrived = feed.1 + Duration::from_millis(ms);
            let frame = bytes.map(|bytes| Frame { bytes: bytes.into(), arrived });
            feed.0.publish_triggered(arrived, frame.ok_or(CameraError::Incomplete(String::new())));
        };
        let mut replies = [10, 20, 30].map(|ms| feed.request(ms));
        [(10, None), (20, Some("a")), (29, Some("b"))]
            .into_iter()
            .for_each(|(ms, bytes)| expose(&mut feed, ms, bytes));
        assert_eq!(replies.each_mut().map(result), ["damaged", "frozen", "waiting"]);
        expose(&mut feed, 30, Some("c"));
        assert_eq!(result(&mut replies[2]), "c");
    }

    #[test]
    fn incomplete_frames_in_a_row_are_unhealthy_but_fail_no_later_request() {
        let mut feed = TestFeed::new(false);
        let states = [(); 3].map(|()| {
            feed.0.count_incomplete("check the cable", feed.1);
            feed.0.health().error.map(|error| error.code())
        });
        assert_eq!(states, [None, None, Some("damaged")]);
        let mut reply = feed.request(10);
        feed.publish("b", 20);
        assert_eq!((result(&mut reply), feed.0.health().error), ("b".to_owned(), None));
    }

    #[test]
    fn camera_that_triggers_accounts_for_every_image() {
        let mut feed = TestFeed::new(false);
        feed.0.is_trigger = true;
        let mut take = |images: &[&'static str]| {
            for bytes in images {
                feed.0.publish_part(Frame { bytes: (*bytes).into(), arrived: feed.1 }.into());
            }
            feed.0.parts.drain(..).map(|image| (image.frame.is_ok(), image.lost)).collect::<Vec<_>>()
        };
        assert_eq!(take(&["a", "b", "c", "d", "e", "f"]), [(false, 0), (true, 0), (true, 0), (true, 0)]);
        assert_eq!(take(&["g"]), [(true, 2)]);
    }

    #[test]
    fn cancelled_requests_do_not_pile_up() {
        let mut feed = TestFeed::new(false);
        (1..100).for_each(|ms| drop(feed.request(ms)));
        assert_eq!((feed.0.requests.len(), feed.0.next_request()), (1, None));
    }
}
