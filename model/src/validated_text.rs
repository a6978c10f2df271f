//! A macro that implements what all validated string newtypes share: accessors, formatting, and
//! revalidation when a value is decoded from disk or from a peer.

/// Implements the constructor and common traits for `$name`, a newtype around `Arc<str>` whose rkyv
/// form is `$archived`. Construction and decoding fail unless `$check: fn(&str) -> Result<(),
/// $error>` accepts the string.
///
/// A name that belongs to a tenant also has `$check_stored`, which accepts its qualified form. Only
/// `stored` and decoding use that, so `new` cannot be made to return a name of another tenant.
macro_rules! validated_text {
    ($name:ident, $archived:ident, $check:path, $error:ty) => {
        validated_text!(@common $name, $archived, $check, $check, $error);

        impl std::fmt::Debug for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Debug::fmt(&*self.0, formatter)
            }
        }
    };
    ($name:ident, $archived:ident, $check:path, $check_stored:path, $error:ty) => {
        validated_text!(@common $name, $archived, $check, $check_stored, $error);

        impl $name {
            /// Validates a name of any tenant, as [`Self::as_str`] has returned it on some node. It
            /// must never be given input from a client or an operator.
            pub fn stored(text: impl AsRef<str> + Into<Arc<str>>) -> Result<Self, $error> {
                $check_stored(text.as_ref())?;
                Ok(Self(text.into()))
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(formatter, "{:?}", self.plain())?;
                if self.tenant().is_default() {
                    return Ok(());
                }
                write!(formatter, " (tenant {})", self.tenant())
            }
        }
    };
    (@common $name:ident, $archived:ident, $check:path, $check_stored:path, $error:ty) => {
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
                match $check_stored(self.as_str()) {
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
    };
}
pub(crate) use validated_text;

/// Implements the conversions between the plain and the stored form of `$name`. `$qualify` is the
/// method of `TenantId` that adds the prefix.
macro_rules! tenant_name {
    ($name:ident, $check:path, $qualify:ident, $error:ty) => {
        impl $name {
            /// Validates the name that `tenant` knows as `plain`.
            pub fn in_tenant(tenant: $crate::ids::TenantId, plain: &str) -> Result<Self, $error> {
                $check(plain)?;
                Self::stored(tenant.$qualify(plain))
            }

            #[inline]
            pub fn tenant(&self) -> $crate::ids::TenantId {
                $crate::ids::TenantId::of(self.as_str())
            }

            /// The name as its tenant knows it.
            #[inline]
            pub fn plain(&self) -> &str {
                $crate::tenant::plain(self.as_str())
            }
        }
    };
}
pub(crate) use tenant_name;
