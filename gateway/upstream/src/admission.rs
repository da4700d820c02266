//! Whether a call may leave, and to which URL. Pure.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    UpstreamFailure,
    breaker::{Breaker, Health},
    error::CallFailure,
};

/// Latencies kept per model. The least of them counts, so that one slow call or large input keeps no request back.
const LATENCIES_MAX: usize = 8;

/// How often a call leaves although its time seems too short, so that an outdated latency is corrected.
const TRIAL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a model's last failure is reported if no call follows. Nothing else would show that it is over.
const PROBLEM_LIFETIME: Duration = Duration::from_secs(300);

/// The state of an upstream's URLs and models. Only routes name models, so the settings bound its size.
pub(crate) struct Admission {
    pub urls: Vec<UrlState>,
    models: BTreeMap<String, ModelState>,
    concurrency_max: u32,
    leases: u64,
}

#[derive(Default)]
pub(crate) struct UrlState {
    pub breaker: Breaker,
    in_flight: u32,
    last_lease: u64,
    /// Until when `Retry-After` keeps each model's calls back.
    paused: BTreeMap<String, Instant>,
}

#[derive(Default)]
struct ModelState {
    latencies: VecDeque<Duration>,
    next_trial: Option<Instant>,
    problem: Option<(String, Instant)>,
}

impl Admission {
    pub(crate) fn new(urls: usize, concurrency_max: u32) -> Self {
        let urls = (0..urls).map(|_| UrlState::default()).collect();
        Self { urls, models: BTreeMap::new(), concurrency_max, leases: 0 }
    }

    pub(crate) fn in_flight(&self) -> u32 {
        self.urls.iter().map(|url| url.in_flight).sum()
    }

    pub(crate) fn urls_available(&self) -> usize {
        self.urls.iter().filter(|url| url.breaker.open_because().is_none()).count()
    }

    /// The available URL with the fewest calls in flight; on a tie, the one that has waited longest.
    pub(crate) fn choose(&self, model: &str, tried: &[usize], now: Instant) -> Result<usize, CallFailure> {
        let untried = || self.urls.iter().enumerate().filter(|(index, _)| !tried.contains(index));
        let closed = || untried().filter(|(_, url)| url.breaker.open_because().is_none());
        let pause = |url: &UrlState| url.paused.get(model).filter(|end| now < **end).map(|end| *end - now);
        let ready = closed().filter(|(_, url)| pause(url).is_none());
        if let Some((index, _)) = ready.min_by_key(|(_, url)| (url.in_flight, url.last_lease)) {
            return Ok(index);
        }
        if let Some(wait) = closed().filter_map(|(_, url)| pause(url)).min() {
            let text = format!("is busy, and has asked to wait: try again in {} ms", wait.as_millis());
            return Err(CallFailure::local(UpstreamFailure::Full, text).retry_in(wait));
        }
        let cause = untried().find_map(|(_, url)| url.breaker.open_because()).unwrap_or("has no URL");
        let text = format!("is unavailable (its circuit breaker is open): it {cause}");
        Err(CallFailure::local(UpstreamFailure::Unavailable, text))
    }

    /// Takes a slot at a URL for an inference. [`Self::release`] returns it.
    pub(crate) fn lease(
        &mut self,
        model: &str,
        tried: &[usize],
        time_left: Duration,
        now: Instant,
    ) -> Result<usize, CallFailure> {
        let index = self.choose(model, tried, now)?;
        if self.in_flight() >= self.concurrency_max {
            let limit = self.concurrency_max;
            let text = format!("has {limit} requests in flight: try again, or raise its `concurrency_max`");
            return Err(CallFailure::local(UpstreamFailure::Full, text));
        }
        if let Some(latency) = self.latency(model).filter(|latency| time_left < *latency) {
            let next_trial = &mut self.model(model).next_trial;
            if next_trial.is_some_and(|trial| now < trial) {
                let (needed, left) = (latency.as_millis(), time_left.as_millis());
                let text =
                    format!("usually needs {needed} ms, and {left} ms are left: allow a longer timeout");
                return Err(CallFailure::local(UpstreamFailure::Unavailable, text));
            }
            *next_trial = Some(now + TRIAL_INTERVAL);
        }
        self.leases += 1;
        self.urls[index].in_flight += 1;
        self.urls[index].last_lease = self.leases;
        Ok(index)
    }

    pub(crate) fn release(&mut self, url: usize) {
        self.urls[url].in_flight -= 1;
    }

    /// The least of the model's recent latencies.
    pub(crate) fn latency(&self, model: &str) -> Option<Duration> {
        self.models.get(model)?.latencies.iter().min().copied()
    }

    /// Records a successful inference.
    pub(crate) fn succeeded(&mut self, url: usize, model: &str, latency: Duration, now: Instant) {
        self.urls[url].breaker.record(Health::Healthy, "", now);
        let model = self.model(model);
        model.latencies.truncate(LATENCIES_MAX - 1);
        model.latencies.push_front(latency);
        (model.next_trial, model.problem) = (Some(now + TRIAL_INTERVAL), None);
    }

    /// Records a failed inference.
    pub(crate) fn failed(&mut self, url: usize, model: &str, failure: &CallFailure, now: Instant) {
        let state = &mut self.urls[url];
        if state.breaker.open_because().is_some() {
            return;
        }
        state.breaker.record(failure.health, &failure.text, now);
        // Only what the upstream itself has said needs to be remembered.
        let has_responded = failure.health == Health::Healthy;
        if let Some(wait) = failure.retry_after.filter(|_| has_responded) {
            state.paused.insert(model.to_owned(), now + wait);
        }
        let is_misconfigured =
            matches!(failure.kind, UpstreamFailure::Unauthorized | UpstreamFailure::Missing);
        if failure.health == Health::Down {
            // The server's end probably caused them, and the circuit breaker reports that until it is over.
            self.forget_problems();
        } else if failure.health == Health::Failing || has_responded && is_misconfigured {
            self.model(model).problem = Some((failure.text.clone(), now + PROBLEM_LIFETIME));
        }
    }

    pub(crate) fn forget_problems(&mut self) {
        self.models.values_mut().for_each(|model| model.problem = None);
    }

    /// What is wrong now. It continues "upstream NAME ".
    pub(crate) fn problem(&self, now: Instant) -> Option<String> {
        let open =
            self.urls.iter().zip(1..).find_map(|(url, number)| Some((url.breaker.open_because()?, number)));
        match (open, self.urls.len()) {
            (Some((cause, _)), 1) => Some(cause.to_owned()),
            (Some((cause, number)), urls) => Some(format!("(URL {number} of {urls}) {cause}")),
            (None, _) => {
                let mut problems = self.models.values().filter_map(|model| model.problem.as_ref());
                problems.find(|(_, end)| now < *end).map(|(text, _)| text.clone())
            }
        }
    }

    fn model(&mut self, name: &str) -> &mut ModelState {
        self.models.entry(name.to_owned()).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn url_with_the_fewest_calls_is_leased_up_to_the_limit() {
        let (mut admission, now) = (Admission::new(2, 3), Instant::now());
        let mut lease = || admission.lease("m", &[], SECOND, now).map_err(|failure| failure.kind);
        assert_eq!([lease(), lease(), lease(), lease()], [Ok(0), Ok(1), Ok(0), Err(UpstreamFailure::Full)]);
        admission.release(0);
        admission.release(0);
        assert_eq!(admission.lease("m", &[], SECOND, now).unwrap(), 0);
    }

    #[test]
    fn retry_after_pauses_one_model_until_it_ends() {
        let (mut admission, now) = (Admission::new(1, 9), Instant::now());
        let busy = CallFailure::new(UpstreamFailure::Full, Health::Healthy, "is busy").retry_in(2 * SECOND);
        admission.failed(0, "m", &busy, now);
        assert_eq!(admission.choose("m", &[], now + SECOND).unwrap_err().retry_after, Some(SECOND));
        assert!(admission.choose("other", &[], now).is_ok());
        assert!(admission.choose("m", &[], now + 2 * SECOND).is_ok());
    }

    #[test]
    fn call_with_too_little_time_stays_until_a_trial_corrects_the_latency() {
        let (mut admission, now) = (Admission::new(1, 9), Instant::now());
        admission.succeeded(0, "m", 10 * SECOND, now);
        assert!(admission.lease("m", &[], SECOND, now).is_err());
        assert!(admission.lease("other", &[], SECOND, now).is_ok());

        let now = now + TRIAL_INTERVAL;
        assert!(admission.lease("m", &[], SECOND, now).is_ok());
        assert!(admission.lease("m", &[], SECOND, now).is_err());
        admission.succeeded(0, "m", SECOND / 2, now);
        assert!(admission.lease("m", &[], SECOND, now).is_ok());
    }

    #[test]
    fn problem_of_a_model_outlasts_successes_of_others_and_expires() {
        let (mut admission, now) = (Admission::new(1, 9), Instant::now());
        admission.failed(0, "m", &CallFailure::missing("m"), now);
        admission.succeeded(0, "other", SECOND, now);
        assert!(admission.problem(now).is_some());
        assert_eq!(admission.problem(now + PROBLEM_LIFETIME), None);
    }
}
