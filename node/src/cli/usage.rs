//! Rewrites clap's parse errors as a one-line error with a hint, like all other CLI errors, and
//! generates shell completions.

use std::fs;
use std::path::Path;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory};
use clap_complete::Shell;
use quorate_admin::api::{Code, Problem};

use super::args::Cli;
use crate::terminal::{Failure, Output, one_line};

/// Minimum Jaro-Winkler similarity for a command to be suggested.
const MIN_SIMILARITY: f64 = 0.85;

/// Prints help or version output, or converts a parse error into a `Failure`. `args` is the command
/// line without the program name.
pub(super) fn handle_parse_error(
    error: &clap::Error,
    args: &[String],
    output: &Output,
) -> Result<(), Failure> {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            let text = error.render();
            if output.palette.enabled {
                output.text(&text.ansi().to_string())
            } else {
                output.text(&text.to_string())
            }
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            output.write_stderr(&error.render().to_string());
            Err(Failure::AlreadyReported(Code::Usage))
        }
        _ => {
            let mut problem = Problem::new(Code::Usage, error_summary(error));
            problem.hint = hint(error, args);
            Err(problem.into())
        }
    }
}

/// Extracts the first paragraph of clap's message, dropping its `error:` label, tips and usage.
fn error_summary(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    let first_paragraph = text.split("\n\n").next().unwrap_or(text);
    one_line(first_paragraph)
}

fn hint(error: &clap::Error, args: &[String]) -> Option<String> {
    // Try the most reliable kinds of suggestion first. A similarity of 1.0 is an exact match.
    let suggestion = misplaced_subcommand(error, 1.0)
        .or_else(|| nearest_command(error, args))
        .or_else(|| clap_suggestion(error))
        .or_else(|| misplaced_subcommand(error, MIN_SIMILARITY));
    match (suggestion, error.kind()) {
        // The error already describes the valid subcommands or values.
        (_, ErrorKind::MissingSubcommand)
        | (None, ErrorKind::ValueValidation | ErrorKind::InvalidValue) => None,
        (Some(suggestion), _) => Some(format!("did you mean `{suggestion}`?")),
        (None, _) => {
            let command = failed_command(error);
            Some(format!("see `{command} --help` for usage"))
        }
    }
}

fn clap_suggestion(error: &clap::Error) -> Option<String> {
    let kinds = [
        ContextKind::SuggestedSubcommand,
        ContextKind::SuggestedArg,
        ContextKind::SuggestedValue,
    ];
    kinds.into_iter().find_map(|kind| match error.get(kind)? {
        ContextValue::String(candidate) => Some(candidate.clone()),
        // clap sorts its suggestions from least to most similar.
        ContextValue::Strings(candidates) => candidates.last().cloned(),
        _ => None,
    })
}

/// Corrects typos in a two-word command: `quorate clutser stauts` gives `quorate cluster status`.
fn nearest_command(error: &clap::Error, args: &[String]) -> Option<String> {
    // Return `None` unless the error is about an unknown subcommand.
    error.get(ContextKind::InvalidSubcommand)?;
    let [first, second, ..] = args else {
        return None;
    };
    let typed = format!("quorate {first} {second}");
    // A command is only as similar as its least similar word.
    let similarity = |path: &str| {
        let path = path.split(' ');
        let typed_words = typed.split(' ');
        let similarities = path
            .zip(typed_words)
            .map(|(word, typed_word)| strsim::jaro_winkler(word, typed_word));
        similarities.fold(1.0, f64::min)
    };
    // Paths start with `quorate`, so a two-word command has a path of three words.
    let two_word_commands = command_paths()
        .into_iter()
        .filter(|path| path.split(' ').count() == 3);
    let scored = two_word_commands.map(|path| (similarity(&path), path));
    // If the first two arguments are right, the mistake is in a later one.
    best_match(scored, MIN_SIMILARITY).filter(|nearest| *nearest != typed)
}

/// Finds a subcommand typed at the wrong level: `quorate status` gives `quorate cluster status`.
fn misplaced_subcommand(error: &clap::Error, min_similarity: f64) -> Option<String> {
    let ContextValue::String(word) = error.get(ContextKind::InvalidSubcommand)? else {
        return None;
    };
    let scored = command_paths().into_iter().map(|path| {
        let last_word = path.rsplit(' ').next().unwrap_or(&path);
        (strsim::jaro_winkler(word, last_word), path)
    });
    best_match(scored, min_similarity)
}

/// Returns the command with the highest score, preferring fewer words on a tie, and then the one
/// that is declared first.
fn best_match(scored: impl Iterator<Item = (f64, String)>, min_similarity: f64) -> Option<String> {
    let word_count = |path: &str| path.split(' ').count();
    scored
        .filter(|(similarity, _)| *similarity >= min_similarity)
        .min_by(|(score, path), (other_score, other_path)| {
            let by_length = || word_count(path).cmp(&word_count(other_path));
            other_score.total_cmp(score).then_with(by_length)
        })
        .map(|(_, path)| path)
}

/// Returns the full name (path) of every command, such as `quorate cluster status`.
fn command_paths() -> Vec<String> {
    let mut paths = Vec::new();
    collect_commands(&Cli::command(), String::new(), &mut paths);
    paths
}

fn collect_commands(command: &Command, prefix: String, paths: &mut Vec<String>) {
    let path = format!("{prefix}{}", command.get_name());
    for subcommand in command.get_subcommands() {
        collect_commands(subcommand, format!("{path} "), paths);
    }
    paths.push(path);
}

/// Extracts `quorate token create` from `Usage: quorate token create --role <ROLE>`.
fn failed_command(error: &clap::Error) -> String {
    let usage = match error.get(ContextKind::Usage) {
        Some(ContextValue::StyledStr(usage)) => usage.to_string(),
        _ => String::new(),
    };
    let words = usage
        .split_whitespace()
        .skip_while(|word| *word != "quorate");
    let is_name = |word: &&str| word.starts_with(|ch: char| ch.is_ascii_lowercase());
    let path: Vec<_> = words.take_while(is_name).collect();
    if path.is_empty() {
        "quorate".to_owned()
    } else {
        path.join(" ")
    }
}

pub(super) fn write_completions(shell: Shell, output: &Output) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "quorate", &mut script);
    output.text(&String::from_utf8_lossy(&script))
}

pub(super) fn write_man_pages(dir: &Path) -> Result<(), Failure> {
    let result =
        fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Cli::command(), dir));
    result.map_err(|error| Failure::internal(format!("cannot write to {}: {error}", dir.display())))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn error_and_hint(line: &str) -> (String, Option<String>) {
        let error = Cli::try_parse_from(line.split(' ')).unwrap_err();
        let args: Vec<String> = line.split(' ').skip(1).map(str::to_owned).collect();
        (error_summary(&error), hint(&error, &args))
    }

    #[test]
    fn parse_errors_are_one_line_with_a_hint() {
        for (line, unknown, suggestion) in [
            ("clutser status", "clutser", "quorate cluster status"),
            ("clutser stauts", "clutser", "quorate cluster status"),
            ("node status", "status", "quorate cluster status"),
            ("tokn lst", "tokn", "quorate token list"),
            ("clutser", "clutser", "cluster"),
            ("clutser frobnicate", "clutser", "cluster"),
            ("status", "status", "quorate cluster status"),
            ("cluster stauts", "stauts", "quorate cluster status"),
        ] {
            let error = format!("unrecognized subcommand '{unknown}'");
            let hint = format!("did you mean `{suggestion}`?");
            let actual = error_and_hint(&format!("quorate {line}"));
            assert_eq!(actual, (error, Some(hint)), "{line}");
        }
        for (line, error, hint) in [
            (
                "quorate frobnicate",
                "unrecognized subcommand 'frobnicate'",
                Some("see `quorate --help` for usage"),
            ),
            (
                "quorate cluster discovery x",
                "unrecognized subcommand 'x'",
                Some("see `quorate cluster discovery --help` for usage"),
            ),
            (
                "quorate token --dir x",
                "'quorate token' requires a subcommand but one was not provided [subcommands: \
                 create, list, revoke]",
                None,
            ),
            (
                "quorate cluster status --jsn",
                "unexpected argument '--jsn' found",
                Some("did you mean `--json`?"),
            ),
            (
                "quorate token create",
                "the following required arguments were not provided: --role <ROLE>",
                Some("see `quorate token create --help` for usage"),
            ),
            (
                "quorate token create --role coer",
                "invalid value 'coer' for '--role <ROLE>' [possible values: core, replicant]",
                Some("did you mean `core`?"),
            ),
            (
                "quorate token create --role core --ttl 5x",
                "invalid value '5x' for '--ttl <TTL>': expected a number followed by s, m, h or \
                 d, such as 30m, 24h or 7d",
                None,
            ),
        ] {
            assert_eq!(
                error_and_hint(line),
                (error.to_owned(), hint.map(str::to_owned)),
                "{line}"
            );
        }
    }
}
