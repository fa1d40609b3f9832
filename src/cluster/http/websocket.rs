//! The server side of WebSocket framing (RFC 6455).

use rustc_serialize::base64::{STANDARD, ToBase64};
use sha1::{Digest, Sha1};

use super::input::HttpInputBuffer;

/// The GUID that is appended to the handshake key (RFC 6455 §1.3).
const HANDSHAKE_GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// A complete WebSocket data message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WebSocketMessage {
    /// A UTF-8 text message.
    Text(String),
    /// A binary message.
    Binary(Vec<u8>),
}

/// A complete message or control frame received from a WebSocket client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum IncomingWebSocketEvent {
    Message(WebSocketMessage),
    /// A ping, which must be answered with a pong that has the same payload.
    Ping(Vec<u8>),
    Pong,
    /// A close frame, whose close code must be echoed to the client.
    Close(u16),
}

/// The type of a WebSocket frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WebSocketOpcode {
    Text = 1,
    Binary = 2,
    Close = 8,
    Ping = 9,
    Pong = 10,
}

/// WebSocket close codes (RFC 6455 §7.4.1).
pub(super) mod code {
    pub const NORMAL: u16 = 1000;
    pub const PROTOCOL_ERROR: u16 = 1002;
    pub const INVALID_UTF8: u16 = 1007;
    pub const MESSAGE_TOO_BIG: u16 = 1009;
}

/// Decodes WebSocket frames and reassembles fragmented messages.
#[derive(Debug, Default)]
pub(super) struct WebSocketDecoder {
    /// The opcode and the payload received so far of a fragmented message.
    partial: Option<(u8, Vec<u8>)>,
}

/// Computes the `Sec-WebSocket-Accept` value for the client's handshake key.
pub(super) fn accept_key(key: &str) -> String {
    let digest = Sha1::new()
        .chain_update(key)
        .chain_update(HANDSHAKE_GUID)
        .finalize();
    digest.as_slice().to_base64(STANDARD)
}

/// Encodes an unmasked server frame.
pub(super) fn encode_frame(opcode: WebSocketOpcode, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(payload.len() + 10);
    out.push(0x80 | opcode as u8);
    match payload.len() {
        n @ 0..=125 => out.push(n as u8),
        n @ 126..=0xffff => {
            out.push(126);
            out.extend((n as u16).to_be_bytes());
        }
        n => {
            out.push(127);
            out.extend((n as u64).to_be_bytes());
        }
    }
    out.extend_from_slice(payload);
    out
}

/// The header of a frame sent by a WebSocket client.
struct WebSocketFrameHeader {
    is_final: bool,
    opcode: u8,
    mask: [u8; 4],
    /// The payload occupies the range `from..to` of the input.
    from: usize,
    to: usize,
}

/// Parses a frame header, or returns `None` if it is incomplete. An error is a WebSocket close code.
fn parse_frame_header(input: &[u8], limit: usize) -> Result<Option<WebSocketFrameHeader>, u16> {
    let [first, second, rest @ ..] = input else {
        return Ok(None);
    };
    let (opcode, control) = (first & 15, first & 8 != 0);
    let reserved = first & 0x70 != 0 || !matches!(opcode, 0..=2 | 8..=10);
    // Clients must mask their frames. Otherwise a malicious page could send bytes that a proxy mistakes for
    // HTTP requests.
    let unmasked = second & 0x80 == 0;
    let long_control = control && (second & 127 > 125 || first & 0x80 == 0);
    if reserved || unmasked || long_control {
        return Err(code::PROTOCOL_ERROR);
    }
    let (length, rest) = match (second & 127, rest) {
        (126, [a, b, rest @ ..]) => (u64::from(u16::from_be_bytes([*a, *b])), rest),
        (127, [a, b, c, d, e, f, g, h, rest @ ..]) => {
            (u64::from_be_bytes([*a, *b, *c, *d, *e, *f, *g, *h]), rest)
        }
        (126 | 127, _) => return Ok(None),
        (n, rest) => (u64::from(n), rest),
    };
    if length > limit as u64 {
        return Err(code::MESSAGE_TOO_BIG);
    }
    let [a, b, c, d, payload @ ..] = rest else {
        return Ok(None);
    };
    let from = input.len() - payload.len();
    Ok(Some(WebSocketFrameHeader {
        is_final: first & 0x80 != 0,
        opcode,
        mask: [*a, *b, *c, *d],
        from,
        to: from + length as usize,
    }))
}

impl WebSocketDecoder {
    /// Consumes frames from `input` until a message or control frame is complete. Returns `None` if more
    /// input is needed. On error, returns the WebSocket close code with which the connection must be closed.
    pub fn next(
        &mut self,
        input: &mut HttpInputBuffer,
        limit: usize,
    ) -> Result<Option<IncomingWebSocketEvent>, u16> {
        loop {
            let Some(head) = parse_frame_header(input.remaining(), limit)? else {
                return Ok(None);
            };
            let Some(payload) = input.remaining().get(head.from..head.to) else {
                return Ok(None);
            };
            let payload: Vec<u8> = payload
                .iter()
                .zip(head.mask.iter().cycle())
                .map(|(b, m)| b ^ m)
                .collect();
            input.consume(head.to);
            if let Some(incoming) = self.handle_frame(&head, payload, limit)? {
                return Ok(Some(incoming));
            }
        }
    }

    /// Handles one frame. Returns `None` for a fragment that does not complete its message.
    fn handle_frame(
        &mut self,
        head: &WebSocketFrameHeader,
        payload: Vec<u8>,
        limit: usize,
    ) -> Result<Option<IncomingWebSocketEvent>, u16> {
        let (opcode, bytes) = match (head.opcode, self.partial.take()) {
            (8, _) => return close_code(&payload).map(|code| Some(IncomingWebSocketEvent::Close(code))),
            (control @ 9..=10, partial) => {
                self.partial = partial;
                let ping = control == WebSocketOpcode::Ping as u8;
                return Ok(Some(if ping {
                    IncomingWebSocketEvent::Ping(payload)
                } else {
                    IncomingWebSocketEvent::Pong
                }));
            }
            (0, Some((opcode, mut bytes))) => {
                if bytes.len() + payload.len() > limit {
                    return Err(code::MESSAGE_TOO_BIG);
                }
                bytes.extend(payload);
                (opcode, bytes)
            }
            (opcode @ 1..=2, None) => (opcode, payload),
            _ => return Err(code::PROTOCOL_ERROR),
        };
        if !head.is_final {
            self.partial = Some((opcode, bytes));
            return Ok(None);
        }
        let message = if opcode == WebSocketOpcode::Text as u8 {
            WebSocketMessage::Text(String::from_utf8(bytes).map_err(|_| code::INVALID_UTF8)?)
        } else {
            WebSocketMessage::Binary(bytes)
        };
        Ok(Some(IncomingWebSocketEvent::Message(message)))
    }
}

/// Validates the payload of a close frame and returns the close code to send in reply.
fn close_code(payload: &[u8]) -> Result<u16, u16> {
    match payload {
        [] => Ok(code::NORMAL),
        [a, b, reason @ ..] => {
            let code = u16::from_be_bytes([*a, *b]);
            let is_valid_code = matches!(code, 1000..=1003 | 1007..=1014 | 3000..=4999);
            match (is_valid_code, std::str::from_utf8(reason)) {
                (true, Ok(_)) => Ok(code),
                (true, Err(_)) => Err(code::INVALID_UTF8),
                _ => Err(code::PROTOCOL_ERROR),
            }
        }
        _ => Err(code::PROTOCOL_ERROR),
    }
}
