//! Requests without a version, through every gateway and a QUIC client.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use lineside_client::Client;
use lineside_tests::Http;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::stories::canaries::INFER;

const PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
struct Ledger {
    forbidden: BTreeSet<usize>,
    violations: Vec<String>,
    served: BTreeSet<String>,
}

pub(super) struct Traffic {
    ledger: Arc<Mutex<Ledger>>,
    callers: JoinSet<()>,
    count: usize,
}

impl Traffic {
    pub(super) fn start(gateways: &[SocketAddr], client: Client) -> Self {
        let (shared, mut callers) = (Arc::<Mutex<Ledger>>::default(), JoinSet::new());
        for &gateway in gateways {
            let ledger = Arc::clone(&shared);
            callers.spawn(async move {
                let mut http = Http::new(gateway);
                loop {
                    call(&ledger, gateway.to_string(), by_http(&mut http)).await;
                    sleep(PAUSE).await;
                }
            });
        }
        let ledger = Arc::clone(&shared);
        callers.spawn(async move {
            loop {
                let request = client.infer("add").input("a", &[1], &[1_f32]).input("b", &[1], &[2_f32]);
                let version = async { Some(request.send().await.ok()?.version.0 as usize) };
                Box::pin(call(&ledger, "QUIC".to_owned(), version)).await;
                sleep(PAUSE).await;
            }
        });
        Self { ledger: shared, count: callers.len(), callers }
    }

    /// Sends a request that a frozen gateway finds when it wakes.
    pub(super) async fn leave_request_at(&mut self, gateway: SocketAddr) {
        let ledger = Arc::clone(&self.ledger);
        let mut request =
            Box::pin(
                async move { call(&ledger, gateway.to_string(), by_http(&mut Http::new(gateway))).await },
            );
        if timeout(PAUSE, &mut request).await.is_err() {
            self.callers.spawn(request);
        }
    }

    pub(super) fn forbid(&self, version: usize) {
        self.ledger.lock().unwrap().forbidden.insert(version);
    }

    pub(super) fn allow(&self, version: usize) {
        self.ledger.lock().unwrap().forbidden.remove(&version);
    }

    pub(super) fn check(&self) {
        assert_eq!(self.ledger.lock().unwrap().violations, [""; 0]);
    }

    pub(super) fn assert_every_caller_was_served(&self) {
        assert_eq!(self.ledger.lock().unwrap().served.len(), self.count);
    }
}

async fn by_http(http: &mut Http) -> Option<usize> {
    http.post("/v2/models/add/infer", &[], INFER).await.ok()?.json()["model_version"].as_str()?.parse().ok()
}

async fn call(ledger: &Mutex<Ledger>, caller: String, request: impl Future<Output = Option<usize>>) {
    let forbidden = ledger.lock().unwrap().forbidden.clone();
    let Some(version) = request.await else { return };
    let mut ledger = ledger.lock().unwrap();
    if forbidden.contains(&version) && ledger.forbidden.contains(&version) {
        ledger.violations.push(format!("{caller} got the withdrawn version {version}"));
    }
    ledger.served.insert(caller);
}
