//! Lays out `--help`: the program's help groups the commands and describes the global options, and
//! a command's help only names them.

use clap::Command;

use super::examples::{append_section, command_with_examples};

const HELP_WIDTH: usize = 80;

/// Each heading with its commands, the most commonly used first.
const GROUPS: &[(&str, &str)] = &[
    ("Requests", "get put del scan watch incr cas txn ttl"),
    (
        "Inspect and measure",
        "status log bench health events explain top ui history du meta ping metrics report check",
    ),
    ("Locks and sessions", "lock elect session outcome"),
    ("Manage", "init bootstrap host members transfer-leader wait user role tls log-level"),
    ("Backup", "snapshot backup export import"),
    ("Repair", "hash repair recover"),
    ("Shell", "shell completions man"),
];

/// Builds the clap command that renders `--help`.
pub fn help_command() -> Command {
    let mut command =
        group_subcommands(command_with_examples()).mut_args(|option| option.env(None));
    // This copies the global options into the subcommands.
    command.build();
    let summary = global_options_summary(&command);
    command.mut_subcommands(|subcommand| summarize_global_options(subcommand, &summary))
}

fn global_options_summary(command: &Command) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for option in command.get_arguments().filter(|option| option.is_global_set()) {
        let short = option.get_short().map_or(String::new(), |short| format!("-{short}, "));
        let name = format!("{short}--{}", option.get_long().unwrap_or_default());
        match lines.last_mut() {
            // The indentation and the separator take 4 columns.
            Some(line) if line.len() + name.len() + 4 <= HELP_WIDTH => {
                *line += &format!("  {name}")
            }
            _ => lines.push(name),
        }
    }
    lines.push("`raft-ctl --help` describes them.".to_owned());
    lines
}

fn summarize_global_options(command: Command, summary: &[String]) -> Command {
    append_section(command, "Global options", summary)
        .mut_args(|option| if option.is_global_set() { option.hide(true) } else { option })
        .mut_subcommands(|subcommand| summarize_global_options(subcommand, summary))
}

/// Lists the commands in groups, since clap itself supports only one heading for all of them.
fn group_subcommands(command: Command) -> Command {
    let styles = command.get_styles();
    let header = *styles.get_header();
    let literal = *styles.get_literal();
    let mut command_list = String::new();
    for (heading, names) in GROUPS {
        command_list += &format!("{header}{heading}:{header:#}\n");
        for name in names.split(' ') {
            let subcommand =
                command.find_subcommand(name).expect("GROUPS lists only existing commands");
            let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
            command_list += &format!("  {literal}{name:<15}{literal:#}  {about}");
            for alias in subcommand.get_visible_aliases() {
                command_list += &format!(" [alias: {alias}]");
            }
            command_list.push('\n');
        }
        command_list.push('\n');
    }
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {command_list}{header}Options of every command:{header:#}\n{{options}}{{after-help}}"
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::CommandFactory;

    use super::super::Cli;
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        let command = Cli::command();
        let subcommands: BTreeSet<&str> =
            command.get_subcommands().map(Command::get_name).collect();
        assert_eq!(grouped.iter().copied().collect::<BTreeSet<_>>(), subcommands);
        assert_eq!(grouped.len(), subcommands.len(), "a command is listed twice");
    }

    #[test]
    fn common_commands_come_first() {
        let help = help_command().render_help().to_string();
        let position = |text: &str| help.find(text).unwrap_or_else(|| panic!("{text:?} in {help}"));
        let order = [
            "\n  get ",
            "\n  put ",
            "\n  status ",
            "\n  log ",
            "\n  bench ",
            "\n  members ",
            "\nBackup:",
            "\nRepair:",
            "--endpoints",
        ];
        assert!(order.map(position).is_sorted(), "{help}");
    }

    #[test]
    fn each_command_has_an_example_and_only_names_the_global_options() {
        fn check_subcommands(command: &mut Command) {
            for subcommand in command.get_subcommands_mut() {
                for help in [subcommand.render_help(), subcommand.render_long_help()] {
                    let help = help.to_string();
                    assert_eq!(help.matches("\nExample").count(), 1, "{help}");
                    assert_eq!(help.matches("--node-names").count(), 1, "{help}");
                    assert!(!help.contains("--token-file <FILE>"), "{help}");
                }
                check_subcommands(subcommand);
            }
        }
        check_subcommands(&mut help_command());
    }
}
