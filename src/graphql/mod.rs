//! A GraphQL server for programs that hold their state as JSON. A query selects parts of that state.
//!
//! Queries are parsed by the `graphql_parser` crate and validated against a schema in the GraphQL schema
//! language. Clients can fetch the schema through introspection.
//!
//! ```
//! use orchestration::graphql::{FieldResolver, GraphqlSchema, SelectedField};
//! use serde_json::{json, Value};
//!
//! struct Clock;
//! impl FieldResolver for Clock {
//!     fn resolve(&self, selected: &SelectedField) -> Value {
//!         match &*selected.name {
//!             "time" => json!({"hour": 12, "minute": 5}),
//!             _ => Value::Null,
//!         }
//!     }
//! }
//! let schema = GraphqlSchema::new("type Query { time: Time! } type Time { hour: Int! minute: Int! }");
//! let response = schema.execute(&json!({"query": "{ time { minute } }"}), &Clock);
//! assert_eq!(response, Ok(r#"{"data":{"time":{"minute":5}}}"#.into()));
//! ```
//!
//! | Module | Contents |
//! |---|---|
//! | `schema` | The schema and its introspection data |
//! | `plan`, `input` | Validation of queries and variables; all query errors are detected here |
//! | `execution` | Execution of a query and serialization of the response |
//! | `subscriptions` | Subscriptions over a WebSocket |

mod answer;
mod input;
mod plan;
mod schema;
mod subscriptions;
#[cfg(test)]
mod tests;

use graphql_parser::Pos;
use serde_json::{json, Value as Json};

use crate::http::{Request, Response};

pub use plan::Asked;
pub use schema::Schema;
pub use subscriptions::{News, Subscriptions};

/// Provides the values of the top-level fields of a GraphQL schema.
pub trait Source {
    /// Returns the value of a top-level field. Subfields that the client did not select may be omitted (see
    /// `SelectedField::selects`).
    fn field(&self, asked: &Asked) -> Json;

    /// Returns whether a list item matches the filter arguments of its field.
    fn keeps(&self, _item: &Json, _arguments: &Json) -> bool {
        true
    }
}

/// An error message and, if known, the position of the error in the query.
#[derive(Debug)]
struct Problem(String, Option<Pos>);

impl<T: Into<String>> From<T> for Problem {
    fn from(why: T) -> Problem {
        Problem(why.into(), None)
    }
}

impl Problem {
    /// Returns the error object in the format of the GraphQL specification.
    fn json(&self) -> Json {
        let mut error = json!({ "message": self.0 });
        if let Some(at) = self.1 {
            error["locations"] = json!([{ "line": at.line, "column": at.column }]);
        }
        error
    }

    /// Returns a response body that contains this error and no data.
    fn errors(&self) -> String {
        json!({ "errors": [self.json()] }).to_string()
    }
}

impl Schema {
    /// Executes the request `{"query": TEXT, "variables": …, "operationName": …}`. Returns `{"data": …}` on
    /// success and `{"errors": […]}` on failure.
    pub fn answer(&self, question: &Json, source: &dyn Source) -> Result<String, String> {
        let data = plan::plan(self, question).and_then(|plan| answer::answer(self, &plan, source));
        match data {
            Ok(data) => Ok(format!("{{\"data\":{data}}}")),
            Err(problem) => Err(problem.errors()),
        }
    }

    /// Handles a POST request. An invalid query always gets status 400, even where the "GraphQL over HTTP"
    /// specification asks for 200, because scripts rely on the status.
    pub fn respond(&self, request: &Request, source: &dyn Source) -> Response {
        let question = serde_json::from_slice(&request.body).unwrap_or_default();
        let (status, text) = match self.answer(&question, source) {
            Ok(text) => (200, text),
            Err(text) => (400, text),
        };
        // Clients read the errors in a 400 response only if it has this media type.
        const OWN: &str = "application/graphql-response+json";
        let is_taken = request.headers.all("accept").any(|types| types.contains(OWN));
        Response::bytes(status, if is_taken { OWN } else { "application/json" }, text)
    }
}
