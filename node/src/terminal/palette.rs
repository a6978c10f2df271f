//! Terminal colours for CLI output, honouring `--color` and `NO_COLOR`.

use clap::ValueEnum;
use clap::builder::styling::{AnsiColor, Style};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ColorChoice {
    Auto,
    Always,
    Never,
}

impl ColorChoice {
    /// Returns the palette for a stream, given whether that stream is a terminal.
    pub(crate) fn palette(self, is_terminal: bool) -> Palette {
        let env_allows_color = || std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let enabled = match self {
            Self::Auto => is_terminal && env_allows_color(),
            Self::Always => true,
            Self::Never => false,
        };
        Palette { enabled }
    }
}

/// The meaning of a piece of text, which determines its style.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    Strong,
    Good,
    Warning,
    Bad,
    Faint,
}

/// Applies ANSI styles to text, or leaves it unchanged if colour is disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Palette {
    pub(crate) enabled: bool,
}

impl Palette {
    pub(crate) fn paint(self, tone: Tone, text: &str) -> String {
        let style = match tone {
            _ if !self.enabled => return text.to_owned(),
            Tone::Plain => return text.to_owned(),
            Tone::Strong => Style::new().bold(),
            Tone::Good => AnsiColor::Green.on_default(),
            Tone::Warning => AnsiColor::Yellow.on_default(),
            Tone::Bad => AnsiColor::Red.on_default().bold(),
            Tone::Faint => Style::new().dimmed(),
        };
        format!("{style}{text}{style:#}")
    }
}
