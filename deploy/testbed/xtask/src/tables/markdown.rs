//! Replaces the generated tables of a page. The page keeps the order of the rows, and the last column, `Notes`.

use anyhow::{Context, Result, ensure};

const MARKER: &str = "<!-- cargo xtask tables: ";

/// The generated columns. The first identifies a row.
pub struct Table {
    pub columns: &'static [&'static str],
    pub rows: Vec<Vec<String>>,
}

pub fn rewrite(page: &str, mut generate: impl FnMut(&str) -> Result<Table>) -> Result<String> {
    let (mut lines, mut text) = (page.split_inclusive('\n').peekable(), String::new());
    while let Some(line) = lines.next() {
        text += line;
        if let Some(source) = line.strip_prefix(MARKER) {
            let source = source.strip_suffix(" -->\n").with_context(|| format!("unclosed comment: {line}"))?;
            let old: Vec<_> = std::iter::from_fn(|| lines.next_if(|line| line.starts_with('|'))).skip(2).collect();
            text += &generate(source).and_then(|table| merge(table, &old)).with_context(|| source.to_owned())?;
        }
    }
    Ok(text)
}

fn merge(mut table: Table, old: &[&str]) -> Result<String> {
    ensure!(!table.rows.is_empty(), "the table has no rows");
    let mut text = format!("| {} | Notes |\n|{}---|\n", table.columns.join(" | "), "---|".repeat(table.columns.len()));
    for line in old {
        // An escaped bar follows a backslash, not a space.
        let cells: Vec<_> = line[1..].trim_end().split_terminator(" |").map(str::trim).collect();
        ensure!(cells.len() == table.columns.len() + 1, "wrong number of cells: {line}");
        let (key, note) = (cells[0], cells[table.columns.len()]);
        match table.rows.iter().position(|row| escape(&row[0]) == key) {
            Some(index) => text += &format_row(&table.rows.remove(index), note),
            None => ensure!(note.is_empty(), "{key} no longer exists, but has a note; rename or remove its row"),
        }
    }
    text.extend(table.rows.iter().map(|row| format_row(row, "")));
    Ok(text)
}

fn escape(cell: &str) -> String {
    cell.replace('|', r"\|")
}

fn format_row(cells: &[String], note: &str) -> String {
    let cells = cells.iter().map(|cell| escape(cell)).chain([note.to_owned()]);
    cells.fold("|".to_owned(), |row, cell| if cell.is_empty() { row + " |" } else { format!("{row} {cell} |") }) + "\n"
}

/// Turns help text into Markdown: flags, and words that Markdown would interpret, become code.
pub fn from_help(text: &str) -> String {
    let mut in_code = false;
    let words = text.split_whitespace().map(|word| {
        let is_plain = !in_code && !word.contains('`');
        in_code ^= word.matches('`').count() % 2 == 1;
        let core = word.trim_start_matches('(').trim_end_matches([',', '.', ';', ')']);
        let is_code = core.starts_with('-') || core.contains(['_', '*', '<', '\\', '/']);
        if is_plain && is_code { word.replacen(core, &format!("`{core}`"), 1) } else { word.to_owned() }
    });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(rows: &str) -> String {
        format!("before\n{MARKER}x -->\n| Key | Text | Notes |\n|---|---|---|\n{rows}\n| another | table |\n")
    }

    fn generate(_: &str) -> Result<Table> {
        let rows = [["a", "one | two"], ["b", ""], ["c", "new"]].map(|row| row.map(str::to_owned).into());
        Ok(Table { columns: &["Key", "Text"], rows: rows.into() })
    }

    #[test]
    fn rows_are_updated_added_and_removed_and_keep_their_order_and_notes() {
        let new = page("| c | new | x \\| y |\n| a | one \\| two | |\n| b | | |\n");
        assert_eq!(rewrite(&page("| c | old | x \\| y |\n| gone | old | |\n"), generate).unwrap(), new);
        assert_eq!(rewrite(&new, generate).unwrap(), new);
    }

    #[test]
    fn a_note_is_never_dropped() {
        assert!(rewrite(&page("| gone | old | note |\n"), generate).is_err());
        assert!(rewrite(&page("| a | old | note | more |\n"), generate).is_err());
    }

    #[test]
    fn flags_and_paths_become_code_only_once() {
        assert_eq!(from_help("as --a, or `dfs -b c` (x/_y)."), "as `--a`, or `dfs -b c` (`x/_y`).");
    }
}
