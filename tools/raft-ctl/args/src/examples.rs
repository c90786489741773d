//! The examples in `--help` and the manual pages.

use clap::Command;
use clap::builder::StyledStr;

/// Command lines without the program name. A command shows the first ones that start with its name.
pub const EXAMPLES: &[&str] = &[
    "get greeting",
    "get --prefix user:",
    "put greeting hello",
    "put config --file config.json --ttl 1h",
    "del greeting",
    "del --prefix user: --dry-run",
    "scan user: --limit 10",
    "watch user:",
    "incr visits 5",
    "cas greeting hello goodbye",
    "ttl greeting 30s",
    "status --watch 2s",
    "log tail -n 3 --follow",
    "log tail datasets/raft/3 --lines 20",
    "log dump 3 --key greeting --limit 20",
    "log verify datasets/raft/3",
    "log ls datasets/raft/3",
    "log show datasets/raft/3 5",
    "log stat datasets/raft/3",
    "log diff 1 2",
    "log diff datasets/raft/1 datasets/raft/2",
    "log wire capture.bin",
    "bench put --seconds 5s",
    "bench get --rate 20k",
    "bench put --rate 5k,10k,20k --plot curve.svg",
    "bench put --sequential --requests 1M",
    "health --json",
    "events --since 10m",
    "explain --since 1h",
    "top --once",
    "ui --listen 8080",
    "history greeting",
    "du user: --depth 2",
    "meta show datasets/raft/3",
    "ping --count 100",
    "metrics -n 3",
    "report datasets/raft/3",
    "check disk /var/lib/raft",
    "lock backup -- ./backup.sh",
    "elect scheduler host-a -- ./scheduler",
    "session open job --ttl 10m",
    "session ls",
    "session close job",
    "outcome --client-id job --seq 2",
    "bootstrap --timeout 5m",
    "members ls",
    "members add 10.0.0.4:3111",
    "members rm 4",
    "members promote 4",
    "members demote 4",
    "members replace 3",
    "members set 1 2 3 --learners 4",
    "transfer-leader 2",
    "wait --leader --timeout 1m",
    "user add ann --role app",
    "user token ann",
    "user ls",
    "user rm ann",
    "user enable admin",
    "user disable",
    "user whoami --token-file ann.token",
    "role set app --read app/ --write app/",
    "role ls",
    "role rm app",
    "init 10.0.0.1 10.0.0.2 10.0.0.3",
    "host add 10.0.0.4",
    "host replace 3 10.0.0.5",
    "tls init",
    "tls issue node-4 user-ann",
    "tls show",
    "tls renew node-4",
    "tls revoke user-ann",
    "log-level info,wire=debug",
    "snapshot save backup.snap",
    "snapshot verify backup.snap",
    "snapshot show backup.snap --keys",
    "snapshot trigger",
    "snapshot ls",
    "backup follow /mnt/archive --keep 30d",
    "backup ls /mnt/archive",
    "backup restore /mnt/archive restored.snap --until 5200",
    "backup base /mnt/archive",
    "backup log /mnt/archive --key greeting",
    "backup export /mnt/archive user: --until 5200",
    "backup verify /mnt/archive --since 2d",
    "export user: --at 5200",
    "import keys.jsonl",
    "import --from redis://10.0.0.9:6379",
    "hash",
    "repair plan datasets/raft/3",
    "repair apply --plan HASH datasets/raft/3",
    "recover plan datasets/raft/1",
    "recover apply --plan HASH datasets/raft/1",
    "recover survey datasets/raft/1 --save survey-1.json",
    "shell --file commands.txt",
    "completions bash",
    "man /usr/local/share/man/man1",
];

const MAX_EXAMPLES_PER_COMMAND: usize = 3;

/// Builds the clap command with examples for each subcommand.
pub fn command_with_examples() -> Command {
    super::command().mut_subcommands(|subcommand| add_examples(subcommand, ""))
}

fn add_examples(command: Command, parent_path: &str) -> Command {
    let path = format!("{parent_path}{} ", command.get_name());
    let examples = EXAMPLES.iter().filter(|line| format!("{line} ").starts_with(&path));
    let lines: Vec<String> =
        examples.take(MAX_EXAMPLES_PER_COMMAND).map(|line| format!("raft-ctl {line}")).collect();
    let command = command.mut_subcommands(|subcommand| add_examples(subcommand, &path));
    if lines.is_empty() { command } else { append_section(command, "Examples", &lines) }
}

/// Appends a section to the short and the long help, unless that help has the heading already.
pub(super) fn append_section(command: Command, heading: &str, lines: &[String]) -> Command {
    let style = command.get_styles().get_header();
    let section = format!("{style}{heading}:{style:#}\n  {}", lines.join("\n  "));
    let extend = |text: &StyledStr| {
        let text = text.ansi().to_string();
        if text.contains(&format!("{heading}:")) { text } else { format!("{text}\n\n{section}") }
    };
    let long_help = command.get_after_long_help().map(extend);
    let short_help = command.get_after_help().map(extend).unwrap_or(section);
    long_help.into_iter().fold(command.after_help(short_help), Command::after_long_help)
}
