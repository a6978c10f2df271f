//! A macro that implements what all validated string newtypes share: accessors, formatting, and
//! revalidation when a value is decoded from disk or from a peer.

/// Implements the constructor and common traits for `$name`, a newtype around `Arc<str>` whose rkyv
/// form is `$archived`. Construction and decoding fail unless `$check: fn(&str) -> Result<(),
/// $error>` accepts the string.
macro_rules! validated_text {
    ($name:ident, $archived:ident, $check:path, $error:ty) => {
        impl $name {
            /// Validates `text`. Allocates only if it is valid.
            pub fn new(text: impl AsRef<str> + Into<Arc<str>>) -> Result<Self, $error> {
                $check(text.as_ref())?;
                Ok(Self(text.into()))
            }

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
