//! Generates man pages and shell completions from a clap command definition.

use std::fs;
use std::io;
use std::path::Path;

use clap::Command;
use clap_complete::{Shell, generate_to};
use clap_mangen::Man;
use log::Level;

use super::{LineQueue, exit};

/// Writes the manual page of a program, and its completions for bash, fish and zsh, into this
/// directory. Returns the exit code.
pub fn write_man_and_completions(command: Command, directory: &Path, output: &LineQueue) -> u8 {
    match write_files(command, directory) {
        Ok(()) => exit::CLEAN,
        Err(error) => {
            let path = directory.display();
            output.print_with_level(
                Level::Error,
                &format!("error: can't write into {path}: {error}\n"),
            );
            exit::UNAVAILABLE
        }
    }
}

fn write_files(mut command: Command, directory: &Path) -> io::Result<()> {
    let name = command.get_name().to_owned();
    fs::create_dir_all(directory)?;
    fs::write(directory.join(format!("{name}.1")), render_man_page(&command))?;
    for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
        generate_to(shell, &mut command, &name, directory)?;
    }
    Ok(())
}

#[must_use]
pub fn render_man_page(command: &Command) -> Vec<u8> {
    let mut page = Vec::new();
    let result = Man::new(command.clone()).render(&mut page);
    result.expect("writing to a Vec can't fail");
    preserve_tables(&String::from_utf8_lossy(&page)).into_bytes()
}

/// Keeps the line breaks of tables and examples at the end of the help. The renderer writes them as
/// prose, whose lines `man` joins.
fn preserve_tables(page: &str) -> String {
    const EXTRA_HEADING: &str = "\n.SH EXTRA\n";
    let Some((head, extra)) = page.split_once(EXTRA_HEADING) else { return page.to_owned() };
    let (extra, rest) = extra.split_at(extra.find("\n.SH ").unwrap_or(extra.len()));
    let paragraphs: Vec<String> = extra
        .split("\n\n")
        .map(|paragraph| {
            // Two spaces indicate a table or an example. roff doesn't reflow text between `.nf` and
            // `.fi`.
            if paragraph.contains("  ") {
                format!(".nf\n{}\n.fi", paragraph.trim_end())
            } else {
                paragraph.to_owned()
            }
        })
        .collect();
    format!("{head}{EXTRA_HEADING}{}{rest}", paragraphs.join("\n\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn man_page_preserves_tables_and_reflows_prose() {
        let command = Command::new("example").version("1").after_help(
            "Exit codes:\n  0  done\n  2  the command line is wrong\n\nThe file has the same\nsettings.",
        );
        let page = String::from_utf8(render_man_page(&command)).unwrap();
        let table = ".nf\nExit codes:\n  0  done\n  2  the command line is wrong\n.fi\n";
        assert!(page.contains(table), "{page}");
        assert_eq!(page.matches(".nf").count(), 1, "{page}");
    }

    #[test]
    fn writes_man_page_and_completions_for_three_shells() {
        let directory = tempfile::tempdir().unwrap();
        write_files(Command::new("example"), &directory.path().join("pages")).unwrap();
        for name in ["example.1", "example.bash", "example.fish", "_example"] {
            let text = fs::read_to_string(directory.path().join("pages").join(name)).unwrap();
            assert!(text.contains("example"), "{name}: {text}");
        }
    }
}
