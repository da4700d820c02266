//! `member.holdings`: reports the data that only this member has, beyond its gossiped state.

use std::{fs, sync::Weak, time::Duration};

use lineside_diagnosis::redundancy::Holdings;
use lineside_member_config::SECRETS_DIRECTORY;
use lineside_mesh::{Incoming, Served};
use lineside_wire::{Fault, FaultCode, PayloadBuilder};
use tokio::time::timeout;

use super::service::MemberService;

/// The directories with teaching images, below the data directory.
const TEACHING_DIRECTORIES: [&str; 2] = ["teaching", "commissioning"];

/// The timeout for the disk, shorter than any caller's. After it, the data is assumed to exist.
const DISK_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn serve(service: &MemberService, call: Incoming) -> Served {
    let Some(stations) = service.stations.get().and_then(Weak::upgrade) else {
        call.reply.fail(&Fault::new(FaultCode::Unreachable, "this member is starting or stopping"), None);
        return Served::Done;
    };
    let records = service.records.get().and_then(Weak::upgrade);
    let (without_standby, unready_standbys) = stations.unprotected_stations();
    let mut holdings = Holdings {
        stations: without_standby,
        unready_standbys,
        records: records.is_some_and(|records| records.recorder.has_store()),
        backup_time: service.local.backup_time(),
        ..Holdings::default()
    };
    let jobs = service.gateway.get().and_then(|gateway| gateway.services().jobs().cloned());
    let (data_dir, files) = (stations.config().data_dir(), service.files.clone());
    let scan = move || {
        let has_files =
            |name: &str| fs::read_dir(data_dir.join(name)).is_ok_and(|mut entries| entries.next().is_some());
        Ok((has_files(SECRETS_DIRECTORY), TEACHING_DIRECTORIES.into_iter().any(has_files)))
    };
    Served::Later(Box::pin(async move {
        let has_jobs = async {
            let Some(jobs) = &jobs else { return false };
            timeout(DISK_TIMEOUT, jobs.has_unreplicated()).await.unwrap_or(true)
        };
        let (has_jobs, found) = tokio::join!(has_jobs, timeout(DISK_TIMEOUT, files.run(scan)));
        holdings.unreplicated_jobs = has_jobs;
        (holdings.secrets, holdings.teaching_images) =
            found.ok().and_then(Result::ok).unwrap_or((true, true));
        call.reply.answer(&holdings, None, PayloadBuilder::new());
    }))
}
