//! Sends plain HTTP requests through a proxy, with the full URL in the request line (absolute form, RFC 9112
//! §3.2.2).
//!
//! ureq supports proxies only through `CONNECT` tunnels, which proxies often refuse for port 80. This module
//! provides a connector that connects to the proxy and rewrites each outgoing request line.

use rustc_serialize::base64::{STANDARD, ToBase64};
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, NextTimeout, TcpConnector, Transport,
};
use ureq::{Agent, Error, Proxy};

use super::resolver::CachingDnsResolver;

/// Creates a ureq agent (HTTP client) that sends plain HTTP requests through `proxy`.
pub fn agent(config: Config, proxy: &Proxy) -> Agent {
    let address = format!("http://{}:{}/", proxy.host(), proxy.port());
    let credentials = proxy.username().map(|user| {
        let pair = format!("{user}:{}", proxy.password().unwrap_or_default());
        format!(
            "Proxy-Authorization: Basic {}\r\n",
            pair.as_bytes().to_base64(STANDARD)
        )
    });
    let connector = ().chain(TcpConnector::default()).chain(ForwardProxyConnector { credentials });
    let resolver = ProxyAddressResolver {
        address,
        resolver: CachingDnsResolver::default(),
    };
    Agent::with_parts(config, connector, resolver)
}

/// A DNS resolver that always returns the proxy's address, because only the proxy may be able to resolve the
/// target host name.
#[derive(Debug)]
struct ProxyAddressResolver {
    address: String,
    resolver: CachingDnsResolver,
}

impl Resolver for ProxyAddressResolver {
    fn resolve(&self, _: &Uri, config: &Config, timeout: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        let proxy: Uri = self.address.parse().map_err(|_| Error::InvalidProxyUrl)?;
        self.resolver.resolve(&proxy, config, timeout)
    }
}

/// A connector that wraps each proxy connection in a `ForwardProxyTransport`.
#[derive(Debug)]
struct ForwardProxyConnector {
    /// The complete `Proxy-Authorization` header line.
    credentials: Option<String>,
}

impl<In: Transport> Connector<In> for ForwardProxyConnector {
    type Out = ForwardProxyTransport<In>;

    fn connect(&self, details: &ConnectionDetails, chained: Option<In>) -> Result<Option<Self::Out>, Error> {
        let authority = details.uri.authority().map_or("", |a| a.as_str());
        let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
        Ok(chained.map(|proxy| ForwardProxyTransport {
            proxy,
            server: format!("http://{host}"),
            credentials: self.credentials.clone().unwrap_or_default(),
        }))
    }
}

/// A proxy connection that rewrites requests for `/path` to `http://server/path`.
#[derive(Debug)]
struct ForwardProxyTransport<T> {
    proxy: T,
    server: String,
    credentials: String,
}

impl<T: Transport> Transport for ForwardProxyTransport<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.proxy.buffers()
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let output = self.proxy.buffers().output();
        let Some(head) = to_absolute_form(
            output.get(..amount).unwrap_or_default(),
            &self.server,
            &self.credentials,
        ) else {
            return self.proxy.transmit_output(amount, timeout);
        };
        let buffer = output.get_mut(..head.len()).ok_or_else(|| {
            Error::BadUri(
                "the URL is too long to send through a proxy; use a shorter URL, or add its host to \
                 no_proxy"
                    .into(),
            )
        })?;
        buffer.copy_from_slice(&head);
        self.proxy.transmit_output(head.len(), timeout)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.proxy.await_input(timeout)
    }

    fn is_open(&mut self) -> bool {
        self.proxy.is_open()
    }
}

/// Rewrites a request head to absolute form and inserts the `credentials` header. Returns `None` if `head` is
/// not the start of a request.
fn to_absolute_form(head: &[u8], server: &str, credentials: &str) -> Option<Vec<u8>> {
    let method = [&b"GET "[..], b"POST "]
        .into_iter()
        .find(|method| head.starts_with(method))?;
    let path = head.strip_prefix(method).filter(|rest| rest.starts_with(b"/"))?;
    let end = path.windows(2).position(|pair| pair == b"\r\n")? + 2;
    let (line, headers) = path.split_at_checked(end)?;
    Some([method, server.as_bytes(), line, credentials.as_bytes(), headers].concat())
}

#[cfg(test)]
mod tests {
    use super::to_absolute_form;

    #[test]
    fn request_lines_become_absolute() {
        let head = b"GET /a?b HTTP/1.1\r\nhost: h\r\n\r\n";
        assert_eq!(
            to_absolute_form(head, "http://h:81", "P: x\r\n").unwrap(),
            b"GET http://h:81/a?b HTTP/1.1\r\nP: x\r\nhost: h\r\n\r\n"
        );
        let form = b"POST /a HTTP/1.1\r\n\r\n";
        assert_eq!(
            to_absolute_form(form, "http://h", "").unwrap(),
            b"POST http://h/a HTTP/1.1\r\n\r\n"
        );
        assert_eq!(to_absolute_form(b"GET http://h/ HTTP/1.1\r\n", "", ""), None);
        assert_eq!(to_absolute_form(b"\r\n", "", ""), None);
    }
}
