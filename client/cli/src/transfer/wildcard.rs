//! The wildcards of rsync's patterns. They work on bytes, and only `**` matches a slash.

#[derive(Clone, Debug)]
pub struct Wildcard(Vec<Token>);

#[derive(Clone, Debug)]
enum Token {
    Byte(u8),
    /// `?` or `[...]`.
    Set(Box<[bool; 256]>),
    Star,
    DoubleStar,
}

impl Wildcard {
    pub fn new(pattern: &[u8]) -> Result<Wildcard, String> {
        // Without a wildcard, a backslash is an ordinary character.
        let escapes = pattern.iter().any(|byte| b"*?[".contains(byte));
        let (mut tokens, mut rest) = (Vec::new(), pattern);
        loop {
            let token;
            (token, rest) = match rest {
                [] => return Ok(Wildcard(tokens)),
                [b'*', b'*', ..] => (Token::DoubleStar, &rest[rest.iter().take_while(|byte| **byte == b'*').count()..]),
                [b'*', tail @ ..] => (Token::Star, tail),
                [b'?', tail @ ..] => (Token::Set(Box::new([true; 256])), tail),
                [b'[', tail @ ..] => set(tail)?,
                [b'\\'] if escapes => return Err("the pattern ends in a backslash; write `\\\\` for one".into()),
                [b'\\', byte, tail @ ..] if escapes => (Token::Byte(*byte), tail),
                [byte, tail @ ..] => (Token::Byte(*byte), tail),
            };
            tokens.push(token);
        }
    }

    /// Takes time in proportion to the product of both lengths.
    pub fn matches(&self, text: &[u8]) -> bool {
        // Most patterns fail at a literal first or last byte.
        let differs =
            |token: Option<&Token>, byte: Option<&u8>| matches!(token, Some(Token::Byte(own)) if Some(own) != byte);
        if differs(self.0.first(), text.first()) || differs(self.0.last(), text.last()) {
            return false;
        }
        // Whether the tokens so far match each prefix of the text.
        let mut reached = vec![false; text.len() + 1];
        reached[0] = true;
        for token in &self.0 {
            let takes = |byte: u8| match token {
                Token::Byte(own) => byte == *own,
                Token::Set(members) => byte != b'/' && members[usize::from(byte)],
                Token::Star => byte != b'/',
                Token::DoubleStar => true,
            };
            if matches!(token, Token::Star | Token::DoubleStar) {
                for (at, byte) in text.iter().enumerate() {
                    reached[at + 1] |= reached[at] && takes(*byte);
                }
            } else {
                for (at, byte) in text.iter().enumerate().rev() {
                    reached[at + 1] = reached[at] && takes(*byte);
                }
                reached[0] = false;
            }
        }
        reached[text.len()]
    }
}

/// Reads a set after its `[`, and returns what follows it.
fn set(text: &[u8]) -> Result<(Token, &[u8]), String> {
    let is_negated = matches!(text.first(), Some(b'!' | b'^'));
    let inside = &text[usize::from(is_negated)..];
    // `low` is the last member if it can start a range.
    let (mut members, mut rest, mut low) = (Box::new([is_negated; 256]), inside, None);
    loop {
        let mut add = |byte: u8| members[usize::from(byte)] = !is_negated;
        if let Some((name, tail)) = class_name(rest) {
            let is_member = class(name).ok_or_else(|| format!("`[:{}:]` is not a class", name.escape_ascii()))?;
            (0..=u8::MAX).filter(is_member).for_each(add);
            (rest, low) = (tail, None);
            continue;
        }
        (rest, low) = match (rest, low) {
            ([], _) => return Err("a `[` is not closed; write `\\[` for the character itself".into()),
            ([b']', tail @ ..], _) if rest.len() < inside.len() => return Ok((Token::Set(members), tail)),
            ([b'-', b'\\', high, tail @ ..] | [b'-', high, tail @ ..], Some(low)) if rest[1] != b']' => {
                (low..=*high).for_each(add);
                (tail, None)
            }
            ([b'\\', byte, tail @ ..] | [byte, tail @ ..], _) => {
                add(*byte);
                (tail, Some(*byte))
            }
        };
    }
}

/// The name in a leading `[:name:]`, and what follows.
fn class_name(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let text = text.strip_prefix(b"[:")?;
    let end = text.iter().position(|byte| *byte == b']')?;
    Some((text[..end].strip_suffix(b":")?, &text[end + 1..]))
}

fn class(name: &[u8]) -> Option<fn(&u8) -> bool> {
    Some(match name {
        b"alnum" => u8::is_ascii_alphanumeric,
        b"alpha" => u8::is_ascii_alphabetic,
        b"blank" => |byte: &u8| b" \t".contains(byte),
        b"cntrl" => u8::is_ascii_control,
        b"digit" => u8::is_ascii_digit,
        b"graph" => u8::is_ascii_graphic,
        b"lower" => u8::is_ascii_lowercase,
        b"print" => |byte: &u8| (b' '..=b'~').contains(byte),
        b"punct" => u8::is_ascii_punctuation,
        b"space" => |byte: &u8| matches!(byte, b' ' | b'\t'..=b'\r'),
        b"upper" => u8::is_ascii_uppercase,
        b"xdigit" => u8::is_ascii_hexdigit,
        _ => return None,
    })
}
