//! The runtime values of variables and expressions in Trimmer templates.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use super::expression::TrimmerOperator;

/// Maximum nesting depth of lists and objects.
const MAX_DEPTH: u16 = 300;

/// A map from string keys to template values.
pub type TemplateValueMap = BTreeMap<String, TemplateValue>;

/// A dynamically typed template value. Clones share the underlying strings, lists and objects.
#[derive(Debug, Clone)]
pub enum TemplateValue {
    /// The result of accessing a missing attribute or index.
    Undefined,
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    Text(Rc<str>),
    /// A list and its nesting depth.
    List(Rc<Vec<TemplateValue>>, u16),
    /// An object and its nesting depth.
    Object(Rc<TemplateValueMap>, u16),
}

impl TemplateValue {
    /// Converts a JSON value. The depth is not checked, because the JSON parser has already limited it.
    pub fn from_json(json: &serde_json::Value) -> TemplateValue {
        match json {
            serde_json::Value::Null => TemplateValue::Null,
            serde_json::Value::Bool(flag) => TemplateValue::Bool(*flag),
            serde_json::Value::Number(number) => match (number.as_i64(), number.as_u64()) {
                (Some(n), _) => TemplateValue::Integer(n.into()),
                (_, Some(n)) => TemplateValue::Integer(n.into()),
                _ => TemplateValue::Float(number.as_f64().unwrap_or(f64::NAN)),
            },
            serde_json::Value::String(text) => TemplateValue::Text(text.as_str().into()),
            serde_json::Value::Array(items) => {
                let items: Vec<TemplateValue> = items.iter().map(TemplateValue::from_json).collect();
                let depth = items.iter().map(TemplateValue::depth).max().unwrap_or(0) + 1;
                TemplateValue::List(Rc::new(items), depth)
            }
            serde_json::Value::Object(entries) => {
                let convert_entry = |(name, value): (&String, &serde_json::Value)| {
                    (name.clone(), TemplateValue::from_json(value))
                };
                let entries: TemplateValueMap = entries.iter().map(convert_entry).collect();
                let depth = entries.values().map(TemplateValue::depth).max().unwrap_or(0) + 1;
                TemplateValue::Object(Rc::new(entries), depth)
            }
        }
    }

    /// Creates a list. Fails if the nesting depth would exceed `MAX_DEPTH`.
    pub fn list(items: Vec<TemplateValue>) -> Result<TemplateValue, String> {
        let depth = checked_container_depth(items.iter())?;
        Ok(TemplateValue::List(Rc::new(items), depth))
    }

    /// Creates an object. Fails if the nesting depth would exceed `MAX_DEPTH`.
    pub fn object(entries: TemplateValueMap) -> Result<TemplateValue, String> {
        let depth = checked_container_depth(entries.values())?;
        Ok(TemplateValue::Object(Rc::new(entries), depth))
    }

    fn depth(&self) -> u16 {
        match self {
            TemplateValue::List(_, depth) | TemplateValue::Object(_, depth) => *depth,
            _ => 0,
        }
    }

    /// Returns true if the value counts as true in a condition.
    pub fn is_truthy(&self) -> bool {
        match self {
            TemplateValue::Undefined | TemplateValue::Null => false,
            TemplateValue::Bool(flag) => *flag,
            TemplateValue::Integer(n) => *n != 0,
            TemplateValue::Float(n) => *n != 0.0,
            TemplateValue::Text(text) => !text.is_empty(),
            TemplateValue::List(items, _) => !items.is_empty(),
            TemplateValue::Object(entries, _) => !entries.is_empty(),
        }
    }

    /// Returns the name of the value's type, for error messages.
    pub fn type_name(&self) -> &'static str {
        match self {
            TemplateValue::Undefined => "an undefined value",
            TemplateValue::Null => "null",
            TemplateValue::Bool(_) => "a boolean",
            TemplateValue::Integer(_) | TemplateValue::Float(_) => "a number",
            TemplateValue::Text(_) => "a string",
            TemplateValue::List(..) => "a list",
            TemplateValue::Object(..) => "an object",
        }
    }

    /// Formats the value for template output. Fails for lists and objects.
    pub fn to_output(&self) -> Result<Rc<str>, String> {
        Ok(match self {
            TemplateValue::Undefined | TemplateValue::Null => "".into(),
            TemplateValue::Text(text) => text.clone(),
            TemplateValue::List(..) | TemplateValue::Object(..) => {
                return Err(format!(
                    "cannot print {} directly; print its items in a `## for` loop",
                    self.type_name()
                ));
            }
            plain => plain.to_string().into(),
        })
    }

    /// Evaluates `self.name`. Any attribute of null or of an undefined value is undefined.
    pub fn attribute(&self, name: &str) -> Result<TemplateValue, String> {
        match self {
            TemplateValue::Undefined | TemplateValue::Null => Ok(TemplateValue::Undefined),
            TemplateValue::Object(entries, _) => {
                Ok(entries.get(name).cloned().unwrap_or(TemplateValue::Undefined))
            }
            // Treat an empty list as an empty object, because the Lua scheduler serializes an empty table as
            // a list.
            TemplateValue::List(items, _) if items.is_empty() => Ok(TemplateValue::Undefined),
            other => Err(format!(
                "{} has no attribute {name:?}; only objects have attributes",
                other.type_name()
            )),
        }
    }

    /// Evaluates the index expression `self[key]`.
    pub fn item(&self, key: &TemplateValue) -> Result<TemplateValue, String> {
        match (self, key) {
            (TemplateValue::Undefined | TemplateValue::Null, _) => Ok(TemplateValue::Undefined),
            (TemplateValue::Object(..) | TemplateValue::List(..), TemplateValue::Text(name)) => {
                self.attribute(name)
            }
            (TemplateValue::List(items, _), TemplateValue::Integer(n)) => {
                let item = usize::try_from(*n).ok().and_then(|n| items.get(n));
                Ok(item.cloned().unwrap_or(TemplateValue::Undefined))
            }
            _ => Err(format!(
                "cannot index {} with {}; index a list with an integer and an object with a string",
                self.type_name(),
                key.type_name()
            )),
        }
    }

    /// Applies a comparison operator. Fails if the types of the operands cannot be compared.
    pub fn compare(&self, operator: TrimmerOperator, other: &TemplateValue) -> Result<bool, String> {
        let order = match (self, other) {
            (TemplateValue::Integer(a), TemplateValue::Integer(b)) => Some(a.cmp(b)),
            (
                TemplateValue::Integer(_) | TemplateValue::Float(_),
                TemplateValue::Integer(_) | TemplateValue::Float(_),
            ) => self.to_float().partial_cmp(&other.to_float()),
            (TemplateValue::Text(a), TemplateValue::Text(b)) => Some(a.cmp(b)),
            (TemplateValue::Bool(a), TemplateValue::Bool(b)) => Some(a.cmp(b)),
            _ => {
                return Err(format!(
                    "cannot compare {} with {}; compare numbers with numbers and strings with strings",
                    self.type_name(),
                    other.type_name()
                ));
            }
        };
        Ok(match operator {
            TrimmerOperator::Equal => order == Some(Ordering::Equal),
            TrimmerOperator::NotEqual => order != Some(Ordering::Equal),
            TrimmerOperator::Less => order == Some(Ordering::Less),
            TrimmerOperator::Greater => order == Some(Ordering::Greater),
            TrimmerOperator::LessOrEqual => order.is_some_and(Ordering::is_le),
            _ => order.is_some_and(Ordering::is_ge),
        })
    }

    /// Applies an arithmetic operator. Integer operands give an integer if the result is exact and does not
    /// overflow.
    ///
    /// Fails if an operand is not a number.
    pub fn calculate(
        &self,
        operator: TrimmerOperator,
        other: &TemplateValue,
    ) -> Result<TemplateValue, String> {
        let is_number =
            |value: &TemplateValue| matches!(value, TemplateValue::Integer(_) | TemplateValue::Float(_));
        if !is_number(self) || !is_number(other) {
            let (a, b) = (self.type_name(), other.type_name());
            return Err(format!(
                "cannot do arithmetic on {a} and {b}; both must be numbers"
            ));
        }
        if let (TemplateValue::Integer(a), TemplateValue::Integer(b)) = (self, other) {
            let exact = match operator {
                TrimmerOperator::Add => a.checked_add(*b),
                TrimmerOperator::Subtract => a.checked_sub(*b),
                TrimmerOperator::Multiply => a.checked_mul(*b),
                TrimmerOperator::Divide => a.checked_div(*b).filter(|_| a.checked_rem(*b) == Some(0)),
                _ => a.checked_rem(*b),
            };
            if let Some(exact) = exact {
                return Ok(TemplateValue::Integer(exact));
            }
        }
        let (a, b) = (self.to_float(), other.to_float());
        Ok(TemplateValue::Float(match operator {
            TrimmerOperator::Add => a + b,
            TrimmerOperator::Subtract => a - b,
            TrimmerOperator::Multiply => a * b,
            TrimmerOperator::Divide => a / b,
            _ => a % b,
        }))
    }

    fn to_float(&self) -> f64 {
        match self {
            TemplateValue::Integer(n) => *n as f64,
            TemplateValue::Float(n) => *n,
            _ => f64::NAN,
        }
    }
}

impl fmt::Display for TemplateValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TemplateValue::Bool(flag) => write!(f, "{flag}"),
            TemplateValue::Integer(n) => write!(f, "{n}"),
            TemplateValue::Float(n) => write!(f, "{n}"),
            TemplateValue::Text(text) => f.write_str(text),
            _ => Ok(()),
        }
    }
}

fn checked_container_depth<'a>(parts: impl Iterator<Item = &'a TemplateValue>) -> Result<u16, String> {
    match parts.map(TemplateValue::depth).max().unwrap_or(0) + 1 {
        depth if depth > MAX_DEPTH => Err(format!(
            "lists and objects are nested deeper than {MAX_DEPTH} levels; flatten the value in the \
             template"
        )),
        depth => Ok(depth),
    }
}
