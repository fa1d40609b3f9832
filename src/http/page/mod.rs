//! The layout, stylesheet and scripts that the web UIs of all daemons share, so that they look like one
//! product.
//!
//! A page consists of the layout and a tool-specific script that renders into `<main>`. The script uses
//! `/live.js` (see the top of that file for usage), `/plot.js` for time series charts and `/table.js` for
//! long lists. There is no build step, no external resource and no inline code.

use std::sync::OnceLock;

use super::{Method, Ready, Response, Route, Routes};

/// The header and navigation menu that surround every page of a tool's web UI.
#[derive(Debug, Clone, Copy)]
pub struct Frame<'a> {
    /// The name of the tool.
    pub tool: &'a str,
    /// The path and title of each page in the menu.
    pub menu: &'a [(&'a str, &'a str)],
}

impl Frame<'_> {
    /// Renders a page. All links are relative, because a reverse proxy may serve the UI under a path prefix.
    ///
    /// * `path` is the page's path in the menu. It ends with a slash if the page also serves all paths below
    ///   it.
    /// * `script` is the path of the page's JavaScript module, or empty.
    /// * `content` is HTML in which all untrusted text has been [escaped](escape).
    pub fn page(&self, path: &str, script: &str, content: &str) -> Ready {
        let (tool, mut menu, mut title) = (escape(self.tool), String::new(), String::new());
        for (to, name) in self.menu {
            let here = if *to == path { " aria-current=\"page\"" } else { "" };
            let (to, name) = (relative(path, to), escape(name));
            if !here.is_empty() {
                title = format!("{name} · ");
            }
            menu.push_str(&format!("<a href=\"{to}\"{here}>{name}</a>\n"));
        }
        let script = match script {
            "" => String::new(),
            script => format!(
                "<script type=\"module\" src=\"{}\"></script>\n",
                relative(path, script)
            ),
        };
        let (style, home) = (relative(path, "/style.css"), relative(path, "/"));
        let html = format!(
            "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
             <title>{title}{tool}</title>\n<link rel=\"icon\" href=\"data:,\">\n\
             <link rel=\"stylesheet\" href=\"{style}\">\n{script}\
             <header><a class=\"brand\" href=\"{home}\">{tool}</a>\n<nav>{menu}</nav>\n<span id=\"state\"></span></header>\n\
             <main>{content}</main>\n</html>\n"
        );
        Ready::new("text/html; charset=utf-8", html.into_bytes()).packed()
    }

    /// Renders the API reference page from `routes`.
    pub fn api<H>(&self, path: &str, routes: &Routes<H>) -> Ready {
        let row = |route: &Route<H>| {
            let cells =
                [route.about, route.takes, route.gives].map(|text| format!("<td>{}</td>", marked(text)));
            let (method, example) = (route.method, escape(&route.example()));
            let path = if method == Method::Get && !example.contains('{') {
                format!("<a href=\"{}\">{example}</a>", relative(path, &route.example()))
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
const ASSETS: [(&str, &str, &str); 4] = [
    ("/style.css", "text/css", include_str!("style.css")),
    ("/live.js", "text/javascript", include_str!("live.js")),
    ("/plot.js", "text/javascript", include_str!("plot.js")),
    ("/table.js", "text/javascript", include_str!("table.js")),
];

/// Returns the shared static file at `path`, or `None` if there is no such file.
pub fn asset(path: &str) -> Option<Response> {
    static READY: [OnceLock<Ready>; ASSETS.len()] = [const { OnceLock::new() }; ASSETS.len()];
    let found = ASSETS.iter().zip(&READY).find(|((known, ..), _)| *known == path);
    let ((_, kind, text), cell) = found?;
    let ready = cell.get_or_init(|| Ready::new(kind, text.as_bytes()).packed());
    Some(Response::ready(ready))
}

/// Returns an HTML-escaped relative URL for the path `to`, as seen from the page at `from`.
fn relative(from: &str, to: &str) -> String {
    let up = "../".repeat(from.matches('/').count().saturating_sub(1));
    escape(&format!("./{up}{}", to.trim_start_matches('/')))
}

/// Parses the path prefix under which a reverse proxy serves the web UI, such as `/tools/cantal`. Trailing
/// slashes are removed. The error is a user-facing message.
pub fn path_of_proxy(text: &str) -> Result<String, String> {
    let path = text.trim_end_matches('/');
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"-._~".contains(&b))
    };
    match path.strip_prefix('/') {
        Some(parts) if parts.split('/').all(is_part) => Ok(path.into()),
        _ => Err(format!("{text}: expected a URL path, such as /cantal")),
    }
}

/// Converts `text` to HTML and renders spans in backticks as `<code>`.
fn marked(text: &str) -> String {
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
    use std::process::Command;

    const FRAME: Frame<'_> = Frame {
        tool: "a<b",
        menu: &[("/", "Start"), ("/api", "API \"x\"")],
    };

    #[test]
    fn pages_have_no_code_and_no_foreign_html() {
        const ROUTES: Routes<()> = Routes(&[Route::get("/a/{b}", "Tells <i>.", "`{\"b\": 1}`, JSON", ())]);
        let page = FRAME.api("/api", &ROUTES);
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
        assert!(!html.contains("<script") && !html.contains("style=") && !html.contains("onclick"));
        for (path, up) in [("/", "./"), ("/role/", "./../")] {
            let html = FRAME.page(path, "/start.js", "<h1>x</h1>").bytes().to_vec();
            let script = format!("<script type=\"module\" src=\"{up}start.js\"></script>");
            assert!(String::from_utf8(html).unwrap().contains(&script));
        }
    }

    #[test]
    fn paths_of_proxies() {
        assert_eq!(path_of_proxy("/tools/cantal/").unwrap(), "/tools/cantal");
        for wrong in ["", "/", "cantal", "//x", "/a b", "/a?b", "http://x/y"] {
            assert!(path_of_proxy(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn assets_need_nothing_from_elsewhere() {
        assert!(asset("/other.css").is_none());
        for (path, _, text) in ASSETS {
            assert_eq!(asset(path).map(|r| r.status()), Some(200));
            let foreign = text.replace("http://www.w3.org/2000/svg", "");
            assert!(!foreign.contains("://") && !foreign.contains("url(") && !foreign.contains("innerHTML"));
        }
    }

    /// Runs the JavaScript tests. Skipped if Node.js is not installed, because nothing else requires it.
    #[test]
    fn the_script_does_what_it_says() {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/src/http/page");
        match Command::new("node")
            .arg("live.test.mjs")
            .current_dir(dir)
            .output()
        {
            Ok(run) => assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stdout)),
            Err(_) => crate::skip::skip("node is not installed"),
        }
    }
}
