//! A GraphQL server for programs that hold their state as JSON. A query selects parts of that state.
//!
//! Queries are parsed by the `graphql_parser` crate and validated against a schema in the GraphQL schema
//! language. Clients can fetch the schema through introspection.
//!
//! ```
//! use cluster::graphql::{GraphqlFieldResolver, GraphqlSchema, SelectedGraphqlField};
//! use serde_json::{json, Value};
//!
//! struct Clock;
//! impl GraphqlFieldResolver for Clock {
//!     fn resolve(&self, selected: &SelectedGraphqlField) -> Value {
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
//!
//! The server is more lenient than the specification. A field without a selection, such as `{ status }`, selects
//! all subfields. Without `operationName`, the first operation runs.

mod execution;
mod input;
mod plan;
mod schema;
mod subscriptions;
#[cfg(test)]
mod tests;

use graphql_parser::Pos;
use serde_json::{Value as Json, json};

use crate::http::{HttpRequest, HttpResponse};

pub use plan::SelectedGraphqlField;
pub use schema::GraphqlSchema;
pub use subscriptions::{GraphqlSubscriptions, SubscriptionUpdatePolicy};

/// Provides the values of the top-level fields of a GraphQL schema.
pub trait GraphqlFieldResolver {
    /// Returns the value of a top-level field. Subfields that the client did not select may be omitted (see
    /// `SelectedGraphqlField::selects`).
    fn resolve(&self, selected: &SelectedGraphqlField) -> Json;

    /// Returns whether a list item matches the filter arguments of its field.
    fn matches_filter(&self, _item: &Json, _arguments: &Json) -> bool {
        true
    }
}

/// An error message and, if known, the position of the error in the query.
#[derive(Debug)]
struct GraphqlError(String, Option<Pos>);

impl<T: Into<String>> From<T> for GraphqlError {
    fn from(message: T) -> GraphqlError {
        GraphqlError(message.into(), None)
    }
}

impl GraphqlError {
    /// Returns the error object in the format of the GraphQL specification.
    fn to_json(&self) -> Json {
        let mut error = json!({ "message": self.0 });
        if let Some(at) = self.1 {
            error["locations"] = json!([{ "line": at.line, "column": at.column }]);
        }
        error
    }

    /// Returns a response body that contains this error and no data.
    fn to_response_body(&self) -> String {
        json!({ "errors": [self.to_json()] }).to_string()
    }
}

impl GraphqlSchema {
    /// Executes the request `{"query": TEXT, "variables": …, "operationName": …}`. Returns `{"data": …}` on
    /// success and `{"errors": […]}` on failure.
    pub fn execute(&self, query_request: &Json, source: &dyn GraphqlFieldResolver) -> Result<String, String> {
        let data =
            plan::plan(self, query_request).and_then(|plan| execution::execute_plan(self, &plan, source));
        match data {
            Ok(data) => Ok(format!("{{\"data\":{data}}}")),
            Err(error) => Err(error.to_response_body()),
        }
    }

    /// Handles a POST request with a GraphQL query. An invalid query always gets HTTP status 400, because
    /// scripts rely on the status. This deviates from the "GraphQL over HTTP" specification, which asks for
    /// 200 in some cases.
    pub fn respond(&self, request: &HttpRequest, source: &dyn GraphqlFieldResolver) -> HttpResponse {
        let query_request = serde_json::from_slice(&request.body).unwrap_or_default();
        let (status, text) = match self.execute(&query_request, source) {
            Ok(text) => (200, text),
            Err(text) => (400, text),
        };
        // GraphQL clients read the errors in the body of a 400 response only if the response has this media
        // type.
        const GRAPHQL_MEDIA_TYPE: &str = "application/graphql-response+json";
        let is_accepted = request
            .headers
            .get_all("accept")
            .any(|types| types.contains(GRAPHQL_MEDIA_TYPE));
        HttpResponse::bytes(
            status,
            if is_accepted {
                GRAPHQL_MEDIA_TYPE
            } else {
                "application/json"
            },
            text,
        )
    }
}
