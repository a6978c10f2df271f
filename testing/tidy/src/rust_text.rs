//! Splits Rust source into code and comments, line by line.
//!
//! This lets style rules search for a word without matching inside string literals. The scanner
//! recognises only strings, character literals and comments; it is not a parser.

/// One source line. In `code`, string contents are replaced by spaces, so that columns and quotes
/// keep their positions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Line {
    pub code: String,
    pub comment: String,
    /// Whether the comment is a doc comment (`///`, `//!`, `/**` or `/*!`).
    pub is_doc_comment: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Code,
    LineComment,
    BlockComment { depth: usize },
    Str,
    RawStr { hashes: usize },
}

struct Scanner {
    characters: Vec<char>,
    position: usize,
    mode: Mode,
    /// Whether the most recently opened comment is a doc comment. A block comment carries this over
    /// to its following lines.
    in_doc_comment: bool,
    line: Line,
    lines: Vec<Line>,
}

/// Splits each line of `source` into its code and its comment.
pub fn lines(source: &str) -> Vec<Line> {
    let mut scanner = Scanner {
        characters: source.chars().collect(),
        position: 0,
        mode: Mode::Code,
        in_doc_comment: false,
        line: Line::default(),
        lines: Vec::new(),
    };
    while scanner.position < scanner.characters.len() {
        scanner.step();
    }
    scanner.end_line();
    scanner.lines
}

impl Scanner {
    fn step(&mut self) {
        let character = self.characters[self.position];
        if character == '\n' {
            if self.mode == Mode::LineComment {
                self.mode = Mode::Code;
            }
            self.position += 1;
            self.end_line();
            return;
        }
        match self.mode {
            Mode::Code => self.step_code(character),
            Mode::LineComment => self.take_comment(1),
            Mode::BlockComment { depth } => self.step_block_comment(depth),
            Mode::Str => self.step_string(character),
            Mode::RawStr { hashes } => self.step_raw_string(character, hashes),
        }
    }

    fn end_line(&mut self) {
        self.lines.push(std::mem::take(&mut self.line));
        if matches!(self.mode, Mode::BlockComment { .. }) {
            self.line.is_doc_comment = self.in_doc_comment;
        }
    }

    fn step_code(&mut self, character: char) {
        if self.starts_with("//") || self.starts_with("/*") {
            self.enter_comment();
        } else if character == '"' {
            self.take_code(1);
            self.mode = Mode::Str;
        } else if let Some(hashes) = self.raw_string_hashes() {
            // Consume the `r`, the hashes and the opening quote.
            self.take_code(hashes + 2);
            self.mode = Mode::RawStr { hashes };
        } else if character == '\'' {
            self.take_code(1);
            self.skip_character_literal();
        } else {
            self.take_code(1);
        }
    }

    fn enter_comment(&mut self) {
        let is_block = self.starts_with("/*");
        // Like rustc, treat `////` and `/***` as ordinary comments.
        self.in_doc_comment = if is_block {
            (self.starts_with("/**") && !self.starts_with("/***") && !self.starts_with("/**/"))
                || self.starts_with("/*!")
        } else {
            (self.starts_with("///") && !self.starts_with("////")) || self.starts_with("//!")
        };
        self.line.is_doc_comment |= self.in_doc_comment;
        self.mode = if is_block {
            Mode::BlockComment { depth: 1 }
        } else {
            Mode::LineComment
        };
        self.position += 2;
    }

    fn step_block_comment(&mut self, depth: usize) {
        if self.starts_with("/*") {
            self.mode = Mode::BlockComment { depth: depth + 1 };
            self.position += 2;
        } else if self.starts_with("*/") {
            self.mode = match depth {
                1 => Mode::Code,
                _ => Mode::BlockComment { depth: depth - 1 },
            };
            self.position += 2;
        } else {
            self.take_comment(1);
        }
    }

    fn step_string(&mut self, character: char) {
        match character {
            // Blank an escape as a whole, unless it escapes a newline, which `step` must still see.
            '\\' if self.characters.get(self.position + 1) != Some(&'\n') => self.blank(2),
            '"' => {
                self.take_code(1);
                self.mode = Mode::Code;
            }
            _ => self.blank(1),
        }
    }

    fn step_raw_string(&mut self, character: char, hashes: usize) {
        let closing_hashes = self.characters[self.position + 1..]
            .iter()
            .take_while(|&&next| next == '#')
            .count();
        if character == '"' && closing_hashes >= hashes {
            self.take_code(1 + hashes);
            self.mode = Mode::Code;
        } else {
            self.blank(1);
        }
    }

    /// If a raw string (`r"`, `r#"`, `br##"`) starts here, returns its number of hashes.
    fn raw_string_hashes(&self) -> Option<usize> {
        if self.characters[self.position] != 'r' {
            return None;
        }
        let before = self
            .position
            .checked_sub(1)
            .map(|index| self.characters[index]);
        // An `r` inside an identifier starts no raw string, except after the prefix `b` or `c`.
        if before.is_some_and(is_word_char) {
            let two_before = self
                .position
                .checked_sub(2)
                .map(|index| self.characters[index]);
            if !matches!(before, Some('b' | 'c')) || two_before.is_some_and(is_word_char) {
                return None;
            }
        }
        let rest = &self.characters[self.position + 1..];
        let hashes = rest.iter().take_while(|&&next| next == '#').count();
        (rest.get(hashes) == Some(&'"')).then_some(hashes)
    }

    /// Called after a `'`. Blanks a character literal, but leaves a lifetime as code.
    fn skip_character_literal(&mut self) {
        let rest = &self.characters[self.position..];
        match rest {
            ['\\', ..] => {
                // Look for the closing quote after the backslash and the escaped character, which
                // may be a quote itself.
                let length = rest
                    .iter()
                    .skip(2)
                    .position(|&next| next == '\'')
                    .unwrap_or(0);
                self.blank(length + 2);
                self.take_code(1);
            }
            [_, '\'', ..] => {
                self.blank(1);
                self.take_code(1);
            }
            _ => {}
        }
    }

    fn starts_with(&self, text: &str) -> bool {
        let rest = &self.characters[self.position..];
        text.chars().count() <= rest.len() && text.chars().zip(rest).all(|(a, &b)| a == b)
    }

    fn take_code(&mut self, count: usize) {
        let end = (self.position + count).min(self.characters.len());
        self.line.code.extend(&self.characters[self.position..end]);
        self.position = end;
    }

    fn take_comment(&mut self, count: usize) {
        let end = (self.position + count).min(self.characters.len());
        self.line
            .comment
            .extend(&self.characters[self.position..end]);
        self.position = end;
    }

    /// Consumes `count` characters and appends spaces to the line's code in their place.
    fn blank(&mut self, count: usize) {
        let end = (self.position + count).min(self.characters.len());
        self.line
            .code
            .extend(std::iter::repeat_n(' ', end - self.position));
        self.position = end;
    }
}

pub fn is_word_char(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// The byte offsets at which `word` occurs as a whole word.
pub fn word_positions<'a>(text: &'a str, word: &'a str) -> impl Iterator<Item = usize> + 'a {
    text.match_indices(word)
        .map(|(offset, _)| offset)
        .filter(move |&offset| {
            let before = text[..offset].chars().next_back();
            let after = text[offset + word.len()..].chars().next();
            !before.is_some_and(is_word_char) && !after.is_some_and(is_word_char)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(source: &str) -> Vec<(String, String)> {
        lines(source)
            .into_iter()
            .map(|line| (line.code, line.comment))
            .collect()
    }

    #[test]
    fn strings_are_blanked_and_comments_separated() {
        let scanned = split("let a = \"dbg!(\"; // TODO\nb();");
        assert_eq!(scanned[0].0, "let a = \"     \"; ");
        assert_eq!(scanned[0].1, " TODO");
        assert_eq!(scanned[1].0, "b();");
    }

    #[test]
    fn raw_strings_end_only_at_their_hashes() {
        let scanned = split("let a = r#\"one \" // two\"#; // three");
        assert!(!scanned[0].0.contains("two"));
        assert_eq!(scanned[0].1, " three");
        let bytes = split("let a = br\"// no\"; // yes");
        assert_eq!(bytes[0].1, " yes");
        let name = split("let bar = for_r\"x\"; // end");
        assert_eq!(name[0].1, " end");
    }

    #[test]
    fn quote_literal_or_lifetime_does_not_start_a_string() {
        let scanned = split("let a = '\"'; fn f<'a>(x: &'a str) {} // end");
        assert_eq!(scanned[0].1, " end");
        let escaped = split(r"let a = '\''; let b = '\\'; let c = '\u{1F600}'; // end");
        assert_eq!(escaped[0].1, " end");
    }

    #[test]
    fn block_comments_nest_and_span_lines() {
        let scanned = split("a /* one /* two */\nthree */ b");
        assert_eq!(scanned[0].0, "a ");
        assert_eq!(scanned[1].0, " b");
        assert_eq!(scanned[1].1, "three ");
    }

    #[test]
    fn escaped_newline_preserves_line_count() {
        let scanned = split("let a = \"one \\\n two\"; // end");
        assert_eq!(scanned.len(), 2);
        assert_eq!(scanned[1].1, " end");
    }

    #[test]
    fn doc_comments_are_distinguished_from_ordinary_comments() {
        let scanned =
            lines("/// doc\n//! doc\n// plain\n//// plain\n/** doc\nmore */\n/* plain */");
        let flags: Vec<bool> = scanned.iter().map(|line| line.is_doc_comment).collect();
        assert_eq!(flags, [true, true, false, false, true, true, false]);
    }

    #[test]
    fn word_positions_matches_only_whole_words() {
        let contains_word = |text: &str, word: &str| word_positions(text, word).next().is_some();
        assert!(contains_word("see TODO.", "TODO"));
        assert!(!contains_word("TODOS", "TODO"));
        assert!(!contains_word("XXXXXX", "XXX"));
    }
}
