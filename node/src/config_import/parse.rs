//! Reads a `mosquitto.conf` with the files that it includes, and assigns each line to a section.

use std::path::{Path, PathBuf};

use quorate_admin::api::{Code, Problem};

use super::Host;
use super::options::{Scope, canonical_name, group_of};
use super::section::{Line, Section, error_at};

#[derive(Default)]
pub(super) struct Parsed {
    pub(super) general: Section,
    /// The security options of all listeners. Empty with `per_listener_settings`.
    pub(super) security: Section,
    /// `port`, `bind_address`, and the listener options above the first `listener` of each file.
    pub(super) default_listener: Section,
    pub(super) listeners: Vec<Section>,
    /// Each `connection` line, and the options below it.
    pub(super) bridges: Vec<(Line, Section)>,
}

struct Parser<'a> {
    host: &'a dyn Host,
    parsed: Parsed,
    is_per_listener: bool,
    has_security_options: bool,
}

/// Indexes of the current listener and bridge. As in mosquitto, each file has its own.
#[derive(Default)]
struct Position {
    listener: Option<usize>,
    bridge: Option<usize>,
}

pub(super) fn parse(file: &Path, host: &dyn Host) -> Result<Parsed, Problem> {
    let bytes = host.read(&host.absolute(file)).map_err(|error| {
        let error = format!("cannot read {}: {error}", file.display());
        Problem::new(Code::Configuration, error)
    })?;
    let mut parser = Parser {
        host,
        parsed: Parsed::default(),
        is_per_listener: false,
        has_security_options: false,
    };
    let mut position = Position::default();
    for line in split_lines(file, &bytes)? {
        if line.name == "include_dir" {
            parser.include(&line)?;
        } else {
            parser.add(line, &mut position)?;
        }
    }
    Ok(parser.parsed)
}

impl Parser<'_> {
    /// Does not recurse: mosquitto follows `include_dir` only in the main file.
    fn include(&mut self, include: &Line) -> Result<(), Problem> {
        let dir = self.host.absolute(Path::new(include.first_word()));
        let files = self.host.list(&dir);
        let mut files = files.map_err(|error| include.unreadable(&dir, error))?;
        files.retain(|file| file.extension().is_some_and(|ending| ending == "conf"));
        files.sort_by_cached_key(|file| load_order(file));
        for file in files {
            let bytes = self.host.read(&file);
            let bytes = bytes.map_err(|error| include.unreadable(&file, error))?;
            let mut position = Position::default();
            for line in split_lines(&file, &bytes)? {
                self.add(line, &mut position)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, line: Line, position: &mut Position) -> Result<(), Problem> {
        let parsed = &mut self.parsed;
        match line.name.as_str() {
            "per_listener_settings" => {
                let is_per_listener = line.boolean()?;
                if self.has_security_options && is_per_listener != self.is_per_listener {
                    return Err(line.error("must precede all other security options"));
                }
                self.is_per_listener = is_per_listener;
            }
            "port" | "bind_address" => parsed.default_listener.lines.push(line),
            "listener" => {
                position.listener = Some(parsed.listeners.len());
                parsed.listeners.push(Section { lines: vec![line] });
            }
            "connection" => {
                position.bridge = Some(parsed.bridges.len());
                parsed.bridges.push((line, Section::default()));
            }
            _ => {
                self.has_security_options |= line.group.scope == Scope::Security;
                let section = self.section_of(&line, position)?;
                section.lines.push(line);
            }
        }
        Ok(())
    }

    fn section_of(&mut self, line: &Line, position: &Position) -> Result<&mut Section, Problem> {
        let parsed = &mut self.parsed;
        match line.group.scope {
            Scope::General => Ok(&mut parsed.general),
            Scope::Security if !self.is_per_listener => Ok(&mut parsed.security),
            Scope::Security | Scope::Listener => match position.listener {
                Some(index) => Ok(&mut parsed.listeners[index]),
                None => Ok(&mut parsed.default_listener),
            },
            Scope::Bridge => match position.bridge {
                Some(index) => Ok(&mut parsed.bridges[index].1),
                None => Err(line.error("must follow a `connection` line in the same file")),
            },
        }
    }
}

/// Alphabetical, with the upper case of each letter before its lower case.
fn load_order(file: &Path) -> Vec<(u8, u8)> {
    let bytes = file.as_os_str().as_encoded_bytes().iter();
    bytes
        .map(|byte| (byte.to_ascii_uppercase(), *byte))
        .collect()
}

fn split_lines(file: &Path, bytes: &[u8]) -> Result<Vec<Line>, Problem> {
    let mut lines = Vec::new();
    for (index, text) in bytes.split(|byte| *byte == b'\n').enumerate() {
        let number = index + 1;
        let text = text.trim_ascii();
        // A comment may have any encoding.
        if text.is_empty() || text.starts_with(b"#") {
            continue;
        }
        let text = str::from_utf8(text).map_err(|_| error_at(file, number, "not UTF-8 text"))?;
        let (name, value) = text.split_once([' ', '\t']).unwrap_or((text, ""));
        let name = canonical_name(name);
        let group = group_of(name).ok_or_else(|| unknown_option(file, number, name))?;
        let line = Line {
            file: PathBuf::from(file),
            number,
            name: name.to_owned(),
            value: value.trim_ascii().to_owned(),
            group,
        };
        if line.value.is_empty() {
            return Err(line.error("the value is missing"));
        }
        lines.push(line);
    }
    Ok(lines)
}

fn unknown_option(file: &Path, number: usize, name: &str) -> Problem {
    // Other text is not quoted, because it may come from a password file.
    let is_word = name
        .bytes()
        .all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
    if is_word {
        error_at(file, number, format!("unknown option `{name}`"))
            .with_hint("correct the line, or remove it if it does not restrict access")
    } else {
        error_at(file, number, "expected `OPTION VALUE`")
            .with_hint("give the file that mosquitto reads with `-c`")
    }
}
