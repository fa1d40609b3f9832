//! Parses a schema in the GraphQL schema language and builds its introspection data.

use std::collections::BTreeMap;

use graphql_parser::schema::{
    Definition, DirectiveDefinition, Document, EnumValue, Field, InputValue, ObjectType, Type, TypeDefinition,
};
use serde_json::{json, Value as Json};

/// Definitions of the built-in types and directives of GraphQL.
const OWN: &str = include_str!("introspection.graphql");

type Text = &'static str;
/// Names of the root operation types.
pub const QUERY: Text = "Query";
pub const MUTATION: Text = "Mutation";
pub const SUBSCRIPTION: Text = "Subscription";
/// The name of the type that holds the introspection fields available in every query.
pub const ABOUT: Text = "__Query";

/// A parsed GraphQL schema with its introspection data.
#[derive(Debug)]
pub struct Schema {
    types: BTreeMap<Text, TypeDefinition<'static, Text>>,
    /// The introspection data of each type, by type name.
    described: BTreeMap<Text, Json>,
    description: Json,
}

impl Schema {
    /// Parses a schema whose root types are `Query`, `Mutation` and `Subscription`. The text is compiled into
    /// the program and is assumed to be valid. Invalid text results in a schema without fields.
    pub fn new(text: Text) -> Schema {
        let document = |text| graphql_parser::parse_schema::<Text>(text).unwrap_or_default();
        let (mut types, mut directives) = (BTreeMap::new(), Vec::new());
        for definition in [document(text), document(OWN)]
            .into_iter()
            .flat_map(|d: Document<'_, Text>| d.definitions)
        {
            match definition {
                Definition::TypeDefinition(one) => drop(types.insert(name(&one), one)),
                Definition::DirectiveDefinition(one) => directives.push(one),
                _ => {}
            }
        }
        let mut schema = Schema {
            types,
            described: BTreeMap::new(),
            description: Json::Null,
        };
        let described = schema
            .types
            .iter()
            .map(|(name, one)| (*name, schema.describe(one)));
        schema.described = described.collect();
        let root = |name| schema.types.contains_key(name).then(|| json!({ "name": name }));
        schema.description = json!({
            "types": schema.described.iter().filter(|(name, _)| **name != ABOUT).map(|(_, one)| one).collect::<Vec<_>>(),
            "queryType": root(QUERY),
            "mutationType": root(MUTATION),
            "subscriptionType": root(SUBSCRIPTION),
            "directives": directives.iter().map(|one| schema.directive(one)).collect::<Vec<_>>(),
        });
        schema
    }

    /// Returns the definition of the type `name`.
    pub fn find(&self, name: &str) -> Option<&TypeDefinition<'static, Text>> {
        self.types.get(name)
    }

    /// Returns the definition of `name` if it is an object type.
    pub fn object(&self, name: &str) -> Option<&ObjectType<'static, Text>> {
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
    pub fn described(&self, name: &str) -> Option<&Json> {
        self.described.get(name)
    }

    fn describe(&self, one: &TypeDefinition<'static, Text>) -> Json {
        let mut all = json!({ "kind": kind(one), "name": name(one), "interfaces": null });
        let about = match one {
            TypeDefinition::Scalar(one) => &one.description,
            TypeDefinition::Interface(one) => &one.description,
            TypeDefinition::Union(one) => &one.description,
            TypeDefinition::Object(one) => {
                all["fields"] = one.fields.iter().map(|field| self.field(field)).collect();
                all["interfaces"] = json!([]);
                &one.description
            }
            TypeDefinition::Enum(one) => {
                let value = |value: &EnumValue<'static, Text>| json!({ "name": value.name, "description": value.description, "isDeprecated": false });
                all["enumValues"] = one.values.iter().map(value).collect();
                &one.description
            }
            TypeDefinition::InputObject(one) => {
                all["inputFields"] = self.inputs(&one.fields);
                all["isOneOf"] = json!(false);
                &one.description
            }
        };
        all["description"] = json!(about);
        all
    }

    fn field(&self, field: &Field<'static, Text>) -> Json {
        json!({
            "name": field.name,
            "description": field.description,
            "args": self.inputs(&field.arguments),
            "type": self.reference(&field.field_type),
            "isDeprecated": false,
        })
    }

    fn inputs(&self, all: &[InputValue<'static, Text>]) -> Json {
        let input = |one: &InputValue<'static, Text>| {
            json!({
                "name": one.name,
                "description": one.description,
                "type": self.reference(&one.value_type),
                "defaultValue": one.default_value.as_ref().map(|value| value.to_string()),
                "isDeprecated": false,
            })
        };
        all.iter().map(input).collect()
    }

    fn directive(&self, one: &DirectiveDefinition<'static, Text>) -> Json {
        json!({
            "name": one.name,
            "description": one.description,
            "isRepeatable": one.repeatable,
            "locations": one.locations.iter().map(|place| place.as_str()).collect::<Vec<_>>(),
            "args": self.inputs(&one.arguments),
        })
    }

    /// Returns the introspection object for a type reference, including its list and non-null wrappers.
    fn reference(&self, one: &Type<'static, Text>) -> Json {
        match one {
            Type::NamedType(name) => json!({ "kind": self.find(name).map(kind), "name": name }),
            Type::ListType(of) => json!({ "kind": "LIST", "ofType": self.reference(of) }),
            Type::NonNullType(of) => json!({ "kind": "NON_NULL", "ofType": self.reference(of) }),
        }
    }
}

/// Returns the name of a type without its list and non-null wrappers.
pub fn named(one: &Type<'static, Text>) -> Text {
    match one {
        Type::NamedType(name) => name,
        Type::ListType(of) | Type::NonNullType(of) => named(of),
    }
}

fn name(one: &TypeDefinition<'static, Text>) -> Text {
    match one {
        TypeDefinition::Scalar(one) => one.name,
        TypeDefinition::Object(one) => one.name,
        TypeDefinition::Interface(one) => one.name,
        TypeDefinition::Union(one) => one.name,
        TypeDefinition::Enum(one) => one.name,
        TypeDefinition::InputObject(one) => one.name,
    }
}

fn kind(one: &TypeDefinition<'static, Text>) -> Text {
    match one {
        TypeDefinition::Scalar(_) => "SCALAR",
        TypeDefinition::Object(_) => "OBJECT",
        TypeDefinition::Interface(_) => "INTERFACE",
        TypeDefinition::Union(_) => "UNION",
        TypeDefinition::Enum(_) => "ENUM",
        TypeDefinition::InputObject(_) => "INPUT_OBJECT",
    }
}
