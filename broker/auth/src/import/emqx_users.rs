//! The CSV and JSON files of EMQX's built-in authentication database.

use std::collections::BTreeSet;
use std::io::Read;

use csv::{Position, ReaderBuilder, StringRecord};
use data_encoding::HEXLOWER_PERMISSIVE;
use quorate_conf::SaltPosition;
use serde_json::Value;

use super::{ImportError, ImportedSecret, ImportedUser, UserList, without_bom};
use crate::password::{encode_digest, encode_pbkdf2};

const FIELDS: &str =
    "`user_id`, either `password` or `password_hash` and `salt`, and optionally `is_superuser`";
/// As a `Value`, an element can take a hundred times its size.
const MAX_JSON_USER_BYTES: usize = 64 * 1024;
/// The reader needs eight bytes for each field of a record, even an empty one.
const MAX_CSV_RECORD_BYTES: u64 = 1 << 20;

/// How EMQX was configured to hash passwords, which its files do not record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EmqxHashing(Algorithm);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Algorithm {
    Plain(Option<SaltPosition>),
    Digest(&'static str, Option<SaltPosition>),
    Pbkdf2 { mac: &'static str, iterations: u32 },
    Bcrypt,
}

/// One user as the file has it. A missing field is empty.
#[derive(Default)]
struct Record<'a> {
    user_id: &'a str,
    password: &'a str,
    password_hash: &'a str,
    salt: &'a str,
    is_superuser: &'a str,
}

/// Parses a CSV file with a header, or a JSON array of objects. `hashing` is not needed for
/// cleartext passwords and bcrypt hashes.
pub fn emqx_users(
    text: &str,
    hashing: Option<EmqxHashing>,
) -> Result<Vec<ImportedUser>, ImportError> {
    let text = without_bom(text);
    let mut list = UserList::default();
    let add = |record: Record<'_>| {
        let is_superuser = match record.is_superuser {
            "true" => true,
            "false" | "" => false,
            _ => return Err("`is_superuser` must be `true` or `false`".to_owned()),
        };
        list.add(record.user_id, record.secret(hashing)?, is_superuser)
    };
    if text.trim_ascii_start().starts_with(['[', '{']) {
        read_json(text, add)?;
    } else {
        read_csv(text, add)?;
    }
    Ok(list.users)
}

impl EmqxHashing {
    /// Takes the values of `name`, `salt_position`, `mac_fun` and `iterations` in EMQX's
    /// `password_hash_algorithm`. Errors name the corresponding flags of the CLI.
    pub fn new(
        algorithm: &str,
        salt_position: Option<&str>,
        mac: Option<&str>,
        iterations: Option<u32>,
    ) -> Result<Self, String> {
        let position = match salt_position {
            None => None,
            Some("prefix") => Some(SaltPosition::Prefix),
            Some("suffix") => Some(SaltPosition::Suffix),
            Some("disable") => Some(SaltPosition::Disable),
            Some(_) => return Err("--salt-position must be prefix, suffix or disable".to_owned()),
        };
        let algorithm = match algorithm {
            "plain" => Algorithm::Plain(position),
            "md5" => Algorithm::Digest("md5", position),
            "sha" | "sha1" => Algorithm::Digest("sha1", position),
            "sha256" => Algorithm::Digest("sha256", position),
            "sha512" => Algorithm::Digest("sha512", position),
            "bcrypt" => Algorithm::Bcrypt,
            "pbkdf2" => Algorithm::Pbkdf2 {
                mac: match mac {
                    Some("sha" | "sha1") => "sha1",
                    Some("md5") => "md5",
                    Some("sha224") => "sha224",
                    Some("sha256") => "sha256",
                    Some("sha384") => "sha384",
                    Some("sha512") => "sha512",
                    _ => {
                        let names = "md5, sha, sha224, sha256, sha384 or sha512";
                        return Err(format!("pbkdf2 needs --mac {names}"));
                    }
                },
                iterations: iterations
                    .filter(|count| *count > 0)
                    .ok_or("pbkdf2 needs --iterations, which must be at least 1")?,
            },
            _ => {
                let names = "plain, md5, sha, sha256, sha512, pbkdf2 or bcrypt";
                return Err(format!("--algorithm must be {names}"));
            }
        };
        let is_pbkdf2 = matches!(algorithm, Algorithm::Pbkdf2 { .. });
        if !is_pbkdf2 && (mac.is_some() || iterations.is_some()) {
            return Err("--mac and --iterations apply only to --algorithm pbkdf2".to_owned());
        }
        Ok(Self(algorithm))
    }
}

impl<'a> Record<'a> {
    /// The error does not quote `field`, which is a secret if a CSV file lacks its header.
    fn set(&mut self, field: &str, value: &'a str) -> Result<(), String> {
        match field {
            "user_id" => self.user_id = value,
            "password" => self.password = value,
            "password_hash" => self.password_hash = value,
            "salt" => self.salt = value,
            "is_superuser" => self.is_superuser = value,
            _ => return Err(format!("unknown field; expected {FIELDS}")),
        }
        Ok(())
    }

    fn secret(&self, hashing: Option<EmqxHashing>) -> Result<ImportedSecret, String> {
        let hash = match (self.password, self.password_hash) {
            (password, "") => return ImportedSecret::cleartext(password),
            ("", hash) => hash,
            _ => return Err("a user cannot have both `password` and `password_hash`".to_owned()),
        };
        let is_bcrypt = hash.starts_with("$2");
        let digest = || {
            let bytes = HEXLOWER_PERMISSIVE.decode(hash.as_bytes());
            bytes.map_err(|_| "`password_hash` is not hexadecimal; check --algorithm")
        };
        let encoded = match hashing.map(|hashing| hashing.0) {
            None | Some(Algorithm::Bcrypt) if is_bcrypt => return ImportedSecret::hash(hash),
            None => {
                let advice = "pass --algorithm with the name in EMQX's `password_hash_algorithm`";
                return Err(format!("the file does not say how it was hashed; {advice}"));
            }
            Some(Algorithm::Bcrypt) => {
                return Err("`password_hash` is not a bcrypt hash; check --algorithm".to_owned());
            }
            Some(Algorithm::Plain(position)) => {
                let password = match self.salt_position(position)? {
                    SaltPosition::Prefix => hash.strip_prefix(self.salt),
                    SaltPosition::Suffix => hash.strip_suffix(self.salt),
                    SaltPosition::Disable => Some(hash),
                };
                let password =
                    password.ok_or("the password lacks its salt; check --salt-position")?;
                return ImportedSecret::cleartext(password);
            }
            Some(Algorithm::Digest(name, position)) => {
                encode_digest(name, self.salt_position(position)?, self.salt, &digest()?)
            }
            Some(Algorithm::Pbkdf2 { mac, iterations }) => {
                encode_pbkdf2(mac, iterations, self.salt, &digest()?)
            }
        };
        ImportedSecret::hash(&encoded).map_err(|error| format!("{error} (is --algorithm correct?)"))
    }

    /// The position has no default, because EMQX's configuration file and its dashboard have
    /// different ones.
    fn salt_position(&self, position: Option<SaltPosition>) -> Result<SaltPosition, &'static str> {
        match position {
            Some(position) => Ok(position),
            None if self.salt.is_empty() => Ok(SaltPosition::Disable),
            None => Err("the user has a salt; pass --salt-position prefix, suffix or disable"),
        }
    }
}

fn read_csv(
    text: &str,
    mut add: impl FnMut(Record<'_>) -> Result<(), String>,
) -> Result<(), ImportError> {
    // The reader's position precedes the line ends that it skips before a record.
    let fail = |position: Option<&Position>, message: String| {
        let start = position.map_or(0, |position| position.byte() as usize);
        let line_ends = text.bytes().skip(start).take_while(u8::is_ascii_whitespace);
        ImportError::at(text, start + line_ends.count(), message)
    };
    let mut reader = ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes().take(0));
    let mut header: Option<StringRecord> = None;
    let mut row = StringRecord::new();
    loop {
        reader.get_mut().set_limit(MAX_CSV_RECORD_BYTES);
        let start = reader.position().byte() as usize;
        let read = reader.read_record(&mut row);
        if reader.get_ref().limit() == 0 {
            let message = "the line is too long, or a quote is not closed";
            return Err(fail(row.position(), message.to_owned()));
        }
        if !read.map_err(|error| fail(error.position(), "invalid CSV".to_owned()))? {
            return Ok(());
        }
        if row.as_slice().trim().is_empty() {
            continue;
        }
        let end = reader.position().byte() as usize;
        let line = text.get(start..end).unwrap_or_default();
        let result = match &header {
            Some(header) => csv_record(header, &row, line).and_then(&mut add),
            None => {
                row.trim();
                check_header(header.insert(row.clone()))
            }
        };
        result.map_err(|message| fail(row.position(), message))?;
    }
}

fn check_header(header: &StringRecord) -> Result<(), String> {
    let names: BTreeSet<&str> = header.iter().collect();
    let is_valid = names.len() == header.len()
        && names.contains("user_id")
        && csv_record(header, header, "").is_ok();
    if is_valid {
        Ok(())
    } else {
        Err(format!("expected a header with the columns {FIELDS}"))
    }
}

/// Trims the fields that are not quoted in `line`, the source text of `row`.
fn csv_record<'a>(
    header: &StringRecord,
    row: &'a StringRecord,
    line: &str,
) -> Result<Record<'a>, String> {
    // An unclosed quote would otherwise turn the following users into one password.
    if row.as_slice().contains('\n') {
        return Err("a field spans several lines; close its quote".to_owned());
    }
    let expected = header.len();
    let found = row.len();
    if found != expected {
        return Err(format!(
            "expected {expected} fields, as in the header, but found {found}"
        ));
    }
    let mut record = Record::default();
    for (field, value) in header.iter().zip(row.iter()) {
        let trimmed = value.trim();
        let keeps_spaces = trimmed != value && is_quoted(value, line);
        record.set(field, if keeps_spaces { value } else { trimmed })?;
    }
    Ok(record)
}

/// The CSV reader does not report which fields had quotes.
fn is_quoted(value: &str, line: &str) -> bool {
    let escaped = value.replace('"', "\"\"");
    line.contains(&format!("\"{escaped}\""))
}

/// Decodes one element at a time, so that an error has the line of its user.
fn read_json(
    text: &str,
    mut add: impl FnMut(Record<'_>) -> Result<(), String>,
) -> Result<(), ImportError> {
    let fail = |rest: &str, message: &str| ImportError::at(text, text.len() - rest.len(), message);
    let start = text.trim_ascii_start();
    let elements = start.strip_prefix('[');
    let elements = elements.ok_or_else(|| fail(start, "expected a JSON array of users"))?;
    let mut rest = elements.trim_ascii_start();
    while !rest.starts_with(']') {
        let head = &rest.as_bytes()[..rest.len().min(MAX_JSON_USER_BYTES)];
        let mut stream = serde_json::Deserializer::from_slice(head).into_iter::<Value>();
        let value = match stream.next() {
            Some(Ok(value)) => value,
            Some(Err(syntax)) if syntax.is_eof() && head.len() < rest.len() => {
                return Err(fail(rest, "a user takes more than 64 KiB"));
            }
            Some(Err(syntax)) => {
                let mut error = fail(rest, "invalid JSON; check the quotes, commas and braces");
                error.line += syntax.line().saturating_sub(1);
                return Err(error);
            }
            None => return Err(fail(rest, "the file ends before the closing `]`")),
        };
        let result = json_record(&value).and_then(&mut add);
        result.map_err(|message| fail(rest, &message))?;
        rest = rest[stream.byte_offset()..].trim_ascii_start();
        match rest.strip_prefix(',') {
            Some(after) => rest = after.trim_ascii_start(),
            None if rest.starts_with(']') => {}
            None => return Err(fail(rest, "expected `,` or `]`")),
        }
    }
    match rest[1..].trim_ascii_start() {
        "" => Ok(()),
        trailing => Err(fail(trailing, "unexpected text after the array")),
    }
}

fn json_record(value: &Value) -> Result<Record<'_>, String> {
    let object = value.as_object();
    let object = object.ok_or_else(|| format!("expected an object with {FIELDS}"))?;
    let mut record = Record::default();
    for (field, value) in object {
        let value = match (field.as_str(), value) {
            (_, Value::String(text)) => text.as_str(),
            (_, Value::Null) | ("is_superuser", Value::Bool(false)) => "",
            ("is_superuser", Value::Bool(true)) => "true",
            _ => return Err("each field must be a string, or a boolean for `is_superuser`".into()),
        };
        record.set(field, value)?;
    }
    Ok(record)
}
