//! Parses a schema in the GraphQL schema language and builds its introspection data.

use std::collections::BTreeMap;

use graphql_parser::schema::{
    Definition, DirectiveDefinition, Document, EnumValue, Field, InputValue, ObjectType, Type, TypeDefinition,
};
use serde_json::{Value as Json, json};

/// Definitions of the built-in types and directives of GraphQL.
const BUILTIN_DEFINITIONS: &str = include_str!("introspection.graphql");

type StaticStr = &'static str;
/// Name of the root type of query operations.
pub const QUERY: StaticStr = "Query";
pub const MUTATION: StaticStr = "Mutation";
pub const SUBSCRIPTION: StaticStr = "Subscription";
/// The name of the type that holds the introspection fields available in every query.
pub const INTROSPECTION_ROOT: StaticStr = "__Query";

/// A parsed GraphQL schema with its introspection data.
#[derive(Debug)]
pub struct GraphqlSchema {
    types: BTreeMap<StaticStr, TypeDefinition<'static, StaticStr>>,
    /// The introspection data of each type, by type name.
    type_descriptions: BTreeMap<StaticStr, Json>,
    description: Json,
}

impl GraphqlSchema {
    /// Parses a schema whose root types are `Query`, `Mutation` and `Subscription`. The text is compiled into
    /// the program and is assumed to be valid. Invalid text results in a schema without fields.
    pub fn new(text: StaticStr) -> GraphqlSchema {
        let document = |text| graphql_parser::parse_schema::<StaticStr>(text).unwrap_or_default();
        let (mut types, mut directives) = (BTreeMap::new(), Vec::new());
        for definition in [document(text), document(BUILTIN_DEFINITIONS)]
            .into_iter()
            .flat_map(|d: Document<'_, StaticStr>| d.definitions)
        {
            match definition {
                Definition::TypeDefinition(definition) => drop(types.insert(name(&definition), definition)),
                Definition::DirectiveDefinition(definition) => directives.push(definition),
                _ => {}
            }
        }
        let mut schema = GraphqlSchema {
            types,
            type_descriptions: BTreeMap::new(),
            description: Json::Null,
        };
        let described = schema
            .types
            .iter()
            .map(|(name, definition)| (*name, schema.describe(definition)));
        schema.type_descriptions = described.collect();
        let root = |name| schema.types.contains_key(name).then(|| json!({ "name": name }));
        schema.description = json!({
            "types": schema.type_descriptions.iter().filter(|(name, _)| **name != INTROSPECTION_ROOT).map(|(_, definition)| definition).collect::<Vec<_>>(),
            "queryType": root(QUERY),
            "mutationType": root(MUTATION),
            "subscriptionType": root(SUBSCRIPTION),
            "directives": directives.iter().map(|definition| schema.describe_directive(definition)).collect::<Vec<_>>(),
        });
        schema
    }

    /// Returns the definition of the type `name`.
    pub fn find(&self, name: &str) -> Option<&TypeDefinition<'static, StaticStr>> {
        self.types.get(name)
    }

    /// Returns the definition of `name` if it is an object type.
    pub fn object(&self, name: &str) -> Option<&ObjectType<'static, StaticStr>> {
        match self.find(name)? {
            TypeDefinition::Object(object) => Some(object),
            _ => None,
        }
    }

    /// Returns the value of the `__schema` introspection field.
    pub fn description(&self) -> &Json {
        &self.description
    }

    /// Returns the full `__Type` introspection object of the type `name`. References to other types contain
    /// only their name and kind.
    pub fn type_description(&self, name: &str) -> Option<&Json> {
        self.type_descriptions.get(name)
    }

    fn describe(&self, definition: &TypeDefinition<'static, StaticStr>) -> Json {
        let mut type_json = json!({ "kind": kind(definition), "name": name(definition), "interfaces": null });
        let description = match definition {
            TypeDefinition::Scalar(definition) => &definition.description,
            TypeDefinition::Interface(definition) => &definition.description,
            TypeDefinition::Union(definition) => &definition.description,
            TypeDefinition::Object(definition) => {
                type_json["fields"] = definition
                    .fields
                    .iter()
                    .map(|field| self.describe_field(field))
                    .collect();
                type_json["interfaces"] = json!([]);
                &definition.description
            }
            TypeDefinition::Enum(definition) => {
                let value = |value: &EnumValue<'static, StaticStr>| json!({ "name": value.name, "description": value.description, "isDeprecated": false });
                type_json["enumValues"] = definition.values.iter().map(value).collect();
                &definition.description
            }
            TypeDefinition::InputObject(definition) => {
                type_json["inputFields"] = self.describe_inputs(&definition.fields);
                type_json["isOneOf"] = json!(false);
                &definition.description
            }
        };
        type_json["description"] = json!(description);
        type_json
    }

    fn describe_field(&self, describe_field: &Field<'static, StaticStr>) -> Json {
        json!({
            "name": describe_field.name,
            "description": describe_field.description,
            "args": self.describe_inputs(&describe_field.arguments),
            "type": self.describe_type_reference(&describe_field.field_type),
            "isDeprecated": false,
        })
    }

    fn describe_inputs(&self, definitions: &[InputValue<'static, StaticStr>]) -> Json {
        let input = |definition: &InputValue<'static, StaticStr>| {
            json!({
                "name": definition.name,
                "description": definition.description,
                "type": self.describe_type_reference(&definition.value_type),
                "defaultValue": definition.default_value.as_ref().map(|value| value.to_string()),
                "isDeprecated": false,
            })
        };
        definitions.iter().map(input).collect()
    }

    fn describe_directive(&self, definition: &DirectiveDefinition<'static, StaticStr>) -> Json {
        json!({
            "name": definition.name,
            "description": definition.description,
            "isRepeatable": definition.repeatable,
            "locations": definition.locations.iter().map(|location| location.as_str()).collect::<Vec<_>>(),
            "args": self.describe_inputs(&definition.arguments),
        })
    }

    /// Returns the introspection object for a type reference, including its list and non-null wrappers.
    fn describe_type_reference(&self, field_type: &Type<'static, StaticStr>) -> Json {
        match field_type {
            Type::NamedType(name) => json!({ "kind": self.find(name).map(kind), "name": name }),
            Type::ListType(inner) => json!({ "kind": "LIST", "ofType": self.describe_type_reference(inner) }),
            Type::NonNullType(inner) => {
                json!({ "kind": "NON_NULL", "ofType": self.describe_type_reference(inner) })
            }
        }
    }
}

/// Returns the name of a type without its list and non-null wrappers.
pub fn base_type_name(field_type: &Type<'static, StaticStr>) -> StaticStr {
    match field_type {
        Type::NamedType(name) => name,
        Type::ListType(inner) | Type::NonNullType(inner) => base_type_name(inner),
    }
}

fn name(definition: &TypeDefinition<'static, StaticStr>) -> StaticStr {
    match definition {
        TypeDefinition::Scalar(definition) => definition.name,
        TypeDefinition::Object(definition) => definition.name,
        TypeDefinition::Interface(definition) => definition.name,
        TypeDefinition::Union(definition) => definition.name,
        TypeDefinition::Enum(definition) => definition.name,
        TypeDefinition::InputObject(definition) => definition.name,
    }
}

fn kind(definition: &TypeDefinition<'static, StaticStr>) -> StaticStr {
    match definition {
        TypeDefinition::Scalar(_) => "SCALAR",
        TypeDefinition::Object(_) => "OBJECT",
        TypeDefinition::Interface(_) => "INTERFACE",
        TypeDefinition::Union(_) => "UNION",
        TypeDefinition::Enum(_) => "ENUM",
        TypeDefinition::InputObject(_) => "INPUT_OBJECT",
    }
}
