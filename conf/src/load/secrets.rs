//! Resolves secrets (the cluster cookie, join tokens and passwords), which are given inline or as
//! `file:///path`, and detects weak cookies and secret files with loose permissions.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::diagnostics::Problem;
use crate::value::secret::{REDACTED, Secret};

/// Shorter cookies are considered guessable.
const MIN_COOKIE_BYTES: usize = 16;
/// Larger files are rejected: they cannot plausibly hold a single secret.
const MAX_FILE_BYTES: u64 = 4096;

/// Marks a value as the path of a file that holds the secret.
const FILE_PREFIX: &str = "file:";

/// Default and placeholder cookies from other brokers and from tutorials.
const WELL_KNOWN_COOKIES: [&str; 14] = [
    "quorate",
    "secret",
    "secretcookie",
    "changeme",
    "change-me",
    "change_me",
    "cookie",
    "mycookie",
    "password",
    "public",
    "admin",
    "monster",
    "emqxsecretcookie",
    "vmqsecretcookie",
];

pub(super) fn is_file_reference(text: &str) -> bool {
    text.starts_with(FILE_PREFIX)
}

/// Resolves `text`, an inline secret or a `file:///path` reference. Also returns a warning if other
/// users can read the file. `label` names the secret in error messages.
pub(super) fn read_secret(label: &str, text: &str) -> Result<(Secret, Option<Problem>), Problem> {
    if text == REDACTED {
        return Err(Problem::new(format!(
            "`{REDACTED}` is the placeholder that `config show` prints for the {label}"
        ))
        .with_hint(format!(
            "replace it with the actual {label} or file:///path"
        )));
    }
    let Some(rest) = text.strip_prefix(FILE_PREFIX) else {
        return Ok((Secret::new(text), None));
    };
    let path = rest
        .strip_prefix("//")
        .filter(|path| path.starts_with('/'))
        .ok_or_else(|| {
            Problem::new(format!("the path of the {label} file must be absolute"))
                .with_hint("write file:///path, with three slashes")
        })?;
    let path = Path::new(path);
    let content = read_file(path).map_err(|error| {
        let path = path.display();
        Problem::new(format!("cannot read the {label} file {path}: {error}"))
    })?;
    let line = content.strip_suffix('\n').unwrap_or(&content);
    let line = line.strip_suffix('\r').unwrap_or(line);
    Ok((Secret::new(line), permission_warning(path)))
}

/// Returns the present value of a live key's secret. Such a key keeps its `file:///path` when it is
/// loaded, because the file can be replaced.
pub fn resolve_secret(secret: &Secret) -> Result<Secret, Problem> {
    read_secret("secret", secret.reveal()).map(|(secret, _)| secret)
}

fn read_file(path: &Path) -> io::Result<String> {
    let mut content = String::new();
    let mut file = File::open(path)?.take(MAX_FILE_BYTES + 1);
    file.read_to_string(&mut content)?;
    if content.len() as u64 > MAX_FILE_BYTES {
        let message = format!("file is larger than {MAX_FILE_BYTES} bytes");
        return Err(io::Error::other(message));
    }
    Ok(content)
}

/// Warns if other users can read the secret file at `path`.
///
/// This is not an error because Docker and Kubernetes may mount secrets world-readable in a
/// container that has no other users.
pub(super) fn permission_warning(path: &Path) -> Option<Problem> {
    let metadata = path.metadata().ok()?;
    let mode = metadata.mode() & 0o7777;
    let path = path.display();
    is_readable_by_others(metadata.uid(), mode).then(|| {
        Problem::new(format!(
            "{path} contains a secret but is readable by other users (mode {mode:04o})"
        ))
        .with_hint(format!("chmod 600 {path}"))
    })
}

/// Group access is accepted for files owned by root: that is how packages and Kubernetes give a
/// service access to a secret.
const fn is_readable_by_others(owner: u32, mode: u32) -> bool {
    let read_bits = if owner == 0 { 0o004 } else { 0o044 };
    mode & read_bits != 0
}

/// Describes why the cookie or replicant secret is easy to guess, or returns `None` if it is strong
/// enough. `label` names it in the description.
pub(super) fn cookie_weakness(label: &str, cookie: &Secret) -> Option<String> {
    let text = cookie.reveal().trim();
    if text.is_empty() {
        Some(format!("the {label} is empty"))
    } else if WELL_KNOWN_COOKIES
        .iter()
        .any(|known| known.eq_ignore_ascii_case(text))
    {
        Some(format!("the {label} is a well-known value"))
    } else if text.len() < MIN_COOKIE_BYTES {
        Some(format!(
            "the {label} has {} bytes, fewer than {MIN_COOKIE_BYTES}",
            text.len()
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn cookie_file(content: &[u8], mode: u32) -> (tempfile::TempDir, String) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cookie");
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        let text = format!("file://{}", path.display());
        (dir, text)
    }

    #[test]
    fn one_trailing_newline_is_stripped() {
        for (content, expected) in [
            ("a b", "a b"),
            ("a\n", "a"),
            ("a\r\n", "a"),
            ("a\n\n", "a\n"),
            ("", ""),
        ] {
            let (_dir, text) = cookie_file(content.as_bytes(), 0o600);
            let (cookie, warning) = read_secret("cookie", &text).unwrap();
            assert_eq!(cookie.reveal(), expected);
            assert_eq!(warning, None);
        }
    }

    #[test]
    fn world_readable_file_causes_warning() {
        let (_dir, text) = cookie_file(b"x", 0o644);
        let (_, warning) = read_secret("cookie", &text).unwrap();
        let path = text.trim_start_matches("file://");
        let warning = warning.unwrap();
        assert_eq!(
            warning.message(),
            format!("{path} contains a secret but is readable by other users (mode 0644)")
        );
        assert_eq!(warning.hint(), Some(format!("chmod 600 {path}").as_str()));
    }

    #[test]
    fn group_access_is_accepted_only_for_root_owned_files() {
        for (owner, mode, expected) in [
            (0, 0o600, false),
            (0, 0o440, false),
            (0, 0o444, true),
            (1000, 0o600, false),
            (1000, 0o640, true),
            (1000, 0o604, true),
        ] {
            assert_eq!(
                is_readable_by_others(owner, mode),
                expected,
                "{owner} {mode:o}"
            );
        }
    }

    #[test]
    fn invalid_cookie_files_are_rejected() {
        let problem = |text: &str| read_secret("cookie", text).unwrap_err().to_string();
        assert_eq!(
            problem("file:///no/such/cookie"),
            "cannot read the cookie file /no/such/cookie: No such file or directory (os error 2)"
        );
        for text in ["file:cookie", "file://cookie", "file:/cookie"] {
            let expected = "the path of the cookie file must be absolute";
            assert_eq!(problem(text), expected);
        }
        let (_dir, text) = cookie_file(&[b'x'; 4097], 0o600);
        assert!(problem(&text).ends_with("file is larger than 4096 bytes"));
        let (_dir, text) = cookie_file(&[0xff], 0o600);
        assert!(problem(&text).contains("UTF-8"));
    }

    #[test]
    fn detects_weak_cookies() {
        let weakness = |text: &str| cookie_weakness("cookie", &Secret::new(text));
        assert_eq!(weakness(" \n").unwrap(), "the cookie is empty");
        for text in ["emqxsecretcookie", "Quorate", " password "] {
            assert_eq!(weakness(text).unwrap(), "the cookie is a well-known value");
        }
        assert_eq!(
            weakness("123456789012345").unwrap(),
            "the cookie has 15 bytes, fewer than 16"
        );
        assert_eq!(weakness("1234567890123456"), None);
    }
}
