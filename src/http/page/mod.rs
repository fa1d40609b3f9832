//! The frame, style and script that the embedded pages of all daemons share, so that they look like one
//! product.
//!
//! A page is a frame with a script of the tool, which draws into `<main>` with the functions of `/live.js`
//! (its first lines show how), `/plot.js` for curves over time and `/table.js` for long lists. Nothing is
//! built, nothing comes from elsewhere, and no code stands in the page itself.

use std::sync::OnceLock;

use super::{Method, Ready, Response, Route, Routes};

/// What stands around the content of all pages of a tool.
#[derive(Debug, Clone, Copy)]
pub struct Frame<'a> {
    /// Its name.
    pub tool: &'a str,
    /// Paths and names of its pages.
    pub menu: &'a [(&'a str, &'a str)],
}

impl Frame<'_> {
    /// A page. `path`: where it stands in the menu, with a slash at the end if all pages below it are this one; `script`:
    /// the path of its module, or empty; `content`: HTML, in which everything that comes from outside has been
    /// [escaped](escape). Paths are relative, since a proxy may show all pages below one.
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

    /// The page about the API, printed from the table of routes.
    pub fn api<H>(&self, path: &str, routes: &Routes<H>) -> Ready {
        let row = |route: &Route<H>| {
            let cells =
                [route.about, route.takes, route.gives].map(|text| format!("<td>{}</td>", marked(text)));
            let (method, example) = (route.method, escape(&route.example()));
            let path = match method == Method::Get && !example.contains('{') {
                true => format!("<a href=\"{}\">{example}</a>", relative(path, &route.example())),
                false => example,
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

/// The files that all pages share, by their paths.
const ASSETS: [(&str, &str, &str); 4] = [
    ("/style.css", "text/css", include_str!("style.css")),
    ("/live.js", "text/javascript", include_str!("live.js")),
    ("/plot.js", "text/javascript", include_str!("plot.js")),
    ("/table.js", "text/javascript", include_str!("table.js")),
];

/// One of the files that all pages share. `None`: another path.
pub fn asset(path: &str) -> Option<Response> {
    static READY: [OnceLock<Ready>; ASSETS.len()] = [const { OnceLock::new() }; ASSETS.len()];
    let found = ASSETS.iter().zip(&READY).find(|((known, ..), _)| *known == path);
    let ((_, kind, text), cell) = found?;
    let ready = cell.get_or_init(|| Ready::new(kind, text.as_bytes()).packed());
    Some(Response::ready(ready))
}

/// The path `to` as a page at `from` has to write it, as HTML.
fn relative(from: &str, to: &str) -> String {
    let up = "../".repeat(from.matches('/').count().saturating_sub(1));
    escape(&format!("./{up}{}", to.trim_start_matches('/')))
}

/// What a user gives as the path below which a proxy shows the pages: `/tools/cantal`, without a slash at the end.
///
/// Errors are for the user.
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

/// A text of the table as HTML; code stands in backquotes.
fn marked(text: &str) -> String {
    let part = |(index, part): (usize, &str)| match index % 2 {
        0 => escape(part),
        _ => format!("<code>{}</code>", escape(part)),
    };
    text.split('`').enumerate().map(part).collect()
}

/// Text as HTML, also within quotes.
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

    /// With node, where there is one; nothing else here needs it.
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
