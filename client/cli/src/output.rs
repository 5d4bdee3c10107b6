//! Output: results on stdout, everything else on stderr. Text is coloured and wrapped only for a terminal.

use std::io::{self, BufWriter, IsTerminal, Stdout, Write};
use std::sync::OnceLock;
use std::time::Duration;

use anstyle::AnsiColor;
use parking_lot::Mutex;
use serde_json::Value;

use crate::error::{Exit, Failure, Result, Tally};
use crate::global::Global;
use crate::node_names::NodeNames;
use crate::table::Table;
use crate::text;
use crate::units::TypedDuration;

/// The size of the buffer for long output to a pipe.
const BUFFER_BYTES: usize = 64 << 10;

/// The JSON fields whose IDs exceed `EXACT_MAX` in some clusters.
const ID_FIELDS: [&str; 4] = ["chunk", "inode", "session", "stripe"];

/// A program that reads JSON numbers as doubles can round larger ones.
const EXACT_MAX: u64 = (1 << 53) - 1;

pub struct Output {
    pub json: bool,
    pub quiet: bool,
    pub verbose: bool,
    pub stdout_is_terminal: bool,
    pub stderr_is_terminal: bool,
    /// Added to every JSON object while a command runs for a metadata group other than group 0.
    pub metadata_group: Option<usize>,
    colour: bool,
    node_names: OnceLock<NodeNames>,
    stdout: Mutex<BufWriter<Stdout>>,
}

#[derive(Clone, Copy)]
pub enum Tone {
    Good,
    Warn,
    Bad,
}

impl Output {
    pub fn new(global: &Global) -> Output {
        let stdout_is_terminal = io::stdout().is_terminal();
        Output {
            json: global.json,
            quiet: global.quiet,
            verbose: global.verbose,
            stdout_is_terminal,
            stderr_is_terminal: io::stderr().is_terminal(),
            colour: global.color.applies_to(&io::stdout()),
            metadata_group: None,
            node_names: OnceLock::new(),
            stdout: Mutex::new(BufWriter::with_capacity(BUFFER_BYTES, io::stdout())),
        }
    }

    /// Writes bytes of the result unchanged.
    pub fn bytes(&self, bytes: &[u8]) -> Result {
        let mut stdout = self.stdout.lock();
        stdout.write_all(bytes).map_err(|error| Failure::stdout(&error))
    }

    /// Writes a line of the result. A terminal shows it at once.
    pub fn line(&self, line: impl AsRef<[u8]>) -> Result {
        let mut stdout = self.stdout.lock();
        let written = stdout.write_all(line.as_ref()).and_then(|()| stdout.write_all(b"\n"));
        let written = written.and_then(|()| if self.stdout_is_terminal { stdout.flush() } else { Ok(()) });
        written.map_err(|error| Failure::stdout(&error))
    }

    /// The width of stdout if it is a terminal. Output to a pipe or a file is not wrapped.
    pub fn columns(&self) -> Option<usize> {
        self.stdout_is_terminal.then(terminal_columns)
    }

    fn stderr_columns(&self) -> Option<usize> {
        self.stderr_is_terminal.then(terminal_columns)
    }

    /// Sentences of the result, escaped and wrapped as `text::block` does.
    pub fn say(&self, text: impl AsRef<str>) -> Result {
        self.line(text::block("", text.as_ref(), self.columns()))
    }

    /// A row of a two-column report. `text` is wrapped, and must be escaped already because it may be coloured.
    pub fn field(&self, title: &str, text: &str) -> String {
        text::wrap(&format!("{title:12} "), text, self.columns())
    }

    /// A shell command to copy, indented and continued with backslashes if it is too long.
    pub fn command(&self, command: impl AsRef<str>) -> Result {
        self.line(text::command("  ", command.as_ref(), self.columns()))
    }

    pub fn table(&self, table: &Table) -> Result {
        table.lines(self.columns()).into_iter().try_for_each(|line| self.line(line))
    }

    /// Writes to stderr after the results so far, so that both streams keep their order in one file.
    fn tell(&self, text: &str) {
        let _ = self.flush();
        tell(text);
    }

    /// Writes one JSON object on one line, and adds the schema number to it.
    pub fn object(&self, mut object: Value) -> Result {
        add_id_strings(&mut object);
        if let Value::Object(map) = &mut object {
            map.insert("schema".into(), 1.into());
            map.extend(self.metadata_group.map(|group| ("metadata_group".to_owned(), group.into())));
        }
        self.line(object.to_string())
    }

    /// As `object`, written out at once: for streams of events.
    pub fn event(&self, object: Value) -> Result {
        self.object(object)?;
        self.flush()
    }

    pub fn flush(&self) -> Result {
        self.stdout.lock().flush().map_err(|error| Failure::stdout(&error))
    }

    /// Prints a note for people beside the result.
    pub fn note(&self, text: impl AsRef<str>) {
        if !self.quiet && !self.json {
            self.tell(&(text::block("", text.as_ref(), self.stderr_columns()) + "\n"));
        }
    }

    /// Prints a note that only `-v` shows.
    pub fn detail(&self, text: impl AsRef<str>) {
        if self.verbose {
            self.tell(&(text::block("", text.as_ref(), self.stderr_columns()) + "\n"));
        }
    }

    pub fn warning(&self, text: impl AsRef<str>) {
        if self.quiet {
            return;
        }
        if self.json {
            tell(&format!("{}\n", serde_json::json!({"schema": 1, "kind": "warning", "message": text.as_ref()})));
        } else {
            self.tell(&(text::wrap("warning: ", &text::escape(text.as_ref()), self.stderr_columns()) + "\n"));
        }
    }

    /// Whether a person can answer a question.
    pub fn is_interactive(&self) -> bool {
        !self.json && io::stdin().is_terminal() && self.stderr_is_terminal
    }

    /// Asks a question on the terminal, and returns whether the answer is yes.
    pub async fn confirm(&self, question: &str) -> bool {
        self.tell(&format!("{question} [y/N] "));
        let answer = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await;
        matches!(answer, Ok(Some(Ok(line))) if matches!(line.trim().to_lowercase().as_str(), "y" | "yes"))
    }

    /// The duration, after a warning if it may not be what the user meant.
    pub fn checked(&self, typed: &TypedDuration) -> Duration {
        typed.doubt.iter().for_each(|doubt| self.warning(doubt));
        typed.time
    }

    /// Makes errors from the cluster, which knows nodes by ID, show their names.
    pub fn use_node_names(&self, names: NodeNames) {
        self.node_names.get_or_init(|| names);
    }

    pub fn failure(&self, failure: &Failure) {
        let named = self.node_names.get().map(|names| failure.clone().map_cluster_text(|text| names.in_text(text)));
        let failure = named.as_ref().unwrap_or(failure);
        tell(&if self.json { failure.render(true) } else { failure.text(self.stderr_columns()) });
    }

    /// Reports a failed operand and continues. A closed pipe or Ctrl-C still ends the command.
    pub fn keep_going(&self, tally: &mut Tally, done: Result) -> Result {
        let Err(failure) = done else { return Ok(()) };
        if matches!(failure.exit, Exit::Done | Exit::Interrupted) {
            return Err(failure);
        }
        self.flush()?;
        self.failure(&failure);
        tally.add(failure.exit);
        Ok(())
    }

    /// A name for output: unchanged for programs, and with control characters escaped for a terminal.
    pub fn name<'a>(&self, name: &'a [u8]) -> std::borrow::Cow<'a, [u8]> {
        if !self.stdout_is_terminal || !name.iter().any(|b| b.is_ascii_control() || *b >= 0x80) {
            return name.into();
        }
        text::escape(&String::from_utf8_lossy(name)).into_owned().into_bytes().into()
    }

    pub fn paint(&self, tone: Tone, text: &str) -> String {
        if !self.colour {
            return text.to_owned();
        }
        let style = match tone {
            Tone::Good => AnsiColor::Green.on_default(),
            Tone::Warn => AnsiColor::Yellow.on_default(),
            Tone::Bad => AnsiColor::Red.on_default().bold(),
        };
        format!("{style}{text}{style:#}")
    }
}

/// The width of the terminal, or 80 if it does not report one.
pub fn terminal_columns() -> usize {
    let size = ratatui::crossterm::terminal::window_size().ok();
    size.map(|size| usize::from(size.columns)).filter(|columns| *columns > 0).unwrap_or(80)
}

/// Writes to stderr. A closed pipe (`2>&1 | head`) is not an error.
pub fn tell(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Adds `FIELD_str` beside each of `ID_FIELDS`, and beside any other field with a number that a double could round.
fn add_id_strings(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(add_id_strings),
        Value::Object(fields) => {
            fields.values_mut().for_each(add_id_strings);
            let wanted = fields.iter().filter(|(key, field)| ID_FIELDS.contains(&key.as_str()) || is_large(field));
            let strings: Vec<_> =
                wanted.filter_map(|(key, field)| Some((format!("{key}_str"), as_strings(field)?))).collect();
            fields.extend(strings);
        }
        _ => {}
    }
}

fn is_large(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(is_large),
        _ => value.as_u64().is_some_and(|number| number > EXACT_MAX),
    }
}

/// `None` unless the value is a number, null, or a list of those.
fn as_strings(value: &Value) -> Option<Value> {
    match value {
        Value::Null => Some(Value::Null),
        Value::Number(number) => Some(number.to_string().into()),
        Value::Array(items) => items.iter().map(as_strings).collect::<Option<Vec<_>>>().map(Value::Array),
        _ => None,
    }
}

/// Adds `key` as text and, where the bytes are not UTF-8, `key_hex` with the exact ones.
pub fn put_bytes(object: &mut Value, key: &str, bytes: &[u8]) {
    object[key] = String::from_utf8_lossy(bytes).into();
    if std::str::from_utf8(bytes).is_err() {
        object[format!("{key}_hex")] = bytes.iter().map(|b| format!("{b:02x}")).collect::<String>().into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_id_that_a_double_could_round_also_appears_as_a_string() {
        let large = (1_u64 << 56) + 1;
        let mut object =
            serde_json::json!({"clients": [{"session": 7, "inode": null, "uid": 7}], "removed": [1, large]});
        add_id_strings(&mut object);
        let client = serde_json::json!({"session": 7, "session_str": "7", "inode": null, "inode_str": null, "uid": 7});
        let strings = ["1", "72057594037927937"];
        assert_eq!(object, serde_json::json!({"clients": [client], "removed": [1, large], "removed_str": strings}));
    }

    #[test]
    fn names_that_are_not_text_reach_json_exactly() {
        let mut object = serde_json::json!({});
        put_bytes(&mut object, "path", b"/a\xff");
        assert_eq!(object["path_hex"], "2f61ff");
        put_bytes(&mut object, "name", b"plain");
        assert!(object.get("name_hex").is_none());
    }
}
