//! A validated configuration value that serde can deserialize into a tool's own types. Key and tag names are
//! borrowed from the static schema instead of being copied.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{
    DeserializeOwned, Deserializer, EnumAccess, Error as _, IntoDeserializer, VariantAccess, Visitor,
};
use serde::forward_to_deserialize_any;

use super::schema::{ConfigKeyDefault, ConfigKeySchema, ConfigStructSchema, ConfigValueSchema};

/// An error from deserializing a validated value. It indicates that the schema and the Rust type disagree.
pub type ConfigDecodeError = serde::de::value::Error;

/// A configuration value that has been validated against its schema.
#[derive(Debug, Clone, PartialEq)]
pub enum ValidatedConfigValue {
    /// An unset value.
    Null,
    Bool(bool),
    /// A signed integer.
    Number(i64),
    /// An unsigned integer that may exceed `i64::MAX`.
    Natural(u64),
    /// A string from the document.
    Text(String),
    /// A static string from the schema: a key name, a default value, or the name of a YAML tag that has no
    /// value.
    Word(&'static str),
    List(Vec<ValidatedConfigValue>),
    /// A mapping. The key names of a struct are stored as `Word` values.
    Map(Vec<(ValidatedConfigValue, ValidatedConfigValue)>),
    /// A YAML tag and its value.
    Tagged(&'static str, Box<ValidatedConfigValue>),
}

impl ValidatedConfigValue {
    /// Deserializes the value into `T`. Fails if the schema and `T` disagree.
    pub fn decode<T: DeserializeOwned>(self) -> Result<T, ConfigDecodeError> {
        T::deserialize(self)
    }

    /// Returns the value to use for a missing key, or `None` if the key is required.
    pub fn default_of(key: &ConfigKeySchema) -> Option<ValidatedConfigValue> {
        Some(match &key.default {
            ConfigKeyDefault::Required => return None,
            ConfigKeyDefault::Null => ValidatedConfigValue::Null,
            ConfigKeyDefault::Bool(flag) => ValidatedConfigValue::Bool(*flag),
            ConfigKeyDefault::Number(number) => ValidatedConfigValue::Number(*number),
            ConfigKeyDefault::Text(text)
            | ConfigKeyDefault::TextOrNull(text)
            | ConfigKeyDefault::Tag(text) => ValidatedConfigValue::Word(text),
            ConfigKeyDefault::Words(words) => ValidatedConfigValue::List(
                words
                    .iter()
                    .map(|word| ValidatedConfigValue::Word(word))
                    .collect(),
            ),
            ConfigKeyDefault::List => ValidatedConfigValue::List(Vec::new()),
            ConfigKeyDefault::Map => match key.kind {
                ConfigValueSchema::Structure(structure) => ValidatedConfigValue::defaults_of(structure),
                _ => ValidatedConfigValue::Map(Vec::new()),
            },
            ConfigKeyDefault::Ids(end) => {
                ValidatedConfigValue::List(vec![ValidatedConfigValue::from_range(0, *end)])
            }
        })
    }

    /// Returns a mapping with the keys of `structure` that have a default.
    pub fn defaults_of(structure: &ConfigStructSchema) -> ValidatedConfigValue {
        let entry = |key: &ConfigKeySchema| Some((Self::Word(key.name), Self::default_of(key)?));
        ValidatedConfigValue::Map(structure.iter().filter_map(entry).collect())
    }

    /// Creates a half-open range of user or group IDs, as a mapping with the keys `start` and `end`.
    pub fn from_range(start: u32, end: u32) -> ValidatedConfigValue {
        let field = |name, number: u32| {
            (
                ValidatedConfigValue::Word(name),
                ValidatedConfigValue::Number(number.into()),
            )
        };
        ValidatedConfigValue::Map(vec![field("start", start), field("end", end)])
    }

    /// Returns the value as a string, or `None` if it is not a string.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            ValidatedConfigValue::Text(text) => Some(text),
            ValidatedConfigValue::Word(word) => Some(word),
            _ => None,
        }
    }

    /// Returns the entries of a mapping, or an empty vector for other values.
    pub fn into_entries(self) -> Vec<(ValidatedConfigValue, ValidatedConfigValue)> {
        match self {
            ValidatedConfigValue::Map(entries) => entries,
            _ => Vec::new(),
        }
    }
}

impl<'de> Deserializer<'de> for ValidatedConfigValue {
    type Error = ConfigDecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConfigDecodeError> {
        match self {
            ValidatedConfigValue::Null => visitor.visit_unit(),
            ValidatedConfigValue::Bool(flag) => visitor.visit_bool(flag),
            ValidatedConfigValue::Number(number) => visitor.visit_i64(number),
            ValidatedConfigValue::Natural(number) => visitor.visit_u64(number),
            ValidatedConfigValue::Text(text) => visitor.visit_string(text),
            ValidatedConfigValue::Word(word) => visitor.visit_borrowed_str(word),
            ValidatedConfigValue::List(items) => visitor.visit_seq(SeqDeserializer::new(items.into_iter())),
            ValidatedConfigValue::Map(entries) => {
                visitor.visit_map(MapDeserializer::new(entries.into_iter()))
            }
            ValidatedConfigValue::Tagged(tag, value) => {
                let entry = (ValidatedConfigValue::Word(tag), *value);
                visitor.visit_map(MapDeserializer::new(std::iter::once(entry)))
            }
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConfigDecodeError> {
        match self {
            ValidatedConfigValue::Null => visitor.visit_none(),
            other => visitor.visit_some(other),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, ConfigDecodeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ConfigDecodeError> {
        match self {
            ValidatedConfigValue::Tagged(tag, value) => {
                visitor.visit_enum(YamlTagEnumAccess { tag, value: *value })
            }
            ValidatedConfigValue::Text(tag) => visitor.visit_enum(tag.into_deserializer()),
            ValidatedConfigValue::Word(tag) => visitor.visit_enum(tag.into_deserializer()),
            other => Err(ConfigDecodeError::custom(format!(
                "expected a keyword or a YAML tag (`!Name`), found {other:?}"
            ))),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq
        tuple tuple_struct map struct identifier ignored_any
    }
}

impl IntoDeserializer<'_, ConfigDecodeError> for ValidatedConfigValue {
    type Deserializer = ValidatedConfigValue;

    fn into_deserializer(self) -> ValidatedConfigValue {
        self
    }
}

/// Presents a YAML tag and its value to serde as an enum variant.
struct YamlTagEnumAccess {
    tag: &'static str,
    value: ValidatedConfigValue,
}

impl<'de> EnumAccess<'de> for YamlTagEnumAccess {
    type Error = ConfigDecodeError;
    type Variant = ValidatedConfigValue;

    fn variant_seed<S: serde::de::DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, ValidatedConfigValue), ConfigDecodeError> {
        Ok((
            seed.deserialize(ValidatedConfigValue::Word(self.tag))?,
            self.value,
        ))
    }
}

impl<'de> VariantAccess<'de> for ValidatedConfigValue {
    type Error = ConfigDecodeError;

    fn unit_variant(self) -> Result<(), ConfigDecodeError> {
        Ok(())
    }

    fn newtype_variant_seed<S: serde::de::DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<S::Value, ConfigDecodeError> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, ConfigDecodeError> {
        self.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ConfigDecodeError> {
        self.deserialize_any(visitor)
    }
}
