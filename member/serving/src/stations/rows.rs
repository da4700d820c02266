//! Builds, reads and merges the rows of the list of stations.

use serde_json::{Map, Value};

/// A station as `stations.list` shows it.
pub(super) type Row = Map<String, Value>;

/// Keeps one row of each pair: the row of the member that is active, or was active last.
pub(super) fn merge_pairs(rows: &mut Vec<Row>) {
    let rank =
        |row: &Row| (row.get("active").and_then(Value::as_bool), row.get("term").and_then(Value::as_u64));
    rows.sort_by(|one, other| text(one, "name").cmp(text(other, "name")).then(rank(other).cmp(&rank(one))));
    rows.dedup_by(|later, first| {
        text(later, "name") == text(first, "name") && standby_of(first) == Some(text(later, "member"))
    });
    rows.iter_mut().for_each(|row| drop(row.remove("term")));
}

pub(super) fn standby_of(row: &Row) -> Option<&str> {
    row.get("standby")?.get("member")?.as_str()
}

pub(super) fn row(fields: Value, is_running: bool) -> Row {
    let Value::Object(mut row) = fields else { unreachable!("a station is written as an object") };
    row.insert("running".to_owned(), is_running.into());
    row
}

pub(super) fn find<'a>(rows: &'a [Row], name: &str) -> Option<&'a Row> {
    rows.iter().find(|row| text(row, "name") == name)
}

pub(super) fn text<'a>(row: &'a Row, field: &str) -> &'a str {
    row.get(field).and_then(Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pair_is_listed_once_by_its_active_member() {
        let side = |member: &str, standby: &str, active: bool, term: u64| {
            row(
                json!({"name": "a", "member": member, "standby": {"member": standby}, "active": active, "term": term}),
                true,
            )
        };
        let twin = |member: &str| row(json!({"name": "b", "member": member}), true);
        for (active, term, first) in [(false, 1, "press"), (true, 1, "press"), (true, 3, "weld")] {
            let mut rows = vec![
                twin("x"),
                side("weld", "press", active, term),
                twin("y"),
                side("press", "weld", true, 2),
            ];
            merge_pairs(&mut rows);
            assert_eq!(Vec::from_iter(rows.iter().map(|row| text(row, "member"))), [first, "x", "y"]);
            assert!(!rows[0].contains_key("term"));
        }
    }
}
