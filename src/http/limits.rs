//! Size limits and timeouts of the HTTP server.

/// Size limits and timeouts for HTTP connections. The defaults suit the daemons. Override a single limit with
/// `HttpLimits { max_body_bytes: 1 << 20, ..HttpLimits::default() }`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of open connections. At the limit, the connection that has been idle the longest is
    /// closed to accept a new one.
    pub connections: usize,
    /// Maximum total size of the request line and headers. Larger requests get status 431.
    pub head: usize,
    /// Maximum size of a request body or WebSocket message. Larger ones get status 413 or close code 1009.
    pub body: usize,
    /// Maximum size of the send queue of a WebSocket. The connection is closed if the queue overflows. A
    /// single message may exceed the limit.
    pub queue: usize,
    /// Maximum total size of the responses that clients have not read yet. Beyond it, requests get status
    /// 503. A single response may exceed the limit.
    pub waiting: usize,
    /// Timeout from accepting a connection to its first byte, and from the first byte to the end of the
    /// request head.
    pub head_time: u64,
    /// Timeout from the end of the request head to the end of the body.
    pub body_time: u64,
    /// Timeout for the application to respond. When it expires, the client gets status 503.
    pub answer_time: u64,
    /// Timeout for the client to read the next 64 KiB of a response.
    pub write_time: u64,
    /// Maximum idle time between two requests.
    pub idle_time: u64,
    /// A WebSocket is pinged after this much time without input, and closed after three times as long.
    pub ping_time: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections: 1000,
            head: 16 << 10,
            body: 64 << 10,
            queue: 1 << 20,
            waiting: 256 << 20,
            head_time: 10_000,
            body_time: 15_000,
            answer_time: 120_000,
            write_time: 30_000,
            idle_time: 600_000,
            ping_time: 10_000,
        }
    }
}
