//! The route table of an HTTP API. The same table dispatches requests and generates the API reference page.

use serde_json::{json, Value};

use super::{Method, Request, Response};

/// The optional path extensions that `.*` matches in a route pattern.
const ENDINGS: [&str; 6] = [".json", ".pretty", ".gron", ".cbor", ".txt", ".html"];

/// One route of an HTTP API. `H` is the handler type, usually a function or an enum to match on.
#[derive(Debug)]
pub struct Route<H: 'static> {
    /// The HTTP method. A GET route also serves HEAD requests.
    pub method: Method,
    /// The path pattern. The first route that matches is used.
    ///
    /// * `/v1/backup/{name}` captures one path segment.
    /// * `/log/{path*}` captures one or more segments at the end of the path.
    /// * `/status.*` accepts an optional extension that selects the format: `.json`, `.pretty`, `.gron`,
    ///   `.cbor`, `.txt` or `.html`.
    pub path: &'static str,
    /// A one-sentence description of the route. This field, `request_doc` and `response_doc` may contain code
    /// in backticks.
    pub about: &'static str,
    /// A description of the parameters or request body. May be empty.
    pub takes: &'static str,
    /// A description of the response.
    pub gives: &'static str,
    pub call: H,
}

impl<H> Route<H> {
    /// Returns the path as shown in the documentation, with `.*` replaced by `.json`.
    pub fn example(&self) -> String {
        let plain = self.path.strip_suffix(".*");
        plain.map_or_else(|| self.path.into(), |plain| format!("{plain}.json"))
    }

    /// Creates a GET route.
    pub const fn get(path: &'static str, about: &'static str, gives: &'static str, call: H) -> Route<H> {
        Route {
            method: Method::Get,
            path,
            about,
            takes: "",
            gives,
            call,
        }
    }

    /// Creates a POST route, for a request that changes state or needs a body.
    pub const fn post(
        path: &'static str,
        about: &'static str,
        takes: &'static str,
        gives: &'static str,
        call: H,
    ) -> Route<H> {
        Route {
            method: Method::Post,
            path,
            about,
            takes,
            gives,
            call,
        }
    }
}

/// All routes of a tool's HTTP API, in matching order.
#[derive(Debug)]
pub struct Routes<H: 'static>(pub &'static [Route<H>]);

/// The route that matched a request, with the values captured from the path.
#[derive(Debug)]
pub struct Found<'a, H: 'static> {
    /// The handler of the matched route.
    pub call: &'static H,
    /// The extension that matched `.*`, without the dot. Empty if the path has none.
    pub ending: &'a str,
    parts: Vec<(&'static str, &'a str)>,
}

impl<'a, H> Found<'a, H> {
    /// Returns the path parameter `name`, or an empty string if the pattern has no such parameter.
    pub fn part(&self, name: &str) -> &'a str {
        let found = self.parts.iter().find(|(known, _)| *known == name);
        found.map_or("", |(_, value)| value)
    }
}

impl<H> Routes<H> {
    /// Finds the route for `request`. The error is a 404 response for an unknown path, or a 405 response with
    /// an `Allow` header for an unsupported method.
    pub fn find<'a>(&self, request: &'a Request) -> Result<Found<'a, H>, Response> {
        let mut allowed = String::new();
        for route in self.0 {
            let mut parts = Vec::new();
            let Some(ending) = fits(route.path, &request.path, &mut parts) else {
                continue;
            };
            if route.method == request.method || (route.method, request.method) == (Method::Get, Method::Head)
            {
                let call = &route.call;
                return Ok(Found { call, ending, parts });
            }
            let name = route.method.to_string();
            if !allowed.split(", ").any(|known| known == name) {
                let comma = if allowed.is_empty() { "" } else { ", " };
                allowed.extend([comma, &name]);
                if route.method == Method::Get {
                    allowed.push_str(", HEAD");
                }
            }
        }
        let (method, path) = (request.method, &request.path);
        if allowed.is_empty() {
            return Err(Response::error(404, &format!("{path}: not found")));
        }
        let why = format!("{path}: method {method} is not allowed; use {allowed}");
        Err(Response::error(405, &why).header("Allow", allowed))
    }

    /// Returns an OpenAPI 3 description of the API.
    pub fn openapi(&self, title: &str, version: &str) -> Value {
        let mut paths = serde_json::Map::new();
        for route in self.0 {
            let path = route.example();
            let names = path.split(['{', '}']).skip(1).step_by(2);
            let parameter =
                |name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}});
            let parameters: Vec<Value> = names.map(parameter).collect();
            let mut about = json!({
                "summary": route.about,
                "parameters": parameters,
                "responses": {"200": {"description": route.gives}, "default": {"description": "`{\"error\": SENTENCE}`"}},
            });
            if !route.takes.is_empty() && route.method != Method::Get {
                about["requestBody"] =
                    json!({"description": route.takes, "content": {"application/json": {}}});
            }
            let all = paths.entry(path).or_insert_with(|| json!({}));
            all[route.method.to_string().to_lowercase()] = about;
        }
        json!({"openapi": "3.0.3", "info": {"title": title, "version": version}, "paths": paths})
    }

    /// Returns the routes as a JSON array of objects.
    pub fn json(&self) -> Value {
        let all = self.0.iter().map(|route| {
            json!({
                "method": route.method.to_string(),
                "path": route.example(),
                "about": route.about,
                "takes": route.takes,
                "gives": route.gives,
            })
        });
        all.collect()
    }
}

/// Matches `path` against `pattern` segment by segment and appends the captures to `params`. On a match,
/// returns the format extension, which may be empty.
fn fits<'a>(
    pattern: &'static str,
    path: &'a str,
    parts: &mut Vec<(&'static str, &'a str)>,
) -> Option<&'a str> {
    let (pattern, path, ending) = match pattern.strip_suffix(".*") {
        None => (pattern, path, ""),
        Some(pattern) => {
            let known = ENDINGS.iter().find_map(|e| path.strip_suffix(e));
            let plain = known.unwrap_or(path);
            let ending = path.get(plain.len()..).unwrap_or_default();
            (pattern, plain, ending.trim_start_matches('.'))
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
            Some(name) if !part.is_empty() => parts.push((name.trim_end_matches('*'), part)),
            _ => return None,
        }
        rest = after;
    }
    rest.is_none().then_some(ending)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: Routes<char> = Routes(&[
        Route::get("/", "Tells.", "HTML", 'i'),
        Route::get("/status.*", "Tells.", "JSON", 's'),
        Route::post("/status.*", "Does.", "a number", "JSON", 'p'),
        Route::get("/log/{role}/{file}", "Tells.", "text", 'l'),
        Route::get("/files/{path*}", "Tells.", "", 'f'),
    ]);

    fn request(method: Method, path: &str) -> Request {
        Request {
            method,
            path: path.into(),
            query: String::new(),
            headers: Default::default(),
            body: Vec::new(),
        }
    }

    #[test]
    fn paths_lead_to_lines() {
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
            let request = request(Method::Head, path);
            let found = TABLE.find(&request);
            assert!(found.as_ref().err().is_none_or(|r| r.status() == 404));
            assert_eq!(found.ok().map(|f| (*f.call, f.ending)), expected, "{path}");
        }
        let log = request(Method::Get, "/log/web/latest");
        let found = TABLE.find(&log).unwrap();
        assert_eq!(
            (found.part("role"), found.part("file"), found.part("x")),
            ("web", "latest", "")
        );
        let files = request(Method::Get, "/files/a/b");
        assert_eq!(TABLE.find(&files).unwrap().part("path"), "a/b");
    }

    #[test]
    fn wrong_methods_are_told_the_right_ones() {
        let wrong = TABLE.find(&request(Method::Delete, "/status.json")).unwrap_err();
        assert_eq!(wrong.status(), 405);
        assert!(format!("{wrong:?}").contains("\"GET, HEAD, POST\""), "{wrong:?}");
    }

    #[test]
    fn the_table_is_the_manual() {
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
