//! A macro that implements what all validated string newtypes share: accessors, formatting, and
//! revalidation when a value is decoded from disk or from a peer.

/// Implements the common traits for a newtype around `Arc<str>` that is validated by `$check:
/// fn(&str) -> Result<(), impl Error>`.
macro_rules! validated_text {
    ($name:ident, $archived:ident, $check:path) => {
        impl $name {
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl $archived {
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        // SAFETY: `verify` is called after the inner string has been checked to be in-bounds, valid
        // UTF-8. It only reads that string, and memory safety does not depend on the extra check:
        // rejecting more values is always sound.
        unsafe impl<C> rkyv::bytecheck::Verify<C> for $archived
        where
            C: rkyv::rancor::Fallible + ?Sized,
            C::Error: rkyv::rancor::Source,
        {
            fn verify(&self, _: &mut C) -> Result<(), C::Error> {
                match $check(self.as_str()) {
                    Ok(()) => Ok(()),
                    Err(error) => rkyv::rancor::fail!(error),
                }
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.write_str(&self.0)
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Debug::fmt(&*self.0, formatter)
            }
        }
    };
}
pub(crate) use validated_text;
