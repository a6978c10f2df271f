//! Golden files: checked-in samples that freeze the disk and wire formats.
//!
//! With `QUORATE_WRITE_GOLDEN` set, a missing file is created. An existing one is never
//! overwritten, so changing a frozen format takes the deletion of its file.

use std::fmt::Debug;
use std::path::Path;
use std::{any, env, fs};

/// Makes a `Vec` of samples, each written as `Enum::Variant` with its fields. Does not compile
/// unless every variant has a sample.
///
/// A variant that is newer than the golden file is named after a semicolon, without fields. Its
/// sample belongs in a file of its own version.
#[macro_export]
macro_rules! every_variant {
    (
        $($kind:ident::$variant:ident $({ $($fields:tt)* })? $(( $($values:tt)* ))?),+ $(,)?
        $(; $($newer_kind:ident::$newer:ident),+)?
    ) => {{
        let samples = vec![$($kind::$variant $({ $($fields)* })? $(( $($values)* ))?),+];
        #[allow(unreachable_patterns)]
        match &samples[0] {
            $($kind::$variant { .. } => {})+
            $($($newer_kind::$newer { .. } => {})+)?
        }
        samples
    }};
}

/// Like [`every_variant!`], for samples that are built elsewhere. Does not compile unless every
/// variant is named, and panics unless each has a sample.
#[macro_export]
macro_rules! assert_every_variant {
    ($samples:expr, $kind:ident: $($variant:ident),+ $(,)?) => {{
        let mut missing = vec![$(stringify!($variant)),+];
        for sample in $samples {
            let found = match sample {
                $($kind::$variant { .. } => stringify!($variant),)+
            };
            missing.retain(|name| *name != found);
        }
        assert!(missing.is_empty(), "no sample of {:?}", missing);
    }};
}

/// The expected contents of a golden file: encoded samples, each prefixed with its length.
#[derive(Debug, Default)]
pub struct GoldenFile {
    /// The labels appear only in failure messages.
    samples: Vec<(String, Vec<u8>)>,
}

impl GoldenFile {
    pub fn push(&mut self, label: &str, bytes: &[u8]) {
        let mut prefixed = (bytes.len() as u32).to_le_bytes().to_vec();
        prefixed.extend_from_slice(bytes);
        self.samples.push((label.to_owned(), prefixed));
    }

    /// Encodes each sample, and checks that decoding it loses nothing.
    pub fn push_all<T, B: AsRef<[u8]>, E: Debug>(
        &mut self,
        samples: Vec<T>,
        encode: impl Fn(&T) -> B,
        decode: impl Fn(&[u8]) -> Result<T, E>,
    ) {
        for (index, sample) in samples.iter().enumerate() {
            let label = format!("sample {index} of {}", any::type_name::<T>());
            let encoded = encode(sample);
            let bytes: &[u8] = encoded.as_ref();
            let decoded = decode(bytes).unwrap_or_else(|error| panic!("{label}: {error:?}"));
            let encoded_again = encode(&decoded);
            let bytes_again: &[u8] = encoded_again.as_ref();
            assert!(bytes_again == bytes, "{label} does not round-trip");
            self.push(&label, bytes);
        }
    }

    /// Compares the samples with the file `tests/golden/{name}` of the crate in `crate_dir`.
    pub fn assert_matches(&self, crate_dir: &str, name: &str) {
        let mut contents = Vec::new();
        for (_, bytes) in &self.samples {
            contents.extend_from_slice(bytes);
        }
        let golden = read_or_create(crate_dir, name, &contents);
        let mut rest = golden.as_slice();
        for (label, bytes) in &self.samples {
            assert!(
                rest.starts_with(bytes),
                "{name}: the encoding of {label} changed, but released formats must not change"
            );
            rest = &rest[bytes.len()..];
        }
        assert!(rest.is_empty(), "{name}: its last samples were removed");
    }
}

/// Reads the file `tests/golden/{name}` of the crate in `crate_dir`. If it is missing and
/// `QUORATE_WRITE_GOLDEN` is set, first creates it from `contents`.
pub fn read_or_create(crate_dir: &str, name: &str, contents: &[u8]) -> Vec<u8> {
    let folder = Path::new(crate_dir).join("tests/golden");
    let path = folder.join(name);
    if env::var_os("QUORATE_WRITE_GOLDEN").is_some() && !path.exists() {
        let written = fs::create_dir_all(&folder).and_then(|()| fs::write(&path, contents));
        written.unwrap_or_else(|error| panic!("cannot write {}: {error}", path.display()));
    }
    fs::read(&path).unwrap_or_else(|error| {
        let path = path.display();
        panic!("cannot read {path}: {error}; QUORATE_WRITE_GOLDEN=1 creates a missing file")
    })
}
