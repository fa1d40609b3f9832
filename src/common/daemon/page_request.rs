//! Requests a page directly from a service, with the headers that the proxy sends for a visitor. It never blocks.
//!
//! Unlike an [HTTP check](super::http_check), the request follows the redirects that stay on its host, because a
//! home page often only redirects to the page that fails.

use std::net::SocketAddr;
use std::time::Instant;

use sys::poll::FdPollCondition;

use super::http_check::{HttpCheckError, HttpExchange, MAX_PATH_BYTES};

const MAX_REDIRECTS: u32 = 5;

/// The meaning of a response to a new release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageState {
    /// Includes a login prompt, and the status 404 of an API without a home page.
    Working,
    /// There was no response, or a proxy in front of the application has not reached it.
    Starting,
    /// Status 400 is the usual response to a host name that the application does not accept.
    Failing,
}

impl PageState {
    /// `status` is 0 if there was no response.
    pub fn of(status: u16) -> PageState {
        match status {
            0 | 502..=504 => PageState::Starting,
            400 | 500.. => PageState::Failing,
            _ => PageState::Working,
        }
    }
}

/// A URL without its scheme. Both parts have only visible ASCII characters, so they cannot add lines to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageUrl {
    host: String,
    path: String,
}

impl PageUrl {
    /// Parses `HOST` or `HOST/PATH`.
    pub fn parse(text: &str) -> Option<PageUrl> {
        let (host, path) = text.split_at(text.find(['/', '?']).unwrap_or(text.len()));
        let is_valid = text.len() <= MAX_PATH_BYTES && text.bytes().all(|byte| byte.is_ascii_graphic());
        (is_valid && !host.is_empty() && !host.ends_with(':')).then(|| PageUrl {
            host: host.to_ascii_lowercase(),
            path: format!("/{}", path.strip_prefix('/').unwrap_or(path)),
        })
    }

    /// Includes the query.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Resolves a link on this page. Returns `None` if it leads to another host.
    pub fn join(&self, link: &str) -> Option<PageUrl> {
        let link = link.split('#').next().unwrap_or_default();
        // An application behind a proxy often writes `http://` in its own URLs.
        let mut prefixes = ["https://", "http://", "//"].into_iter();
        if let Some(absolute) = prefixes.find_map(|prefix| link.strip_prefix(prefix)) {
            return PageUrl::parse(absolute).filter(|url| url.host == self.host);
        }
        let (mut relative, query) = link.split_at(link.find('?').unwrap_or(link.len()));
        if relative
            .split('/')
            .next()
            .is_some_and(|first| first.contains(':'))
        {
            return None;
        }
        let mut base = self.path.split('?').next().unwrap_or_default();
        let parent = |path: &str| path.rfind('/').map_or(1, |slash| slash + 1);
        if relative.starts_with('/') {
            base = "";
        } else if !relative.is_empty() {
            base = &base[..parent(base)];
        }
        while let Some((dots @ ("." | ".."), rest)) = relative.split_once('/') {
            if dots == ".." {
                base = &base[..parent(&base[..base.len() - 1])];
            }
            relative = rest.trim_start_matches('/');
        }
        PageUrl::parse(&format!("{}{base}{relative}{query}", self.host))
    }

    fn request(&self) -> String {
        let PageUrl { host, path } = self;
        format!(
            "GET {path} HTTP/1.1\r\nHost: {host}\r\nX-Forwarded-For: 127.0.0.1\r\nX-Forwarded-Host: {host}\r\n\
             X-Forwarded-Proto: https\r\nUser-Agent: health-check\r\nAccept: text/html,*/*\r\nConnection: close\r\n\r\n"
        )
    }
}

impl std::fmt::Display for PageUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "https://{}{}", self.host, self.path)
    }
}

#[derive(Debug)]
pub struct PageResponse {
    /// The URL after the redirects.
    pub url: PageUrl,
    pub status: u16,
    /// The headers and the start of the body.
    pub text: String,
}

impl PageResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        let headers = self.text.lines().take_while(|line| !line.is_empty());
        let (_, value) = headers
            .filter_map(|line| line.split_once(':'))
            .find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        Some(value.trim())
    }
}

/// A request in progress. Wait for `poll_condition` until `deadline`, and call `poll` until it returns a result.
#[derive(Debug)]
pub struct PageRequest {
    address: SocketAddr,
    url: PageUrl,
    exchange: HttpExchange,
    timeout_at: Instant,
    redirects: u32,
}

impl PageRequest {
    /// Starts connecting to `address`. The request and its redirects fail at `timeout_at`.
    pub fn begin(
        address: SocketAddr,
        url: PageUrl,
        timeout_at: Instant,
    ) -> Result<PageRequest, HttpCheckError> {
        Ok(PageRequest {
            exchange: HttpExchange::begin(address, url.request(), timeout_at)?,
            address,
            url,
            timeout_at,
            redirects: 0,
        })
    }

    pub fn poll_condition(&self) -> FdPollCondition<'_> {
        self.exchange.poll_condition()
    }

    pub fn deadline(&self) -> Instant {
        self.exchange.deadline
    }

    pub fn poll(&mut self, now: Instant) -> Option<Result<PageResponse, HttpCheckError>> {
        let response = match self.exchange.poll(now)? {
            Ok(status) => PageResponse {
                url: self.url.clone(),
                status,
                text: String::from_utf8_lossy(&self.exchange.response).into(),
            },
            Err(error) => return Some(Err(error)),
        };
        let is_followed = (300..400).contains(&response.status) && self.redirects < MAX_REDIRECTS;
        let target = response.header("location").and_then(|link| self.url.join(link));
        match target {
            Some(url) if is_followed => match PageRequest::begin(self.address, url, self.timeout_at) {
                Ok(next) => {
                    *self = PageRequest {
                        redirects: self.redirects + 1,
                        ..next
                    };
                    None
                }
                Err(error) => Some(Err(error)),
            },
            _ => Some(Ok(response)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::time::Duration;

    use sys::poll::wait_with_conditions;

    use super::*;

    #[test]
    fn links_are_resolved_only_on_the_same_host() {
        let page = PageUrl::parse("shop.test/a/b/page?x=/y").unwrap();
        for (link, path) in [
            ("/login?next=/", Some("/login?next=/")),
            ("main.css#top", Some("/a/b/main.css")),
            ("./../main.css", Some("/a/main.css")),
            ("../../../main.css", Some("/main.css")),
            ("?page=2", Some("/a/b/page?page=2")),
            ("http://SHOP.test", Some("/")),
            ("//shop.test?a", Some("/?a")),
            ("https://shop.test:8443/", None),
            ("//other.test/", None),
            ("data:text/css,a", None),
            ("/a\r\nHost: other.test", None),
        ] {
            assert_eq!(page.join(link).as_ref().map(PageUrl::path), path, "{link}");
        }
    }

    /// Returns the final response, and the requests that a server with these responses has received.
    fn fetch(responses: &'static [&str]) -> (PageResponse, Vec<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            let serve = |response| {
                let (mut stream, _) = listener.accept().unwrap();
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let request = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
                write!(stream, "HTTP/1.1 {response}\r\n\r\n").unwrap();
                request.join("\n")
            };
            responses.iter().map(serve).collect()
        });
        let timeout_at = Instant::now() + Duration::from_secs(30);
        let mut request =
            PageRequest::begin(address, PageUrl::parse("shop.test").unwrap(), timeout_at).unwrap();
        loop {
            wait_with_conditions(&[], [request.poll_condition()], Some(request.deadline())).unwrap();
            if let Some(result) = request.poll(Instant::now()) {
                return (result.unwrap(), server.join().unwrap());
            }
        }
    }

    #[test]
    fn redirects_are_followed_with_the_headers_of_the_proxy() {
        let (response, requests) = fetch(&["302 Found\r\nlocation: /login", "500 Error"]);
        assert_eq!((response.status, response.url.path()), (500, "/login"));
        assert!(requests[1].starts_with("GET /login HTTP/1.1\nHost: shop.test\n"));
        assert!(requests[1].contains("X-Forwarded-Proto: https"));
        assert_eq!(
            fetch(&["302 Found\r\nLocation: https://other.test/"]).0.status,
            302
        );
        assert_eq!(fetch(&["302 Found\r\nLocation: /"; 6]).0.status, 302);
    }
}
