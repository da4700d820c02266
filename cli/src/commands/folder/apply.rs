//! Checks a plan, and carries it out as ordinary pushes.
//!
//! Before the first change, the members get each state that the run can leave. So wherever it stops, the next run tells
//! its unfinished work from a change at the line.

mod models;

use std::{collections::BTreeSet, time::Duration};

use lineside_certs::{Clients, roles};
use lineside_client::Client;
use lineside_diagnosis::subject;
use lineside_member::{
    ApplyClients, ClientsApplied,
    config::layers::{self, Layer, Layers},
};
use lineside_wire::{
    Empty, MemberRow, MemberState, ModelName, Severity, display::printable, method, time::unix_seconds,
    wall_clock,
};
use tokio::time::{Instant, sleep};

use super::{
    applied::Applied,
    cluster::{self, Cluster, alive},
    compare,
    layout::Folder,
    plan::{Action, Id, Options, Plan},
    report, settings,
};
use crate::{
    commands::{
        config::{history::InForce, push::push},
        connect::{local_user, members},
        models::versions::wait,
    },
    exit::{Exit, Failure, Outcome, indented},
    output::{self, Format, Progress},
};

/// How long another push may take to end. An interrupted one is rolled back within five minutes.
const OTHER_PUSH_TIMEOUT: Duration = Duration::from_secs(360);

/// How long the members get for a query, and for a new trust list.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

/// One run of `lineside apply`.
pub(super) struct Apply<'a> {
    pub client: &'a Client,
    pub folder: &'a Folder,
    pub accept: Vec<ModelName>,
    pub force: Vec<ModelName>,
    pub format: Format,
}

/// The changes that a run has made.
struct Done<'a> {
    plan: &'a Plan,
    ids: BTreeSet<Id>,
    format: Format,
}

impl Done<'_> {
    fn add(&mut self, id: &Id, detail: &str) {
        let Some(change) = self.plan.changes.get(id).filter(|_| self.ids.insert(id.clone())) else { return };
        let verb = match change.action {
            Action::Create => "created",
            Action::Update => "updated",
            Action::Remove => "removed",
        };
        if self.format == Format::Table {
            // A closed pipe must not stop the run halfway.
            drop(output::data(format_args!("{verb} {}{detail}\n", printable(&change.name))));
        }
    }

    fn add_all(&mut self, is_done: impl Fn(&Id) -> bool) {
        self.plan.changes.keys().filter(|id| is_done(id)).for_each(|id| self.add(id, ""));
    }
}

impl Apply<'_> {
    pub(super) async fn run(self, options: &Options) -> Outcome {
        let Self { client, folder, format, .. } = self;
        wait_for_other_push(client).await?;
        let mut cluster = Box::pin(Cluster::fetch(client)).await?;
        let mut plan = Box::pin(compare::plan(client, folder, &cluster, options)).await?;
        if let Some(failure) = conflicts(&plan) {
            report::differences(&plan, format)?;
            return Err(failure);
        }
        Box::pin(check_settings_and_clients(client, folder, &cluster, &plan)).await?;
        let steps = Box::pin(self.check_models(&cluster, &mut plan)).await?;
        let aliases =
            models::aliases(cluster.record.base(client.cluster(), folder.lock.as_ref()), &cluster, &steps);
        let applied =
            |done: &BTreeSet<Id>| Applied { items: plan.base_after(done), aliases: aliases.clone() };
        cluster.record.store(client, &cluster.rows, applied(&BTreeSet::new())).await?;

        let mut done = Done { plan: &plan, ids: BTreeSet::new(), format };
        let outcome = Box::pin(self.change(&cluster, steps, &mut done)).await;
        let rows = members(client).await.map_or(cluster.rows, |list| list.members);
        let stored = cluster.record.store(client, &rows, applied(&done.ids)).await;
        report::kept(&plan);
        match format {
            Format::Json => output::json(&report::as_json(&plan, Some(&done.ids)))?,
            Format::Table if plan.changes.is_empty() => output::data("nothing changes\n")?,
            Format::Table => {}
        }
        if outcome.is_err() {
            let left = plan.changes.iter().filter(|(id, _)| !done.ids.contains(id));
            let left =
                output::abbreviated_list(&Vec::from_iter(left.map(|(_, change)| printable(&change.name))));
            let (made, all) = (done.ids.len(), plan.changes.len());
            output::note(format_args!(
                "stopped after {made} of {all} changes; the next run goes on with {left}"
            ));
        }
        outcome.and(stored)?;
        // After a push, the member list may not show yet that a problem has ended.
        let has_pushed = plan.changes.keys().any(|id| matches!(id, Id::Setting(..)));
        Ok(if !has_pushed && warn_of_settings(&rows) { Exit::Degraded } else { Exit::Ok })
    }

    async fn change(
        &self,
        cluster: &Cluster,
        steps: Vec<models::Step<'_>>,
        done: &mut Done<'_>,
    ) -> Result<(), Failure> {
        let mut live = cluster.settings.all.clone();
        let mut pushes = settings::pushes(done.plan, &self.folder.settings, &live);
        if !steps.is_empty() {
            // How the nodes load models must be settled before they get them.
            let is_of_nodes =
                |key: &String, _: &mut _| key.starts_with("node.") || key.starts_with("member.");
            let first = pushes
                .iter_mut()
                .map(|(to, layer)| (to.clone(), layer.extract_if(.., is_of_nodes).collect()));
            Box::pin(self.push_settings(first.collect(), &mut live, done)).await?;
        }
        Box::pin(self.push_models(cluster, steps, done)).await?;
        // Keys come before a setting that requires them.
        Box::pin(self.state_clients(cluster, done)).await?;
        Box::pin(self.push_settings(pushes, &mut live, done)).await?;
        done.add_all(|id| matches!(id, Id::Setting(..)));
        Box::pin(self.remove_models(done)).await
    }

    /// Makes the pushes. `live` is what the cluster is expected to have, and follows them.
    async fn push_settings(
        &self,
        pushes: Vec<(Option<String>, Layer)>,
        live: &mut Layers,
        done: &mut Done<'_>,
    ) -> Result<(), Failure> {
        for (to, layer) in pushes.into_iter().filter(|(_, layer)| !layer.is_empty()) {
            let (rows, text) = (wait_for_other_push(self.client).await?, layers::text(&layer));
            let (before, now) = (live.clone(), InForce::fetch(self.client, &rows).await?.all);
            live.push(to.as_deref(), &text);
            let is_unexpected = |(to, key, _): &(Option<&str>, &str, _)| {
                layer.contains_key(*key)
                    && [&before, &*live].iter().all(|it| it.get(*to, key) != now.get(*to, key))
            };
            if let Some((to, key, _)) = now.entries().chain(before.entries()).find(is_unexpected) {
                return Err(changed_meanwhile(&settings::name(to, key)));
            }
            let mut progress = Progress::start(self.format == Format::Json);
            push(self.client, &rows, to.as_deref(), &text, false, &mut progress).await?;
            drop(progress);
            done.add_all(|id| matches!(id, Id::Setting(own, key) if *own == to && layer.contains_key(key)));
        }
        Ok(())
    }

    async fn state_clients(&self, cluster: &Cluster, done: &mut Done<'_>) -> Result<(), Failure> {
        let is_client = |id: &Id| matches!(id, Id::Key(_) | Id::Certificate(_));
        let (plan, stated, now) = (done.plan, &self.folder.clients, unix_seconds(wall_clock()));
        if !plan.changes.keys().any(is_client) {
            return Ok(());
        }
        let rows = members(self.client).await?.members;
        let (_, live) = stated.items(&cluster::clients(self.client, &rows).await?, now);
        let is_unexpected = |id: &Id| [&plan.live, &plan.wanted].iter().all(|it| it.get(id) != live.get(id));
        if let Some((_, change)) = plan.changes.iter().find(|(id, _)| is_client(id) && is_unexpected(id)) {
            return Err(changed_meanwhile(&change.name));
        }
        let trust =
            send_clients(self.client, &rows, &stated.changes(plan, &cluster.clients, now), false).await?;
        done.add_all(is_client);
        let lacks_it =
            |row: &MemberRow| row.member.as_ref().is_some_and(|member| member.trust.number < trust);
        let (rows, _) = wait(self.client, 2 * MEMBER_TIMEOUT, |rows| !alive(rows).any(lacks_it)).await?;
        for row in alive(&rows).filter(|row| lacks_it(row)) {
            output::note(format_args!(
                "warning: {} does not have the clients' changes yet",
                printable(&row.name)
            ));
        }
        Ok(())
    }
}

/// Has the members check the settings, and the CA the clients, that a plan changes.
pub(super) async fn check_settings_and_clients(
    client: &Client,
    folder: &Folder,
    cluster: &Cluster,
    plan: &Plan,
) -> Result<(), Failure> {
    let (mut missing, mut rejection, mut general) = (BTreeSet::new(), Ok(()), Layer::new());
    let mut pushes = settings::pushes(plan, &folder.settings, &cluster.settings.all);
    pushes.retain(|(to, _)| to.as_ref().is_none_or(|to| settings::has_running_member(&cluster.rows, to)));
    for (to, layer) in pushes {
        let lacking = layer
            .iter()
            .filter(|(key, value)| value.as_ref().is_some_and(|it| layers::lacks_secret(key, it)));
        missing
            .extend(lacking.map(|(key, _)| format!("the secret in {}", settings::name(to.as_deref(), key))));
        // A label's push will follow that to all members.
        let mut both = general.clone();
        both.extend(layer);
        let (text, mut quiet) = (layers::text(&both), Progress::start(true));
        match push(client, &cluster.rows, to.as_deref(), &text, true, &mut quiet).await {
            Ok(members) => missing.extend(members.iter().flat_map(|member| member.missing_files())),
            Err(failure) => rejection = rejection.and(Err(failure)),
        }
        general = if to.is_none() { both } else { general };
    }
    if !missing.is_empty() {
        rejection.err().inspect(Failure::print);
        let remedy = "copy each file to its member. For a camera's address with a secret, push that station once with \
                      `lineside config push`, or give it a camera_password_file";
        let why = indented(&Vec::from_iter(missing.iter().map(|it| printable(it))).join("\n"));
        return Err(Failure::new(
            Exit::Config,
            "nothing was changed: these secrets are missing",
            why,
            remedy,
        ));
    }
    rejection?;
    let clients = folder.clients.changes(plan, &cluster.clients, unix_seconds(wall_clock()));
    // What a conflict holds back may be what frees a name.
    if clients != Clients::default() && conflicts(plan).is_none() {
        send_clients(client, &cluster.rows, &clients, true).await?;
    }
    Ok(())
}

/// Returns the number of the trust list that has the clients.
async fn send_clients(
    client: &Client,
    rows: &[MemberRow],
    clients: &Clients,
    dry_run: bool,
) -> Result<u64, Failure> {
    let what = if dry_run {
        "nothing was changed: the CA rejects the clients"
    } else {
        "the clients were not changed"
    };
    let (params, json) = (ApplyClients { by: local_user(), dry_run }, serde_json::json!(clients).to_string());
    let (ClientsApplied { trust }, _) =
        cluster::call_ca(client, rows, what, (roles::CLIENTS_APPLY, params), json.into()).await?;
    Ok(trust)
}

fn conflicts(plan: &Plan) -> Option<Failure> {
    let all =
        plan.changes.values().filter_map(|change| Some((printable(&change.name), change.conflict.as_ref()?)));
    let why = Vec::from_iter(all.clone().map(|(name, it)| format!("{name}: {}", printable(&it.reason))));
    let flags = String::from_iter(
        all.filter(|(_, it)| it.can_overwrite).map(|(name, _)| format!(" --overwrite {name}")),
    );
    let remedy = "to keep the cluster's state, take it into the folder: `lineside export --force` and the folder's path";
    let remedy =
        if flags.is_empty() { remedy.to_owned() } else { format!("{remedy}. To overwrite it, add{flags}") };
    let what = "nothing was changed: the folder conflicts with the cluster";
    (!why.is_empty()).then(|| Failure::new(Exit::Failure, what, indented(&why.join("\n")), remedy))
}

fn changed_meanwhile(name: &str) -> Failure {
    let what = format!("{} was changed outside the folder during this run", printable(name));
    Failure::new(Exit::Failure, what, "", "`lineside diff` shows the conflict")
}

/// Waits until no member is in the middle of a push, such as that of a run that was killed. Returns the members.
async fn wait_for_other_push(client: &Client) -> Result<Vec<MemberRow>, Failure> {
    let (start, mut is_told) = (Instant::now(), false);
    loop {
        let rows = members(client).await?.members;
        let states =
            client.pool().ask_all(alive(&rows), method::MEMBER_STATE, &Empty {}, MEMBER_TIMEOUT).await;
        let is_busy = |state: &MemberState| state.settings.is_some_and(|settings| settings.changing);
        let Some((busy, _)) = states.iter().find(|(_, state)| state.as_ref().is_ok_and(is_busy)) else {
            return Ok(rows);
        };
        let why = format!("{} is in the middle of a push of settings", printable(&busy.name));
        if OTHER_PUSH_TIMEOUT <= start.elapsed() {
            return Err(Failure::new(Exit::Failure, "the run cannot go on", why, "see `lineside status`"));
        }
        if Duration::from_secs(2) <= start.elapsed() && !std::mem::replace(&mut is_told, true) {
            output::note(format_args!("waiting: {why}; one that was interrupted ends after 30 s"));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Warns of the members that do not run with the pushed settings. Returns whether that is a problem.
pub(super) fn warn_of_settings(rows: &[MemberRow]) -> bool {
    let mut has_problem = false;
    for row in alive(rows) {
        for report in
            row.member.iter().flat_map(|it| &it.diagnostics).filter(|it| it.about == subject::SETTINGS)
        {
            output::note(printable(&format!("warning: {} {}", row.name, report.message)));
            has_problem |= report.severity == Severity::Problem;
        }
    }
    has_problem
}
