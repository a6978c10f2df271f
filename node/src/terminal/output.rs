//! The CLI prints everything through `Output`: results to stdout, and errors, warnings, notes and
//! hints to stderr.
//!
//! Messages may contain text from other nodes, so `one_line` replaces control characters to
//! keep escape sequences from reaching the terminal.

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use quorate_admin::api::{Code, Problem, Secret};
use serde::Serialize;

use super::failure::Failure;
use super::palette::{ColorChoice, Palette, Tone};
use super::stderr::Stderr;
use super::table::Table;
use super::text::{escape_controls, one_line, with_tenant_flag};

#[derive(Debug)]
pub(crate) struct Output {
    /// Colours for stdout.
    pub(crate) palette: Palette,
    stderr_palette: Palette,
    pub(crate) stdout_is_terminal: bool,
    stderr_is_terminal: bool,
    /// Added to the commands that hints suggest.
    tenant: Option<String>,
}

impl Output {
    pub(crate) fn new(choice: ColorChoice) -> Self {
        let stdout_is_terminal = io::stdout().is_terminal();
        let stderr_is_terminal = io::stderr().is_terminal();
        Self {
            palette: choice.palette(stdout_is_terminal),
            stderr_palette: choice.palette(stderr_is_terminal),
            stdout_is_terminal,
            stderr_is_terminal,
            tenant: None,
        }
    }

    pub(crate) fn in_tenant(self, tenant: Option<String>) -> Self {
        Self { tenant, ..self }
    }

    fn suggestion(&self, text: &str) -> String {
        match &self.tenant {
            Some(tenant) => with_tenant_flag(text, tenant),
            None => text.to_owned(),
        }
    }

    /// Returns whether both streams are terminals, so that progress can be animated.
    pub(crate) fn is_interactive(&self) -> bool {
        self.stdout_is_terminal && self.stderr_is_terminal
    }

    /// Writes `text` to stdout without adding a newline.
    pub(crate) fn text(&self, text: &str) -> Result<(), Failure> {
        write_stdout(text.as_bytes())
    }

    /// Writes `bytes` unchanged to a pipe or file, and with control characters escaped to a
    /// terminal.
    pub(crate) fn untrusted(&self, bytes: &[u8]) -> Result<(), Failure> {
        if self.stdout_is_terminal {
            self.text(&escape_controls(bytes))
        } else {
            write_stdout(bytes)
        }
    }

    pub(crate) fn line(&self, line: &str) -> Result<(), Failure> {
        self.text(&format!("{line}\n"))
    }

    pub(crate) fn table<T>(&self, table: &Table<'_, T>) -> Result<(), Failure> {
        self.text(&table.render(self.palette))
    }

    pub(crate) fn json(&self, value: &impl Serialize) -> Result<(), Failure> {
        self.write_json(serde_json::to_string_pretty(value))
    }

    /// Prints `value` on one line, as an element of a stream.
    pub(crate) fn json_line(&self, value: &impl Serialize) -> Result<(), Failure> {
        self.write_json(serde_json::to_string(value))
    }

    fn write_json(&self, json: serde_json::Result<String>) -> Result<(), Failure> {
        let json = json.map_err(|error| {
            Failure::internal(format!("cannot serialise the output as JSON: {error}"))
        })?;
        let mut text = String::with_capacity(json.len());
        for ch in json.chars() {
            match ch {
                // JSON permits these control characters in strings, but terminals interpret them.
                '\u{7f}'..='\u{9f}' => text.push_str(&format!("\\u{:04x}", u32::from(ch))),
                _ => text.push(ch),
            }
        }
        self.line(&text)
    }

    /// Prints `response` if `json` is set, and otherwise `table`, or `if_empty` if it has no rows.
    pub(crate) fn list<T>(
        &self,
        json: bool,
        response: &impl Serialize,
        table: &Table<'_, T>,
        if_empty: &str,
    ) -> Result<(), Failure> {
        if json {
            self.json(response)
        } else if table.is_empty() {
            self.line(&self.suggestion(if_empty))
        } else {
            self.table(table)
        }
    }

    /// Prints `response` if `json` is set, and otherwise one `name value` line per field.
    pub(crate) fn details(
        &self,
        json: bool,
        response: &impl Serialize,
        fields: &[(&str, String)],
    ) -> Result<(), Failure> {
        if json {
            return self.json(response);
        }
        let line = |(name, value): &(&str, String)| format!("{name:<14} {}\n", one_line(value));
        self.text(&fields.iter().map(line).collect::<String>())
    }

    /// Prints `response` if `json` is set, and otherwise the line `text`.
    pub(crate) fn outcome(
        &self,
        json: bool,
        response: &impl Serialize,
        text: &str,
    ) -> Result<(), Failure> {
        if json {
            self.json(response)
        } else {
            self.line(&one_line(&self.suggestion(text)))
        }
    }

    /// Prints a new secret. Nothing else goes to stdout, so that `$(quorate ..)` captures it.
    pub(crate) fn secret(&self, secret: &Secret, label: &str, until: &str) -> Result<(), Failure> {
        self.line(&one_line(secret.expose()))?;
        self.note(&format!(
            "{label} is valid until {until}; it will not be shown again"
        ));
        Ok(())
    }

    /// Prints the failure and returns the exit code for it.
    pub(crate) fn report(&self, failure: &Failure) -> ExitCode {
        match failure {
            Failure::Problem(problem) => {
                self.problem(problem);
                ExitCode::from(problem.code.exit_code())
            }
            Failure::Configuration(error) => {
                for problem in error.problems() {
                    self.write_labelled(Tone::Bad, "error", problem.message());
                    if let Some(hint) = problem.hint() {
                        self.hint(hint);
                    }
                }
                ExitCode::from(Code::Configuration.exit_code())
            }
            Failure::AlreadyReported(code) => ExitCode::from(code.exit_code()),
            Failure::OutputClosed => ExitCode::SUCCESS,
        }
    }

    /// Writes `text` to stderr without adding a newline.
    pub(crate) fn write_stderr(&self, text: &str) {
        // There is nowhere to report a failure to write to stderr.
        let _ = Stderr.write_all(text.as_bytes());
    }

    pub(crate) fn problem(&self, problem: &Problem) {
        self.write_labelled(Tone::Bad, "error", &problem.error);
        if let Some(hint) = &problem.hint {
            self.hint(hint);
        }
    }

    pub(crate) fn warning(&self, text: &str) {
        self.write_labelled(Tone::Warning, "warning", text);
    }

    pub(crate) fn configuration_warnings(&self, warnings: &[quorate_conf::Problem]) {
        for warning in warnings {
            self.warning(warning.message());
            if let Some(hint) = warning.hint() {
                self.hint(hint);
            }
        }
    }

    pub(crate) fn note(&self, text: &str) {
        self.write_labelled(Tone::Strong, "note", text);
    }

    pub(crate) fn hint(&self, text: &str) {
        self.write_labelled(Tone::Strong, "hint", text);
    }

    /// Relays a log line of a child process to stderr, prefixed with `source`.
    pub(crate) fn log_line(&self, source: &str, text: &str) {
        let source = self.stderr_palette.paint(Tone::Faint, source);
        self.write_stderr(&format!("{source} | {}\n", one_line(text)));
    }

    fn write_labelled(&self, tone: Tone, label: &str, text: &str) {
        let label = self.stderr_palette.paint(tone, &format!("{label}:"));
        let text = one_line(&self.suggestion(text));
        self.write_stderr(&format!("{label} {text}\n"));
    }
}

fn write_stdout(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes)?;
    stdout.flush()?;
    Ok(())
}
