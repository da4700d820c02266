//! Changes stations as an administrator that this machine's CA makes for the purpose.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use lineside_certs::{AUTHORITY_DIRECTORY, Authority, roles};
use lineside_client::{Client, Standing};
use lineside_disk::FileWorker;
use lineside_gateway::{
    Shared,
    commissioning::{CameraFailure, Engineer, Removal, Secret, StationChange},
    stations::{StationBackend as _, StationList},
};
use lineside_member_config::{
    draft::{self, Draft, FileChange, Keys},
    recipes::serving,
};
use lineside_member_control::{
    authority::ca_worker::CaHandle,
    pushed_settings::{SettingsRpc, push::SettingsPush},
};
use lineside_member_serving::{
    rpc::service::MemberService,
    stations::{
        Directory,
        cameras::{Order, Response},
        placement::{place, place_any},
        problems,
        standby::{confirmation::PairChange, virtual_ip::address_warning},
    },
};
use lineside_mesh::{CallFailure, Destination, Outbound};
use lineside_station::{Recipe, StationConfig};
use lineside_wire::{Fault, FaultCode, MemberRow, SettingsRevision, SettingsStep, decode_part, wall_clock};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::rejected;

/// Longest wait for a member to test or list cameras.
const ORDER_TIMEOUT: Duration = Duration::from_secs(25);

/// Longest wait for the other gateways' stations.
pub(super) const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// How long one administrator's connection is used. Aiming a camera asks several times a second.
const ADMIN_LIFETIME: Duration = Duration::from_secs(300);

/// Longest password, and longest certificate file.
const SECRET_BYTES_MAX: [usize; 2] = [1 << 10, 16 << 10];

pub(super) struct Stations {
    directory: Arc<Directory>,
    settings: SettingsRpc,
    shared: Arc<Shared>,
    ca: CaHandle,
    /// With the time at which it connected.
    admin: Mutex<Option<(Instant, Client)>>,
    files: FileWorker,
}

/// A change that is within an engineer's right.
pub(super) struct Checked {
    pub(super) draft: Draft,
    /// The new password and certificate.
    secrets: [Option<Secret>; 2],
    pub(super) previous: Option<Keys>,
}

impl Stations {
    pub(super) fn new(directory: Arc<Directory>, service: &MemberService, shared: Arc<Shared>) -> Self {
        let (settings, ca) = (service.settings.clone(), service.ca.clone());
        Self { directory, settings, shared, ca, admin: Mutex::default(), files: FileWorker::default() }
    }

    pub(super) async fn settings(&self, name: &str, engineer: &Engineer) -> Result<Value, Fault> {
        self.authority(engineer).await?;
        let (revision, keys) = self.pushed(name).await?.unzip();
        let [password, certificate] = keys.as_ref().map(draft::files).unwrap_or_default();
        Ok(json!({
            "settings": keys.map(draft::shown),
            "revision": revision,
            "has_password": password.is_some(),
            "has_certificate": certificate.is_some(),
        }))
    }

    pub(super) async fn cameras(&self, member: &str, engineer: &Engineer) -> Result<Value, Fault> {
        let (_, json) = self.order(self.authority(engineer).await?, member, Order::List).await?;
        serde_json::from_slice(&json).map_err(|error| Fault::new(FaultCode::Internal, error.to_string()))
    }

    pub(super) async fn test_camera(
        &self,
        mut change: StationChange,
        engineer: &Engineer,
    ) -> Result<Result<Bytes, CameraFailure>, Fault> {
        let ca = self.authority(engineer).await?;
        // The rest may not be filled in yet.
        change.settings.retain(|key, _| {
            key.starts_with("camera") || ["name", "member", "deadline"].contains(&key.as_str())
        });
        change.settings.insert("record".to_owned(), true.into());
        let previous = self.pushed(name_of(&change.settings)).await?.map(|(_, keys)| keys);
        let Checked { draft: Draft { text, config, .. }, secrets, .. } = self.draft(change, previous)?;
        let (response, image) = self.order(ca, &config.member, Order::Test { text, secrets }).await?;
        Ok(response.failure.map_or(Ok(image), Err))
    }

    /// All revisions that this member has, oldest first.
    pub(super) async fn revisions(&self) -> Result<Vec<SettingsRevision>, Fault> {
        self.settings.history().await
    }

    pub(super) async fn apply(&self, change: StationChange, engineer: &Engineer) -> Result<Value, Fault> {
        let ca = self.authority(engineer).await?;
        let checked = self.validate(change).await?;
        let listed = self.directory.list(Instant::now() + LIST_TIMEOUT).await;
        let (revision, mut warnings) = Box::pin(self.push_draft(ca, &checked, engineer, false)).await?;
        let Checked { draft, previous, .. } = checked;
        let (before, members) = (previous.unwrap_or_default(), Vec::from_iter(draft.config.members()));
        for member in Vec::from_iter(draft::members(&before)) {
            let mut unused = own_files(&before);
            unused.retain(|file| !members.contains(&member) || !draft.files.contains(&Some(file.clone())));
            warnings.extend(self.delete(ca, member, unused).await);
        }
        self.confirm(&draft.config.name, &draft.text, revision.as_deref(), listed).await?;
        warnings.extend(self.warnings(&draft.config));
        Ok(json!({"toml": draft.text, "revision": revision, "warnings": warnings}))
    }

    /// Pushes a draft with its new secrets. If that fails or it `only_checks`, nothing stays.
    pub(super) async fn push_draft(
        &self,
        ca: &CaHandle,
        Checked { draft, secrets, .. }: &Checked,
        engineer: &Engineer,
        only_checks: bool,
    ) -> Result<(Option<String>, Vec<String>), Fault> {
        let files = draft.files.iter().zip(secrets.clone());
        let new = Vec::from_iter(files.filter_map(|(file, secret)| Some((file.clone()?, Some(secret?)))));
        let members = Vec::from_iter(draft.config.members().filter(|_| !new.is_empty()));
        let pushed = async {
            // First, so that the station finds its password when it starts. No running one uses these names.
            for member in &members {
                self.order(ca, member, Order::Store(new.clone())).await?;
            }
            self.push(ca, &draft.text, engineer, only_checks).await
        }
        .await;
        if pushed.is_err() || only_checks {
            for member in &members {
                self.delete(ca, member, Vec::from_iter(new.iter().map(|(file, _)| file.clone()))).await;
            }
        }
        pushed
    }

    pub(super) async fn remove(
        &self,
        Removal { station, revision }: Removal,
        engineer: &Engineer,
    ) -> Result<Value, Fault> {
        let ca = self.authority(engineer).await?;
        let keys = self.current(&station, Some(&revision)).await?.unwrap_or_default();
        let text = draft::removal(&station);
        let listed = self.directory.list(Instant::now() + LIST_TIMEOUT).await;
        let (revision, mut warnings) = self.push(ca, &text, engineer, false).await?;
        for member in Vec::from_iter(draft::members(&keys)) {
            warnings.extend(self.delete(ca, member, own_files(&keys)).await);
        }
        self.confirm(&station, &text, revision.as_deref(), listed).await?;
        Ok(json!({"toml": text, "revision": revision, "warnings": warnings}))
    }

    /// Waits until the active member runs a revision, if the station had a standby `before` it.
    async fn confirm(
        &self,
        station: &str,
        text: &str,
        revision: Option<&str>,
        before: StationList,
    ) -> Result<(), Fault> {
        let counter = revision.and_then(|id| id.split_once('-')?.0.parse().ok()).unwrap_or(0);
        let change = PairChange::settings(text, counter, [format!("stations.{station}")].into());
        change.confirm_at(&self.directory, Some(before)).await
    }

    pub(super) fn close_idle(&self) {
        drop(self.admin.lock().take_if(|(since, _)| ADMIN_LIFETIME < since.elapsed()));
    }

    /// The CA, if its key is here and open to this engineer.
    pub(super) async fn authority(&self, engineer: &Engineer) -> Result<&CaHandle, Fault> {
        let denied = |text: String| Err(Fault::new(FaultCode::PermissionDenied, text));
        let locked = "the CA key has a passphrase, and signs no settings without it";
        if self.ca.is_open() {
            if !engineer.has_passphrase && self.ca.guard.is_locked().await {
                return denied(format!(
                    "{locked}: log in with `lineside login --role engineer --ask-passphrase`"
                ));
            }
            return Ok(&self.ca);
        }
        let key = self.directory.config().data_dir().join(AUTHORITY_DIRECTORY);
        if self
            .files
            .run(move || Ok(Authority::is_locked(&key).unwrap_or_default()))
            .await
            .unwrap_or_default()
        {
            return denied(format!(
                "{locked}: set certs.passphrase_file and restart this member, or use `lineside config push`"
            ));
        }
        let roster = self.directory.cluster_state.roster();
        let mut hosts =
            alive(roster.rows()).filter_map(|row| row.member.as_ref()).filter(|member| member.authority);
        let remedy = match hosts.find_map(|host| Some((&host.name, host.http?))) {
            Some((name, http)) => format!("use the gateway of {name} at {http}"),
            None => "none with a gateway is running; start it, or use `lineside config push`".to_owned(),
        };
        denied(format!("stations are changed on a CA host only: {remedy}"))
    }

    /// A pushed station's revision and table.
    async fn pushed(&self, name: &str) -> Result<Option<(String, Keys)>, Fault> {
        let revisions = self.settings.revisions().await?;
        Ok(draft::pushed(&revisions, name).map(|(revision, keys)| (revision.header.id.to_string(), keys)))
    }

    /// The table that a change replaces, which must be the one that its engineer has seen.
    async fn current(&self, name: &str, seen: Option<&str>) -> Result<Option<Keys>, Fault> {
        let shown: String = name.chars().take(64).collect();
        match (self.pushed(name).await?, seen) {
            (Some((revision, keys)), Some(seen)) if revision == seen => Ok(Some(keys)),
            (Some(_), None) => Err(rejected(format!(
                "there is a station {shown} already: change it, or choose another name"
            ))),
            (_, Some(_)) => Err(rejected(format!(
                "the station {shown} was changed in the meantime: load its settings again"
            ))),
            (None, None) => {
                let list = self.directory.list(Instant::now() + LIST_TIMEOUT).await;
                if list.stations.iter().any(|station| name_of(station) == name) {
                    return Err(rejected(format!(
                        "the station {shown} is in a machine's own settings file: change it there"
                    )));
                }
                Ok(None)
            }
        }
    }

    fn draft(&self, change: StationChange, previous: Option<Keys>) -> Result<Checked, Fault> {
        let StationChange { settings, password, certificate, .. } = change;
        let secrets = [password, certificate];
        let is_long = secrets
            .iter()
            .zip(SECRET_BYTES_MAX)
            .any(|(secret, max)| secret.as_ref().is_some_and(|text| max < text.0.len()));
        if is_long || secrets[0].as_ref().is_some_and(|password| password.0.contains(char::is_control)) {
            return Err(rejected(
                "a password is one line of at most 1 KiB, and a certificate has at most 16 KiB",
            ));
        }
        let changes = secrets.each_ref().map(|secret| match secret {
            None => FileChange::Keep,
            Some(Secret(text)) if text.is_empty() => FileChange::Remove,
            Some(_) => FileChange::Replace,
        });
        // To the nanosecond, so that two calls at once do not share a file either.
        let (own, nonce) = (self.directory.config(), format!("{:?}", wall_clock()));
        let draft = Draft::new(settings, previous.as_ref(), changes, &own, &nonce)
            .map_err(|error| rejected(error.to_string()))?;
        Ok(Checked {
            draft,
            secrets: secrets.map(|secret| secret.filter(|text| !text.0.is_empty())),
            previous,
        })
    }

    pub(super) async fn validate(&self, change: StationChange) -> Result<Checked, Fault> {
        let previous = self.current(name_of(&change.settings), change.revision.as_deref()).await?;
        let checked = self.draft(change, previous)?;
        let (station, roster) = (&checked.draft.config, self.directory.cluster_state.roster());
        let config = self.directory.config();
        let before = config.stations.iter().find(|before| before.name == station.name);
        let of_members =
            Box::pin(self.directory.check_members(before, Some((station, &*config)), None)).await;
        let mut others = config.stations.iter().filter(|other| other.name != station.name);
        let problem = place_any(station, roster.rows())
            .err()
            .map(|error| error.to_string())
            .or(of_members.err().map(|error| error.to_string()))
            .or_else(|| station.missing_delay().map(str::to_owned))
            .or_else(|| problems::region_conflict(station, roster.models()))
            .or_else(|| Some(others.find_map(|other| station.conflict(other))?.to_string()));
        match problem {
            Some(problem) => Err(rejected(format!("station {}: {problem}", station.name))),
            None => Ok(checked),
        }
    }

    /// What would keep the station from giving verdicts, or its PLC from reaching it.
    pub(super) fn warnings(&self, config: &StationConfig) -> Vec<String> {
        let roster = self.directory.cluster_state.roster();
        // Its nodes load an earlier version once a recipe names it. One that they do not have is a blocker.
        let is_served = |name: &str| serving(&Recipe::of(name), roster.models()).is_some();
        let mut warnings = problems::of_models(config, roster.models(), |name| {
            is_served(name) || self.shared.routing.covers(name)
        });
        warnings.extend(address_warning(&self.directory.config(), config));
        warnings
    }

    /// Pushes a text that restarts no member. Returns its revision, and warnings.
    pub(super) async fn push(
        &self,
        ca: &CaHandle,
        text: &str,
        engineer: &Engineer,
        only_checks: bool,
    ) -> Result<(Option<String>, Vec<String>), Fault> {
        let client = self.connect(ca).await?;
        let unchanged = |why: String| rejected(format!("nothing was changed: {why}"));
        let rows = client.members().await.map_err(|error| unchanged(error.to_string()))?.members;
        let mut members = Vec::from_iter(alive(&rows));
        let push = SettingsPush::new(&client, &rows, &members, None, text, &engineer.name).await;
        let push = push.map_err(|error| unchanged(error.to_string()))?;
        for row in &members {
            let checked = push.ask(row.node, SettingsStep::Check).await;
            let mistakes = checked.map_or_else(|error| vec![error.to_string()], |result| result.mistakes);
            if !mistakes.is_empty() {
                return Err(unchanged(format!("{}: {}", row.name, mistakes.join("; "))));
            }
        }
        if only_checks {
            return Ok((None, Vec::new()));
        }
        SettingsPush::sort(&mut members);
        let work = async {
            push.apply_all(&members)
                .await
                .map_err(|(row, error)| unchanged(format!("{}: {error}", row.name)))?;
            let mut warnings = Vec::new();
            for row in &members {
                if let Err(error) = push.ask(row.node, SettingsStep::Keep).await {
                    warnings.push(format!("{} did not confirm the change: {error}", row.name));
                }
            }
            Ok::<_, Fault>(warnings)
        };
        let warnings = push.leased(&members, Box::pin(work)).await?;
        let revision = push.id().map(|id| id.to_string());
        tracing::info!(by = engineer.name, revision, "an engineer changed a station");
        Ok((revision, warnings))
    }

    /// Deletes a camera's files at a member, and returns a warning if they stay.
    async fn delete(&self, ca: &CaHandle, member: &str, files: Vec<String>) -> Option<String> {
        let names = (!files.is_empty()).then(|| files.join(" and "))?;
        let order = Order::Store(files.into_iter().map(|file| (file, None)).collect());
        let fault = self.order(ca, member, order).await.err()?;
        Some(format!("delete {names} from secrets/ on {member}: {}", fault.message))
    }

    async fn order(&self, ca: &CaHandle, member: &str, order: Order) -> Result<(Response, Bytes), Fault> {
        let roster = self.directory.cluster_state.roster();
        let row = place(member, roster.rows()).map_err(|error| rejected(error.to_string()))?;
        if row.node == self.directory.local.state().node {
            return Box::pin(self.directory.carry_out(order)).await;
        }
        let client = self.connect(ca).await?;
        let to = Destination::from(row);
        let call = client.pool().transport().call(to, Outbound::new(roles::STATIONS_CAMERA, order));
        let unreachable =
            |why: String| Fault::new(FaultCode::Unreachable, format!("{} does not respond: {why}", row.name));
        match timeout(ORDER_TIMEOUT, call).await.map_err(|_| unreachable("timeout".to_owned()))? {
            Ok(reply) => Ok((decode_part(&reply.result)?, reply.payload)),
            Err(CallFailure::Fault { fault, .. }) => Err(fault),
            Err(failure) => Err(unreachable(failure.to_string())),
        }
    }

    async fn connect(&self, ca: &CaHandle) -> Result<Client, Fault> {
        if let Some((_, client)) = self.admin.lock().as_ref() {
            return Ok(client.clone());
        }
        let own = self.directory.local.state();
        let admin = ca.admin(own.name.clone()).await?;
        let client = Box::pin(Client::connect(admin, [own.address.to_string()])).await;
        let client = client.map_err(|error| Fault::new(FaultCode::Unreachable, error.to_string()))?;
        *self.admin.lock() = Some((Instant::now(), client.clone()));
        Ok(client)
    }
}

fn alive(rows: &[MemberRow]) -> impl Iterator<Item = &MemberRow> {
    rows.iter().filter(|row| row.state.parse() == Ok(Standing::Alive))
}

fn name_of(keys: &Keys) -> &str {
    keys.get("name").and_then(Value::as_str).unwrap_or_default()
}

/// A file that an administrator has put there is never deleted.
fn own_files(keys: &Keys) -> Vec<String> {
    draft::files(keys).into_iter().flatten().filter(|file| draft::is_own_file(file)).collect()
}
