//! Bootstraps a cluster as a customer does: the first member starts in an empty directory, and the others join with
//! tokens.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use lineside_certs::{AUTHORITY_DIRECTORY, Authority};
use lineside_mesh::testing::set_patient;
use lineside_wire::Role;

use super::{TestCluster, copy_model, issue_identity};
use crate::{Member, Outsider, Plan, Slot, member::LaunchContext};

/// The text that precedes the token in a printed join command.
const BEFORE_TOKEN: &str = " --join ";

impl TestCluster {
    /// Starts a first member in an empty data directory, where it creates the cluster. That member is the CA host.
    pub async fn founded(models: &[&str], founder: Plan) -> Self {
        set_patient(true);
        let slot = Slot::shared();
        let home = tempfile::Builder::new().prefix("lineside-story-").tempdir().expect("a directory");
        let repository = home.path().join("models");
        fs::create_dir(&repository).expect("writable");
        models.iter().for_each(|name| copy_model(name, &repository.join(name)));
        let data = home.path().join(&founder.name);
        let log = home.path().join(format!("{}.log", founder.name));
        let context = LaunchContext { data: &data, models: &repository, seeds: &[], is_alone: false };
        let name = founder.name.clone();
        let mut member = Member::start(founder, &log, &context);
        member.wait_until_up().await;
        let directory = data.join(AUTHORITY_DIRECTORY);
        let authority = Authority::load(&directory).expect("a first start makes an authority");
        // Issue from a copy of the CA. This process's clock may differ from the founder's, and using the original would
        // correct the times of the founder's tokens.
        let copy = Authority::load(&copy_authority(&directory, home.path())).expect("it is the same");
        let observer = issue_identity(&copy, Role::Node, "observer", home.path());
        Self {
            names: BTreeMap::from([(member.node(), name.clone())]),
            relays: BTreeMap::new(),
            members: BTreeMap::from([(name, member)]),
            observer: Outsider::new(observer),
            authority,
            models: repository,
            home,
            identities_issued: 0,
            slot,
        }
    }

    /// Creates a join token with `lineside token create` on the machine of `founder`.
    pub async fn token(&self, founder: &str, role: Role, more: &[&str]) -> String {
        let create = [&["token", "create", "--role", role.as_str()], more].concat();
        let output = self.lineside(founder, &create).await;
        assert_eq!(output.code, Some(0), "{}", output.stderr);
        extract_token(output.stdout.trim()).expect("one line with a token").to_owned()
    }

    /// Starts members that each join with a token from `founder`, and waits until all know each other.
    pub async fn join_all(&mut self, founder: &str, plans: impl IntoIterator<Item = Plan>) {
        for plan in plans {
            let token = self.token(founder, plan.role, &[]).await;
            self.start(plan.joining(&token)).await;
        }
        self.formed().await;
    }
}

impl Member {
    /// Returns the token in the join command that a first start prints [on a terminal](Plan::on_terminal).
    pub async fn printed_token(&self) -> String {
        let line = self.logs(&["lineside up --join ls1."]).await;
        extract_token(&line).expect("a token").to_owned()
    }
}

fn copy_authority(authority: &Path, home: &Path) -> PathBuf {
    let copy = home.join("observer-authority");
    DirBuilder::new().mode(0o700).create(&copy).expect("a new directory");
    for file in fs::read_dir(authority).expect("a directory").flatten() {
        fs::copy(file.path(), copy.join(file.file_name())).expect("writable");
    }
    copy
}

fn extract_token(line: &str) -> Option<&str> {
    line.split_once(BEFORE_TOKEN)?.1.split_whitespace().next()
}
