//! The examples in the help of the main commands. `infer`, `run` and `jobs` have their own, with quotes and comments.

/// Each example appears in the help of its command, and of that command's parents.
const EXAMPLES: [&str; 31] = [
    "up --models ./models",
    "node --models ./models --seed 10.0.0.5",
    "gateway --http 0.0.0.0:8080",
    "demo --exit",
    "config check plant.toml",
    "config push plant.toml",
    "models push weld.onnx",
    "models teach caps --good good/ --bad bad/",
    "models rollback weld",
    "status --json",
    "members rm edge-2",
    "requests --kind retried,failed --since 15m",
    "logs edge-2 --since 1h --level warn",
    "export plant/",
    "diff plant/ --prune",
    "apply plant/ --prune",
    "stations trigger press-1 --part 4711",
    "stations restore press-1",
    "stations watch press-1",
    "stations switch press-1 --to weld",
    "records --station press-1 --verdict nok",
    "records export csv --to parts.csv",
    "token create",
    "keys create --name camera-7 --model weld",
    "keys create --name anna --role engineer",
    "login",
    "explain 17",
    "drain edge-2",
    "backup /mnt/nas/press",
    "backup verify /mnt/nas/press",
    "restore /mnt/nas/press",
];

pub(super) fn add_to(command: clap::Command) -> clap::Command {
    add(command, "")
}

fn add(command: clap::Command, path: &str) -> clap::Command {
    command.mut_subcommands(|sub| {
        let path = format!("{path}{} ", sub.get_name());
        let own = EXAMPLES.iter().filter(|example| format!("{example} ").starts_with(&path));
        let lines: Vec<_> = own.map(|example| format!("  lineside {example}")).collect();
        if lines.is_empty() {
            return sub;
        }
        let before = sub.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
        add(sub, &path).after_help(format!("{before}Examples:\n{}", lines.join("\n")))
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::{super::Cli, *};

    #[test]
    fn each_example_parses_and_appears_in_its_commands_help() {
        for example in EXAMPLES {
            let words = || ["lineside"].into_iter().chain(example.split(' '));
            Cli::try_parse_from(words()).unwrap_or_else(|error| panic!("{example}: {error}"));
            let help =
                Cli::command_with_examples().try_get_matches_from(words().chain(["--help"])).unwrap_err();
            assert!(help.to_string().contains(example), "{help}");
            assert_eq!(help.to_string().matches("Examples:").count(), 1, "{help}");
        }
    }
}
