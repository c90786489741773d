//! Plain-text tables whose columns are sized to fit their content.

use anstyle::Style;
use comfy_table::{CellAlignment, presets};

/// A header and rows of cells.
pub struct Table {
    columns: Vec<&'static str>,
    rows: Vec<(Vec<String>, Option<Style>)>,
}

impl Table {
    /// Creates a table with these column names. As in `format!`, a leading `>` right-aligns the
    /// column, which is meant for numbers.
    pub fn new(columns: &[&'static str]) -> Table {
        Table { columns: columns.to_vec(), rows: Vec::new() }
    }

    /// Adds a row; the style applies to all of it.
    pub fn add_row(&mut self, cells: Vec<String>, style: Option<Style>) {
        assert_eq!(cells.len(), self.columns.len(), "a row must have one cell per column");
        self.rows.push((cells, style));
    }

    /// The width of the longest line in columns.
    pub fn width(&self) -> usize {
        self.lines().iter().map(|line| super::display_width(line)).max().unwrap_or(0)
    }

    /// Removes `optional_columns` in order until the table fits into `width`.
    pub fn fit_to_width(&mut self, width: usize, optional_columns: &[&str]) {
        for name in optional_columns {
            if self.width() <= width {
                return;
            }
            self.remove_column(name);
        }
    }

    pub fn remove_column(&mut self, name: &str) {
        let index = self.column_names().position(|column| column == name);
        if let Some(index) = index {
            self.columns.remove(index);
            self.rows.iter_mut().for_each(|(cells, _)| drop(cells.remove(index)));
        }
    }

    fn column_names(&self) -> impl Iterator<Item = &'static str> {
        self.columns.iter().map(|column| column.trim_start_matches('>'))
    }

    /// Renders the table as lines without trailing spaces.
    pub fn lines(&self) -> Vec<String> {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING);
        table.set_header(self.column_names());
        for (cells, _) in &self.rows {
            table.add_row(cells.iter().map(|cell| sanitize_cell(cell)));
        }
        for (column, name) in table.column_iter_mut().zip(&self.columns) {
            column.set_padding((0, 2));
            if name.starts_with('>') {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        let styles = std::iter::once(Some(super::BOLD)).chain(self.rows.iter().map(|row| row.1));
        let apply_style = |(line, style): (String, Option<Style>)| match style {
            Some(style) => super::styled(style, line.trim_end()),
            None => line.trim_end().to_owned(),
        };
        table.lines().zip(styles).map(apply_style).collect()
    }
}

/// Formats an optional value as a cell, using a dash for `None`.
pub fn or_dash<T>(value: Option<T>, format_value: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| "-".to_owned(), format_value)
}

/// Formats a node id as a cell, using `?` if it is unknown.
pub fn node_cell(node_id: Option<u16>) -> String {
    node_id.map_or_else(|| "?".to_owned(), |node_id| node_id.to_string())
}

/// Keeps a cell on a single line, and escapes it. Escaping must precede the layout, because it
/// changes the cell's width.
fn sanitize_cell(cell: &str) -> String {
    super::escape::sanitize_unstyled(&cell.replace(['\n', '\r', '\t'], " ")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_content_without_trailing_spaces() {
        let mut table = Table::new(&["NODE", ">MATCH"]);
        table.add_row(vec!["1".to_owned(), "883,410".to_owned()], None);
        table.add_row(vec!["two\nlines".to_owned(), "-".to_owned()], None);
        let lines = table.lines();
        let plain: Vec<String> =
            lines.iter().map(|line| anstream::adapter::strip_str(line).to_string()).collect();
        assert_eq!(plain, ["NODE         MATCH", "1          883,410", "two lines        -"]);
    }
}
