//! Renders an API response as compact JSON, indented JSON or greppable lines, depending on the extension of
//! the request path.

use std::fmt::Write;

use serde::Serialize;
use serde_json::Value;

use super::HttpResponse;

impl HttpResponse {
    /// Returns a 200 response with `value` in the format that the path extension selects:
    ///
    /// * `json` or no extension: compact JSON.
    /// * `pretty`: indented JSON.
    /// * `gron`: one line per value with its path, such as `json.peers[0].name = "beta"`.
    ///
    /// Any other extension results in status 406.
    pub fn formatted(formatted: &impl Serialize, extension: &str) -> HttpResponse {
        let response = match extension {
            "" | "json" => return HttpResponse::json(formatted),
            "pretty" => serde_json::to_string_pretty(formatted).map(|text| {
                let text = text + "\n";
                HttpResponse::bytes(200, "application/json", text)
            }),
            "gron" => serde_json::to_value(formatted).map(|value| {
                let mut text = String::new();
                write_gron_lines(&value, &mut String::from("json"), &mut text);
                HttpResponse::bytes(200, "text/x-gron; charset=utf-8", text)
            }),
            _ => return HttpResponse::error(406, "unknown format: json, pretty and gron are supported"),
        };
        response.unwrap_or_else(|e| serialization_error(&e))
    }
}

/// Returns the 500 response for a value that cannot be serialized as JSON, such as a map with non-string
/// keys.
pub(super) fn serialization_error(e: &serde_json::Error) -> HttpResponse {
    HttpResponse::error(500, &format!("cannot encode the response as JSON: {e}"))
}

/// Appends `value` to `text` in gron format, which has one `path = value` line for `value` and for each value
/// nested in it.
fn write_gron_lines(value: &Value, path: &mut String, text: &mut String) {
    let rendered = match value {
        Value::Object(_) => "{}".to_owned(),
        Value::Array(_) => "[]".to_owned(),
        plain => plain.to_string(),
    };
    text.extend([path, " = ", &rendered, "\n"]);
    let length = path.len();
    let mut inner = |name: std::fmt::Arguments<'_>, value| {
        // Writing to a `String` cannot fail.
        let _ = path.write_fmt(name);
        write_gron_lines(value, path, text);
        path.truncate(length);
    };
    match value {
        Value::Object(map) => map.iter().for_each(|(key, value)| {
            let key = key.replace(|c: char| c.is_control(), " ");
            inner(format_args!(".{key}"), value);
        }),
        Value::Array(list) => list
            .iter()
            .enumerate()
            .for_each(|(n, value)| inner(format_args!("[{n}]"), value)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn path_extension_selects_format() {
        let value = json!({"a": [1, {"b c": "d\ne"}], "x": null, "y": {}});
        let text = |extension| {
            let response = HttpResponse::formatted(&value, extension);
            String::from_utf8(response.body().to_vec()).unwrap()
        };
        assert_eq!(text(""), value.to_string());
        assert_eq!(text("json"), value.to_string());
        assert_eq!(serde_json::from_str::<Value>(&text("pretty")).unwrap(), value);
        assert!(text("pretty").starts_with("{\n  \"a\""));
        assert_eq!(
            text("gron"),
            "json = {}\njson.a = []\njson.a[0] = 1\njson.a[1] = {}\njson.a[1].b c = \"d\\ne\"\n\
             json.x = null\njson.y = {}\n"
        );
        assert_eq!(HttpResponse::formatted(&value, "cbor").status(), 406);
    }
}
