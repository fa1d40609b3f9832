//! GraphQL for programs that know their state as JSON: a query chooses parts of it. The parser is a crate; what
//! may be asked is said by a schema in GraphQL's own language, which clients can ask for, too.
//!
//! ```
//! use orchestration::graphql::{Asked, Schema, Source};
//! use serde_json::{json, Value};
//!
//! struct Clock;
//! impl Source for Clock {
//!     fn field(&self, asked: &Asked) -> Value {
//!         match &*asked.name {
//!             "time" => json!({"hour": 12, "minute": 5}),
//!             _ => Value::Null,
//!         }
//!     }
//! }
//! let schema = Schema::new("type Query { time: Time! } type Time { hour: Int! minute: Int! }");
//! let answer = schema.answer(&json!({"query": "{ time { minute } }"}), &Clock);
//! assert_eq!(answer, Ok(r#"{"data":{"time":{"minute":5}}}"#.into()));
//! ```
//!
//! | file | what |
//! |---|---|
//! | `schema` | what can be asked, and the answer to clients that want to know |
//! | `plan`, `input` | what a query asks for, with its variables; all mistakes are found here |
//! | `answer` | the text of the answer |
//! | `subscriptions` | queries that are answered again and again over a WebSocket |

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

/// The source of the values.
pub trait Source {
    /// The value of a field at the top. Parts that the client does not [want](Asked::wants) may be left out.
    fn field(&self, asked: &Asked) -> Json;

    /// Whether the arguments of a list let an item through.
    fn keeps(&self, _item: &Json, _arguments: &Json) -> bool {
        true
    }
}

/// Why there is no answer, and where in the query.
#[derive(Debug)]
struct Problem(String, Option<Pos>);

impl<T: Into<String>> From<T> for Problem {
    fn from(why: T) -> Problem {
        Problem(why.into(), None)
    }
}

impl Problem {
    /// As clients expect it.
    fn json(&self) -> Json {
        let mut error = json!({ "message": self.0 });
        if let Some(at) = self.1 {
            error["locations"] = json!([{ "line": at.line, "column": at.column }]);
        }
        error
    }

    /// Instead of data.
    fn errors(&self) -> String {
        json!({ "errors": [self.json()] }).to_string()
    }
}

impl Schema {
    /// Answers `{"query": TEXT, "variables": …, "operationName": …}` with `{"data": …}`. Errors: `{"errors": […]}`.
    pub fn answer(&self, question: &Json, source: &dyn Source) -> Result<String, String> {
        let data = plan::plan(self, question).and_then(|plan| answer::answer(self, &plan, source));
        match data {
            Ok(data) => Ok(format!("{{\"data\":{data}}}")),
            Err(problem) => Err(problem.errors()),
        }
    }

    /// Answers a POST request; with 400 if the query has mistakes, also where "GraphQL over HTTP" wants 200: scripts go by it.
    pub fn respond(&self, request: &Request, source: &dyn Source) -> Response {
        let question = serde_json::from_slice(&request.body).unwrap_or_default();
        let (status, text) = match self.answer(&question, source) {
            Ok(text) => (200, text),
            Err(text) => (400, text),
        };
        // Only with this type do clients read the mistakes in an answer of 400.
        const OWN: &str = "application/graphql-response+json";
        let is_taken = request.headers.all("accept").any(|types| types.contains(OWN));
        Response::bytes(status, if is_taken { OWN } else { "application/json" }, text)
    }
}
