//! A cluster's temporary directory, with its certificates, models, settings and logs.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::SystemTime,
};

use anyhow::Context as _;
use lineside_certs::{AUTHORITY_DIRECTORY, Authority, IDENTITY_DIRECTORY, Identity, Subject};
use lineside_wire::{NodeId, Role, wall_clock};
use tempfile::TempDir;

/// The name of the client identity.
const CLIENT: &str = "camera";
/// The name of the admin identity.
const ADMIN: &str = "foreman";

/// Returns the settings file of every member, so that the machine's and the user's own settings have no effect. Each
/// member gets one session and one shard, because all of them share one machine's cores.
fn settings(plan: &Plan) -> String {
    let share = plan.shares;
    let jobs = if plan.engine.is_empty() {
        String::new()
    } else {
        let secret = format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>());
        format!("\n[jobs]\nengine = {:?}\nengine_secret = \"{secret}\"\n", plan.engine)
    };
    format!(
        "\
[node]
sessions = 1
share = {share}

[gateway]
shards = 1
rate_per_second = 0

[log]
format = \"human\"
level = \"info\"
{jobs}"
    )
}

/// The members and models of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The cluster's name, which is also part of its directory's name.
    pub cluster: &'static str,
    /// The members.
    pub members: &'static [Member],
    /// The models that every node serves.
    pub models: &'static [Model],
    /// Whether a model that is pushed to one node is distributed to the others.
    pub shares: bool,
    /// The members that run the NATS servers for job replication: three, or none.
    pub engine: &'static [&'static str],
}

/// A member of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's name.
    pub name: &'static str,
    /// The member's role.
    pub role: Role,
    /// Whether the member serves HTTP, as one that runs a station must.
    pub has_gateway: bool,
}

/// A model that is embedded in the binary, so that a run needs no files.
#[derive(Clone, Copy, Debug)]
pub struct Model {
    /// The model's name.
    pub name: &'static str,
    /// The ONNX file. It is empty for a pipeline, which has only settings.
    pub onnx: &'static [u8],
    /// The model's `model.toml`, if it needs one.
    pub settings: Option<&'static str>,
    /// Further files beside the ONNX file, such as a language model's tokenizer.
    pub files: &'static [(&'static str, &'static [u8])],
}

impl Member {
    /// A machine that runs models.
    #[must_use]
    pub const fn node(name: &'static str) -> Self {
        Self { name, role: Role::Node, has_gateway: false }
    }

    /// A machine that runs models and serves HTTP, as `lineside up` does.
    #[must_use]
    pub const fn up(name: &'static str) -> Self {
        Self { name, role: Role::Node, has_gateway: true }
    }

    /// A machine that serves HTTP.
    #[must_use]
    pub const fn gateway(name: &'static str) -> Self {
        Self { name, role: Role::Gateway, has_gateway: true }
    }
}

/// A cluster's directory. It is removed on drop, so stop the processes first.
pub struct Home {
    directory: TempDir,
    plan: Plan,
    /// The nodes' names by the id in their certificate, which is how responses identify them.
    names: BTreeMap<String, String>,
}

impl Home {
    /// Creates the directory, with a new CA and identities for each member, a client and an admin.
    ///
    /// # Errors
    /// The temporary directory cannot be written.
    pub fn make(plan: Plan) -> anyhow::Result<Self> {
        let prefix = format!("lineside-{}-", plan.cluster);
        let directory =
            tempfile::Builder::new().prefix(&prefix).tempdir().context("no temporary directory")?;
        let mut home = Self { directory, plan, names: BTreeMap::new() };
        let now = wall_clock();
        let authority = Authority::create(&home.path().join(AUTHORITY_DIRECTORY), plan.cluster, now)?;
        for Member { name, role, .. } in plan.members {
            let node = issue(&authority, *role, name, &home.data(name).join(IDENTITY_DIRECTORY), now)?;
            if *role == Role::Node {
                home.names.insert(node.to_string(), (*name).to_owned());
            }
        }
        issue(&authority, Role::Client, CLIENT, &home.client(), now)?;
        issue(&authority, Role::Admin, ADMIN, &home.admin(), now)?;
        fs::create_dir(home.logs()).context("no directory for the logs")?;
        fs::write(home.settings(), settings(&plan)).context("the settings cannot be written")?;
        home.write_models().context("the models cannot be written")?;
        Ok(home)
    }

    /// Writes the models as a repository: `<name>/1/model.onnx`, and `<name>/model.toml` where there is one.
    fn write_models(&self) -> std::io::Result<()> {
        for Model { name, onnx, settings, files } in self.plan.models {
            let directory = self.models().join(name);
            fs::create_dir_all(&directory)?;
            if !onnx.is_empty() {
                fs::create_dir_all(directory.join("1"))?;
                fs::write(directory.join("1/model.onnx"), onnx)?;
            }
            for (file, bytes) in *files {
                fs::write(directory.join("1").join(file), bytes)?;
            }
            if let Some(settings) = settings {
                fs::write(directory.join("model.toml"), settings)?;
            }
        }
        Ok(())
    }

    /// Returns the cluster's plan.
    #[must_use]
    pub const fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Leaves the directory on disk.
    pub fn keep(&mut self) {
        self.directory.disable_cleanup(true);
    }

    /// A member's data directory.
    #[must_use]
    pub fn data(&self, member: &str) -> PathBuf {
        self.path().join(member)
    }

    /// The model repository of every node.
    #[must_use]
    pub fn models(&self) -> PathBuf {
        self.path().join("models")
    }

    /// The settings file of every member.
    #[must_use]
    pub fn settings(&self) -> PathBuf {
        self.path().join("lineside.toml")
    }

    /// The directory of the client identity.
    #[must_use]
    pub fn client(&self) -> PathBuf {
        self.path().join(CLIENT)
    }

    /// The directory of the admin identity.
    #[must_use]
    pub fn admin(&self) -> PathBuf {
        self.path().join(ADMIN)
    }

    /// The directory of the members' logs.
    #[must_use]
    pub fn logs(&self) -> PathBuf {
        self.path().join("logs")
    }

    /// The nodes' names by their id.
    #[must_use]
    pub const fn names(&self) -> &BTreeMap<String, String> {
        &self.names
    }
}

fn issue(
    authority: &Authority,
    role: Role,
    name: &str,
    directory: &Path,
    now: SystemTime,
) -> anyhow::Result<NodeId> {
    let subject = Subject::new(role, name);
    let issued = authority.issue(&subject, now)?;
    Identity::store(directory, &issued).with_context(|| format!("no identity for {name}"))?;
    Ok(subject.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAN: Plan = Plan {
        cluster: "trial",
        members: &[Member::node("press"), Member::node("weld"), Member::gateway("gateway")],
        models: &[Model {
            name: "add",
            onnx: b"a file",
            settings: Some("# none"),
            files: &[("labels.txt", b"good")],
        }],
        shares: true,
        engine: &["press", "weld", "gateway"],
    };

    #[test]
    fn everyone_has_an_identity_of_one_fresh_cluster() {
        let home = Home::make(PLAN).unwrap();
        let client = Identity::load(&home.client()).unwrap();
        assert_eq!(client.role(), Role::Client);
        assert_eq!(Identity::load(&home.admin()).unwrap().role(), Role::Admin);
        for Member { name, role, .. } in PLAN.members {
            let member = Identity::load(&home.data(name).join(IDENTITY_DIRECTORY)).unwrap();
            assert_eq!((member.cluster(), member.role(), member.name()), (client.cluster(), *role, *name));
            let is_node = *role == Role::Node;
            assert_eq!(home.names().contains_key(&member.node().to_string()), is_node);
        }
        assert!(Home::make(PLAN).unwrap().names().keys().all(|id| !home.names().contains_key(id)));
    }

    #[test]
    fn the_settings_of_the_members_are_valid() {
        use lineside_member::config::{Settings, Sources};
        let home = Home::make(PLAN).unwrap();
        let loaded = Settings::load(&Sources { file: Some(home.settings()), ..Sources::default() });
        let config = loaded.expect("the settings are valid").config;
        assert_eq!(config.node.sessions.map(std::num::NonZeroU32::get), Some(1));
        assert_eq!(config.jobs.engine, PLAN.engine);
    }

    #[test]
    fn nothing_is_left_on_disk_unless_it_is_kept() {
        let home = Home::make(PLAN).unwrap();
        let path = home.path().to_owned();
        assert!(
            path.join("models/add/1/model.onnx").is_file() && path.join("models/add/model.toml").is_file()
        );
        drop(home);
        assert!(!path.exists());

        let mut home = Home::make(PLAN).unwrap();
        let path = home.path().to_owned();
        home.keep();
        drop(home);
        assert!(path.exists());
        fs::remove_dir_all(path).unwrap();
    }
}
