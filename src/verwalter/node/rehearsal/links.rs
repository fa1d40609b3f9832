//! Finds the hosts to which a response sends a visitor, other than by an ordinary link.

use common::daemon::page_request::PageResponse;

use crate::probes::style_sheet::attribute;

/// Returns the host of an absolute URL, in lower case.
fn host(link: &str) -> Option<String> {
    let link = link.to_ascii_lowercase();
    let mut prefixes = ["https://", "http://", "//"].into_iter();
    let rest = prefixes.find_map(|prefix| link.strip_prefix(prefix))?;
    rest.split(['/', ':', '?', '#']).next().map(String::from)
}

pub fn redirect_host(response: &PageResponse) -> Option<String> {
    let location = response.header("location");
    host(location.filter(|_| (300..400).contains(&response.status))?)
}

/// Returns the hosts in the absolute `action` of each form that is posted.
pub fn form_hosts(html: &str) -> impl Iterator<Item = String> {
    html.split('<').filter_map(|tag| {
        let (name, attributes) = tag.split('>').next()?.split_once(char::is_whitespace)?;
        let is_posted = name.eq_ignore_ascii_case("form")
            && attribute(attributes, "method")?.eq_ignore_ascii_case("post");
        host(attribute(attributes, "action").filter(|_| is_posted)?)
    })
}

#[cfg(test)]
mod tests {
    use common::daemon::page_request::PageUrl;

    use super::*;

    #[test]
    fn only_redirects_and_posted_forms_with_an_absolute_url_have_a_host() {
        let response = |status, text: &str| PageResponse {
            url: PageUrl::parse("preview.test").unwrap(),
            status,
            text: format!("HTTP/1.1 {status}\r\n{text}\r\n\r\n"),
        };
        assert_eq!(
            redirect_host(&response(302, "Location: HTTPS://Shop.test:443/a")).unwrap(),
            "shop.test"
        );
        assert_eq!(
            redirect_host(&response(302, "Location: /a?next=https://shop.test")),
            None
        );
        assert_eq!(
            redirect_host(&response(201, "Location: https://shop.test/a")),
            None
        );
        let html = r#"<a href="https://link.test"><form action="https://search.test"><form method=post action="/login">
            <FORM class="a" action='//shop.test/login' METHOD="POST">"#;
        assert_eq!(Vec::from_iter(form_hosts(html)), ["shop.test"]);
    }
}
