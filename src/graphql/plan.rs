//! Parses a query and validates it against the schema. The result is a tree of selected fields in which
//! fragments, variables and directives are resolved.

use graphql_parser::query::{
    Definition, Directive, Document, Field, OperationDefinition, Selection, SelectionSet, TypeCondition,
    VariableDefinition,
};
use graphql_parser::schema::ObjectType;
use graphql_parser::Pos;
use serde_json::{Map, Value as Json};

use super::input::{coerce, inputs, literal, Variables};
use super::schema::{named, Schema, ABOUT, MUTATION, QUERY, SUBSCRIPTION};
use super::Problem;

/// Maximum nesting depth of a query. The limit is checked before parsing, and it also rejects recursive
/// fragments. Introspection queries are about half as deep.
const DEEPEST: usize = 30;
/// Limits on the number of fields in a query. The fields of a fragment count once per use. Top-level fields
/// have a lower limit because each one calls the resolver.
const MOST: usize = 5000;
const MOST_AT_TOP: usize = 100;

/// A field that a GraphQL query selects.
#[derive(Debug)]
pub struct Asked {
    /// The key in the response: the field's alias, or its name if there is no alias.
    pub key: String,
    /// The name of the field in the schema.
    pub name: String,
    /// The field's arguments as a JSON object, or null if there are none.
    pub arguments: Json,
    /// The name of the field's type, without list and non-null wrappers.
    pub kind: &'static str,
    /// The selected subfields. An empty list selects the whole value.
    pub parts: Vec<Asked>,
}

impl Asked {
    /// Returns whether the subfield `subfield` is selected.
    pub fn wants(&self, part: &str) -> bool {
        self.parts.is_empty() || self.parts.iter().any(|one| one.name == part)
    }
}

/// A validated GraphQL operation that is ready to be executed.
#[derive(Debug)]
pub struct Plan {
    /// The name of the root type: `Query`, `Mutation` or `Subscription`.
    pub root: &'static str,
    /// The selected top-level fields.
    pub fields: Vec<Asked>,
}

impl Plan {
    pub fn is_subscription(&self) -> bool {
        self.root == SUBSCRIPTION
    }
}

type Query<'a> = Document<'a, &'a str>;
type Fields<'a> = SelectionSet<'a, &'a str>;

/// Parses and validates the request `{"query": TEXT, "variables": …, "operationName": …}`.
pub fn plan(schema: &Schema, question: &Json) -> Result<Plan, Problem> {
    let text = question["query"]
        .as_str()
        .ok_or("the request must have the form {\"query\": TEXT}")?;
    let document = parse(text)?;
    let name = question["operationName"].as_str().filter(|name| !name.is_empty());
    let operations = document
        .definitions
        .iter()
        .filter_map(|definition| match definition {
            Definition::Operation(operation) => Some(parts(operation)),
            Definition::Fragment(_) => None,
        });
    let (root, _, declared, fields) = operations
        .into_iter()
        .find(|(_, own, ..)| name.is_none() || *own == name)
        .ok_or_else(|| match name {
            Some(name) => format!("unknown operation \"{name}\""),
            None => "the query has no operation; add a query, mutation or subscription".into(),
        })?;
    let mut planner = Planner {
        schema,
        document: &document,
        variables: variables(schema, declared, &question["variables"])?,
        steps: 0,
    };
    let fields = planner.select(root, &[fields], 0)?;
    if fields.len() > MOST_AT_TOP {
        return Err(format!(
            "the query has more than {MOST_AT_TOP} top-level fields; split it into several requests"
        )
        .into());
    }
    Ok(Plan { root, fields })
}

fn parse(text: &str) -> Result<Query<'_>, Problem> {
    if depth(text) > DEEPEST {
        return Err(too_deep());
    }
    // The parser panics on multi-byte whitespace, because it splits the character when it strips the
    // indentation of a block string.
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
        let (place, what) = text.split_once('\n').unwrap_or(("", text));
        let place = place.rsplit(' ').next().and_then(|place| place.split_once(':'));
        let place = place.and_then(|(line, column)| {
            Some(Pos {
                line: line.parse().ok()?,
                column: column.parse().ok()?,
            })
        });
        Problem(what.replace('\n', ", "), place)
    })
}

fn too_deep() -> Problem {
    format!("the query is nested deeper than {DEEPEST} levels").into()
}

/// Returns the maximum nesting depth of brackets in `text`. Brackets inside strings are counted too, but no
/// real query has enough of them to matter.
fn depth(text: &str) -> usize {
    let (mut now, mut most) = (0usize, 0);
    for byte in text.bytes() {
        match byte {
            b'{' | b'[' | b'(' => now += 1,
            b'}' | b']' | b')' => now = now.saturating_sub(1),
            _ => {}
        }
        most = most.max(now);
    }
    most
}

type Parts<'a> = (
    &'static str,
    Option<&'a str>,
    &'a [VariableDefinition<'a, &'a str>],
    &'a Fields<'a>,
);

/// Returns the root type, name, variable definitions and selection set of `operation`.
fn parts<'a>(operation: &'a OperationDefinition<'a, &'a str>) -> Parts<'a> {
    match operation {
        OperationDefinition::SelectionSet(fields) => (QUERY, None, &[], fields),
        OperationDefinition::Query(one) => (QUERY, one.name, &one.variable_definitions, &one.selection_set),
        OperationDefinition::Mutation(one) => {
            (MUTATION, one.name, &one.variable_definitions, &one.selection_set)
        }
        OperationDefinition::Subscription(one) => (
            SUBSCRIPTION,
            one.name,
            &one.variable_definitions,
            &one.selection_set,
        ),
    }
}

fn variables<'a>(
    schema: &Schema,
    declared: &[VariableDefinition<'a, &'a str>],
    given: &Json,
) -> Result<Variables, Problem> {
    let mut all = Map::new();
    for one in declared {
        let at = |why: String| Problem(why, Some(one.position));
        let value = match (given.get(one.name), &one.default_value) {
            (Some(value), _) => value.clone(),
            (None, Some(value)) => literal(value, &Map::new()).map_err(at)?,
            (None, None) => Json::Null,
        };
        let what = format!("variable \"${}\"", one.name);
        let value = coerce(schema, &one.var_type, value, &what).map_err(at)?;
        all.insert(one.name.to_string(), value);
    }
    Ok(all)
}

struct Planner<'a> {
    schema: &'a Schema,
    document: &'a Query<'a>,
    variables: Variables,
    /// The number of fields and fragments visited so far.
    steps: usize,
}

/// Fields grouped by their key in the response.
type Groups<'a> = Vec<(&'a str, Vec<&'a Field<'a, &'a str>>)>;

impl<'a> Planner<'a> {
    /// Resolves the selection sets `sets` on the type `type_name`. Fields with the same response key are
    /// merged.
    fn select(
        &mut self,
        kind: &'static str,
        sets: &[&'a Fields<'a>],
        depth: usize,
    ) -> Result<Vec<Asked>, Problem> {
        let mut groups = Vec::new();
        for set in sets {
            self.collect(kind, set, depth, &mut groups)?;
        }
        let asked = groups
            .into_iter()
            .map(|(key, fields)| self.ask(kind, key, &fields, depth));
        asked.collect()
    }

    /// Adds all fields of `set` to `groups`, including the fields of fragments.
    fn collect(
        &mut self,
        kind: &'static str,
        set: &'a Fields<'a>,
        depth: usize,
        groups: &mut Groups<'a>,
    ) -> Result<(), Problem> {
        if depth > DEEPEST {
            return Err(too_deep());
        }
        for item in &set.items {
            self.steps += 1;
            if self.steps > MOST {
                return Err(format!(
                    "the query selects more than {MOST} fields; split it into several requests"
                )
                .into());
            }
            match item {
                Selection::Field(field) if self.includes(&field.directives)? => {
                    let key = field.alias.unwrap_or(field.name);
                    match groups.iter_mut().find(|(known, _)| *known == key) {
                        Some((_, same)) => same.push(field),
                        None => groups.push((key, vec![field])),
                    }
                }
                Selection::InlineFragment(part) if self.includes(&part.directives)? => {
                    if let Some(TypeCondition::On(name)) = part.type_condition {
                        fits(kind, name, part.position)?;
                    }
                    self.collect(kind, &part.selection_set, depth + 1, groups)?;
                }
                Selection::FragmentSpread(spread) if self.includes(&spread.directives)? => {
                    let definitions = self.document.definitions.iter();
                    let part = definitions
                        .filter_map(|definition| match definition {
                            Definition::Fragment(part) => Some(part),
                            Definition::Operation(_) => None,
                        })
                        .find(|part| part.name == spread.fragment_name);
                    let part = part.ok_or_else(|| {
                        let why = format!("unknown fragment \"{}\"", spread.fragment_name);
                        Problem(why, Some(spread.position))
                    })?;
                    let TypeCondition::On(name) = part.type_condition;
                    fits(kind, name, spread.position)?;
                    self.collect(kind, &part.selection_set, depth + 1, groups)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Evaluates the `@skip` and `@include` directives and returns whether the selection is included.
    fn includes(&self, directives: &[Directive<'a, &'a str>]) -> Result<bool, Problem> {
        let mut includes = true;
        for one in directives {
            let at = |why: String| Problem(why, Some(one.position));
            let wanted = match one.name {
                "include" => true,
                "skip" => false,
                name => return Err(at(format!("unknown directive \"@{name}\""))),
            };
            let condition = one.arguments.iter().find(|(name, _)| *name == "if");
            let condition = condition
                .map(|(_, value)| literal(value, &self.variables))
                .transpose();
            let condition = condition.map_err(at)?.and_then(|value| value.as_bool());
            let expected = || at(format!("expected @{}(if: Boolean!)", one.name));
            includes &= condition.ok_or_else(expected)? == wanted;
        }
        Ok(includes)
    }

    fn ask(
        &mut self,
        kind: &'static str,
        key: &str,
        fields: &[&'a Field<'a, &'a str>],
        depth: usize,
    ) -> Result<Asked, Problem> {
        let Some(field) = fields.first() else {
            return Err("the selection has no fields; list at least one field between the braces".into());
        };
        let at = |why: String| Problem(why, Some(field.position));
        if fields
            .iter()
            .any(|other| (other.name, &other.arguments) != (field.name, &field.arguments))
        {
            return Err(at(format!(
                "the fields named \"{key}\" conflict; give one of them an alias"
            )));
        }
        let asked = |arguments, kind, parts| Asked {
            key: key.to_string(),
            name: field.name.to_string(),
            arguments,
            kind,
            parts,
        };
        if field.name == "__typename" {
            return Ok(asked(Json::Null, kind, Vec::new()));
        }
        let known = |object: &'a ObjectType<'static, &'static str>| {
            object.fields.iter().find(|known| known.name == field.name)
        };
        let about = self
            .schema
            .object(ABOUT)
            .filter(|_| kind == QUERY)
            .and_then(known);
        let definition = (self.schema.object(kind).and_then(known).or(about))
            .ok_or_else(|| at(format!("unknown field \"{}\" on type \"{kind}\"", field.name)))?;
        let given = field
            .arguments
            .iter()
            .map(|(name, value)| Ok((name.to_string(), literal(value, &self.variables)?)));
        let what = format!("field \"{}\"", field.name);
        let arguments = given
            .collect::<Result<_, String>>()
            .and_then(|given| inputs(self.schema, &definition.arguments, given, &what))
            .map_err(at)?;
        let kind = named(&definition.field_type);
        let sets = fields.iter().map(|field| &field.selection_set);
        let sets: Vec<&Fields<'_>> = sets.filter(|set| !set.items.is_empty()).collect();
        if !sets.is_empty() && self.schema.object(kind).is_none() {
            return Err(at(format!(
                "field \"{}\" has no subfields; remove the braces after it",
                field.name
            )));
        }
        Ok(asked(arguments, kind, self.select(kind, &sets, depth + 1)?))
    }
}

fn fits(kind: &str, name: &str, at: Pos) -> Result<(), Problem> {
    match name == kind {
        true => Ok(()),
        false => Err(Problem(
            format!("a fragment on \"{name}\" cannot be used in \"{kind}\""),
            Some(at),
        )),
    }
}
