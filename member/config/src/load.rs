//! Merges the files, the environment and the flags, and records the origin of each value.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use lineside_brokers::BrokerConfig;
use lineside_certs::WebName;
use lineside_disk::{text, toml_hint::with_hint};
use lineside_gateway::upstream::config::{RouteConfig, UpstreamConfig};
use lineside_station::StationConfig;
use lineside_wire::{WEB_NAMES_MAX, spelling};
use toml::de::{DeTable, DeValue};

use super::{
    GatewayConfig, Tls,
    error::{InvalidConfig, Mistake},
    files::Locator,
    keys::{KEYS, Key},
    merge::is_merged,
    pushed::PushedSettings,
    restored::{RESTORED_FILE, has_default},
    setting::Raw,
    stations,
    tables::{self, Item, Reader, SECTIONS, Table},
};
use crate::{
    error::fail_on,
    origin::Origin,
    sections::{Config, Control, Node},
    setting::raw_spanned,
    settings::Settings,
};

/// The file that is read if it exists and no other is named.
const SYSTEM_FILE: &str = "/etc/lineside/lineside.toml";

/// The file in the data directory with the ports that replace defaults which were in use at the first start. Every
/// other source overrides it.
pub const PORTS_FILE: &str = "settings.ports.toml";

/// The environment variable that names the file, like `--config`.
const FILE_VARIABLE: &str = "LINESIDE_CONFIG";

/// The prefix of every variable that sets a key.
const VARIABLE_PREFIX: &str = "LINESIDE__";

/// The prefix of every variable of this program.
const PROGRAM_PREFIX: &str = "LINESIDE_";

/// The largest edit distance between an unknown name and a suggestion, per three letters of the name.
const EDITS_PER_THREE_LETTERS: usize = 1;

/// A flag that sets a key.
#[derive(Clone, Debug)]
pub struct Flag {
    /// The key, as `section.name`.
    pub key: &'static str,
    /// The flag, with dashes.
    pub flag: &'static str,
    /// The value as given on the command line.
    pub value: String,
}

/// The sources of settings. Later ones override earlier ones.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The file, if there is one.
    pub file: Option<PathBuf>,
    /// Environment variables as names and values. They may include those of other programs.
    pub environment: Vec<(String, String)>,
    /// The command-line flags that set a key.
    pub flags: Vec<Flag>,
}

impl Sources {
    /// Returns the sources of this process: the environment, these flags, and a file. The file is that of `--config`,
    /// else of `LINESIDE_CONFIG`, else the system-wide file if it exists.
    pub fn of_process(file: Option<PathBuf>, flags: Vec<Flag>) -> Self {
        let named = || std::env::var_os(FILE_VARIABLE).filter(|value| !value.is_empty()).map(PathBuf::from);
        let system_file = || Some(PathBuf::from(SYSTEM_FILE)).filter(|file| file.exists());
        let text = |os: OsString| os.to_string_lossy().into_owned();
        let environment = std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect();
        Self { file: file.or_else(named).or_else(system_file), environment, flags }
    }
}

/// A process's startup arguments, which it keeps to reload its settings.
#[derive(Clone, Debug, Default)]
pub struct ConfigSource {
    /// The file that `--config` named.
    pub file: Option<PathBuf>,
    /// The command-line flags that set a key.
    pub flags: Vec<Flag>,
}

impl ConfigSource {
    /// Loads the current settings.
    ///
    /// # Errors
    /// Every mistake that was found.
    pub fn settings(&self) -> Result<Settings, InvalidConfig> {
        Settings::load(&self.sources())
    }

    /// Loads the settings as they would be with `pushed` as the pushed settings.
    ///
    /// # Errors
    /// Every mistake that was found.
    pub fn settings_with(&self, pushed: &[u8]) -> Result<Settings, InvalidConfig> {
        load_with(&self.sources(), Some((&self.pushed().file(), pushed)))
    }

    /// Returns the store of the settings that were pushed to this member.
    pub fn pushed(&self) -> PushedSettings {
        pushed(&self.sources())
    }

    fn sources(&self) -> Sources {
        Sources::of_process(self.file.clone(), self.flags.clone())
    }
}

impl Settings {
    /// Loads the settings from their sources.
    ///
    /// # Errors
    /// Every mistake that was found.
    pub fn load(sources: &Sources) -> Result<Self, InvalidConfig> {
        let pushed = pushed(sources);
        let file = pushed.file();
        match pushed.read() {
            Ok(text) => load_with(sources, text.as_deref().map(|text| (&*file, text))),
            // The command runs as another user, who cannot read the member's data directory.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => load_with(sources, None),
            Err(error) => {
                let mistakes = vec![Mistake::Unreadable { file, reason: error.to_string() }];
                Err(InvalidConfig { mistakes })
            }
        }
    }

    /// Loads the settings from the bytes of one file alone: no environment, no flags.
    ///
    /// # Errors
    /// Every mistake that was found.
    pub fn load_file(file: &Path, bytes: &[u8]) -> Result<Self, InvalidConfig> {
        let mut loader = Loader::default();
        // The file may be one for `config push`.
        loader.file(file, bytes, Layer::Pushed);
        loader.resolve_files(&loader.settings.config.data_dir(), None);
        loader.finish()
    }
}

/// Locates the pushed settings. They are in the data directory, which the other sources name.
fn pushed(sources: &Sources) -> PushedSettings {
    PushedSettings::of(read_sources(sources, None, []).settings.config.data_dir())
}

fn load_with(sources: &Sources, pushed: Option<(&Path, &[u8])>) -> Result<Settings, InvalidConfig> {
    // The data directory is resolved without the pushed settings, so that they cannot move the secrets directory.
    let store = self::pushed(sources);
    let guard = store.guard();
    let guard = guard.as_ref().map(|(file, text)| (&**file, *text));
    let mut loader = read_sources(sources, Some(store.directory()), pushed.into_iter().chain(guard));
    loader.resolve_files(store.directory(), Some(&store.file()));
    loader.finish()
}

fn read_sources<'a>(
    sources: &Sources,
    data_dir: Option<&Path>,
    pushed: impl IntoIterator<Item = (&'a Path, &'a [u8])>,
) -> Loader {
    let mut loader = Loader::default();
    // If this user cannot read the data directory, its ports and restored settings are skipped.
    let [ports, restored] =
        [PORTS_FILE, RESTORED_FILE].map(|name| Some(data_dir?.join(name)).filter(|file| file.exists()));
    for (file, layer) in [(&ports, Layer::Own), (&sources.file, Layer::Own), (&restored, Layer::Restored)] {
        let Some(file) = file else { continue };
        match std::fs::read(file) {
            Ok(bytes) => loader.file(file, &bytes, layer),
            Err(error) => {
                loader
                    .mistakes
                    .push(Mistake::Unreadable { file: file.to_owned(), reason: error.to_string() });
            }
        }
    }
    for (file, text) in pushed {
        loader.file(file, text, Layer::Pushed);
    }
    loader.environment(&sources.environment);
    loader.flags(&sources.flags);
    loader
}

/// Loads a pushed text alone. Its files are located and confined as on the member with the settings `own`.
///
/// # Errors
/// Every mistake that was found.
pub fn load_pushed(text: &str, own: &Config) -> Result<Settings, InvalidConfig> {
    let (mut loader, file) = (Loader::default(), Path::new("the settings"));
    loader.file(file, text.as_bytes(), Layer::Pushed);
    loader.settings.config.member.secret_dirs.clone_from(&own.member.secret_dirs);
    loader.resolve_files(&own.data_dir(), Some(file));
    loader.finish()
}

/// The role of a file among the sources.
#[derive(Clone, Copy)]
enum Layer {
    Own,
    /// Applies only to keys that the member's own file leaves at their default.
    Restored,
    Pushed,
}

impl Layer {
    /// Reads an array of tables from the file with this `text`, and merges it into `tables` or replaces them.
    fn read<T: Table>(self, tables: &mut Vec<T>, section: &Item<'_>, text: &str, reader: &mut Reader<'_>) {
        let base = match self {
            Self::Own | Self::Restored => None,
            Self::Pushed if is_merged(text, T::SECTION) => Some(std::mem::take(tables)),
            Self::Pushed => Some(Vec::new()),
        };
        *tables = reader.section(section, base);
    }
}

#[derive(Default)]
struct Loader {
    /// Receives its origins at the end, so that they can be borrowed while a value is changed.
    settings: Settings,
    origins: BTreeMap<String, Origin>,
    mistakes: Vec<Mistake>,
}

impl Loader {
    fn file(&mut self, file: &Path, bytes: &[u8], layer: Layer) {
        let text = match text::read(bytes) {
            Ok(text) => text,
            Err(error) => {
                let reason = format!("it {error}");
                return self.mistakes.push(Mistake::Unreadable { file: file.to_owned(), reason });
            }
        };
        let line_ends: Vec<_> = text.match_indices('\n').map(|(offset, _)| offset).collect();
        let place = |span: Range<usize>| {
            let line = line_ends.partition_point(|end| *end < span.start) + 1;
            Origin::File { file: file.to_owned(), line }
        };
        let table = match DeTable::parse(&text) {
            Ok(table) => table.into_inner(),
            Err(error) => {
                let span = error.span().unwrap_or_default();
                let reason = with_hint(&collapse_whitespace(error.message()), &text, span.start);
                return self.mistakes.push(Mistake::Syntax { place: place(span), reason });
            }
        };
        for (section, entries) in table {
            let is_array = matches!(entries.get_ref(), DeValue::Array(_));
            if matches!(layer, Layer::Restored) && is_array && self.origins.contains_key(&**section.get_ref())
            {
                continue;
            }
            let Self { settings, origins, mistakes } = self;
            let Config { brokers, gateway, stations, .. } = &mut settings.config;
            let reader = &mut Reader { place: &place, origins, mistakes };
            let name: &str = section.get_ref();
            match name {
                BrokerConfig::SECTION => layer.read(brokers, &entries, &text, reader),
                UpstreamConfig::SECTION => {
                    layer.read(&mut gateway.routing.upstreams, &entries, &text, reader);
                }
                StationConfig::SECTION => layer.read(stations, &entries, &text, reader),
                RouteConfig::SECTION => layer.read(&mut gateway.routing.routes, &entries, &text, reader),
                _ => {
                    self.keys(name, place(section.span()), &entries, &place, layer);
                    continue;
                }
            }
            self.origins.insert(name.to_owned(), place(section.span()));
        }
    }

    /// Reads a section that is not an array of tables. `at` is the location of its name.
    fn keys(
        &mut self,
        section: &str,
        at: Origin,
        entries: &Item<'_>,
        place: &dyn Fn(Range<usize>) -> Origin,
        layer: Layer,
    ) {
        let DeValue::Table(entries) = entries.get_ref() else { return self.unknown(at, section) };
        if entries.is_empty() && !KEYS.iter().any(|key| key.section == section) {
            self.unknown(at, section);
        }
        for (name, value) in entries {
            let path = format!("{section}.{}", name.get_ref());
            if !matches!(layer, Layer::Restored) || has_default(&self.settings, &path) {
                self.set(&path, &raw_spanned(value), place(name.span()));
            }
        }
    }

    /// Locates the files that the settings name, and confines those from the file `pushed`.
    fn resolve_files(&mut self, data_dir: &Path, pushed: Option<&Path>) {
        let locator = Locator::new(&self.settings.config, data_dir, &self.origins, pushed);
        for upstream in &mut self.settings.config.gateway.routing.upstreams {
            self.mistakes.extend(locator.confine(upstream));
        }
        for station in &mut self.settings.config.stations {
            self.mistakes.extend(locator.confine(station));
            let place = locator.pushed_at(&tables::path(station));
            self.mistakes.extend(place.and_then(|place| stations::pushed_command(station, place)));
        }
        self.settings.pushed_files = locator.locate_pushed(&mut self.settings);
    }

    fn environment(&mut self, variables: &[(String, String)]) {
        for (variable, _) in variables.iter().filter(|(name, _)| is_misspelled_setting(name)) {
            let place = Origin::Environment { variable: variable.clone() };
            self.unknown(place, &variable[PROGRAM_PREFIX.len()..].to_lowercase());
        }
        for (variable, value) in variables.iter().filter(|(name, _)| name.starts_with(VARIABLE_PREFIX)) {
            let path = variable[VARIABLE_PREFIX.len()..].to_lowercase().replace("__", ".");
            self.set(&path, &Raw::Text(value.clone()), Origin::Environment { variable: variable.clone() });
        }
    }

    fn flags(&mut self, flags: &[Flag]) {
        for Flag { key, flag, value } in flags {
            self.set(key, &Raw::Text(value.clone()), Origin::Flag { flag });
        }
    }

    fn set(&mut self, path: &str, raw: &Raw, place: Origin) {
        let Some(key) = KEYS.iter().find(|key| key.path() == path) else {
            return self.unknown(place, path);
        };
        if (key.set)(&mut self.settings, raw) {
            self.origins.insert(path.to_owned(), place);
        } else {
            // Mistakes are logged, so a secret is not quoted.
            let value = if key.is_secret() { "the given value".to_owned() } else { raw.describe() };
            let allowed = key.allowed;
            let key = path.to_owned();
            self.mistakes.push(Mistake::NotAllowed { place, key, value, allowed });
        }
    }

    fn unknown(&mut self, place: Origin, key: &str) {
        let suggestion = match &place {
            Origin::Environment { .. } => suggest(key).map(Key::variable),
            Origin::Default | Origin::File { .. } | Origin::Flag { .. } => {
                suggest_tables(key).or_else(|| suggest(key).map(Key::path))
            }
        };
        self.mistakes.push(Mistake::UnknownKey { place, key: key.to_owned(), suggestion });
    }

    fn finish(mut self) -> Result<Settings, InvalidConfig> {
        self.check_models();
        self.check_heartbeat();
        self.check_deadlines();
        self.limit_chunks();
        self.check_ejection();
        self.check_tls();
        self.check_virtual_ip();
        self.check_ports();
        self.check_jobs();
        self.check_brokers();
        self.check_backup();
        // Sort in file order. Mistakes from other sources come last, in their original order.
        self.mistakes.sort_by_key(Mistake::line);
        fail_on(self.mistakes)?;
        self.settings.origins = self.origins;
        Ok(self.settings)
    }

    /// Records a conflict between settings, at the origin of the first of `keys` that was set.
    fn conflict(&mut self, keys: &[&'static str], why: String, remedy: &'static str) {
        let place = keys.iter().find_map(|key| self.origins.get(*key).cloned());
        let place = place.unwrap_or(Origin::Default);
        self.mistakes.push(Mistake::Conflict { place, key: keys[0].to_owned(), why, remedy });
    }

    fn check_models(&mut self) {
        let Node { control, on_demand, memory_max, idle_timeout, ref load, .. } = self.settings.config.node;
        if control != Control::Explicit && load.is_some() {
            let why = "it is set, and only used where node.control is \"explicit\"".to_owned();
            self.conflict(&["node.load"], why, "set node.control to \"explicit\", or leave it out");
        }
        for (key, is_set) in
            [("node.memory_max", memory_max.0 != 0), ("node.idle_timeout", !idle_timeout.is_zero())]
        {
            if is_set && !on_demand {
                let why = "it is set, and only used where node.on_demand is true".to_owned();
                self.conflict(&[key], why, "set node.on_demand to true, or leave it out");
            }
        }
    }

    fn check_backup(&mut self) {
        if self.settings.config.backup.directory.0.is_some()
            && self.settings.config.backup.passphrase_file.0.is_none()
        {
            let why = "a scheduled backup cannot prompt for its passphrase".to_owned();
            self.conflict(&["backup.directory"], why, "set backup.passphrase_file, too");
        }
    }

    fn check_heartbeat(&mut self) {
        // Check the effective values: a preset's timeout may be too long for an explicit interval.
        if let Err(error) = self.settings.config.member.pace().check() {
            self.conflict(
                &["member.probe_timeout", "member.probe_interval", "member.preset"],
                error.to_string(),
                "set member.probe_timeout to half of member.probe_interval at most",
            );
        }
    }

    fn check_deadlines(&mut self) {
        let GatewayConfig { deadline, deadline_max, .. } = self.settings.config.gateway;
        if deadline_max < deadline {
            self.conflict(
                &["gateway.deadline", "gateway.deadline_max"],
                format!("{deadline:?} is more than gateway.deadline_max, {deadline_max:?}"),
                "raise gateway.deadline_max or lower gateway.deadline",
            );
        }
    }

    /// Applies an explicit timeout to a chunked request as a whole, even if it equals the default.
    fn limit_chunks(&mut self) {
        let gateway = &mut self.settings.config.gateway;
        if self.origins.contains_key("gateway.deadline") {
            gateway.chunked_deadline = gateway.deadline;
        } else if self.origins.contains_key("gateway.deadline_max") {
            gateway.chunked_deadline = gateway.chunked_deadline.min(gateway.deadline_max);
        }
    }

    fn check_ejection(&mut self) {
        let GatewayConfig { eject_time, eject_time_max, .. } = self.settings.config.gateway;
        if eject_time_max < eject_time {
            self.conflict(
                &["gateway.eject_time", "gateway.eject_time_max"],
                format!("{eject_time:?} is more than gateway.eject_time_max, {eject_time_max:?}"),
                "raise gateway.eject_time_max or lower gateway.eject_time",
            );
        }
    }

    fn check_tls(&mut self) {
        let GatewayConfig { tls, tls_only, tls_certificate, tls_key, tls_names, .. } =
            self.settings.config.gateway.clone();
        let files = [("gateway.tls_certificate", tls_certificate), ("gateway.tls_key", tls_key)];
        for (key, file) in files {
            match (tls, file.is_some()) {
                (Tls::Files, false) => self.conflict(
                    &[key, "gateway.tls"],
                    format!("gateway.tls is \"files\", and {key} names none"),
                    "name the files with certificate and key, or set gateway.tls to \"cluster\"",
                ),
                (Tls::Off | Tls::Auto | Tls::Cluster, true) => self.conflict(
                    &[key],
                    "it is set, and only used where gateway.tls is \"files\"".to_owned(),
                    "set gateway.tls to \"files\", or leave the file out",
                ),
                (Tls::Files, true) | (Tls::Off | Tls::Auto | Tls::Cluster, false) => {}
            }
        }
        if !tls.is_from_cluster() && tls_names.is_some() {
            let why = "it is set, and only used where gateway.tls is \"auto\" or \"cluster\"".to_owned();
            self.conflict(&["gateway.tls_names"], why, "set gateway.tls to \"cluster\", or leave it out");
        }
        if tls == Tls::Off && tls_only {
            let why =
                "plain HTTP is rejected, and gateway.tls is \"off\": no client could connect".to_owned();
            self.conflict(&["gateway.tls_only", "gateway.tls"], why, "set gateway.tls, or leave it out");
        }
    }

    fn check_virtual_ip(&mut self) {
        let gateway = self.settings.config.gateway.clone();
        if !gateway.tls.is_from_cluster() && gateway.virtual_ip_name.is_some() {
            let why = "it is set, and only used where gateway.tls is \"auto\" or \"cluster\"".to_owned();
            self.conflict(
                &["gateway.virtual_ip_name"],
                why,
                "set gateway.tls to \"cluster\", or leave it out",
            );
        }
        if WEB_NAMES_MAX < gateway.tls_names.as_ref().map_or(0, Vec::len) + gateway.virtual_names().count() {
            let why =
                format!("with the virtual IP and its name, a certificate would exceed {WEB_NAMES_MAX} names");
            self.conflict(&["gateway.tls_names"], why, "shorten the list");
        }
        let Some(ip) = gateway.virtual_ip else { return };
        if gateway.tls.is_from_cluster()
            && gateway.needs_https()
            && ip.to_string().parse::<WebName>().is_err()
        {
            let why = format!("{ip} is a public address, which the cluster's CA does not sign");
            self.conflict(
                &["gateway.virtual_ip"],
                why,
                "choose a private one, or set gateway.tls to \"files\"",
            );
        }
        for own in std::iter::once(gateway.http).chain(gateway.grpc) {
            if !own.ip().is_unspecified() || (ip.is_ipv6() && own.is_ipv4()) {
                let why = format!("the gateway listens at {own}, and so not at {ip}");
                let remedy = "give gateway.http and gateway.grpc the address 0.0.0.0, or [::] for IPv6";
                self.conflict(&["gateway.virtual_ip"], why, remedy);
            }
        }
    }

    fn check_ports(&mut self) {
        let GatewayConfig { http, grpc, .. } = self.settings.config.gateway;
        if http.port() != 0 && grpc.is_some_and(|grpc| grpc.port() == http.port()) {
            self.conflict(
                &["gateway.grpc", "gateway.http"],
                format!("port {} is that of gateway.http, where gRPC is served anyway", http.port()),
                "choose another port, or leave gateway.grpc out",
            );
        }
    }

    fn check_jobs(&mut self) {
        if let Err((setting, why)) = self.settings.config.jobs.check() {
            self.conflict(&[setting], why, "fix the list, or remove it");
        }
    }

    fn check_brokers(&mut self) {
        if !self.settings.config.jobs.enabled && !self.settings.config.brokers.is_empty() {
            let why = "their messages become jobs, and jobs.enabled is false".to_owned();
            self.conflict(
                &[BrokerConfig::SECTION],
                why,
                "set jobs.enabled to true, or leave these tables out",
            );
        }
    }
}

/// Suggests the intended key: the same name in another section, or else the closest by edit distance.
pub(crate) fn suggest(path: &str) -> Option<&'static Key> {
    let (section, name) = path.split_once('.').unwrap_or(("", path));
    // Other gateways' names for the rate limit would be closest to `x_ratelimit`, which limits nothing.
    let name = if ["rate", "rate_limit", "ratelimit", "rate-limit", "rps"].contains(&name) {
        "rate_per_second"
    } else {
        name
    };
    let distance = |key: &Key| match section {
        // Without a section, compare only the names.
        "" => spelling::edits(name, key.name),
        _ => spelling::edits(path, &key.path()),
    };
    // Also match an environment variable with one underscore too few.
    let joined = path.replace('.', "_").replace("__", "_");
    let elsewhere = KEYS
        .iter()
        .find(|key| key.name == name)
        .or_else(|| KEYS.iter().find(|key| format!("{}_{}", key.section, key.name) == joined));
    let edits_max = (name.chars().count() * EDITS_PER_THREE_LETTERS).div_ceil(3).max(1);
    let nearest = || KEYS.iter().map(|key| (distance(key), key)).min_by_key(|(distance, _)| *distance);
    elsewhere.or_else(|| nearest().filter(|(distance, _)| *distance <= edits_max).map(|(_, key)| key))
}

/// Suggests the array of tables that `[[route]]` or `[[gateway.routes]]` was meant to be.
fn suggest_tables(path: &str) -> Option<String> {
    let is_meant = |section: &&str| path.split('.').any(|part| spelling::edits(part, section) <= 1);
    SECTIONS.into_iter().map(|(section, _)| section).find(is_meant).map(|section| format!("[[{section}]]"))
}

/// Whether a variable names a setting with one underscore instead of two, and would otherwise be silently ignored.
fn is_misspelled_setting(variable: &str) -> bool {
    let rest = variable.strip_prefix(PROGRAM_PREFIX).filter(|rest| !rest.starts_with('_'));
    rest.is_some_and(|rest| {
        let section = rest.split('_').next().unwrap_or_default().to_lowercase();
        section.len() < rest.len() && KEYS.iter().any(|key| key.section == section)
    })
}

fn collapse_whitespace(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
