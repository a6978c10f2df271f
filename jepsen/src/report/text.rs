//! Text formatting for the HTML report and its SVG charts.

use std::fmt::{self, Display, Write};

use quorate_checkers::history::Micros;

/// Displays a value with HTML and XML special characters escaped.
pub(super) struct Escaped<T>(pub(super) T);

impl<T: Display> Display for Escaped<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.to_string().chars() {
            match character {
                '&' => formatter.write_str("&amp;")?,
                '<' => formatter.write_str("&lt;")?,
                '>' => formatter.write_str("&gt;")?,
                '"' => formatter.write_str("&quot;")?,
                '\'' => formatter.write_str("&#39;")?,
                // XML forbids most control characters, even as character references.
                character if character.is_control() && character != '\n' => {
                    formatter.write_char('\u{fffd}')?;
                }
                character => formatter.write_char(character)?,
            }
        }
        Ok(())
    }
}

pub(super) fn format_seconds(micros: Micros) -> String {
    format!("{:.3} s", micros as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_and_control_characters_are_escaped() {
        let hostile = "<script>'&\"\u{7}";
        let expected = "&lt;script&gt;&#39;&amp;&quot;\u{fffd}";
        assert_eq!(Escaped(hostile).to_string(), expected);
    }
}
