//! The `keys!` macro, which generates a configuration struct and its schema from one declaration of names,
//! types, defaults and descriptions.
//!
//! ```text
//! keys! {
//!     /// Installs the gems of a Gemfile.              description of the struct
//!     #[scalar(gemfile)]                               a bare scalar sets this key
//!     pub struct GemBundle {
//!         /// The Gemfile, relative to the project.    used in errors, the JSON Schema and the manual
//!         gemfile: PathBuf as RELATIVE = "Gemfile",    `as` restricts the type, `=` sets the default
//!         /// Groups of the Gemfile that are not installed.
//!         without: Vec<String>,                        empty by default
//!         /// The policy for signatures of gems.
//!         trust_policy: Option<String>,                optional
//!         ..filter: Filter,                            includes the keys of another struct
//!     }
//! }
//! ```
//!
//! Four more attributes serve the files that our programs [write](super::write):
//!
//! * `#[implement(Default)]` on a struct takes `Default` from the defaults of its keys.
//! * `#[write_order(a, b)]` on a struct puts these keys first, if the struct is a whole file.
//! * `#[starts_with(field: Type)]` on a struct includes the keys of another struct before its own.
//! * `#[key(always_written())]` on a key calls that method of [`ConfigKeySchema`]. So does `with_alias("name")`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::schema::{
    ConfigKeyDefault, ConfigKeySchema, ConfigPathConstraint, ConfigValueSchema, YamlMappingKeyConstraint,
};

/// A Rust type that has a configuration schema.
pub trait HasConfigSchema {
    /// The schema of values of this type.
    const KIND: ConfigValueSchema;
    /// The default for a key of this type whose declaration does not set one.
    const MISSING: ConfigKeyDefault = ConfigKeyDefault::Required;
    /// One-sentence description of the type, for documentation.
    const ABOUT: &'static str = "";
    /// The keys with which a generated file starts. The others follow in the order of their declaration.
    const WRITE_ORDER: &'static [&'static str] = &[];
}

impl HasConfigSchema for String {
    const KIND: ConfigValueSchema = ConfigValueSchema::Text;
}

impl HasConfigSchema for PathBuf {
    const KIND: ConfigValueSchema = ConfigValueSchema::Path(ConfigPathConstraint::Any);
}

impl HasConfigSchema for bool {
    const KIND: ConfigValueSchema = ConfigValueSchema::Bool;
    const MISSING: ConfigKeyDefault = ConfigKeyDefault::Bool(false);
}

impl HasConfigSchema for u32 {
    const KIND: ConfigValueSchema = number(u32::MAX as i64);
}

impl HasConfigSchema for u64 {
    const KIND: ConfigValueSchema = number(i64::MAX);
}

const fn number(max: i64) -> ConfigValueSchema {
    ConfigValueSchema::Number { min: 0, max }
}

/// A port number.
impl HasConfigSchema for u16 {
    const KIND: ConfigValueSchema = ConfigValueSchema::Number { min: 1, max: 65535 };
}

impl<T: HasConfigSchema> HasConfigSchema for Option<T> {
    const KIND: ConfigValueSchema = T::KIND;
    const MISSING: ConfigKeyDefault = ConfigKeyDefault::Null;
}

impl<T: HasConfigSchema> HasConfigSchema for Box<T> {
    const KIND: ConfigValueSchema = T::KIND;
}

impl<T: HasConfigSchema> HasConfigSchema for Vec<T> {
    const KIND: ConfigValueSchema = ConfigValueSchema::List(&T::KIND);
    const MISSING: ConfigKeyDefault = ConfigKeyDefault::List;
}

impl<T: HasConfigSchema> HasConfigSchema for BTreeMap<String, T> {
    const KIND: ConfigValueSchema = ConfigValueSchema::Map(YamlMappingKeyConstraint::Any, &T::KIND);
    const MISSING: ConfigKeyDefault = ConfigKeyDefault::Map;
}

/// A mapping whose keys are absolute paths.
impl<T: HasConfigSchema> HasConfigSchema for BTreeMap<PathBuf, T> {
    const KIND: ConfigValueSchema = ConfigValueSchema::Map(
        YamlMappingKeyConstraint::Path(ConfigPathConstraint::Absolute),
        &T::KIND,
    );
    const MISSING: ConfigKeyDefault = ConfigKeyDefault::Map;
}

/// A mapping from one port number to another.
impl HasConfigSchema for BTreeMap<u16, u16> {
    const KIND: ConfigValueSchema = ConfigValueSchema::Map(YamlMappingKeyConstraint::Port, &u16::KIND);
    const MISSING: ConfigKeyDefault = ConfigKeyDefault::Map;
}

/// Wraps the default value of a key in a `keys!` declaration. The wrapper's `value` method converts the
/// default to a `ConfigKeyDefault`, whether it is a literal or already a `ConfigKeyDefault`.
pub struct ConfigKeyDefaultConverter<T>(pub T);

impl ConfigKeyDefaultConverter<bool> {
    /// Returns the boolean as a key default.
    pub const fn value(self) -> ConfigKeyDefault {
        ConfigKeyDefault::Bool(self.0)
    }
}

impl ConfigKeyDefaultConverter<i64> {
    /// Returns the number as a key default.
    pub const fn value(self) -> ConfigKeyDefault {
        ConfigKeyDefault::Number(self.0)
    }
}

impl ConfigKeyDefaultConverter<&'static str> {
    /// Returns the string as a key default.
    pub const fn value(self) -> ConfigKeyDefault {
        ConfigKeyDefault::Text(self.0)
    }
}

impl ConfigKeyDefaultConverter<ConfigKeyDefault> {
    /// Returns the wrapped default unchanged.
    pub const fn value(self) -> ConfigKeyDefault {
        self.0
    }
}

/// Returns a `T` in which every key has its default value. Fails if `T` has a required key.
pub fn defaults<T: HasConfigSchema + DeserializeOwned>() -> serde_json::Result<T> {
    with_defaults(Map::new())
}

/// Returns a `T` with the validated `values`, in which the other keys have their default.
pub fn with_defaults<T: HasConfigSchema + DeserializeOwned>(
    values: Map<String, Value>,
) -> serde_json::Result<T> {
    let mut entries = T::KIND.default_entries();
    entries.extend(values);
    serde_json::from_value(entries.into())
}

/// Returns the default of `key`, for `#[implement(Default)]`. A required key gets an empty value.
pub fn default_value<T: Default + DeserializeOwned>(key: Option<&ConfigKeySchema>) -> T {
    let value = key.and_then(ConfigKeySchema::default_value);
    value
        .and_then(|value| serde_json::from_value(value).ok())
        .unwrap_or_default()
}

/// Splits `keys` into the keys before `name` and the keys from `name` onwards. This lets a schema accept only
/// some of a type's keys.
pub const fn split(
    keys: &'static [ConfigKeySchema],
    name: &str,
) -> (&'static [ConfigKeySchema], &'static [ConfigKeySchema]) {
    let mut index = 0;
    while !bytes_equal(keys[index].name.as_bytes(), name.as_bytes()) {
        index += 1;
    }
    keys.split_at(index)
}

/// Returns a copy of `keys` in which every key is optional and has no default. Use this for a configuration
/// file that only overrides some settings of another file.
pub const fn without_defaults<const N: usize>(keys: &'static [ConfigKeySchema]) -> [ConfigKeySchema; N] {
    let mut all = [keys[0]; N];
    let mut index = 0;
    while index < N {
        all[index] = ConfigKeySchema {
            default: ConfigKeyDefault::Null,
            ..keys[index]
        };
        index += 1;
    }
    all
}

/// Compares two byte strings in a `const` context.
const fn bytes_equal(a: &[u8], b: &[u8]) -> bool {
    match (a, b) {
        ([], []) => true,
        ([x, a @ ..], [y, b @ ..]) => *x == *y && bytes_equal(a, b),
        _ => false,
    }
}

/// Declares a configuration type together with its schema: a struct, a newtype, a tagged enum, or an enum of
/// keywords whose first variant is the default. See the module documentation for an example.
#[macro_export]
macro_rules! keys {
    (
        $(#[doc = $about:literal])+
        $(#[derive($($derive:ident),+)])?
        $(#[implement($implemented:ident)])?
        $(#[scalar($scalar:ident)])?
        $(#[write_order($($ordered:ident),+)])?
        $(#[starts_with($first_part:ident: $first:ty)])?
        pub struct $name:ident {
            $(
                $(#[doc = $doc:literal])+
                $(#[serde($($serde:tt)*)])?
                $(#[key($($method:ident $arguments:tt),+)])?
                $key:ident: $type:ty $(as $kind:ident)? $(= $default:expr)?,
            )*
            $(..$part:ident: $other:ty,)*
        }
    ) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone, PartialEq, serde_derive::Serialize, serde_derive::Deserialize)]
        $(#[derive($($derive),+)])?
        pub struct $name {
            $(
                #[doc = "Keys that other structures have too."]
                #[serde(flatten)]
                pub $first_part: $first,
            )?
            $(
                $(#[doc = $doc])+
                $(#[serde($($serde)*)])?
                pub $key: $type,
            )*
            $(
                #[doc = "Keys that other structures have too."]
                #[serde(flatten)]
                pub $part: $other,
            )*
        }

        impl $name {
            /// The configuration keys that are declared directly in this struct. Keys that it includes from
            /// other structs (with `..field`) are not listed.
            pub const KEYS: &'static [$crate::config::ConfigKeySchema] = &[
                $($crate::config::schema::with_default(
                    stringify!($key),
                    $crate::config::keys::keys!(@kind $type $(, $kind)?),
                    $crate::config::keys::keys!(@default $type $(, $default)?),
                    concat!($($doc),+).trim_ascii(),
                )$($(.$method $arguments)+)?),*
            ];
        }

        impl $crate::config::keys::HasConfigSchema for $name {
            const KIND: $crate::config::ConfigValueSchema = $crate::config::ConfigValueSchema::Structure(&$crate::config::ConfigStructSchema {
                keys: &[$(<$first>::KEYS,)? Self::KEYS $(, <$other>::KEYS)*],
                scalar: $crate::config::keys::keys!(@scalar $($scalar)?),
            });
            const ABOUT: &'static str = concat!($($about),+).trim_ascii();
            $(const WRITE_ORDER: &'static [&'static str] = &[$(stringify!($ordered)),+];)?
        }

        $crate::config::keys::keys!(@implement [$($implemented)?] $name [$($first_part)?] $($key)*);
    };
    (
        $(#[doc = $about:literal])+
        pub struct $name:ident($type:ty $(as $kind:ident)?);
    ) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone, PartialEq, serde_derive::Serialize, serde_derive::Deserialize)]
        pub struct $name(pub $type);

        impl $crate::config::keys::HasConfigSchema for $name {
            const KIND: $crate::config::ConfigValueSchema = $crate::config::keys::keys!(@kind $type $(, $kind)?);
            const ABOUT: &'static str = concat!($($about),+).trim_ascii();
        }
    };
    (
        $(#[doc = $about:literal])+
        pub enum $name:ident {
            $($(#[doc = $doc:literal])+ $tag:ident $(($type:ty $(as $kind:ident)?))?,)*
        }
    ) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone, PartialEq, serde_derive::Serialize, serde_derive::Deserialize)]
        #[allow(clippy::large_enum_variant, reason = "a configuration has few values, which are rarely moved")]
        pub enum $name {
            $($(#[doc = $doc])+ $tag $(($type))?,)*
        }

        impl $crate::config::keys::HasConfigSchema for $name {
            const KIND: $crate::config::ConfigValueSchema = $crate::config::ConfigValueSchema::Tagged {
                variants: &[$($crate::config::YamlTagSchema {
                    tag: stringify!($tag),
                    kind: $crate::config::keys::keys!(@kind $($type $(, $kind)?)?),
                    doc: concat!($($doc),+).trim_ascii(),
                }),*],
                default: None,
            };
            const ABOUT: &'static str = concat!($($about),+).trim_ascii();
        }
    };
    (
        $(#[doc = $about:literal])+
        pub enum $name:ident = $first:ident $(| $other:ident)+;
    ) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde_derive::Serialize, serde_derive::Deserialize)]
        #[allow(non_camel_case_types)]
        pub enum $name {
            #[default]
            $first,
            $($other),+
        }

        impl $crate::config::keys::HasConfigSchema for $name {
            const KIND: $crate::config::ConfigValueSchema =
                $crate::config::ConfigValueSchema::Choice(&[stringify!($first) $(, stringify!($other))+]);
            const MISSING: $crate::config::ConfigKeyDefault = $crate::config::ConfigKeyDefault::Tag(stringify!($first));
        }
    };
    (@implement [] $($unused:tt)+) => {};
    (@implement [Default] $name:ident [$($part:ident)?] $($key:ident)+) => {
        impl Default for $name {
            fn default() -> $name {
                let mut keys = $name::KEYS.iter();
                $name { $($part: Default::default(),)? $($key: $crate::config::keys::default_value(keys.next())),+ }
            }
        }
    };
    (@kind) => { $crate::config::ConfigValueSchema::Nothing };
    (@kind $type:ty) => { <$type as $crate::config::keys::HasConfigSchema>::KIND };
    (@kind $type:ty, $kind:ident) => { $kind };
    (@default $type:ty) => { <$type as $crate::config::keys::HasConfigSchema>::MISSING };
    (@default $type:ty, $default:expr) => { $crate::config::keys::ConfigKeyDefaultConverter($default).value() };
    (@scalar) => { None };
    (@scalar $scalar:ident) => { Some(stringify!($scalar)) };
}

pub use keys;
