//! Requests a page directly from a service, with the headers that the proxy sends for a visitor. It never blocks.
//!
//! Unlike an [HTTP check](super::http_check), the request follows the redirects that stay on its host, because a
//! home page often only redirects to the page that fails.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

use sys::poll::FdPollCondition;

use super::http_check::{HttpCheckError, HttpExchange, MAX_PATH_BYTES, TlsConnector};
use crate::url;

/// Browsers give up after this many redirects.
const MAX_REDIRECTS: u32 = 20;
/// The status that stands for redirects without an end. Its standard meaning is "Loop Detected".
pub const REDIRECT_LOOP_STATUS: u16 = 508;
/// With these cookies, a request still fits into the send buffer of a new socket.
const MAX_COOKIE_BYTES: usize = 8 << 10;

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

    /// Like [`PageState::of`], for a page that had a 2xx status before the release.
    pub fn after_success(status: u16) -> PageState {
        match status {
            403 | 404 => PageState::Failing,
            _ => PageState::of(status),
        }
    }
}

/// Returns whether the application itself has responded. A proxy sends 502 or 504 if it has not.
pub fn is_response(status: u16) -> bool {
    !matches!(status, 0 | 502 | 504)
}

/// Describes the response to a request for `url`.
pub fn describe_status(url: &dyn std::fmt::Display, status: u16) -> String {
    match status {
        REDIRECT_LOOP_STATUS => format!("{url} redirects endlessly"),
        _ => format!("{url} returns status {status}"),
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
        let joined = url::join(&self.to_string(), link)?;
        // The scheme is ignored, because an application behind a proxy often writes `http://` in its own URLs.
        let (_, host, path) = url::split(&joined);
        let host = host.to_ascii_lowercase();
        if host != self.host && host.trim_suffix(":443") != self.host {
            return None;
        }
        PageUrl::parse(&format!("{}{path}", self.host))
    }

    fn request(&self, cookies: &Cookies) -> String {
        let PageUrl { host, path } = self;
        let cookies = match Vec::from_iter(cookies.values().map(String::as_str)).join("; ") {
            pairs if pairs.is_empty() => pairs,
            pairs => format!("Cookie: {pairs}\r\n"),
        };
        format!(
            "GET {path} HTTP/1.1\r\nHost: {host}\r\nX-Forwarded-For: 127.0.0.1\r\nX-Forwarded-Host: {host}\r\n\
             X-Forwarded-Proto: https\r\nUser-Agent: health-check\r\nAccept: text/html,*/*\r\n{cookies}Connection: close\r\n\r\n"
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
    pub fn header<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.headers(name).next()
    }

    fn headers<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let lines = self.text.lines().take_while(|line| !line.is_empty());
        lines
            .filter_map(|line| line.split_once(':'))
            .filter(move |(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim())
    }

    /// Applies `Set-Cookie`. Many sites redirect a visitor until a cookie for the session or the language arrives.
    fn update_cookies(&self, cookies: &mut Cookies) {
        for header in self.headers("set-cookie") {
            let mut parts = header.split(';').map(str::trim);
            let pair = parts.next().unwrap_or_default();
            let Some((name, value)) = pair.split_once('=') else {
                continue;
            };
            cookies.remove(name);
            let is_deleted = value.is_empty() || parts.any(|part| part.eq_ignore_ascii_case("max-age=0"));
            let size: usize = cookies.values().map(|other| other.len() + "; ".len()).sum();
            if !is_deleted && !pair.contains(char::is_control) && size + pair.len() <= MAX_COOKIE_BYTES {
                cookies.insert(name.into(), pair.into());
            }
        }
    }
}

/// The `NAME=VALUE` pairs by name.
type Cookies = BTreeMap<String, String>;

/// A request in progress. Wait for `poll_condition` until `deadline`, and call `poll` until it returns a result.
#[derive(Debug)]
pub struct PageRequest {
    address: SocketAddr,
    tls: Option<TlsConnector>,
    url: PageUrl,
    exchange: HttpExchange,
    timeout_at: Instant,
    redirects: u32,
    cookies: Cookies,
}

impl PageRequest {
    /// Starts connecting to `address`. The request and its redirects fail at `timeout_at`.
    pub fn begin(
        address: SocketAddr,
        url: PageUrl,
        timeout_at: Instant,
    ) -> Result<PageRequest, HttpCheckError> {
        let cookies = Cookies::new();
        Ok(PageRequest {
            exchange: HttpExchange::begin(address, url.request(&cookies), timeout_at)?,
            cookies,
            address,
            tls: None,
            url,
            timeout_at,
            redirects: 0,
        })
    }

    /// Uses TLS for a request that has just begun, and for its redirects. See [`HttpExchange::encrypt`].
    pub fn with_tls(mut self, connect: TlsConnector) -> Result<PageRequest, HttpCheckError> {
        self.tls = Some(connect);
        self.exchange.encrypt(connect, &self.url.host)?;
        Ok(self)
    }

    pub fn poll_condition(&self) -> FdPollCondition<'_> {
        self.exchange.poll_condition()
    }

    pub fn deadline(&self) -> Instant {
        self.exchange.deadline
    }

    pub fn poll(&mut self, now: Instant) -> Option<Result<PageResponse, HttpCheckError>> {
        let mut response = match self.exchange.poll(now)? {
            Ok(status) => PageResponse {
                url: self.url.clone(),
                status,
                text: String::from_utf8_lossy(&self.exchange.response).into(),
            },
            Err(error) => return Some(Err(error)),
        };
        let target = response.header("location").and_then(|link| self.url.join(link));
        let Some(url) = target.filter(|_| (300..400).contains(&response.status)) else {
            return Some(Ok(response));
        };
        if self.redirects == MAX_REDIRECTS {
            response.status = REDIRECT_LOOP_STATUS;
            return Some(Ok(response));
        }
        response.update_cookies(&mut self.cookies);
        match HttpExchange::begin(self.address, url.request(&self.cookies), self.timeout_at) {
            Ok(exchange) => (self.exchange, self.url) = (exchange, url),
            Err(error) => return Some(Err(error)),
        }
        self.redirects += 1;
        self.exchange.encrypt(self.tls?, &self.url.host).err().map(Err)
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
            ("https://shop.test:443/a", Some("/a")),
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
        const AFTER_HINTS: &str = "103 Early Hints\r\n\r\nHTTP/1.1 302 Found\r\nLocation: /login";
        assert_eq!(fetch(&[AFTER_HINTS, "500 Error"]).0.status, 500);
        assert_eq!(
            fetch(&["302 Found\r\nLocation: /"; 21]).0.status,
            REDIRECT_LOOP_STATUS
        );
    }

    #[test]
    fn cookies_are_kept_between_redirects() {
        let (response, requests) = fetch(&[
            "302 Found\r\nSet-Cookie: session=1; HttpOnly\r\nset-cookie: lang=en\r\nLocation: /",
            "302 Found\r\nSet-Cookie: session=1; Max-Age=0\r\nSet-Cookie: a=\rHost: b\r\nLocation: /",
            "200 OK",
        ]);
        assert_eq!(response.status, 200);
        assert!(!requests[0].contains("Cookie"));
        assert!(requests[1].contains("\nCookie: lang=en; session=1\n"));
        assert!(requests[2].contains("\nCookie: lang=en\n"));
    }
}
