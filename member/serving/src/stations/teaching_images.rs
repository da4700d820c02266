//! Finds the other gateways that have teaching images of a recipe.

use std::{path::Path, time::Duration};

use futures_util::future::join_all;
use lineside_certs::roles;
use lineside_gateway::commissioning::OfRecipe;
use lineside_member_control::cluster::fan_out;
use lineside_mesh::Outbound;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{Directory, forward::Forward};

/// The timeout for a gateway's count. The web UI polls this during teaching.
const TIMEOUT: Duration = Duration::from_millis(500);

impl Directory {
    /// Sets how a recipe's images are counted in a data directory. `count` may block.
    pub fn count_images_with(&self, count: fn(&Path, &OfRecipe) -> Option<usize>) {
        self.count_images.get_or_init(|| count);
    }

    /// Returns `member`, `http` and `images` for each other gateway that has images. `images` is null for a member of
    /// the station that gave no count.
    pub async fn images_elsewhere(&self, of: &OfRecipe) -> Vec<Value> {
        let (config, roster) = (self.config(), self.cluster_state.roster());
        let others = fan_out::other_gateways(roster.rows(), self.local.state().node);
        let calls = Vec::from_iter(others.iter().map(|other| {
            let forward = Forward::CountImages { station: of.station.clone(), recipe: of.recipe };
            timeout(TIMEOUT, self.mesh.call(other.to, Outbound::new(roles::STATIONS_FORWARD, forward)))
        }));
        let members = config.stations.iter().filter(|it| it.name == of.station).flat_map(|it| it.members());
        let (mut unresponsive, mut found) =
            (Vec::from_iter(members.filter(|member| !self.is_here(member))), Vec::new());
        for (other, reply) in others.iter().zip(join_all(calls).await) {
            let count =
                reply.ok().and_then(|reply| serde_json::from_slice::<usize>(&reply.ok()?.payload).ok());
            let Some(images) = count else { continue };
            unresponsive.retain(|member| !self.destination(member).is_ok_and(|to| to.node == other.to.node));
            let row = roster.rows().iter().find(|row| row.node == other.to.node);
            let http = row.and_then(|row| row.member.as_ref()?.http);
            found.extend((images > 0).then(|| json!({"member": other.name, "http": http, "images": images})));
        }
        found.extend(
            unresponsive.into_iter().map(|member| json!({"member": member, "http": null, "images": null})),
        );
        found
    }

    pub(super) async fn images_here(&self, station: String, recipe: u16) -> Option<usize> {
        let (count, data_dir) = (*self.count_images.get()?, self.config().data_dir());
        self.files.run(move || Ok(count(&data_dir, &OfRecipe { station, recipe }))).await.ok()?
    }
}
