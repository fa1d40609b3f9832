//! The route table of an HTTP API. The same table dispatches requests and generates the API reference page.

use serde_json::{Value, json};

use super::{HttpMethod, HttpRequest, HttpResponse};

/// The optional path extensions that `.*` matches in a route pattern.
const FORMAT_EXTENSIONS: [&str; 6] = [".json", ".pretty", ".gron", ".cbor", ".txt", ".html"];

/// One route of an HTTP API. `H` is the handler type, usually a function or an enum to match on.
#[derive(Debug)]
pub struct HttpRoute<H: 'static> {
    /// The HTTP method. A GET route also serves HEAD requests.
    pub method: HttpMethod,
    /// The path pattern. The first route that matches is used.
    ///
    /// * `/v1/backup/{name}` captures one path segment.
    /// * `/log/{path*}` captures one or more segments at the end of the path.
    /// * `/status.*` accepts an optional extension that selects the format: `.json`, `.pretty`, `.gron`,
    ///   `.cbor`, `.txt` or `.html`.
    pub path: &'static str,
    /// A one-sentence description of the route. Like `request_doc` and `response_doc`, it may contain code in
    /// backticks.
    pub summary: &'static str,
    /// A description of the parameters or request body. May be empty.
    pub request_doc: &'static str,
    /// A description of the response.
    pub response_doc: &'static str,
    pub handler: H,
}

impl<H> HttpRoute<H> {
    /// Returns the path as shown in the documentation, with `.*` replaced by `.json`.
    pub fn example_path(&self) -> String {
        let stem = self.path.strip_suffix(".*");
        stem.map_or_else(|| self.path.into(), |stem| format!("{stem}.json"))
    }

    /// Creates a GET route.
    pub const fn get(
        path: &'static str,
        summary: &'static str,
        response_doc: &'static str,
        handler: H,
    ) -> HttpRoute<H> {
        HttpRoute {
            method: HttpMethod::Get,
            path,
            summary,
            request_doc: "",
            response_doc,
            handler,
        }
    }

    /// Creates a POST route, for a request that changes state or needs a body.
    pub const fn post(
        path: &'static str,
        summary: &'static str,
        request_doc: &'static str,
        response_doc: &'static str,
        handler: H,
    ) -> HttpRoute<H> {
        HttpRoute {
            method: HttpMethod::Post,
            path,
            summary,
            request_doc,
            response_doc,
            handler,
        }
    }
}

/// All routes of a tool's HTTP API, in matching order.
#[derive(Debug)]
pub struct HttpRouteTable<H: 'static>(pub &'static [HttpRoute<H>]);

/// The route that matched a request, with the values captured from the path.
#[derive(Debug)]
pub struct HttpRouteMatch<'a, H: 'static> {
    /// The handler of the matched route.
    pub handler: &'static H,
    /// The extension that matched `.*`, without the dot. Empty if the path has none.
    pub extension: &'a str,
    params: Vec<(&'static str, &'a str)>,
}

impl<'a, H> HttpRouteMatch<'a, H> {
    /// Returns the path parameter `name`, or an empty string if the pattern has no such parameter.
    pub fn param(&self, name: &str) -> &'a str {
        let found = self.params.iter().find(|(param_name, _)| *param_name == name);
        found.map_or("", |(_, value)| value)
    }
}

impl<H> HttpRouteTable<H> {
    /// Finds the route for `request`. The error is a 404 response for an unknown path, or a 405 response with
    /// an `Allow` header for an unsupported method.
    pub fn find<'a>(&self, request: &'a HttpRequest) -> Result<HttpRouteMatch<'a, H>, HttpResponse> {
        let mut allowed = String::new();
        for route in self.0 {
            let mut params = Vec::new();
            let Some(extension) = match_path(route.path, &request.path, &mut params) else {
                continue;
            };
            if route.method == request.method
                || (route.method, request.method) == (HttpMethod::Get, HttpMethod::Head)
            {
                let handler = &route.handler;
                return Ok(HttpRouteMatch {
                    handler,
                    extension,
                    params,
                });
            }
            let name = route.method.to_string();
            if !allowed.split(", ").any(|listed| listed == name) {
                let comma = if allowed.is_empty() { "" } else { ", " };
                allowed.extend([comma, &name]);
                if route.method == HttpMethod::Get {
                    allowed.push_str(", HEAD");
                }
            }
        }
        let (method, path) = (request.method, &request.path);
        if allowed.is_empty() {
            return Err(HttpResponse::error(404, &format!("{path}: not found")));
        }
        let message = format!("{path}: method {method} is not allowed; use {allowed}");
        Err(HttpResponse::error(405, &message).header("Allow", allowed))
    }

    /// Returns an OpenAPI 3 description of the API.
    pub fn openapi(&self, title: &str, version: &str) -> Value {
        let mut paths = serde_json::Map::new();
        for route in self.0 {
            let path = route.example_path();
            let names = path.split(['{', '}']).skip(1).step_by(2);
            let parameter =
                |name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}});
            let parameters: Vec<Value> = names.map(parameter).collect();
            let mut operation = json!({
                "summary": route.summary,
                "parameters": parameters,
                "responses": {"200": {"description": route.response_doc}, "default": {"description": "`{\"error\": SENTENCE}`"}},
            });
            if !route.request_doc.is_empty() && route.method != HttpMethod::Get {
                operation["requestBody"] =
                    json!({"description": route.request_doc, "content": {"application/json": {}}});
            }
            let path_item = paths.entry(path).or_insert_with(|| json!({}));
            path_item[route.method.to_string().to_lowercase()] = operation;
        }
        json!({"openapi": "3.0.3", "info": {"title": title, "version": version}, "paths": paths})
    }

    /// Returns the routes as a JSON array of objects.
    pub fn json(&self) -> Value {
        let routes = self.0.iter().map(|route| {
            json!({
                "method": route.method.to_string(),
                "path": route.example_path(),
                "about": route.summary,
                "takes": route.request_doc,
                "gives": route.response_doc,
            })
        });
        routes.collect()
    }
}

/// Matches `path` against `pattern` segment by segment and appends the captures to `params`. On a match,
/// returns the format extension, which may be empty.
fn match_path<'a>(
    pattern: &'static str,
    path: &'a str,
    params: &mut Vec<(&'static str, &'a str)>,
) -> Option<&'a str> {
    let (pattern, path, extension) = match pattern.strip_suffix(".*") {
        None => (pattern, path, ""),
        Some(pattern) => {
            let stripped = FORMAT_EXTENSIONS.iter().find_map(|e| path.strip_suffix(e));
            let stem = stripped.unwrap_or(path);
            let extension = path.get(stem.len()..).unwrap_or_default();
            (pattern, stem, extension.trim_start_matches('.'))
        }
    };
    let mut rest = Some(path);
    for expected in pattern.split('/') {
        let name = expected.strip_prefix('{').and_then(|e| e.strip_suffix('}'));
        let (part, after) = match (rest?, name) {
            (all, Some(name)) if name.ends_with('*') => (all, None),
            (all, _) => all
                .split_once('/')
                .map_or((all, None), |(part, after)| (part, Some(after))),
        };
        match name {
            None if part == expected => {}
            Some(name) if !part.is_empty() => params.push((name.trim_end_matches('*'), part)),
            _ => return None,
        }
        rest = after;
    }
    rest.is_none().then_some(extension)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: HttpRouteTable<char> = HttpRouteTable(&[
        HttpRoute::get("/", "Tells.", "HTML", 'i'),
        HttpRoute::get("/status.*", "Tells.", "JSON", 's'),
        HttpRoute::post("/status.*", "Does.", "a number", "JSON", 'p'),
        HttpRoute::get("/log/{role}/{file}", "Tells.", "text", 'l'),
        HttpRoute::get("/files/{path*}", "Tells.", "", 'f'),
    ]);

    fn request(method: HttpMethod, path: &str) -> HttpRequest {
        HttpRequest {
            method,
            path: path.into(),
            query: String::new(),
            headers: Default::default(),
            body: Vec::new(),
        }
    }

    #[test]
    fn matches_paths_and_captures_parameters() {
        for (path, expected) in [
            ("/", Some(('i', ""))),
            ("/status", Some(('s', ""))),
            ("/status.json", Some(('s', "json"))),
            ("/status.exe", None),
            ("/status.json/", None),
            ("/log/web/latest", Some(('l', ""))),
            ("/log/web", None),
            ("/log/web/", None),
            ("/log/web/a/b", None),
            ("/files/", None),
            ("/files/a/b.json", Some(('f', ""))),
            ("", None),
        ] {
            let request = request(HttpMethod::Head, path);
            let found = TABLE.find(&request);
            assert!(found.as_ref().err().is_none_or(|r| r.status() == 404));
            assert_eq!(found.ok().map(|f| (*f.handler, f.extension)), expected, "{path}");
        }
        let log = request(HttpMethod::Get, "/log/web/latest");
        let found = TABLE.find(&log).unwrap();
        assert_eq!(
            (found.param("role"), found.param("file"), found.param("x")),
            ("web", "latest", "")
        );
        let files = request(HttpMethod::Get, "/files/a/b");
        assert_eq!(TABLE.find(&files).unwrap().param("path"), "a/b");
    }

    #[test]
    fn unsupported_method_gets_405_with_allow_header() {
        let response = TABLE
            .find(&request(HttpMethod::Delete, "/status.json"))
            .unwrap_err();
        assert_eq!(response.status(), 405);
        assert!(
            format!("{response:?}").contains("\"GET, HEAD, POST\""),
            "{response:?}"
        );
    }

    #[test]
    fn generates_json_and_openapi_descriptions() {
        let json = TABLE.json();
        assert_eq!(json.as_array().map(Vec::len), Some(5));
        assert_eq!(json[3]["path"], "/log/{role}/{file}");
        let openapi = TABLE.openapi("x", "1");
        assert_eq!(
            openapi["paths"]["/log/{role}/{file}"]["get"]["parameters"][1]["name"],
            "file"
        );
        assert_eq!(
            openapi["paths"]["/status.json"]["post"]["requestBody"]["description"],
            "a number"
        );
    }
}
