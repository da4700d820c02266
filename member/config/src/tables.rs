//! Reads arrays of tables, such as `[[brokers]]`. Each kind has one row per key, as in [`super::keys`].

use std::{borrow::Cow, collections::BTreeMap, ops::Range};

use lineside_brokers::BrokerConfig;
use lineside_gateway::upstream::config::{RouteConfig, UpstreamConfig};
use lineside_station::StationConfig;
use lineside_wire::spelling;
use toml::{Spanned, de::DeValue};

use super::{error::Mistake, keys::is_name, setting::Raw};
use crate::{origin::Origin, setting::raw_spanned};

/// The top-level arrays of tables, each with the key that identifies a table.
pub(super) const SECTIONS: [(&str, &str); 4] = [
    section::<BrokerConfig>(),
    section::<UpstreamConfig>(),
    section::<RouteConfig>(),
    section::<StationConfig>(),
];

/// The key of a pushed table that removes the table of the same name.
pub(super) const REMOVE: &str = "remove";

/// The keys whose rejected value is not quoted, because it may hold a credential and mistakes are logged.
const UNQUOTED: [&str; 6] = ["urls", "proxy", "key_file", "camera", "camera_command", "camera_password_file"];

/// The key names under which other products accept an inline credential.
const INLINE_CREDENTIALS: [&str; 4] = ["key", "api_key", "token", "password"];

/// The largest edit distance between an unknown name and a suggestion.
pub(super) const EDITS_MAX: usize = 2;

/// The maximum number of entries of a key's table that are searched for the invalid one. Each is checked with all those
/// before it.
const ENTRIES_CHECKED_MAX: usize = 128;

/// A problem with a table as a whole, and its remedy.
pub(super) type Problem = (String, &'static str);

/// A value in a file, with its position.
pub(super) type Item<'a> = Spanned<DeValue<'a>>;

/// One kind of table.
pub(super) trait Table: Clone + PartialEq + 'static {
    /// The name between the double brackets.
    const SECTION: &'static str;
    /// The comment above the table's keys in the sample file.
    const ABOUT: &'static str;
    /// The maximum number of tables of this kind in effect.
    const COUNT_MAX: usize;
    /// The section's allowed form, worded to complete the sentence "expected …".
    const ALLOWED: &'static str;
    /// The keys, in the order of the sample file. The first key identifies a top-level table.
    const KEYS: &'static [TableKey<Self>];
    /// The keys without a default.
    const REQUIRED: &'static [&'static str];
    /// The key that [`Self::read_nested`] reads.
    const NESTED: Option<&'static str> = None;

    /// Returns a table in which no key is set.
    fn blank() -> Self;

    /// Returns the table's id, which is unique within its list.
    fn id(&self) -> String;

    /// Checks the keys against each other, and against the tables before this one.
    fn problem(&self, others: &[Self]) -> Option<Problem>;

    /// Reads a key whose value holds tables. `false` leaves the value to its row of [`Self::KEYS`].
    fn read_tables(&mut self, _key: &str, _value: &Item<'_>, _reader: &mut Reader<'_>) -> bool {
        false
    }

    /// Reads the tables within this one, after its own keys.
    fn read_nested(&mut self, _tables: &Item<'_>, _reader: &mut Reader<'_>) {}

    /// Returns the full name of a key that belongs in a nested table.
    fn nested_key(_name: &str) -> Option<String> {
        None
    }
}

pub(super) struct TableKey<T> {
    pub(super) name: &'static str,
    /// The allowed values, worded to complete the sentence "expected …".
    pub(super) allowed: &'static str,
    /// What the key does, and what another value costs, in lines of at most 100 characters.
    pub(super) about: &'static str,
    /// Reads a value into the table. Returns `false` if the value is not allowed.
    pub(super) set: fn(&mut T, &Raw) -> bool,
    /// Returns the value as TOML.
    pub(super) get: fn(&T) -> toml::Value,
}

/// Declares the rows of [`Table::KEYS`]. Parentheses name a field whose name differs from its key, `as` another format
/// than the type's default one, and `if` a validation rule.
macro_rules! table_keys {
    (@field $table:ident $name:ident) => { $table.$name };
    (@field $table:ident $name:ident $group:ident $field:ident) => { $table.$group.$field };
    (@text ($constant:path)) => { $constant };
    (@text $text:literal) => { $text };
    (@form $function:ident) => { $crate::setting::Setting::$function };
    (@form $function:ident $form:ident) => { $form::$function };
    ($(
        $name:ident $(($group:ident.$field:ident))?: $allowed:tt $(as $form:ident)? $(, if $valid:expr)?;
        $about:literal
    )*) => {
        &[$($crate::tables::TableKey::<Self> {
            name: stringify!($name),
            allowed: table_keys!(@text $allowed),
            about: $about,
            set: |table, raw| {
                let field = &mut table_keys!(@field table $name $($group $field)?);
                let Some(value) = table_keys!(@form read $($form)?)(raw) else { return false };
                $(if !$crate::keys::check(&value, &*field, $valid) {
                    return false;
                })?
                *field = value;
                true
            },
            get: |table| table_keys!(@form write $($form)?)(&table_keys!(@field table $name $($group $field)?)),
        },)*]
    };
}
pub(super) use table_keys;

/// Returns the name of a top-level table in origins and changes, such as `upstreams.hq`.
pub(super) fn path<T: Table>(table: &T) -> String {
    format!("{}.{}", T::SECTION, table.id())
}

const fn section<T: Table>() -> (&'static str, &'static str) {
    (T::SECTION, T::KEYS[0].name)
}

/// Reads the tables of one file.
pub(super) struct Reader<'a> {
    /// Maps a byte range of the file to its origin.
    pub(super) place: &'a dyn Fn(Range<usize>) -> Origin,
    pub(super) origins: &'a mut BTreeMap<String, Origin>,
    pub(super) mistakes: &'a mut Vec<Mistake>,
}

impl Reader<'_> {
    /// Reads a top-level section, and merges it by name into `base`. `base` is `None` for the member's own file, which
    /// has nothing to remove.
    pub(super) fn section<T: Table>(&mut self, section: &Item<'_>, base: Option<Vec<T>>) -> Vec<T> {
        let entries = self.entries::<T>(section);
        let mut id_counts = BTreeMap::<&str, usize>::new();
        for id in entries.iter().filter_map(id_of::<T>) {
            *id_counts.entry(id).or_default() += 1;
        }
        let may_remove = base.is_some();
        let base = base.unwrap_or_default();
        let mut tables: Vec<_> =
            base.iter().filter(|old| !id_counts.contains_key(&*old.id())).cloned().collect();
        for entry in entries {
            if may_remove && entry.get_ref().get(REMOVE).is_some() {
                if !is_removal::<T>(entry, &id_counts) {
                    let id = T::KEYS[0].name;
                    let why = format!(
                        "a removal has only a {id} and remove = true, and no other table has its {id}"
                    );
                    self.conflict::<T>(
                        entry.span(),
                        (why, "leave out remove, or everything else for this name"),
                    );
                }
                continue;
            }
            if tables.len() == T::COUNT_MAX {
                self.not_allowed::<T>(section);
                return Vec::new();
            }
            let mistakes_before = self.mistakes.len();
            let table = self.table(entry, T::blank(), &tables);
            // Name the table too: a line number is of little use in a pushed file, which was merged with others.
            if let Some(id) = id_of::<T>(entry).filter(|id| is_name(id)) {
                self.mistakes[mistakes_before..].iter_mut().for_each(|mistake| name_table(mistake, id));
            }
            self.origins.insert(path(&table), (self.place)(entry.span()));
            tables.push(table);
        }
        // A replaced table keeps its position: another order would count as a change.
        let base: Vec<_> = base.iter().map(T::id).collect();
        tables.sort_by_cached_key(|table| {
            let id = table.id();
            base.iter().position(|old| *old == id).unwrap_or(usize::MAX)
        });
        tables
    }

    /// Returns the elements of an array of tables. For any other value, records a mistake and returns none.
    pub(super) fn entries<'i, 't, T: Table>(&mut self, section: &'i Item<'t>) -> &'i [Item<'t>] {
        if let DeValue::Array(entries) = section.get_ref() {
            return entries;
        }
        self.not_allowed::<T>(section);
        &[]
    }

    /// Reads one table on top of its defaults, and checks it.
    pub(super) fn table<T: Table>(&mut self, entry: &Item<'_>, mut table: T, others: &[T]) -> T {
        let DeValue::Table(values) = entry.get_ref() else {
            self.not_allowed::<T>(entry);
            return table;
        };
        let mistakes_before = self.mistakes.len();
        for (name, value) in values.iter().filter(|(name, _)| T::NESTED != Some(&**name.get_ref())) {
            if table.read_tables(name.get_ref(), value, self) {
                continue;
            }
            let mistake = set(&mut table, name, value, (self.place)(name.span()));
            self.mistakes.extend(mistake);
        }
        if let Some(nested) = T::NESTED.and_then(|name| entry.get_ref().get(name)) {
            table.read_nested(nested, self);
        }
        // A key that was rejected is not also reported as missing.
        if self.mistakes.len() == mistakes_before {
            let missing = T::REQUIRED.iter().find(|name| entry.get_ref().get(**name).is_none());
            let missing = missing.map(|name| (format!("{name} is missing"), "add it to this table"));
            if let Some(problem) = missing.or_else(|| table.problem(others)) {
                self.conflict::<T>(entry.span(), problem);
            }
        }
        table
    }

    pub(super) fn not_allowed<T: Table>(&mut self, value: &Item<'_>) {
        self.mistakes.push(Mistake::NotAllowed {
            place: (self.place)(value.span()),
            key: T::SECTION.to_owned(),
            value: raw_spanned(value).describe(),
            allowed: T::ALLOWED,
        });
    }

    pub(super) fn conflict<T: Table>(&mut self, span: Range<usize>, (why, remedy): Problem) {
        self.mistakes.push(Mistake::Conflict {
            place: (self.place)(span),
            key: T::SECTION.to_owned(),
            why,
            remedy,
        });
    }
}

fn id_of<'a, T: Table>(entry: &'a Item<'_>) -> Option<&'a str> {
    entry.get_ref().get(T::KEYS[0].name)?.get_ref().as_str()
}

/// Whether a table is a valid removal, and the only one of its name. `id_counts` counts the names in its file.
fn is_removal<T: Table>(entry: &Item<'_>, id_counts: &BTreeMap<&str, usize>) -> bool {
    let is_valid = |id: &str| {
        let mut table = T::blank();
        (T::KEYS[0].set)(&mut table, &Raw::Text(id.to_owned())) && table.id() == id
    };
    matches!(entry.get_ref(), DeValue::Table(values) if values.len() == 2)
        && entry.get_ref().get(REMOVE).is_some_and(|value| matches!(value.get_ref(), DeValue::Boolean(true)))
        && id_of::<T>(entry).is_some_and(|id| is_valid(id) && id_counts.get(id) == Some(&1))
}

/// Sets one key of a table. Returns the mistake if the key or its value is rejected.
fn set<T: Table>(
    table: &mut T,
    name: &Spanned<Cow<'_, str>>,
    value: &Item<'_>,
    place: Origin,
) -> Option<Mistake> {
    let name: &str = name.get_ref();
    let Some(key) = T::KEYS.iter().find(|key| key.name == name) else {
        return Some(unknown::<T>(name, place));
    };
    let raw = raw_spanned(value);
    if (key.set)(table, &raw) {
        return None;
    }
    if let Some(entry) = invalid_entry(key, value) {
        let why = format!("the entry {entry:?} of {name} is invalid: expected {}", key.allowed);
        let key = format!("{}.{name}", T::SECTION);
        return Some(Mistake::Conflict { place, key, why, remedy: "correct or remove that entry" });
    }
    let value = if UNQUOTED.contains(&name) { "the given value".to_owned() } else { raw.describe() };
    Some(Mistake::NotAllowed { place, key: format!("{}.{name}", T::SECTION), value, allowed: key.allowed })
}

/// For a key that takes a table of strings, returns the first entry that is not a string or makes the table invalid.
fn invalid_entry<T: Table>(key: &TableKey<T>, value: &Item<'_>) -> Option<String> {
    let DeValue::Table(entries) = value.get_ref() else { return None };
    let mut texts = Vec::new();
    let accepts = |texts: &[(String, String)]| (key.set)(&mut T::blank(), &Raw::Table(texts.to_vec()));
    if !accepts(&texts) {
        return None;
    }
    entries.iter().take(ENTRIES_CHECKED_MAX).find_map(|(name, value)| {
        let (name, text) = (name.get_ref().to_string(), value.get_ref().as_str());
        texts.extend(text.map(|text| (name.clone(), text.to_owned())));
        (text.is_none() || !accepts(&texts)).then_some(name)
    })
}

/// Adds the name of the top-level table that a mistake is in.
fn name_table(mistake: &mut Mistake, id: &str) {
    match mistake {
        // Most problems of a whole table name it already.
        Mistake::Conflict { why, .. } if why.split([' ', ':', ',']).any(|word| word == id) => {}
        Mistake::Conflict { why: text, .. }
        | Mistake::NotAllowed { value: text, .. }
        | Mistake::UnknownKey { key: text, .. } => *text = format!("{text} (in {id:?})"),
        Mistake::Syntax { .. } | Mistake::Unreadable { .. } => {}
    }
}

fn unknown<T: Table>(name: &str, place: Origin) -> Mistake {
    if T::SECTION == UpstreamConfig::SECTION && INLINE_CREDENTIALS.contains(&name) {
        let why = format!("{name} would show the key to everyone who reads the settings: use key_file");
        let remedy =
            "put the key into a file in the data directory's secrets/, and name that file with key_file";
        return Mistake::Conflict { place, key: T::SECTION.to_owned(), why, remedy };
    }
    let known = T::KEYS.iter().map(|key| key.name).chain(T::NESTED);
    let nearest = spelling::closest(name, known, |_| EDITS_MAX);
    let suggestion = T::nested_key(name).or_else(|| Some(format!("{}.{}", T::SECTION, nearest?)));
    Mistake::UnknownKey { place, key: format!("{}.{name}", T::SECTION), suggestion }
}
