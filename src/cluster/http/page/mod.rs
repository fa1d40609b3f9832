//! The layout, stylesheet and scripts that the web UIs of all daemons share, so that they look like one
//! product.
//!
//! A page consists of the layout and a tool-specific script that renders into `<main>`. The script uses
//! `/live.js` (see the top of that file for usage), `/plot.js` for time series charts and `/table.js` for
//! long lists. There is no build step, no external resource and no inline code.

use std::sync::OnceLock;

use super::{CachedHttpBody, HttpMethod, HttpResponse, HttpRoute, HttpRouteTable};

/// The header and navigation menu that surround every page of a tool's web UI.
#[derive(Debug, Clone, Copy)]
pub struct WebPageLayout<'a> {
    /// The name of the tool.
    pub tool: &'a str,
    /// The path and title of each page in the menu.
    pub menu: &'a [(&'a str, &'a str)],
    /// The path of each page that is not in the menu, and the path of the entry to which it belongs.
    pub subpages: &'a [(&'a str, &'a str)],
}

impl WebPageLayout<'_> {
    /// Renders a page. All links are relative, because a reverse proxy may serve the UI under a path prefix.
    ///
    /// * `path` is the page's path in the menu. It ends with a slash if the page also serves all paths below
    ///   it.
    /// * `script` is the path of the page's JavaScript module, or empty.
    /// * `content` is HTML in which all untrusted text has been [escaped](escape).
    pub fn page(&self, path: &str, script: &str, content: &str) -> CachedHttpBody {
        let (tool, mut menu, mut title) = (escape(self.tool), String::new(), String::new());
        let subpage = self.subpages.iter().find(|(subpage, _)| *subpage == path);
        let current = subpage.map_or(path, |(_, entry)| entry);
        for (to, name) in self.menu {
            let current_attr = if *to == current {
                " aria-current=\"page\""
            } else {
                ""
            };
            let (to, name) = (relative_url(path, to), escape(name));
            if !current_attr.is_empty() {
                title = format!("{name} · ");
            }
            menu.push_str(&format!("<a href=\"{to}\"{current_attr}>{name}</a>\n"));
        }
        let script = match script {
            "" => String::new(),
            script => format!(
                "<script type=\"module\" src=\"{}\"></script>\n",
                relative_url(path, script)
            ),
        };
        let (style, home) = (relative_url(path, "/style.css"), relative_url(path, "/"));
        let menu_script = relative_url(path, "/menu.js");
        let html = format!(
            "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
             <title>{title}{tool}</title>\n<link rel=\"icon\" href=\"data:,\">\n\
             <link rel=\"stylesheet\" href=\"{style}\">\n\
             <script type=\"module\" blocking=\"render\" src=\"{menu_script}\"></script>\n{script}\
             <header><a class=\"brand\" href=\"{home}\">{tool}</a>\n<nav>{menu}</nav>\n<span id=\"state\"></span></header>\n\
             <main>{content}</main>\n</html>\n"
        );
        CachedHttpBody::new("text/html; charset=utf-8", html.into_bytes()).with_gzip()
    }

    /// Renders the API reference page from `routes`.
    pub fn api<H>(&self, path: &str, routes: &HttpRouteTable<H>) -> CachedHttpBody {
        let row = |route: &HttpRoute<H>| {
            let cells = [route.summary, route.request_doc, route.response_doc]
                .map(|text| format!("<td>{}</td>", render_code_spans(text)));
            let (method, example) = (route.method, escape(&route.example_path()));
            let path = if method == HttpMethod::Get && !example.contains('{') {
                format!(
                    "<a href=\"{}\">{example}</a>",
                    relative_url(path, &route.example_path())
                )
            } else {
                example
            };
            let cells = cells.concat();
            format!("<tr><td><code>{method}&nbsp;{path}</code></td>{cells}</tr>\n")
        };
        let rows: String = routes.0.iter().map(row).collect();
        let head = "<tr><th>Request</th><th>Description</th><th>Request body</th><th>Response</th></tr>\n";
        self.page(
            path,
            "",
            &format!("<h1>API</h1>\n<div class=\"scroll\"><table>\n{head}{rows}</table></div>"),
        )
    }
}

/// The path, content type and contents of each static file that all pages share.
const ASSETS: [(&str, &str, &str); 7] = [
    ("/style.css", "text/css", include_str!("style.css")),
    ("/live.js", "text/javascript", include_str!("live.js")),
    ("/login.css", "text/css", include_str!("login.css")),
    ("/login.js", "text/javascript", include_str!("login.js")),
    ("/menu.js", "text/javascript", include_str!("menu.js")),
    ("/plot.js", "text/javascript", include_str!("plot.js")),
    ("/table.js", "text/javascript", include_str!("table.js")),
];

/// Returns the shared static file at `path`, or `None` if there is no such file.
pub fn asset(path: &str) -> Option<HttpResponse> {
    static CACHE: [OnceLock<CachedHttpBody>; ASSETS.len()] = [const { OnceLock::new() }; ASSETS.len()];
    let found = ASSETS
        .iter()
        .zip(&CACHE)
        .find(|((asset_path, ..), _)| *asset_path == path);
    let ((_, content_type, text), cell) = found?;
    let cached = cell.get_or_init(|| CachedHttpBody::new(content_type, text.as_bytes()).with_gzip());
    Some(HttpResponse::from_cached(cached))
}

/// Returns an HTML-escaped relative URL for the path `to`, as seen from the page at `from`.
fn relative_url(from: &str, to: &str) -> String {
    let up = "../".repeat(from.matches('/').count().saturating_sub(1));
    escape(&format!("./{up}{}", to.trim_start_matches('/')))
}

/// Parses the path prefix under which a reverse proxy serves the web UI, such as `/tools/cantal`. Trailing
/// slashes are removed. The error is a user-facing message.
pub fn parse_path_prefix(text: &str) -> Result<String, String> {
    let path = text.trim_end_matches('/');
    let is_valid_segment = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"-._~".contains(&b))
    };
    match path.strip_prefix('/') {
        Some(parts) if parts.split('/').all(is_valid_segment) => Ok(path.into()),
        _ => Err(format!(
            "--proxy-path {text}: expected a URL path, such as /cantal"
        )),
    }
}

/// Converts `text` to HTML and renders spans in backticks as `<code>`.
fn render_code_spans(text: &str) -> String {
    let part = |(index, part): (usize, &str)| match index % 2 {
        0 => escape(part),
        _ => format!("<code>{}</code>", escape(part)),
    };
    text.split('`').enumerate().map(part).collect()
}

/// Escapes `text` for use in HTML content or in a quoted attribute.
pub fn escape(text: &str) -> String {
    let mut html = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => html.push_str("&amp;"),
            '<' => html.push_str("&lt;"),
            '>' => html.push_str("&gt;"),
            '"' => html.push_str("&quot;"),
            '\'' => html.push_str("&#39;"),
            c => html.push(c),
        }
    }
    html
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUT: WebPageLayout<'_> = WebPageLayout {
        tool: "a<b",
        menu: &[("/", "Start"), ("/api", "API \"x\"")],
        subpages: &[("/role/", "/")],
    };

    #[test]
    fn pages_escape_text_and_have_no_inline_code() {
        const ROUTES: HttpRouteTable<()> =
            HttpRouteTable(&[HttpRoute::get("/a/{b}", "Tells <i>.", "`{\"b\": 1}`, JSON", ())]);
        let page = LAYOUT.api("/api", &ROUTES);
        let html = String::from_utf8(page.bytes().to_vec()).unwrap();
        assert!(
            html.contains("<title>API &quot;x&quot; · a&lt;b</title>"),
            "{html}"
        );
        assert!(
            html.contains("<a href=\"./api\" aria-current=\"page\">"),
            "{html}"
        );
        assert!(html.contains("GET&nbsp;/a/{b}") && html.contains("Tells &lt;i&gt;."));
        assert!(
            html.contains("<td><code>{&quot;b&quot;: 1}</code>, JSON</td>"),
            "{html}"
        );
        assert_eq!(
            html.matches("<script").count(),
            html.matches(".js\"></script>").count()
        );
        assert!(!html.contains("style=") && !html.contains("onclick"));
        for (path, up) in [("/", "./"), ("/role/", "./../")] {
            let html = LAYOUT.page(path, "/start.js", "<h1>x</h1>").bytes().to_vec();
            let script = format!("<script type=\"module\" src=\"{up}start.js\"></script>");
            let html = String::from_utf8(html).unwrap();
            assert!(html.contains(&script) && html.contains("aria-current=\"page\">Start<"));
        }
    }

    #[test]
    fn parses_proxy_path_prefix() {
        assert_eq!(parse_path_prefix("/tools/cantal/").unwrap(), "/tools/cantal");
        for invalid in ["", "/", "cantal", "//x", "/a b", "/a?b", "http://x/y"] {
            assert!(parse_path_prefix(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn assets_reference_no_external_resources() {
        assert!(asset("/other.css").is_none());
        for (path, _, text) in ASSETS {
            assert_eq!(asset(path).map(|r| r.status()), Some(200));
            let foreign = text
                .replace("http://www.w3.org/2000/svg", "")
                .replace("http://${address}", "");
            assert!(!foreign.contains("://") && !foreign.contains("url(") && !foreign.contains("innerHTML"));
        }
    }

    #[test]
    fn javascript_tests_pass() {
        let Some(mut node) = sys::testing::node_command() else {
            return;
        };
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/http/page");
        let run = node.arg("live.test.mjs").current_dir(dir).output().unwrap();
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stdout));
    }
}
