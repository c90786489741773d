//! Groups the commands in `--help` under headings.

use clap::Command;

/// Each heading with its commands, the most commonly used first.
const GROUPS: &[(&str, &str)] = &[
    ("Keys", "get put del scan du watch history incr cas txn ttl lock elect session outcome"),
    (
        "Cluster",
        "status health events explain top ui members user role transfer-leader wait ping metrics \
         log-level report bench check tls",
    ),
    ("Backup", "snapshot backup export import"),
    ("Repair", "hash log meta repair recover"),
    ("Shell", "shell completions man"),
];

/// Lists the commands in groups, since clap itself supports only one heading for all of them.
pub(super) fn group_subcommands(command: Command) -> Command {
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
        let help = super::super::command().render_help().to_string();
        let position = |text: &str| help.find(text).unwrap_or_else(|| panic!("{text:?} in {help}"));
        assert!(position("\nKeys:\n  get  ") < position("\n  put  "), "{help}");
        assert!(position("\n  put  ") < position("\nCluster:\n  status  "), "{help}");
        assert!(position("\nCluster:\n") < position("\nBackup:\n  snapshot  "), "{help}");
        assert!(position("\nBackup:\n") < position("\nRepair:\n"), "{help}");
        assert!(position("\nRepair:\n") < position("--endpoints"), "{help}");
    }
}
