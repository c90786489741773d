//! Tables: a header and rows, in columns as wide as they need.

use anstyle::Style;
use comfy_table::{CellAlignment, presets};

/// A header and rows of cells.
pub struct Table {
    columns: Vec<&'static str>,
    rows: Vec<(Vec<String>, Option<Style>)>,
}

impl Table {
    /// `>` before a name aligns its column to the right, as in `format!`. That is for numbers.
    pub fn new(columns: &[&'static str]) -> Table {
        Table { columns: columns.to_vec(), rows: Vec::new() }
    }

    /// Adds a row; the style applies to all of it.
    pub fn row(&mut self, cells: Vec<String>, style: Option<Style>) {
        assert_eq!(cells.len(), self.columns.len(), "a cell for each column");
        self.rows.push((cells, style));
    }

    /// The width of the longest line in columns.
    pub fn width(&self) -> usize {
        self.lines().iter().map(|line| super::columns(line)).max().unwrap_or(0)
    }

    /// Leaves out these columns, one after the other, until the table fits the width.
    pub fn fit(&mut self, width: usize, dispensable: &[&str]) {
        for name in dispensable {
            if self.width() <= width {
                return;
            }
            self.remove(name);
        }
    }

    pub fn remove(&mut self, name: &str) {
        let place = self.names().position(|other| other == name);
        if let Some(place) = place {
            self.columns.remove(place);
            self.rows.iter_mut().for_each(|(cells, _)| drop(cells.remove(place)));
        }
    }

    fn names(&self) -> impl Iterator<Item = &'static str> {
        self.columns.iter().map(|column| column.trim_start_matches('>'))
    }

    /// The lines, without trailing spaces.
    pub fn lines(&self) -> Vec<String> {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING);
        table.set_header(self.names());
        for (cells, _) in &self.rows {
            table.add_row(cells.iter().map(|cell| one_line(cell)));
        }
        for (column, name) in table.column_iter_mut().zip(&self.columns) {
            column.set_padding((0, 2));
            if name.starts_with('>') {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        let styles = std::iter::once(Some(super::BOLD)).chain(self.rows.iter().map(|row| row.1));
        let styled = |(line, style): (String, Option<Style>)| match style {
            Some(style) => super::styled(style, line.trim_end()),
            None => line.trim_end().to_owned(),
        };
        table.lines().zip(styles).map(styled).collect()
    }
}

/// The cell of a value, or a dash if there is none.
pub fn or_dash<T>(value: Option<T>, text: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| "-".to_owned(), text)
}

/// The cell of a node's number, which may be unknown.
pub fn node_cell(number: Option<u16>) -> String {
    number.map_or_else(|| "?".to_owned(), |number| number.to_string())
}

/// Keeps a cell from breaking its row in two. It is escaped here, because that changes its width.
fn one_line(cell: &str) -> String {
    super::escape::printable_unstyled(&cell.replace(['\n', '\r', '\t'], " ")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_they_need_and_lines_end_where_text_ends() {
        let mut table = Table::new(&["NODE", ">MATCH"]);
        table.row(vec!["1".to_owned(), "883,410".to_owned()], None);
        table.row(vec!["two\nlines".to_owned(), "-".to_owned()], None);
        let lines = table.lines();
        let plain: Vec<String> =
            lines.iter().map(|line| anstream::adapter::strip_str(line).to_string()).collect();
        assert_eq!(plain, ["NODE         MATCH", "1          883,410", "two lines        -"]);
    }
}
