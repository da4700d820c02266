//! Probes: requests that run no model. They close circuit breakers, and serve `lineside upstreams --check`.

use std::{sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, join, join_all};
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    Forwarding, Upstream, UpstreamError, UpstreamFailure, breaker::BACKOFF_MAX, config::Protocol,
    exchange::HttpCall,
};

/// Longer than the timeout for connecting, so that the error says which of the two it was.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

impl Upstream {
    /// Probes the URLs whose circuit breaker is open, so that no request has to. It never returns, and sends nothing while
    /// all are closed, except for one probe after a call that was given up without a response.
    pub fn maintain(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let urls = join_all((0..self.config().urls.len()).map(|url| self.maintain_url(url)));
            join(urls, self.maintain_credentials()).await;
        })
    }

    /// Probes every URL now, with the key. It is not charged to the budget.
    ///
    /// # Errors
    /// That of the first URL that cannot be reached, rejects the key, or speaks another protocol.
    pub fn probe(self: &Arc<Self>, deadline: Instant) -> BoxFuture<'_, Result<(), UpstreamError>> {
        Box::pin(async move {
            let urls = self.config().urls.len();
            let results = join_all((0..urls).map(|url| self.probe_url(url, deadline))).await;
            for (result, number) in results.into_iter().zip(1..) {
                let Err(mut error) = result else { continue };
                if urls > 1 {
                    error.fault.message = format!("URL {number} of {urls}: {}", error.fault.message);
                }
                return Err(error);
            }
            self.admission().forget_problems();
            Ok(())
        })
    }

    async fn maintain_url(self: &Arc<Self>, url: usize) {
        loop {
            let (probe_at, now) = (self.admission().urls[url].breaker.probe_at(), Instant::now());
            match probe_at {
                None => self.probers[url].notified().await,
                Some(at) if now < at => sleep_until(at).await,
                Some(_) => drop(self.probe_url(url, now + PROBE_TIMEOUT).await),
            }
        }
    }

    /// Makes an unreadable key show in the status before a request needs it, and disappear once it is repaired.
    async fn maintain_credentials(&self) {
        loop {
            if !matches!(self.credentials.cached(), Some(Ok(_))) {
                drop(self.credentials.get().await);
            }
            sleep(BACKOFF_MAX).await;
        }
    }

    async fn probe_url(self: &Arc<Self>, url: usize, deadline: Instant) -> Result<(), UpstreamError> {
        use UpstreamFailure::{Failed, Full, Timeout, Unavailable};

        let result = self.fetch_metadata(url, deadline).await;
        let name = &self.config().name;
        let breaker = &mut self.admission().urls[url].breaker;
        let was_open = breaker.open_because().is_some();
        // A rejection shows that the server is there, but a load balancer also sends 503 when nothing is behind it.
        let failed = result.as_ref().err().filter(|error| {
            matches!(error.failure, Unavailable | Timeout)
                || was_open && matches!(error.failure, Full | Failed)
        });
        let prefix = format!("upstream {name} ");
        let cause = failed.map(|error| error.fault.message.trim_start_matches(&prefix));
        breaker.probed(cause.map_or(Ok(()), Err), Instant::now());
        if was_open && cause.is_none() {
            tracing::info!(upstream = name, url = url + 1, "circuit breaker closed");
        }
        result
    }

    async fn fetch_metadata(self: &Arc<Self>, url: usize, deadline: Instant) -> Result<(), UpstreamError> {
        // Unlike the health endpoints, these need the key.
        let call = HttpCall::get(match self.config().protocol {
            Protocol::Lineside | Protocol::Oip => "/v2",
            Protocol::OpenAi => "/v1/models",
        });
        let forwarding = Forwarding::control("", deadline);
        let sent = Box::pin(self.attempt(url, &call, forwarding, Instant::now())).await;
        let mut exchange = sent.map_err(|failure| self.error(failure, false))?;
        let metadata = exchange.body(forwarding).await?;
        // Another server may have taken the place of the one that was there.
        self.learn_extensions(&metadata);
        if serde_json::from_slice::<IgnoredAny>(&metadata).is_err() {
            return Err(exchange.fail("its response is not JSON: check its `urls` and `protocol`"));
        }
        exchange.succeed(None);
        Ok(())
    }
}
