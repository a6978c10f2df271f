//! Renders aligned, optionally coloured text tables for CLI output.

use std::fmt::Display;

use super::palette::{Palette, Tone};
use super::text::one_line;

/// The maximum width of a column, in characters. A wider cell, such as a very long topic, overflows
/// its column instead of widening every row.
const MAX_COLUMN_WIDTH: usize = 200;

/// One line of text, with control characters replaced by spaces. An empty cell is shown as `-`.
#[derive(Debug)]
pub(crate) struct Cell {
    text: String,
    tone: Tone,
}

impl Cell {
    pub(crate) fn new(text: &str, tone: Tone) -> Self {
        let mut text = one_line(text);
        if text.is_empty() {
            text.push('-');
        }
        Self { text, tone }
    }

    pub(crate) fn optional(value: Option<impl Display>) -> Self {
        value.map_or_else(|| Self::from(""), Self::from)
    }

    fn width(&self) -> usize {
        self.text.chars().count()
    }
}

impl<T: Display> From<T> for Cell {
    fn from(value: T) -> Self {
        Self::new(&value.to_string(), Tone::Plain)
    }
}

#[derive(Debug, Clone, Copy)]
enum Align {
    Left,
    Right,
}

/// A table with one row per item. A column is a header and a function from an item to its cell.
#[derive(Debug)]
pub(crate) struct Table<'a, T> {
    items: &'a [T],
    /// The first cell of each column is its header.
    columns: Vec<(Align, Vec<Cell>)>,
}

impl<'a, T> Table<'a, T> {
    pub(crate) fn new(items: &'a [T]) -> Self {
        let columns = Vec::new();
        Self { items, columns }
    }

    /// Appends a left-aligned column.
    pub(crate) fn left<C: Into<Cell>>(self, header: &str, cell: impl Fn(&'a T) -> C) -> Self {
        self.column(Align::Left, header, cell)
    }

    /// Appends a right-aligned column.
    pub(crate) fn right<C: Into<Cell>>(self, header: &str, cell: impl Fn(&'a T) -> C) -> Self {
        self.column(Align::Right, header, cell)
    }

    fn column<C: Into<Cell>>(
        mut self,
        align: Align,
        header: &str,
        cell: impl Fn(&'a T) -> C,
    ) -> Self {
        let mut cells = vec![Cell::new(header, Tone::Strong)];
        for item in self.items {
            cells.push(cell(item).into());
        }
        self.columns.push((align, cells));
        self
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Renders the header and rows, with two spaces between columns and no trailing spaces.
    pub(crate) fn render(&self, palette: Palette) -> String {
        let mut lines = vec![String::new(); self.items.len() + 1];
        for (align, cells) in &self.columns {
            let widths = cells.iter().map(Cell::width);
            let width = widths
                .filter(|width| *width <= MAX_COLUMN_WIDTH)
                .max()
                .unwrap_or(0);
            for (line, cell) in lines.iter_mut().zip(cells) {
                let padding = " ".repeat(width.saturating_sub(cell.width()));
                let painted = palette.paint(cell.tone, &cell.text);
                line.extend(match align {
                    Align::Left => [painted.as_str(), padding.as_str(), "  "],
                    Align::Right => [padding.as_str(), painted.as_str(), "  "],
                });
            }
        }
        lines
            .iter()
            .flat_map(|line| [line.trim_end(), "\n"])
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_widest_cell() {
        let rows = [("a", Some(1234), "x"), ("é\nlong", None, "")];
        let table = Table::new(&rows)
            .left("NAME", |row| row.0)
            .right("N", |row| Cell::optional(row.1))
            .left("END", |row| row.2);
        let plain = Palette { enabled: false };
        let expected = "NAME       N  END\na       1234  x\né long     -  -\n";
        assert_eq!(table.render(plain), expected);
    }

    #[test]
    fn very_wide_cell_does_not_widen_other_rows() {
        let rows = ["a".to_owned(), "b".repeat(60_000)];
        let table = Table::new(&rows).left("A", |row| row).left("B", |_| "y");
        let text = table.render(Palette { enabled: false });
        assert_eq!(text, format!("A  B\na  y\n{}  y\n", rows[1]));
    }

    #[test]
    fn colour_does_not_affect_alignment() {
        let table = Table::new(&["x"])
            .left("A", |text| Cell::new(text, Tone::Bad))
            .left("B", |_| "y");
        let mut plain = table.render(Palette { enabled: true });
        // Strip the ANSI escape sequences, each of which runs from ESC to `m`.
        while let Some(start) = plain.find('\u{1b}') {
            let end = start + plain[start..].find('m').unwrap();
            plain.replace_range(start..=end, "");
        }
        assert_eq!(plain, "A  B\nx  y\n");
    }
}
