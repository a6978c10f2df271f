//! What a command prints: its results, its errors and its exit code.

mod failure;
mod output;
mod palette;
pub(crate) mod stderr;
mod table;
mod text;

pub(crate) use self::failure::{Failure, ignore_closed};
pub(crate) use self::output::Output;
pub(crate) use self::palette::{ColorChoice, Palette, Tone};
pub(crate) use self::table::{Cell, Table};
pub(crate) use self::text::{
    display_name, escape_backquotes, escape_controls, one_line, preview, rough_duration,
    shell_quote, shell_word, with_tenant_flag,
};
