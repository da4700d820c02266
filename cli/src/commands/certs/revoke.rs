//! `lineside certs revoke | issued`: revokes certificates, and lists those that were issued.

use std::{collections::BTreeMap, time::Duration};

use clap::Args;
use lineside_certs::{Identity, IssuedRow, Revoke};
use lineside_wire::{NodeId, display::printable};
use serde::Serialize;

use super::local_authority::{AuthorityArgs, LocalAuthority, seconds};
use crate::{
    commands::unusable::unusable_authority,
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Table, ago, until},
};

/// `lineside certs revoke`.
#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// A node's name, id or id prefix, which revokes the node permanently with all its certificates; or the serial
    /// number of one certificate
    #[arg(value_name = "NODE|SERIAL")]
    what: String,
    /// Also revoke this machine itself, or an unknown id
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    ca: AuthorityArgs,
    #[arg(skip)]
    among: Option<Vec<NodeId>>,
}

/// `lineside certs issued`.
#[derive(Debug, Args)]
pub(crate) struct IssuedArgs {
    #[command(flatten)]
    ca: AuthorityArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// The result of matching a name, id or serial number against the issued certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Selection {
    /// A node, with its current or a former name.
    Node(NodeId, String),
    /// A certificate's serial number, with its holder's name.
    Certificate(String, String),
    /// No match.
    Unknown,
    /// Descriptions of several matches.
    Ambiguous(Vec<String>),
}

impl RevokeArgs {
    pub(crate) fn of_node(node: NodeId, ca: AuthorityArgs) -> Self {
        // Forced, because the node is a member even if another CA host admitted it.
        Self { what: node.to_string(), force: true, ca, among: None }
    }

    /// Revokes the one of `nodes` that has this name or id.
    pub(crate) const fn among(nodes: Vec<NodeId>, what: String, ca: AuthorityArgs) -> Self {
        Self { what, force: true, ca, among: Some(nodes) }
    }

    pub(crate) fn run(self, format: Format) -> Outcome {
        let (report, revoked, ca) = self.revoke()?;
        format.write(report, &serde_json::json!({"ended": revoked}))?;
        let exit = ca.confirm("no member learns of it");
        if exit == Exit::Ok && ca.is_published() {
            output::note(
                "\nThe local member has applied it and tells the others: within five seconds, every member \
                 that it\nreaches closes the connections and rejects new ones.",
            );
        }
        Ok(exit)
    }

    /// Revokes the selection. Returns the report, the revoked certificates, and the CA.
    fn revoke(self) -> Result<(String, Vec<IssuedRow>, LocalAuthority), Failure> {
        let what = format!("cannot revoke {:?}", self.what);
        let ca = self.ca.open(&what)?;
        let fail = |error| unusable_authority(&what, &error);
        let mut rows = ca.authority.issued().map_err(fail)?;
        rows.extend(super::hosts::admitted_elsewhere(&ca.config, &rows, seconds(ca.now)));
        rows.retain(|row| self.among.as_ref().is_none_or(|nodes| nodes.contains(&row.node)));
        let selection = select(&rows, &self.what, seconds(ca.now));
        if !self.force {
            check_own(ca.own().as_ref(), &selection, &what)?;
        }
        let (headline, revocations) = match selection {
            Selection::Node(node, name) => {
                crate::commands::redundancy::warn_of_revocation(&ca.config, node);
                if super::hosts::was_host(&ca, node) {
                    output::note(format_args!(
                        "warning: {name} was a CA host, and the CA key stays on its disk: unless that is destroyed, replace \
                         the key with `lineside certs rotate-ca start`"
                    ));
                }
                (format!("revoked the node {node} ({name}) permanently"), vec![Revoke::Node(node)])
            }
            Selection::Certificate(serial, name) => {
                let headline = format!("revoked the certificate {serial} of {name}");
                (
                    format!(
                        "{headline}; its holder keeps its id, and its other certificates stay valid but are not \
                         renewed"
                    ),
                    vec![Revoke::Serial(serial)],
                )
            }
            Selection::Ambiguous(found) => {
                let what = format!("{:?} is ambiguous: it has {} matches", self.what, found.len());
                return Err(Failure::new(
                    Exit::Failure,
                    what,
                    output::abbreviated_list(&found),
                    "pass an id, or a longer id prefix",
                ));
            }
            Selection::Unknown => match (self.force, self.what.parse::<NodeId>()) {
                (true, Ok(node)) => {
                    let headline =
                        format!("revoked {node}, which is not known here, as a node and as a serial number");
                    (headline, vec![Revoke::Node(node), Revoke::Serial(self.what.clone())])
                }
                (_, id) => return Err(unknown(&what, id.is_ok())),
            },
        };
        let mut revoked = Vec::new();
        for revocation in &revocations {
            revoked.extend(ca.authority.revoke(revocation, ca.now).map_err(fail)?);
        }
        Ok((report(&headline, &revoked, seconds(ca.now)), revoked, ca))
    }
}

fn unknown(what: &str, is_id: bool) -> Failure {
    let remedy = if is_id {
        "`lineside certs issued` lists them; --force revokes it anyway, as a node and as a serial number"
    } else {
        "`lineside certs issued` lists them; pass a name, id, id prefix or serial number; to revoke a \
         client or admin of another CA host, pass its full id and --force"
    };
    Failure::new(Exit::Failure, what, "no certificate that was issued here matches it", remedy)
}

/// Rejects revoking this machine itself. A cluster whose only CA host locks itself out must be created anew.
fn check_own(own: Option<&Identity>, selection: &Selection, what: &str) -> Result<(), Failure> {
    let is_own = own.is_some_and(|own| match selection {
        Selection::Node(node, _) => own.node() == *node,
        Selection::Certificate(serial, _) => own.holder().serial == *serial,
        Selection::Unknown | Selection::Ambiguous(_) => false,
    });
    if is_own {
        Err(Failure::new(
            Exit::Failure,
            what,
            "it is this machine itself: the cluster would lose this CA host",
            "if that is intended, add --force; the key must then be used on another member",
        ))
    } else {
        Ok(())
    }
}

/// Matches `wanted` against names, node ids and serial numbers. An exact match takes precedence over a prefix, and a
/// node with a valid certificate over one without.
fn select(rows: &[IssuedRow], wanted: &str, now: u64) -> Selection {
    let wanted_id = wanted.to_ascii_lowercase();
    let matches = |row: &IssuedRow| row.name == wanted || row.node.to_string() == wanted_id;
    let has_prefix = |row: &IssuedRow| row.node.to_string().starts_with(&wanted_id);
    if wanted.is_empty() {
        return Selection::Unknown;
    }
    let is_valid = |row: &&IssuedRow| row.revoked.is_none() && now < row.not_after;
    let nodes = |matches: &dyn Fn(&IssuedRow) -> bool| -> BTreeMap<NodeId, &str> {
        let all = || rows.iter().filter(|row| matches(row)).map(|row| (row.node, row.name.as_str()));
        let valid: BTreeMap<_, _> = rows
            .iter()
            .filter(|row| matches(row))
            .filter(is_valid)
            .map(|row| (row.node, row.name.as_str()))
            .collect();
        if valid.is_empty() { all().collect() } else { valid }
    };
    let serials = |matches: &dyn Fn(&IssuedRow) -> bool| -> Vec<&IssuedRow> {
        rows.iter().filter(|row| matches(row)).collect()
    };
    let exact = (nodes(&matches), serials(&|row| row.serial == wanted_id));
    let (nodes, certificates) = if exact.0.is_empty() && exact.1.is_empty() {
        (nodes(&has_prefix), serials(&|row| row.serial.starts_with(&wanted_id)))
    } else {
        exact
    };
    let mut found = nodes
        .iter()
        .map(|(node, name)| Selection::Node(*node, (*name).to_owned()))
        .chain(certificates.iter().map(|row| Selection::Certificate(row.serial.clone(), row.name.clone())));
    match (found.next(), found.next()) {
        (None, _) => Selection::Unknown,
        (Some(only), None) => only,
        (Some(_), Some(_)) => {
            let nodes = nodes.iter().map(|(node, name)| format!("the node {node} ({name})"));
            let certificates =
                certificates.iter().map(|row| format!("the certificate {} ({})", row.serial, row.name));
            Selection::Ambiguous(nodes.chain(certificates).collect())
        }
    }
}

/// Formats the report of a revocation, with the certificates that it revoked.
fn report(headline: &str, revoked: &[IssuedRow], now: u64) -> String {
    let mut text = format!("{headline}\n");
    for row in revoked {
        let left = until(row.not_after, now);
        let row = format!("{} {} ({}), had {left} left", row.role, row.name, row.serial);
        text.push_str(&format!("  ended: {}\n", printable(&row)));
    }
    if revoked.is_empty() {
        text.push_str("  it had no valid certificate from this CA host\n");
    }
    text
}

/// A certificate with its state, for JSON output.
#[derive(Serialize)]
struct RevocationRow<'a> {
    #[serde(flatten)]
    row: &'a IssuedRow,
    state: &'static str,
}

impl IssuedArgs {
    pub(super) fn run(self) -> Outcome {
        let what = "cannot list the certificates";
        let ca = self.ca.open(what)?;
        let rows = ca.authority.issued().map_err(|error| unusable_authority(what, &error))?;
        let now = seconds(ca.now);
        match self.format.output {
            Format::Json => {
                let rows: Vec<_> =
                    rows.iter().map(|row| RevocationRow { row, state: state(row, now) }).collect();
                output::json(&rows)?;
            }
            Format::Table => output::data(table(&rows, now))?,
        }
        Ok(Exit::Ok)
    }
}

const fn state(row: &IssuedRow, now: u64) -> &'static str {
    match row.revoked {
        Some(_) => "revoked",
        None if row.not_after <= now => "expired",
        None => "valid",
    }
}

fn table(rows: &[IssuedRow], now: u64) -> Table {
    let header = ["NAME", "ROLE", "NODE", "SERIAL", "CA", "ISSUED", "STATE", "ENDS"];
    let mut table = Table::new(header);
    for row in rows {
        let since = Duration::from_secs(now.saturating_sub(row.issued));
        table.row([
            row.name.clone(),
            row.role.to_string(),
            row.node.short(),
            row.serial.clone(),
            format!("g{}", row.generation),
            ago(since),
            state(row, now).to_owned(),
            if row.revoked.is_some() { String::new() } else { until(row.not_after, now) },
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::certs::tests::{TestMachine, issued};

    fn node(id: u8, name: &str) -> Selection {
        Selection::Node(NodeId::from_bytes([id; 16]), name.to_owned())
    }

    #[test]
    fn a_node_is_selected_by_name_or_id_and_a_certificate_by_serial_number() {
        let mut renewed = issued("weld", 0x2b, "0d01");
        renewed.issued = 20;
        let rows = [issued("press", 0x1a, "0a01"), issued("weld", 0x2b, "0b02"), renewed];
        for wanted in ["weld", "2b", "2B", &rows[1].node.to_string()] {
            assert_eq!(select(&rows, wanted, 50), node(0x2b, "weld"), "{wanted}");
        }
        let certificate = Selection::Certificate("0b02".to_owned(), "weld".to_owned());
        for wanted in ["0b02", "0B02", "0b"] {
            assert_eq!(select(&rows, wanted, 50), certificate, "{wanted}");
        }
        assert_eq!(
            [select(&rows, "", 50), select(&rows, "glue", 50)],
            [Selection::Unknown, Selection::Unknown]
        );
        let Selection::Ambiguous(found) = select(&rows, "0", 50) else { panic!("not several") };
        assert_eq!(found.len(), 3, "{found:?}");
    }

    #[test]
    fn a_shared_name_selects_the_node_with_a_valid_certificate() {
        let mut old = issued("weld", 1, "0a");
        let rows = |old: &IssuedRow| [old.clone(), issued("weld", 2, "0b")];
        assert!(matches!(select(&rows(&old), "weld", 50), Selection::Ambiguous(found) if found.len() == 2));
        old.revoked = Some(40);
        assert_eq!(select(&rows(&old), "weld", 50), node(2, "weld"));
        old.revoked = None;
        old.not_after = 50;
        assert_eq!(select(&rows(&old), "weld", 50), node(2, "weld"));
        // Neither has a valid certificate any more, so the operator must choose.
        assert!(matches!(select(&rows(&old), "weld", 2000), Selection::Ambiguous(_)));
    }

    #[test]
    fn the_report_lists_the_revoked_certificates() {
        let text = report("revoked the node", &[issued("we\u{1b}ld", 2, "0b")], 760);
        assert_eq!(text, "revoked the node\n  ended: node we?ld (0b), had 4m left\n");
        assert!(report("revoked", &[], 50).contains("no valid certificate"));
    }

    #[test]
    fn the_list_shows_the_state_of_each_certificate() {
        let mut gone = issued("weld", 2, "0b");
        gone.revoked = Some(40);
        let text = table(&[issued("press", 1, "0a"), gone, issued("old", 3, "0c")], 880).to_string();
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[1], ["press", "node", "01010101", "0a", "g1", "14m", "valid", "2m"]);
        assert_eq!(lines[2][6..], ["revoked", "-"]);
        assert_eq!(state(&issued("old", 3, "0c"), 1000), "expired");
    }

    #[test]
    fn a_node_is_revoked_and_this_machine_itself_only_by_force() {
        let machine = TestMachine::founded("press");
        let out = machine.outside_path("weld");
        let ca = machine.ca().open("").unwrap();
        let subject = lineside_certs::Subject::new(lineside_wire::Role::Node, "weld");
        Identity::store(&out, &ca.authority.issue(&subject, ca.now).unwrap()).unwrap();
        let revoke = |what: &str, force| {
            RevokeArgs { what: what.to_owned(), force, ca: machine.ca(), among: None }.revoke()
        };
        let (text, revoked, _) = revoke("weld", false).unwrap();
        assert_eq!(revoked.len(), 1);
        assert!(text.contains(&subject.node.to_string()) && text.contains("ended: node weld"), "{text}");
        let rows = ca.authority.issued().unwrap();
        assert!(rows.iter().any(|row| row.node == subject.node && row.revoked.is_some()), "{rows:?}");

        let own = revoke("press", false).map(drop).unwrap_err();
        assert!(own.text().contains("--force"), "{}", own.text());
        let serial = machine.identity().holder().serial.clone();
        assert!(revoke(&serial, false).is_err());
        let unknown = NodeId::from_bytes([0x77; 16]).to_string();
        assert!(revoke(&unknown, false).map(drop).unwrap_err().text().contains("--force"));
        assert!(revoke("glue", true).map(drop).unwrap_err().text().contains("certs issued"));
        assert!(revoke(&unknown, true).unwrap().0.contains("not known here"));
        assert!(revoke("press", true).is_ok());
    }
}
