//! The accepted instruction counts of the `release` profile, which keep later changes from slowing a request unnoticed.

use std::{collections::BTreeMap, env::consts::ARCH, fs, path::PathBuf};

use anyhow::{Context as _, ensure};

use super::instructions::Counted;

/// Below the repository's root.
const FILE: &str = "tests/bench/instructions.json";

/// How far a count may exceed the accepted one: several times what two counts of one binary differ by.
const GROWTH_PERCENT_MAX: u64 = 5;

/// Instructions per request, by member.
type Counts = BTreeMap<String, u64>;

/// Fails if a count has grown too much, or has no accepted value.
pub(super) fn check(counts: &[(Counted, u64)]) -> anyhow::Result<()> {
    let failures = failures(counts, &read()?.remove(ARCH).unwrap_or_default());
    ensure!(
        failures.is_empty(),
        "the instructions per request are not within {GROWTH_PERCENT_MAX} % of {FILE}:\n  {}\n\
         To see what grew, run `just profile DIR` here and at the commit that last changed that file, and compare \
         `callgrind_annotate --inclusive=yes` of the two.\n\
         To accept the counts, run `just bench gateway --instructions --accept` and commit the file.",
        failures.join("\n  ")
    );
    println!("no count is more than {GROWTH_PERCENT_MAX} % above {FILE}");
    Ok(())
}

/// Replaces the accepted counts of this machine's architecture.
pub(super) fn accept(counts: &[(Counted, u64)]) -> anyhow::Result<()> {
    let mut accepted = read()?;
    let counts = counts.iter().map(|(counted, count)| (counted.name().to_owned(), *count));
    accepted.insert(ARCH.to_owned(), counts.collect());
    let text = serde_json::to_string_pretty(&accepted)? + "\n";
    fs::write(path(), text).with_context(|| format!("cannot write {FILE}"))
}

fn failures(counts: &[(Counted, u64)], accepted: &Counts) -> Vec<String> {
    let failure = |(counted, count): &(Counted, u64)| {
        let name = counted.name();
        match accepted.get(name) {
            Some(accepted) if count * 100 <= accepted * (100 + GROWTH_PERCENT_MAX) => None,
            Some(accepted) => Some(format!("{name} has grown from {accepted} to {count}")),
            None => Some(format!("{name} has no accepted count for {ARCH}")),
        }
    };
    counts.iter().filter_map(failure).collect()
}

/// By architecture.
fn read() -> anyhow::Result<BTreeMap<String, Counts>> {
    let text = fs::read(path()).with_context(|| format!("cannot read {FILE}"))?;
    serde_json::from_slice(&text).with_context(|| format!("{FILE} is invalid"))
}

fn path() -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../..", FILE].iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_fails_above_five_percent_of_growth_or_without_an_accepted_value() {
        let accepted = Counts::from([("up".to_owned(), 1000)]);
        assert!(failures(&[(Counted::Up, 500)], &accepted).is_empty());
        assert!(failures(&[(Counted::Up, 1050)], &accepted).is_empty());
        assert_eq!(failures(&[(Counted::Up, 1051)], &accepted), ["up has grown from 1000 to 1051"]);
        assert_eq!(failures(&[(Counted::Node, 1)], &accepted).len(), 1);
    }

    #[test]
    fn committed_file_has_every_member() {
        let accepted = read().unwrap();
        assert!(failures(&Counted::ALL.map(|counted| (counted, 1)), &accepted["x86_64"]).is_empty());
    }
}
