//! Validation rules common to all MQTT strings, and an rkyv wrapper that archives an `Arc<str>`
//! deterministically.

use std::sync::Arc;

use rkyv::rancor::{Fallible, Source};
use rkyv::string::{ArchivedString, StringResolver};
use rkyv::with::{ArchiveWith, DeserializeWith, SerializeWith};
use rkyv::{Place, SerializeUnsized};
use thiserror::Error;

use crate::tenant;

/// Maximum length of an MQTT string, which has a 16-bit length prefix.
pub const MAX_TEXT_BYTES: usize = 65_535;

/// Why a string cannot appear in an MQTT packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TextError {
    #[error("the string is {bytes} bytes long; MQTT allows at most {MAX_TEXT_BYTES}")]
    TooLong { bytes: usize },
    #[error("the string contains U+0000 at byte {at}, which MQTT forbids")]
    Nul { at: usize },
    #[error("the string starts with `$` and U+001E or U+001F, which is reserved for tenants")]
    Qualified,
}

/// Checks the MQTT string rules that `str` does not already guarantee: the length limit and no
/// U+0000. Surrogates cannot occur in a `str`.
pub fn check(text: &str) -> Result<(), TextError> {
    if text.len() > MAX_TEXT_BYTES {
        return Err(TextError::TooLong { bytes: text.len() });
    }
    match text.find('\0') {
        Some(at) => Err(TextError::Nul { at }),
        None => Ok(()),
    }
}

/// Like [`check`], but the prefix of a tenant does not count towards the length.
pub(crate) fn check_stored(text: &str) -> Result<(), TextError> {
    let (prefix, plain) = tenant::split(text);
    check(prefix)?;
    check(plain)
}

/// Checks that a name from outside the cluster cannot pass for that of another tenant.
pub(crate) fn check_plain(text: &str) -> Result<(), TextError> {
    if tenant::is_qualified(text) {
        return Err(TextError::Qualified);
    }
    Ok(())
}

/// Whether `text` has a control character or a Unicode non-character. MQTT discourages both, and
/// some clients drop their connection when they receive one.
#[inline]
pub fn has_discouraged_characters(text: &str) -> bool {
    // This pass does not short-circuit, so that the compiler can vectorise it.
    let is_unusual = |byte: u8| !matches!(byte, b' '..=b'~');
    let bytes = text.as_bytes().iter();
    bytes.fold(false, |found, byte| found | is_unusual(*byte)) && text.contains(is_discouraged)
}

pub(crate) fn is_discouraged(c: char) -> bool {
    c.is_control() || matches!(c, '\u{fdd0}'..='\u{fdef}') || u32::from(c) & 0xfffe == 0xfffe
}

/// Whether `bytes` contains U+FEFF in UTF-8. MQTT allows it, but Paho Python drops its connection
/// when it receives one in a property.
#[inline]
pub fn has_byte_order_mark(bytes: &[u8]) -> bool {
    !bytes.is_ascii() && memchr::memmem::find(bytes, "\u{feff}".as_bytes()).is_some()
}

/// Archives an `Arc<str>` as a plain string: `#[rkyv(with = Text)]`.
///
/// By default rkyv archives an `Arc` as a pointer into a pool of shared values, so the bytes would
/// depend on which strings happen to share an allocation. Here equal values must encode to equal
/// bytes.
///
/// This wrapper does not call [`check`]: each string newtype validates its own rules when it is
/// decoded.
#[derive(Debug, Clone, Copy)]
pub struct Text;

impl ArchiveWith<Arc<str>> for Text {
    type Archived = ArchivedString;
    type Resolver = StringResolver;

    fn resolve_with(field: &Arc<str>, resolver: Self::Resolver, out: Place<Self::Archived>) {
        ArchivedString::resolve_from_str(field, resolver, out);
    }
}

impl<S> SerializeWith<Arc<str>, S> for Text
where
    S: Fallible + ?Sized,
    S::Error: Source,
    str: SerializeUnsized<S>,
{
    fn serialize_with(field: &Arc<str>, serializer: &mut S) -> Result<Self::Resolver, S::Error> {
        ArchivedString::serialize_from_str(field, serializer)
    }
}

impl<D: Fallible + ?Sized> DeserializeWith<ArchivedString, Arc<str>, D> for Text {
    fn deserialize_with(field: &ArchivedString, _: &mut D) -> Result<Arc<str>, D::Error> {
        Ok(Arc::from(field.as_str()))
    }
}

/// Whether `text` contains `search`, ignoring ASCII case.
pub fn contains_ignore_case(text: impl AsRef<[u8]>, search: &str) -> bool {
    let Some(first) = search.bytes().next() else {
        return true;
    };
    text.as_ref().windows(search.len()).any(|window| {
        window[0].eq_ignore_ascii_case(&first) && window.eq_ignore_ascii_case(search.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use rkyv::rancor::Error;
    use rkyv::{Archive, Deserialize, Serialize};

    use super::*;

    #[derive(Archive, Serialize, Deserialize, Debug, PartialEq)]
    struct Pair {
        #[rkyv(with = Text)]
        left: Arc<str>,
        #[rkyv(with = Text)]
        right: Arc<str>,
    }

    #[test]
    fn rejects_nul_and_overlong_strings() {
        assert_eq!(check(""), Ok(()));
        assert_eq!(check("a/b ✓ \u{feff}\u{1}"), Ok(()));
        assert_eq!(check("ü\0"), Err(TextError::Nul { at: 2 }));
        assert_eq!(check(&"x".repeat(65_535)), Ok(()));
        assert_eq!(
            check(&"x".repeat(65_536)),
            Err(TextError::TooLong { bytes: 65_536 })
        );
        // The limit counts bytes, not characters.
        assert!(check(&"ü".repeat(32_768)).is_err());
    }

    #[test]
    fn detects_control_characters_and_non_characters() {
        for c in "\u{1}\n\u{1f}\u{7f}\u{9f}\u{fdd0}\u{fdef}\u{fffe}\u{1ffff}\u{10ffff}".chars() {
            assert!(has_discouraged_characters(&format!("a/{c}")), "{c:?}");
        }
        assert!(!has_discouraged_characters(
            " ~\u{a0}é✓\u{fdcf}\u{fdf0}\u{feff}\u{fffd}\u{10000}"
        ));
    }

    #[test]
    fn archive_round_trips() {
        for text in ["", "short", "longer than what is stored inline ✓"] {
            let pair = Pair {
                left: Arc::from(text),
                right: Arc::from("other"),
            };
            let bytes = rkyv::to_bytes::<Error>(&pair).unwrap();
            assert_eq!(rkyv::from_bytes::<Pair, Error>(&bytes).unwrap(), pair);
        }
    }

    #[test]
    fn encoding_is_independent_of_arc_sharing() {
        let shared: Arc<str> = Arc::from("a string that does not fit inline");
        let aliased = Pair {
            left: Arc::clone(&shared),
            right: Arc::clone(&shared),
        };
        let separate = Pair {
            left: Arc::from(&*shared),
            right: Arc::from(&*shared),
        };
        assert_eq!(
            rkyv::to_bytes::<Error>(&aliased).unwrap().as_slice(),
            rkyv::to_bytes::<Error>(&separate).unwrap().as_slice()
        );
    }
}
