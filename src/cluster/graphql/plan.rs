//! Parses a query and validates it against the schema. The result is a tree of selected fields in which
//! fragments, variables and directives are resolved.

use graphql_parser::Pos;
use graphql_parser::query::{
    Definition, Directive, Document, Field, OperationDefinition, Selection, SelectionSet, TypeCondition,
    VariableDefinition,
};
use graphql_parser::schema::ObjectType;
use serde_json::{Map, Value as Json};

use super::GraphqlError;
use super::input::{GraphqlVariables, coerce, coerce_inputs, value_to_json};
use super::schema::{GraphqlSchema, INTROSPECTION_ROOT, MUTATION, QUERY, SUBSCRIPTION, base_type_name};

/// Maximum nesting depth of a GraphQL query. The limit is checked before parsing. It also rejects recursive
/// fragments, whose depth is infinite. A standard introspection query has about half this depth.
const MAX_QUERY_DEPTH: usize = 30;
/// Maximum number of fields in a query. The fields of a fragment count once per use. Top-level fields have a
/// separate, lower limit, because each of them calls the resolver.
const MAX_FIELDS: usize = 5000;
const MAX_TOP_LEVEL_FIELDS: usize = 100;

/// A field that a GraphQL query selects.
#[derive(Debug)]
pub struct SelectedGraphqlField {
    /// The key in the response: the field's alias, or its name if there is no alias.
    pub key: String,
    /// The name of the field in the schema.
    pub name: String,
    /// The field's arguments as a JSON object, or null if there are none.
    pub arguments: Json,
    /// The name of the field's type, without list and non-null wrappers.
    pub type_name: &'static str,
    /// The subfields that the query selects from this field. If the list is empty, the field's whole value is
    /// returned.
    pub subfields: Vec<SelectedGraphqlField>,
}

impl SelectedGraphqlField {
    /// Returns whether the subfield `subfield` is selected.
    pub fn selects(&self, subfield: &str) -> bool {
        self.subfields.is_empty() || self.subfields.iter().any(|field| field.name == subfield)
    }
}

/// A validated GraphQL operation that is ready to be executed.
#[derive(Debug)]
pub struct GraphqlQueryPlan {
    /// The name of the root type: `Query`, `Mutation` or `Subscription`.
    pub root: &'static str,
    /// The selected top-level fields.
    pub fields: Vec<SelectedGraphqlField>,
}

impl GraphqlQueryPlan {
    pub fn is_subscription(&self) -> bool {
        self.root == SUBSCRIPTION
    }
}

type GraphqlQueryDocument<'a> = Document<'a, &'a str>;
type GraphqlSelectionSet<'a> = SelectionSet<'a, &'a str>;

/// Parses and validates the request `{"query": TEXT, "variables": …, "operationName": …}`.
pub fn plan(schema: &GraphqlSchema, query_request: &Json) -> Result<GraphqlQueryPlan, GraphqlError> {
    let text = query_request["query"]
        .as_str()
        .ok_or("the request must have the form {\"query\": TEXT}")?;
    let document = parse(text)?;
    let name = query_request["operationName"]
        .as_str()
        .filter(|name| !name.is_empty());
    let operations = document
        .definitions
        .iter()
        .filter_map(|definition| match definition {
            Definition::Operation(operation) => Some(operation_parts(operation)),
            Definition::Fragment(_) => None,
        });
    let (root, _, declared, fields) = operations
        .into_iter()
        .find(|(_, operation_name, ..)| name.is_none() || *operation_name == name)
        .ok_or_else(|| match name {
            Some(name) => format!("unknown operation \"{name}\""),
            None => "the query has no operation; add a query, mutation or subscription".into(),
        })?;
    let mut planner = GraphqlQueryPlanner {
        schema,
        document: &document,
        variables: coerce_variables(schema, declared, &query_request["variables"])?,
        selection_count: 0,
    };
    let fields = planner.select(root, &[fields], 0)?;
    if fields.len() > MAX_TOP_LEVEL_FIELDS {
        return Err(format!(
            "the query has more than {MAX_TOP_LEVEL_FIELDS} top-level fields; split it into several requests"
        )
        .into());
    }
    Ok(GraphqlQueryPlan { root, fields })
}

fn parse(text: &str) -> Result<GraphqlQueryDocument<'_>, GraphqlError> {
    if max_nesting_depth(text) > MAX_QUERY_DEPTH {
        return Err(too_deep());
    }
    // The `graphql_parser` crate panics if a block string (`"""…"""`) is indented with non-ASCII whitespace,
    // because it strips the indentation by bytes and splits the character.
    let blank = |c: char| c.is_whitespace() && !c.is_ascii();
    if text.contains("\"\"\"") && text.contains(blank) {
        return Err(
            "a query with a block string (\"\"\") must not contain non-ASCII whitespace; replace it \
             with ordinary spaces"
                .into(),
        );
    }
    graphql_parser::parse_query(text).map_err(|e| {
        let text = e.to_string();
        let text = text.trim().trim_start_matches("query parse error: ");
        let (position, message) = text.split_once('\n').unwrap_or(("", text));
        let position = position
            .rsplit(' ')
            .next()
            .and_then(|position| position.split_once(':'));
        let position = position.and_then(|(line, column)| {
            Some(Pos {
                line: line.parse().ok()?,
                column: column.parse().ok()?,
            })
        });
        GraphqlError(message.replace('\n', ", "), position)
    })
}

fn too_deep() -> GraphqlError {
    format!("the query is nested deeper than {MAX_QUERY_DEPTH} levels; flatten it").into()
}

/// Returns the maximum nesting depth of brackets in the query `text`. Brackets inside string literals are
/// counted too. That can overestimate the depth, but not by enough to reject a real query.
fn max_nesting_depth(text: &str) -> usize {
    let (mut current, mut max_depth) = (0usize, 0);
    for byte in text.bytes() {
        match byte {
            b'{' | b'[' | b'(' => current += 1,
            b'}' | b']' | b')' => current = current.saturating_sub(1),
            _ => {}
        }
        max_depth = max_depth.max(current);
    }
    max_depth
}

type GraphqlOperationParts<'a> = (
    &'static str,
    Option<&'a str>,
    &'a [VariableDefinition<'a, &'a str>],
    &'a GraphqlSelectionSet<'a>,
);

/// Returns the root type, name, variable definitions and selection set of `operation`.
fn operation_parts<'a>(operation: &'a OperationDefinition<'a, &'a str>) -> GraphqlOperationParts<'a> {
    match operation {
        OperationDefinition::SelectionSet(fields) => (QUERY, None, &[], fields),
        OperationDefinition::Query(query) => (
            QUERY,
            query.name,
            &query.variable_definitions,
            &query.selection_set,
        ),
        OperationDefinition::Mutation(mutation) => (
            MUTATION,
            mutation.name,
            &mutation.variable_definitions,
            &mutation.selection_set,
        ),
        OperationDefinition::Subscription(subscription) => (
            SUBSCRIPTION,
            subscription.name,
            &subscription.variable_definitions,
            &subscription.selection_set,
        ),
    }
}

fn coerce_variables<'a>(
    schema: &GraphqlSchema,
    declared: &[VariableDefinition<'a, &'a str>],
    provided: &Json,
) -> Result<GraphqlVariables, GraphqlError> {
    let mut values = Map::new();
    for definition in declared {
        let error_at = |message: String| GraphqlError(message, Some(definition.position));
        let value = match (provided.get(definition.name), &definition.default_value) {
            (Some(value), _) => value.clone(),
            (None, Some(value)) => value_to_json(value, &Map::new()).map_err(error_at)?,
            (None, None) => Json::Null,
        };
        let subject = format!("variable \"${}\"", definition.name);
        let value = coerce(schema, &definition.var_type, value, &subject).map_err(error_at)?;
        values.insert(definition.name.to_string(), value);
    }
    Ok(values)
}

struct GraphqlQueryPlanner<'a> {
    schema: &'a GraphqlSchema,
    document: &'a GraphqlQueryDocument<'a>,
    variables: GraphqlVariables,
    /// The number of fields and fragments visited so far.
    selection_count: usize,
}

/// Fields grouped by their key in the response.
type FieldsByResponseKey<'a> = Vec<(&'a str, Vec<&'a Field<'a, &'a str>>)>;

impl<'a> GraphqlQueryPlanner<'a> {
    /// Resolves the selection sets `sets` on the type `type_name`. Fields with the same response key are
    /// merged.
    fn select(
        &mut self,
        type_name: &'static str,
        sets: &[&'a GraphqlSelectionSet<'a>],
        depth: usize,
    ) -> Result<Vec<SelectedGraphqlField>, GraphqlError> {
        let mut groups = Vec::new();
        for set in sets {
            self.collect_fields(type_name, set, depth, &mut groups)?;
        }
        let selected = groups
            .into_iter()
            .map(|(key, fields)| self.plan_field(type_name, key, &fields, depth));
        selected.collect()
    }

    /// Adds all fields of `set` to `groups`, including the fields of fragments.
    fn collect_fields(
        &mut self,
        type_name: &'static str,
        set: &'a GraphqlSelectionSet<'a>,
        depth: usize,
        groups: &mut FieldsByResponseKey<'a>,
    ) -> Result<(), GraphqlError> {
        if depth > MAX_QUERY_DEPTH {
            return Err(too_deep());
        }
        for item in &set.items {
            self.selection_count += 1;
            if self.selection_count > MAX_FIELDS {
                return Err(format!(
                    "the query selects more than {MAX_FIELDS} fields; split it into several requests"
                )
                .into());
            }
            match item {
                Selection::Field(field) if self.is_included(&field.directives)? => {
                    let key = field.alias.unwrap_or(field.name);
                    match groups.iter_mut().find(|(group_key, _)| *group_key == key) {
                        Some((_, same)) => same.push(field),
                        None => groups.push((key, vec![field])),
                    }
                }
                Selection::InlineFragment(fragment) if self.is_included(&fragment.directives)? => {
                    if let Some(TypeCondition::On(name)) = fragment.type_condition {
                        check_type_condition(type_name, name, fragment.position)?;
                    }
                    self.collect_fields(type_name, &fragment.selection_set, depth + 1, groups)?;
                }
                Selection::FragmentSpread(spread) if self.is_included(&spread.directives)? => {
                    let definitions = self.document.definitions.iter();
                    let fragment = definitions
                        .filter_map(|definition| match definition {
                            Definition::Fragment(fragment) => Some(fragment),
                            Definition::Operation(_) => None,
                        })
                        .find(|fragment| fragment.name == spread.fragment_name);
                    let fragment = fragment.ok_or_else(|| {
                        let message = format!("unknown fragment \"{}\"", spread.fragment_name);
                        GraphqlError(message, Some(spread.position))
                    })?;
                    let TypeCondition::On(name) = fragment.type_condition;
                    check_type_condition(type_name, name, spread.position)?;
                    self.collect_fields(type_name, &fragment.selection_set, depth + 1, groups)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Evaluates the `@skip` and `@include` directives and returns whether the selection is included.
    fn is_included(&self, directives: &[Directive<'a, &'a str>]) -> Result<bool, GraphqlError> {
        let mut includes = true;
        for directive in directives {
            let error_at = |message: String| GraphqlError(message, Some(directive.position));
            let include_if = match directive.name {
                "include" => true,
                "skip" => false,
                name => return Err(error_at(format!("unknown directive \"@{name}\""))),
            };
            let condition = directive.arguments.iter().find(|(name, _)| *name == "if");
            let condition = condition
                .map(|(_, value)| value_to_json(value, &self.variables))
                .transpose();
            let condition = condition.map_err(error_at)?.and_then(|value| value.as_bool());
            let expected = || error_at(format!("expected @{}(if: Boolean!)", directive.name));
            includes &= condition.ok_or_else(expected)? == include_if;
        }
        Ok(includes)
    }

    fn plan_field(
        &mut self,
        type_name: &'static str,
        key: &str,
        fields: &[&'a Field<'a, &'a str>],
        depth: usize,
    ) -> Result<SelectedGraphqlField, GraphqlError> {
        let Some(field) = fields.first() else {
            return Err("the selection has no fields; list at least one field between the braces".into());
        };
        let error_at = |message: String| GraphqlError(message, Some(field.position));
        if fields
            .iter()
            .any(|other| (other.name, &other.arguments) != (field.name, &field.arguments))
        {
            return Err(error_at(format!(
                "\"{key}\" is selected twice, with different fields or arguments; give one of them an \
                 alias, as in `myAlias: myField`"
            )));
        }
        let selected = |arguments, type_name, subfields| SelectedGraphqlField {
            key: key.to_string(),
            name: field.name.to_string(),
            arguments,
            type_name,
            subfields,
        };
        if field.name == "__typename" {
            return Ok(selected(Json::Null, type_name, Vec::new()));
        }
        let find_field = |object: &'a ObjectType<'static, &'static str>| {
            object
                .fields
                .iter()
                .find(|candidate| candidate.name == field.name)
        };
        let introspection_field = self
            .schema
            .object(INTROSPECTION_ROOT)
            .filter(|_| type_name == QUERY)
            .and_then(find_field);
        let definition = (self
            .schema
            .object(type_name)
            .and_then(find_field)
            .or(introspection_field))
        .ok_or_else(|| {
            error_at(format!(
                "unknown field \"{}\" on type \"{type_name}\"",
                field.name
            ))
        })?;
        let provided = field
            .arguments
            .iter()
            .map(|(name, value)| Ok((name.to_string(), value_to_json(value, &self.variables)?)));
        let subject = format!("field \"{}\"", field.name);
        let arguments = provided
            .collect::<Result<_, String>>()
            .and_then(|provided| coerce_inputs(self.schema, &definition.arguments, provided, &subject))
            .map_err(error_at)?;
        let type_name = base_type_name(&definition.field_type);
        let sets = fields.iter().map(|field| &field.selection_set);
        let sets: Vec<&GraphqlSelectionSet<'_>> = sets.filter(|set| !set.items.is_empty()).collect();
        if !sets.is_empty() && self.schema.object(type_name).is_none() {
            return Err(error_at(format!(
                "field \"{}\" has no subfields; remove the braces after it",
                field.name
            )));
        }
        Ok(selected(
            arguments,
            type_name,
            self.select(type_name, &sets, depth + 1)?,
        ))
    }
}

fn check_type_condition(type_name: &str, name: &str, at: Pos) -> Result<(), GraphqlError> {
    if name == type_name {
        Ok(())
    } else {
        Err(GraphqlError(
            format!(
                "a fragment for type \"{name}\" cannot be used in \"{type_name}\"; declare it with `on \
                {type_name}`, or move it to a field of type \"{name}\""
            ),
            Some(at),
        ))
    }
}
