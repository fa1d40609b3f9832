//! HTTP/1.1 and WebSocket support for the daemons. The protocols are state machines over byte buffers, and
//! thin socket layers drive them from the program's own poll loop. A minimal server looks like this:
//!
//! ```no_run
//! use cluster::http::{HttpLimits, HttpResponse, HttpServer, HttpServerEvent};
//! use sys::poller::{EpollEventBuffer, EpollPoller};
//!
//! # fn main() -> std::io::Result<()> {
//! let poller = EpollPoller::new()?;
//! let mut events = EpollEventBuffer::new();
//! let mut server = HttpServer::new(&poller, 1, HttpLimits::default());
//! server.listen("127.0.0.1:8379".parse().unwrap())?;
//! loop {
//!     poller.wait(&mut events, server.deadline())?;
//!     server.process_events(&events);
//!     while let Some((id, event)) = server.next_event() {
//!         if let HttpServerEvent::Request(request) = event {
//!             // Respond immediately, or keep `id` and respond later.
//!             server.respond(id, HttpResponse::text(200, request.path));
//!         }
//!     }
//! }
//! # }
//! ```
//!
//! The program can add its own descriptors to the same poller, with tokens below 2⁵⁶. It must wait no longer
//! than until the earliest deadline of any component. An `HttpClient` is driven in the same way as the
//! server, with `send`, `process_events` and `next_result`. An `HttpRouteTable` defines the API of a tool and
//! generates the page that documents it. [`protect()`] rejects cross-site requests.
//!
//! | Modules | Contents |
//! |---|---|
//! | `connection`, `response_parser` | State machines for a server connection and for a response that a client receives |
//! | `request`, `headers`, `body`, `websocket` | Parsing. ureq-proto provides the framing of HTTP, and these modules add the limits |
//! | `response`, `format`, `output` | Serialization |
//! | `server`, `client` | Socket I/O |
//! | `routes`, `protect`, `page` | Code shared by the APIs and web UIs of cantal and verwalter |
//!
//! Clients must revalidate cached responses (`Cache-Control: no-cache`).

mod body;
mod client;
mod connection;
mod format;
mod headers;
mod input;
mod limits;
mod output;
pub mod page;
pub mod protect;
mod request;
mod response;
mod response_parser;
mod routes;
mod server;
#[cfg(test)]
mod tests;
mod websocket;

pub use client::{HttpClient, HttpRequestId, HttpStream, HttpTunnel, OutgoingHttpRequest};
pub use connection::HttpServerEvent;
pub use headers::{HttpHeaders, headers};
pub use limits::HttpLimits;
pub use protect::protect;
pub use request::{HttpMethod, HttpRequest};
pub use response::{CachedHttpBody, HttpResponse};
pub use response_parser::ReceivedHttpResponse;
pub use routes::{HttpRoute, HttpRouteMatch, HttpRouteTable};
pub use server::{HttpConnectionId, HttpServer};
/// The head of a request for [`HttpResponseParser::for_request`].
pub use ureq_proto::http::Request as HttpRequestHead;
pub use websocket::WebSocketMessage;
pub use {
    connection::HttpConnectionIoInterest, connection::HttpServerConnection,
    response_parser::HttpResponseParser,
};

/// The status code and error message with which an invalid HTTP message is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct HttpRejection(u16, &'static str);
