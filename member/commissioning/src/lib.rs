//! An engineer's way from a camera to a station, behind this member's gateway.
//!
//! ```text
//! gateway ─► recipes: review, apply, history ─► plan, review: what changes, and what that costs
//!         │     ├► replays ─► child: `lineside models replay`
//!         │     └► stations ─► the CA's admin ─► a push to all members; `stations.camera` at the station's member
//!         └► teaching ─► images on this disk ─► child: `lineside models teach-request` ─► a result, pushed when it is applied
//! ```
//!
//! Members take settings and camera orders from administrators alone, so `stations` works only on a CA host.
//! `plan` and `review` are pure.
//!
//! # Files
//!
//! - What a draft changes, and the steps that apply it: `plan.rs`, `review.rs`, `recipes.rs`.

mod child;
mod images;
mod models;
mod plan;
mod recipes;
mod replays;
mod review;
mod stations;
mod teaching;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_gateway::{
    GatewayRpc, Shared,
    commissioning::{
        Call, CameraFailure, Commissioning, Engineer, Label, OfMember, OfRecipe, OfStation, StationChange,
    },
    records::Record,
};
use lineside_member_serving::{rpc::service::MemberService, stations::Directory};
use lineside_wire::{Fault, FaultCode};
use serde_json::{Value, json};
use tokio::time::sleep;

use self::{replays::Replays, stations::Stations, teaching::Teaching};

/// Interval at which an unused connection is looked for.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

type Later<'a, T> = BoxFuture<'a, Result<T, Fault>>;

/// Serves the engineers of one gateway.
pub struct Commissioner {
    directory: Arc<Directory>,
    gateway: Option<GatewayRpc>,
    replays: Replays,
    stations: Stations,
    teaching: Teaching,
}

impl Commissioner {
    /// It teaches and compares only while [`Self::run`] is polled.
    pub fn new(directory: Arc<Directory>, service: &MemberService, shared: Arc<Shared>) -> Arc<Self> {
        let stations = Stations::new(Arc::clone(&directory), service, shared);
        let (teaching, gateway) = (Teaching::new(Arc::clone(&directory)), service.gateway.get().cloned());
        Arc::new(Self { directory, gateway, replays: Replays::default(), stations, teaching })
    }

    /// Teaches and compares whatever is started, also after its caller has gone. Never returns; dropping it ends the child process.
    pub async fn run(self: Arc<Self>) -> &'static str {
        let sweep = async {
            loop {
                sleep(SWEEP_INTERVAL).await;
                self.stations.close_idle();
            }
        };
        tokio::select! {
            never = sweep => never,
            never = self.teaching.run() => never,
            never = self.replays.run(&self.directory) => never,
        }
    }
}

impl Commissioning for Commissioner {
    fn call(&self, call: Call, engineer: Engineer) -> Later<'_, Value> {
        let (Self { stations, teaching, .. }, done) = (self, |()| json!({}));
        Box::pin(async move {
            match call {
                Call::GetSettings(OfStation { station }) => {
                    Box::pin(self.settings(&station, &engineer)).await
                }
                Call::Check(change) => Box::pin(self.check(&change, &engineer)).await,
                Call::Review(change) => Box::pin(self.review(change, &engineer)).await,
                Call::History(OfStation { station }) => Box::pin(self.history(&station, &engineer)).await,
                Call::CopyImages(params) => teaching.copy(params).await.map(done),
                Call::Report(of) => Box::pin(self.report(of)).await,
                Call::Apply(change) => Box::pin(self.apply(change, &engineer)).await,
                Call::Remove(removal) => Box::pin(stations.remove(removal, &engineer)).await,
                Call::ListCameras(OfMember { member }) => {
                    Box::pin(stations.cameras(&member, &engineer)).await
                }
                Call::GetTeaching(of) => teaching.state(&of).await,
                Call::LabelImages(labelling) => teaching.label(labelling).await.map(done),
                Call::Teach(params) => teaching.start(params, &engineer).await.map(done),
                Call::Cancel(OfStation { station }) => teaching.cancel(&station).await.map(done),
                Call::Publish(params) => Box::pin(teaching.publish(params, &engineer)).await,
            }
        })
    }

    fn test_camera(
        &self,
        change: StationChange,
        engineer: Engineer,
    ) -> Later<'_, Result<Bytes, CameraFailure>> {
        Box::pin(async move { self.stations.test_camera(change, &engineer).await })
    }

    fn add_image(
        &self,
        of: OfRecipe,
        label: Label,
        record: Option<String>,
        file: Bytes,
    ) -> Later<'_, String> {
        Box::pin(async move { self.teaching.add_image(&of, label, record, file).await })
    }

    fn image(&self, of: OfRecipe, id: String) -> Later<'_, Option<Bytes>> {
        Box::pin(async move { self.teaching.image(&of, id).await })
    }

    fn heatmap(&self, record: Record, image: Bytes) -> Later<'_, Value> {
        Box::pin(self.heatmap_of(record, image))
    }

    fn put_backbone(&self, file: Bytes) -> Later<'_, ()> {
        Box::pin(self.teaching.put_backbone(file))
    }
}

fn rejected(text: impl Into<String>) -> Fault {
    Fault::new(FaultCode::InvalidRequest, text.into())
}
