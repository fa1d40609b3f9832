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

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::de::DeserializeOwned;

use super::schema::{Default, Key, KeyRule, Kind, PathRule};
use super::value::{self, Value};

/// A Rust type that has a configuration schema.
pub trait Typed {
    /// The schema of values of this type.
    const KIND: Kind;
    /// The default for a key of this type whose declaration does not set one.
    const MISSING: Default = Default::Required;
    /// One-sentence description of the type, for documentation.
    const ABOUT: &'static str = "";
}

impl Typed for String {
    const KIND: Kind = Kind::Text;
}

impl Typed for PathBuf {
    const KIND: Kind = Kind::Path(PathRule::Any);
}

impl Typed for bool {
    const KIND: Kind = Kind::Bool;
    const MISSING: Default = Default::Bool(false);
}

impl Typed for u32 {
    const KIND: Kind = number(u32::MAX as i64);
}

impl Typed for u64 {
    const KIND: Kind = number(i64::MAX);
}

const fn number(max: i64) -> Kind {
    Kind::Number { min: 0, max }
}

/// A port number.
impl Typed for u16 {
    const KIND: Kind = Kind::Number { min: 1, max: 65535 };
}

impl<T: Typed> Typed for Option<T> {
    const KIND: Kind = T::KIND;
    const MISSING: Default = Default::Null;
}

impl<T: Typed> Typed for Box<T> {
    const KIND: Kind = T::KIND;
}

impl<T: Typed> Typed for Vec<T> {
    const KIND: Kind = Kind::List(&T::KIND);
    const MISSING: Default = Default::List;
}

impl<T: Typed> Typed for BTreeMap<String, T> {
    const KIND: Kind = Kind::Map(KeyRule::Any, &T::KIND);
    const MISSING: Default = Default::Map;
}

/// A mapping whose keys are absolute paths.
impl<T: Typed> Typed for BTreeMap<PathBuf, T> {
    const KIND: Kind = Kind::Map(KeyRule::Path(PathRule::Absolute), &T::KIND);
    const MISSING: Default = Default::Map;
}

/// A mapping from one port number to another.
impl Typed for BTreeMap<u16, u16> {
    const KIND: Kind = Kind::Map(KeyRule::Port, &u16::KIND);
    const MISSING: Default = Default::Map;
}

/// Converts the default in a `keys!` declaration, which is a literal or a `KeyDefault`, to a `KeyDefault`.
pub struct Given<T>(pub T);

impl Given<bool> {
    /// Returns the boolean as a key default.
    pub const fn value(self) -> Default {
        Default::Bool(self.0)
    }
}

impl Given<i64> {
    /// Returns the number as a key default.
    pub const fn value(self) -> Default {
        Default::Number(self.0)
    }
}

impl Given<&'static str> {
    /// Returns the string as a key default.
    pub const fn value(self) -> Default {
        Default::Text(self.0)
    }
}

impl Given<Default> {
    /// Returns the wrapped default unchanged.
    pub const fn value(self) -> Default {
        self.0
    }
}

/// Returns a `T` in which every key has its default value. Fails if `T` has a required key.
pub fn defaults<T: Typed + DeserializeOwned>() -> Result<T, value::Error> {
    let keys = match T::KIND {
        Kind::Structure(structure) => structure.iter().collect(),
        _ => Vec::new(),
    };
    let value = |key: &&Key| Some((Value::Word(key.name), Value::of_default(&key.default)?));
    Value::Map(keys.iter().copied().filter_map(|key| value(&key)).collect()).decode()
}

/// Splits `keys` just before the key `name`, for tags that accept only some of a type's keys.
pub const fn split(keys: &'static [Key], name: &str) -> (&'static [Key], &'static [Key]) {
    let mut at = 0;
    while !is_same(keys[at].name.as_bytes(), name.as_bytes()) {
        at += 1;
    }
    keys.split_at(at)
}

/// Returns a copy of `keys` in which every key is optional and has no default, for files that only extend
/// other files.
pub const fn unset<const N: usize>(keys: &'static [Key]) -> [Key; N] {
    let mut all = [keys[0]; N];
    let mut at = 0;
    while at < N {
        all[at] = Key {
            default: Default::Null,
            ..keys[at]
        };
        at += 1;
    }
    all
}

/// Compares two byte strings in a `const` context.
const fn is_same(a: &[u8], b: &[u8]) -> bool {
    match (a, b) {
        ([], []) => true,
        ([x, a @ ..], [y, b @ ..]) => *x == *y && is_same(a, b),
        _ => false,
    }
}

/// Declares a configuration type together with its schema: a struct, a newtype, a tagged enum, or an enum of
/// keywords whose first variant is the default. See the module documentation for an example.
macro_rules! keys {
    (
        $(#[doc = $about:literal])+
        $(#[derive($($derive:ident),+)])?
        $(#[scalar($scalar:ident)])?
        pub struct $name:ident {
            $(
                $(#[doc = $doc:literal])+
                $(#[serde($($serde:tt)*)])?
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
            /// The keys declared directly in this struct, without the keys of flattened structs.
            pub const KEYS: &'static [$crate::config::Key] = &[
                $($crate::config::Key {
                    name: stringify!($key),
                    other: None,
                    kind: $crate::config::keys::keys!(@kind $type $(, $kind)?),
                    default: $crate::config::keys::keys!(@default $type $(, $default)?),
                    doc: concat!($($doc),+).trim_ascii(),
                }),*
            ];
        }

        impl $crate::config::keys::Typed for $name {
            const KIND: $crate::config::Kind = $crate::config::Kind::Structure(&$crate::config::Structure {
                keys: &[Self::KEYS $(, <$other>::KEYS)*],
                scalar: $crate::config::keys::keys!(@scalar $($scalar)?),
            });
            const ABOUT: &'static str = concat!($($about),+).trim_ascii();
        }
    };
    (
        $(#[doc = $about:literal])+
        pub struct $name:ident($type:ty $(as $kind:ident)?);
    ) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone, PartialEq, serde_derive::Serialize, serde_derive::Deserialize)]
        pub struct $name(pub $type);

        impl $crate::config::keys::Typed for $name {
            const KIND: $crate::config::Kind = $crate::config::keys::keys!(@kind $type $(, $kind)?);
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
        pub enum $name {
            $($(#[doc = $doc])+ $tag $(($type))?,)*
        }

        impl $crate::config::keys::Typed for $name {
            const KIND: $crate::config::Kind = $crate::config::Kind::Tagged {
                variants: &[$($crate::config::Variant {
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

        impl $crate::config::keys::Typed for $name {
            const KIND: $crate::config::Kind =
                $crate::config::Kind::Choice(&[stringify!($first) $(, stringify!($other))+]);
            const MISSING: $crate::config::Default = $crate::config::Default::Tag(stringify!($first));
        }
    };
    (@kind) => { $crate::config::Kind::Nothing };
    (@kind $type:ty) => { <$type as $crate::config::keys::Typed>::KIND };
    (@kind $type:ty, $kind:ident) => { $kind };
    (@default $type:ty) => { <$type as $crate::config::keys::Typed>::MISSING };
    (@default $type:ty, $default:expr) => { $crate::config::keys::Given($default).value() };
    (@scalar) => { None };
    (@scalar $scalar:ident) => { Some(stringify!($scalar)) };
}

pub(crate) use keys;
