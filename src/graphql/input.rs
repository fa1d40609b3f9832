//! Validates arguments and variables against the types in the schema.

use graphql_parser::query::{Type, Value};
use graphql_parser::schema::{InputValue, TypeDefinition};
use serde_json::{json, Map, Value as Json};

use super::schema::Schema;

/// The variables of an operation, by name. A variable with neither a value nor a default is null.
pub type Variables = Map<String, Json>;

/// Converts a value in a query to JSON and substitutes variables. Fails if a variable is not declared by the
/// operation.
pub fn literal<'a>(value: &Value<'a, &'a str>, variables: &Variables) -> Result<Json, String> {
    Ok(match value {
        Value::Variable(name) => variables.get(*name).cloned().ok_or_else(|| {
            format!(
                "variable \"${name}\" is not declared; declare it in the operation, as in \
                 query(${name}: TYPE)"
            )
        })?,
        Value::Int(number) => json!(number.as_i64()),
        Value::Float(number) => json!(number),
        Value::String(text) => json!(text),
        Value::Boolean(value) => json!(value),
        Value::Null => Json::Null,
        Value::Enum(name) => json!(name),
        Value::List(all) => Json::Array(
            all.iter()
                .map(|one| literal(one, variables))
                .collect::<Result<_, _>>()?,
        ),
        Value::Object(all) => {
            let one = |(name, one): (&&'a str, &Value<'a, &'a str>)| {
                Ok((name.to_string(), literal(one, variables)?))
            };
            Json::Object(all.iter().map(one).collect::<Result<_, String>>()?)
        }
    })
}

/// Coerces `value` to `expected_type`. `subject` describes the value in error messages.
pub fn coerce<'a>(
    schema: &Schema,
    kind: &Type<'a, &'a str>,
    value: Json,
    what: &str,
) -> Result<Json, String> {
    match (kind, value) {
        (Type::NonNullType(_), Json::Null) => Err(format!("{what} is missing: expected {kind}")),
        (Type::NonNullType(kind), value) => coerce(schema, kind, value, what),
        (_, Json::Null) => Ok(Json::Null),
        (Type::ListType(kind), Json::Array(all)) => {
            let all = all.into_iter().map(|one| coerce(schema, kind, one, what));
            Ok(Json::Array(all.collect::<Result<_, _>>()?))
        }
        (Type::ListType(kind), value) => Ok(json!([coerce(schema, kind, value, what)?])),
        (Type::NamedType(name), value) => match schema.find(name) {
            Some(TypeDefinition::InputObject(kind)) => match value {
                Json::Object(given) => inputs(schema, &kind.fields, given, what),
                value => Err(format!("{what} is {value}: expected {name}")),
            },
            Some(TypeDefinition::Enum(kind)) if kind.values.iter().any(|one| value == one.name) => Ok(value),
            Some(TypeDefinition::Scalar(_)) if is_scalar(name, &value) => Ok(value),
            _ => Err(format!("{what} is {value}: expected {name}")),
        },
    }
}

/// Coerces the arguments of a field, or the fields of an input object. Fails if an entry is unknown or a
/// required entry is missing. Returns null if no entry has a value.
pub fn inputs(
    schema: &Schema,
    known: &[InputValue<'static, &'static str>],
    mut given: Map<String, Json>,
    what: &str,
) -> Result<Json, String> {
    let mut taken = Map::new();
    for one in known {
        let default = || {
            one.default_value
                .as_ref()
                .map(|value| literal(value, &Map::new()))
        };
        let value = match given.remove(one.name) {
            Some(value) => value,
            None => default().transpose()?.unwrap_or_default(),
        };
        let value = coerce(
            schema,
            &one.value_type,
            value,
            &format!("\"{}\" of {what}", one.name),
        )?;
        if !value.is_null() {
            taken.insert(one.name.to_string(), value);
        }
    }
    match given.keys().next() {
        Some(name) => Err(format!("unknown argument \"{name}\" of {what}")),
        None if taken.is_empty() => Ok(Json::Null),
        None => Ok(Json::Object(taken)),
    }
}

fn is_scalar(name: &str, value: &Json) -> bool {
    match name {
        "Int" => value.is_i64() || value.is_u64(),
        "Float" => value.is_number(),
        "String" => value.is_string(),
        "ID" => value.is_string() || value.is_i64() || value.is_u64(),
        "Boolean" => value.is_boolean(),
        _ => true,
    }
}
