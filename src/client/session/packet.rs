//! Handles the packets of an established connection, as part of [`ClientSession`]: matches replies
//! with requests, and dispatches events and authentication replies. No I/O.

use bytes::{Bytes, BytesMut};

use super::watch_registry::SetWatchesKind;
use super::{ClientSession, SessionHandler, take_header};
use crate::SessionState;
use crate::client_request::{ClientRequest, below_chroot, reply_error};
use crate::delivery::{Delivery, FilterNews};
use crate::error::Error;
use crate::request_queue::Reply;
use crate::wire::filter::{self, EventDetail};
use crate::wire::{
    Decoder, ErrorCode, MultiResult, OpCode, ReplyHeader, Request, Response, WatchedEvent,
    WatcherType, xid,
};

const HEADER_LENGTH: usize = 16;

impl<T> ClientSession<T> {
    /// Fails the request of a reply above the length limit, and starts to discard the reply.
    /// Returns false if the next reply is within the limit.
    pub(super) fn skip_oversized(
        &mut self,
        input: &mut BytesMut,
        handler: &mut impl SessionHandler<T>,
    ) -> Result<bool, String> {
        let Some(prefix) = input.first_chunk::<4>() else { return Ok(false) };
        let announced = i32::from_be_bytes(*prefix);
        let limit = self.config.reply_length_max;
        let Ok(length) = usize::try_from(announced) else {
            return Err(format!("invalid frame length {announced}"));
        };
        if length <= limit || input.len() < 4 + HEADER_LENGTH {
            return Ok(false);
        }
        let header = Bytes::copy_from_slice(&input[4..4 + HEADER_LENGTH]);
        let (header, _) = take_header(&header)?;
        let request = self.in_flight.pop_front_if(|request| request.xid == header.xid);
        let Some(request) = request else {
            return Err(format!("unexpected frame of {length} bytes"));
        };
        self.skipping = 4 + length;
        let operation = request.op_code;
        let path = request.path(&self.config.chroot);
        let error = Error::ReplyTooLarge { operation, path, length, limit };
        handler.complete(request.completion, Err(error));
        Ok(true)
    }

    pub(super) fn handle_packet(
        &mut self,
        frame: &Bytes,
        handler: &mut impl SessionHandler<T>,
    ) -> Result<(), String> {
        let (header, mut decoder) = take_header(frame)?;
        match header.xid {
            xid::NOTIFICATION => self.handle_event(header, &mut decoder, handler),
            xid::PING => {
                handler.deliver(Delivery::Filter(FilterNews::Progress(header.zxid)));
                Ok(())
            }
            xid::FILTER => {
                handler.deliver(Delivery::Filter(FilterNews::IsFiltered(header.error == 0)));
                Ok(())
            }
            xid::AUTH => self.handle_auth_reply(header, handler),
            xid::SET_WATCHES => match ErrorCode::from_code(header.error) {
                None => Ok(()),
                Some(code) => Err(format!("cannot set watches again: {code}")),
            },
            _ => self.handle_reply(header, &mut decoder, handler),
        }
    }

    fn handle_event(
        &mut self,
        header: ReplyHeader,
        decoder: &mut Decoder<'_>,
        handler: &mut impl SessionHandler<T>,
    ) -> Result<(), String> {
        let mut event = WatchedEvent::decode(header.zxid, decoder)
            .map_err(|error| format!("malformed event: {error}"))?;
        let is_overflow = event.path == filter::WIDENED_PATH && event.zxid.is_none();
        if self.watches.filter.is_some() && is_overflow {
            handler.deliver(Delivery::Filter(FilterNews::Overflowed));
            return Ok(());
        }
        self.record_event_zxid(header.zxid);
        self.watches.fired(&event);
        let is_inside = below_chroot(&event.path, &self.config.chroot).is_some();
        strip_chroot(&mut event.path, &self.config.chroot);
        if let Some(detail) = EventDetail::decode(decoder)
            && is_inside
        {
            handler.deliver(Delivery::Filter(FilterNews::Detail(&detail)));
        }
        handler.deliver(if is_inside {
            Delivery::Event(&event)
        } else {
            Delivery::OutsideEvent(&event)
        });
        Ok(())
    }

    fn handle_auth_reply(
        &mut self,
        header: ReplyHeader,
        handler: &mut impl SessionHandler<T>,
    ) -> Result<(), String> {
        let Some(request) = self.auth_in_flight.pop_front() else {
            return Err("unexpected authentication reply".into());
        };
        let credential = request.as_ref().and_then(credential_of);
        let error = ErrorCode::from_code(header.error);
        if let Some(request) = request {
            let result = match error {
                None => Ok(&Response::Empty),
                Some(code) => Err(code),
            };
            let request_id = request.request_id;
            let op_code = request.op_code;
            let zxid = header.zxid;
            handler.deliver(Delivery::Reply { request_id, op_code, zxid, result });
            let result = match error {
                None => {
                    Ok(Reply { zxid: header.zxid, response: Response::Empty, length_max: None })
                }
                Some(_) => Err(auth_failed(credential.as_ref())),
            };
            handler.complete(request.completion, result);
        }
        if error.is_some() {
            // After a reconnection, the credentials in `auth` are sent first and answered in order.
            let unanswered = self.auth_in_flight.iter().filter(|other| other.is_none()).count();
            let index = self.auth.len().checked_sub(unanswered + 1);
            let presented = index.and_then(|index| self.auth.get(index));
            let error = auth_failed(credential.as_ref().or(presented));
            self.end(error, SessionState::AuthFailed, handler);
            return Err("authentication failed".into());
        }
        self.auth.extend(credential);
        Ok(())
    }

    fn handle_reply(
        &mut self,
        header: ReplyHeader,
        decoder: &mut Decoder<'_>,
        handler: &mut impl SessionHandler<T>,
    ) -> Result<(), String> {
        let request = match self.in_flight.front() {
            Some(request) if request.xid == header.xid => self.in_flight.pop_front(),
            Some(request) => {
                let (received, expected) = (header.xid, request.xid);
                return Err(format!("reply to request {received}, expected {expected}"));
            }
            None => None,
        };
        let Some(request) = request else {
            return Err(format!("reply to unknown request {}", header.xid));
        };
        self.record_reply_zxid(header.zxid);
        let result = match ErrorCode::from_code(header.error) {
            Some(code) => Err(code),
            None => match Response::decode(request.op_code, decoder) {
                Ok(response) => Ok(self.without_chroot(&request, response)),
                Err(reason) => return self.fail_malformed(request, &reason.to_string(), handler),
            },
        };
        let has_limit = self.watches.filter.is_some()
            && matches!(request.op_code, OpCode::Sync | OpCode::Multi);
        let length_max =
            if has_limit { decoder.read_long().ok().map(i64::cast_unsigned) } else { None };
        self.is_settled |= request.op_code == OpCode::Sync && result.is_ok() && !self.is_read_only;
        self.update_watches(&request, &result);
        if request.op_code == OpCode::CheckWatches
            && let Some(path) = request.with_server_path(filter_request)
        {
            self.watches.filter = Some(path);
            handler.deliver(Delivery::Filter(FilterNews::IsFiltered(result.is_ok())));
        } else if request.op_code == OpCode::CheckWatches
            && result.is_ok()
            && request.with_server_path(|path| filter::root_of(path).map(drop)).is_some()
        {
            handler.deliver(Delivery::Filter(FilterNews::IsFiltered(true)));
        }
        let request_id = request.request_id;
        let op_code = request.op_code;
        let zxid = header.zxid;
        let delivered = result.as_ref().map_err(|code| *code);
        handler.deliver(Delivery::Reply { request_id, op_code, zxid, result: delivered });
        let result = match result {
            Ok(response) => Ok(Reply { zxid, response, length_max }),
            Err(code) => Err(reply_error(code, &request, &self.config.chroot)),
        };
        handler.complete(request.completion, result);
        if op_code == OpCode::CloseSession {
            self.end(Error::Closed, SessionState::Closed, handler);
        }
        Ok(())
    }

    fn fail_malformed(
        &mut self,
        request: ClientRequest<T>,
        reason: &str,
        handler: &mut impl SessionHandler<T>,
    ) -> Result<(), String> {
        let operation = request.op_code;
        let path = request.path(&self.config.chroot);
        let error = Error::UnexpectedReply { operation, path, reason: reason.to_string() };
        handler.complete(request.completion, Err(error));
        Err(format!("malformed reply to {}: {reason}", operation.name()))
    }

    /// Converts the paths in a record to ones relative to the chroot.
    fn without_chroot(&self, request: &ClientRequest<T>, mut response: Response) -> Response {
        let chroot = self.config.chroot.as_str();
        if chroot.is_empty() || request.is_absolute {
            return response;
        }
        match &mut response {
            Response::Path(path) | Response::Created { path, .. } => strip_chroot(path, chroot),
            Response::Names(paths) if request.op_code == OpCode::GetEphemerals => {
                // The server compares plain prefixes, so /app also matches /apple.
                paths.retain(|path| below_chroot(path, chroot).is_some());
                for path in paths.iter_mut() {
                    strip_chroot(path, chroot);
                }
            }
            Response::Multi(results) => {
                for result in results {
                    if let MultiResult::Ok(
                        _,
                        Response::Path(path) | Response::Created { path, .. },
                    ) = result
                    {
                        strip_chroot(path, chroot);
                    }
                }
            }
            _ => {}
        }
        response
    }

    /// Records the watches that a successful request set or removed.
    fn update_watches(&mut self, request: &ClientRequest<T>, result: &Result<Response, ErrorCode>) {
        let kind = match (request.op_code, result) {
            (OpCode::GetData | OpCode::Exists, Ok(_)) => SetWatchesKind::Data,
            (OpCode::Exists, Err(ErrorCode::NoNode)) => SetWatchesKind::Exists,
            (OpCode::GetChildren | OpCode::GetChildren2, Ok(_)) => SetWatchesKind::Children,
            (OpCode::AddWatch, Ok(_)) => match request.last_int() {
                0 => SetWatchesKind::Persistent,
                _ => SetWatchesKind::PersistentRecursive,
            },
            (OpCode::RemoveWatches, Ok(_)) => return self.remove_watches(request),
            _ => return,
        };
        // In the record of a read, the last byte is the watch flag.
        if request.op_code == OpCode::AddWatch || request.frame.last() == Some(&1) {
            request.with_server_path(|path| self.watches.insert(kind, path));
        }
    }

    /// Removes the watches that a `removeWatches` request names.
    pub(super) fn remove_watches(&mut self, request: &ClientRequest<T>) {
        if let Some(watcher_type) = WatcherType::from_code(request.last_int()) {
            request.with_server_path(|path| self.watches.remove(path, watcher_type));
        }
    }
}

impl<T> ClientRequest<T> {
    /// Returns the last field of a record that ends with an int.
    fn last_int(&self) -> i32 {
        self.frame.last_chunk::<4>().map_or(0, |bytes| i32::from_be_bytes(*bytes))
    }
}

/// Returns the path of a `checkWatches` request if it asks for a filter.
fn filter_request(path: &str) -> Option<Box<str>> {
    filter::znode_of(path).map(|_| path.into())
}

/// Returns the scheme and credential of an auth request.
fn credential_of<T>(request: &ClientRequest<T>) -> Option<(String, Bytes)> {
    let record = request.frame.slice(12..);
    match Request::decode(OpCode::Auth, &mut Decoder::new(&record)) {
        Ok(Request::Auth { scheme, credential }) => Some((scheme.to_string(), credential)),
        _ => None,
    }
}

fn auth_failed(credential: Option<&(String, Bytes)>) -> Error {
    Error::AuthFailed { scheme: credential.map(|(scheme, _)| scheme.clone()).unwrap_or_default() }
}

fn strip_chroot(path: &mut String, chroot: &str) {
    if chroot.is_empty() || below_chroot(path, chroot).is_none() {
        return;
    }
    path.drain(..chroot.len());
    if path.is_empty() {
        path.push('/');
    }
}
