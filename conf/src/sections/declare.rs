//! The `section!` macro, which declares a struct and its configuration keys together.

use toml::Value;

use crate::value::syntax::{Syntax, ValueType};

/// Declares a section: a struct that implements `Default`, `Deserialize` and [`Declared`].
///
/// ```text
/// section! {
///     /// Describes the section to the operator.
///     pub struct MqttConfig {
///         /// Describes the key to the operator.
///         #[key(integer(1..=65535), default = 128)]
///         pub max_topic_levels: u16,
///     }
/// }
/// ```
///
/// `#[key]` takes the [`Syntax`] of the value, then these options in this order:
///
/// - `default`: a TOML value. Without one, the field is its type's `Default`, such as `None`.
/// - `example`: a TOML value that the documentation shows instead of the default. A key without a
///   default needs one.
/// - `name`: the name of the key, if it differs from that of the field.
/// - `live = true`: a running node follows changes to the key.
/// - `sealed = true`: the key holds secrets, so only cores store its cluster-wide value.
macro_rules! section {
    (
        $(#[doc = $section_doc:literal])+
        $(#[derive($($derive:ident),+)])?
        pub struct $section:ident {$(
            $(#[doc = $doc:literal])+
            #[key(
                $syntax:expr
                $(, default = $default:tt)?
                $(, example = $example:tt)?
                $(, name = $name:literal)?
                $(, live = $live:literal)?
                $(, sealed = $sealed:literal)?
            )]
            pub $field:ident: $type:ty,
        )+}
    ) => {
        $(#[doc = $section_doc])+
        #[derive(Clone, Debug $($(, $derive)+)?)]
        pub struct $section {
            $($(#[doc = $doc])+ pub $field: $type,)+
        }

        impl Default for $section {
            fn default() -> Self {
                Self {
                    $($field: section!(@default $type, $syntax $(, $default)?),)+
                }
            }
        }

        /// Ignores other keys, because several structs can share one table.
        impl<'de> serde::Deserialize<'de> for $section {
            fn deserialize<D: serde::Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
                let table = <toml::Table as serde::Deserialize>::deserialize(source)?;
                let mut section = Self::default();
                $(
                    let name: &str = section!(@name $field $($name)?);
                    if let Some(value) = table.get(name) {
                        let syntax: $crate::value::syntax::Syntax<$type> = $syntax;
                        section.$field = syntax.parse(value).map_err(|error| {
                            <D::Error as serde::de::Error>::custom(format!("{}: {}", name, error))
                        })?;
                    }
                )+
                Ok(section)
            }
        }

        impl $crate::sections::declare::Declared for $section {
            const DOC: &'static str = concat!($($section_doc, "\n"),+);

            fn keys() -> Vec<$crate::sections::declare::Key> {
                vec![$($crate::sections::declare::Key {
                    name: section!(@name $field $($name)?),
                    doc: concat!($($doc, "\n"),+),
                    syntax: $crate::value::syntax::Syntax::<$type>::map($syntax, drop),
                    default: section!(@toml $($default)?),
                    example: section!(@toml $($example)?),
                    is_live: section!(@flag $($live)?),
                    is_sealed: section!(@flag $($sealed)?),
                }),+]
            }
        }
    };
    (@name $field:ident) => { stringify!($field) };
    (@name $field:ident $name:literal) => { $name };
    (@flag) => { false };
    (@flag $flag:literal) => { $flag };
    (@toml) => { None };
    (@toml $value:tt) => { Some(stringify!($value)) };
    (@default $type:ty, $syntax:expr) => { <$type>::default() };
    (@default $type:ty, $syntax:expr, $default:tt) => {
        $crate::sections::declare::parse_default::<$type>(&$syntax, stringify!($default))
    };
}
pub(super) use section;

/// A struct declared by `section!`.
pub(crate) trait Declared {
    /// The doc comment. Each line keeps the space that follows `///`.
    const DOC: &'static str;

    fn keys() -> Vec<Key>;
}

/// The declaration of one key. `default` and `example` are TOML text.
pub(crate) struct Key {
    pub(crate) name: &'static str,
    /// In the format of [`Declared::DOC`].
    pub(crate) doc: &'static str,
    pub(crate) syntax: Syntax<()>,
    pub(crate) default: Option<&'static str>,
    pub(crate) example: Option<&'static str>,
    pub(crate) is_live: bool,
    pub(crate) is_sealed: bool,
}

impl Key {
    pub(crate) fn is_secret(&self) -> bool {
        self.syntax.value_type == ValueType::Secret
    }

    pub(crate) fn default_value(&self) -> Option<Value> {
        self.default.map(toml_value)
    }
}

pub(super) fn parse_default<T: 'static>(syntax: &Syntax<T>, text: &str) -> T {
    let parsed = syntax.parse(&toml_value(text));
    parsed.unwrap_or_else(|error| panic!("the default {text} is invalid: {error}"))
}

fn toml_value(text: &str) -> Value {
    let parsed = text.parse::<Value>();
    parsed.unwrap_or_else(|error| panic!("the default {text} is not TOML: {error}"))
}
