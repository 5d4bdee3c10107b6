//! Text for people: escaping, shell quoting, plurals and wrapping.
//!
//! Escaped text stays on one line and cannot control the terminal. A wrapped command can still be copied and run.

use std::borrow::Cow;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use textwrap::core::{Word, display_width};
use textwrap::{Options, WordSeparator, WordSplitter};

use crate::units;

/// Control characters, and the characters that reorder or break a line on screen.
fn is_unsafe(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Makes text from a user, a file name or another process safe to print: it stays on one line and cannot control the
/// terminal.
pub fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unsafe) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        if is_unsafe(c) { escaped.extend(c.escape_default()) } else { escaped.push(c) }
    }
    escaped.into()
}

/// One word of a printed shell command. The result is printable, and a shell reads it back as exactly these bytes.
pub fn quote(word: impl AsRef<[u8]>) -> String {
    let word = word.as_ref();
    if let Ok(text) = str::from_utf8(word)
        && !text.contains(is_unsafe)
        && let Ok(quoted) = shlex::try_quote(text)
    {
        return quoted.into_owned();
    }
    // shlex would leave control bytes as they are. A quote is written in hex too, so the word stays one word even in a
    // shell that does not know `$'...'`.
    let mut quoted = String::from("$'");
    for &byte in word {
        if matches!(byte, b' '..=b'~') && !matches!(byte, b'\'' | b'\\') {
            quoted.push(byte.into());
        } else {
            let _ = write!(quoted, "\\x{byte:02x}");
        }
    }
    quoted + "'"
}

/// As `quote`, for a local path.
pub fn quote_path(path: &Path) -> String {
    quote(path.as_os_str().as_bytes())
}

/// `1 file`, `1,200 files`, `2 directories`. `noun` is singular and regular.
pub fn plural(count: impl TryInto<u64>, noun: &str) -> String {
    let count = count.try_into().unwrap_or(u64::MAX);
    let number = units::count(count);
    match noun.strip_suffix('y') {
        _ if count == 1 => format!("1 {noun}"),
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{number} {stem}ies"),
        _ if ["s", "x", "ch", "sh"].iter().any(|end| noun.ends_with(end)) => format!("{number} {noun}es"),
        _ => format!("{number} {noun}s"),
    }
}

/// The columns that `text` takes on screen. Colour codes take none.
pub fn width(text: &str) -> usize {
    display_width(text)
}

/// Wraps a paragraph at spaces. The first line starts with `label`, and the others are indented to match. A word or a
/// command in backticks is never split: if it is too long, it gets a line of its own. `None` means no limit.
pub fn wrap(label: &str, text: &str, columns: Option<usize>) -> String {
    let Some(columns) = columns else { return format!("{label}{text}") };
    let indent = " ".repeat(width(label));
    let options = Options::new(columns)
        .initial_indent(label)
        .subsequent_indent(&indent)
        .break_words(false)
        .word_splitter(WordSplitter::NoHyphenation)
        .word_separator(WordSeparator::Custom(|line| Box::new(words(line).into_iter().map(Word::from))));
    textwrap::fill(text, options)
}

/// The words of a line, each with the spaces after it. Text in backticks counts as one word.
fn words(line: &str) -> Vec<&str> {
    let (mut words, mut start) = (Vec::new(), 0);
    let (mut in_command, mut in_quotes, mut after_space) = (false, None, false);
    for (at, c) in line.char_indices() {
        if after_space && c != ' ' {
            words.push(&line[start..at]);
            start = at;
        }
        match (c, in_quotes) {
            (_, Some(open)) if c == open => in_quotes = None,
            ('\'' | '"', None) if in_command => in_quotes = Some(c),
            ('`', None) => in_command = !in_command,
            _ => {}
        }
        after_space = c == ' ' && !in_command;
    }
    words.push(&line[start..]);
    words
}

/// Wraps a shell command between its words, with backslashes, so that it can still be copied and run.
pub fn command(indent: &str, command: &str, columns: Option<usize>) -> String {
    let (mut text, mut used, mut start) = (indent.to_owned(), width(indent), 0);
    // A space separates words if the text before it is complete: no quote is open.
    let spaces = command.match_indices(' ').map(|(at, _)| at).filter(|at| shlex::split(&command[..*at]).is_some());
    for end in spaces.chain([command.len()]) {
        let word = &command[start..end];
        let continuation = if end < command.len() { 2 } else { 0 };
        if start > 0 && columns.is_some_and(|columns| used + width(word) + continuation > columns) {
            let _ = write!(text, " \\\n{indent} ");
            used = width(indent) + 1;
        }
        text.push_str(word);
        (used, start) = (used + width(word), end);
    }
    text
}

/// Escapes and wraps text of several lines under one label. A line that starts with a space is preformatted, such as a
/// command or an excerpt of a file, and is not wrapped.
pub fn block(label: &str, text: &str, columns: Option<usize>) -> String {
    let indent = " ".repeat(width(label));
    let lines = text.split('\n').enumerate().map(|(at, line)| {
        wrap(if at == 0 { label } else { &indent }, &escape(line), columns.filter(|_| !line.starts_with(' ')))
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_text_is_one_printable_line() {
        assert_eq!(escape("a\nb\x1b[2J\u{9b}\u{202e}"), r"a\nb\u{1b}[2J\u{9b}\u{202e}");
        assert_eq!(escape("résumé 'x'.txt"), "résumé 'x'.txt");
    }

    #[test]
    fn a_shell_reads_a_quoted_word_back_exactly() {
        let words: [&[u8]; 10] =
            [b"/a /b", b"", b"$(echo x)", b"it's", b"`x`", b"a\nb'\\", b"\x1b[2Jf", b"\xff1", b"*", "é!~".as_bytes()];
        for word in words {
            let quoted = quote(word);
            assert_eq!(escape(&quoted), quoted);
            let script = format!("set -- {quoted}; printf %s $# \"$1\"");
            let printed = std::process::Command::new("bash").args(["-c", &script]).output().unwrap().stdout;
            assert_eq!(printed, [b"1", word].concat(), "{quoted}");
        }
        assert_eq!(quote_path(Path::new("./dfs-data/dn2.start")), "./dfs-data/dn2.start");
    }

    #[test]
    fn nouns_agree_with_their_count() {
        assert_eq!([plural(0, "file"), plural(1, "file"), plural(1200, "file")], ["0 files", "1 file", "1,200 files"]);
        assert_eq!([plural(2, "copy"), plural(2, "day"), plural(2, "process")], ["2 copies", "2 days", "2 processes"]);
    }

    #[test]
    fn a_wrapped_command_has_the_same_words() {
        let line = "dfs volume replace dn1 '/mnt/my new disk' --id 4";
        for columns in 24..60 {
            let wrapped = command("  ", line, Some(columns));
            assert!(wrapped.lines().all(|line| width(line) <= columns), "{wrapped}");
            assert_eq!(shlex::split(&wrapped.replace("\\\n", "")), shlex::split(line));
        }
    }

    #[test]
    fn wrapping_splits_neither_words_nor_commands() {
        let text = "run `dfs rm -r 'a` b'` to remove the well-known ./dfs-data/dn2.start, if it's there";
        for columns in 1..100 {
            let wrapped = wrap("hint: ", text, Some(columns));
            assert!(wrapped.contains("`dfs rm -r 'a` b'`"), "{wrapped}");
            assert!(wrapped.split_whitespace().skip(1).eq(text.split_whitespace()), "{wrapped}");
            assert!(wrapped.lines().all(|line| width(line) <= columns.max(27)), "{wrapped}");
        }
        assert_eq!(wrap("hint: ", text, None), format!("hint: {text}"));
        assert_eq!(block("a: ", "b c\n  d e\x07", Some(4)), "a: b\n   c\n     d e\\u{7}");
    }
}
