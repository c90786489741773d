//! Manual pages and shell completions, generated from the description of a command line.

use std::fs;
use std::io;
use std::path::Path;

use clap::Command;
use clap_complete::{Shell, generate_to};
use clap_mangen::Man;
use log::Level;

use super::{Lines, exit};

/// Writes the manual page of a program, and its completions for bash, fish and zsh, into this
/// directory. Returns the exit code.
pub fn write_pages(command: Command, directory: &Path, lines: &Lines) -> u8 {
    match write(command, directory) {
        Ok(()) => exit::CLEAN,
        Err(error) => {
            let place = directory.display();
            lines.report(Level::Error, &format!("error: can't write into {place}: {error}\n"));
            exit::UNAVAILABLE
        }
    }
}

fn write(mut command: Command, directory: &Path) -> io::Result<()> {
    let name = command.get_name().to_owned();
    fs::create_dir_all(directory)?;
    fs::write(directory.join(format!("{name}.1")), manual_page(&command))?;
    for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
        generate_to(shell, &mut command, &name, directory)?;
    }
    Ok(())
}

#[must_use]
pub fn manual_page(command: &Command) -> Vec<u8> {
    let mut page = Vec::new();
    let rendered = Man::new(command.clone()).render(&mut page);
    rendered.expect("memory can be written");
    keep_tables(&String::from_utf8_lossy(&page)).into_bytes()
}

/// Keeps the line breaks of tables and examples at the end of the help. The renderer writes them as
/// prose, whose lines `man` joins.
fn keep_tables(page: &str) -> String {
    const HEADING: &str = "\n.SH EXTRA\n";
    let Some((head, extra)) = page.split_once(HEADING) else { return page.to_owned() };
    let (extra, rest) = extra.split_at(extra.find("\n.SH ").unwrap_or(extra.len()));
    let paragraphs: Vec<String> = extra
        .split("\n\n")
        .map(|paragraph| match paragraph.contains("  ") {
            true => format!(".nf\n{}\n.fi", paragraph.trim_end()),
            false => paragraph.to_owned(),
        })
        .collect();
    format!("{head}{HEADING}{}{rest}", paragraphs.join("\n\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_keep_their_lines_and_prose_is_filled() {
        let command = Command::new("example").version("1").after_help(
            "Exit codes:\n  0  done\n  2  the command line is wrong\n\nThe file has the same\nsettings.",
        );
        let page = String::from_utf8(manual_page(&command)).unwrap();
        let table = ".nf\nExit codes:\n  0  done\n  2  the command line is wrong\n.fi\n";
        assert!(page.contains(table), "{page}");
        assert_eq!(page.matches(".nf").count(), 1, "{page}");
    }

    #[test]
    fn a_program_has_a_page_and_completions_for_three_shells() {
        let directory = tempfile::tempdir().unwrap();
        write(Command::new("example"), &directory.path().join("pages")).unwrap();
        for name in ["example.1", "example.bash", "example.fish", "_example"] {
            let text = fs::read_to_string(directory.path().join("pages").join(name)).unwrap();
            assert!(text.contains("example"), "{name}: {text}");
        }
    }
}
