//! Tables: a header and rows, in columns as wide as they need.

use anstyle::Style;
use comfy_table::{CellAlignment, presets};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Align {
    /// For words.
    Left,
    /// For numbers.
    Right,
}

pub(crate) type Column = (&'static str, Align);

/// A header and rows of cells.
pub(crate) struct Table {
    columns: Vec<Column>,
    rows: Vec<(Vec<String>, Option<Style>)>,
}

impl Table {
    pub(crate) fn new(columns: &[Column]) -> Table {
        Table { columns: columns.to_vec(), rows: Vec::new() }
    }

    /// Adds a row; the style applies to all of it.
    pub(crate) fn row(&mut self, cells: Vec<String>, style: Option<Style>) {
        assert_eq!(cells.len(), self.columns.len(), "a cell for each column");
        self.rows.push((cells, style));
    }

    /// The width of the longest line in columns.
    pub(crate) fn width(&self) -> usize {
        self.lines().iter().map(|line| super::columns(line)).max().unwrap_or(0)
    }

    /// Leaves out these columns, one after the other, until the table fits the width.
    pub(crate) fn fit(&mut self, width: usize, dispensable: &[&str]) {
        for name in dispensable {
            if self.width() <= width {
                return;
            }
            if let Some(place) = self.columns.iter().position(|(column, _)| column == name) {
                self.columns.remove(place);
                self.rows.iter_mut().for_each(|(cells, _)| drop(cells.remove(place)));
            }
        }
    }

    /// The lines, without trailing spaces.
    pub(crate) fn lines(&self) -> Vec<String> {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING);
        table.set_header(self.columns.iter().map(|(name, _)| *name));
        for (cells, _) in &self.rows {
            table.add_row(cells.iter().map(|cell| one_line(cell)));
        }
        for (column, (_, align)) in table.column_iter_mut().zip(&self.columns) {
            column.set_padding((0, 2));
            column.set_cell_alignment(match align {
                Align::Left => CellAlignment::Left,
                Align::Right => CellAlignment::Right,
            });
        }
        let styles = std::iter::once(Some(super::BOLD)).chain(self.rows.iter().map(|row| row.1));
        let rendered = table.to_string();
        rendered
            .lines()
            .map(str::trim_end)
            .zip(styles)
            .map(|(line, style)| match style {
                Some(style) => super::styled(style, line),
                None => line.to_owned(),
            })
            .collect()
    }
}

/// Keeps a cell from breaking its row in two. It is escaped here, because that changes its width.
fn one_line(cell: &str) -> String {
    super::escape::escaped(&cell.replace(['\n', '\r', '\t'], " ")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_they_need_and_lines_end_where_text_ends() {
        let mut table = Table::new(&[("NODE", Align::Left), ("MATCH", Align::Right)]);
        table.row(vec!["1".to_owned(), "883,410".to_owned()], None);
        table.row(vec!["two\nlines".to_owned(), "-".to_owned()], None);
        let lines = table.lines();
        let plain: Vec<String> =
            lines.iter().map(|line| anstream::adapter::strip_str(line).to_string()).collect();
        assert_eq!(plain, ["NODE         MATCH", "1          883,410", "two lines        -"]);
    }
}
