//! A validated configuration value that serde can deserialize into a tool's own types. Names from the schema
//! are borrowed, not copied.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{
    DeserializeOwned, Deserializer, EnumAccess, Error as _, IntoDeserializer, VariantAccess, Visitor,
};
use serde::forward_to_deserialize_any;

use super::schema::Default;

/// An error from deserializing a validated value. It indicates that the schema and the Rust type disagree.
pub type Error = serde::de::value::Error;

/// A configuration value that has been validated against its schema.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// An unset value.
    Null,
    Bool(bool),
    /// A signed integer.
    Number(i64),
    /// An unsigned integer that may exceed `i64::MAX`.
    Natural(u64),
    /// A string from the document.
    Text(String),
    /// A string from the schema: a key name, a default or a tag without a value.
    Word(&'static str),
    List(Vec<Value>),
    /// A mapping. The key names of a struct are stored as `Word` values.
    Map(Vec<(Value, Value)>),
    /// A YAML tag and its value.
    Tagged(&'static str, Box<Value>),
}

impl Value {
    /// Deserializes the value into `T`. Fails if the schema and `T` disagree.
    pub fn decode<T: DeserializeOwned>(self) -> Result<T, Error> {
        T::deserialize(self)
    }

    /// Returns the value to use for a missing key, or `None` if the key is required.
    pub fn of_default(default: &Default) -> Option<Value> {
        Some(match default {
            Default::Required => return None,
            Default::Null => Value::Null,
            Default::Bool(flag) => Value::Bool(*flag),
            Default::Number(number) => Value::Number(*number),
            Default::Text(text) | Default::TextOrNull(text) | Default::Tag(text) => Value::Word(text),
            Default::Words(words) => Value::List(words.iter().map(|word| Value::Word(word)).collect()),
            Default::List => Value::List(Vec::new()),
            Default::Map => Value::Map(Vec::new()),
            Default::Ids(end) => Value::List(vec![Value::of_range(0, *end)]),
        })
    }

    /// Creates a half-open ID range as a mapping with the keys `start` and `end`.
    pub fn of_range(start: u32, end: u32) -> Value {
        let field = |name, number: u32| (Value::Word(name), Value::Number(number.into()));
        Value::Map(vec![field("start", start), field("end", end)])
    }

    /// Returns the value as a string, or `None` if it is not a string.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Value::Text(text) => Some(text),
            Value::Word(word) => Some(word),
            _ => None,
        }
    }

    /// Returns the entries of a mapping, or an empty vector for other values.
    pub fn into_entries(self) -> Vec<(Value, Value)> {
        match self {
            Value::Map(entries) => entries,
            _ => Vec::new(),
        }
    }
}

impl<'de> Deserializer<'de> for Value {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self {
            Value::Null => visitor.visit_unit(),
            Value::Bool(flag) => visitor.visit_bool(flag),
            Value::Number(number) => visitor.visit_i64(number),
            Value::Natural(number) => visitor.visit_u64(number),
            Value::Text(text) => visitor.visit_string(text),
            Value::Word(word) => visitor.visit_borrowed_str(word),
            Value::List(items) => visitor.visit_seq(SeqDeserializer::new(items.into_iter())),
            Value::Map(entries) => visitor.visit_map(MapDeserializer::new(entries.into_iter())),
            Value::Tagged(tag, value) => {
                let entry = (Value::Word(tag), *value);
                visitor.visit_map(MapDeserializer::new(std::iter::once(entry)))
            }
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self {
            Value::Null => visitor.visit_none(),
            other => visitor.visit_some(other),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self {
            Value::Tagged(tag, value) => visitor.visit_enum(Tagged { tag, value: *value }),
            Value::Text(tag) => visitor.visit_enum(tag.into_deserializer()),
            Value::Word(tag) => visitor.visit_enum(tag.into_deserializer()),
            other => Err(Error::custom(format!(
                "expected a keyword or a YAML tag (`!Name`), found {other:?}"
            ))),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq
        tuple tuple_struct map struct identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for Value {
    type Deserializer = Value;

    fn into_deserializer(self) -> Value {
        self
    }
}

/// Presents a YAML tag and its value to serde as an enum variant.
struct Tagged {
    tag: &'static str,
    value: Value,
}

impl<'de> EnumAccess<'de> for Tagged {
    type Error = Error;
    type Variant = Value;

    fn variant_seed<S: serde::de::DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Value), Error> {
        Ok((seed.deserialize(Value::Word(self.tag))?, self.value))
    }
}

impl<'de> VariantAccess<'de> for Value {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: serde::de::DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }
}
