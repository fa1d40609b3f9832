//! The runtime values of variables and expressions in Trimmer templates.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use super::expression::Operator;

/// Maximum nesting depth of lists and objects.
const MAX_DEPTH: u16 = 300;

/// A map from string keys to template values.
pub type Object = BTreeMap<String, Value>;

/// A dynamically typed template value. Clones share the underlying strings, lists and objects.
#[derive(Debug, Clone)]
pub enum Value {
    /// The result of accessing a missing attribute or index.
    Undefined,
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    Text(Rc<str>),
    /// A list and its nesting depth.
    List(Rc<Vec<Value>>, u16),
    /// An object and its nesting depth.
    Object(Rc<Object>, u16),
}

impl Value {
    /// Converts a JSON value. The depth is not checked, because the JSON parser has already limited it.
    pub fn from_json(json: &serde_json::Value) -> Value {
        match json {
            serde_json::Value::Null => Value::Null,
            serde_json::Value::Bool(flag) => Value::Bool(*flag),
            serde_json::Value::Number(number) => match (number.as_i64(), number.as_u64()) {
                (Some(n), _) => Value::Integer(n.into()),
                (_, Some(n)) => Value::Integer(n.into()),
                _ => Value::Float(number.as_f64().unwrap_or(f64::NAN)),
            },
            serde_json::Value::String(text) => Value::Text(text.as_str().into()),
            serde_json::Value::Array(items) => {
                let items: Vec<Value> = items.iter().map(Value::from_json).collect();
                let depth = items.iter().map(Value::depth).max().unwrap_or(0) + 1;
                Value::List(Rc::new(items), depth)
            }
            serde_json::Value::Object(entries) => {
                let own =
                    |(name, value): (&String, &serde_json::Value)| (name.clone(), Value::from_json(value));
                let entries: Object = entries.iter().map(own).collect();
                let depth = entries.values().map(Value::depth).max().unwrap_or(0) + 1;
                Value::Object(Rc::new(entries), depth)
            }
        }
    }

    /// Creates a list. Fails if the nesting depth would exceed `MAX_DEPTH`.
    pub fn list(items: Vec<Value>) -> Result<Value, String> {
        let depth = deeper(items.iter())?;
        Ok(Value::List(Rc::new(items), depth))
    }

    /// Creates an object. Fails if the nesting depth would exceed `MAX_DEPTH`.
    pub fn object(entries: Object) -> Result<Value, String> {
        let depth = deeper(entries.values())?;
        Ok(Value::Object(Rc::new(entries), depth))
    }

    fn depth(&self) -> u16 {
        match self {
            Value::List(_, depth) | Value::Object(_, depth) => *depth,
            _ => 0,
        }
    }

    /// Returns true if the value counts as true in a condition.
    pub fn is_true(&self) -> bool {
        match self {
            Value::Undefined | Value::Null => false,
            Value::Bool(flag) => *flag,
            Value::Integer(n) => *n != 0,
            Value::Float(n) => *n != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(items, _) => !items.is_empty(),
            Value::Object(entries, _) => !entries.is_empty(),
        }
    }

    /// Returns the name of the value's type, for error messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Value::Undefined => "an undefined value",
            Value::Null => "null",
            Value::Bool(_) => "a boolean",
            Value::Integer(_) | Value::Float(_) => "a number",
            Value::Text(_) => "a string",
            Value::List(..) => "a list",
            Value::Object(..) => "an object",
        }
    }

    /// Formats the value for template output. Fails for lists and objects.
    pub fn print(&self) -> Result<Rc<str>, String> {
        Ok(match self {
            Value::Undefined | Value::Null => "".into(),
            Value::Text(text) => text.clone(),
            Value::List(..) | Value::Object(..) => {
                return Err(format!("cannot print {}; loop over it with ## for", self.kind()))
            }
            plain => plain.to_string().into(),
        })
    }

    /// Evaluates `self.name`. Any attribute of null or of an undefined value is undefined.
    pub fn attribute(&self, name: &str) -> Result<Value, String> {
        match self {
            Value::Undefined | Value::Null => Ok(Value::Undefined),
            Value::Object(entries, _) => Ok(entries.get(name).cloned().unwrap_or(Value::Undefined)),
            // Lua serializes an empty object as an empty list.
            Value::List(items, _) if items.is_empty() => Ok(Value::Undefined),
            other => Err(format!(
                "{} has no attribute {name:?}; only objects have attributes",
                other.kind()
            )),
        }
    }

    /// Evaluates the index expression `self[key]`.
    pub fn item(&self, key: &Value) -> Result<Value, String> {
        match (self, key) {
            (Value::Undefined | Value::Null, _) => Ok(Value::Undefined),
            (Value::Object(..) | Value::List(..), Value::Text(name)) => self.attribute(name),
            (Value::List(items, _), Value::Integer(n)) => {
                let item = usize::try_from(*n).ok().and_then(|n| items.get(n));
                Ok(item.cloned().unwrap_or(Value::Undefined))
            }
            _ => Err(format!(
                "cannot index {} with {}; index a list with an integer and an object with a string",
                self.kind(),
                key.kind()
            )),
        }
    }

    /// Applies a comparison operator. Fails if the types of the operands cannot be compared.
    pub fn compare(&self, operator: Operator, other: &Value) -> Result<bool, String> {
        let order = match (self, other) {
            (Value::Integer(a), Value::Integer(b)) => Some(a.cmp(b)),
            (Value::Integer(_) | Value::Float(_), Value::Integer(_) | Value::Float(_)) => {
                self.float().partial_cmp(&other.float())
            }
            (Value::Text(a), Value::Text(b)) => Some(a.cmp(b)),
            (Value::Bool(a), Value::Bool(b)) => Some(a.cmp(b)),
            _ => {
                return Err(format!(
                    "cannot compare {} with {}; compare numbers with numbers and strings with strings",
                    self.kind(),
                    other.kind()
                ))
            }
        };
        Ok(match operator {
            Operator::Equal => order == Some(Ordering::Equal),
            Operator::Unequal => order != Some(Ordering::Equal),
            Operator::Less => order == Some(Ordering::Less),
            Operator::Greater => order == Some(Ordering::Greater),
            Operator::AtMost => order.is_some_and(Ordering::is_le),
            _ => order.is_some_and(Ordering::is_ge),
        })
    }

    /// Applies an arithmetic operator. Integer operands give an integer if the result is exact and does not
    /// overflow.
    ///
    /// Fails if an operand is not a number.
    pub fn calculate(&self, operator: Operator, other: &Value) -> Result<Value, String> {
        let numbers = |value: &Value| matches!(value, Value::Integer(_) | Value::Float(_));
        if !numbers(self) || !numbers(other) {
            let (a, b) = (self.kind(), other.kind());
            return Err(format!(
                "cannot do arithmetic on {a} and {b}; both must be numbers"
            ));
        }
        if let (Value::Integer(a), Value::Integer(b)) = (self, other) {
            let whole = match operator {
                Operator::Add => a.checked_add(*b),
                Operator::Subtract => a.checked_sub(*b),
                Operator::Multiply => a.checked_mul(*b),
                Operator::Divide => a.checked_div(*b).filter(|_| a.checked_rem(*b) == Some(0)),
                _ => a.checked_rem(*b),
            };
            if let Some(whole) = whole {
                return Ok(Value::Integer(whole));
            }
        }
        let (a, b) = (self.float(), other.float());
        Ok(Value::Float(match operator {
            Operator::Add => a + b,
            Operator::Subtract => a - b,
            Operator::Multiply => a * b,
            Operator::Divide => a / b,
            _ => a % b,
        }))
    }

    fn float(&self) -> f64 {
        match self {
            Value::Integer(n) => *n as f64,
            Value::Float(n) => *n,
            _ => f64::NAN,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Bool(flag) => write!(f, "{flag}"),
            Value::Integer(n) => write!(f, "{n}"),
            Value::Float(n) => write!(f, "{n}"),
            Value::Text(text) => f.write_str(text),
            _ => Ok(()),
        }
    }
}

fn deeper<'a>(parts: impl Iterator<Item = &'a Value>) -> Result<u16, String> {
    match parts.map(Value::depth).max().unwrap_or(0) + 1 {
        depth if depth > MAX_DEPTH => Err(format!(
            "lists and objects are nested deeper than {MAX_DEPTH} levels; flatten the value in the \
             template"
        )),
        depth => Ok(depth),
    }
}
