//! Renders aligned, optionally coloured text tables for CLI output.

use super::palette::{Palette, Tone};
use super::text::one_line;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Align {
    Left,
    Right,
}

/// One line of text, with control characters replaced by spaces. An empty cell is shown as `-`.
#[derive(Debug)]
pub(crate) struct Cell {
    text: String,
    /// Selects the colour or emphasis that the `Palette` applies to the text.
    tone: Tone,
}

impl Cell {
    pub(crate) fn new(text: impl AsRef<str>) -> Self {
        Self::with_tone(text, Tone::Plain)
    }

    pub(super) fn with_tone(text: impl AsRef<str>, tone: Tone) -> Self {
        let text = one_line(text.as_ref());
        Self {
            text: if text.is_empty() {
                "-".to_owned()
            } else {
                text
            },
            tone,
        }
    }

    /// Creates a cell from an optional value; `None` is shown as `-`.
    pub(crate) fn optional(value: Option<impl ToString>) -> Self {
        Self::new(value.map(|value| value.to_string()).unwrap_or_default())
    }

    fn width(&self) -> usize {
        self.text.chars().count()
    }
}

#[derive(Debug)]
pub(crate) struct Table {
    columns: Vec<(&'static str, Align)>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    pub(crate) fn new(columns: &[(&'static str, Align)]) -> Self {
        Self {
            columns: columns.to_vec(),
            rows: Vec::new(),
        }
    }

    pub(crate) fn push_row(&mut self, cells: Vec<Cell>) {
        assert_eq!(
            cells.len(),
            self.columns.len(),
            "a row must have one cell per column"
        );
        self.rows.push(cells);
    }

    /// Renders the header and rows, with two spaces between columns and no trailing spaces.
    pub(super) fn render(&self, palette: Palette) -> String {
        let columns = self.columns.iter();
        let header = columns.map(|(name, _)| Cell::with_tone(name, Tone::Strong));
        let header: Vec<_> = header.collect();
        let all_rows = || std::iter::once(&header).chain(&self.rows);
        let column_width =
            |column: usize| all_rows().map(|row| row[column].width()).max().unwrap_or(0);
        let widths: Vec<_> = (0..self.columns.len()).map(column_width).collect();
        let mut text = String::new();
        for row in all_rows() {
            text.push_str(&self.render_row(row, &widths, palette));
            text.push('\n');
        }
        text
    }

    fn render_row(&self, row: &[Cell], widths: &[usize], palette: Palette) -> String {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            let padding = " ".repeat(widths[column] - cell.width());
            let painted = palette.paint(cell.tone, &cell.text);
            let is_last = column + 1 == row.len();
            match self.columns[column].1 {
                Align::Right => line.extend([padding.as_str(), &painted]),
                Align::Left if is_last => line.push_str(&painted),
                Align::Left => line.extend([painted.as_str(), &padding]),
            }
            if !is_last {
                line.push_str("  ");
            }
        }
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_widest_cell() {
        let mut table = Table::new(&[
            ("NAME", Align::Left),
            ("N", Align::Right),
            ("END", Align::Left),
        ]);
        table.push_row(vec![
            Cell::new("a"),
            Cell::optional(Some(1234)),
            Cell::new("x"),
        ]);
        table.push_row(vec![
            Cell::new("é\nlong"),
            Cell::optional(None::<u64>),
            Cell::new(""),
        ]);
        let plain = Palette { enabled: false };
        let expected = "NAME       N  END\na       1234  x\né long     -  -\n";
        assert_eq!(table.render(plain), expected);
    }

    #[test]
    fn colour_does_not_affect_alignment() {
        let mut table = Table::new(&[("A", Align::Left), ("B", Align::Left)]);
        table.push_row(vec![Cell::with_tone("x", Tone::Bad), Cell::new("y")]);
        let painted = table.render(Palette { enabled: true });
        let mut plain = painted;
        // Strip the ANSI escape sequences, each of which runs from ESC to `m`.
        while let Some(start) = plain.find('\u{1b}') {
            let end = start + plain[start..].find('m').unwrap();
            plain.replace_range(start..=end, "");
        }
        assert_eq!(plain, "A  B\nx  y\n");
    }
}
