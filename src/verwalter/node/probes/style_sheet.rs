//! Finds the first style sheet of a page, whose absence shows that the static files are not served.

use common::daemon::page_request::PageUrl;

/// Returns the URL of the first style sheet that is on the host of the page.
pub fn find_first(page: &PageUrl, html: &str) -> Option<PageUrl> {
    let (mut base, mut rest) = (page.clone(), html);
    loop {
        rest = rest.split_once('<')?.1;
        if let Some(comment) = rest.strip_prefix("!--") {
            rest = comment.split_once("-->")?.1;
            continue;
        }
        let tag = rest.split(['>', '<']).next()?;
        let (name, attributes) = tag.split_once(char::is_whitespace).unwrap_or_default();
        let Some(link) = attribute(attributes, "href") else {
            continue;
        };
        let target = base.join(&link.replace("&amp;", "&"));
        let is_style_sheet =
            attribute(attributes, "rel").is_some_and(|rel| rel.eq_ignore_ascii_case("stylesheet"));
        if name.eq_ignore_ascii_case("base") {
            base = target?;
        } else if name.eq_ignore_ascii_case("link") && is_style_sheet && target.is_some() {
            return target;
        }
    }
}

pub fn attribute<'a>(mut attributes: &'a str, wanted: &str) -> Option<&'a str> {
    loop {
        let (names, rest) = attributes.split_once('=')?;
        let rest = rest.trim_start();
        let (value, rest) = match rest.chars().next()? {
            quote @ ('"' | '\'') => rest[1..].split_once(quote)?,
            _ => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
        };
        if names.split_whitespace().next_back()?.eq_ignore_ascii_case(wanted) {
            return Some(value.trim());
        }
        attributes = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_style_sheet_on_the_same_host_counts() {
        let page = PageUrl::parse("shop.test/admin/").unwrap();
        let others = "<!-- <link rel=stylesheet href=old.css> --><link rel=icon href=i><link rel=stylesheet href=//cdn.test/a.css>";
        for (html, path) in [
            (others, None),
            (
                &format!("{others}<LINK async href=\"main.css?a&amp;b\" rel = 'stylesheet'>"),
                Some("/admin/main.css?a&b"),
            ),
            (
                "<base href=/app/><link rel=stylesheet href=a.css>",
                Some("/app/a.css"),
            ),
            ("<base href=//cdn.test/><link rel=stylesheet href=a.css>", None),
        ] {
            assert_eq!(
                find_first(&page, html).as_ref().map(PageUrl::path),
                path,
                "{html}"
            );
        }
    }
}
