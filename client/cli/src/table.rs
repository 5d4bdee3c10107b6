//! Tables without borders. Columns are as wide as their content, and every cell is escaped.

use comfy_table::{CellAlignment, presets};

use crate::text;

/// Spaces between columns.
const GAP: u16 = 2;

/// The last column is not wrapped to less than this.
const WRAPPED_MIN: usize = 16;

#[derive(Default)]
pub struct Table {
    /// Empty for a table without a header, which `Table::default()` makes.
    header: Vec<String>,
    right: Vec<usize>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new(header: impl IntoIterator<Item = impl AsRef<str>>) -> Table {
        Table { header: escaped(header), ..Table::default() }
    }

    /// Aligns these columns, counted from 0, to the right.
    pub fn right(self, columns: impl IntoIterator<Item = usize>) -> Table {
        Table { right: columns.into_iter().collect(), ..self }
    }

    pub fn row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        self.rows.push(escaped(cells));
    }

    /// The lines of the table. To fit into `columns`, the last column is wrapped. If that is not enough, each row
    /// becomes a paragraph of `header value` pairs.
    pub fn lines(&self, columns: Option<usize>) -> Vec<String> {
        let fits =
            |lines: &[String]| columns.is_none_or(|columns| lines.iter().all(|line| text::width(line) <= columns));
        let mut table = self.layout(&self.rows);
        let mut lines = trimmed(&table);
        if !fits(&lines) {
            let widths = table.column_max_content_widths();
            let last = widths.len().saturating_sub(1);
            let before: usize = widths[..last].iter().map(|width| usize::from(*width) + usize::from(GAP)).sum();
            let left = columns.map(|columns| columns.saturating_sub(before).max(WRAPPED_MIN));
            let mut rows = self.rows.clone();
            for cell in rows.iter_mut().filter_map(|row| row.get_mut(last)) {
                *cell = text::wrap("", cell, left);
            }
            table = self.layout(&rows);
            lines = trimmed(&table);
        }
        if fits(&lines) || self.header.is_empty() { lines } else { self.paragraphs(columns) }
    }

    fn layout(&self, rows: &[Vec<String>]) -> comfy_table::Table {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING);
        if !self.header.is_empty() {
            table.set_header(&self.header);
        }
        table.add_rows(rows);
        for (at, column) in table.column_iter_mut().enumerate() {
            column.set_padding((0, GAP));
            if self.right.contains(&at) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        table
    }

    fn paragraphs(&self, columns: Option<usize>) -> Vec<String> {
        let mut lines = Vec::new();
        for row in &self.rows {
            let pairs = self.header.iter().zip(row).filter(|(_, cell)| !cell.is_empty());
            let rows = pairs.map(|(title, cell)| vec![title.clone(), cell.clone()]).collect();
            if !lines.is_empty() {
                lines.push(String::new());
            }
            lines.extend(Table { rows, ..Table::default() }.lines(columns));
        }
        lines
    }
}

fn escaped(cells: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    cells.into_iter().map(|cell| text::escape(cell.as_ref()).into_owned()).collect()
}

fn trimmed(table: &comfy_table::Table) -> Vec<String> {
    table.lines().map(|line| line.trim_end().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        let mut table = Table::new(["node", "used", "note"]).right([1]);
        table.row(["a-long-name", "1", "x\ny"]);
        table.row(["dn2", "12345", "a note of several short words"]);
        table
    }

    #[test]
    fn columns_follow_their_content_and_a_cell_cannot_add_a_row() {
        let lines = [
            "node          used  note",
            r"a-long-name      1  x\ny",
            "dn2          12345  a note of several short words",
        ];
        assert_eq!(table().lines(None), lines);
    }

    #[test]
    fn a_table_fits_a_narrow_terminal_without_splitting_words() {
        for columns in 24..60 {
            let lines = table().lines(Some(columns));
            assert!(lines.iter().all(|line| text::width(line) <= columns), "{lines:#?}");
            let all = lines.join("\n");
            assert!(["a-long-name", "12345", "several", "words"].iter().all(|word| all.contains(word)), "{all}");
        }
    }
}
