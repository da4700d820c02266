//! The jobs that this member's gateway keeps.

use lineside_brokers::{Brokers, Member};
use lineside_gateway::{Jobs, Services};
use lineside_member_config::Config;
use lineside_wire::{ClusterId, NodeId};

/// Below the data directory: jobs, and what they send and get.
const DIRECTORY: &str = "jobs";

/// Opens the jobs of this member, where it takes some. One whose disk does not do as it should serves without them: what
/// is asked for at once matters more.
pub fn open(config: &Config, (cluster, member): (ClusterId, NodeId), services: &Services) {
    if !config.jobs.enabled {
        return;
    }
    let directory = config.data_dir().join(DIRECTORY);
    let known_as = Member { id: member, name: config.name() };
    // One that is longer than the whole store would wait for room for ever.
    let room = usize::try_from(config.jobs.bytes_max).unwrap_or(usize::MAX);
    let longest = config.gateway.body_bytes_max.min(room);
    let brokers = Brokers::new(config.brokers.clone(), known_as, longest);
    match Jobs::open(&directory, (cluster, member), config.jobs.clone(), brokers) {
        Ok(jobs) => services.set_jobs(jobs),
        Err(error) => tracing::error!(
            %error, directory = %directory.display(),
            "no jobs are accepted: repair the directory, and restart this member"
        ),
    }
}
