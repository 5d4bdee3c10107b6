//! Glob patterns for one file name.
//!
//! globset takes only UTF-8 patterns and compares bytes, but names may be any bytes and `?` must match a whole
//! character. So the characters are divided into the intervals that a pattern can tell apart, and globset sees both
//! the pattern and the name as sequences of interval numbers.

use std::ops::RangeInclusive;

use globset::{GlobBuilder, GlobSet, GlobSetBuilder};

use crate::error::{Failure, Result};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Syntax {
    /// Cluster paths: characters, `{a,b}`, and backslash escapes inside `[...]` too.
    Hadoop,
    /// `find -name`: bytes, and no alternatives.
    Name,
    /// `find -iname`: characters in either case, and no alternatives.
    CaselessName,
}

#[derive(Clone, Debug)]
pub struct Pattern {
    syntax: Syntax,
    /// The first unit of each interval, in ascending order from 0.
    starts: Vec<u32>,
    glob: GlobSet,
}

enum Part {
    /// Text in globset's own syntax.
    Operator(&'static str),
    Set {
        negated: bool,
        ranges: Vec<RangeInclusive<u32>>,
    },
}

/// Bytes that are not part of a UTF-8 character are numbered from here, above all characters.
const STRAY_BYTES: u32 = char::MAX as u32 + 1;

/// The limit for the text that globset gets, which takes about 170 bytes of memory for each byte. A set can expand to every
/// interval, so the text can grow with the square of the pattern's length.
const ENCODED_BYTES_MAX: usize = 512 << 10;

/// How clearly a name in a cluster path is meant as a pattern.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Wildcards {
    /// Also for `a[1]`, `photos [2024]` and `{a}`, which would be pointless as patterns.
    None,
    /// Only `?` and plain sets, which are also common in names: `Why?`, `film [HD]`.
    Doubtful,
    Clear,
}

pub fn wildcards(name: &[u8]) -> Wildcards {
    let is_special = |unit: u32| u8::try_from(unit).is_ok_and(|byte| b"*?[]{}\\".contains(&byte));
    let units = units(name, Syntax::Hadoop);
    let (mut found, mut rest) = (Wildcards::None, &units[..]);
    while let Some((&unit, tail)) = rest.split_first() {
        rest = tail;
        let has = |units: &[u32], c: char| units.contains(&u32::from(c));
        let inside = || &tail[..tail.iter().rposition(|unit| *unit == u32::from('}')).unwrap_or(0)];
        found = found.max(match char::from_u32(unit) {
            Some('*') => Wildcards::Clear,
            Some('?') => Wildcards::Doubtful,
            Some('\\') if tail.first().copied().is_some_and(is_special) => Wildcards::Clear,
            // An open brace may be closed in a later name.
            Some('{') if has(inside(), ',') || !has(tail, '}') => Wildcards::Clear,
            Some('[') => match class(tail, true) {
                Some((Part::Set { negated, ranges }, after)) => {
                    rest = after;
                    let meet =
                        |a: &RangeInclusive<u32>, b: &RangeInclusive<u32>| a.start() <= b.end() && b.start() <= a.end();
                    let repeats = ranges.iter().enumerate().any(|(at, a)| ranges[..at].iter().any(|b| meet(a, b)));
                    let is_digit = |range: &RangeInclusive<u32>| {
                        range.start() == range.end() && (0x30..=0x39).contains(range.start())
                    };
                    let is_number = ranges.iter().all(is_digit) && !ranges.is_sorted_by_key(|range| *range.start());
                    if negated || ranges.iter().any(|range| is_special(*range.start())) {
                        Wildcards::Clear
                    } else if repeats || is_number || ranges.iter().any(RangeInclusive::is_empty) {
                        Wildcards::None
                    } else if ranges.iter().any(|range| range.start() < range.end()) {
                        Wildcards::Clear
                    } else if ranges.len() > 1 {
                        Wildcards::Doubtful
                    } else {
                        Wildcards::None
                    }
                }
                _ => Wildcards::None,
            },
            _ => Wildcards::None,
        });
    }
    found
}

impl Pattern {
    /// An unclosed `[` or `{` and a final backslash stand for themselves.
    pub fn new(pattern: &[u8], syntax: Syntax) -> Result<Pattern> {
        let units = units(pattern, syntax);
        let parts = parse(&units, syntax, syntax == Syntax::Hadoop);
        let mut starts = vec![0];
        for part in &parts {
            if let Part::Set { ranges, .. } = part {
                starts.extend(ranges.iter().flat_map(|range| [*range.start(), range.end() + 1]));
            }
        }
        starts.sort_unstable();
        starts.dedup();
        let too_complex = || Failure::usage("the pattern is too complex");
        let mut text = String::new();
        for part in &parts {
            text += &part.encode(&starts);
            if text.len() > ENCODED_BYTES_MAX {
                return Err(too_complex());
            }
        }
        let glob = GlobBuilder::new(&text).empty_alternates(true).build();
        let glob = glob.and_then(|glob| GlobSetBuilder::new().add(glob).build());
        Ok(Pattern { syntax, starts, glob: glob.map_err(|_| too_complex())? })
    }

    pub fn matches(&self, name: &[u8]) -> bool {
        let interval = |unit: u32| self.starts.partition_point(|start| *start <= unit) - 1;
        self.glob.is_match(units(name, self.syntax).into_iter().map(interval).map(symbol).collect::<String>())
    }
}

/// The leading `;` keeps `*` from ending in the middle of a symbol.
fn symbol(interval: usize) -> String {
    format!(";{interval:06x}")
}

impl Part {
    fn encode(&self, starts: &[u32]) -> String {
        match self {
            Part::Operator(text) => (*text).to_owned(),
            Part::Set { negated, ranges } => {
                let members: Vec<_> = members(ranges, *negated, starts).into_iter().map(symbol).collect();
                if members.is_empty() { "none".to_owned() } else { format!("{{{}}}", members.join(",")) }
            }
        }
    }
}

/// The intervals of a set, in ascending order.
fn members(ranges: &[RangeInclusive<u32>], negated: bool, starts: &[u32]) -> Vec<usize> {
    let interval = |unit: u32| starts.partition_point(|start| *start < unit);
    let ranges = ranges.iter().filter(|range| !range.is_empty());
    let mut spans: Vec<_> = ranges.map(|range| (interval(*range.start()), interval(range.end() + 1))).collect();
    spans.sort_unstable();
    let (mut members, mut next) = (Vec::new(), 0);
    for (start, end) in spans {
        members.extend(if negated { next..start } else { next.max(start)..end });
        next = next.max(end);
    }
    if negated {
        members.extend(next..starts.len());
    }
    members
}

/// What `?` matches one of.
fn units(text: &[u8], syntax: Syntax) -> Vec<u32> {
    if syntax == Syntax::Name {
        return text.iter().map(|byte| u32::from(*byte)).collect();
    }
    let fold = |c: char| if syntax == Syntax::CaselessName { c.to_lowercase().next().unwrap_or(c) } else { c };
    let mut units = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        units.extend(chunk.valid().chars().map(fold).map(u32::from));
        units.extend(chunk.invalid().iter().map(|byte| STRAY_BYTES + u32::from(*byte)));
    }
    units
}

fn parse(units: &[u32], syntax: Syntax, alternatives: bool) -> Vec<Part> {
    let literal = |unit: u32| Part::Set { negated: false, ranges: std::iter::once(unit..=unit).collect() };
    let (mut parts, mut rest, mut depth) = (Vec::new(), units, 0_usize);
    while let Some((&unit, tail)) = rest.split_first() {
        rest = tail;
        let part = match char::from_u32(unit) {
            Some('*') if matches!(parts.last(), Some(Part::Operator("*"))) => continue,
            Some('*') => Part::Operator("*"),
            Some('?') => Part::Operator(";??????"),
            Some('\\') if !tail.is_empty() => {
                rest = &tail[1..];
                literal(tail[0])
            }
            Some('[') => match class(tail, syntax == Syntax::Hadoop) {
                Some((set, after)) => {
                    rest = after;
                    set
                }
                None => literal(unit),
            },
            Some('{') if alternatives => {
                depth += 1;
                Part::Operator("{")
            }
            Some(',') if depth > 0 => Part::Operator(","),
            Some('}') if depth > 0 => {
                depth -= 1;
                Part::Operator("}")
            }
            _ => literal(unit),
        };
        parts.push(part);
    }
    if depth > 0 { parse(units, syntax, false) } else { parts }
}

/// Reads a class after its `[`; `None` if it is not closed. A `]` at its start is a member.
fn class(text: &[u32], escapes: bool) -> Option<(Part, &[u32])> {
    let is = |at: usize, c: char| text.get(at) == Some(&u32::from(c));
    let member = |at: &mut usize| {
        *at += 1 + usize::from(escapes && is(*at, '\\'));
        text.get(*at - 1).copied()
    };
    let negated = is(0, '!') || is(0, '^');
    let (mut at, mut ranges) = (usize::from(negated), Vec::new());
    while ranges.is_empty() || !is(at, ']') {
        let low = member(&mut at)?;
        let is_range = is(at, '-') && !is(at + 1, ']');
        at += usize::from(is_range);
        ranges.push(low..=if is_range { member(&mut at)? } else { low });
    }
    Some((Part::Set { negated, ranges }, &text[at + 1..]))
}

/// Splits a path at its first `{...}` that contains a slash, which no pattern for one name can match. Returns one path
/// for each alternative, or `None` if there is no such group.
pub fn split_alternatives(path: &[u8]) -> Option<Vec<Vec<u8>>> {
    // The positions of the outermost open brace and of its commas.
    let (mut marks, mut depth, mut escaped) = (Vec::new(), 0_usize, false);
    for (at, byte) in path.iter().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'{' => {
                if depth == 0 {
                    marks = vec![at];
                }
                depth += 1;
            }
            b',' if depth == 1 => marks.push(at),
            b'}' if depth == 1 && path[marks[0]..at].contains(&b'/') => {
                marks.push(at);
                let (before, after) = (&path[..marks[0]], &path[at + 1..]);
                return Some(marks.windows(2).map(|w| [before, &path[w[0] + 1..w[1]], after].concat()).collect());
            }
            b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(syntax: Syntax, cases: &[(&str, &str, bool)]) {
        for (pattern, name, expected) in cases {
            let matched = Pattern::new(pattern.as_bytes(), syntax).unwrap().matches(name.as_bytes());
            assert_eq!(matched, *expected, "{syntax:?} {pattern} {name}");
        }
    }

    #[test]
    fn every_syntax_has_the_wildcards_of_the_shell() {
        let cases = [
            ("*.rs", "main.rs", true),
            ("*.rs", "main.rss", false),
            ("*", ".hidden\n", true),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*c", "a-c-b", false),
            ("?", "x", true),
            ("?", "xy", false),
            ("[a-c]x", "bx", true),
            ("[!a-c]x", "bx", false),
            ("[^a-c]x", "dx", true),
            ("[c-a]", "b", false),
            ("[!c-a]", "b", true),
            ("[xa-eb-c]", "d", true),
            ("[xa-eb-c]", "f", false),
            ("[!xa-eb-c]", "d", false),
            ("[!xa-eb-c]", "f", true),
            ("[]]", "]", true),
            ("[a-]", "-", true),
            ("[x", "[x", true),
            ("[x-", "[x-", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("a\\", "a\\", true),
            ("**a**", "bab", true),
            ("{a,b", "{a,b", true),
            ("a},", "a},", true),
            ("", "a", false),
        ];
        for syntax in [Syntax::Hadoop, Syntax::Name, Syntax::CaselessName] {
            check(syntax, &cases);
        }
    }

    #[test]
    fn the_syntaxes_differ_in_alternatives_characters_and_case() {
        check(Syntax::Hadoop, &[("{a,b{c,*d}}e", "bxde", true), ("a{,b}", "a", true), ("{a,b}", "ab", false)]);
        check(Syntax::Hadoop, &[("?", "é", true), ("[^é]", "è", true), ("[α-ω]", "λ", true), ("[\\]]", "]", true)]);
        check(Syntax::Name, &[("{a,b}", "{a,b}", true), ("??", "é", true), ("[\\]", "\\", true), ("a", "A", false)]);
        check(Syntax::CaselessName, &[("É*.[a-z]D", "été.Md", true)]);
    }

    #[test]
    fn common_names_with_brackets_are_not_patterns() {
        for (expected, names) in [
            (Wildcards::None, &["a", "a[1]", "photos [2024]", "[2019]", "[2019-2024]", "{id}", "a\\b", "[x", "a]"][..]),
            (Wildcards::Doubtful, &["Why?", "film [HD]", "a[12]", "[1]?"]),
            (Wildcards::Clear, &["*", "a[1]*", "[0-9]", "[^a]", "[[]1]", "{a,b}", "{a", "a\\?", "{{a},b}"]),
        ] {
            names.iter().for_each(|name| assert_eq!(wildcards(name.as_bytes()), expected, "{name}"));
        }
    }

    #[test]
    fn patterns_and_names_need_not_be_utf8() {
        for syntax in [Syntax::Hadoop, Syntax::Name, Syntax::CaselessName] {
            let pattern = Pattern::new(b"\xff?*", syntax).unwrap();
            assert_eq!([b"\xff\xfe.", b"\xfe\xff."].map(|name| pattern.matches(name)), [true, false]);
        }
    }

    #[test]
    fn a_pattern_of_many_stars_ends_soon() {
        let pattern = [&b"*a".repeat(200)[..], b"b"].concat();
        assert!(!Pattern::new(&pattern, Syntax::Name).unwrap().matches(&[b'a'; 255]));
    }

    #[test]
    fn a_pattern_whose_sets_expand_too_far_is_refused() {
        let sets = |count| ('一'..).step_by(2).take(count).map(|c| format!("[!{c}]")).collect::<String>();
        assert!(Pattern::new(sets(50).as_bytes(), Syntax::CaselessName).unwrap().matches(&[b'a'; 50]));
        // The whole expansion would take 1.6 GB.
        let refusal = Pattern::new(sets(10_000).as_bytes(), Syntax::CaselessName).unwrap_err();
        assert_eq!(refusal.message(), "the pattern is too complex");
    }

    #[test]
    fn only_alternatives_with_a_slash_are_split() {
        let split = split_alternatives(b"{x,y}/{a/b,c{d,e}}/f").unwrap();
        assert_eq!(split, [&b"{x,y}/a/b/f"[..], b"{x,y}/c{d,e}/f"]);
        assert_eq!(split_alternatives(b"{a,b}/\\{c/d}"), None);
    }
}
