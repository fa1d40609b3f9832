//! Validates arguments and variables against the types in the schema.

use graphql_parser::query::{Type, Value};
use graphql_parser::schema::{InputValue, TypeDefinition};
use serde_json::{Map, Value as Json, json};

use super::schema::GraphqlSchema;

/// The variables of an operation, by name. A variable with neither a value nor a default is null.
pub type GraphqlVariables = Map<String, Json>;

/// Converts a value in a query to JSON and substitutes variables. Fails if a variable is not declared by the
/// operation.
pub fn value_to_json<'a>(value: &Value<'a, &'a str>, variables: &GraphqlVariables) -> Result<Json, String> {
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
        Value::List(items) => Json::Array(
            items
                .iter()
                .map(|item| value_to_json(item, variables))
                .collect::<Result<_, _>>()?,
        ),
        Value::Object(items) => {
            let item = |(name, item): (&&'a str, &Value<'a, &'a str>)| {
                Ok((name.to_string(), value_to_json(item, variables)?))
            };
            Json::Object(items.iter().map(item).collect::<Result<_, String>>()?)
        }
    })
}

/// Coerces `value` to `expected_type`. `subject` describes the value in error messages.
pub fn coerce<'a>(
    schema: &GraphqlSchema,
    expected_type: &Type<'a, &'a str>,
    value: Json,
    subject: &str,
) -> Result<Json, String> {
    match (expected_type, value) {
        (Type::NonNullType(_), Json::Null) => Err(format!("{subject} is missing: expected {expected_type}")),
        (Type::NonNullType(expected_type), value) => coerce(schema, expected_type, value, subject),
        (_, Json::Null) => Ok(Json::Null),
        (Type::ListType(expected_type), Json::Array(items)) => {
            let items = items
                .into_iter()
                .map(|item| coerce(schema, expected_type, item, subject));
            Ok(Json::Array(items.collect::<Result<_, _>>()?))
        }
        (Type::ListType(expected_type), value) => Ok(json!([coerce(schema, expected_type, value, subject)?])),
        (Type::NamedType(name), value) => match schema.find(name) {
            Some(TypeDefinition::InputObject(expected_type)) => match value {
                Json::Object(provided) => coerce_inputs(schema, &expected_type.fields, provided, subject),
                value => Err(format!(
                    "{subject} has the invalid value {value}: expected {name}, an object \
                 written as {{field: value}}"
                )),
            },
            Some(TypeDefinition::Enum(expected_type))
                if expected_type.values.iter().any(|item| value == item.name) =>
            {
                Ok(value)
            }
            Some(TypeDefinition::Scalar(_)) if is_scalar(name, &value) => Ok(value),
            _ => Err(format!(
                "{subject} has the invalid value {value}: expected {name}"
            )),
        },
    }
}

/// Coerces the arguments of a field, or the fields of an input object. Fails if an entry is unknown or a
/// required entry is missing. Returns null if no entry has a value.
pub fn coerce_inputs(
    schema: &GraphqlSchema,
    definitions: &[InputValue<'static, &'static str>],
    mut provided: Map<String, Json>,
    subject: &str,
) -> Result<Json, String> {
    let mut coerced = Map::new();
    for definition in definitions {
        let default = || {
            definition
                .default_value
                .as_ref()
                .map(|value| value_to_json(value, &Map::new()))
        };
        let value = match provided.remove(definition.name) {
            Some(value) => value,
            None => default().transpose()?.unwrap_or_default(),
        };
        let value = coerce(
            schema,
            &definition.value_type,
            value,
            &format!("\"{}\" of {subject}", definition.name),
        )?;
        if !value.is_null() {
            coerced.insert(definition.name.to_string(), value);
        }
    }
    match provided.keys().next() {
        Some(name) => Err(format!("unknown argument \"{name}\" of {subject}")),
        None if coerced.is_empty() => Ok(Json::Null),
        None => Ok(Json::Object(coerced)),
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
