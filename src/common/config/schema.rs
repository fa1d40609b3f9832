//! Configuration schemas: the allowed keys and values, with their defaults and one-line descriptions.
//!
//! Schemas are plain data. They are used to validate documents and to generate the JSON Schema and the
//! reference manual.

use serde_json::{Map, Value, json};

/// A syntactic constraint on a path in a configuration file. The file system is not accessed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigPathConstraint {
    /// Any string is accepted.
    Any,
    /// The path must start with `/`.
    Absolute,
    /// The path must be absolute, be `~` or start with `~/`. The program that reads the file expands the `~`.
    Home,
    /// The path must not start with `/` or contain `..`.
    Relative,
}

/// A constraint on the keys of a mapping with user-defined keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum YamlMappingKeyConstraint {
    /// Any string is accepted.
    Any,
    /// The key must be a path that satisfies the constraint.
    Path(ConfigPathConstraint),
    /// The key must be a valid file name and must not be one of the listed reserved names.
    FileName(&'static [&'static str]),
    /// The key must be a port number from 1 to 65535.
    Port,
}

/// The expected type and constraints of a configuration value.
#[derive(Debug, Clone, Copy)]
pub enum ConfigValueSchema {
    /// Any scalar, read verbatim as a string.
    Text,
    /// Exactly `true` or `false`.
    Bool,
    /// An integer from `min` to `max`, with an optional base prefix and unit suffix.
    Number { min: i64, max: i64 },
    /// Like `Number`, but without the units `T` and `Ti`.
    Integer { min: i64, max: i64 },
    /// A number of seconds from 0 to `max`, written as an integer, a decimal fraction or a duration (`5s`,
    /// `2m`). Decoded as milliseconds.
    Seconds {
        /// Largest allowed value, in seconds.
        max: i64,
    },
    /// File permission bits (see [`super::number::parse_mode`]).
    Mode {
        /// Largest allowed mode.
        max: i64,
    },
    /// An unsigned integer written with decimal digits only.
    Digits,
    /// An IPv4 or IPv6 address.
    IpAddress,
    /// An IP network in CIDR notation, such as `10.0.0.0/8`. A bare address is a network of one host.
    IpNetwork,
    /// Any value. It is not validated and is decoded as null.
    Anything,
    /// A duration from `min` to `max` (see [`super::duration`]). A bare number means seconds. Decoded as
    /// milliseconds.
    Duration {
        /// Shortest allowed duration, in milliseconds.
        min: i64,
        /// Longest allowed duration, in milliseconds.
        max: i64,
    },
    /// A path that satisfies the constraint.
    Path(ConfigPathConstraint),
    /// Any path. If the value is null, the given default path is used.
    PathDefault(&'static str),
    /// A single numeric user or group ID `N`, or an inclusive range `N-M`. Decoded as a half-open range with
    /// the fields `start` and `end`.
    IdRange,
    /// One of the given keywords. Dashes and underscores are interchangeable.
    Choice(&'static [&'static str]),
    /// A list whose items have the given schema.
    List(&'static ConfigValueSchema),
    /// A list with at least one item.
    NonEmptyList(&'static ConfigValueSchema),
    /// A mapping with user-defined keys.
    Map(YamlMappingKeyConstraint, &'static ConfigValueSchema),
    /// A value of the given schema, or null.
    Nullable(&'static ConfigValueSchema),
    /// A command, given either as a string for the shell (decoded as the variant `Shell`) or as a non-empty
    /// list of arguments (decoded as the variant `Command`).
    ShellOrCommand,
    /// A value of the given schema, or a value with one of the given tags.
    Or(&'static ConfigValueSchema, &'static [YamlTagSchema]),
    /// A mapping with a fixed set of keys.
    Structure(&'static ConfigStructSchema),
    /// A value with one of the tags in `variants`.
    Tagged {
        /// The allowed tags.
        variants: &'static [YamlTagSchema],
        /// The tag to assume for an untagged value. If `None`, a tag is required.
        default: Option<&'static str>,
    },
    /// A schema that allows no value. It is used for tags that are written without a value.
    Nothing,
}

/// Schema of an absolute path.
pub const ABSOLUTE: ConfigValueSchema = ConfigValueSchema::Path(ConfigPathConstraint::Absolute);
/// Schema of a relative path that does not contain `..`.
pub const RELATIVE: ConfigValueSchema = ConfigValueSchema::Path(ConfigPathConstraint::Relative);
/// Schema of file permission bits, including the sticky bit.
pub const MODE: ConfigValueSchema = ConfigValueSchema::Mode { max: 0o1777 };

/// The schema of a mapping with a fixed set of keys.
#[derive(Debug)]
pub struct ConfigStructSchema {
    /// The allowed keys. They are split into several slices, so that different schemas can share a slice.
    pub keys: &'static [&'static [ConfigKeySchema]],
    /// The name of the key that a bare scalar sets. If this is `Some`, the user may write a scalar instead of
    /// a mapping that contains only this key.
    pub scalar: Option<&'static str>,
}

/// The name, type, default and description of a configuration key.
#[derive(Debug, Clone, Copy)]
pub struct ConfigKeySchema {
    /// The key name, with underscores between words. Configuration files may use dashes instead of the
    /// underscores.
    pub name: &'static str,
    /// An alternative name for the key, as used in older documentation.
    pub alias: Option<&'static str>,
    /// Schema of the key's value.
    pub kind: ConfigValueSchema,
    /// The value to use if the key is missing.
    pub default: ConfigKeyDefault,
    /// Whether a generated file has the key even if its value is the default.
    pub is_always_written: bool,
    /// One-line description for the manual.
    pub doc: &'static str,
}

/// The default value of a configuration key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigKeyDefault {
    /// The key has no default and must be present.
    Required,
    /// The key is unset by default. An explicit null is also accepted.
    Null,
    Bool(bool),
    Number(i64),
    Text(&'static str),
    /// A default string or path. An explicit null unsets the key instead of selecting this default.
    TextOrNull(&'static str),
    /// An empty list.
    List,
    /// A list of the given strings.
    Words(&'static [&'static str]),
    /// An empty mapping.
    Map,
    /// The range of user or group IDs from 0 up to, but excluding, the given ID.
    Ids(u32),
    /// The given keyword, or the given tag without a value.
    Tag(&'static str),
}

/// An allowed YAML tag and the schema of its value.
#[derive(Debug, Clone)]
pub struct YamlTagSchema {
    /// The tag name without the leading `!`.
    pub tag: &'static str,
    /// Schema of the tagged value.
    pub kind: ConfigValueSchema,
    /// One-line description for the manual.
    pub doc: &'static str,
}

impl ConfigStructSchema {
    /// Returns all keys in declaration order.
    pub fn iter(&self) -> impl Iterator<Item = &'static ConfigKeySchema> + use<> {
        self.keys.iter().flat_map(|group| group.iter())
    }

    /// Returns the key whose name or alias is `name`, spelled with dashes or underscores.
    pub fn find(&self, name: &str) -> Option<&'static ConfigKeySchema> {
        self.iter().find(|key| {
            matches_key_name(key.name, name) || key.alias.is_some_and(|alias| matches_key_name(alias, name))
        })
    }
}

/// Returns whether `name` matches `key`, allowing dashes in place of underscores.
fn matches_key_name(key: &str, name: &str) -> bool {
    let mut bytes = key.bytes().zip(name.bytes());
    key.len() == name.len() && bytes.all(|(k, n)| k == n || (k == b'_' && n == b'-'))
}

impl ConfigKeySchema {
    /// Returns this key with an alternative name.
    pub const fn with_alias(mut self, alias: &'static str) -> ConfigKeySchema {
        self.alias = Some(alias);
        self
    }

    pub const fn always_written(mut self) -> ConfigKeySchema {
        self.is_always_written = true;
        self
    }

    /// Returns the value to use if the key is missing, or `None` if the key is required.
    pub fn default_value(&self) -> Option<Value> {
        Some(match self.default {
            ConfigKeyDefault::Required => return None,
            ConfigKeyDefault::Null => Value::Null,
            ConfigKeyDefault::Bool(flag) => flag.into(),
            ConfigKeyDefault::Number(number) => number.into(),
            ConfigKeyDefault::Text(text)
            | ConfigKeyDefault::TextOrNull(text)
            | ConfigKeyDefault::Tag(text) => text.into(),
            ConfigKeyDefault::Words(words) => words.into(),
            ConfigKeyDefault::List => json!([]),
            ConfigKeyDefault::Map => self.kind.default_entries().into(),
            ConfigKeyDefault::Ids(end) => json!([{"start": 0, "end": end}]),
        })
    }
}

impl ConfigValueSchema {
    /// Returns the keys of a structure that have a default. Other kinds of value have none.
    pub fn default_entries(&self) -> Map<String, Value> {
        let ConfigValueSchema::Structure(structure) = self else {
            return Map::new();
        };
        let entry = |key: &ConfigKeySchema| Some((key.name.into(), key.default_value()?));
        structure.iter().filter_map(entry).collect()
    }
}

/// Declares a required key.
pub const fn required(name: &'static str, kind: ConfigValueSchema, doc: &'static str) -> ConfigKeySchema {
    with_default(name, kind, ConfigKeyDefault::Required, doc)
}

/// Declares an optional key. A missing key and a null value both mean "not set".
pub const fn optional(name: &'static str, kind: ConfigValueSchema, doc: &'static str) -> ConfigKeySchema {
    with_default(name, kind, ConfigKeyDefault::Null, doc)
}

/// Declares a key with a default value.
pub const fn with_default(
    name: &'static str,
    kind: ConfigValueSchema,
    default: ConfigKeyDefault,
    doc: &'static str,
) -> ConfigKeySchema {
    ConfigKeySchema {
        name,
        alias: None,
        kind,
        default,
        is_always_written: false,
        doc,
    }
}

/// Declares a YAML tag and the schema of its value.
pub const fn variant(tag: &'static str, kind: ConfigValueSchema, doc: &'static str) -> YamlTagSchema {
    YamlTagSchema { tag, kind, doc }
}
