//! Size limits and timeouts of the HTTP server.

use std::time::Duration;

/// Size limits and timeouts for HTTP connections. The defaults suit the daemons. Override a single limit with
/// `HttpLimits { max_body_bytes: 1 << 20, ..HttpLimits::default() }`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HttpLimits {
    /// Maximum number of open connections. At the limit, the connection that has been idle the longest is
    /// closed to accept a new one.
    pub max_connections: usize,
    /// Maximum total size of the request line and headers. Larger requests get status 431.
    pub max_head_bytes: usize,
    /// Maximum size of a request body or WebSocket message. Larger ones get status 413 or close code 1009.
    pub max_body_bytes: usize,
    /// Maximum size of the send queue of a WebSocket. The connection is closed if the queue overflows. A
    /// single message may exceed the limit.
    pub max_websocket_queue_bytes: usize,
    /// Maximum total size of the buffered responses that clients have not read yet. While this limit is
    /// exceeded, requests get status 503. A single response may be larger than the limit.
    pub max_buffered_response_bytes: usize,
    /// Timeout for receiving a request head. It applies twice: from accepting the connection to the first
    /// byte, and from the first byte to the end of the head.
    pub head_timeout: Duration,
    /// Timeout from the end of the request head to the end of the body.
    pub body_timeout: Duration,
    /// Timeout for the application to respond. When it expires, the client gets status 503.
    pub response_timeout: Duration,
    /// Timeout for the client to read the next 64 KiB of a response.
    pub write_timeout: Duration,
    /// Maximum idle time between two requests.
    pub idle_timeout: Duration,
    /// A WebSocket is pinged after this much time without input, and closed after three times as long.
    pub ping_interval: Duration,
}

impl Default for HttpLimits {
    fn default() -> HttpLimits {
        HttpLimits {
            max_connections: 1000,
            max_head_bytes: 16 << 10,
            max_body_bytes: 64 << 10,
            max_websocket_queue_bytes: 1 << 20,
            max_buffered_response_bytes: 256 << 20,
            head_timeout: Duration::from_secs(10),
            body_timeout: Duration::from_secs(15),
            response_timeout: Duration::from_secs(120),
            write_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_secs(600),
            ping_interval: Duration::from_secs(10),
        }
    }
}
