//! Measures how far a stream is behind its camera. Pure state.
//!
//! A frame's *offset* is its arrival less its timestamp. The smallest one so far is that of a frame that did not wait,
//! and a frame lags by what it has more. Times are in seconds.

use std::time::{Duration, Instant};

use crate::error::CameraError;

/// How much slower a camera's clock may run than this machine's: 200 ppm. Any more would hide a lag that grows slowly.
const DRIFT_MAX: f64 = 0.0002;

/// Largest lag of a usable frame. Below it is the jitter of a network and of a busy machine.
const LAG_MAX: f64 = 0.5;

/// How long a stream may lag, or take to settle, before it is opened again.
const RESTART_AFTER: f64 = 5.0;

/// A new stream has settled once the smallest offsets of two such times in a row are close.
const WINDOW: f64 = 0.25;

/// By how much of a window they may differ.
const SETTLED_WITHIN: f64 = 0.1;

#[derive(Debug, Default)]
pub(super) struct Lag(Option<State>);

#[derive(Debug)]
struct State {
    start: Instant,
    now: f64,
    offset_min: f64,
    /// When the last usable frame arrived, and how many have come since.
    last_usable: (f64, u32),
    settling: Option<Window>,
}

#[derive(Debug)]
struct Window {
    start: f64,
    offset_min: f64,
    offset_min_before: f64,
}

impl Lag {
    /// Returns the lag of a usable frame.
    pub(super) fn observe(&mut self, timestamp: f64, arrived: Instant) -> Result<Duration, CameraError> {
        let state = self.0.get_or_insert(State {
            start: arrived,
            now: 0.0,
            offset_min: f64::INFINITY,
            last_usable: (0.0, 0),
            settling: Some(Window {
                start: 0.0,
                offset_min: f64::INFINITY,
                offset_min_before: f64::INFINITY,
            }),
        });
        let now = arrived.saturating_duration_since(state.start).as_secs_f64();
        let offset = now - timestamp;
        state.offset_min = offset.min(state.offset_min + DRIFT_MAX * (now - state.now));
        state.now = now;
        state.last_usable.1 += 1;
        state.settling.take_if(|window| window.settles(offset, now));
        let lag = offset - state.offset_min;
        if lag > LAG_MAX {
            return Err(CameraError::Lagging);
        }
        // Servers begin with frames that they have kept. While those come, each has the smallest offset so far, and is old.
        if state.settling.is_some() {
            return Err(CameraError::Starting);
        }
        state.last_usable = (now, 0);
        Ok(Duration::from_secs_f64(lag.max(0.0)))
    }

    pub(super) fn persists(&self) -> bool {
        // A slow stream takes three frames to settle, however long that is.
        let persists =
            |State { now, last_usable: (at, frames), .. }: &State| now - at > RESTART_AFTER && *frames > 3;
        self.0.as_ref().is_some_and(persists)
    }
}

impl Window {
    fn settles(&mut self, offset: f64, now: f64) -> bool {
        self.offset_min = self.offset_min.min(offset);
        let length = now - self.start;
        if length < WINDOW {
            return false;
        }
        let change = (self.offset_min - self.offset_min_before).abs();
        *self = Self { start: now, offset_min: f64::INFINITY, offset_min_before: self.offset_min };
        change <= length * SETTLED_WITHIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lag of each frame of a stream of 25 a second, in milliseconds, and whether the stream must restart at its end.
    fn lags(frames: u32, arrival: impl Fn(f64) -> f64) -> (Vec<Result<u128, &'static str>>, bool) {
        let (mut lag, start) = (Lag::default(), tokio::time::Instant::now().into_std());
        let observe = |frame: u32| {
            let timestamp = f64::from(frame) * 0.04;
            let found = lag.observe(timestamp + 7000.0, start + Duration::from_secs_f64(arrival(timestamp)));
            found.map(|lag| (lag.as_micros() + 500) / 1000).map_err(|error| error.code())
        };
        ((0..frames).map(observe).collect(), lag.persists())
    }

    #[test]
    fn drifting_clock_is_no_lag_in_a_shift() {
        for rate in [0.9998, 1.0002] {
            let (lags, persists) = lags(25 * 8 * 3600, |time| time * rate);
            assert!(!persists && lags[20..].iter().all(|lag| *lag == Ok(0)));
        }
    }

    #[test]
    fn decoder_that_falls_behind_evenly_lags_and_is_restarted() {
        let (lags, persists) = lags(25 * 80, |time| time + 0.01 * (time - 10.0).max(0.0));
        assert_eq!([lags[25 * 10], lags[25 * 20], lags[25 * 62]], [Ok(0), Ok(98), Err("lagging")]);
        assert!(persists);
    }

    #[test]
    fn backlog_after_a_pause_has_its_age() {
        let (lags, persists) = lags(100, |time| if (2.0..3.0).contains(&time) { 3.0 } else { time });
        assert_eq!([lags[50], lags[70], lags[80]], [Err("lagging"), Ok(200), Ok(0)]);
        assert!(!persists);
    }

    #[test]
    fn frames_that_a_server_has_kept_are_not_used() {
        let (lags, _) = lags(200, |time| (time / 2.0).max(time - 2.0));
        assert!((100..120).contains(&lags.iter().position(Result::is_ok).unwrap()));
    }

    #[test]
    fn decoder_that_is_slow_from_the_start_gives_nothing() {
        let (lags, persists) = lags(200, |time| time / 0.6);
        assert!(persists && lags.iter().all(Result::is_err));
    }
}
