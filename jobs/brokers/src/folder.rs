//! A folder, into which people, cameras and machines put files, and which has a result for each soon after.
//!
//! It is looked through again and again: of what other machines write over NFS or SMB, the system tells nothing. `watch`
//! decides which files are complete, `claims` which of several members does one, and `sight` asks both; `files` reads
//! files and writes results.

mod claims;
mod files;
mod sight;
mod watch;

use std::{convert::Infallible, path::Path, sync::Arc, time::Duration};

use lineside_disk::FileWorker;
use tokio::{
    sync::mpsc::{self, Sender},
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    BrokerConfig, Member,
    session::{Answer, Connection, Delivery, Link, Lost, Message, Verdict},
};
use claims::{BEAT, beat};
use files::Source;
use sight::Sight;

/// Shortest time between two looks into a folder.
const LOOK: Duration = Duration::from_millis(500);

/// So many times as long as a look took nobody looks: one into a folder with 100,000 files on another machine takes seconds.
const REST: u32 = 10;

/// What works on the disk for one folder as long as its member lives: a drive that hangs holds these threads alone, however
/// often it is connected again.
#[derive(Debug, Default)]
pub(crate) struct Workers {
    results: FileWorker,
    /// Not the one for results: a long folder holds up none.
    requests: FileWorker,
}

/// The files of one folder.
pub(crate) struct Folder {
    config: BrokerConfig,
    files: FileWorker,
}

impl Folder {
    /// Finds the folder.
    async fn find(&self) -> Result<(), Lost> {
        let directory = self.config.directory().to_owned();
        let find = move || std::fs::read_dir(&directory).map(drop).map_err(|error| error.to_string());
        self.files.run(find).await.map_err(|error| Lost(error.to_string()))
    }
}

/// Finds the folder, and looks for files.
pub(crate) async fn connect(
    config: &BrokerConfig,
    member: &Member,
    workers: &Workers,
    bytes_max: usize,
) -> Result<Connection<Folder>, Lost> {
    let folder = Folder { config: config.clone(), files: workers.results.clone() };
    folder.find().await?;
    let (found, messages) = mpsc::channel(1);
    let mut reader = JoinSet::new();
    // Two members may have one name.
    let member = format!("{} {}", member.id, config.name);
    let may_write = live(config.directory(), &workers.results, &member).await;
    may_write.map_err(|why| Lost(format!("its user must be able to write there: {why}")))?;
    let sight = Sight::new(config, member.clone(), bytes_max, Instant::now().into_std());
    reader.spawn(live_on(config.directory().into(), workers.results.clone(), member));
    let files = workers.requests.clone();
    reader.spawn(async {
        let Err(lost) = read(sight, files, found).await;
        lost
    });
    Ok(Connection { link: folder, messages, reader })
}

/// Says to the other members at this folder that this one lives.
async fn live(directory: &Path, files: &FileWorker, member: &str) -> Result<(), Lost> {
    let (directory, member) = (directory.to_owned(), member.to_owned());
    let text = rand::random::<u64>().to_string();
    let say = move || beat(&directory, &member, &text).map_err(|error| error.to_string());
    files.run(say).await.map_err(lost)
}

/// Says so for as long as it looks for files, also while it waits for room among the jobs.
async fn live_on(directory: Arc<Path>, files: FileWorker, member: String) -> Lost {
    loop {
        sleep(BEAT).await;
        if let Err(lost) = live(&directory, &files, &member).await {
            return lost;
        }
    }
}

/// Looks for complete files, and reads them, until the folder is gone.
async fn read(mut sight: Sight, files: FileWorker, found: Sender<Message<()>>) -> Result<Infallible, Lost> {
    loop {
        let began = Instant::now();
        let look = move || {
            let complete = sight.look(began.into_std()).map_err(|error| error.to_string())?;
            Ok((sight, complete))
        };
        let complete;
        (sight, complete) = files.run(look).await.map_err(lost)?;
        let took = began.elapsed();
        for file in complete {
            let (source, now) = (file.clone(), Instant::now().into_std());
            let take = move || {
                let content = sight.take(&source, now);
                Ok((sight, content))
            };
            let content;
            (sight, content) = files.run(take).await.map_err(lost)?;
            let Some(content) = content else { continue };
            let to = file.to_text();
            let id = Some(to.clone().into_bytes());
            let message = Message { content, receipt: (), id, reply_to: Some(to), expires_in: None };
            found.send(message).await.map_err(|_| lost("nobody reads any more"))?;
        }
        sleep(LOOK.max(took * REST)).await;
    }
}

fn lost(error: impl std::fmt::Display) -> Lost {
    Lost(error.to_string())
}

impl Link for Folder {
    type Receipt = ();

    /// A file is done with when its result is there.
    async fn acknowledge(&self, (): (), _verdict: Verdict) -> Result<(), Lost> {
        Ok(())
    }

    async fn answer(&self, to: &str, answer: &Answer) -> Result<Delivery, Lost> {
        let Some(source) = Source::from_text(to) else {
            return Ok(Delivery::Impossible(format!("{to:?} names no file")));
        };
        let directory = self.config.directory().to_owned();
        let finished = self.config.finished;
        let answer = answer.clone();
        let write =
            move || files::finish(&directory, finished, &source, &answer).map_err(|error| error.to_string());
        let Err(error) = self.files.run(write).await else { return Ok(Delivery::Confirmed) };
        // One result that cannot be written says nothing of the others, as long as the folder is there.
        self.find().await?;
        Ok(Delivery::Later(format!("no result can be written: {error}")))
    }
}
